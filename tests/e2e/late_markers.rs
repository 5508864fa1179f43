//! Markers of a transaction coordinator that was replaced end no later transaction. Here the coordinator is a process that
//! is frozen at about the right moment; the tests of the Kafka crate hold a marker back at exactly that moment.

use serde_json::{Value, json};
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::unique;

use crate::cluster::three;

#[test]
#[ignore = "ci: slow"]
fn a_frozen_coordinator_commits_no_later_transaction() {
    let nodes = three();
    let topic = unique("late");
    let [a, b, c] =
        [0, 1, 2].map(|at| format!("{}={}", nodes[at].bootstrap(), nodes[at].process()));
    let mut producer = Driver::python("late_markers.py", &[&topic, &a, &b, &c]);
    producer.await_word("resumed");
    nodes.await_replicas();
    producer.send("abort");
    let seen = producer.finish().pop().expect("it prints what it has read");
    let seen: Value = serde_json::from_str(&seen).expect("it is JSON");
    let partitions = &seen["partitions"];
    assert!(partitions.as_u64() > Some(0), "{seen}");
    assert_eq!(seen["read"], json!({ "first": partitions, "last": partitions }));
}
