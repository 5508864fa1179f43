//! Commit records and checkpoints: what they cost, and what is made of those that a crash leaves.

use thetis_meta::{Item, keyspace};

use super::*;

const LINGER: Duration = Duration::from_millis(1);

impl World {
    fn commit_records(&self) -> Vec<Item> {
        self.meta.range(&KeyRange::under(keyspace::OBJECT_COMMITS.key()), 1000).unwrap().items
    }

    /// Changes metadata behind the engine's back.
    fn set(&self, write: Write) {
        self.meta.write(write).unwrap().done().unwrap();
    }

    /// Commits one object with a slice of each log.
    fn share_object(&self, owners: &mut [Owner]) {
        let last = owners.iter_mut().map(|owner| owner.put(10).unwrap()).last().unwrap();
        self.clock.advance(LINGER);
        owners[0].log.wait(last, Durability::Disk).unwrap();
    }
}

/// Writes and bytes in metadata for each of 64 objects that `logs` logs share, with the checkpoint that they cause.
fn cost_of_an_object(logs: u64, has_commit_records: bool) -> (u64, u64) {
    const OBJECTS: u64 = 64;
    let world = World::new(1);
    let wal = world.lead_with(Options { linger: LINGER, ..Options::default() }).unwrap();
    let wal = wal.with_commit_records(move || has_commit_records);
    let mut owners: Vec<Owner> = (1..=logs).map(|log| Owner::new(&wal, log, 1)).collect();
    for owner in &mut owners {
        // Numbers as long as those of a topic that has been in use for a while.
        owner.head = Head { version: HeadVersion(1 << 20), end: Offset(1 << 27), ..owner.head };
    }
    world.share_object(&mut owners);
    let Figures { meta_writes, meta_bytes, .. } = &wal.shared.figures;
    let counts = || [meta_writes, meta_bytes].map(|count| count.load(Ordering::Relaxed));
    let before = counts();
    (0..OBJECTS).for_each(|_| world.share_object(&mut owners));
    wal.shared.checkpoint().unwrap();
    let after = counts();
    let cost = ((after[0] - before[0]) / OBJECTS, (after[1] - before[1]) / OBJECTS);
    println!("{logs} logs, commit records {has_commit_records}: (writes, bytes) {cost:?}");
    cost
}

#[test]
fn commit_records_cost_a_fraction_of_a_head_for_each_log() {
    let (writes_before, bytes_before) = cost_of_an_object(100, false);
    let (writes, bytes) = cost_of_an_object(100, true);
    assert!(writes_before > 100 && writes < 15, "{writes_before} writes, then {writes}");
    assert!(bytes < 100 * 220 && bytes < bytes_before / 5, "{bytes_before} bytes, then {bytes}");
}

#[test]
fn one_write_commits_an_object_however_many_logs_it_has() {
    for logs in [1, 1_500] {
        let world = World::new(1);
        let wal = world.lead_with(Options { linger: LINGER, ..at_once() }).unwrap();
        let wal = wal.with_commit_records(|| true);
        let mut owners: Vec<Owner> = (1..=logs).map(|log| Owner::new(&wal, log, 1)).collect();
        world.share_object(&mut owners);
        assert_eq!(world.commit_records(), [], "the first slice of a log writes its head");
        let writes = || wal.shared.figures.meta_writes.load(Ordering::Relaxed);
        let before = writes();
        world.share_object(&mut owners);
        // Before it: the records of the previous object, of this one, and of the run.
        assert_eq!((writes() - before, world.commit_records().len()), (3 + 1, 1));
        drop(wal);
        let found = world.lead().recovered();
        assert_eq!(found.len(), owners.len());
        assert!(found.iter().all(|log| log.head == owners[0].head));
    }
}

#[test]
fn none_is_written_until_it_is_understood_and_none_is_left_by_a_close() {
    let world = World::new(1);
    let is_understood = Arc::new(AtomicBool::new(false));
    let level = Arc::clone(&is_understood);
    let wal = world.lead_with(at_once()).unwrap();
    let wal = wal.with_commit_records(move || level.load(Ordering::SeqCst));
    let mut owner = Owner::new(&wal, 1, 1);
    (0..5).for_each(|_| owner.put_safely(1));
    assert_eq!(world.commit_records(), []);
    is_understood.store(true, Ordering::SeqCst);
    (0..5).for_each(|_| owner.put_safely(1));
    let records = world.commit_records();
    assert_eq!(records.len(), 5);
    // A release without commit records reads everything under this key as a head.
    assert!(records[0].key.is_under(&keyspace::INDEX_HEADS.key()));
    let known_then =
        thetis_meta::record::RecordKind { schema: 1, ..keyspace::INDEX_HEADS.envelope };
    let refused = known_then.open(&records[0].stored.value).unwrap_err();
    assert!(refused.to_string().contains("use a newer release"), "{refused}");
    wal.close().unwrap();
    assert_eq!(world.commit_records(), []);
    assert_eq!(log::load(&*world.meta, LogId(1), StreamId(1)).unwrap().head.head, owner.head);
}

