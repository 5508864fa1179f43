//! Partitions move between nodes as docs/operations/balancing.md says: by load, by command, and out of shards that end.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::Peer;
use thetis_e2e::cluster::{Cluster, list};
use thetis_e2e::s3::S3Server;
use thetis_e2e::say;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::{eventually, such_that};

use crate::cluster::Writer;

/// Bytes of a record of partition 0 under skewed load. `cluster.py` says what the others get.
const RECORD_BYTES: u64 = 16 << 10;

/// The load of the tests is small, so that they leave the machine to others.
const SMALL_LOAD: [&str; 2] = ["--cluster-balance-above", "64KiB"];

fn node(flags: &[&str]) -> Builder {
    Server::builder().flags(flags).flags(["--maintenance-interval", "1s"])
}

/// Three nodes, any of which can be replaced.
fn start(node: &Builder) -> Cluster {
    let mut nodes = node.cluster(3);
    let seeds = nodes.addresses(Peer).join(",");
    for node in nodes.iter_mut() {
        node.add_flags(["--join", &seeds]);
    }
    await_whole(&nodes);
    nodes
}

fn add(nodes: &mut Cluster, node: Builder) {
    let added = node.join(&nodes[0]).start();
    nodes.push(added);
}

/// Waits until the cluster has just these nodes, each leads one shard, and all replicas are in sync.
fn await_whole(nodes: &Cluster) {
    let is_whole = |shard: &Value| {
        let is_in_sync = |it: &&Value| it["state"] == "serves" || it["state"] == "follows";
        list(&shard["copies"]).iter().filter(is_in_sync).count() == 3
            && shard["owner"] == shard["home"]
            && shard["purpose"] == "open"
    };
    eventually("each node has one shard, with all its replicas", || {
        such_that(nodes[0].status(), |seen| {
            let counts = [list(&seen["nodes"]).len(), list(&seen["shards"]).len()];
            counts == [nodes.len(); 2] && list(&seen["shards"]).iter().all(is_whole)
        })
    });
}

/// The leader of each partition, as Kafka clients are told.
fn leaders(nodes: &Cluster, topic: &str) -> Vec<u64> {
    eventually("each partition has a leader", || {
        let words = ["describe", topic, "--json", "--server", nodes[0].bootstrap()];
        let output = run("topic").args(words).output().expect("it runs");
        let described: Value = serde_json::from_slice(&output.stdout).ok()?;
        list(&described["partitions"]).iter().map(|it| it["leader"].as_u64()).collect::<Option<_>>()
    })
}

/// The highest load of a node as a percentage of the mean, from what the writer sends and not from what nodes measure.
fn peak(nodes: &Cluster, writer: &Writer) -> u64 {
    let mut loads: BTreeMap<u64, u64> = BTreeMap::new();
    for (partition, leader) in (0..).zip(leaders(nodes, &writer.topic)) {
        *loads.entry(leader).or_default() += 4 * RECORD_BYTES / (partition + 4) + 1024;
    }
    100 * nodes.len() as u64 * loads.values().max().expect("a partition")
        / loads.values().sum::<u64>()
}

/// Load is even within two minutes, and then no partition changes its leader for `quiet`.
#[expect(clippy::disallowed_methods, reason = "what is measured is time")]
fn assert_settles(nodes: &Cluster, writer: &Writer, quiet: Duration) {
    let begun = Instant::now();
    while peak(nodes, writer) > 125 {
        assert!(
            begun.elapsed() < Duration::from_secs(120),
            "{}",
            nodes[0].await_command("cluster balance --dry-run")
        );
        std::thread::sleep(Duration::from_secs(1));
    }
    say(&format!(
        "  {} nodes: {} % of the mean after {:.0?}",
        nodes.len(),
        peak(nodes, writer),
        begun.elapsed()
    ));
    std::thread::sleep(Duration::from_secs(120).saturating_sub(begun.elapsed()).min(quiet));
    let planned = || -> f64 {
        nodes.iter().map(|node| node.metric("thetis_cluster_moves_planned_total")).sum()
    };
    let before = (leaders(nodes, &writer.topic), planned());
    std::thread::sleep(quiet);
    assert_eq!((leaders(nodes, &writer.topic), planned()), before, "nothing moves");
    assert!(peak(nodes, writer) <= 125);
}

