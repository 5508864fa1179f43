//! The file that is being written is damaged: no acknowledged record is cut off the replicas that have it.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thetis_journal::sim::append_next;
use thetis_replication::Refusal;
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset};

use crate::damage::{
    RECORDS, STREAM, Shard, assert_reads, await_followers, options, overwrite, payload,
};
use crate::nodes::{Cluster, Leader, SHARD};

/// The records, of which the last four are in the open file.
const ALL: u64 = RECORDS + 4;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Harm {
    Changed,
    Zeroed,
    HeaderLost,
    CutShort,
    CutWithinRecord,
    Removed,
    /// The record and all behind it are zeros again. Only a running node can tell.
    Older,
}

impl Harm {
    fn apply(self, file: &Path, record: &Range<u64>) {
        let len = fs::metadata(file).unwrap().len();
        let zeros = |bytes| vec![0; usize::try_from(bytes).unwrap()];
        let done = match self {
            Harm::Changed => overwrite(file, record.start + 1000, &[0xee; 16]),
            Harm::Zeroed => overwrite(file, record.start, &zeros(4096)),
            Harm::HeaderLost => overwrite(file, 0, &zeros(4096)),
            Harm::CutShort => {
                fs::File::options().write(true).open(file).unwrap().set_len(record.start)
            }
            Harm::CutWithinRecord => {
                fs::File::options().write(true).open(file).unwrap().set_len(record.end - 100)
            }
            Harm::Removed => fs::remove_file(file),
            Harm::Older => overwrite(file, record.start, &zeros(len - record.start)),
        };
        done.unwrap();
    }
}

fn write(leader: &Leader, records: u64) {
    for _ in 0..records {
        let at = append_next(&leader.journal.log(STREAM), |at| payload(at).into()).unwrap();
        leader.journal.wait(at, Durability::Disk).unwrap();
    }
}

/// The file of `node` that has the record at `offset`, and its place there.
fn place(shard: &Shard, leader: &Leader, node: usize, offset: u64) -> (PathBuf, Range<u64>) {
    let place = leader.journal.log(STREAM).place(Offset(offset)).unwrap();
    (shard.directory(node).join(place.file), place.bytes)
}

#[test]
fn a_damaged_tail_is_not_taken_for_a_torn_one() {
    use Harm::*;
    let last = ALL - 1;
    let cases = [
        (Changed, last),
        (Zeroed, last - 1),
        (CutShort, last),
        (CutWithinRecord, last),
        (Removed, last),
        (Older, last),
    ];
    for (harm, offset) in cases {
        let mut shard = Shard::new();
        let leader = shard.lead(0, &[0, 1, 2]);
        write(&leader, 2);
        await_followers(&leader);
        // The last two records are on the nodes 0 and 1.
        shard.cluster.nodes[2].kill();
        write(&leader, 2);
        let (file, record) = place(&shard, &leader, 1, offset);
        leader.crash();
        shard.cluster.nodes[0].kill();
        shard.cluster.nodes[2].start();
        harm.apply(&file, &record);
        if harm != Older {
            shard.restart(1);
        }
        assert_eq!(shard.cluster.fence(&[1, 2]), 1, "{harm:?}");
        let Cluster { nodes, epoch, members, .. } = &shard.cluster;
        let refused = nodes[1].replicas().own(SHARD, *epoch, members, Default::default()).err();
        let Some(Refusal::Failed { why }) = refused else { panic!("{harm:?}: {refused:?}") };
        assert!(why.contains("[0]"), "{why}");
        assert_eq!(shard.damage(1).damaged.len(), 1, "{harm:?}");
        shard.cluster.nodes[0].start();
        let leader = shard.cluster.take_over(&[1, 2], options());
        assert_reads(&leader, ALL, &format!("{harm:?}"));
        assert_eq!(shard.damage(1).damaged, [], "{harm:?}");
    }
}

