//! Many small pieces become few large ones, while everything stays readable.

use super::*;

/// An engine with a log of so many small pieces, after a round in which they were merged.
fn merged(world: &World, pieces: usize) -> (ObjectWal, Owner) {
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    (0..pieces).for_each(|_| owner.put_safely(2));
    wal.reclaim().unwrap();
    (wal, owner)
}

fn merged_objects(wal: &ObjectWal, owner: &Owner) -> Vec<ObjectId> {
    let index = wal.shared.known(LogId(1)).unwrap().index(&*wal.shared.meta).unwrap();
    let mut found = Vec::new();
    let mut at = Offset(0);
    while at < owner.head.end {
        let Some(piece) = index.at(at) else {
            at = at.plus(1);
            continue;
        };
        if piece.range.count() > 2 {
            found.push(piece.object);
        }
        at = piece.range.end;
    }
    found
}

fn first_merged(wal: &ObjectWal, owner: &Owner) -> piece::Piece {
    let index = wal.shared.known(LogId(1)).unwrap().index(&*wal.shared.meta).unwrap();
    let object = merged_objects(wal, owner)[0];
    piece::Piece::clone(index.pieces().find(|it| it.object == object).unwrap())
}

#[test]
fn sources_stay_for_a_while_and_then_go() {
    let world = World::new(1);
    let (wal, owner) = merged(&world, 40);
    assert_eq!(merged_objects(&wal, &owner).len(), 1);
    assert_eq!(world.stored().len(), 41);
    owner.check(0);
    world.clock.advance(at_once().sources_kept);
    assert_eq!(wal.reclaim().unwrap().files, 40);
    owner.check(0);
    drop(wal);
    let wal = world.open();
    let owner = Owner::new(&wal, 1, 1);
    assert_eq!(owner.head.end, Offset(80));
    owner.check(0);
}

#[test]
fn sources_go_in_time_though_somebody_else_has_merged_them() {
    let world = World::new(1);
    let (wal, _) = merged(&world, 40);
    wal.close().unwrap();
    drop(wal);
    let wal = world.open();
    assert_eq!(wal.reclaim().unwrap().files, 0);
    world.clock.advance(at_once().sources_kept);
    assert_eq!(wal.reclaim().unwrap().files, 40);
    Owner::new(&wal, 1, 1).check(0);
}

#[test]
fn what_was_merged_and_rots_is_read_from_its_sources_and_merged_again() {
    let world = World::new(1);
    let (wal, owner) = merged(&world, 20);
    let rotten = merged_objects(&wal, &owner)[0];
    world.objects.damage(&rotten.key(), |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 0x55));
    owner.check(0);
    assert_eq!(wal.shared.figures.quarantined.load(Ordering::Relaxed), 1);
    assert_eq!(merged_objects(&wal, &owner), []);
    world.clock.advance(at_once().sources_kept);
    wal.reclaim().unwrap();
    wal.reclaim().unwrap();
    assert_eq!(merged_objects(&wal, &owner).len(), 1);
    owner.check(0);
}

#[test]
fn a_damaged_source_ends_no_merge_of_the_others() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    (0..40).for_each(|_| owner.put_safely(2));
    let key = world.stored()[3].key.clone();
    world.objects.damage(&key, |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 0x55));
    wal.reclaim().unwrap();
    wal.reclaim().unwrap();
    assert_eq!(merged_objects(&wal, &owner).len(), 2);
    owner.check(8);
    assert!(matches!(
        owner.log.read(Offset(6), Offset(8), 100),
        Err(ReadError::Damaged { offset: Offset(6), .. })
    ));
}

#[test]
fn a_successor_reads_on_when_the_one_before_has_merged_the_log() {
    let world = World::new(1);
    let zombie = world.open();
    let mut old = Owner::new(&zombie, 1, 0);
    (0..20).for_each(|_| old.put_safely(2));
    let successor = world.open();
    let owner = Owner::new(&successor, 1, 1);
    assert_eq!(owner.log.headers(Offset(0), Offset(1), 1).unwrap().len(), 1);
    // What the successor knows of is merged, and given back.
    zombie.reclaim().unwrap();
    world.clock.advance(at_once().sources_kept);
    assert!(zombie.reclaim().unwrap().files > 0);
    owner.check(0);
}

