//! Nodes whose metadata is from a backup (docs/operations/copies.md). `parts` checks their records, and the library's tests
//! have the details.

use std::fs;

use tempfile::TempDir;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;

#[test]
fn the_first_subscription_comes_back_and_compaction_waits() {
    let home = TempDir::new().unwrap();
    let bucket = format!("--objects=file://{}/bucket", home.path().display());
    for flags in [&[][..], &[&bucket[..], "--topic-profile=OBJECT_WAL_SYNC_OBJECT"]] {
        let builder = Server::builder().listen(&[Admin, Pulsar]).flags(flags);
        let mut node = builder.flags(["--maintenance-interval=200ms"]).start();
        let (file, backup) = (node.data().unwrap().join("meta.redb"), home.path().join("backup"));
        node.connect().create_topic("orders", 1, &[]);
        node.connect().create_topic("prices", 1, &[("cleanup.policy", "compact")]);
        node.stop(Stop::Term);
        fs::copy(&file, &backup).unwrap();
        node.start_again();
        Driver::python("restored_subscription.py", &[node.pulsar(), "write"]).finish();
        node.stop(Stop::Kill);
        fs::copy(&backup, &file).unwrap();

        node.start_again();
        Driver::python("restored_subscription.py", &[node.pulsar(), "check"]).finish();
        node.await_health("records are due for deletion");
        assert!(node.await_command("cluster confirm-restore --dry-run").contains("would"));
        assert!(node.await_command("cluster confirm-restore").contains("is confirmed"));
        node.await_health(r#""status":"ok""#);
        assert!(node.await_command("cluster confirm-restore").contains("no restore"));
    }
}

#[test]
#[ignore = "ci: etcd"]
fn a_snapshot_of_running_etcd_brings_back_no_right() {
    let (home, mut etcd) = (TempDir::new().unwrap(), Etcd::start());
    let (bucket, snapshot) = (home.path().join("bucket"), home.path().join("snapshot"));
    let builder = Server::builder().listen(&[Admin, Peer]).flags([
        format!("--objects=file://{}", bucket.display()),
        format!("--metadata={}", etcd.url()),
        "--access-obey-rules=true".to_owned(),
        "--access-allow-without-rules=true".to_owned(),
        // Maintenance would advance the generations too.
        "--maintenance-interval=1h".to_owned(),
    ]);
    let mut cluster = Cluster::start((0..3).map(|_| builder.build()).collect());
    cluster.await_balance();
    let claim = || fs::read_dir(bucket.join("owner")).unwrap().map(|it| it.unwrap().path()).min();
    let change = |words| {
        let before = claim();
        cluster[1].await_command(words);
        eventually("the claim advances", || claim() < before);
    };
    change("acl add --user mallory --operation read --topic orders");
    etcd.control(&["snapshot", "save", snapshot.to_str().unwrap()]);
    change("acl delete --user mallory");
    cluster.iter_mut().for_each(|it| it.stop(Stop::Kill));
    etcd.stop();
    fs::remove_dir_all(etcd.data()).unwrap();
    let directory = format!("--data-dir={}", etcd.data().display());
    etcd.control(&["snapshot", "restore", snapshot.to_str().unwrap(), &directory]);
    etcd.start_again();

    cluster.iter_mut().for_each(Server::spawn_again);
    cluster.await_balance();
    assert!(cluster.iter().all(|it| !it.await_command("acl list").contains("mallory")));
    let waits =
        |it: &Server| it.api().try_outside("GET", "/health").unwrap().1.contains("from a backup");
    eventually("the restore is reported", || cluster.iter().any(waits));
    eventually("one node confirms it for all", || {
        cluster[2].await_command("cluster confirm-restore");
        !cluster.iter().any(waits)
    });
}
