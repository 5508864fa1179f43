//! Pulsar's own client beside a Kafka client on one topic, and what a subscription knows after a kill.

use serde_json::{Value, json};
use thetis_e2e::driver::Driver;
use thetis_e2e::reproduce;
use thetis_e2e::server::{Server, Stop, free_address};

/// Messages of one batch, as the client program sends them.
const BATCH: usize = 100;

#[test]
fn one_topic_for_both_protocols() {
    const TEST: &str = "pulsar::one_topic_for_both_protocols";
    reproduce(TEST);
    let address = free_address();
    let Some(mut server) = Server::start_ours_with(TEST, &[format!("--pulsar={address}")]) else {
        return;
    };
    let url = format!("pulsar://{address}");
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
    const TEST: &str = "pulsar::only_committed_records_of_kafka_are_seen";
    reproduce(TEST);
    let address = free_address();
    let Some(server) = Server::start_ours_with(TEST, &[format!("--pulsar={address}")]) else {
        return;
    };
    let url = format!("pulsar://{address}");
    let found = Driver::python("pulsar_committed.py", &[&url, server.bootstrap()]).finish_json();
    assert_eq!(found, [json!({ "read": ["first", "second"] }), json!({ "more": false })]);
}
