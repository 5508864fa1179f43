//! The rules that a replica keeps, each with the loss that happens without it. A planted fault breaks the rule, and the
//! same steps must then fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_journal::disk::Promise;
use thetis_journal::sim::{Call, Fault, SimDisk, append_next};
use thetis_journal::{Disk, Journal, Options};
use thetis_types::schedule::{Setting, run};

use crate::replica::{Connection, Replica};
use crate::wire::{Change, Placed, Refusal};
use thetis_types::{Durability, ShardId, StreamId};

const SHARD: ShardId = ShardId(1);

/// The steps succeed, and fail with the rule's fault planted.
fn rule(fault: &'static str, steps: impl Fn() + Clone + Send + 'static) {
    let sound = run(Setting::default(), steps.clone());
    assert_eq!(sound.failure, None);
    let broken = run(Setting { planted: fault, ..Setting::default() }, steps);
    assert!(broken.failure.is_some(), "nothing fails although {fault:?} is planted");
}

fn open(disk: &SimDisk) -> Replica {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Replica::open(SHARD, disk).unwrap()
}

/// Attaches a leader whose directory is empty.
fn attach(replica: &Replica, epoch: u64, session: u64) -> Result<Connection, Refusal> {
    let (connection, applied) = replica.attach(replica.id(), epoch, session)?;
    if applied.is_none() {
        replica.switch(connection, 1, Vec::new())?;
    }
    Ok(connection)
}

fn create(number: u64, name: &str) -> (u64, Change) {
    (number, Change::Create { file: number, name: name.to_owned(), bytes: 4096 })
}

#[test]
fn a_fence_survives_the_power() {
    rule("copy: a fence is not written", || {
        let disk = SimDisk::new(1);
        let replica = open(&disk);
        let here = replica.id();
        replica.fence(2).unwrap();
        drop(replica);
        let replica = open(&disk.crash());
        assert_eq!(replica.id(), here);
        assert_eq!(attach(&replica, 1, 5).err(), Some(Refusal::Fenced { epoch: 2 }));
    });
}

/// The node whose replica goes farthest becomes the leader. Were less left of it after a loss of power, it would still
/// win over replicas that have more: its contents have the epoch of a leader by then.
#[test]
fn what_a_replica_says_survives_the_power() {
    rule("copy: it says more than is durable", || {
        let mut has_failed = false;
        for seed in 0..8 {
            let disk = SimDisk::new(seed);
            let options = Options { file_bytes: 64 << 10, ..Options::default() };
            let (journal, _) = Journal::open(Arc::new(disk.clone()), options).unwrap();
            let at = append_next(&journal.log(StreamId(1)), |_| vec![7; 9000].into()).unwrap();
            journal.wait(at, Durability::Os).unwrap();
            if seed % 2 == 0 {
                // The system takes for clean what it could not write.
                disk.fail(Some(Fault { call: Call::Sync, after: 0, sticky: true }));
                // The journal may have flushed by itself.
                has_failed |= journal.wait(at, Durability::Disk).is_err();
            }
            let disk = disk.kill();
            let (_, said) = open(&disk).fence(2).unwrap();
            assert_eq!(said.position, Some(at.0));
            let (_, left) = open(&disk.crash()).fence(3).unwrap();
            assert_eq!(left, said, "seed {seed}");
        }
        assert!(has_failed);
    });
}

#[test]
fn an_old_leader_is_refused_whatever_it_writes() {
    rule("copy: an old owner is let in", || {
        let replica = open(&SimDisk::new(1));
        let old = attach(&replica, 1, 5).unwrap();
        let (number, change) = create(2, "a");
        replica.apply(old, number..=number, change, &[]).unwrap();
        replica.fence(2).unwrap();
        let (number, change) = create(3, "b");
        let refused = Err(Refusal::Fenced { epoch: 2 });
        assert_eq!(replica.apply(old, number..=number, change, &[]), refused);
        assert_eq!(attach(&replica, 1, 5).err(), refused.err());
    });
}

#[test]
fn two_leaders_of_one_epoch_are_one_too_many() {
    let replica = open(&SimDisk::new(1));
    attach(&replica, 1, 5).unwrap();
    assert!(attach(&replica, 1, 5).is_ok(), "the same one connects again");
    assert_eq!(attach(&replica, 1, 6).err(), Some(Refusal::Fenced { epoch: 1 }));
    let restarted = replica.lend(1, 7, Box::new(|_| {}));
    assert_eq!(restarted.err(), Some(Refusal::Fenced { epoch: 1 }), "a restart is a takeover");
}

