//! Two engines over the same stores: one that does not know that it was followed, and the other.

use thetis_meta::keyspace;
use thetis_types::testing::eventually;

use super::*;

/// Waits for an append that must not have been committed.
fn refused(owner: &Owner, at: Position) -> String {
    owner.log.wait(at, Durability::Disk).expect_err("somebody else goes on").detail
}

#[test]
fn a_log_that_was_taken_over_stops_and_its_neighbours_go_on() {
    let world = World::new(1);
    let zombie = world.open();
    let mut old: Vec<Owner> = (1..=2).map(|log| Owner::new(&zombie, log, 1)).collect();
    old.iter_mut().for_each(|owner| owner.put_safely(1));
    let successor = world.open();
    let mut new = Owner::new(&successor, 1, 2);
    new.put_safely(5);

    let lost = old[0].put(1).unwrap();
    old[1].put_safely(1);
    assert!(refused(&old[0], lost).contains("taken over"));
    assert!(!old[0].log.reached(lost, Durability::Disk));
    assert!(matches!(old[0].put(1), Err(AppendError::Fenced { .. })));
    old[1].check(0);
    new.check(0);
    drop((zombie, successor));
    let third = world.open();
    assert_eq!(Owner::new(&third, 1, 3).head, new.head);
    assert_eq!(Owner::new(&third, 2, 3).head, old[1].head);
}

/// An owner is held up between announcing an object and naming it, for so long that another one gives the
/// object back; and only then asks where the log stands.
#[test]
fn who_comes_too_late_is_refused_and_not_told_that_all_is_well() {
    for has_begun in [false, true] {
        let world = World::new(1);
        let zombie = world.open();
        let mut owner = Owner::new(&zombie, 1, 1);
        if has_begun {
            owner.put_safely(1);
            // What it knew of the idle log is forgotten.
            (0..3).for_each(|_| assert!(zombie.reclaim().is_ok()));
        }
        let (objects, meta) = (world.objects.clone(), world.meta.clone());
        let (clock, entropy) = (world.clock.clone(), world.entropy.clone());
        let was_held_up = AtomicBool::new(false);
        world.faulty_objects.watch(move |_, _| {
            if !was_held_up.swap(true, Ordering::SeqCst) {
                clock.advance(at_once().abandoned_after);
                let (objects, meta) = (objects.clone(), meta.clone());
                let other =
                    ObjectWal::open(objects, meta, clock.clone(), entropy.clone(), at_once());
                other.unwrap().reclaim().unwrap();
            }
            None
        });
        let at = owner.put(1).unwrap();
        assert!(refused(&owner, at).contains("was reclaimed"));
        drop(zombie);
        let next = world.open();
        world.collect_all(&next.shared).unwrap();
        Owner::new(&next, 1, 2).check(0);
    }
}

#[test]
fn what_fences_stays_after_everything_was_collected() {
    let world = World::new(1);
    let zombie = world.open();
    // One log it has written to, and two that it believes to be new.
    let mut old: Vec<Owner> = (1..=3).map(|log| Owner::new(&zombie, log, 1)).collect();
    old[0].put_safely(1);
    let successor = world.open();
    for log in 1..=3 {
        let mut new = Owner::new(&successor, log, 2);
        new.put_safely(1);
        match log {
            3 => new.log.discard(),
            _ => new.log.trim(new.head.end),
        }
    }
    successor.reclaim().unwrap();
    successor.reclaim().unwrap();
    assert_eq!(world.stored(), [], "everything was collected");
    for owner in &mut old {
        let at = owner.put(1).unwrap();
        refused(owner, at);
    }
    drop((zombie, successor));
    let found: Vec<(LogId, Offset)> =
        world.open().recovered().iter().map(|found| (found.log, found.head.end)).collect();
    assert_eq!(found.len(), 2, "a discarded log came back: {found:?}");
    assert!(found.contains(&(LogId(1), Offset(2))) && found.contains(&(LogId(2), Offset(1))));
}

/// A head that was never there, or that was deleted long after its log, does not let anybody in.
#[test]
fn who_comes_back_after_takeovers_is_refused_though_nothing_is_left_of_them() {
    for takeovers in 1..=2 {
        let world = World::new(takeovers);
        let zombie = world.open();
        // It has written to the first two, and believes the others to be new.
        let mut old: Vec<Owner> = (1..=5).map(|log| Owner::new(&zombie, log, 1)).collect();
        old.iter_mut().take(2).for_each(|owner| owner.put_safely(1));
        for takeover in 1..=takeovers {
            let successor = world.open();
            let epoch = 1 + u32::try_from(takeover).unwrap();
            for log in 1..=5 {
                let mut new = Owner::new(&successor, log, epoch);
                if log < 5 {
                    new.put_safely(1);
                }
                match log % 2 {
                    _ if takeover < takeovers => {}
                    0 => new.log.trim(new.head.end),
                    _ => new.log.discard(),
                }
            }
            for _ in 0..4 {
                successor.reclaim().unwrap();
                world.clock.advance(Duration::from_secs(8 * 24 * 60 * 60));
            }
        }
        assert_eq!(world.stored(), [], "everything was collected");
        assert_eq!(world.records(keyspace::INDEX_HEADS.key()), 2, "what fenced was collected, too");
        for owner in &mut old {
            let at = owner.put(1).unwrap();
            refused(owner, at);
        }
        assert_eq!(world.records(keyspace::INDEX_HEADS.key()), 2, "a deleted log began again");
    }
}

