//! Damaged journal files in a cluster of three: they never replace sound ones, readers notice nothing, and the nodes
//! repair them. Also `thetis verify --admin`.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use thetis_e2e::api::get;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::cluster::Cluster;
use thetis_e2e::s3::S3Server;
use thetis_e2e::server::{Server, Stop, program};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::FetchLimits;
use thetis_e2e::wire::{Connection, code};

const TOPIC: &str = "orders";
/// Together they fill more than five journal files.
const RECORDS: u8 = 60;
const RECORD_BYTES: usize = 100_000;
/// A sealed file of this size has records at every position that the tests damage.
const FILLED_BYTES_MIN: u64 = 400_000;

/// The names of three sealed journal files with records.
type Files = [String; 3];

/// A file in a node's replica of the first shard.
fn journal_file(node: &Server, name: &str) -> PathBuf {
    node.data().expect("it has a directory").join("journal").join(name)
}

/// The values of all records, from whichever node leads the partition.
fn read_all(nodes: &[Server]) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    eventually("the leader serves every record", || {
        for node in nodes {
            let mut connection = Connection::open(node.bootstrap()).ok()?;
            let offset = i64::try_from(values.len()).expect("there are few");
            let fetched = connection.fetch(TOPIC, &[(0, offset)], FetchLimits::NOW).ok()?.remove(0);
            let records = fetched.batches.iter().flat_map(|batch| batch.records());
            values.extend(records.map(|(_, record)| record.value.unwrap_or_default()));
        }
        (values.len() >= RECORDS.into()).then_some(())
    });
    values
}

fn values() -> Vec<Vec<u8>> {
    (1..=RECORDS).map(|byte| vec![byte; RECORD_BYTES]).collect()
}

fn small_files() -> Builder {
    Server::builder().listen(&[Admin]).flags(["--journal-file-bytes=1MiB"])
}

fn write_all(node: &Server) {
    node.connect().create_topic(TOPIC, 1, &[]);
    write(node, &values());
}

fn write(node: &Server, values: &[Vec<u8>]) {
    let mut connection = node.connect();
    for value in values {
        let records = [Record::new(batch::now_ms(), value)];
        let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
        let produced = connection.produce(TOPIC, 0, &bytes).expect("the node responds");
        assert_eq!(produced.code, code::NONE);
    }
}

/// Three files behind the first that every node has sealed. Their names are not known beforehand: depending on its
/// timing, a journal skips sequence numbers and ends files early.
fn await_sealed(nodes: &[Server]) -> Files {
    let is_sealed = |node: &Server, name: &str| {
        let file = journal_file(node, name);
        file.with_extension("spare").exists()
            && file.metadata().is_ok_and(|it| it.len() >= FILLED_BYTES_MIN)
    };
    eventually("every replica has three sealed files", || {
        let entries = fs::read_dir(journal_file(&nodes[0], "")).ok()?.flatten();
        let mut names = Vec::from_iter(entries.filter_map(|it| it.file_name().into_string().ok()));
        names.retain(|name| {
            name.ends_with(".journal") && nodes.iter().all(|it| is_sealed(it, name))
        });
        names.sort();
        names.get(1..4)?.to_vec().try_into().ok()
    })
}

/// Three nodes that all have the records, and files that they have sealed.
fn three_with_records() -> (Cluster, Files) {
    let mut nodes = small_files().members(3, |_, node| node);
    // The first node is still alone, so the partition is in its shard.
    nodes[0].start_again();
    write_all(&nodes[0]);
    let nodes = Cluster::start(nodes);
    let files = await_sealed(&nodes);
    (nodes, files)
}

fn contents(node: &Server, files: &Files) -> [Option<Vec<u8>>; 3] {
    files.each_ref().map(|it| fs::read(journal_file(node, it)).ok())
}

fn change_bytes(node: &Server, name: &str, at: u64) {
    let file = fs::File::options().write(true).open(journal_file(node, name));
    file.and_then(|file| file.write_all_at(&[0xee; 16], at)).expect("the file is there");
}