#[test]
fn an_emptied_disk_is_another_replica() {
    rule("copy: an emptied disk counts as the old one", || {
        let before = open(&SimDisk::new(1)).id();
        let replica = open(&SimDisk::new(2));
        let outcome = replica.attach(before, 1, 5).map(drop);
        assert_eq!(outcome, Err(Refusal::OtherReplica { copy: replica.id() }));
    });
}

#[test]
fn changes_apply_in_order_and_without_gaps() {
    rule("copy: changes may be missing", || {
        let disk = SimDisk::new(1);
        let replica = open(&disk);
        let leader = attach(&replica, 1, 5).unwrap();
        let (_, change) = create(2, "a");
        assert!(matches!(replica.apply(leader, 3..=3, change, &[]), Err(Refusal::Failed { .. })));
        assert!(disk.open("a").is_err());
    });
}

/// A node was cut off for so long that its leader no longer has all changes that it lacks.
#[test]
fn a_replica_that_followed_can_be_staged_anew() {
    let disk = SimDisk::new(1);
    let replica = open(&disk);
    let leader = attach(&replica, 1, 5).unwrap();
    let (number, change) = create(2, "a");
    replica.apply(leader, number..=number, change, &[]).unwrap();
    let (leader, applied) = replica.attach(replica.id(), 1, 5).unwrap();
    assert_eq!(applied, Some(2));
    replica.stage(leader, 9, 4096, 0, b"new", 0).unwrap();
    let placed = Placed { file: 9, name: "b".to_owned(), is_kept: false };
    replica.switch(leader, 700, vec![placed]).unwrap();
    assert!(disk.open("a").is_err() && disk.open("b").is_ok());
    let (number, change) = create(701, "c");
    replica.apply(leader, number..=number, change, &[]).unwrap();
}

#[test]
fn a_file_that_was_never_staged_is_no_sign_of_lost_records() {
    let disk = SimDisk::new(1);
    let options = Options { file_bytes: 64 << 10, ..Options::default() };
    let (journal, _) = Journal::open(Arc::new(disk.clone()), options).unwrap();
    append_next(&journal.log(StreamId(1)), |_| vec![7; 100].into()).unwrap();
    journal.close().unwrap();
    let replica = open(&disk);
    let (connection, _) = replica.attach(replica.id(), 2, 1).unwrap();
    let file = Placed { file: 1, name: thetis_journal::SealedFile::name_of(1), is_kept: false };
    replica.switch(connection, 1, vec![file]).unwrap_err();
    assert_eq!(disk.list().unwrap().iter().find(|it| it.starts_with("copy.cut")), None);
}

#[test]
fn a_leader_names_only_files_of_the_shard() {
    for name in ["", ".", "../a", "/a", "a/b", "copy", "lock", "copy.prepare", "1.staged.prepare"] {
        let replica = open(&SimDisk::new(1));
        let leader = attach(&replica, 1, 5).unwrap();
        let (number, change) = create(2, name);
        assert!(matches!(
            replica.apply(leader, number..=number, change, &[]),
            Err(Refusal::Failed { .. })
        ));
    }
}

#[test]
fn a_leader_of_version_1_cannot_replace_a_sound_file_by_a_damaged_one() {
    const FILE: &str = "0000000000000001.journal";
    const SPARE: &str = "0000000000000001.spare";
    let disk = SimDisk::new(1);
    let options = Options { file_bytes: 64 << 10, ..Options::default() };
    let (journal, _) = Journal::open(Arc::new(disk.clone()), options).unwrap();
    append_next(&journal.log(StreamId(1)), |_| vec![7; 9000].into()).unwrap();
    journal.close().unwrap();
    drop(journal);
    let file = disk.open(FILE).unwrap();
    let bytes = file.read_vec(0, usize::try_from(file.len().unwrap()).unwrap()).unwrap();
    let replica = open(&disk);
    let place = |file, name: &str, is_kept| Placed { file, name: name.to_owned(), is_kept };
    let check = |staged: &[u8], files: &[Placed]| {
        let (leader, _) = replica.attach(replica.id(), 1, 5).unwrap();
        replica.stage(leader, 1, staged.len() as u64, 0, staged, 0).unwrap();
        replica.check_switch(leader, files)
    };
    let both = [place(1, FILE, false), place(2, SPARE, true)];
    let refusal = check(&bytes[..4096], &both).unwrap_err().to_string();
    assert!(refusal.contains(FILE), "{refusal}");
    assert!(check(&[], &both[1..]).is_err(), "the leader has lost the file");
    assert_eq!(check(&bytes, &both), Ok(()), "the same file is sent again");
    assert_eq!(check(&[], &[]), Ok(()), "the file was reclaimed");
}

