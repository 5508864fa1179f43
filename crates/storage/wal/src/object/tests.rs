//! The engine as its users see it, over stores in memory whose answers can be lost.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;
use thetis_meta::faults::{FaultRates as MetaFaults, FaultyStore};
use thetis_meta::{Guard, MemoryStore, ScopedStore, keyspace};
use thetis_object::faults::{FaultRates, FaultyObjects};
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectInfo, ObjectKey};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{AttemptId, Durability, Entry, EntryFormat, Epoch, Head, HeadVersion, Offset};

use thetis_meta::{KeyRange, MetaError};
use thetis_object::ObjectStore;
use thetis_object::metered::Purpose;
use thetis_types::ErrorKind;

use super::*;
use crate::{Append, CopyState, ReadError};

mod commits;
mod crashes;
mod erasure;
mod killed;
mod merging;
mod orphans;
mod owners;
mod rebuilding;
mod reclaiming;
mod repairing;
mod sharing;
mod uploads;

/// Stores that outlive every engine over them.
struct World {
    clock: Arc<ManualClock>,
    objects: Arc<MemoryObjects>,
    faulty_objects: Arc<FaultyObjects>,
    meta: Arc<MemoryStore>,
    faulty_meta: Arc<FaultyStore>,
    entropy: Arc<SeededEntropy>,
}

impl World {
    fn new(seed: u64) -> World {
        let clock = Arc::new(ManualClock::default());
        let entropy = Arc::new(SeededEntropy::new(seed));
        let objects = Arc::new(MemoryObjects::new(clock.clone()));
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let none = FaultRates::default();
        let faulty_objects = FaultyObjects::new(objects.clone(), entropy.clone(), none);
        let faulty_meta = FaultyStore::new(meta.clone(), entropy.clone(), MetaFaults::default());
        World {
            clock,
            objects,
            faulty_objects: Arc::new(faulty_objects),
            meta,
            faulty_meta: Arc::new(faulty_meta),
            entropy,
        }
    }

    fn open_with(&self, options: Options) -> Result<ObjectWal, OpenError> {
        let (objects, meta) = (self.faulty_objects.clone(), self.faulty_meta.clone());
        ObjectWal::open(objects, meta, self.clock.clone(), self.entropy.clone(), options)
    }

    fn open(&self) -> ObjectWal {
        self.open_with(at_once()).expect("no faults yet")
    }

    /// Begins a term, as a new leader does: from now on the writes of all earlier terms fail, also those on their way.
    fn next_term(&self) -> Arc<dyn MetaStore> {
        let key = Key::of("term");
        let version = self.meta.write(Write::put(key.clone(), "")).unwrap().done().unwrap();
        let guard = Some(Guard { key, version });
        Arc::new(ScopedStore::new(self.faulty_meta.clone(), Key::root(), guard))
    }

    /// Opens in a new term. The engine writes no commit records until it is told to.
    fn lead_with(&self, options: Options) -> Result<ObjectWal, OpenError> {
        let (objects, meta) = (self.faulty_objects.clone(), self.next_term());
        ObjectWal::open(objects, meta, self.clock.clone(), self.entropy.clone(), options)
    }

    /// Opens in a new term, with commit records and packed ones.
    fn lead(&self) -> ObjectWal {
        self.lead_with(at_once())
            .expect("no faults yet")
            .with_commit_records(|| true)
            .with_packed_records(|| true)
    }

    /// Checks that metadata names every committed entry, and that each is in its object.
    fn check_verified(&self) {
        let report = verify::verify(self.objects.clone(), &*self.meta, |_, _| {}).unwrap();
        assert_eq!(report.findings, []);
    }

    fn stored(&self) -> Vec<ObjectInfo> {
        let prefix = ObjectKey::new("log").unwrap();
        self.objects.list(&prefix, None, 1000).unwrap().objects
    }

    /// Has the collector work, a day between two rounds, until nothing is left to do: what is moved out of one
    /// object can leave another hollow, what may come late is deleted twice, and a deleted log fences for
    /// a week.
    fn collect_all(&self, shared: &Shared) -> Result<(), AppendError> {
        let (mut rounds, mut idle) = (0, 0);
        while rounds < 10 || idle < 3 {
            rounds += 1;
            idle = if shared.collect()? == Reclaimed::default() { idle + 1 } else { 0 };
            self.clock.advance(at_once().abandoned_after);
            assert!(rounds < 1_000, "it never ends");
        }
        Ok(())
    }

