//! Sealed files that are damaged or lost on some replicas: the sound ones survive, and the leader serves every record.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use thetis_journal::Options;
use thetis_journal::sim::append_next;
use thetis_replication::{CopyState, Refusal};
use thetis_types::{Durability, Offset, StreamId};

use crate::nodes::{Cluster, Leader, SHARD};

const STREAM: StreamId = StreamId(1);
const RECORDS: u64 = 24;
const RECORD_BYTES: usize = 9000;

#[derive(Clone, Copy, Debug)]
enum Harm {
    CutShort,
    Emptied,
    Removed,
    RemovedWithSpare,
    ByteChanged,
    FooterChanged,
    SpareChanged,
}

impl Harm {
    fn apply(self, file: &Path) {
        let cut = |bytes| fs::File::options().write(true).open(file).unwrap().set_len(bytes);
        let change = |file: &Path, place: fn(usize) -> usize| {
            let mut bytes = fs::read(file).unwrap();
            let at = place(bytes.len());
            bytes[at] ^= 0x55;
            fs::write(file, bytes)
        };
        let spare = file.with_extension("spare");
        let done = match self {
            Harm::CutShort => cut(6000),
            Harm::Emptied => cut(0),
            Harm::Removed => fs::remove_file(file),
            Harm::RemovedWithSpare => fs::remove_file(file).and_then(|()| fs::remove_file(spare)),
            Harm::ByteChanged => change(file, |_| 6000),
            Harm::FooterChanged => change(file, |len| len - 120),
            Harm::SpareChanged => change(&spare, |len| len - 120),
        };
        done.unwrap();
    }
}

fn options() -> Options {
    Options { file_bytes: 64 << 10, ..Options::default() }
}