/// Wherever the node ends, the replica has all of the old contents or all of the new.
#[test]
fn new_contents_replace_the_old_in_one_step() {
    // Moves, removals, a sync, and the new identity. A file system keeps one name of a renamed file when the power
    // fails, which the simulated disk does not.
    const BEHIND_THE_COMMIT: u64 = 13;
    let all = switch_cut_after(None).1;
    let mut seen = BTreeSet::new();
    for calls in 0..all {
        for seed in 0..8 {
            let power_fails = calls + BEHIND_THE_COMMIT < all;
            let found = switch_cut_after(Some((calls, seed, power_fails))).0;
            let (old, new) = ([Some(1), Some(1), None], [None, Some(2), Some(2)]);
            assert!(found == new || found == old, "after {calls} of {all} calls: {found:?}");
            seen.insert(found);
        }
    }
    assert_eq!(seen.len(), 2, "some ended before the commit, some after");
}

/// Has a replica with the files "a" and "b" switch to other contents, "b" and "c", and ends the node after so many calls.
/// Returns the first byte of each of the three, and how many calls the switch took.
fn switch_cut_after(cut: Option<(u64, u64, bool)>) -> ([Option<u8>; 3], u64) {
    let (calls, seed, power_fails) = cut.unwrap_or((u64::MAX, 0, false));
    let disk = SimDisk::new(seed);
    let replica = open(&disk);
    let leader = attach(&replica, 1, 5).unwrap();
    let mut changes = Vec::new();
    for (file, name) in [(1, "a"), (2, "b")] {
        changes.push(Change::Create { file, name: name.to_owned(), bytes: 4096 });
        changes.push(Change::Write { file, at: 0, zeros: 0, level: Promise::Durable });
    }
    changes.push(Change::SyncDir);
    for (number, change) in (2..).zip(changes) {
        replica.apply(leader, number..=number, change, &[1; 4096]).unwrap();
    }
    let before = disk.calls();
    disk.crash_after(calls);
    let switch = || {
        let (leader, _) = replica.attach(replica.id(), 2, 6)?;
        replica.stage(leader, 7, 4096, 0, &[2; 4096], 0)?;
        replica.stage(leader, 8, 4096, 0, &[2; 4096], 0)?;
        let place = |file, name: &str| Placed { file, name: name.to_owned(), is_kept: false };
        replica.switch(leader, 1, vec![place(7, "b"), place(8, "c")])
    };
    assert_eq!(switch().is_ok(), cut.is_none());
    let calls = disk.calls() - before;
    let disk = if power_fails { disk.crash() } else { disk.kill() };
    drop(open(&disk));
    let read = |name| disk.open(name).ok().map(|file| file.read_vec(0, 1).unwrap()[0]);
    (["a", "b", "c"].map(read), calls)
}

/// The leader has counted change 2 towards a quorum.
#[test]
fn older_contents_of_the_same_leader_stop_the_replica_and_replace_nothing() {
    let disk = SimDisk::new(1);
    let replica = open(&disk);
    let connection = attach(&replica, 1, 5).unwrap();
    let (number, change) = create(2, "kept");
    replica.apply(connection, number..=number, change, &[]).unwrap();
    replica.stage(connection, 9, 4096, 0, &[], 0).unwrap();
    let refused = replica.switch(connection, 1, Vec::new()).unwrap_err().to_string();
    assert!(refused.contains("invariant ACK-DURABLE is broken"), "{refused}");
    disk.open("kept").unwrap();
    replica.fence(2).unwrap_err();
    assert!(!replica.close_if(replica.usage()), "it would be deleted");
}
