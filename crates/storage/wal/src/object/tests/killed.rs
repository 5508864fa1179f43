//! A collector or a writer that is killed at any of its calls: the next one finishes the same work,
//! nothing that was acknowledged is lost, and nothing is left over.

use thetis_meta::keyspace;
use thetis_object::faults::ObjectFault;

use super::*;

/// Logs of the scene.
const LOGS: u64 = 4;

/// Counts the calls that change something, of both stores together, and decides which is the last.
#[derive(Clone)]
struct Death {
    calls: Arc<AtomicUsize>,
    at: usize,
    /// Whether the last one is done, and only its answer lost.
    is_done: bool,
}

impl Death {
    fn next(&self) -> ObjectFault {
        match self.calls.fetch_add(1, Ordering::SeqCst).cmp(&self.at) {
            std::cmp::Ordering::Less => ObjectFault::Pass,
            std::cmp::Ordering::Equal if self.is_done => ObjectFault::LoseAnswer,
            _ => ObjectFault::Refuse,
        }
    }

    fn has_come(&self) -> bool {
        self.calls.load(Ordering::SeqCst) > self.at
    }
}

/// A bit of everything that a collector has to do: objects that two logs share, many small pieces, a
/// deleted log, commit records, an object that was not named, and one that came late.
fn untidy() -> World {
    let world = World::new(1);
    let wal = world.open();
    let mut deleted = Owner::new(&wal, 4, 0);
    deleted.put_safely(1);
    let late = world.stored()[0].key.clone();
    deleted.log.discard();
    wal.reclaim().unwrap();
    world.objects.create(&late, &[Bytes::from_static(b"late")]).unwrap();
    drop(wal);

    let linger = Duration::from_millis(1);
    let wal = world.open_with(Options { linger, ..at_once() }).unwrap();
    let (mut much, mut little) = (Owner::new(&wal, 1, 0), Owner::new(&wal, 2, 0));
    for _ in 0..5 {
        (0..40).for_each(|_| much.put(1).map(drop).unwrap());
        let last = little.put(1).unwrap();
        world.clock.advance(linger);
        little.log.wait(last, Durability::Disk).unwrap();
    }
    drop(wal);

    let wal = world.lead();
    let mut many = Owner::new(&wal, 3, 0);
    (0..20).for_each(|_| many.put_safely(1));
    let unnamed = wal.shared.next_object();
    let prepared = record::ObjectRecord {
        state: record::ObjectState::Prepared,
        may_come_late: false,
        since_ms: world.clock.wall_ms(),
        bytes: 7,
        logs: vec![record::Share { log: LogId(3), from: many.head.end, bytes: 7 }],
    };
    wal.shared.prepare(unnamed, &prepared).unwrap().unwrap();
    world.objects.create(&unnamed.key(), &[Bytes::from_static(b"unnamed")]).unwrap();
    world
}

/// What the owners of the logs say when they open, and then the work.
fn collect(world: &World, shared: &Shared, logs: &[(LogId, Arc<dyn Log>)]) {
    for (log, handle) in logs {
        match log.0 {
            1 | 4 => handle.discard(),
            3 => handle.trim(Offset(3)),
            _ => {}
        }
    }
    // Who is killed hears of it, and the next one does the rest.
    let _ = world.collect_all(shared);
}

fn handles(wal: &ObjectWal) -> Vec<(LogId, Arc<dyn Log>)> {
    let found = wal.recovered().into_iter();
    found.map(|found| (found.log, wal.log(found.log, StreamId(found.log.0)))).collect()
}

/// Lets a collector work until its death, if that comes.
fn collect_until(world: &World, death: &Death) {
    let of_objects = death.clone();
    world.faulty_objects.watch(move |request, _| match request {
        thetis_object::Request::Create | thetis_object::Request::Delete => Some(of_objects.next()),
        _ => None,
    });
    let meta = Arc::new(Mortal { meta: world.meta.clone(), death: death.clone(), splits: false });
    let (objects, clock) = (world.faulty_objects.clone(), world.clock.clone());
    let wal = ObjectWal::open(objects, meta, clock, world.entropy.clone(), at_once()).unwrap();
    let (shared, logs) = (Arc::clone(&wal.shared), handles(&wal));
    std::thread::scope(|scope| {
        let collecting = scope.spawn(move || collect(world, &shared, &logs));
        // Whoever waits for a store that is away waits until the engine is gone.
        while !collecting.is_finished() && !death.has_come() {
            std::thread::sleep(Duration::from_micros(200));
        }
        drop(wal);
    });
    world.faulty_objects.watch(|_, _| None);
}

