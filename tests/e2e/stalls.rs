//! Each service that a node can depend on hangs in turn. Topics that do not need it go on: on a connection that they share
//! with one that does, and through handovers, failovers and restarts.

use std::net::TcpListener;
use std::time::Duration;

use kafka_protocol::messages::ListGroupsRequest;
use rustix::process::Signal;
use serde_json::json;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::s3::S3Server;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;

use crate::cluster::Writer;
use crate::commands::thetis;

const FOR_EVER: Duration = Duration::from_secs(3_600);
const IN_BUCKET: &str = "OBJECT_WAL_SYNC_OBJECT";
const IN_LEDGERS: &str = "BOOKKEEPER_WAL_ONLY";

/// One Pulsar client writes to a topic of `profile` and to a local one. `set_stalled` starts and ends the stall.
fn share_a_connection(node: &Builder, profile: &str, set_stalled: impl Fn(bool)) {
    let node = node.clone().listen(&[Pulsar]).start();
    node.connect().create_topic("archive", 1, &[("thetis.profile", profile)]);
    node.connect().create_topic("orders", 1, &[]);
    let mut client = Driver::python("stalls.py", &[node.pulsar()]);
    client.await_word("ready");
    set_stalled(true);
    client.send("stalled");
    client.await_word("served");
    set_stalled(false);
    client.finish();
}

/// Stops and starts the last node in both ways, while a local topic is written.
fn restart_in_both_ways(nodes: &mut [Server], local: &Writer) {
    for stop in [Stop::Term, Stop::Kill] {
        local.await_progress(&Vec::from_iter(nodes.iter()), 3);
        let (node, others) = nodes.split_last_mut().expect("there is a node");
        node.stop(stop);
        if !others.is_empty() {
            let log = node.latest_log();
            let is_orderly = log.contains("handed a shard over") && !log.contains("not be on all");
            assert!(stop == Stop::Kill || is_orderly, "{log}");
            local.await_progress(&Vec::from_iter(others.iter()), 3);
        }
        node.start_again();
    }
    local.await_progress(&Vec::from_iter(nodes.iter()), 3);
}

/// A topic of `profile` is written beside the local one, and loses nothing either.
fn restart_beside(nodes: &mut [Server], profile: &str, set_stalled: impl Fn(bool)) {
    let [local, remote] = ["WAL_ONLY", profile].map(|it| Writer::start(nodes[0].bootstrap(), it));
    remote.await_progress(&Vec::from_iter(nodes.iter()), 3);
    set_stalled(true);
    restart_in_both_ways(nodes, &local);
    set_stalled(false);
    [local, remote].map(Writer::finish).iter().for_each(|it| it.check(&nodes[0]));
}

fn stall_bucket(objects: &S3Server, is_stalled: bool) {
    objects.way().set_latency(if is_stalled { FOR_EVER } else { Duration::ZERO });
    if !is_stalled {
        // Ends the requests that hang.
        objects.way().set_away(true);
        objects.way().set_away(false);
    }
}

#[test]
#[ignore = "ci: s3"]
fn a_bucket_holds_up_no_other_topic_of_a_connection() {
    let objects = S3Server::start();
    let node = Server::builder().objects(&objects);
    share_a_connection(&node, IN_BUCKET, |it| stall_bucket(&objects, it));
}

#[test]
#[ignore = "ci: s3, nightly"]
fn a_bucket_holds_up_no_handover() {
    let objects = S3Server::start();
    let mut nodes = Server::builder().objects(&objects).cluster(3);
    nodes.await_balance();
    restart_beside(&mut nodes, IN_BUCKET, |it| stall_bucket(&objects, it));
}

#[test]
#[ignore = "ci: s3, nightly"]
fn a_bucket_holds_up_no_start_of_a_lone_node() {
    let objects = S3Server::start();
    let node = Server::builder().objects(&objects).start();
    restart_beside(&mut [node], IN_BUCKET, |it| stall_bucket(&objects, it));
}