#[test]
fn commit_records_do_not_pile_up_without_a_collector() {
    let world = World::new(1);
    let wal = world.lead();
    let mut owner = Owner::new(&wal, 1, 1);
    // Twice as many as make a checkpoint due, and one for each worker.
    let records_max = 2 * 4 * at_once().head_pieces_max + at_once().creates_in_flight_max;
    for _ in 0..200 {
        owner.put_safely(1);
        assert!(world.commit_records().len() <= records_max);
    }
    owner.check(0);
}

/// Its first sending had no answer, and arrives after the second one was deleted.
#[test]
fn a_commit_record_that_comes_again_changes_nothing() {
    let world = World::new(1);
    let wal = world.lead();
    let mut owners: Vec<Owner> = (1..=2).map(|log| Owner::new(&wal, log, 1)).collect();
    (0..6).for_each(|round| owners[round % 2].put_safely(1));
    let late = world.commit_records();
    owners[0].log.trim(Offset(2));
    owners[1].log.discard();
    for is_gone in [false, true] {
        match is_gone {
            true => world.collect_all(&wal.shared).unwrap(),
            false => drop(wal.reclaim().unwrap()),
        }
        for Item { key, stored } in late.clone() {
            world.set(Write::put(key, stored.value));
        }
        let expected = RecoveredLog { log: LogId(1), start: Offset(2), head: owners[0].head };
        assert_eq!(world.open().recovered(), [expected]);
        world.check_verified();
    }
    world.lead().reclaim().unwrap();
    assert_eq!(world.commit_records(), []);
}

/// The next one would look like a jump over trimmed offsets.
#[test]
fn a_commit_record_that_is_missing_or_damaged_is_not_passed_over() {
    let world = World::new(1);
    let wal = world.lead();
    let mut owner = Owner::new(&wal, 1, 1);
    (0..4).for_each(|_| owner.put_safely(1));
    drop(wal);
    let Item { key, stored } = world.commit_records().remove(1);
    let cut = Write::put(key.clone(), stored.value.slice(..30));
    for (write, what) in [(cut, "commit record"), (Write::delete(key), "does not continue")] {
        world.set(write);
        let error = world.lead_with(at_once()).err().expect("it does not open");
        assert!(error.kind() == ErrorKind::Corrupt && error.to_string().contains(what), "{error}");
    }
}

#[test]
fn a_former_leader_commits_nothing() {
    let world = World::new(1);
    let former = world.lead();
    let mut old = Owner::new(&former, 1, 1);
    (0..3).for_each(|_| old.put_safely(1));
    let acknowledged = old.head;
    // Its term ends between the creation of an object and the commit.
    let meta = world.meta.clone();
    world.faulty_objects.watch(move |_, _| {
        meta.write(Write::put(Key::of("term"), "")).unwrap().done().unwrap();
        None
    });
    let at = old.put(1).unwrap();
    assert!(old.log.wait(at, Durability::Disk).is_err());
    assert_eq!(Owner::new(&world.lead(), 1, 2).head, acknowledged);
}

/// The collector writes the head again to keep out the writer of an abandoned object. The checkpoint must not take that
/// for another owner.
#[test]
fn a_checkpoint_follows_a_head_that_was_written_again() {
    let world = World::new(1);
    let wal = world.lead();
    let mut owner = Owner::new(&wal, 1, 1);
    (0..3).for_each(|_| owner.put_safely(1));
    let key = record::head_key(LogId(1));
    let stored = world.meta.get(&key).unwrap().unwrap();
    world.set(Write::put(key, stored.value));
    wal.reclaim().unwrap();
    assert_eq!(world.commit_records(), []);
    owner.put_safely(1);
    owner.check(0);
}

#[test]
fn a_jump_over_trimmed_offsets_is_found_in_commit_records() {
    let world = World::new(1);
    let wal = world.lead();
    let mut owner = Owner::new(&wal, 1, 1);
    (0..2).for_each(|_| owner.put_safely(1));
    owner.log.trim(Offset(50));
    owner.head.end = Offset(50);
    owner.put_safely(1);
    drop(wal);
    let wal = world.lead();
    assert_eq!((wal.recovered()[0].start, wal.recovered()[0].head), (Offset(50), owner.head));
    Owner::new(&wal, 1, 2).check(50);
}
