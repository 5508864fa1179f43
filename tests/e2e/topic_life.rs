//! A topic has one name, one retention, one state and one life, whichever protocol asks.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;

use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, program};
use thetis_meta::replica::Replica;
use thetis_meta::{EmbeddedStore, Key, KeyRange, MetaStore as _, PAGE_ITEMS_MAX, Page};
use thetis_types::clock::ManualClock;

use crate::pulsar::node;

/// Permissions can be granted, and everybody may do everything.
const WITH_ACLS: [&str; 2] = ["--access-obey-rules=true", "--access-super-users=User:ANONYMOUS"];

/// Runs a case of `topic_life.py`.
fn run(node: &Server, case: &str) {
    let arguments = [case, node.pulsar(), node.pulsar_http(), node.bootstrap(), node.text()];
    Driver::python("topic_life.py", &arguments).finish();
}

fn three() -> Cluster {
    node().flags(WITH_ACLS).cluster(3)
}

#[test]
fn a_name_means_one_thing() {
    let node = node().start();
    run(&node, "one_name");
}

#[test]
fn no_pulsar_client_is_stranded_by_new_partitions() {
    let nodes = three();
    run(&nodes[1], "first_partitions");
}

#[test]
fn acls_are_those_of_the_resolved_topic() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, [b's'; 32]).unwrap();
    let secret = format!("--pulsar-token-secret-file={}", secret.path().display());
    let flags = ["--access-obey-rules=true", "--access-super-users=User:root", &secret];
    let node = node().flags(flags).start();
    run(&node, "rights");
}

#[test]
fn a_topic_has_one_retention() {
    let node = node().flags(["--topic-retention=1h"]).start();
    run(&node, "one_retention");
}

/// Runs the case `one_state`, and asks `thetis topic describe` about it.
fn check_one_state(node: &Server) {
    run(node, "one_state");
    let describe = |topic: &str| -> serde_json::Value {
        let arguments = ["topic", "describe", topic, "--json", "--server", node.bootstrap()];
        let output = Command::new(program()).args(arguments).output().expect("the program runs");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    assert_eq!(describe("ended")["partitions"][0]["closed"], "terminated");
    let alone = describe("alone");
    assert!(alone["partitions"][0]["closed"].is_null(), "{alone}");
    assert_eq!(alone["applied"][0]["why"], "the server's default");
    assert_eq!(alone["applied"][2]["why"], "the topic was created through Pulsar");
}

#[test]
fn the_state_of_a_topic_holds_for_all_writers() {
    let node = node().start();
    check_one_state(&node);
}

#[test]
#[ignore = "ci: slow"]
fn the_state_of_a_topic_holds_on_three_nodes() {
    let nodes = three();
    check_one_state(&nodes[1]);
    run(&nodes[2], "non_persistent");
}

#[test]
fn a_non_persistent_topic_keeps_nothing() {
    let node = node().start();
    run(&node, "non_persistent");
}

/// The keys that protocols keep for topics. Not among them are the records of streams, which stay until their space is reclaimed,
/// and Kafka's snapshots, which its own topics get at any time.
fn keys_of_topics(page: Page) -> BTreeSet<String> {
    assert!(page.next.is_none());
    let roots = ["topic", "deleted-topic", "pulsar", "text", "access"].map(Key::of);
    let keys = page.items.into_iter().map(|item| item.key);
    keys.filter(|key| roots.iter().any(|root| key.is_under(root)))
        .map(|it| it.to_string())
        .collect()
}

#[test]
fn every_protocol_leaves_nothing_on_one_node() {
    let mut node = node().flags(WITH_ACLS).start();
    let stop_and_read = |node: &mut Server| {
        node.stop(Stop::Kill);
        let clock = Arc::new(ManualClock::default());
        let meta = EmbeddedStore::look(&node.data().unwrap(), clock).unwrap();
        keys_of_topics(meta.range(&KeyRange::under(Key::root()), PAGE_ITEMS_MAX).unwrap())
    };
    run(&node, "bystander");
    let before = stop_and_read(&mut node);
    node.start_again();
    run(&node, "growth");
    run(&node, "deletions");
    assert_eq!(stop_and_read(&mut node), before);
}

#[test]
#[ignore = "ci: nightly"]
fn every_protocol_leaves_nothing_on_three_nodes_although_one_is_killed() {
    let mut nodes = three();
    run(&nodes[0], "bystander");
    run(&nodes[1], "growth");
    run(&nodes[2], "deletions");
    run(&nodes[1], "begin_deletion");
    nodes[1].stop(Stop::Kill);
    nodes.await_takeover(2, 0);
    run(&nodes[0], "successor");
    let [of_first, of_third] = [0, 2].map(|index| {
        let node = &mut nodes[index];
        node.stop(Stop::Term);
        let meta = Replica::open(&node.data().unwrap()).unwrap();
        keys_of_topics(meta.range(&KeyRange::under(Key::root()), PAGE_ITEMS_MAX).unwrap())
    });
    // One of the two may not have applied the last deletions.
    let left: Vec<&String> = of_first.intersection(&of_third).collect();
    let count = |word| left.iter().filter(|key| key.contains(word)).count();
    assert_eq!(["life", "wide", "deleted-topic"].map(count), [0; 3], "{left:#?}");
    // Those of the bystander.
    let kinds = ["schemas", "cursor", "transactions", "policies"];
    assert_eq!(kinds.map(count), [1; 4], "{left:#?}");
    assert!(count("acks") <= 1, "{left:#?}");
}
