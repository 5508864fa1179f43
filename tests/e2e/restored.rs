//! Nodes whose metadata is from a backup (docs/operations/copies.md). `parts` checks their records, and the library's tests
//! have the details.

use std::fs;
use std::path::Path;

use serde_json::json;
use tempfile::TempDir;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, Registry};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::batch::{Codec, Producer, Record, encode, now_ms};
use thetis_e2e::wire::code;
use thetis_e2e::wire::requests::EARLIEST;

use crate::links::copy_directory;

const OBEYS_ACLS: [&str; 2] = ["--access-obey-rules=true", "--access-allow-without-rules=true"];
const ADD_ACL: &str = "acl add --user mallory --operation read --topic orders";
const DELETE_ACL: &str = "acl delete --user mallory";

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
fn without_a_bucket_a_lost_change_of_rights_needs_the_operator_s_word() {
    let mut node = Server::builder().listen(&[Admin]).flags(OBEYS_ACLS).start();
    let file = node.data().unwrap().join("meta.redb");
    let change = |node: &mut Server, commands: &[&str]| {
        commands.iter().for_each(|it| drop(node.await_command(it)));
        node.stop(Stop::Term);
        fs::read(&file).unwrap()
    };
    let first = change(&mut node, &[]);
    node.start_again();
    let second = change(&mut node, &[ADD_ACL]);
    node.start_again();
    change(&mut node, &[DELETE_ACL]);

    assert!(restore(&mut node, &second).unwrap_err().contains("users, ACLs"));
    assert!(node.try_start_again().unwrap_err().contains("data.restored"));
    restore(&mut node, &first).expect("it has the same rights");
    node.stop(Stop::Term);
    node.add_flags(["--data-restored=may-4"]);
    restore(&mut node, &second).unwrap();
    node.await_command(DELETE_ACL);
    node.stop(Stop::Kill);
    assert!(restore(&mut node, &second).unwrap_err().contains("a new name"));
    let empty = TempDir::new().unwrap();
    node.add_flags([format!("--objects=file://{}", empty.path().display())]);
    assert!(restore(&mut node, &second).unwrap_err().contains("users, ACLs"));
}

#[test]
fn a_renamed_directory_still_records_changes_of_rights() {
    let mut node = Server::builder().listen(&[Admin]).flags(OBEYS_ACLS).start();
    let data = node.data().unwrap();
    node.await_command(ADD_ACL);
    let backup = back_up(&mut node);
    fs::rename(&data, data.with_extension("moved")).unwrap();
    node.await_command(DELETE_ACL);
    node.stop(Stop::Kill);
    fs::rename(data.with_extension("moved"), &data).unwrap();
    assert!(restore(&mut node, &backup).unwrap_err().contains("users, ACLs"));
}

#[test]
fn a_cluster_s_node_ends_before_its_renamed_directory_becomes_an_older_copy() {
    let mut cluster = Server::builder().cluster(3);
    let (data, node) = (cluster[2].data().unwrap(), &mut cluster[2]);
    fs::rename(&data, data.with_extension("moved")).unwrap();
    assert!(!node.await_exit().success());
    assert!(node.latest_log().contains("was moved away"), "{}", node.latest_log());
    assert!(!data.exists());
    fs::rename(data.with_extension("moved"), &data).unwrap();
    node.start_again();
    cluster.await_replicas();
}

/// Stops a node that runs alone, and starts it again. Returns its metadata from between.
fn back_up(node: &mut Server) -> Vec<u8> {
    node.stop(Stop::Term);
    let backup = fs::read(node.data().unwrap().join("meta.redb")).unwrap();
    node.start_again();
    backup
}

/// The error is the node's refusal.
fn restore(node: &mut Server, backup: &[u8]) -> Result<(), String> {
    if node.is_running() {
        node.stop(Stop::Term);
    }
    fs::write(node.data().unwrap().join("meta.redb"), backup).unwrap();
    node.try_start_again()
}