    /// Checks that what is stored is what the indexes of the first `logs` logs name, and nothing else.
    fn check_tidy(&self, logs: u64) {
        let index = |log| log::load(&*self.meta, LogId(log), StreamId(log)).unwrap();
        let indexes: Vec<_> = (1..=logs).map(index).collect();
        let stored: Vec<String> = self.stored().iter().map(|info| info.key.to_string()).collect();
        let named = self.meta.range(&KeyRange::under(keyspace::OBJECTS.key()), 1000).unwrap().items;
        let named: BTreeSet<String> = named
            .iter()
            .map(|item| {
                let (run, sequence) = record::numbers_in(&item.key).unwrap();
                let object = ObjectId { run, sequence };
                let says = record::ObjectRecord::decode(&item.stored.value).unwrap();
                let is_named = indexes.iter().any(|index| index.names(object));
                assert!(is_named, "no log names {object:?}, whose record says {says:?}");
                object.key().to_string()
            })
            .collect();
        assert_eq!(stored, named.into_iter().collect::<Vec<_>>());
    }

    /// How many records metadata has under a key.
    fn records(&self, under: thetis_meta::Key) -> usize {
        self.meta.range(&KeyRange::under(under), 1000).unwrap().items.len()
    }
}

/// Every append an object of its own, little in memory, and no time lost.
fn at_once() -> Options {
    Options {
        linger: Duration::ZERO,
        head_pieces_max: 3,
        tail_bytes_max: 0,
        merged_bytes_min: 0,
        retry_after: Duration::from_micros(50),
        retry_after_max: Duration::from_millis(1),
        ..Options::default()
    }
}

/// The clock of a test decides when such an object is closed.
const LINGER: Duration = Duration::from_millis(1);

/// Writes `objects` objects, each with `entries` entries of every log. The engine must linger for [`LINGER`].
fn share_objects(world: &World, owners: &mut [Owner], objects: usize, entries: usize) {
    for _ in 0..objects {
        let mut last = Position::default();
        for owner in &mut *owners {
            (0..entries).for_each(|_| last = owner.put(2).unwrap());
        }
        world.clock.advance(LINGER);
        owners[0].log.wait(last, Durability::Disk).unwrap();
    }
}

fn owners(wal: &ObjectWal, logs: u64) -> Vec<Owner> {
    (1..=logs).map(|log| Owner::new(wal, log, 0)).collect()
}

/// Appends to one log as the lane of its stream does.
struct Owner {
    log: Arc<dyn Log>,
    epoch: Epoch,
    head: Head,
}

impl Owner {
    fn new(wal: &ObjectWal, log: u64, epoch: u32) -> Owner {
        let found = wal.recovered().into_iter().find(|found| found.log == LogId(log));
        let head = found.map(|found| found.head).unwrap_or_default();
        Owner { log: wal.log(LogId(log), StreamId(log)), epoch: Epoch(epoch), head }
    }

    /// Appends an entry of `count` records whose bytes tell where it is.
    fn put(&mut self, count: u32) -> Result<Position, AppendError> {
        self.put_as(count, 1)
    }

    fn put_as(&mut self, count: u32, nonce: u64) -> Result<Position, AppendError> {
        let entry = entry(self.head.end, count);
        let at = self.log.append(&[Append {
            epoch: self.epoch,
            version: self.head.version.next(),
            base_offset: self.head.end,
            attempt: AttemptId { since: self.head.end, nonce },
            entry: &entry,
        }])?;
        self.head = Head {
            version: self.head.version.next(),
            epoch: self.epoch,
            end: self.head.end.plus(u64::from(count)),
            bytes: self.head.bytes + entry.payload.len() as u64,
        };
        Ok(at)
    }

    fn put_safely(&mut self, count: u32) {
        let at = self.put(count).expect("the log is ours");
        self.log.wait(at, Durability::Disk).expect("the log is ours");
    }

    /// Checks that everything from `from` to the end is there, densely and as it was appended.
    fn check(&self, from: u64) {
        check(&*self.log, Offset(from), self.head.end);
    }
}

fn entry(base: Offset, count: u32) -> Entry {
    Entry {
        record_count: count,
        max_timestamp: i64::try_from(base.0).unwrap(),
        format: EntryFormat::Record,
        payload: Bytes::from(format!("{count} from {base}")),
    }
}

fn check(log: &dyn Log, from: Offset, end: Offset) {
    let mut at = from;
    while at < end {
        let found = log.read(at, end, 40).unwrap();
        assert!(!found.is_empty(), "silence at {at}");
        for stored in found {
            assert!(stored.range().contains(at), "{:?} does not cover {at}", stored.range());
            assert_eq!(stored.payload, entry(stored.base_offset, stored.record_count).payload);
            at = stored.range().end;
        }
    }
    assert!(at == end || from >= end, "read past the end");
}

#[test]
fn the_object_log_conforms() {
    crate::conformance::suite(|| Box::new(World::new(1).open()));
    crate::conformance::suite(|| Box::new(World::new(1).lead()));
    let keeps = Options { tail_bytes_max: 1 << 20, ..at_once() };
    crate::conformance::suite(|| Box::new(World::new(1).open_with(keeps.clone()).unwrap()));
}

