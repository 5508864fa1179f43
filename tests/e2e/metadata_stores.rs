//! Nodes whose metadata is in a real store: they form a cluster, outlast the store and each other, and refuse metadata
//! that is not theirs.

use std::path::Path;

use thetis_e2e::builder::Listener::{Admin, Peer};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::lossy::{Framing, relay};
use thetis_e2e::oxia::Oxia;
use thetis_e2e::server::{Server, Stop, run, serve};
use thetis_e2e::wait::eventually;

use crate::cluster::Writer;
use crate::cluster_drills::ask;
use crate::links::copy_directory;

fn node(url: &str) -> Server {
    Server::builder().listen(&[Admin]).flags(["--metadata", url, "--upkeep-interval=1s"]).start()
}

fn assert_refused(data: &Path, flags: &[&str], words: &str) {
    let output = serve(data, "127.0.0.1:0").args(flags).output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(words), "{flags:?}: {said}");
}

/// Two nodes outlast an outage of the store. Then a third joins, and the second is lost and removed. `set_running` stops
/// and starts the store.
fn outlast(url: &str, mut set_running: impl FnMut(bool)) {
    let mut nodes = Cluster::start(vec![node(url), node(url)]);
    let status = ask(&nodes[1], "cluster status");
    assert!(status.contains(url) && !status.contains("vote"), "{status}");
    let writer = Writer::start(nodes[0].bootstrap(), "WAL_ONLY");
    set_running(false);
    nodes[0].await_health(&format!("the metadata store {url}"));
    set_running(true);
    nodes.iter().for_each(|node| node.await_health("\"ok\""));

    nodes.push(node(url));
    nodes.await_replicas();
    ask(&nodes[0], "cluster drain 3");
    ask(&nodes[0], "cluster add 3");
    nodes[1].stop(Stop::Kill);
    nodes.await_takeover(2, 0);
    writer.finish().check(&nodes[2]);
    ask(&nodes[0], "cluster remove 2");
    assert_refused(
        &nodes[1].data().expect("it has a directory"),
        &["--metadata", url],
        "was removed",
    );
}

#[test]
#[ignore = "ci: etcd"]
fn nodes_outlast_etcd_and_each_other() {
    let mut etcd = Etcd::start();
    outlast(&etcd.url(), |runs| if runs { etcd.start_again() } else { etcd.stop() });
}

#[test]
#[ignore = "ci: etcd"]
fn a_node_stops_without_a_store_that_hangs() {
    let etcd = Etcd::start();
    let mut node = node(&etcd.url());
    etcd.freeze();
    node.stop(Stop::Term);
    assert!(node.log().contains("stops without the cluster's metadata"), "{}", node.log());
}

#[test]
#[ignore = "ci: etcd"]
fn a_node_starts_although_answers_are_lost() {
    let etcd = Etcd::start();
    // The second answer is that to the node's first write after the marker.
    let relay = relay(etcd.address(), Framing::Grpc, |number| [1, 4, 8, 13, 19].contains(&number));
    let node = node(&format!("etcd://{relay}/thetis"));
    eventually("no more answers are lost", || etcd.requests() > 30);
    Writer::start(node.bootstrap(), "WAL_ONLY").finish().check(&node);
    node.await_health("\"ok\"");
}

#[test]
#[ignore = "needs Oxia's server, which no package registry has"]
fn nodes_outlast_oxia_and_each_other() {
    let mut oxia = Oxia::start().expect("THETIS_E2E_OXIA names the program");
    let url = format!("oxia://{}/thetis", oxia.address());
    outlast(&url, |runs| if runs { oxia.start_again() } else { oxia.stop() });
}

#[test]
#[ignore = "ci: etcd"]
fn other_metadata_is_refused_and_nothing_is_lost() {
    let mut etcd = Etcd::start();
    let url = etcd.url();
    let mut node = node(&url);
    let written = Writer::start(node.bootstrap(), "WAL_ONLY").finish();
    let data = node.data().expect("it has a directory");
    assert_refused(&data, &["--metadata", &url], "in use");

    let kept = etcd.data().with_extension("kept");
    etcd.stop();
    std::fs::rename(etcd.data(), &kept).expect("the data can be moved");
    etcd.start_again();
    node.await_health("emptied");
    node.stop(Stop::Term);
    assert_refused(&data, &["--metadata", &url], "emptied");
    assert_refused(&data, &[], "member of a cluster");
    assert_refused(&data, &["--cluster", "127.0.0.1:0"], &url);
    assert_refused(&data, &["--metadata", &url, "--join", node.admin()], "both set");
    for listeners in [&[][..], &[Peer]] {
        let mut other = Server::builder().listen(listeners).start();
        other.stop(Stop::Term);
        assert_refused(&other.data().expect("it has one"), &["--metadata", &url], "other metadata");
        other.start_again();
    }
    assert_eq!(etcd.control(&["get", "--prefix", "/"]), "", "nothing was written");

    etcd.stop();
    std::fs::remove_dir_all(etcd.data()).expect("the data can be removed");
    std::fs::rename(kept, etcd.data()).expect("the data can be moved");
    etcd.start_again();
    node.start_again();
    written.check(&node);
}

#[test]
#[ignore = "ci: etcd, nightly"]
fn after_a_restore_of_the_store_new_topics_are_empty() {
    let mut etcd = Etcd::start();
    let url = etcd.url();
    let mut nodes = Cluster::start(vec![node(&url), node(&url), node(&url)]);
    let kept = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    let backup = etcd.data().with_extension("backup");
    etcd.stop();
    copy_directory(&etcd.data(), &backup);
    etcd.start_again();
    nodes.iter().for_each(|node| node.await_health("\"ok\""));
    let _forgotten = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
    etcd.stop();
    copy_directory(&backup, &etcd.data());
    etcd.start_again();

    // One node opens no shard, so it cannot know which ids the journals have used.
    nodes[0].start_again();
    let mut create = run("topic");
    let output = create.args(["create", "early", "--server", nodes[0].bootstrap()]).output();
    let said = String::from_utf8(output.expect("it runs").stderr).expect("it prints text");
    assert!(said.contains("no node serves streams yet"), "{said}");

    nodes[1..].iter_mut().for_each(Server::start_again);
    let new = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
    nodes.iter_mut().for_each(Server::start_again);
    nodes[0].await_command("cluster confirm-restore");
    nodes.iter().for_each(|node| node.await_health("\"ok\""));
    new.check(&nodes[0]);
    kept.check(&nodes[0]);
}