/// Has the cluster take all from the node at `index`, whose number is `number`, and stops it.
fn decommission(nodes: &mut Cluster, index: usize, number: u32) {
    let words = format!("cluster decommission {number}");
    assert!(nodes[0].await_command(&words).contains("stop it"));
    nodes.remove(index).stop(Stop::Term);
}

/// The node loses its disk, and joins again as a new one.
fn replace(nodes: &mut Cluster, index: usize) {
    let newest = |seen: &Value| list(&seen["nodes"]).last().and_then(|node| node["node"].as_u64());
    let number = eventually("the nodes are listed", || newest(&nodes[0].status())) + 1;
    nodes[index].stop(Stop::Kill);
    nodes[index].wipe();
    nodes[index].start_again();
    eventually("it has taken the place of the old node", || {
        such_that(nodes[0].status(), |seen| {
            list(&seen["nodes"]).len() == nodes.len() && newest(seen) == Some(number)
        })
    });
}

fn delete(nodes: &Cluster, topic: &str) {
    eventually("the topic is deleted", || {
        let words = ["delete", topic, "--if-exists", "--server", nodes[0].bootstrap()];
        run("topic").args(words).output().unwrap().status.success()
    });
}

/// Waits until no node has the directory of a shard that is gone.
fn await_directories(nodes: &Cluster) {
    let has_three = |node: &Server| {
        let entries = fs::read_dir(node.data().expect("it has one")).expect("it is there");
        let names = entries.flatten().map(|entry| entry.file_name());
        names.filter(|name| name.to_string_lossy().starts_with("journal")).count() == 3
    };
    eventually("the directories are deleted", || nodes.iter().all(has_three));
}

/// The sizes of the files under `directory`.
fn files(directory: &Path) -> Vec<u64> {
    let sizes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => files(&entry.path()),
        found => Vec::from_iter(found.map(|found| found.len())),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().flat_map(sizes).collect()
}

#[test]
#[ignore = "ci: slow"]
fn a_new_node_takes_load_and_a_decommissioned_one_leaves_nothing() {
    let flags = [&SMALL_LOAD[..], &["--cluster-balance-interval", "500ms"]].concat();
    let node = node(&flags);
    let mut nodes = start(&node);
    let (is_done, said) = nodes[0].command("cluster decommission 2");
    assert!(!is_done && said.contains("only 2 nodes would stay"), "{said}");
    let writer = Writer::start_skewed(&nodes.bootstrap(), 16, RECORD_BYTES);
    add(&mut nodes, node);
    eventually("the new node leads partitions", || leaders(&nodes, &writer.topic).contains(&4));
    eventually("each node has three replicas", || {
        let shards = nodes[0].status()["shards"].take();
        let replicas = list(&shards).iter().flat_map(|shard| list(&shard["copies"]));
        replicas.filter(|replica| replica["node"] == 4).count() == 3
    });

    assert!(
        nodes[0].await_command("cluster decommission 1 --cancel").contains("it was not leaving")
    );
    let said = nodes[0].await_command("cluster decommission 1 --dry-run");
    assert!(said.contains("would decommission node 1, which has"), "{said}");
    for (command, field, value) in [
        ("drain 4", "change", "\"drained\""),
        ("resume 4", "change", "\"resumed\""),
        ("add 4", "change", "\"added\""),
        ("upgrade --dry-run", "dry_run", "true"),
    ] {
        let said = nodes[0].await_command(&format!("cluster {command} --json"));
        assert!(said.contains(&format!("\"{field}\":{value}")), "{said}");
    }
    // It founded the cluster, plans, and has the shard whose records have no prefix.
    decommission(&mut nodes, 0, 1);
    await_whole(&nodes);
    await_directories(&nodes);
    assert!(list(&nodes[0].status()["nodes"]).iter().all(|node| node["votes"] == true));
    let written = writer.finish();
    nodes[0].restart(Stop::Kill);
    written.check(&nodes[0]);
}

