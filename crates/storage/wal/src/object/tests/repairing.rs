//! Damaged slices are replaced from another engine.

use thetis_types::OffsetRange;

use super::*;
use crate::memory::MemoryWal;

/// A log of `pieces` pieces with two entries each, and the same entries in another engine.
fn copied(world: &World, pieces: usize) -> (ObjectWal, Owner, Owner) {
    let wal = world.open_with(Options { linger: LINGER, ..at_once() }).unwrap();
    let mut owners = owners(&wal, 1);
    share_objects(world, &mut owners, pieces, 2);
    let log = MemoryWal::default().log(LogId(1), StreamId(1));
    let mut source = Owner { log, epoch: Epoch(0), head: Head::default() };
    (0..pieces * 2).for_each(|_| source.put_safely(2));
    (wal, owners.remove(0), source)
}

fn damaged(wal: &ObjectWal) -> usize {
    wal.check_files().unwrap().unwrap().damaged.len()
}

#[test]
fn a_missing_or_damaged_slice_is_replaced_wherever_the_index_has_it() {
    for lost in 0..8 {
        let world = World::new(1);
        let (wal, owner, source) = copied(&world, 8);
        let key = world.stored()[lost].key.clone();
        match lost % 2 {
            0 => world.objects.delete(&key).unwrap(),
            _ => world.objects.damage(&key, |it| it.iter_mut().for_each(|byte| *byte ^= 0x55)),
        }
        assert_eq!(damaged(&wal), 1);
        assert_eq!(owner.log.awaits_repair(Offset(0)), Some(Offset(lost as u64 * 4)));

        owner.log.repair(&*source.log, OffsetRange::new(Offset(0), source.head.end));
        assert_eq!(owner.log.awaits_repair(Offset(0)), None);
        assert_eq!((wal.damaged_files(), damaged(&wal)), (vec![], 0));
        owner.check(0);
        world.collect_all(&wal.shared).unwrap();
        wal.close().unwrap();
        world.check_verified();
        world.check_tidy(1);
        Owner::new(&world.open(), 1, 1).check(0);
    }
}

#[test]
fn what_the_other_engine_lacks_stays_reported_and_holds_nothing_back() {
    let world = World::new(1);
    let (wal, owner, source) = copied(&world, 3);
    world.stored().iter().for_each(|it| world.objects.delete(&it.key).unwrap());
    assert_eq!(damaged(&wal), 3);
    // It begins in the middle of the second piece.
    owner.log.repair(&*source.log, OffsetRange::new(Offset(6), source.head.end));
    assert_eq!(owner.log.awaits_repair(Offset(0)), None);
    assert_eq!((wal.damaged_files().len(), damaged(&wal)), (1, 2));
    for _ in 0..2 {
        let wal = world.open();
        let owner = Owner::new(&wal, 1, 1);
        owner.check(6);
        assert!(owner.log.read(Offset(4), Offset(6), 100).is_err());
        world.collect_all(&wal.shared).unwrap();
    }
}