#[test]
fn a_bucket_supplies_lost_rights_only_if_it_is_current() {
    let home = TempDir::new().unwrap();
    let [bucket, older, current] = ["bucket", "older", "current"].map(|it| home.path().join(it));
    let builder = Server::builder().listen(&[Admin]).flags(OBEYS_ACLS);
    let mut node = builder.flags([format!("--objects=file://{}", bucket.display())]).start();
    node.await_command(ADD_ACL);
    node.stop(Stop::Term);
    let backup = fs::read(node.data().unwrap().join("meta.redb")).unwrap();
    copy_directory(&bucket, &older);
    node.start_again();
    node.await_command(DELETE_ACL);
    node.stop(Stop::Term);

    copy_directory(&bucket, &current);
    copy_directory(&older, &bucket);
    assert!(restore(&mut node, &backup).unwrap_err().contains("older than the journal"));
    copy_directory(&current, &bucket);
    restore(&mut node, &backup).unwrap();
    assert!(!node.await_command("acl list").contains("mallory"));
}

#[test]
fn the_return_from_a_mistyped_bucket_brings_back_no_right() {
    let home = TempDir::new().unwrap();
    let mut node = Server::builder().listen(&[Admin]).build();
    let admin = format!("--admin={}", node.admin());
    let start = |node: &mut Server, bucket: &str, more: &[&str]| {
        let bucket = format!("--objects=file://{}/{bucket}", home.path().display());
        node.set_flags([&[&admin[..], &bucket], &OBEYS_ACLS[..], more].concat());
        node.try_start_again()
    };
    for (bucket, command) in [("right", "acl list"), ("right", ADD_ACL), ("typo", DELETE_ACL)] {
        start(&mut node, bucket, &[]).unwrap();
        node.await_command(command);
        node.stop(Stop::Term);
    }
    assert!(start(&mut node, "right", &[]).unwrap_err().contains("another address"));
    start(&mut node, "right", &["--data-restored=may-4"]).unwrap();
    assert!(!node.await_command("acl list").contains("mallory"));
}

#[test]
fn a_cluster_from_a_copy_of_the_bucket_does_not_fence_the_original() {
    let home = TempDir::new().unwrap();
    let [bucket, copy] = ["bucket", "copy"].map(|it| home.path().join(it));
    let builder = Server::builder().listen(&[Admin, Peer]);
    let builder = builder.flags([format!("--objects=file://{}", bucket.display())]);
    let mut original = builder.start();
    original.connect().create_topic("orders", 1, &[]);
    original.stop(Stop::Term);
    copy_directory(&bucket, &copy);
    for keeps_claims in [true, false] {
        if !keeps_claims {
            fs::remove_dir_all(copy.join("owner")).unwrap();
        }
        let mut staging = builder.build();
        let mut recover = run("recover");
        recover.arg(format!("--from=file://{}", copy.display()));
        let recovered = recover.arg("--data").arg(staging.data().unwrap()).output().unwrap();
        assert!(staging.data().unwrap().join("meta.redb").exists(), "{recovered:?}");
        staging.spawn_again();
        eventually("the copy is refused", || staging.latest_log().contains("a bucket of its own"));
        assert!(!bucket.join("metadata/00000001.fence").exists());
    }
}

#[test]
fn a_recovered_directory_gets_what_the_original_has_stored_since() {
    for (listeners, changes_rights) in
        [(&[Admin][..], false), (&[Admin], true), (&[Admin, Peer], true)]
    {
        let home = TempDir::new().unwrap();
        let url = format!("file://{}/bucket", home.path().display());
        let builder = Server::builder().listen(listeners).flags(OBEYS_ACLS);
        let builder = builder.flags(["--objects", &url, "--topic-profile=OBJECT_WAL_SYNC_OBJECT"]);
        let (mut original, mut recovered) = (builder.start(), builder.build());
        original.connect().create_topic("prices", 1, &[]);
        original.await_command(ADD_ACL);
        assert_eq!(append(&original), 0);
        let mut recover = run("recover");
        recover.args(["--force", "--from", &url, "--data"]).arg(recovered.data().unwrap());
        assert!(recover.output().unwrap().status.success());
        match changes_rights {
            true => drop(original.await_command(DELETE_ACL)),
            false => assert_eq!(append(&original), 1),
        }
        original.stop(Stop::Kill);

        recovered.start_again();
        assert_eq!(recovered.await_command("acl list").contains("mallory"), !changes_rights);
        eventually("the topic is served", || {
            recovered.connect().list_offset("prices", 0, EARLIEST).offset == 0
        });
        assert_eq!(append(&recovered), if changes_rights { 1 } else { 2 });
    }
}

