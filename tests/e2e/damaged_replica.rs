//! A damaged journal file on one node of three never replaces the sound replicas.

use std::fs;
use std::path::PathBuf;

use thetis_e2e::reproduce;
use thetis_e2e::server::{Server, Stop, free_address};
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{FetchLimits, eventually};
use thetis_e2e::wire::{Connection, code};

use crate::cluster::await_copies;

const TOPIC: &str = "orders";
/// Together they fill more than three journal files.
const RECORDS: u8 = 40;
const RECORD_BYTES: usize = 100_000;

/// The journal file with this sequence number in a node's replica of the first shard.
fn journal_file(node: &Server, sequence: u64) -> PathBuf {
    node.data().expect("it has a directory").join(format!("journal/{sequence:016x}.journal"))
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

#[test]
fn damaged_files_are_restored_from_other_replicas() {
    let test = "damaged_replica::damaged_files_are_restored_from_other_replicas";
    reproduce(test);
    let meeting = free_address();
    let admins = [free_address(), free_address(), free_address()];
    let start = |flag: &str, admin: &str| {
        let flags = [flag, &meeting, "--admin", admin, "--journal-file-bytes", "1MiB"];
        Server::start_ours_with(test, &flags.map(str::to_owned))
    };
    // The first node is still alone, so the partition is in its shard.
    let Some(first) = start("--cluster", &admins[0]) else { return };
    let mut connection = Connection::open(first.bootstrap()).expect("the node listens");
    connection.create_topic(TOPIC, 1, &[]);
    let written: Vec<Vec<u8>> = (1..=RECORDS).map(|byte| vec![byte; RECORD_BYTES]).collect();
    for value in &written {
        let records = [Record::new(batch::now_ms(), value)];
        let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
        let produced = connection.produce(TOPIC, 0, &bytes).expect("the node responds");
        assert_eq!(produced.code, code::NONE);
    }
    let mut nodes = vec![first];
    nodes.extend(admins[1..].iter().filter_map(|admin| start("--join", admin)));
    await_copies(&admins);
    let sequences = [2, 3, 4];
    eventually("every replica has the files sealed", || {
        let is_sealed = |node, it| journal_file(node, it).with_extension("spare").exists();
        nodes.iter().all(|node| sequences.iter().all(|it| is_sealed(node, *it))).then_some(())
    });
    let contents = |node: &Server| sequences.map(|it| fs::read(journal_file(node, it)).ok());
    let sound = contents(&nodes[0]);

    // Every node loses another file, so whichever leads next is damaged.
    let cut = fs::File::options().write(true).open(journal_file(&nodes[0], 2));
    cut.and_then(|file| file.set_len(4096)).expect("the file is there");
    for (node, sequence) in [(&nodes[1], 3), (&nodes[2], 4)] {
        fs::remove_file(journal_file(node, sequence)).expect("the file is there");
    }
    fs::remove_file(journal_file(&nodes[2], 4).with_extension("spare")).expect("it is sealed");
    nodes[0].restart(Stop::Term);
    await_copies(&admins);
    // A follower that was left equal at the handover is compared when it connects again.
    for follower in [1, 2] {
        nodes[follower].restart(Stop::Term);
        await_copies(&admins);
    }

    eventually("every replica has the sound files", || {
        nodes.iter().all(|node| contents(node) == sound).then_some(())
    });
    assert!(read_all(&nodes) == written, "the records differ from those that were written");
}