#[test]
#[ignore = "ci: s3, nightly"]
fn records_in_a_bucket_stay_there_when_their_node_is_removed() {
    let objects = S3Server::start();
    let node =
        node(&["--cluster-balance-interval=500ms", "--objects-linger=20ms"]).objects(&objects);
    let mut nodes = start(&node);
    add(&mut nodes, node);
    await_whole(&nodes);
    let written = ["OBJECT_WAL_SYNC_OBJECT", "WAL_ONLY"].map(|profile| {
        let writer = Writer::start(&nodes.bootstrap(), profile);
        writer.await_progress(&Vec::from_iter(nodes.iter()), 3);
        writer.finish()
    });
    let leaving = leaders(&nodes, &written[0].topic)[0];
    let number = u32::try_from(leaving).unwrap();
    let index = nodes.iter().position(|it| it.status()["node"] == leaving).unwrap();
    decommission(&mut nodes, index, number);
    eventually("its shard only keeps old records", || {
        list(&nodes[0].status()["shards"]).iter().any(|it| it["purpose"] == "full")
    });
    nodes.iter_mut().for_each(|node| node.restart(Stop::Kill));
    written.iter().for_each(|it| it.check(&nodes[0]));

    delete(&nodes, &written[0].topic);
    await_whole(&nodes);
}

#[test]
#[ignore = "ci: nightly"]
fn commands_move_partitions_and_a_replaced_node_leaves_no_objects() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let objects = format!("--objects=file://{}", home.path().display());
    let flags = [&objects, "--objects-linger=10ms", "--cluster-balance=false"];
    let mut nodes = start(&node(&flags));
    let writer = Writer::start(&nodes.bootstrap(), "WAL_SYNC_OBJECT");
    let topic = writer.topic.clone();
    let explained = |nodes: &Cluster, partition: usize| {
        let words = [&format!("{topic}/{partition}@0"), "--json", "--admin", nodes[0].admin()];
        let output = run("explain").args(words).output().expect("it runs");
        let found: Value = serde_json::from_slice(&output.stdout).ok()?;
        list(&found["forms"]).first().and(found["segment"]["log"].as_u64()).map(|log| log >> 40)
    };
    let first =
        leaders(&nodes, &topic).iter().position(|leader| *leader == 3).expect("it has some");
    assert_eq!(eventually("it has a record", || explained(&nodes, first)), 2);

    assert!(
        nodes[0].await_command(&format!("cluster move {topic} --to 2")).contains("node 2 leads")
    );
    assert_eq!(leaders(&nodes, &topic), [2; 6]);
    assert_eq!(eventually("the record is found", || explained(&nodes, first)), 2, "it has stayed");
    let moved =
        nodes[0].await_command(&format!("cluster move {topic}/{first} --to 1 --drain --json"));
    let moved: Value = serde_json::from_str(moved.lines().next().expect("a line")).expect("JSON");
    assert_eq!(moved, json!({"topic": topic, "node": 1, "partitions": 1, "pending": 0}));
    assert_eq!(
        eventually("the record is found", || explained(&nodes, first)),
        0,
        "it has followed"
    );
    for (words, why) in [
        (format!("move {topic}/6 --to 1"), "has no partition 6; its last is 5"),
        (format!("move {topic} --to 9"), "there is no node 9"),
        (format!("move {topic}/-1 --to 1"), "-1 is not the number of a partition"),
        (format!("move persistent://public/default/{topic}/6 --to 1"), "has no partition 6"),
        ("move nothing --to 1".to_owned(), "there is no topic"),
    ] {
        let (is_done, said) = nodes[0].command(&format!("cluster {words}"));
        assert!(!is_done && said.contains(why), "{said}");
    }

    let said = nodes[0].await_command("cluster balance --dry-run");
    assert_eq!(said.matches("its node leads more partitions").count(), 3, "{said}");
    nodes[0].await_command("cluster balance");
    let mut balanced = leaders(&nodes, &topic);
    balanced.sort_unstable();
    assert_eq!(balanced, [1, 1, 2, 2, 3, 3]);

    let logs = home.path().join("shard-1/log");
    assert!(!files(&logs).is_empty());
    replace(&mut nodes, 1);
    writer.finish().check(&nodes[1]);
    // Its shard stays for as long as the topic has records there.
    delete(&nodes, &topic);
    await_whole(&nodes);
    await_directories(&nodes);
    eventually("its objects are deleted", || files(&logs).is_empty());
}