/// Returns the offset of a new record in the topic `prices`.
fn append(node: &Server) -> i64 {
    let batch = encode(&[Record::new(now_ms(), b"price")], Codec::None, Producer::ANONYMOUS);
    node.connect().produce("prices", 0, &batch).unwrap().base_offset
}

#[test]
fn verify_names_the_files_that_a_backup_lacks() {
    let mut node = Server::builder().start();
    node.connect().create_topic("prices", 1, &[]);
    append(&node);
    back_up(&mut node);
    append(&node);
    node.stop(Stop::Term);
    let data = node.data().unwrap();
    let verify = || run("verify").arg("--data").arg(&data).output().unwrap();
    assert!(verify().status.success());
    fs::remove_file(data.join("journal/0000000000000001.journal")).unwrap();
    assert!(String::from_utf8_lossy(&verify().stdout).contains("it is missing"), "{:?}", verify());
    fs::remove_file(data.join("meta.redb")).unwrap();
    assert!(String::from_utf8_lossy(&verify().stderr).contains("meta.redb is missing"));
}

#[test]
fn no_session_comes_back() {
    let home = TempDir::new().unwrap();
    let login = home.path().join("login");
    fs::write(&login, "root:a-long-password").unwrap();
    let bucket = format!("--objects=file://{}/bucket", home.path().display());
    for flags in [&[][..], &[bucket]] {
        let builder = Server::builder().listen(&[Admin]).flags(flags);
        let builder = builder.flags([format!("--access-admin-file={}", login.display())]);
        let mut node = builder.flags(["--admin-authenticate=true"]).start();
        let session = node.api().login("root", "a-long-password").ok("POST", "/session", None);
        let api = node.api().bearer(session["token"].as_str().unwrap());
        let backup = back_up(&mut node);
        assert_eq!(api.send("GET", "/session", None).0, 200);
        api.ok("DELETE", "/session", None);
        restore(&mut node, &backup).unwrap();
        assert_eq!(api.send("GET", "/session", None).0, 401);
    }
}

