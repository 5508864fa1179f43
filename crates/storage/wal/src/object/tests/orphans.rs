//! Objects that a listing finds: what had a record once goes, what metadata never knew stays.

use super::*;
use thetis_meta::keyspace;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[test]
fn what_came_too_late_goes_and_what_metadata_never_knew_stays() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    (0..3).for_each(|_| owner.put_safely(1));
    let late = world.stored()[0].key.clone();
    owner.log.trim(Offset(2));
    assert_eq!(wal.reclaim().unwrap().files, 2);

    let run = wal.shared.run;
    // One of another run, one that this run made after the copy of metadata that is in use, and a note.
    let strangers = [
        ObjectId { run: run ^ 1, sequence: 1 }.key(),
        ObjectId { run, sequence: 4 }.key(),
        ObjectKey::new("log/read-me").unwrap(),
    ];
    for key in strangers.iter().chain([&late]) {
        world.objects.create(key, &[Bytes::from_static(b"something")]).unwrap();
    }
    let is_there = |key: &ObjectKey| world.objects.head(key).unwrap().is_some();
    world.clock.advance(DAY - Duration::from_millis(1));
    assert_eq!(wal.reclaim().unwrap().files, 0);
    assert!(is_there(&late), "its creation may have been a moment ago");
    assert_eq!(wal.shared.figures.strangers.load(Ordering::Relaxed), 3);
    world.clock.advance(DAY);
    assert_eq!(wal.reclaim().unwrap(), Reclaimed { files: 1, bytes: 9 });
    assert!(!is_there(&late) && strangers.iter().all(is_there));
    owner.check(2);
}

/// Each opening that made an object has a record for as long as something of it is there.
#[test]
fn what_proves_that_an_object_is_late_goes_when_nothing_can_be() {
    let world = World::new(1);
    for epoch in 0..3 {
        Owner::new(&world.open(), 1, epoch).put_safely(1);
    }
    assert_eq!(world.records(keyspace::OBJECT_RUNS.key()), 3);
    let wal = world.open();
    wal.log(LogId(1), StreamId(1)).trim(Offset(2));
    for _ in 0..4 {
        wal.reclaim().unwrap();
        world.clock.advance(DAY);
    }
    assert_eq!(world.records(keyspace::OBJECT_RUNS.key()), 1);
    assert_eq!(world.stored().len(), 1);
}

#[test]
fn a_missing_object_is_suspected_after_an_opening_and_by_the_daily_listing() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    (0..3).for_each(|_| owner.put_safely(1));
    wal.close().unwrap();
    world.objects.delete(&world.stored()[1].key).unwrap();

    let wal = world.open();
    let suspects = || wal.reclaim().map(|_| wal.take_suspects()).unwrap();
    assert_eq!(suspects(), [(LogId(1), Offset(1))]);
    world.objects.delete(&world.stored()[0].key).unwrap();
    world.clock.advance(DAY);
    assert_eq!(suspects(), [(LogId(1), Offset(0))]);
}
