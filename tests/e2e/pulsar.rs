//! The Pulsar protocol: one topic for several protocols, what holds across kills, and the answers of a real broker.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::{pulsar, repository, say};

use crate::cluster_tls::Authority;
use crate::soak::memory_bytes;

/// Messages of one batch, as the client program sends them.
const BATCH: usize = 100;

#[test]
fn one_topic_for_both_protocols() {
    let mut server = Server::builder().listen(&[Pulsar]).start();
    let url = format!("pulsar://{}", server.pulsar());
    let run = |server: &Server, act: &str| {
        Driver::python("pulsar_and_kafka.py", &[&url, server.bootstrap(), act]).finish_json()
    };
    let found = run(&server, "write");
    // Five codecs, and each time a batch of one client, then of the other.
    let expected: Vec<Value> = (0..10 * BATCH)
        .map(|offset| {
            let n = offset % BATCH;
            let writer = if (offset / BATCH).is_multiple_of(2) { "pulsar" } else { "kafka" };
            let time = 1_700_000_000_000_u64 + n as u64;
            json!([offset, format!("k{n}"), format!("{writer} {n}"), n.to_string(), time])
        })
        .collect();
    assert_eq!(found[0]["kafka"], json!(expected), "read through Kafka");
    assert_eq!(found[1], json!({ "more": false }));
    assert_eq!(found[2]["pulsar"], json!(expected), "read through Pulsar");

    // What was acknowledged does not come again, and everything else does.
    server.restart(Stop::Kill);
    let left = run(&server, "read");
    let wanted: Vec<&Value> = expected.iter().step_by(10).map(|record| &record[2]).collect();
    assert_eq!(left[0]["left"], json!(wanted));
}

/// The reader waits at the end of the topic while each transaction is open.
#[test]
fn only_committed_records_of_kafka_are_seen() {
    let server = Server::builder().listen(&[Pulsar]).start();
    let url = format!("pulsar://{}", server.pulsar());
    let found = Driver::python("pulsar_committed.py", &[&url, server.bootstrap()]).finish_json();
    assert_eq!(found, [json!({ "read": ["first", "second"] }), json!({ "more": false })]);
}

/// A server with listeners for all protocols.
pub(crate) fn node() -> Builder {
    Server::builder().listen(&[Pulsar, PulsarHttp, Text]).flags(["--upkeep-interval=200ms"])
}

/// Runs a case of `pulsar_cases.py`; kills and restarts the server whenever it asks for that.
fn run(node: &mut Server, case: &str) {
    start_case(node, case).finish_with_kills(|| node.restart(Stop::Kill));
}

fn start_case(node: &Server, case: &str) -> Driver {
    Driver::python("pulsar_cases.py", &[case, node.pulsar(), node.pulsar_http(), node.bootstrap()])
}

#[test]
fn transactions_outlive_a_kill() {
    let mut node = node().start();
    node.lead_everything();
    run(&mut node, "transactions");
}

#[test]
fn kafka_consumers_see_only_what_is_committed() {
    let mut node = node().start();
    run(&mut node, "transactions_for_kafka");
}

#[test]
#[ignore = "ci: slow"]
fn kills_under_load_keep_acknowledgements_and_order() {
    let mut node = node().start();
    node.lead_everything();
    run(&mut node, "kills");
}

#[test]
fn a_subscription_waits_at_damage_unless_told_to_skip() {
    let mut node = node().start();
    node.lead_everything();
    let mut is_damaged = false;
    start_case(&node, "damage").finish_with_kills(|| {
        if is_damaged {
            node.await_log("a subscription waits at damaged records");
        }
        damage_or_restore(&mut node);
        is_damaged = !is_damaged;
    });
}

#[test]
fn readers_whose_positions_are_damaged_do_not_skip_their_backlog() {
    let mut node = node().start();
    node.lead_everything();
    node.connect().create_topic("orders", 1, &[]);
    let url = format!("pulsar://{}", node.pulsar());
    Driver::python("lost_positions.py", &[node.bootstrap(), &url])
        .finish_with_kills(|| damage_or_restore(&mut node));
}

/// Restarts the node, with one bit changed wherever its journal has the word "fragile", or had it.
fn damage_or_restore(node: &mut Server) {
    node.stop(Stop::Term);
    let journal = fs::read_dir(node.data().expect("it has a directory").join("journal"));
    for path in journal.expect("it has a journal").flatten().map(|it| it.path()) {
        let mut bytes = fs::read(&path).expect("the node is stopped");
        let found = bytes.windows(6).enumerate().filter(|(_, it)| it == b"ragile");
        for at in Vec::from_iter(found.map(|(at, _)| at)) {
            bytes[at - 1] ^= 1;
        }
        fs::write(path, bytes).expect("it can be written");
    }
    node.start_again();
}

#[test]
fn policies_limit_backlogs() {
    let mut node = node().start();
    run(&mut node, "limits");
}

#[test]
#[ignore = "ci: slow"]
fn any_node_administers_and_transactions_outlive_one() {
    let authority = Authority::new();
    let mut nodes = node().cluster_with(3, |index, node| {
        node.flags(authority.flags(["one", "two", "three"][index], &authority))
    });
    run(&mut nodes[0], "any_node");
    start_case(&nodes[0], "transactions").finish_with_kills(|| {
        nodes[1].stop(Stop::Kill);
        nodes.await_takeover(2, 0);
    });
}

