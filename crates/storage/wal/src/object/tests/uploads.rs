//! A store that is slower than the appends: more objects are created at once, and they get larger.

use thetis_object::Request;
use thetis_types::testing::eventually;

use super::*;
use crate::object::rebuild::survey;

const AT_ONCE: usize = 12;

fn notes(world: &World) -> usize {
    crate::object::uploads::notes(&*world.objects).unwrap().len()
}

/// Appends 400 entries while no creation of an object ends, and lets them end once [`AT_ONCE`] have begun.
fn overload(world: &World) -> (ObjectWal, Owner) {
    let options = Options {
        linger: Duration::from_secs(1),
        object_bytes: 100,
        object_bytes_max: 400,
        creates_in_flight_max: AT_ONCE,
        ..at_once()
    };
    let wal = world.lead_with(options).unwrap().with_commit_records(|| true);
    let begun = Arc::new(AtomicUsize::new(0));
    let held = Arc::new(RwLock::new(()));
    let (counter, gate) = (Arc::clone(&begun), Arc::clone(&held));
    world.faulty_objects.watch(move |request, key| {
        if request == Request::Create && key.is_under(&ObjectId::prefix()) {
            counter.fetch_add(1, Ordering::SeqCst);
            drop(gate.read());
        }
        None
    });
    let holding = held.write();
    let mut owner = Owner::new(&wal, 1, 1);
    let last = (0..400).map(|_| owner.put(1).unwrap()).last().unwrap();
    eventually("all uploads have begun", || begun.load(Ordering::SeqCst) >= AT_ONCE);
    assert_eq!(notes(world), 1, "the note comes before the fifth object");
    drop(holding);
    world.clock.advance(Duration::from_secs(1));
    wal.shared.work.notify_all();
    owner.log.wait(last, Durability::Disk).unwrap();
    (wal, owner)
}

#[test]
fn uploads_and_objects_grow_with_the_load_up_to_their_limits() {
    let world = World::new(1);
    let (wal, owner) = overload(&world);
    assert_eq!(wal.shared.workers.lock().len(), AT_ONCE);
    let index = wal.shared.known(LogId(1)).unwrap().index(&*world.meta).unwrap();
    let entries = |at| {
        let range = index.at(Offset(at)).unwrap().range;
        range.end.since(range.start)
    };
    // An entry counts as 25 to 27 bytes.
    assert_eq!((entries(0), entries(300)), (4, 14));
    owner.check(0);
}

#[test]
fn a_light_load_adds_no_thread_and_no_note() {
    let world = World::new(1);
    let wal = world.lead();
    let mut owner = Owner::new(&wal, 1, 1);
    let last = (0..100).map(|_| owner.put(1).unwrap()).last().unwrap();
    owner.log.wait(last, Durability::Disk).unwrap();
    assert_eq!((wal.shared.workers.lock().len(), notes(&world)), (4, 0));
}

/// The machine is lost while the oldest of many uploads is still on its way. No record behind it was acknowledged.
#[test]
fn a_recovery_knows_how_many_objects_were_on_their_way() {
    for (from_end, is_gap) in [(AT_ONCE, false), (AT_ONCE + 1, true)] {
        let world = World::new(1);
        let wal = world.lead();
        let mut owner = Owner::new(&wal, 1, 1);
        (0..20).for_each(|_| owner.put_safely(1));
        let note = crate::object::uploads::note_key(wal.shared.run, AT_ONCE as u64);
        world.objects.create(&note, &[]).unwrap();
        world.objects.delete(&world.stored()[20 - from_end].key).unwrap();
        let log = survey(&*world.objects, |_, _| {}).unwrap().logs().next().unwrap();
        let expected = if is_gap { (1, Offset(20)) } else { (0, Offset(8)) };
        assert_eq!((log.gaps.len(), log.head.end), expected);
    }
}

#[test]
fn the_note_goes_with_the_last_object_of_its_run() {
    let world = World::new(1);
    drop(overload(&world));
    let wal = world.lead();
    world.collect_all(&wal.shared).unwrap();
    wal.log(LogId(1), StreamId(1)).discard();
    world.collect_all(&wal.shared).unwrap();
    assert_eq!((world.stored().len(), notes(&world)), (0, 0));
}
