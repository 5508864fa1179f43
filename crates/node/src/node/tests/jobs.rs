//! Every job of a node hangs in turn, and then fails. The jobs come from the running node, so a new one is covered too.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};

use thetis_types::FaultCode;
use thetis_types::jobs::{JobReport, Obstacle};

use super::*;

fn health(node: &Node) -> String {
    let mut socket = std::net::TcpStream::connect(node.address(Protocol::Admin).unwrap()).unwrap();
    socket.write_all(b"GET /health HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.contains(" 200 OK"), "a supervisor would restart the node: {response}");
    response
}

fn page(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../docs/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[expect(clippy::disallowed_methods, reason = "reports have ages, not times")]
fn obstruct_in_turn(node: &Node, covered: &mut BTreeSet<&'static str>) {
    let reports = || Vec::from_iter(node.jobs().iter().flat_map(Jobs::reports));
    let obstruct = |name, obstacle| node.jobs().iter().for_each(|it| it.obstruct(name, obstacle));
    for name in reports().into_iter().map(|it| it.name).filter(|it| covered.insert(it)) {
        assert!(
            page("reference/jobs.md").contains(&format!("`{name}`")),
            "{name} is not documented"
        );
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
    for cluster in [None, Some(("cluster.listen", ANY_PORT))] {
        let data = tempfile::tempdir().unwrap();
        let bucket = format!("file://{}/bucket", data.path().display());
        let more = Vec::from_iter(cluster.into_iter().chain([("objects.url", &*bucket)]));
        let node = Node::start(&settings(&data.path().join("data"), &more)).await.unwrap();
        write(&node, "orders", "first");
        block_in_place(|| obstruct_in_turn(&node, &mut covered));
        node.stop().await.unwrap();
    }
    assert!(covered.is_superset(&["retention", "objects", "scrubbing", "reloads"].into()));
}

#[test]
fn every_fault_code_is_documented() {
    let page = page("reference/faults.md");
    for code in FaultCode::ALL {
        assert!(page.contains(&format!("| `{}` |", code.name())), "{code:?}");
    }
}