#[test]
#[ignore = "ci: nightly"]
fn forty_thousand_holes_take_little_memory() {
    const GROWTH_BYTES_MAX: f64 = 64e6;
    let mut node = node().listen(&[Admin]).start();
    node.lead_everything();
    let empty = memory_bytes(node.process());
    run(&mut node, "holes");
    let growth = memory_bytes(node.process()) - empty;
    assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes more than an empty server");
    assert_eq!(node.metric("thetis_subscription_ranges"), 40_000.0);
}

#[test]
fn tokens_are_signed_with_the_secret() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, [b's'; 32]).unwrap();
    let flags = [
        "--pulsar-authenticate=true",
        "--pulsar-token-secret-file",
        secret.path().to_str().unwrap(),
    ];
    let mut node = node().flags(flags).start();
    run(&mut node, "tokens");
}

#[test]
fn permissions_are_rules() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, [b's'; 32]).unwrap();
    let secret = format!("--pulsar-token-secret-file={}", secret.path().display());
    let flags = ["--access-obey-rules=true", "--access-super-users=User:root", &secret];
    let mut node = node().flags(flags).start();
    run(&mut node, "permissions");
}

#[test]
fn dynamic_settings_take_effect() {
    let mut node = node().start();
    run(&mut node, "configuration");
}

#[test]
fn positions_are_exact() {
    let mut node = node().flags(["--pulsar-message-size-max=64KiB"]).start();
    let mut stops = [Stop::Kill, Stop::Term].into_iter();
    start_case(&node, "positions_after_reload")
        .finish_with_kills(|| node.restart(stops.next().unwrap()));
    for case in ["skipping", "last_message", "unordered_times", "refused_chunks"] {
        run(&mut node, case);
    }
}

#[test]
fn batches_in_parts_are_acknowledged() {
    let node = node().flags(["--pulsar-message-size-max=64KiB"]).start();
    Driver::python("pulsar_parts.py", &[node.pulsar(), node.pulsar_http(), node.bootstrap()])
        .finish();
}

#[test]
fn a_plain_topic_is_read_through_three_protocols() {
    let mut node = node().start();
    let (host, port) = node.text().split_once(':').unwrap();
    let mut text = thetis_text::client::Client::connect(host, port.parse().unwrap(), None).unwrap();
    text.register("plain", None).unwrap();
    text.put("plain", "a").unwrap();
    text.append("plain", &["b", "c"]).unwrap();
    run(&mut node, "plain");
    let read: Vec<_> = std::iter::from_fn(|| text.get("plain").unwrap()).collect();
    assert_eq!(read, ["a", "b", "c", "d", "e"]);
}

/// Compares a broker with `answers.txt`, without the lines that are marked as the other broker's.
fn check_answers(address: &str, http: &str, own: &str, other: &str) {
    let recorded = fs::read_to_string(repository().join("tests/clients/pulsar/answers.txt"))
        .expect("it is there");
    let lines = recorded.lines().filter(|line| !line.starts_with('#') && !line.starts_with(other));
    let expected: Vec<&str> = lines.map(|line| line.trim_start_matches(own)).collect();
    let found = Driver::python("pulsar_answers.py", &[address, http]).finish();
    let differences: Vec<_> = found.iter().zip(&expected).filter(|(a, b)| a != *b).collect();
    assert!(differences.is_empty(), "{own}found and expected: {differences:#?}");
    assert_eq!(found.len(), expected.len());
}

#[test]
fn answers_are_the_recorded_ones() {
    let node = node().start();
    check_answers(node.pulsar(), node.pulsar_http(), "Thetis: ", "Pulsar: ");
}

#[test]
#[ignore = "needs Apache Pulsar: cargo xtask experiment answers pulsar"]
fn both_answer_alike() {
    answers_are_the_recorded_ones();
    let broker = pulsar::Broker::start("");
    check_answers(&broker.address, &broker.http, "Pulsar: ", "Thetis: ");
    check_with_java(&broker.address);
}

fn check_with_java(address: &str) {
    java("client", "Checks", &[&format!("pulsar://{address}")]);
}

/// Runs a program with the jars of a part of Pulsar.
fn java(part: &str, program: &str, arguments: &[&str]) {
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-cp", &format!(".tools/pulsar-{part}/*")]);
    java.arg(format!("tests/clients/pulsar/{program}.java"));
    java.args(arguments).current_dir(repository());
    Driver::spawn(&mut java).finish().iter().for_each(|line| say(line));
}

#[test]
#[ignore = "needs Pulsar's Java client: cargo xtask conformance pulsar"]
fn the_java_client_works() {
    let node = node().start();
    check_with_java(node.pulsar());
}

#[test]
#[ignore = "needs pulsar-admin: cargo xtask conformance pulsar"]
fn pulsar_admin_works() {
    let flags = ["--access-obey-rules=true", "--access-super-users=User:ANONYMOUS"];
    let node = node().flags(flags).start();
    let (service, http) =
        (format!("pulsar://{}", node.pulsar()), format!("http://{}", node.pulsar_http()));
    java("tools", "Admin", &[&service, &http, "tests/clients/pulsar/admin.txt"]);
}
