//! What is trimmed and discarded goes, what anybody may still name stays.

use super::*;
use crate::Hold;
use thetis_meta::keyspace;

#[test]
fn an_object_goes_when_the_last_log_has_left_it() {
    let world = World::new(1);
    let linger = Duration::from_millis(1);
    let wal = world.open_with(Options { linger, ..at_once() }).unwrap();
    let (mut one, mut two) = (Owner::new(&wal, 1, 0), Owner::new(&wal, 2, 0));
    one.put(1).unwrap();
    let last = two.put(1).unwrap();
    world.clock.advance(linger);
    two.log.wait(last, Durability::Disk).unwrap();
    one.log.trim(Offset(1));
    assert_eq!(wal.reclaim().unwrap(), Reclaimed::default());
    two.check(0);
    two.log.discard();
    assert_eq!(wal.reclaim().unwrap().files, 1);
    assert_eq!((world.stored().len(), world.records(keyspace::OBJECTS.key())), (0, 0));
    assert_eq!(wal.reclaim().unwrap(), Reclaimed::default());
}

#[test]
fn a_reader_keeps_what_it_planned_with() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    // More than the head has room for: an index record goes too.
    (0..5).for_each(|_| owner.put_safely(1));
    assert_eq!(world.records(record::records_of(LogId(1))), 1);
    let plan = wal.shared.known(LogId(1)).unwrap().index(&*world.meta).unwrap();
    owner.log.trim(Offset(4));
    assert_eq!(wal.reclaim().unwrap(), Reclaimed::default());
    assert_eq!(world.stored().len(), 5);
    assert!(plan.at(Offset(0)).is_some());
    drop(plan);
    assert_eq!(wal.reclaim().unwrap().files, 4);
    assert_eq!(world.records(record::records_of(LogId(1))), 0);
    owner.check(4);
    drop(wal);
    let found = world.open().recovered();
    assert_eq!((found[0].start, found[0].head), (Offset(4), owner.head));
}

/// An object that two logs share: much is of the first, little of the second.
fn shared_object(world: &World, wal: &ObjectWal) -> (Owner, Owner) {
    let (mut one, mut two) = (Owner::new(wal, 1, 0), Owner::new(wal, 2, 0));
    (0..40).for_each(|_| one.put(1).map(drop).unwrap());
    let last = two.put(1).unwrap();
    world.clock.advance(LINGER);
    two.log.wait(last, Durability::Disk).unwrap();
    (one, two)
}

#[test]
fn a_little_that_lives_does_not_keep_much_that_is_dead() {
    let world = World::new(1);
    let wal = world.open_with(Options { linger: LINGER, ..at_once() }).unwrap();
    let (one, two) = shared_object(&world, &wal);
    let large = world.stored()[0].clone();
    one.log.discard();
    assert_eq!(wal.reclaim().unwrap(), Reclaimed::default());
    wal.reclaim().unwrap();
    world.clock.advance(at_once().sources_kept);
    assert_eq!(wal.reclaim().unwrap(), Reclaimed { files: 1, bytes: large.size });
    let left = world.stored();
    assert!(left.len() == 1 && left[0].size < large.size / 4, "{left:?}");
    two.check(0);
    drop(wal);
    let wal = world.open();
    Owner::new(&wal, 2, 1).check(0);
}

#[test]
fn a_log_that_is_discarded_on_its_way_into_a_shared_object_gives_its_space_back() {
    let world = World::new(1);
    let wal = world.open_with(Options { linger: LINGER, ..at_once() }).unwrap();
    // The first round looks at all objects, later ones do not.
    wal.reclaim().unwrap();
    let (mut one, mut two) = (Owner::new(&wal, 1, 0), Owner::new(&wal, 2, 0));
    (0..40).for_each(|_| one.put(1).map(drop).unwrap());
    let last = two.put(1).unwrap();
    one.log.discard();
    world.clock.advance(LINGER);
    two.log.wait(last, Durability::Disk).unwrap();
    let large = world.stored()[0].clone();
    // An append is answered before its commit has noted what became of the object.
    drop(wal.shared.publishing.lock());
    world.collect_all(&wal.shared).unwrap();
    let left = world.stored();
    assert!(left.len() == 1 && left[0].size < large.size / 4, "{left:?}");
    two.check(0);
}

