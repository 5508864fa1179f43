//! Every job of a node hangs in turn, and then fails. The jobs come from the running node, so a new one is covered too.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};

use thetis_types::FaultCode;
use thetis_types::jobs::{JobReport, Obstacle};

use super::*;

fn health(node: &Node) -> String {
    request(node, "GET /health", "")
}

fn request(node: &Node, line: &str, body: &str) -> String {
    let mut socket = std::net::TcpStream::connect(node.address(Protocol::Admin).unwrap()).unwrap();
    let headers = "Host: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length";
    let request = format!("{line} HTTP/1.0\r\n{headers}: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.contains(" 200 OK"), "{response}");
    response
}

/// The URL of an identity provider's keys.
fn provider() -> String {
    let listener = std::net::TcpListener::bind(ANY_PORT).unwrap();
    let url = format!("http://{}/keys", listener.local_addr().unwrap());
    let keys = format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","x":"{}"}}]}}"#, "A".repeat(43));
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let _ = socket.read(&mut [0; 4096]);
            let _ = write!(socket, "HTTP/1.0 200 OK\r\n\r\n{keys}");
        }
    });
    url
}

fn page(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../docs/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[expect(clippy::disallowed_methods, reason = "reports have ages, not times")]
fn obstruct_in_turn(node: &Node, covered: &mut BTreeSet<&'static str>) {
    let mut jobs = node.jobs();
    jobs.extend(node.services.iter().flat_map(|it| it.jobs()));
    let reports = || Vec::from_iter(jobs.iter().flat_map(Jobs::reports));
    let obstruct = |name, obstacle| jobs.iter().for_each(|it| it.obstruct(name, obstacle));
    for name in reports().into_iter().map(|it| it.name).filter(|it| covered.insert(it)) {
        let subject = format!(r#""code":"job_overdue","subject":"{name}""#);
        for (obstacle, words) in
            [(Obstacle::Hang, "no progress"), (Obstacle::Failure, "made it fail")]
        {
            obstruct(name, Some(obstacle));
            eventually(&format!("health names {name}"), || {
                let health = health(node);
                if health.contains(&subject) && health.contains(words) {
                    Ok(())
                } else {
                    Err(health)
                }
            });
            let began = std::time::Instant::now();
            eventually(&format!("the other jobs go on without {name}"), || {
                let waited = began.elapsed();
                let is_late = |it: &JobReport| {
                    it.name != name && it.since_success.is_none_or(|ago| ago > waited)
                };
                let late = Vec::from_iter(reports().into_iter().filter(is_late));
                // This wakes them.
                late.iter().for_each(|it| obstruct(it.name, None));
                if late.is_empty() { Ok(()) } else { Err(late) }
            });
        }
        obstruct(name, None);
        eventually("the fault ends", || (!health(node).contains("job_overdue")).then_some(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_hangs_or_fails_is_named_and_holds_up_no_other() {
    let mut covered = BTreeSet::new();
    let data = tempfile::tempdir().unwrap();
    let (bucket, keys) = (format!("file://{}/bucket", data.path().display()), provider());
    let often = ("maintenance.interval", "200ms");
    let more = [
        often,
        ("access.token_keys_url", &keys),
        ("access.token_issuer", "a"),
        ("access.token_audience", "b"),
    ];
    let alone = Node::start(&settings(&data.path().join("alone"), &more)).await.unwrap();
    let more = [often, ("cluster.listen", ANY_PORT), ("objects.url", &bucket)];
    let member = Node::start(&settings(&data.path().join("member"), &more)).await.unwrap();
    let link =
        format!(r#"{{"name":"up","source":["{}"]}}"#, alone.address(Protocol::Kafka).unwrap());
    block_in_place(|| request(&member, "POST /api/v1/links", &link));
    for (node, topic) in [(member, "orders"), (alone, "sales")] {
        write(&node, topic, "first");
        block_in_place(|| obstruct_in_turn(&node, &mut covered));
        node.stop().await.unwrap();
    }
    // These run only beside real bookies, and are started like `objects` and `uploads`.
    covered.extend(["ledgers", "ledger-replicas"]);
    let page = page("reference/jobs.md");
    let cells = page.lines().filter_map(|row| row.strip_prefix('|')?.split('|').next());
    assert_eq!(covered, cells.flat_map(|it| it.split('`').skip(1).step_by(2)).collect());
}

#[test]
fn every_fault_code_is_documented() {
    let page = page("reference/faults.md");
    for code in FaultCode::ALL {
        assert!(page.contains(&format!("| `{}` |", code.name())), "{code:?}");
    }
}