#[test]
fn the_ids_of_lost_schemas_are_not_used_after_a_second_restore() {
    let mut node = Server::builder().listen(&[Admin, Registry]).start();
    let listeners =
        [format!("--admin={}", node.admin()), format!("--registry={}", node.address(Registry))];
    let backup = back_up(&mut node);
    let mut ids = Vec::new();
    for round in 0..3 {
        for size in 1..4 {
            let schema = format!(r#"{{"type":"fixed","name":"r{round}","size":{size}}}"#);
            let (path, body) = (format!("/subjects/s{size}/versions"), json!({ "schema": schema }));
            ids.push(node.api().ok("POST", &path, Some(&body))["id"].as_u64().unwrap());
        }
        node.stop(Stop::Term);
        node.set_flags([&listeners[..], &[format!("--data-restored=round-{round}")]].concat());
        restore(&mut node, &backup).unwrap();
    }
    assert!(ids.is_sorted_by(|one, next| one < next), "{ids:?}");
}

#[test]
fn a_link_whose_failover_is_lost_does_not_copy_again() {
    let [east, mut west] = [(); 2].map(|()| Server::builder().listen(&[Admin]).start());
    east.connect().create_topic("orders", 1, &[]);
    west.await_command(&format!("link create from-east --source {}", east.bootstrap()));
    eventually("the topic is copied", || {
        west.await_command("link status from-east").contains("orders")
    });
    let backup = back_up(&mut west);
    west.await_command("link failover from-east");
    assert!(restore(&mut west, &backup).unwrap_err().contains("links"));
    west.add_flags(["--data-restored=may-4"]);
    restore(&mut west, &backup).unwrap();
    assert!(west.await_command("link list").contains("paused"));
    west.await_command("link failover from-east");
}

#[test]
#[ignore = "ci: etcd"]
fn a_node_ends_if_its_rights_go_back_while_it_runs() {
    let (home, mut etcd) = (TempDir::new().unwrap(), Etcd::start());
    let snapshot = home.path().join("snapshot");
    let builder = Server::builder().listen(&[Admin, Peer]).flags(OBEYS_ACLS);
    let mut node = builder.flags([format!("--metadata={}", etcd.url())]).start();
    etcd.control(&["snapshot", "save", snapshot.to_str().unwrap()]);
    node.await_command("acl add --user alice --operation read --topic orders");
    restore_etcd(&mut etcd, &snapshot);
    assert!(!node.await_exit().success());
    assert!(node.try_start_again().unwrap_err().contains("users, ACLs"));
}

#[test]
#[ignore = "ci: etcd"]
fn every_node_knows_of_a_change_of_rights_just_before_a_crash() {
    let (home, mut etcd) = (TempDir::new().unwrap(), Etcd::start());
    let snapshot = home.path().join("snapshot");
    let builder = Server::builder().listen(&[Admin, Peer]).flags(OBEYS_ACLS);
    let builder = builder.flags([format!("--metadata={}", etcd.url())]);
    let mut cluster = Cluster::start((0..3).map(|_| builder.build()).collect());
    cluster.await_balance();
    cluster[2].await_command(ADD_ACL);
    etcd.control(&["snapshot", "save", snapshot.to_str().unwrap()]);
    cluster[2].await_command(DELETE_ACL);
    cluster.iter_mut().for_each(|it| it.stop(Stop::Kill));
    restore_etcd(&mut etcd, &snapshot);

    cluster.iter_mut().for_each(Server::spawn_again);
    for node in cluster.iter_mut() {
        assert!(!node.await_exit().success());
        assert!(node.latest_log().contains("users, ACLs"), "{}", node.latest_log());
    }
}

#[test]
#[ignore = "ci: etcd"]
fn a_paused_node_does_not_stop_changes_of_rights() {
    let etcd = Etcd::start();
    let builder = Server::builder().listen(&[Admin, Peer]).flags(OBEYS_ACLS);
    let builder = builder.flags([format!("--metadata={}", etcd.url())]);
    let cluster = Cluster::start((0..3).map(|_| builder.build()).collect());
    cluster[2].signal("STOP");
    cluster[0].await_command(ADD_ACL);
    assert!(cluster[0].await_command("acl list").contains("mallory"));
}

#[test]
#[ignore = "ci: etcd"]
fn shards_that_no_node_has_open_do_not_count_as_backed_up() {
    let (bucket, etcd) = (TempDir::new().unwrap(), Etcd::start());
    let builder = Server::builder().listen(&[Admin, Peer]).flags([
        format!("--metadata={}", etcd.url()),
        format!("--objects=file://{}", bucket.path().display()),
    ]);
    let mut cluster = Cluster::start((0..3).map(|_| builder.build()).collect());
    cluster.await_balance();
    let lag = |node: &Server| node.metric("thetis_materialize_lag_records");
    eventually("no node has a lag", || cluster.iter().all(|it| lag(it) == 0.0));
    cluster[1..].iter_mut().for_each(|it| it.stop(Stop::Kill));
    eventually("the lost shards count", || such_that(lag(&cluster[0]), |it| *it >= 1.0));
}

fn restore_etcd(etcd: &mut Etcd, snapshot: &Path) {
    etcd.stop();
    fs::remove_dir_all(etcd.data()).unwrap();
    let directory = format!("--data-dir={}", etcd.data().display());
    etcd.control(&["snapshot", "restore", snapshot.to_str().unwrap(), &directory]);
    etcd.start_again();
}

#[test]
#[ignore = "ci: etcd"]
fn a_snapshot_of_running_etcd_brings_back_no_right() {
    restore_a_snapshot_with_a_bucket(|_| {});
}

#[test]
#[ignore = "ci: etcd"]
fn a_right_that_was_removed_during_a_failover_does_not_come_back() {
    restore_a_snapshot_with_a_bucket(|first_leader| first_leader.stop(Stop::Kill));
}

fn restore_a_snapshot_with_a_bucket(before_the_change: fn(&mut Server)) {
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
    let mut cluster = Cluster::start((0..3).map(|_| builder.start()).collect());
    cluster.await_balance();
    cluster[1].await_command(ADD_ACL);
    etcd.control(&["snapshot", "save", snapshot.to_str().unwrap()]);
    before_the_change(&mut cluster[0]);
    cluster[1].await_command(DELETE_ACL);
    cluster.iter_mut().filter(|it| it.is_running()).for_each(|it| it.stop(Stop::Kill));
    restore_etcd(&mut etcd, &snapshot);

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

/// Each topic has the offsets 0 to 9 in its first part, and 10 to 19 in its second. It is named by the offset up to which it
/// is purged after the backup.
#[test]
#[ignore = "ci: etcd"]
fn a_trim_of_a_moved_partition_can_be_undone_after_the_confirmation() {
    const PURGED: [i64; 3] = [0, 4, 12];
    let (home, mut etcd) = (TempDir::new().unwrap(), Etcd::start());
    let snapshot = home.path().join("snapshot");
    let builder = Server::builder().listen(&[Admin, Peer]).flags([
        format!("--objects=file://{}/bucket", home.path().display()),
        format!("--metadata={}", etcd.url()),
    ]);
    let builder = builder.flags([
        "--topic-profile=OBJECT_WAL_SYNC_OBJECT",
        "--objects-linger=5ms",
        "--topic-undo=1h",
        "--maintenance-interval=1s",
    ]);
    // The nodes get their numbers in the order of their starts.
    let mut cluster = Cluster::start((0..2).map(|_| builder.start()).collect());
    let batch = encode(&[Record::new(now_ms(), b"order")], Codec::None, Producer::ANONYMOUS);
    let maintain = |cluster: &Cluster| cluster.iter().for_each(|it| drop(it.await_command("gc")));
    for topic in PURGED.map(|it| it.to_string()) {
        cluster[0].connect().request_topic(&topic, 1, &[]);
        for (node, number) in cluster.iter().zip(1..) {
            node.await_command(&format!("cluster move {topic} --to {number}"));
            for _ in 0..10 {
                assert_eq!(node.connect().produce(&topic, 0, &batch).unwrap().code, code::NONE);
            }
        }
    }
    etcd.control(&["snapshot", "save", snapshot.to_str().unwrap()]);
    for purged in PURGED {
        let trim = |before| cluster[1].connect().delete_records(&purged.to_string(), 0, before);
        if purged > 0 {
            assert_eq!(trim(purged), (purged, code::NONE));
            cluster[1].await_command(&format!("topic purge {purged}"));
        }
        assert_eq!(trim(15), (15, code::NONE));
    }
    maintain(&cluster);
    cluster.iter_mut().for_each(|it| it.stop(Stop::Term));
    restore_etcd(&mut etcd, &snapshot);

    cluster.iter_mut().for_each(Server::spawn_again);
    cluster.await_balance();
    let start = |topic: &str| cluster[1].connect().list_offset(topic, 0, EARLIEST).offset;
    assert_eq!(PURGED.map(|it| start(&it.to_string())), [15; 3]);
    cluster[1].await_command("cluster confirm-restore");
    maintain(&cluster);
    for purged in PURGED {
        let topic = purged.to_string();
        cluster[1].await_command(&format!("topic restore {topic}"));
        assert!(start(&topic) <= purged, "{topic} begins at {}", start(&topic));
        for offset in start(&topic)..20 {
            eventually("the record is served", || {
                let fetched = cluster[1].connect().fetch_now(&topic, 0, offset);
                let found = (offset, fetched.batches.first().map(|it| it.end_offset() - 1));
                such_that(found, |it| it.1 == Some(offset))
            });
        }
    }
}