/// Appends, and has metadata fail as `faults` say once the object is there.
fn break_off_commit(world: &World, owner: &mut Owner, faults: MetaFaults) {
    let meta = Arc::clone(&world.faulty_meta);
    world.faulty_objects.watch(move |_, _| {
        meta.set_rates(faults);
        None
    });
    owner.put(1).unwrap();
}

impl World {
    fn answer(&self) {
        self.faulty_objects.watch(|_, _| None);
        self.faulty_meta.set_rates(MetaFaults::default());
    }
}

#[test]
fn a_commit_that_arrives_after_its_object_was_cleared_away_is_none() {
    for has_head in [true, false] {
        let world = World::new(1);
        // The commit is sent once: another sending could let the first arrive.
        let hour = Duration::from_secs(3_600);
        let patient = Options { retry_after: hour, retry_after_max: hour, ..at_once() };
        let broken = world.open_with(patient).unwrap();
        let mut owner = Owner::new(&broken, 1, 1);
        if has_head {
            owner.put_safely(1);
        }
        let end = owner.head.end;
        break_off_commit(&world, &mut owner, MetaFaults { delay: 1000, ..MetaFaults::default() });
        eventually("a fault is reported", || broken.fault().is_some());
        drop(broken);
        world.answer();

        // Whoever clears it away does not go through the store that still holds the commit.
        let (objects, meta) = (world.objects.clone(), world.meta.clone());
        let (clock, entropy) = (world.clock.clone(), world.entropy.clone());
        let other = ObjectWal::open(objects, meta, clock, entropy, at_once()).unwrap();
        other.reclaim().unwrap();
        world.clock.advance(at_once().abandoned_after);
        other.reclaim().unwrap();
        assert_eq!(world.stored().len(), usize::from(has_head));
        world.faulty_meta.settle().unwrap();
        let mut owner = Owner::new(&world.open(), 1, 2);
        assert_eq!(owner.head.end, end, "a commit named an object that was deleted");
        let wal = world.open();
        owner.log = wal.log(LogId(1), StreamId(1));
        owner.put_safely(1);
        owner.check(0);
    }
}

#[test]
fn clearing_away_an_abandoned_object_disturbs_no_owner() {
    let world = World::new(1);
    let day = at_once().abandoned_after;
    let broken = world.open();
    let mut owner = Owner::new(&broken, 1, 1);
    owner.put_safely(1);
    break_off_commit(&world, &mut owner, MetaFaults { refuse: 1000, ..MetaFaults::default() });
    eventually("a fault is reported", || broken.fault().is_some());
    drop(broken);
    world.answer();
    assert_eq!(world.stored().len(), 2);

    let (living, other) = (world.open(), world.open());
    let mut owner = Owner::new(&living, 1, 2);
    owner.check(0);
    other.reclaim().unwrap();
    assert_eq!(world.stored().len(), 2, "its writer may still be there");
    world.clock.advance(day);
    other.reclaim().unwrap();
    assert_eq!(world.stored().len(), 1);
    owner.put_safely(1);
    assert_eq!(living.shared.figures.repeated.load(Ordering::Relaxed), 1);
    owner.check(0);
    world.clock.advance(day);
    other.reclaim().unwrap();
    assert_eq!(world.stored().len(), world.records(keyspace::OBJECTS.key()));
}

/// In a cluster the term of a shard guards the metadata of its owner. One whose term ends while it clears up has seen
/// what its successor told the bucket, and must not take it for its own.
#[test]
fn an_owner_whose_term_has_ended_stops_and_deletes_nothing() {
    let world = World::new(1);
    let term = Key::of("term");
    let (meta, clock, entropy) = (world.meta.clone(), world.clock.clone(), world.entropy.clone());
    let take = move |objects: Arc<dyn ObjectStore>, who: &'static str| {
        let version = meta.write(Write::put(term.clone(), who)).unwrap().done().unwrap();
        let guard = Guard { key: term.clone(), version };
        let part = ScopedStore::new(meta.clone(), Key::of("shard"), Some(guard));
        ObjectWal::open(objects, Arc::new(part), clock.clone(), entropy.clone(), at_once()).unwrap()
    };
    let zombie = take(world.faulty_objects.clone(), "one");
    let mut old = Owner::new(&zombie, 1, 1);
    (0..2).for_each(|_| old.put_safely(1));
    old.log.trim(Offset(1));

    let objects = world.objects.clone();
    let told = move || {
        let prefix = ObjectKey::new("trims").unwrap();
        objects.list(&prefix, None, 10).unwrap().objects
    };
    let (objects, said) = (world.objects.clone(), told.clone());
    let successor = Arc::new(Mutex::new(None));
    let started = Arc::clone(&successor);
    world.faulty_objects.watch(move |request, _| {
        if request == thetis_object::Request::List && started.lock().is_none() {
            let next = take(objects.clone(), "two");
            let log = next.log(LogId(1), StreamId(1));
            log.trim(Offset(2));
            next.reclaim().unwrap();
            assert_eq!(said().len(), 1);
            *started.lock() = Some(next);
        }
        None
    });
    let before = || successor.lock().is_some().then(&told);
    assert!(zombie.reclaim().is_err());
    assert_eq!(before().expect("another one has taken over").len(), 1);
    assert!(matches!(old.put(1), Err(AppendError::Closed)));
    let successor = successor.lock().take().unwrap();
    let mut new = Owner::new(&successor, 1, 2);
    new.put_safely(1);
    new.check(2);
}