#[test]
#[ignore = "ci: s3, nightly"]
fn sequence_numbers_in_a_bucket_hold_up_no_other_producer() {
    let objects = S3Server::start();
    let mut node = Server::builder().listen(&[Pulsar, PulsarHttp]).objects(&objects).start();
    node.connect().create_topic("archive", 1, &[("thetis.profile", IN_BUCKET)]);
    let mut client = Driver::python("stalled_sequences.py", &[node.pulsar(), node.pulsar_http()]);
    client.await_word("ready");
    stall_bucket(&objects, true);
    node.restart(Stop::Kill);
    client.send("restarted");
    client.await_word("served");
    stall_bucket(&objects, false);
    client.finish();
}

#[test]
#[ignore = "ci: s3"]
fn a_seek_in_a_bucket_holds_up_no_other_topic() {
    seek_in_a_stalled_bucket(&[]);
}

#[test]
#[ignore = "ci: s3, nightly"]
fn a_seek_that_the_node_gives_up_fails_in_the_client() {
    seek_in_a_stalled_bucket(&["long"]);
}

fn seek_in_a_stalled_bucket(words: &[&str]) {
    let objects = S3Server::start();
    let mut node = Server::builder().listen(&[Pulsar]).objects(&objects).start();
    node.connect().create_topic("archive", 1, &[("thetis.profile", IN_BUCKET)]);
    let mut client = Driver::python("stalled_backlog.py", &[&[node.pulsar()], words].concat());
    client.await_word("written");
    // Empties the caches.
    node.restart(Stop::Term);
    client.send("restarted");
    client.await_word("ready");
    stall_bucket(&objects, true);
    client.send("stalled");
    client.await_word("served");
    stall_bucket(&objects, false);
    client.finish();
}

