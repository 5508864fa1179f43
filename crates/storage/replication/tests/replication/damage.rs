//! Sealed files and state files that are damaged or lost on some replicas: the sound ones survive, and the leader serves every record.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

use tempfile::TempDir;
use thetis_journal::sim::append_next;
use thetis_journal::{Options, OsDisk, ReadError};
use thetis_replication::{DamageReport, FollowerState, Refusal, Shards, verify_replica};
use thetis_types::testing::{WAIT_MAX, eventually};
use thetis_types::{Durability, Offset, StreamId};

use crate::nodes::{Cluster, Leader, SHARD};

pub(crate) const STREAM: StreamId = StreamId(1);
pub(crate) const RECORDS: u64 = 24;
const RECORD_BYTES: usize = 9000;

#[derive(Clone, Copy, Debug)]
enum Harm {
    CutShort,
    Emptied,
    Removed,
    RemovedWithSpare,
    ByteChanged,
    FooterChanged,
    RowChanged,
    HeaderLost,
    Lengthened,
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
            Harm::RowChanged => change(file, |len| len - 200),
            Harm::HeaderLost => overwrite(file, 0, &[0; 8192]),
            Harm::Lengthened => cut(1 << 20),
            Harm::SpareChanged => change(&spare, |len| len - 120),
        };
        done.unwrap();
    }
}

pub(crate) fn overwrite(file: &Path, at: u64, bytes: &[u8]) -> io::Result<()> {
    fs::File::options().write(true).open(file)?.write_all_at(bytes, at)
}

pub(crate) fn options() -> Options {
    Options { file_bytes: 64 << 10, ..Options::default() }
}

pub(crate) fn payload(offset: u64) -> Vec<u8> {
    vec![u8::try_from(offset).unwrap() + 1; RECORD_BYTES]
}

pub(crate) fn await_followers(leader: &Leader) {
    eventually("all follow", || {
        leader.disk.status().iter().all(|it| it.state == FollowerState::Follows)
    });
    for follower in leader.disk.status() {
        leader.disk.wait_for(follower.node, WAIT_MAX);
    }
}

pub(crate) fn assert_reads(leader: &Leader, records: u64, context: &str) {
    let entries = leader.journal.log(STREAM).read(Offset(0), Offset(records), 1 << 20);
    let entries = entries.unwrap_or_else(|error| panic!("{context}: {error}"));
    let payloads: Vec<_> = entries.iter().map(|it| it.payload.to_vec()).collect();
    assert!(payloads == (0..records).map(payload).collect::<Vec<_>>(), "{context}");
}

/// Three equal replicas of a journal that has no leader.
pub(crate) struct Shard {
    pub(crate) cluster: Cluster,
    /// The names and bytes of the sealed files, oldest first.
    files: Vec<(String, Vec<u8>)>,
    _directory: TempDir,
}

impl Shard {
    pub(crate) fn new() -> Shard {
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
        // A journal may skip sequence numbers.
        for entry in fs::read_dir(shard.directory(0)).unwrap().flatten() {
            let name = entry.file_name().into_string().unwrap();
            if name.ends_with(".journal") && entry.path().with_extension("spare").exists() {
                shard.files.push((name, fs::read(entry.path()).unwrap()));
            }
        }
        shard.files.sort();
        assert!(shard.files.len() >= 3, "{} sealed files", shard.files.len());
        shard
    }

    pub(crate) fn directory(&self, node: usize) -> PathBuf {
        self.cluster.nodes[node].path.join(SHARD.0.to_string())
    }

    fn path(&self, node: usize, file: usize) -> PathBuf {
        self.directory(node).join(&self.files[file].0)
    }

    fn is_sound(&self, node: usize, file: usize) -> bool {
        fs::read(self.path(node, file)).is_ok_and(|bytes| bytes == self.files[file].1)
    }

    pub(crate) fn restart(&mut self, node: usize) {
        self.cluster.nodes[node].kill();
        self.cluster.nodes[node].start();
    }

    /// Has `node` lead, whatever the `fenced` replicas report.
    pub(crate) fn lead(&mut self, node: usize, fenced: &[usize]) -> Leader {
        self.cluster.fence(fenced);
        self.cluster.own(node, options())
    }

