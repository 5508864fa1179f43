//! Three nodes that keep no records: which of them serves when the others are lost or cut off.

use rustix::process::Signal;
use tempfile::TempDir;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::cluster::{Cluster, list};
use thetis_e2e::etcd::Etcd;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::code;
use thetis_e2e::wire::requests::LATEST;

use crate::cluster::Writer;

fn start(node: Builder, etcd: &Etcd, profile: &str) -> Cluster {
    let node = node.listen(&[Admin]).flags(["--metadata", &etcd.url(), "--topic-profile", profile]);
    let nodes = Cluster::start(vec![node.build(), node.build(), node.build()]);
    nodes.await_balance();
    nodes
}

fn await_all_shards(node: &Server) {
    eventually("the last node leads all shards", || {
        such_that(node.status(), |it| {
            list(&it["shards"]).iter().all(|shard| shard["owner"] == it["node"])
        })
    });
}

/// `lose` takes the two other nodes away, and `bring_back` returns them.
fn one_serves_everything(
    nodes: &mut Cluster,
    profile: &str,
    lose: fn(&mut Server),
    bring_back: fn(&mut Server),
) {
    let before = Writer::start(&nodes.bootstrap(), profile).finish();
    nodes[1..].iter_mut().for_each(lose);
    await_all_shards(&nodes[0]);
    before.check(&nodes[0]);
    let health = nodes[0].api().try_outside("GET", "/health").expect("it responds").1;
    assert!(!health.contains("acknowledges nothing"), "{health}");
    nodes[0].restart(Stop::Kill);
    await_all_shards(&nodes[0]);
    // It has no records yet, so it does not keep the shards from being served again.
    nodes[0].connect().request_topic("waits", 6, &[("thetis.profile", "WAL_ONLY")]);
    nodes[0].await_health("take no records");
    nodes[0].restart(Stop::Kill);
    await_all_shards(&nodes[0]);
    let alone = Writer::start(nodes[0].bootstrap(), profile).finish();
    nodes[1..].iter_mut().for_each(bring_back);
    nodes.iter().for_each(|node| node.await_health("\"ok\""));
    nodes.await_balance();
    let local = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    [before, alone, local].iter().for_each(|written| written.check(&nodes[1]));
}

#[test]
#[ignore = "ci: etcd, bookkeeper, nightly"]
fn beside_bookkeeper_also_if_the_others_are_silent() {
    let (etcd, bookies, profile) = (Etcd::start(), Bookies::start(1), "BOOKKEEPER_WAL_ONLY");
    let node = Server::builder().flags([format!("--bookkeeper={}?ensemble=1", bookies.url())]);
    let mut nodes = start(node, &etcd, profile);
    one_serves_everything(&mut nodes, profile, |it| it.signal("STOP"), |it| it.signal("CONT"));
}

/// If an idle node noticed it sooner than a busy one, it would hand over shards that nobody can open.
#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn all_nodes_keep_their_shards_while_zookeeper_is_silent() {
    let bookies = Bookies::start(1);
    let flags = [
        &format!("--bookkeeper={}?ensemble=1", bookies.url()),
        "--topic-profile=BOOKKEEPER_WAL_ONLY",
    ];
    let nodes = Server::builder()
        .listen(&[Admin])
        .flags(flags)
        .flags(["--maintenance-interval=30s"])
        .cluster(3);
    nodes.await_balance();
    let _load = Writer::start_skewed(&nodes.bootstrap(), 1, 100);
    bookies.signal_zookeeper(Signal::STOP);
    nodes.iter().for_each(|node| node.await_health("ZooKeeper is unavailable"));
    let local = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    local.check(&nodes[0]);
    assert!(nodes.iter().all(|node| !node.log().contains("cannot reach BookKeeper")));
}

/// The two reach each other and their clients, so their replicas would confirm the old leaders.
#[test]
#[ignore = "ci: etcd, bookkeeper, nightly"]
fn two_nodes_without_metadata_serve_until_the_third_has_taken_over() {
    let (etcd, bookies) = (Etcd::start(), Bookies::start(1));
    let mut ways = [(); 3].map(|()| etcd.proxy());
    let node = |way: &Etcd| {
        let metadata = format!("--metadata={}", way.url());
        let bookkeeper = format!("--bookkeeper={}?ensemble=1", bookies.url());
        let flags = [&metadata, &bookkeeper, "--topic-profile=BOOKKEEPER_WAL_ONLY"];
        Server::builder().listen(&[Admin]).flags(flags).build()
    };
    let nodes = Cluster::start(ways.iter().map(node).collect());
    nodes.await_balance();
    nodes[0].connect().request_topic("orders", 6, &[]);
    let served_by = |node: &Server| {
        (0..6)
            .filter(|it| node.connect().list_offset_once("orders", *it, LATEST).code == code::NONE)
            .count()
    };
    let await_served = || {
        eventually("all partitions are served", || nodes.iter().map(served_by).sum::<usize>() == 6)
    };
    await_served();

    ways.iter_mut().for_each(Etcd::stop);
    nodes.iter().for_each(|node| node.await_health("metadata has not responded"));
    await_served();

    ways[0].start_again();
    eventually("the third serves all", || served_by(&nodes[0]) == 6);
    assert_eq!(nodes[1..].iter().map(served_by).sum::<usize>(), 0);
}

#[test]
#[ignore = "ci: etcd"]
fn beside_a_bucket_unless_a_topic_is_local() {
    let (etcd, bucket, profile) =
        (Etcd::start(), TempDir::new().unwrap(), "OBJECT_WAL_SYNC_OBJECT");
    let objects = format!("--objects=file://{}", bucket.path().display());
    let mut nodes =
        start(Server::builder().flags([&objects, "--objects-linger=10ms"]), &etcd, profile);
    one_serves_everything(&mut nodes, profile, |it| it.stop(Stop::Kill), Server::start_again);

    // Now each shard has a local partition.
    nodes[1..].iter_mut().for_each(|node| node.stop(Stop::Kill));
    let refusals = || nodes[0].latest_log().matches("the shard waits for its replicas").count();
    let before = refusals();
    eventually("the takeover is refused", || refusals() > before);
    nodes[0].await_health("no node serves");
}