#[test]
fn an_idle_store_makes_no_request_and_a_lingering_one_makes_one_object() {
    let world = World::new(1);
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    world.faulty_objects.watch(move |_, _| {
        counter.fetch_add(1, Ordering::Relaxed);
        None
    });
    let linger = Duration::from_millis(1);
    let wal = world.open_with(Options { linger, ..at_once() }).unwrap();
    let mut owners: Vec<Owner> = (1..=20).map(|log| Owner::new(&wal, log, 0)).collect();
    assert_eq!(
        world.records(thetis_meta::Key::root()),
        0,
        "a log nobody appended to costs nothing"
    );
    let last = owners.iter_mut().map(|owner| owner.put(1).unwrap()).last().unwrap();
    assert!(!owners[0].log.reached(last, Durability::Disk));
    assert_eq!(calls.load(Ordering::Relaxed), 0);
    world.clock.advance(linger);
    owners[0].log.wait(last, Durability::Disk).unwrap();
    assert_eq!((world.stored().len(), calls.load(Ordering::Relaxed)), (1, 1));
    owners.iter().for_each(|owner| owner.check(0));
}

#[test]
fn lookups_are_answered_from_many_pieces() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    for epoch in [1, 1, 1, 1, 4, 4, 4, 4, 4, 6] {
        owner.epoch = Epoch(epoch);
        owner.put_safely(2);
    }
    owner.check(0);
    owner.check(7);
    let (log, end) = (&owner.log, owner.head.end);
    let whole: u64 = (0..10).map(|n| entry(Offset(2 * n), 2).payload.len() as u64).sum();
    assert_eq!(log.bytes_between(Offset(0), end).unwrap(), whole);
    assert_eq!(log.headers(Offset(3), end, 4).unwrap().len(), 4);
    assert_eq!(log.first_at_time(Offset(0), end, 7).unwrap(), Some(Offset(8)));
    assert_eq!(log.first_at_time(Offset(0), end, 19).unwrap(), None);
    assert_eq!(log.max_time(Offset(0), Offset(9)).unwrap(), Some((Offset(8), 8)));
    let epoch_end = |epoch| log.epoch_end(Epoch(epoch), Offset(0), end);
    assert_eq!(epoch_end(0), None);
    assert_eq!(epoch_end(3), Some((Epoch(1), Offset(8))));
    assert_eq!(epoch_end(5), Some((Epoch(4), Offset(18))));
    assert_eq!(epoch_end(9), Some((Epoch(6), Offset(20))));
}

#[test]
fn an_append_that_does_not_go_on_where_the_log_ends_is_refused() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    owner.put_safely(3);
    let before = owner.head;
    owner.put_safely(1);
    owner.head = before;
    assert!(matches!(owner.put(1), Err(AppendError::Invalid { .. })), "a range was copied twice");
}

#[test]
fn what_is_damaged_or_missing_is_said_and_not_passed_over() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    owner.put_safely(1);
    owner.put_safely(1);
    owner.put_safely(1);
    // Whoever wrote them may still have them in memory.
    drop((owner, wal));
    let wal = world.open();
    let owner = Owner::new(&wal, 1, 0);
    let stored = world.stored();
    world.objects.damage(&stored[0].key, |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 0x55));
    world.objects.delete(&stored[1].key).unwrap();
    let read = |from| owner.log.read(Offset(from), Offset(3), 100);
    assert!(matches!(read(0), Err(ReadError::Damaged { offset: Offset(0), .. })));
    assert!(matches!(read(1), Err(ReadError::Missing { offset: Offset(1), .. })));
    assert_eq!(read(2).unwrap().len(), 1);
    // Nobody knows whether it was the medium or the way: it is asked again when nothing else is left.
    assert!(matches!(read(0), Err(ReadError::Damaged { .. })));
    world.objects.damage(&stored[0].key, |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 0x55));
    assert_eq!(read(0).unwrap().len(), 1);
}

#[test]
fn a_log_can_begin_anywhere() {
    // As when only the later part of a segment is copied here.
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    owner.head = Head { version: HeadVersion(7), end: Offset(60), ..Head::default() };
    owner.put_safely(3);
    owner.check(60);
    assert!(matches!(owner.log.read(Offset(59), Offset(63), 9), Err(ReadError::Missing { .. })));
    drop(wal);
    let found = world.open().recovered()[0];
    assert_eq!((found.start, found.head), (Offset(60), owner.head));
}

#[test]
fn what_is_counted_has_names_of_its_own() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    (0..5).for_each(|_| owner.put_safely(1));
    let mut samples = Samples::default();
    wal.measure(&mut samples);
    let figure = |family: &str, labels: &[(&str, &str)]| {
        let same = |sample: &&thetis_types::measure::Sample| {
            sample.family == family && sample.labels == labels
        };
        samples.0.iter().find(same).map(|sample| sample.figure.clone())
    };
    let committed = figure("object_slices", &[("outcome", "committed")]);
    assert_eq!(committed, Some(Figure::Counter(5)));
    assert_eq!(figure("object_index_records", &[]), Some(Figure::Counter(1)));
    let mut names: Vec<_> = samples.0.iter().map(|it| (it.family, it.labels.clone())).collect();
    names.sort();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
}