#[test]
fn people_are_told_where_an_entry_lies() {
    let world = World::new(1);
    let (wal, mut owner) = merged(&world, 20);
    let forms = |log: &Arc<dyn Log>, offset| -> Vec<_> {
        log.copies(Offset(offset)).iter().map(|form| (form.state, form.generation)).collect()
    };
    assert_eq!(forms(&owner.log, 0), [(CopyState::Read, 1), (CopyState::Spare, 0)]);
    let best = &owner.log.copies(Offset(0))[0];
    assert!(world.stored().iter().any(|info| info.key.as_str() == best.place));
    assert_eq!(best.range.start, Offset(0));
    wal.shared.quarantine(&wal.shared.known(LogId(1)).unwrap(), &first_merged(&wal, &owner));
    assert_eq!(forms(&owner.log, 0), [(CopyState::Read, 0), (CopyState::Quarantined, 1)]);
    world.faulty_objects.set_away(true);
    let end = owner.head.end.0;
    owner.put(1).unwrap();
    assert_eq!(forms(&owner.log, end), [(CopyState::Waiting, 0)]);
    assert_eq!(forms(&owner.log, end + 1), []);
}

#[test]
fn sources_stay_when_what_took_their_place_is_not_there() {
    let world = World::new(1);
    let (wal, owner) = merged(&world, 20);
    // As when its writer was gone for so long that the object was taken for abandoned.
    let gone = merged_objects(&wal, &owner)[0];
    world.objects.delete(&gone.key()).unwrap();
    let _ = world.meta.delete_if(record::object_key(gone), thetis_meta::Condition::Any).unwrap();
    world.clock.advance(at_once().sources_kept);
    assert_eq!(wal.reclaim().unwrap(), Reclaimed::default());
    owner.check(0);
}

#[test]
fn a_merge_leaves_no_head_for_a_log_without_entries() {
    let world = World::new(1);
    let wal = world.open();
    wal.log(LogId(7), StreamId(7)).trim(Offset(5));
    let merged = [ObjectId { run: 1, sequence: 1 }].into();
    wal.shared.save(&[wal.shared.known(LogId(7)).unwrap()], &merged).unwrap();
    assert!(world.meta.get(&record::head_key(LogId(7))).unwrap().is_none());
}

#[test]
fn sources_stay_when_a_merge_is_published_after_its_object_was_deleted() {
    let world = World::new(1);
    let (wal, owner) = merged(&world, 20);
    // Back to the moment at which its writer is killed, with the index record on its way.
    let object = merged_objects(&wal, &owner)[0];
    let (named, version) = wal.shared.object_record(object).unwrap().unwrap();
    let prepared = record::ObjectRecord { state: record::ObjectState::Prepared, ..named };
    wal.shared.replace(object, version, &prepared).unwrap().unwrap();
    drop((owner, wal));
    let records = thetis_meta::items(&*world.meta, record::records_of(LogId(1)));
    let late = records.map(Result::unwrap).find(|item| {
        let record = record::IndexRecord::decode(&item.stored.value, LogId(1)).unwrap();
        record.pieces[0].object == object
    });
    let late = late.unwrap();
    let _ = world.meta.write(Write::delete(late.key.clone())).unwrap();

    // This one does not merge them again.
    let wal = world.open_with(Options { round_bytes_max: 0, ..at_once() }).unwrap();
    world.clock.advance(at_once().abandoned_after);
    wal.reclaim().unwrap();
    assert!(world.objects.head(&object.key()).unwrap().is_none());
    drop(wal);
    let _ = world.meta.write(Write::put(late.key, late.stored.value)).unwrap();

    let wal = world.open_with(Options { round_bytes_max: 0, ..at_once() }).unwrap();
    world.collect_all(&wal.shared).unwrap();
    Owner::new(&wal, 1, 1).check(0);
    world.check_verified();
}