/// Runs `test` with nodes that have BookKeeper, and a way to stall that.
fn with_bookies(test: impl FnOnce(&Builder, &dyn Fn(bool))) {
    let bookies = Bookies::start(3);
    let node = Server::builder().flags([format!("--bookkeeper={}", bookies.url())]);
    test(&node, &|is_stalled| {
        let signal = if is_stalled { Signal::STOP } else { Signal::CONT };
        (0..3).for_each(|bookie| bookies.signal(bookie, signal));
    });
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn bookies_hold_up_no_other_topic_of_a_connection() {
    with_bookies(|node, set_stalled| share_a_connection(node, IN_LEDGERS, set_stalled));
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn bookies_hold_up_no_handover() {
    with_bookies(|node, set_stalled| {
        let mut nodes = node.cluster(3);
        nodes.await_balance();
        restart_beside(&mut nodes, IN_LEDGERS, set_stalled);
    });
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn bookies_hold_up_no_start_of_a_lone_node() {
    with_bookies(|node, set_stalled| {
        let mut node = node.start();
        let [local, remote] =
            ["WAL_ONLY", IN_LEDGERS].map(|it| Writer::start(node.bootstrap(), it));
        remote.await_progress(&[&node], 3);
        set_stalled(true);
        node.add_flags([format!("--topic-profile={IN_LEDGERS}")]);
        // An orderly stop would report the appends that it could not flush.
        node.restart(Stop::Kill);
        local.await_progress(&[&node], 3);
        set_stalled(false);
        [local, remote].map(Writer::finish).iter().for_each(|it| it.check(&node));
    });
}

/// With a new bookie there is an ack quorum, but the open ledger cannot be fenced without two of its own.
#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn the_bookies_of_an_open_ledger_hold_up_no_start() {
    let check = |bookies: &mut Bookies, nodes: &mut [Server]| {
        let [local, remote] =
            ["WAL_ONLY", IN_LEDGERS].map(|it| Writer::start(nodes[0].bootstrap(), it));
        for writer in [&local, &remote] {
            writer.await_progress(&Vec::from_iter(nodes.iter()), 3);
        }
        nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
        bookies.add();
        (0..2).for_each(|bookie| bookies.kill(bookie));
        bookies.await_registry();
        nodes.iter_mut().for_each(Server::spawn_again);
        eventually("all are ready", || nodes.iter().all(|it| it.latest_log().contains("\nready")));
        local.await_progress(&Vec::from_iter(nodes.iter()), 3);
        bookies.start_again();
        [local, remote].map(Writer::finish).iter().for_each(|it| it.check(&nodes[0]));
    };
    for count in [1, 3] {
        let mut bookies = Bookies::start(3);
        let node = Server::builder().flags([format!("--bookkeeper={}", bookies.url())]);
        match count {
            1 => check(&mut bookies, &mut [node.start()]),
            _ => check(&mut bookies, &mut node.cluster(count)),
        }
    }
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn groups_in_bookies_hold_up_no_start_of_a_lone_node() {
    with_bookies(|node, set_stalled| {
        let mut node = node.clone().flags([format!("--topic-profile={IN_LEDGERS}")]).start();
        let local = Writer::start(node.bootstrap(), "WAL_ONLY");
        local.await_progress(&[&node], 3);
        let reset = ["group", "reset", "kept", "--topic", &local.topic, "--to", "end"];
        assert_eq!(thetis(&node, &reset).0, Some(0));
        set_stalled(true);
        node.restart(Stop::Kill);
        local.await_progress(&[&node], 3);
        let listed = node.connect().request(0, &ListGroupsRequest::default()).unwrap();
        assert_ne!(listed.error_code, 0, "the groups are unknown, not absent");
        set_stalled(false);
        eventually("the group is back", || thetis(&node, &["group", "list"]).1.pop());
        local.finish().check(&node);
    });
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn the_metadata_of_bookkeeper_holds_up_no_start() {
    for count in [1, 3] {
        let bookies = Bookies::start(3);
        let node = Server::builder().flags([format!("--bookkeeper={}", bookies.url())]);
        let set_stalled =
            |it| bookies.signal_zookeeper(if it { Signal::STOP } else { Signal::CONT });
        match count {
            1 => restart_beside(&mut [node.start()], IN_LEDGERS, set_stalled),
            _ => restart_beside(&mut node.cluster(count), IN_LEDGERS, set_stalled),
        }
    }
}

/// A failover needs the metadata, so no node restarts.
#[test]
#[ignore = "ci: etcd, nightly"]
fn etcd_holds_up_no_producer() {
    let etcd = Etcd::start();
    let node = Server::builder().listen(&[Admin]).flags(["--metadata", &etcd.url()]);
    let nodes = Cluster::start(vec![node.build(), node.build(), node.build()]);
    nodes.await_balance();
    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    writer.await_progress(&Vec::from_iter(nodes.iter()), 3);
    etcd.freeze();
    nodes.iter().for_each(|node| node.await_health("metadata_unavailable"));
    writer.await_progress(&Vec::from_iter(nodes.iter()), 3);
    etcd.thaw();
    writer.finish().check(&nodes[0]);
}

#[test]
#[ignore = "ci: nightly"]
fn a_catalog_of_tables_holds_up_no_topic() {
    // The kernel accepts its connections, and nobody reads them.
    let catalog = TcpListener::bind("127.0.0.1:0").unwrap();
    let lake = tempfile::tempdir().unwrap();
    let flags = [
        format!("--table-catalog=http://{}", catalog.local_addr().unwrap()),
        format!("--table-location={}", lake.path().display()),
    ];
    let mut nodes = Server::builder().flags(flags).cluster(3);
    nodes.await_balance();
    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    let change =
        json!({ "settings": { "thetis.table": "raw", "thetis.table.interval.ms": "100" } });
    nodes[0].api().ok("PATCH", &format!("/topics/{}", writer.topic), Some(&change));
    catalog.set_nonblocking(true).unwrap();
    let _call = eventually("a node calls the catalog", || catalog.accept());
    restart_in_both_ways(&mut nodes, &writer);
    writer.finish().check(&nodes[0]);
}

#[test]
#[ignore = "ci: nightly"]
fn the_source_of_a_link_holds_up_no_other_topic() {
    let source = Server::builder().listen(&[Admin]).start();
    source.connect().create_topic("copied", 3, &[]);
    let mut nodes = Server::builder().cluster(3);
    nodes.await_balance();
    nodes[0].await_command(&format!("link create east --source {}", source.bootstrap()));
    eventually("the topic is copied", || {
        nodes[0].await_command("link status east").contains("copied")
    });
    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    source.signal("STOP");
    restart_in_both_ways(&mut nodes, &writer);
    writer.finish().check(&nodes[0]);
}