/// The exit code and the output of `thetis verify --admin`.
fn verify(admin: &str) -> (Option<i32>, String) {
    let output = Command::new(program()).args(["verify", "--admin", admin]).output();
    let output = output.expect("the program runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

#[test]
#[ignore = "ci: slow"]
fn different_blocks_are_damaged_on_all_nodes() {
    let (mut nodes, files) = three_with_records();
    let sound = contents(&nodes[0], &files);
    // The next leader has no records in memory.
    nodes[0].restart(Stop::Term);
    nodes.await_replicas();
    for (node, at) in nodes.iter().zip([10_000, 20_000, 300_000]) {
        change_bytes(node, &files[1], at);
    }
    assert!(read_all(&nodes) == values(), "the records differ from those that were written");
    eventually("every node has repaired its file", || {
        let has_counted = |node: &Server| node.metric("thetis_replica_repairs_total") >= 1.0;
        let are_sound = nodes.iter().all(|node| contents(node, &files) == sound);
        are_sound && nodes.iter().all(has_counted)
    });

    change_bytes(&nodes[2], &files[0], 10_000);
    let (code, output) = verify(nodes[0].admin());
    assert!(code == Some(0) && output.contains("node 3 sound"), "{output}");
    assert!(contents(&nodes[2], &files) == sound);
    // The node repairs its Raft log before it responds.
    let data = nodes[2].data().expect("it has a directory");
    fs::write(data.join("raft.redb"), "").expect("it can be written");
    eventually("the repair is complete", || {
        let (code, _) = verify(nodes[0].admin());
        assert!(nodes[2].metric("thetis_cluster_metadata_damage_found_total") >= 1.0);
        code == Some(0)
    });
    nodes[2].stop(Stop::Kill);
    let (code, output) = verify(nodes[0].admin());
    assert!(code == Some(1) && output.contains("node 3 NOT VERIFIED"), "{output}");

    // Without the node, its directory is read, whichever shard a journal belongs to.
    change_bytes(&nodes[2], &files[0], 10_000);
    for file in ["raft.redb", "journal/copy.spare"] {
        fs::write(data.join(file), "damaged").expect("it can be written");
    }
    fs::rename(data.join("journal"), data.join("journal-7")).expect("it is there");
    let output = Command::new(program()).arg("verify").arg("--data").arg(data).output();
    let output = output.expect("it runs");
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(3), "{said}");
    for file in [&format!("journal-7/{}", files[0]), "journal-7/copy.spare", "raft.redb"] {
        assert!(said.contains(file), "{said}");
    }
}

#[test]
#[ignore = "ci: slow"]
fn damage_that_no_replica_can_repair_is_reported() {
    let (mut nodes, files) = three_with_records();
    let sound = contents(&nodes[0], &files);
    nodes[2].stop(Stop::Term);
    nodes[..2].iter().for_each(|node| change_bytes(node, &files[1], 10_000));
    let (code, output) = verify(nodes[0].admin());
    assert!(code == Some(3) && output.contains(&files[1]), "{output}");
    let (_, health) = get(nodes[1].admin(), "/health");
    assert!(health.contains("degraded") && health.contains(&files[1]), "{health}");
    assert!(nodes[1].metric("thetis_replica_damaged_files") >= 1.0);
    nodes[2].start_again();
    eventually("the third node has supplied the block", || {
        nodes.iter().all(|node| contents(node, &files) == sound)
    });
}

#[test]
fn a_node_that_runs_alone_is_verified_while_it_runs() {
    let node = small_files().start();
    write_all(&node);
    let files = await_sealed(std::slice::from_ref(&node));
    let (code, output) = verify(node.admin());
    assert!(code == Some(0) && output.starts_with("sound: "), "{output}");
    change_bytes(&node, &files[1], 10_000);
    fs::remove_file(journal_file(&node, &files[2])).expect("the file is there");
    let (code, output) = verify(node.admin());
    assert!(code == Some(3) && output.contains("2 damaged"), "{output}");
}

#[test]
fn damaged_files_are_restored_from_other_replicas() {
    let (mut nodes, files) = three_with_records();
    let sound = contents(&nodes[0], &files);

    // Every node loses another file, so whichever leads next is damaged.
    let cut = fs::File::options().write(true).open(journal_file(&nodes[0], &files[0]));
    cut.and_then(|file| file.set_len(4096)).expect("the file is there");
    for (node, name) in [(&nodes[1], &files[1]), (&nodes[2], &files[2])] {
        fs::remove_file(journal_file(node, name)).expect("the file is there");
    }
    fs::remove_file(journal_file(&nodes[2], &files[2]).with_extension("spare"))
        .expect("it is sealed");
    nodes[0].restart(Stop::Term);
    nodes.await_replicas();
    // A follower that was left equal at the handover is compared when it connects again.
    for follower in [1, 2] {
        nodes[follower].restart(Stop::Term);
        nodes.await_replicas();
    }

    eventually("every replica has the sound files", || {
        nodes.iter().all(|node| contents(node, &files) == sound)
    });
    assert!(read_all(&nodes) == values(), "the records differ from those that were written");
}

/// Changes the record that consists of `byte` in each file below `path` that has it. Returns how many those are.
fn change_record(path: &Path, byte: u8) -> usize {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().map(|entry| change_record(&entry.path(), byte)).sum();
    }
    let bytes = fs::read(path).expect("the bookie is stopped");
    let Some(block) = bytes.chunks(4096).position(|block| block == [byte; 4096]) else { return 0 };
    let file = fs::File::options().write(true).open(path).expect("it can be written");
    file.write_all_at(&[!byte], block as u64 * 4096).expect("it can be written");
    1
}

#[test]
#[ignore = "ci: bookkeeper, s3, nightly"]
fn ledgers_are_verified() {
    let objects = S3Server::start();
    let mut bookies = Bookies::start(3);
    let flags = ["--bookkeeper", &bookies.url(), "--topic-profile=BOOKKEEPER_WAL_ONLY"];
    let mut node = small_files().objects(&objects).flags(flags).start();
    write_all(&node);
    // The slowest bookie may still be writing.
    eventually("the ledgers are sound", || verify(node.admin()).0 == Some(0));

    // One bookie misses an entry, and has a changed one. Readers notice neither.
    bookies.kill(0);
    write(&node, &[b"late".to_vec()]);
    let (code, output) = verify(node.admin());
    let away = format!("cannot be read: bookie {} is unavailable", bookies.names[0]);
    assert!(code == Some(3) && output.contains(&away), "{output}");
    assert!(change_record(&bookies.directory(0), 1) > 0);
    bookies.start_again();
    let (code, output) = eventually("the bookie responds", || {
        Some(verify(node.admin())).filter(|(_, output)| !output.contains("is unavailable"))
    });
    assert!(code == Some(3) && output.contains(" of ledger "), "{output}");
    let names = |flaw| output.contains(&format!("is {flaw} on bookie {}", bookies.names[0]));
    // If the bookie was away for some seconds, the ledger that it had missed an entry of is replaced.
    let is_replaced = node.log().contains("goes on in a ledger with other bookies");
    assert!(names("damaged") && (names("missing") || is_replaced), "{output}");

    // Then it has no entries in memory.
    node.restart(Stop::Term);
    (0..3).for_each(|bookie| bookies.kill(bookie));
    let (code, output) = verify(node.admin());
    assert!(code == Some(1) && output.contains("ledger"), "{output}");
}