    fn shards(&self) -> Shards {
        Shards::from([(SHARD, self.cluster.members.clone())])
    }

    pub(crate) fn damage(&self, node: usize) -> DamageReport {
        self.cluster.nodes[node].replicas().damage(&self.shards())
    }

    /// Has `node` scrub for as many steps as a pass and the pause behind it take.
    pub(crate) fn scrub(&self, node: usize) {
        (0..15).for_each(|_| self.cluster.nodes[node].replicas().scrub_step(&self.shards()));
    }

    fn assert_whole(&self, leader: &Leader, context: &str) {
        assert_reads(leader, RECORDS, context);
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
fn a_leader_repairs_a_file_before_it_copies_it() {
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    await_followers(&leader);
    for harm in [Harm::CutShort, Harm::Removed, Harm::RemovedWithSpare, Harm::ByteChanged] {
        harm.apply(&shard.path(0, 1));
        Harm::RemovedWithSpare.apply(&shard.path(1, 1));
        shard.restart(1);
        eventually("the follower has a file again", || {
            shard.path(1, 1).with_extension("spare").exists()
        });
        shard.assert_whole(&leader, &format!("{harm:?}"));
    }
    assert!(!leader.disk.is_stopped());
}

#[test]
fn a_reader_gets_what_the_leader_has_lost_from_another_replica() {
    use Harm::*;
    let mut shard = Shard::new();
    for harm in [ByteChanged, RowChanged, CutShort, Emptied, HeaderLost] {
        // A new leader has nothing in memory.
        let leader = shard.lead(0, &[0, 1, 2]);
        await_followers(&leader);
        harm.apply(&shard.path(0, 1));
        assert_reads(&leader, RECORDS, &format!("{harm:?}"));
        // One step, without a pass: the reader has named the file.
        let replicas = shard.cluster.nodes[0].replicas();
        replicas.set_scrub_rate(0);
        replicas.scrub_step(&shard.shards());
        shard.assert_whole(&leader, &format!("{harm:?}"));
    }
}

#[test]
fn a_file_with_a_sector_that_cannot_be_read_is_replaced() {
    let mut shard = Shard::new();
    let (name, bytes) = shard.files[1].clone();
    for byte in [10, 6000, bytes.len() as u64 - 200, bytes.len() as u64 - 10] {
        let leader = shard.lead(0, &[0, 1, 2]);
        await_followers(&leader);
        let bad = Arc::clone(&shard.cluster.nodes[0].bad_sector);
        *bad.lock().unwrap() = Some((name.clone(), byte));
        assert_reads(&leader, RECORDS, &format!("byte {byte}"));
        shard.scrub(0);
        assert_eq!((bad.lock().unwrap().clone(), shard.damage(0).damaged), (None, vec![]));
        leader.crash();
        // The same before the node leads.
        *bad.lock().unwrap() = Some((name.clone(), byte));
        let leader = shard.lead(0, &[0, 1, 2]);
        shard.assert_whole(&leader, &format!("byte {byte}"));
        assert_eq!(bad.lock().unwrap().clone(), None, "byte {byte}");
    }
}

#[test]
fn a_directory_that_is_removed_while_in_use_is_filled_again() {
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    await_followers(&leader);
    fs::remove_dir_all(shard.directory(1)).unwrap();
    eventually("the follower is whole", || {
        shard.scrub(1);
        (0..shard.files.len()).all(|file| shard.is_sound(1, file))
            && shard.damage(1).damaged.is_empty()
    });
    leader.crash();
    shard.restart(1);
    let leader = shard.lead(1, &[0, 1, 2]);
    shard.assert_whole(&leader, "it is the same replica");
}

#[test]
fn records_are_not_called_damaged_while_a_replica_may_have_them() {
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    await_followers(&leader);
    (0..2).for_each(|node| Harm::ByteChanged.apply(&shard.path(node, 0)));
    shard.cluster.nodes[2].kill();
    let read = || leader.journal.log(STREAM).read(Offset(0), Offset(1), 1);
    assert!(matches!(read(), Err(ReadError::Io { .. })), "{:?}", read());
    shard.scrub(0);
    let damaged = shard.damage(0).damaged;
    assert_eq!(Vec::from_iter(damaged.iter().map(|it| &it.file)), [&shard.files[0].0]);
    Harm::ByteChanged.apply(&shard.path(2, 0));
    shard.cluster.nodes[2].start();
    assert!(matches!(read(), Err(ReadError::Damaged { .. })), "{:?}", read());
}

#[test]
fn scrubbing_repairs_leaders_and_followers() {
    use Harm::*;
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    await_followers(&leader);
    let spare = fs::read(shard.path(0, 1).with_extension("spare")).unwrap();
    let harms = [
        CutShort,
        Emptied,
        Removed,
        RemovedWithSpare,
        ByteChanged,
        FooterChanged,
        RowChanged,
        HeaderLost,
        Lengthened,
        SpareChanged,
    ];
    for node in [0, 2] {
        for (count, harm) in (1..).zip(harms) {
            harm.apply(&shard.path(node, 1));
            (0..2).for_each(|_| shard.scrub(node));
            let DamageReport { damaged, found, repaired, .. } = shard.damage(node);
            assert_eq!((damaged, found, repaired), (vec![], count, count), "{harm:?} on {node}");
            assert!(shard.is_sound(node, 1), "{harm:?} on {node}");
            assert!(fs::read(shard.path(node, 1).with_extension("spare")).unwrap() == spare);
        }
    }
    assert!(!leader.disk.is_stopped());
}

#[test]
fn different_blocks_of_one_file_are_damaged_on_every_replica() {
    let mut shard = Shard::new();
    // In three frames; in one frame; in one sector; in one frame, with nothing of it left on the third node.
    for places in
        [[5000, 15_000, 25_000], [5000, 9000, 13_000], [5000, 5020, 5040], [5000, 9000, 0]]
    {
        let leader = shard.lead(0, &[0, 1, 2]);
        await_followers(&leader);
        for (node, at) in places.into_iter().enumerate() {
            match at {
                0 => Harm::Emptied.apply(&shard.path(node, 1)),
                _ => overwrite(&shard.path(node, 1), at, &[0xee; 16]).unwrap(),
            }
        }
        assert_reads(&leader, RECORDS, &format!("{places:?}"));
        [1, 0, 2].into_iter().for_each(|node| shard.scrub(node));
        shard.assert_whole(&leader, &format!("{places:?}"));
    }
}

#[test]
fn state_files_heal_and_no_fence_is_forgotten() {
    let mut shard = Shard::new();
    let directory = shard.directory(1);
    for name in ["copy", "copy.spare", "copy.sealed", "copy.open"] {
        let file = directory.join(name);
        for harm in 0..4 {
            let older = fs::read(&file).unwrap();
            shard.cluster.fence(&[0, 1, 2]);
            let apply = || match harm {
                0 => fs::remove_file(&file),
                1 => fs::write(&file, &older),
                2 => overwrite(&file, 8, &[9]),
                _ => overwrite(&file, 16, &[0xee]),
            };
            let sound = fs::read(&file).unwrap();
            apply().unwrap();
            shard.scrub(1);
            if name != "copy.open" {
                assert!(fs::read(&file).unwrap() == sound, "{name}, {harm}");
            }
            apply().ok();
            shard.restart(1);
            let epoch = shard.cluster.epoch;
            let refusal = shard.cluster.nodes[1].replicas().fence(SHARD, epoch - 1).unwrap_err();
            assert_eq!(refusal, Refusal::Fenced { epoch }, "{name}, {harm}");
            // It is still the replica that metadata names.
            await_followers(&shard.lead(1, &[0, 1, 2]));
        }
    }
}

#[test]
fn reclaimed_files_stay_away_and_delay_no_takeover() {
    let mut shard = Shard::new();
    shard.cluster.nodes[2].kill();
    let leader = shard.lead(0, &[0, 1]);
    // Reclaiming also removes the other replicas of a file that the leader has lost.
    eventually("one follows", || {
        leader.disk.status().iter().any(|it| it.state == FollowerState::Follows)
    });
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

/// Appends one more record and closes the journal. Returns the name of the file that has the record.
fn seal_another(shard: &Shard, leader: &Leader) -> String {
    let at = append_next(&leader.journal.log(STREAM), |at| payload(at).into()).unwrap();
    leader.journal.wait(at, Durability::Disk).unwrap();
    shard.cluster.nodes[leader.node].lacks_room.store(true, Ordering::Relaxed);
    leader.journal.close().unwrap();
    await_followers(leader);
    let paths = fs::read_dir(shard.directory(leader.node)).unwrap().map(|it| it.unwrap().path());
    let record = &payload(RECORDS)[..100];
    let has_record = |path: &PathBuf| fs::read(path).unwrap().windows(100).any(|it| it == record);
    let path = paths.into_iter().find(has_record).unwrap();
    path.file_name().unwrap().to_str().unwrap().to_owned()
}

#[test]
fn a_file_that_was_sealed_without_a_spare_is_scrubbed() {
    let mut shard = Shard::new();
    let leader = shard.lead(0, &[0, 1, 2]);
    await_followers(&leader);
    let name = seal_another(&shard, &leader);
    leader.crash();
    let paths = [0, 1, 2].map(|node| shard.directory(node).join(&name));
    assert!(paths.iter().all(|path| !path.with_extension("spare").exists()));
    let sound = fs::read(&paths[0]).unwrap();
    // The last node finds the file when it starts.
    shard.restart(2);
    shard.cluster.member(2);
    for (node, path) in paths.iter().enumerate() {
        for harm in [Harm::ByteChanged, Harm::Removed] {
            harm.apply(path);
            (0..2).for_each(|_| shard.scrub(node));
            assert!(fs::read(path).unwrap() == sound, "{harm:?} on {node}");
        }
        // The first node still has no room for it.
        assert_eq!(path.with_extension("spare").exists(), node != 0);
    }
}

#[test]
fn a_replica_that_is_restored_during_a_handover_does_not_count_as_equal() {
    let mut shard = Shard::new();
    let paths = || fs::read_dir(shard.directory(2)).unwrap().map(|entry| entry.unwrap().path());
    let snapshot: Vec<_> = paths().map(|path| (fs::read(&path).unwrap(), path)).collect();
    let leader = shard.lead(0, &[0, 1, 2]);
    await_followers(&leader);
    let name = seal_another(&shard, &leader);
    let equal = leader.disk.end_with(1, WAIT_MAX).unwrap();
    assert_eq!(equal.len(), 3);
    leader.crash();
    shard.cluster.nodes[2].kill();
    let disk = OsDisk::existing(shard.directory(2)).unwrap();
    eventually("the directory is free", || thetis_journal::Disk::lock(&disk).is_ok());
    shard.cluster.nodes[2].empty();
    fs::create_dir_all(shard.directory(2)).unwrap();
    snapshot.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    shard.cluster.nodes[2].start();

    let Cluster { nodes, epoch, members, .. } = &shard.cluster;
    let options = thetis_replication::Options { equal, ..Default::default() };
    let next = nodes[1].replicas().own(SHARD, epoch + 1, members, options).unwrap();
    next.wait_for(2, WAIT_MAX);
    next.stop();
    let [sound, restored] = [1, 2].map(|node| fs::read(shard.directory(node).join(&name)).ok());
    assert!(sound.is_some() && restored == sound);
}

#[test]
fn state_files_are_verified_without_the_node_and_counted_when_it_starts() {
    let mut shard = Shard::new();
    let directory = shard.directory(1);
    let disk = OsDisk::existing(&directory).unwrap();
    let damaged = || Vec::from_iter(verify_replica(&disk).unwrap().into_iter().map(|it| it.0));
    assert_eq!(damaged(), [""; 0]);
    for name in ["copy", "copy.spare", "copy.sealed", "copy.open"] {
        overwrite(&directory.join(name), 16, &[0xee]).unwrap();
        assert_eq!(damaged(), [name]);
        shard.restart(1);
        shard.cluster.member(1);
        let DamageReport { found, repaired, .. } = shard.damage(1);
        assert_eq!((found, repaired, damaged()), (1, 1, vec![]), "{name}");
    }
    fs::remove_file(directory.join("copy")).unwrap();
    Harm::RemovedWithSpare.apply(&shard.path(1, 0));
    assert_eq!(damaged(), ["copy", &shard.files[0].0]);
}