#[test]
#[ignore = "long: cargo xtask experiment balancing"]
fn three_nodes_grow_to_five_and_shrink_to_three() {
    let quiet = Duration::from_secs(600);
    let mut nodes = start(&node(&SMALL_LOAD));
    let writer = Writer::start_skewed(&nodes.bootstrap(), 24, RECORD_BYTES);
    for _ in 0..2 {
        add(&mut nodes, node(&SMALL_LOAD));
    }
    assert_settles(&nodes, &writer, quiet);
    decommission(&mut nodes, 3, 4);
    decommission(&mut nodes, 1, 2);
    assert_settles(&nodes, &writer, quiet);
    await_whole(&nodes);
    writer.finish().check(&nodes[0]);
}

#[test]
#[ignore = "long: cargo xtask experiment balancing"]
fn replacements_leave_nothing_behind() {
    let mut nodes = start(&node(&[]));
    let writer = Writer::start_skewed(&nodes.bootstrap(), 12, RECORD_BYTES);
    std::thread::sleep(Duration::from_secs(10));
    let written = writer.finish();
    // Long enough for idle threads and connections to end.
    let costs = |nodes: &Cluster| {
        written.check(&nodes[0]);
        std::thread::sleep(Duration::from_secs(45));
        let of = |node: &Server| {
            let threads = fs::read_dir(format!("/proc/{}/task", node.process()));
            let bytes = files(&node.data().expect("it has a directory")).iter().sum::<u64>();
            [threads.expect("it runs").count() as u64, bytes]
        };
        nodes
            .iter()
            .map(of)
            .fold([0, 0], |sum, [threads, bytes]| [sum[0] + threads, sum[1] + bytes])
    };
    let new = costs(&nodes);
    for index in (0..3).cycle().take(20) {
        replace(&mut nodes, index);
        await_whole(&nodes);
    }
    await_directories(&nodes);
    let replaced = costs(&nodes);
    say(&format!(
        "  threads and bytes on disk: {new:?} when new, {replaced:?} after the replacements"
    ));
    assert!(new.iter().zip(replaced).all(|(new, replaced)| 4 * replaced <= 5 * new));
}

#[test]
#[ignore = "long: cargo xtask experiment balancing"]
fn nine_nodes_balance_and_outlast_a_rack() {
    let quiet = Duration::from_secs(60);
    // The first five, which vote at first, have their majority in one rack.
    let in_rack = |rack| node(&SMALL_LOAD).flags(["--rack", rack]);
    let mut nodes = start(&in_rack("a"));
    let writer = Writer::start_skewed(&nodes.bootstrap(), 54, RECORD_BYTES);
    for rack in ["b", "b", "b", "c", "c", "c"] {
        add(&mut nodes, in_rack(rack));
    }
    await_whole(&nodes);
    assert_settles(&nodes, &writer, quiet);
    eventually("each shard has a replica in each rack", || {
        let racks = |shard: &Value| {
            let racks =
                list(&shard["copies"]).iter().filter_map(|it| Some((it["node"].as_u64()? - 1) / 3));
            std::collections::BTreeSet::from_iter(racks).len()
        };
        list(&nodes[0].status()["shards"]).iter().all(|shard| racks(shard) == 3)
    });
    nodes.drain(..3).for_each(|mut node| node.stop(Stop::Kill));
    eventually("the others lead", || leaders(&nodes, &writer.topic).iter().all(|it| *it > 3));
    assert_settles(&nodes, &writer, quiet);
    writer.finish().check(&nodes[0]);
}
