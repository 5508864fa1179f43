//! The machine is lost, and with it all metadata: it is made again from the bucket.

use std::collections::BTreeSet;

use thetis_types::OffsetRange;

use super::*;
use crate::object::rebuild::{Survey, SurveyedLog, survey};

fn surveyed(world: &World) -> (Survey, Vec<SurveyedLog>) {
    let survey = survey(&*world.objects, |_, _| {}).unwrap();
    let logs = survey.logs().collect();
    (survey, logs)
}

/// The same bucket with metadata that was made again for `logs`.
fn rebuilt(world: &World, logs: &[u64]) -> World {
    let meta = Arc::new(MemoryStore::new(world.clock.clone()));
    let wanted: BTreeSet<LogId> = logs.iter().copied().map(LogId).collect();
    surveyed(world).0.write(&wanted, &*meta, &*world.clock, &*world.entropy).unwrap();
    let faulty = FaultyStore::new(meta.clone(), world.entropy.clone(), MetaFaults::default());
    World {
        clock: world.clock.clone(),
        objects: world.objects.clone(),
        faulty_objects: world.faulty_objects.clone(),
        meta,
        faulty_meta: Arc::new(faulty),
        entropy: world.entropy.clone(),
    }
}

#[test]
fn everything_acknowledged_is_there_and_goes_on() {
    let world = World::new(1);
    let wal = world.open();
    let mut owners: Vec<Owner> = (1..=3).map(|log| Owner::new(&wal, log, 1)).collect();
    for round in 0..40 {
        owners[0].put_safely(2);
        owners[1 + round % 2].put_safely(1);
    }
    // Some of it is there twice: merged, and as it was appended.
    wal.reclaim().unwrap();
    owners[1].log.trim(Offset(5));
    wal.reclaim().unwrap();
    drop(wal);

    let (survey, logs) = surveyed(&world);
    assert_eq!((survey.objects, survey.damaged.len()), (world.stored().len(), 0));
    let starts: Vec<Offset> = logs.iter().map(|log| log.start).collect();
    assert_eq!(starts, [Offset(0), Offset(5), Offset(0)]);
    let world = rebuilt(&world, &[1, 2, 3]);
    let wal = world.open();
    for (log, before) in (1..).zip(&owners) {
        let mut now = Owner::new(&wal, log, 2);
        assert_eq!(now.head, before.head);
        now.check(if log == 2 { 5 } else { 0 });
        now.put_safely(3);
        now.check(before.head.end.0);
    }
    // What else lies there goes after a day, and nothing that is needed.
    let before = world.stored().len();
    wal.reclaim().unwrap();
    assert!(world.stored().len() >= before);
    world.clock.advance(at_once().abandoned_after);
    assert!(wal.reclaim().unwrap().files > 30, "sources of what was merged");
    drop(wal);
    let wal = world.open();
    Owner::new(&wal, 1, 3).check(0);
}

#[test]
fn of_a_log_that_was_trimmed_whole_its_end_is_known() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 1);
    (0..5).for_each(|_| owner.put_safely(2));
    owner.log.trim(owner.head.end);
    wal.reclaim().unwrap();
    wal.reclaim().unwrap();
    drop(wal);
    assert_eq!(world.stored(), []);
    let logs = surveyed(&world).1;
    assert_eq!((logs[0].start, logs[0].head, &logs[0].gaps), (owner.head.end, owner.head, &vec![]));
    let world = rebuilt(&world, &[1]);
    let wal = world.open();
    let mut now = Owner::new(&wal, 1, 2);
    assert_eq!(now.head, owner.head);
    now.put_safely(1);
}

#[test]
fn logs_that_nobody_wants_are_left_alone() {
    let world = World::new(1);
    let wal = world.open();
    (1..=2).for_each(|log| Owner::new(&wal, log, 1).put_safely(1));
    drop(wal);
    let world = rebuilt(&world, &[2]);
    let wal = world.open();
    assert_eq!(wal.recovered().iter().map(|found| found.log).collect::<Vec<_>>(), [LogId(2)]);
    world.clock.advance(2 * at_once().abandoned_after);
    wal.reclaim().unwrap();
    drop(wal);
    assert_eq!(world.stored().len(), 2);
    assert_eq!(surveyed(&world).1.len(), 2, "it can still be recovered");
}

#[test]
fn damage_and_gaps_are_told_and_nothing_of_them_is_deleted() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 1);
    (0..10).for_each(|_| owner.put_safely(1));
    drop(wal);
    let stored = world.stored();
    world.objects.delete(&stored[2].key).unwrap();
    let (survey, logs) = surveyed(&world);
    assert_eq!(survey.damaged, []);
    assert_eq!(logs[0].gaps, [OffsetRange::new(Offset(2), Offset(3))]);
    assert_eq!((logs[0].start, logs[0].head), (Offset(0), owner.head));
    world.objects.damage(&stored[5].key, |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 0x55));
    let (survey, logs) = surveyed(&world);
    assert_eq!(survey.damaged[0].file, stored[5].key.to_string());
    assert_eq!(logs[0].gaps.len(), 2);

    let world = rebuilt(&world, &[1]);
    let wal = world.open();
    let owner = Owner::new(&wal, 1, 2);
    owner.check(6);
    assert_eq!(owner.log.read(Offset(0), Offset(9), 100).unwrap().len(), 2);
    assert!(matches!(owner.log.read(Offset(2), Offset(9), 100), Err(ReadError::Missing { .. })));
    world.clock.advance(2 * at_once().abandoned_after);
    wal.reclaim().unwrap();
    assert_eq!(world.stored().len(), 9);
}