#[test]
fn a_node_leads_without_the_third_once_its_open_file_is_whole() {
    for harm in [Harm::Changed, Harm::Zeroed, Harm::HeaderLost, Harm::CutShort, Harm::Removed] {
        let mut shard = Shard::new();
        let leader = shard.lead(0, &[0, 1, 2]);
        write(&leader, 4);
        await_followers(&leader);
        let (file, record) = place(&shard, &leader, 1, RECORDS + 1);
        leader.crash();
        shard.cluster.nodes[0].kill();
        harm.apply(&file, &record);
        let leader = shard.cluster.take_over(&[1, 2], options());
        assert_eq!(leader.node, 1, "{harm:?}");
        assert_reads(&leader, ALL, &format!("{harm:?}"));
    }
}

#[test]
fn a_damaged_replica_that_lags_gives_way() {
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    write(&leader, 2);
    await_followers(&leader);
    let (file, record) = place(&shard, &leader, 1, RECORDS);
    shard.cluster.nodes[1].kill();
    write(&leader, 30);
    leader.crash();
    Harm::Changed.apply(&file, &record);
    shard.cluster.nodes[1].start();
    shard.cluster.nodes[0].kill();
    assert_eq!(shard.cluster.fence(&[1, 2]), 1);
    let Cluster { nodes, epoch, members, .. } = &shard.cluster;
    assert_eq!(nodes[1].replicas().fence(SHARD, *epoch).unwrap().1.position, None);
    let refused = nodes[1].replicas().own(SHARD, *epoch, members, Default::default()).err();
    assert!(refused.is_some_and(|it| it.to_string().contains("node 2 has more data")));
    let leader = shard.cluster.take_over(&[1, 2], options());
    assert_eq!(leader.node, 2);
    assert_reads(&leader, RECORDS + 32, "the replica that did not lag");
}

#[test]
fn different_blocks_of_the_open_file_are_damaged_on_every_replica() {
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    write(&leader, 4);
    await_followers(&leader);
    let harms = [Harm::Zeroed, Harm::Changed, Harm::CutShort];
    let places = [0, 1, 2].map(|node| place(&shard, &leader, node, RECORDS + 1 + node as u64));
    leader.crash();
    for (node, (file, record)) in places.iter().enumerate() {
        harms[node].apply(file, record);
        shard.restart(node);
    }
    let leader = shard.cluster.take_over(&[0, 1, 2], options());
    assert_reads(&leader, ALL, "damage on all nodes");
    await_followers(&leader);
    let contents = places.map(|(file, _)| fs::read(file).unwrap());
    assert!(contents.iter().all(|it| *it == contents[0]));
}

#[test]
fn a_running_node_finds_damage_in_its_open_file() {
    use Harm::*;
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    write(&leader, 4);
    await_followers(&leader);
    let (own, record) = place(&shard, &leader, 0, RECORDS + 1);
    let sound = fs::read(&own).unwrap();
    let (file, _) = place(&shard, &leader, 1, RECORDS + 1);
    for harm in [Changed, Zeroed, HeaderLost, CutShort, Removed, Older] {
        harm.apply(&file, &record);
        shard.scrub(1);
        eventually("the follower is staged anew", || fs::read(&file).is_ok_and(|it| it == sound));
        eventually("it knows", || shard.damage(1).damaged.is_empty());
        // The switch is over when a change behind it is acknowledged.
        assert!(leader.disk.confirm(Duration::from_secs(120)));
        await_followers(&leader);
    }
    assert_eq!(shard.damage(1).repaired, 6);
    shard.scrub(0);
    assert!(!leader.disk.is_stopped());
    Changed.apply(&own, &record);
    shard.scrub(0);
    assert!(leader.disk.is_stopped());
    // Its journal tries to seal the file, which must not hide the damage.
    let _ = leader.journal.close();
    assert_eq!(shard.damage(0).damaged.len(), 1);
    leader.crash();
    assert_reads(&shard.lead(0, &[0, 1, 2]), ALL, "the same node leads again");
    let report = shard.damage(0);
    assert_eq!((report.damaged.len(), report.repaired), (0, 1));
}