#[test]
fn people_are_told_what_holds_an_object() {
    let world = World::new(1);
    let wal = world.open_with(Options { linger: LINGER, ..at_once() }).unwrap();
    let (one, two) = shared_object(&world, &wal);
    let holds = || {
        let candidates = wal.candidates(10).unwrap();
        assert!(candidates.len() <= 1, "{candidates:?}");
        candidates.into_iter().next().map(|object| object.holds)
    };
    assert_eq!(holds(), None);
    let reader = wal.shared.known(LogId(1)).unwrap().index(&*world.meta).unwrap();
    one.log.trim(Offset(40));
    let living = |hold: &Hold| matches!(hold, Hold::Log { log: LogId(2), bytes: 1.. });
    assert!(holds().is_some_and(|holds| holds.len() == 1 && living(&holds[0])));
    wal.reclaim().unwrap();
    let held = holds().unwrap();
    assert!(held[0] == Hold::Readers { count: 1 } && living(&held[1]), "{held:?}");
    two.log.trim(Offset(1));
    wal.reclaim().unwrap();
    assert_eq!(holds(), Some(vec![Hold::Readers { count: 1 }]));
    drop(reader);
    wal.reclaim().unwrap();
    assert_eq!((holds(), world.stored().len()), (None, 0));
}

#[test]
fn who_shares_an_object_shares_its_cost() {
    let world = World::new(1);
    let wal = world.open_with(Options { linger: LINGER, ..at_once() }).unwrap();
    let (one, two) = shared_object(&world, &wal);
    let size = world.stored()[0].size;
    let bills = || [1, 2].map(|log| wal.bill(LogId(log)).unwrap());
    let [much, little] = bills();
    assert_eq!(much.since_ms, Some(ManualClock::START_MS));
    assert!(much.stored_bytes > little.stored_bytes && little.stored_bytes > 0);
    let puts = |bill: &Bill| {
        let [put] = bill.spending[..] else { panic!("{bill:?}") };
        assert_eq!((put.purpose, put.request), (Purpose::Wal, thetis_object::Request::Create));
        (put.millionths, put.bytes)
    };
    let (much, little) = (puts(&much), puts(&little));
    assert_eq!((much.0 + little.0, much.1 + little.1), (1_000_000, size));
    assert!(little.0 > 0 && much.0 > 4 * little.0);

    wal.shared.known(LogId(2)).unwrap().lock().forget_tail(Offset(1));
    two.check(0);
    one.log.trim(Offset(40));
    two.log.trim(Offset(1));
    wal.reclaim().unwrap();
    let [much, little] = bills();
    let of = |bill: &Bill, purpose| -> u64 {
        let its = bill.spending.iter().filter(|it| it.purpose == purpose);
        its.map(|it| it.millionths).sum()
    };
    assert_eq!((of(&much, Purpose::Read), of(&little, Purpose::Read)), (0, 1_000_000));
    assert_eq!(of(&much, Purpose::Collect) + of(&little, Purpose::Collect), 1_000_000);
    assert_eq!((much.stored_bytes, little.stored_bytes), (0, 0));
}

#[test]
fn the_disk_cache_does_not_outlast_an_object() {
    for is_deleted_by_another_leader in [false, true] {
        let (world, directory) = (World::new(1), tempfile::tempdir().unwrap());
        let cache = DiskCache { directory: directory.path().into(), bytes_max: 1 << 20 };
        let cached = || world.lead_with(Options { disk_cache: Some(cache.clone()), ..at_once() });
        let files = || std::fs::read_dir(directory.path()).unwrap().count();
        let first = world.open();
        let mut owner = Owner::new(&first, 1, 0);
        (0..2).for_each(|_| owner.put_safely(1));
        first.close().unwrap();
        let mut wal = cached().unwrap();
        Owner::new(&wal, 1, 1).check(0);
        assert_eq!(files(), 2);
        if is_deleted_by_another_leader {
            wal = world.lead();
        }
        Owner::new(&wal, 1, 1).log.trim(Offset(1));
        assert_eq!(wal.reclaim().unwrap().files, 1);
        if is_deleted_by_another_leader {
            cached().unwrap().reclaim().unwrap();
        }
        assert_eq!(files(), 1);
    }
}