fn payload(offset: u64) -> Vec<u8> {
    vec![u8::try_from(offset).unwrap() + 1; RECORD_BYTES]
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..24_000 {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    panic!("waited in vain until {what}");
}

fn await_followers(leader: &Leader) {
    until("all follow", || leader.disk.status().iter().all(|it| it.state == CopyState::Follows));
    for follower in leader.disk.status() {
        leader.disk.wait_for(follower.node, Duration::from_secs(120));
    }
}

/// Three equal replicas of a journal that has no leader.
struct Shard {
    cluster: Cluster,
    /// The names and bytes of the sealed files, oldest first.
    files: Vec<(String, Vec<u8>)>,
    _directory: TempDir,
}

impl Shard {
    fn new() -> Shard {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(directory.path());
        let mut shard = Shard { cluster, files: Vec::new(), _directory: directory };
        let leader = shard.lead(0, &[0, 1, 2]);
        for _ in 0..RECORDS {
            let at = append_next(&leader.journal.log(STREAM), |at| payload(at).into()).unwrap();
            leader.journal.wait(at, Durability::Disk).unwrap();
        }
        leader.journal.close().unwrap();
        await_followers(&leader);
        leader.crash();
        for sequence in 1.. {
            let name = format!("{sequence:016x}.journal");
            let path = shard.directory(0).join(&name);
            if !path.with_extension("spare").exists() {
                break;
            }
            shard.files.push((name, fs::read(path).unwrap()));
        }
        assert!(shard.files.len() >= 3, "{} sealed files", shard.files.len());
        shard
    }

    fn directory(&self, node: usize) -> PathBuf {
        self.cluster.nodes[node].path.join(SHARD.0.to_string())
    }

    fn path(&self, node: usize, file: usize) -> PathBuf {
        self.directory(node).join(&self.files[file].0)
    }

    fn is_sound(&self, node: usize, file: usize) -> bool {
        fs::read(self.path(node, file)).is_ok_and(|bytes| bytes == self.files[file].1)
    }

    fn restart(&mut self, node: usize) {
        self.cluster.nodes[node].kill();
        self.cluster.nodes[node].start();
    }

    /// Has `node` lead, whatever the `fenced` replicas report.
    fn lead(&mut self, node: usize, fenced: &[usize]) -> Leader {
        self.cluster.fence(fenced);
        self.cluster.own(node, options())
    }

    fn assert_whole(&self, leader: &Leader, context: &str) {
        let entries = leader.journal.log(STREAM).read(Offset(0), Offset(RECORDS), 1 << 20);
        let payloads: Vec<_> = entries.unwrap().iter().map(|it| it.payload.to_vec()).collect();
        assert!(payloads == (0..RECORDS).map(payload).collect::<Vec<_>>(), "{context}");
        await_followers(leader);
        for node in 0..3 {
            for file in 0..self.files.len() {
                assert!(self.is_sound(node, file), "{context}: file {file} of node {node}");
            }
        }
    }
}

#[test]
fn a_node_restores_its_damaged_files_before_it_leads() {
    use Harm::*;
    let mut shard = Shard::new();
    let newest = shard.files.len() - 1;
    let harms = [CutShort, Emptied, Removed, RemovedWithSpare, ByteChanged, FooterChanged];
    for (round, harm) in harms.into_iter().enumerate() {
        // The former leader and a follower take turns.
        let node = round.div_ceil(2) % 3;
        for file in [0, 1, newest] {
            harm.apply(&shard.path(node, file));
        }
        if round % 3 == 0 {
            shard.restart(node);
        }
        let leader = shard.lead(node, &[0, 1, 2]);
        shard.assert_whole(&leader, &format!("{harm:?} on node {node}"));
    }
}

#[test]
fn each_file_comes_from_a_replica_that_has_it_sound() {
    let mut shard = Shard::new();
    Harm::Removed.apply(&shard.path(0, 0));
    Harm::ByteChanged.apply(&shard.path(1, 0));
    Harm::CutShort.apply(&shard.path(0, 1));
    Harm::Emptied.apply(&shard.path(2, 1));
    Harm::Removed.apply(&shard.path(1, 2));
    let leader = shard.lead(0, &[0, 1, 2]);
    assert!(shard.is_sound(0, 0) && shard.is_sound(0, 1));
    await_followers(&leader);
    leader.crash();
    shard.cluster.fence(&[0, 1, 2]);
    shard.assert_whole(&shard.cluster.own(1, options()), "damage on all nodes");
}

#[test]
fn a_damaged_spare_replaces_no_sound_one() {
    let mut shard = Shard::new();
    let spare = shard.path(1, 0).with_extension("spare");
    let sound = fs::read(&spare).unwrap();
    Harm::SpareChanged.apply(&shard.path(0, 0));
    let leader = shard.lead(0, &[0, 1, 2]);
    shard.assert_whole(&leader, "a damaged spare");
    assert!(fs::read(spare).unwrap() == sound);
}

#[test]
fn a_node_does_not_lead_while_the_only_sound_file_is_out_of_reach() {
    let mut shard = Shard::new();
    let newest = shard.files.len() - 1;
    let before = shard.cluster.nodes[0].replicas().fence(SHARD, 1).unwrap().1;
    Harm::RemovedWithSpare.apply(&shard.path(0, newest));
    Harm::CutShort.apply(&shard.path(1, newest));
    shard.cluster.nodes[2].kill();
    shard.cluster.fence(&[0, 1]);
    let Cluster { nodes, epoch, members, .. } = &shard.cluster;
    let (_, reach) = nodes[0].replicas().fence(SHARD, *epoch).unwrap();
    assert_eq!((reach.position, reach.sound), (before.position, false));
    let refused = nodes[0].replicas().own(SHARD, *epoch, members, Default::default()).err();
    let Some(Refusal::Failed { why }) = refused else { panic!("{refused:?}") };
    assert!(why.contains(&shard.files[newest].0) && why.contains("[2]"), "{why}");
    shard.cluster.nodes[2].start();
    let leader = shard.lead(0, &[0, 1, 2]);
    shard.assert_whole(&leader, "the third node is back");
}

#[test]
fn a_file_that_every_replica_lost_does_not_stop_the_shard() {
    let mut shard = Shard::new();
    (0..3).for_each(|node| Harm::CutShort.apply(&shard.path(node, 1)));
    shard.cluster.is_damaged = true;
    await_followers(&shard.lead(0, &[0, 1, 2]));
    // The loss is settled: no later takeover waits for all nodes.
    shard.cluster.nodes[0].kill();
    let leader = shard.lead(1, &[1, 2]);
    assert_eq!(leader.journal.log(STREAM).head().unwrap().end, Offset(RECORDS));
}

#[test]
fn a_leader_resigns_rather_than_replica_a_damaged_file() {
    let mut shard = Shard::new();
    for harm in [Harm::CutShort, Harm::Removed, Harm::ByteChanged] {
        let leader = shard.lead(0, &[0, 1, 2]);
        await_followers(&leader);
        harm.apply(&shard.path(0, 1));
        Harm::Removed.apply(&shard.path(1, 1));
        shard.restart(1);
        until("the leader resigns", || leader.disk.is_stopped());
        leader.crash();
        assert!(!shard.path(1, 1).exists(), "{harm:?}");
        let next = shard.cluster.take_over(&[0, 2], options());
        assert_eq!(next.node, 2, "{harm:?}");
        shard.assert_whole(&next, &format!("{harm:?}"));
    }
}

#[test]
fn reclaimed_files_stay_away_and_delay_no_takeover() {
    let mut shard = Shard::new();
    shard.cluster.nodes[2].kill();
    let leader = shard.lead(0, &[0, 1]);
    // Reclaiming also removes the other replicas of a file that the leader has lost.
    until("one follows", || leader.disk.status().iter().any(|it| it.state == CopyState::Follows));
    Harm::Removed.apply(&shard.path(0, 1));
    leader.journal.log(STREAM).trim(Offset(RECORDS));
    leader.journal.reclaim().unwrap();
    leader.crash();
    shard.cluster.nodes[0].kill();
    shard.restart(1);
    shard.cluster.nodes[2].start();
    assert!(shard.is_sound(2, 0) && shard.is_sound(2, 1));
    let leader = shard.cluster.take_over(&[1, 2], options());
    assert_eq!(leader.node, 1);
    for (node, file) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
        assert!(!shard.path(node, file).exists(), "file {file} of node {node}");
    }
    leader.crash();
    // Nor does the replica that was away miss them.
    shard.lead(2, &[1, 2]);
}
