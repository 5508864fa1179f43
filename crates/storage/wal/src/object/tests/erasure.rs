//! Deleted records leave the store within the deadline, whatever shares their objects.

use super::*;

fn open(world: &World) -> ObjectWal {
    world.lead_with(Options { linger: LINGER, ..at_once() }).unwrap().with_commit_records(|| true)
}

/// How many copies the store has of the entries at `offset`, of all logs.
fn copies(world: &World, offset: u64) -> usize {
    let payload = entry(Offset(offset), 2).payload;
    let count = |info: &ObjectInfo| {
        let bytes = world.objects.read(&info.key, 0..info.size).unwrap();
        bytes.windows(payload.len()).filter(|it| **it == payload).count()
    };
    world.stored().iter().map(count).sum()
}

/// Five logs with entries from offset 100 on, so that no payload is the start of another.
fn filled(world: &World, objects: usize) -> (ObjectWal, Vec<Owner>) {
    let wal = open(world);
    let mut owners = owners(&wal, 5);
    owners.iter_mut().for_each(|owner| owner.head.end = Offset(100));
    share_objects(world, &mut owners, objects, 2);
    world.collect_all(&wal.shared).unwrap();
    (wal, owners)
}

#[test]
fn deleted_and_trimmed_records_go_in_time_although_the_engine_restarts_often() {
    // In the head, in an index record with other objects, and in a merged object.
    for objects in [2, 10, 20] {
        // The whole log, a whole slice, a part of a slice, and a part of an entry.
        for start in [None, Some(104), Some(102), Some(103)] {
            let world = World::new(1);
            let (mut wal, _) = filled(&world, objects);
            for step in 0..10 {
                match start {
                    Some(start) => Owner::new(&wal, 1, 0).log.trim(Offset(start)),
                    None if step == 0 => Owner::new(&wal, 1, 0).log.discard(),
                    None => {}
                }
                wal.reclaim().unwrap();
                assert!(step > 3 || copies(&world, 100) == 5, "live records were copied too early");
                world.clock.advance(at_once().erase_within / 10);
                wal = open(&world);
            }
            assert_eq!(copies(&world, 100), 4, "{objects} objects, trimmed to {start:?}");
            owners(&wal, 5)[1..].iter().for_each(|owner| owner.check(100));
            start.into_iter().for_each(|start| Owner::new(&wal, 1, 0).check(start));
            world.check_verified();
            let survey = rebuild::survey(&*world.objects, |_, _| {}).unwrap();
            assert!(
                survey
                    .logs()
                    .all(|it| it.gaps.is_empty() && it.head.end.0 == 100 + 4 * objects as u64)
            );
        }
    }
}

#[test]
fn an_order_erases_at_once_and_copies_nothing_twice() {
    let world = World::new(1);
    let (wal, owners) = filled(&world, 10);
    owners[0].log.trim(Offset(103));
    for _ in 0..4 {
        wal.hasten_erasure();
        wal.reclaim().unwrap();
        world.clock.advance(at_once().sources_kept);
    }
    assert_eq!((copies(&world, 100), wal.shared.figures.merges.load(Ordering::Relaxed)), (4, 1));
    owners[0].check(103);
}

#[test]
fn a_missed_deadline_is_reported() {
    let world = World::new(1);
    let (wal, owners) = filled(&world, 10);
    // The first log cannot leave the object.
    world.objects.damage(&world.stored()[0].key, |bytes| bytes[10] ^= 1);
    owners[4].log.discard();
    world.collect_all(&wal.shared).unwrap();
    let (_, failures) = thetis_types::jobs::failures_of(|| wal.reclaim());
    assert!(failures.iter().any(|it| it.contains("objects.erase_within")), "{failures:?}");
    owners[1].check(100);
    assert_eq!(copies(&world, 104), 4, "the damage has kept another object");
}

#[test]
fn a_damaged_index_holds_up_no_other_log() {
    let world = World::new(1);
    drop(filled(&world, 10));
    let _ = world.meta.write(Write::put(record::record_key(LogId(1), 1), "rubbish")).unwrap();
    let wal = open(&world);
    let mut other = [Owner::new(&wal, 9, 0)];
    share_objects(&world, &mut other, 1, 1);
    other[0].log.discard();
    assert_eq!(wal.reclaim().unwrap().files, 1);
}

#[test]
fn a_stream_that_a_recovery_has_left_out_is_erased_only_if_it_was_deleted() {
    assert_eq!([false, true].map(copies_after_recovery), [5, 1]);
}

/// Recovers only the first of five logs.
fn copies_after_recovery(are_others_deleted: bool) -> usize {
    let world = World::new(1);
    let (wal, owners) = filled(&world, 20);
    if are_others_deleted {
        owners[1..].iter().for_each(|owner| owner.log.discard());
        wal.reclaim().unwrap();
    }
    drop((wal, owners));
    assert!(copies(&world, 100) >= 5);
    let meta = Arc::new(MemoryStore::new(world.clock.clone()));
    let survey = rebuild::survey(&*world.objects, |_, _| {}).unwrap();
    survey.write(&[LogId(1)].into(), &*meta, &*world.clock, &*world.entropy).unwrap();
    let wal = ObjectWal::open(
        world.objects.clone(),
        meta,
        world.clock.clone(),
        world.entropy.clone(),
        at_once(),
    )
    .unwrap();
    world.collect_all(&wal.shared).unwrap();
    copies(&world, 100)
}