#[test]
fn a_collector_killed_at_any_call_is_finished_by_the_next() {
    for is_done in [false, true] {
        for at in 0.. {
            let world = untidy();
            let death = Death { calls: Arc::default(), at, is_done };
            collect_until(&world, &death);
            let wal = world.open();
            collect(&world, &wal.shared, &handles(&wal));
            println!("killed at call {at}, which was done: {is_done}");
            world.check_tidy(LOGS);
            assert_eq!(world.records(keyspace::INDEX_HEADS.key()), 2, "of the logs that live");
            Owner::new(&wal, 2, 1).check(0);
            Owner::new(&wal, 3, 1).check(3);
            if !death.has_come() {
                assert!(at > 30, "the scene is too small: {at} calls");
                break;
            }
        }
    }
}

/// Appends to two logs in turn, trimming one of them on the way, until the engine stops. Returns how far each log was
/// acknowledged.
fn write_until_stopped(shared: &Shared, mut owners: [Owner; 2]) -> [Offset; 2] {
    let mut acknowledged = [Offset(0); 2];
    for round in 0..20 {
        let (owner, end) = (&mut owners[round % 2], &mut acknowledged[round % 2]);
        let Ok(at) = owner.put(1) else { break };
        if owner.log.wait(at, Durability::Disk).is_err() {
            break;
        }
        *end = owner.head.end;
        if round == 16 {
            owner.log.trim(Offset(2));
            let _ = shared.collect();
        }
    }
    acknowledged
}

/// The death may come in the middle of a batch: between an index record and its head, between the heads of a
/// checkpoint, or between the deletions of its commit records.
#[test]
fn a_writer_killed_at_any_write_loses_nothing_that_it_acknowledged() {
    for at in 0.. {
        println!("killed after write {at}");
        let world = World::new(1);
        let death = Death { calls: Arc::default(), at, is_done: true };
        let meta = Mortal { meta: world.meta.clone(), death: death.clone(), splits: true };
        let (objects, clock) = (world.objects.clone(), world.clock.clone());
        let options = Options { head_pieces_max: 2, creates_in_flight_max: 1, ..at_once() };
        let wal = ObjectWal::open(objects, Arc::new(meta), clock, world.entropy.clone(), options);
        let wal = wal.unwrap().with_commit_records(|| true);
        let (shared, owners) = (Arc::clone(&wal.shared), [1, 2].map(|it| Owner::new(&wal, it, 1)));
        let acknowledged = std::thread::scope(|scope| {
            let writing = scope.spawn(move || write_until_stopped(&shared, owners));
            while !writing.is_finished() && !death.has_come() {
                std::thread::sleep(Duration::from_micros(200));
            }
            drop(wal);
            writing.join().unwrap()
        });
        world.check_verified();
        let wal = world.lead();
        // First, so that the collector meets what only commit records name.
        world.collect_all(&wal.shared).unwrap();
        for ((log, from), end) in [(1, 2), (2, 0)].into_iter().zip(acknowledged) {
            let mut owner = Owner::new(&wal, log, 2);
            assert!(owner.head.end >= end, "log {log} ends at {}, before {end}", owner.head.end);
            owner.put_safely(1);
            owner.check(from);
        }
        world.collect_all(&wal.shared).unwrap();
        world.check_tidy(2);
        world.check_verified();
        if !death.has_come() {
            assert!(at > 100, "the scene is too small: {at} writes");
            break;
        }
    }
}

/// Metadata as a process has it until its death.
struct Mortal {
    meta: Arc<MemoryStore>,
    death: Death,
    /// Whether each write of a batch counts as a call.
    splits: bool,
}

impl MetaStore for Mortal {
    fn get(&self, key: &thetis_meta::Key) -> Result<Option<thetis_meta::Versioned>, MetaError> {
        self.meta.get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<thetis_meta::Page, MetaError> {
        self.meta.range(range, limit)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<thetis_meta::WriteOutcome>, MetaError> {
        if self.splits && writes.len() > 1 {
            let outcomes = writes.into_iter().map(|write| self.write(write));
            return outcomes.collect();
        }
        match self.death.next() {
            ObjectFault::Pass => self.meta.batch(writes),
            ObjectFault::LoseAnswer => {
                self.meta.batch(writes)?;
                Err(MetaError::Unknown { cause: Arc::new(std::io::Error::other("killed")) })
            }
            _ => Err(thetis_meta::Refusal::FlushFailed.into()),
        }
    }

    fn watch(&self, prefix: &thetis_meta::Key) -> Result<thetis_meta::Watch, MetaError> {
        self.meta.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<thetis_meta::LeaseId, MetaError> {
        self.meta.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: thetis_meta::LeaseId) -> Result<thetis_meta::Renewal, MetaError> {
        self.meta.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: thetis_meta::LeaseId) -> Result<(), MetaError> {
        self.meta.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.meta.sweep()
    }
}
