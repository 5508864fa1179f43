//! Real programs, unmodified, on three nodes: `cargo xtask conformance programs`. Owns the nodes and what happens to them;
//! the cases are in `clients/python/programs`.

use std::fs;

use serde_json::json;
use thetis_e2e::apache::Apache;
use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{self, Server, Stop};
use thetis_e2e::{say, target};

use crate::links;

/// Does what a case asks for.
fn obey(nodes: &mut Cluster, order: &str) {
    let index = |node: &str| node.parse::<usize>().expect("a node is named by its index");
    match order.split_once(' ') {
        Some(("kill", node)) => nodes[index(node)].stop(Stop::Kill),
        Some(("start", node)) => {
            nodes[index(node)].start_again();
            nodes.await_replicas();
        }
        Some(("restart-with", flag)) => {
            for node in 0..nodes.len() {
                nodes[node].add_flags([flag]);
                nodes[node].restart(Stop::Term);
                nodes.await_replicas();
            }
        }
        _ => panic!("unknown order {order:?}"),
    }
}

/// Runs a case on a new cluster, beside a broker of Apache Kafka if it needs one.
fn run(case: &str, apache: Option<&Apache>) {
    let node = Server::builder().listen(&[Pulsar, PulsarHttp]).flags(["--maintenance-interval=1s"]);
    let mut nodes = node.cluster(3);
    let addresses = |it: &Server| json!({ "kafka": it.bootstrap(), "pulsar": it.pulsar(), "http": it.pulsar_http() });
    let directory = target().join("programs").join(case);
    if directory.exists() {
        fs::remove_dir_all(&directory).expect("the files of the last run can be removed");
    }
    fs::create_dir_all(&directory).expect("the directory can be made");
    say(&format!("the programs' logs are in {}", directory.display()));
    let setup = json!({
        "nodes": Vec::from_iter(nodes.iter().map(addresses)),
        "thetis": server::program(),
        "apache": apache.map(|it| &it.address),
        "directory": directory,
    });
    let mut driver = Driver::python("run_program.py", &[case, &setup.to_string()]);
    while let Some(line) = driver.next_line() {
        say(&line);
        if let Some(order) = line.strip_prefix("nodes: ") {
            obey(&mut nodes, order);
            driver.send("done");
        }
    }
    driver.finish();
}

#[test]
#[ignore = "needs Quix Streams: cargo xtask conformance programs quix"]
fn quix_streams_counts_exactly_through_restarts() {
    run("quix", None);
}

#[test]
#[ignore = "needs Pulsar's Java client: cargo xtask conformance programs table-view"]
fn table_view_shows_what_both_protocols_wrote() {
    run("table_view", None);
}

#[test]
#[ignore = "needs Flink: cargo xtask conformance programs flink-kafka"]
fn flink_kafka_sink_writes_exactly_once_when_the_limit_is_raised() {
    run("flink_kafka", None);
}

#[test]
#[ignore = "needs Flink: cargo xtask conformance programs flink-pulsar"]
fn flink_pulsar_source_is_restored_from_checkpoints() {
    run("flink_pulsar", None);
}

#[test]
#[ignore = "needs MirrorMaker 2: cargo xtask conformance programs mirror-maker"]
fn mirror_maker_copies_in_both_directions() {
    run("mirror_maker", Some(&Apache::start().expect("Apache Kafka is installed")));
}

#[test]
#[ignore = "needs MirrorMaker 2: cargo xtask conformance programs mirror-maker"]
fn mirror_maker_leads_back_to_kafka_after_a_promotion() {
    let apache = Apache::start().expect("Apache Kafka is installed");
    let mut sites = crate::links::Sites::default();
    sites.thetis.insert("west", vec![crate::links::node().start()]);
    sites.apache.push(apache.address.clone());
    sites.run("back_to_kafka", tempfile::tempdir().expect("a directory can be made").path());
}

#[test]
#[ignore = "needs Flink: cargo xtask conformance programs flink-link"]
fn flink_link_moves_a_job_from_its_savepoint() {
    let apache = Apache::start().expect("Apache Kafka is installed");
    let mut sites = links::Sites::default();
    sites.thetis.insert("west", links::three(links::node()));
    sites.apache.push(apache.address.clone());
    sites.run("flink_job", tempfile::tempdir().expect("a directory can be made").path());
}
