//! Clusters whose nodes all start with empty directories: on the metadata in etcd, or with `cluster.restore`.

use tempfile::TempDir;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::server::{Server, Stop, free_address};

use crate::cluster::Writer;

fn node() -> Builder {
    Server::builder()
        .listen(&[Admin, Pulsar, PulsarHttp])
        .flags(["--upkeep-interval=1s", "--cluster-balance-interval=500ms"])
        .flags(["--access-enforce-acls=true", "--access-super-users=User:ANONYMOUS"])
}

fn in_objects(bucket: &TempDir) -> Builder {
    node()
        .flags(["--objects", &format!("file://{}", bucket.path().display())])
        .flags(["--topic-profile=OBJECT_WAL_SYNC_OBJECT", "--objects-linger=10ms"])
}

/// Checks the transactions, offsets and subscriptions of the earlier rounds, and adds to them.
fn run_clients(round: u32, nodes: &Cluster) {
    nodes.await_balance();
    let arguments =
        [&round.to_string(), nodes[2].bootstrap(), nodes[1].pulsar(), nodes[1].pulsar_http()];
    Driver::python("backup.py", &arguments).finish();
}

fn empty_all(node: Builder) {
    let etcd = Etcd::start();
    let node = node.flags(["--metadata", &etcd.url()]);
    let mut nodes = Cluster::start(vec![node.build(), node.build(), node.build()]);
    run_clients(0, &nodes);
    nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
    for node in nodes.iter_mut() {
        node.wipe();
        node.start_again();
    }
    run_clients(1, &nodes);
    nodes.iter().for_each(|node| node.await_health("\"ok\""));
    assert_eq!(nodes[0].status()["shards"][2]["shard"], 2, "no shard had to be copied");
}

#[test]
#[ignore = "ci: nightly, etcd"]
fn all_nodes_return_empty_beside_a_bucket() {
    empty_all(in_objects(&TempDir::new().unwrap()));
}

#[test]
#[ignore = "ci: nightly, etcd, bookkeeper"]
fn all_nodes_return_empty_beside_bookkeeper() {
    let bookies = Bookies::start(3);
    empty_all(node().flags([
        "--bookkeeper",
        &bookies.url(),
        "--topic-profile=BOOKKEEPER_WAL_ONLY",
    ]));
}

/// Three seeds that start at once.
fn form(node: &Builder) -> Cluster {
    let seeds = [(); 3].map(|()| free_address());
    let seed =
        |own: &String| node.clone().flags(["--cluster", own, "--join", &seeds.join(",")]).build();
    let mut nodes = Vec::from_iter(seeds.iter().map(seed));
    std::thread::scope(|scope| {
        for node in &mut nodes {
            scope.spawn(|| node.start_again());
        }
    });
    Cluster::start(nodes)
}

#[test]
#[ignore = "ci: nightly"]
fn three_seeds_restore_a_cluster() {
    let bucket = TempDir::new().unwrap();
    run_clients(0, &form(&in_objects(&bucket)));
    run_clients(1, &form(&in_objects(&bucket).flags(["--cluster-restore=first"])));
}

#[test]
#[ignore = "ci: slow"]
fn a_restore_fences_the_old_cluster_and_happens_once() {
    let bucket = TempDir::new().unwrap();
    let node = || in_objects(&bucket).flags(["--cluster", &free_address()]);
    let mut new = node().flags(["--cluster-restore=first"]).build();
    assert!(new.try_start_again().unwrap_err().contains("has no backup of a cluster"));

    let old = node().start();
    let written = Writer::start(old.bootstrap(), "OBJECT_WAL_SYNC_OBJECT").finish();
    new.start_again();
    old.await_health("so this node serves nothing");
    let local = Writer::start(new.bootstrap(), "WAL_ONLY").finish();
    new.restart(Stop::Kill);
    written.check(&new);
    local.check(&new);

    new.stop(Stop::Kill);
    new.wipe();
    assert!(new.try_start_again().unwrap_err().contains("was done before"));
}
