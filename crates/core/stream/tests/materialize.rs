//! Copying to objects: what each profile promises at the moment of the acknowledgement, where bytes
//! lie afterwards, and what happens when one side falls behind or loses something.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use thetis_meta::MemoryStore;
use thetis_stream::error::Refusal;
use thetis_stream::{
    Append, AppendError, Appending, Engines, Lag, Limits, Materializing, Read, Store, Stream,
    StreamSpec,
};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::measure::{Figure, Samples};
use thetis_types::{Durability, Entry, EntryFormat, ErrorKind, Offset, Outcome, Profile, Receipt};
use thetis_wal::memory::MemoryWal;
use thetis_wal::{LogId, Wal};

mod following;
mod lost_disks;

/// A store whose copying is done by hand, at times set by hand.
struct Place {
    journal: MemoryWal,
    objects: MemoryWal,
    clock: Arc<ManualClock>,
    meta: Arc<MemoryStore>,
    rules: Materializing,
}

impl Place {
    fn new() -> Place {
        let clock = Arc::new(ManualClock::default());
        let rules = Materializing {
            threads: 0,
            step_bytes: 40,
            lag_max: Lag { records: 50, bytes: 1_000, age: Duration::from_secs(100) },
            ..Materializing::default()
        };
        Place {
            journal: MemoryWal::default(),
            objects: MemoryWal::default(),
            meta: Arc::new(MemoryStore::new(clock.clone())),
            clock,
            rules,
        }
    }

    fn open(&self) -> Store {
        let engines =
            Engines::new(Arc::new(self.journal.clone()), Some(Arc::new(self.objects.clone())));
        let engines = Engines { bookkeeper: Some(Arc::new(MemoryWal::default())), ..engines };
        let limits = Limits { materializing: self.rules.clone(), ..Limits::default() };
        let entropy = Arc::new(SeededEntropy::new(1));
        Store::open(engines, self.meta.clone(), self.clock.clone(), entropy, limits).unwrap().0
    }

    fn start(&self, profile: Profile, durability: Durability) -> (Store, Stream) {
        let store = self.open();
        let spec = StreamSpec { profile, durability: Some(durability), ..StreamSpec::default() };
        let stream = store.create(&[spec]).unwrap().remove(0);
        (store, stream)
    }

    /// Which offsets an engine gives after the power was lost.
    fn held(&self, wal: &MemoryWal, stream: &Stream) -> Option<(u64, u64)> {
        wal.crash(Durability::Disk);
        let found = wal.recovered().into_iter().find(|found| found.log == LogId(stream.id().0))?;
        Some((found.start.0, found.head.end.0))
    }
}

/// Ten bytes.
fn entry() -> Entry {
    Entry {
        record_count: 1,
        max_timestamp: 5,
        format: EntryFormat::Record,
        payload: Bytes::from_static(b"0123456789"),
    }
}

fn append(stream: &Stream, entries: u64) {
    for _ in 0..entries {
        stream.append(&Append::of(entry())).unwrap().wait().unwrap();
    }
}

type Waiting = Pin<Box<dyn Future<Output = Result<Receipt, AppendError>> + Send>>;

fn start(stream: &Stream) -> Waiting {
    stream.append(&Append::of(entry())).map(Appending::into_future).unwrap()
}

fn poll(waiting: &mut Waiting) -> Option<Result<Receipt, AppendError>> {
    match waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

fn count(stream: &Stream) -> u64 {
    let (mut at, mut count) = (stream.trim_offset(), 0);
    while let Read::Entries(entries) = stream.read(at, 25).unwrap() {
        count += entries.len() as u64;
        at = entries.last().unwrap().range().end;
    }
    count
}

#[test]
fn with_bookkeeper_the_object_is_read_back_before_the_acknowledgement() {
    for is_readable in [true, false] {
        let place = Place::new();
        let (store, stream) = place.start(Profile::BookKeeperWalSyncObject, Durability::Disk);
        let mut waiting = start(&stream);
        assert!(poll(&mut waiting).is_none());
        if !is_readable {
            let objects = place.objects.clone();
            place.objects.interrupt_next_read(move || objects.lose_first_entries());
        }
        store.materialize();
        assert_eq!(place.objects.reads(), 1);
        assert_eq!(poll(&mut waiting).map(|it| it.is_ok()), is_readable.then_some(true));
    }
}

/// The table of docs/concepts/profiles.md: what survives the power, and where, at the moment at which
/// the producer is answered, and not a moment earlier.
#[test]
fn each_profile_keeps_its_promise_at_the_acknowledgement() {
    let (yes, no) = (Some((0, 1)), None);
    for (profile, in_journal, in_objects) in [
        (Profile::WalOnly, yes, no),
        (Profile::WalAsyncObject, yes, no),
        (Profile::WalSyncObject, yes, yes),
        (Profile::ObjectWalSyncObject, no, yes),
        (Profile::ObjectWalAsyncObject, no, yes),
    ] {
        let place = Place::new();
        let (store, stream) = place.start(profile, Durability::Disk);
        place.journal.hold();
        place.objects.hold();
        let mut waiting = start(&stream);
        assert!(poll(&mut waiting).is_none(), "{profile}: answered for nothing");
        place.journal.release();
        store.materialize();
        let mut answer = poll(&mut waiting);
        assert_eq!(answer.is_some(), in_objects.is_none(), "{profile}: answered too early or late");
        assert_eq!(count(&stream) == 1, answer.is_some(), "{profile}");
        if answer.is_none() {
            place.objects.release();
            answer = poll(&mut waiting);
        }
        let receipt = answer.expect("answered").unwrap();
        assert_eq!(receipt.durability, Durability::Disk);
        assert_eq!(count(&stream), 1);
        assert_eq!(place.held(&place.journal, &stream), in_journal, "{profile}");
        assert_eq!(place.held(&place.objects, &stream), in_objects, "{profile}");
    }
}

/// A reader that was sent to the journal finds in objects what the journal gives back meanwhile.
#[test]
fn a_reader_follows_what_moves_under_it() {
    type Look = fn(&Stream) -> usize;
    let looks: [Look; 3] = [
        |stream| match stream.read(Offset(0), 1_000) {
            Ok(Read::Entries(entries)) => entries.len(),
            other => panic!("{other:?}"),
        },
        |stream| stream.headers(Offset(0), 100).unwrap().len(),
        |stream| usize::try_from(stream.readable_bytes().unwrap()).unwrap(),
    ];
    for look in looks {
        let place = Place::new();
        let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
        append(&stream, 8);
        let store = Arc::new(store);
        let other = Arc::clone(&store);
        place.journal.interrupt_next_read(move || (0..4).for_each(|_| other.materialize()));
        assert!(look(&stream) > 0);
        assert!(stream.uploads().materialized() > Some(Offset(0)), "nothing moved");
        let other = stream.clone();
        place.journal.interrupt_next_read(move || assert!(other.trim(Offset(8)).is_ok()));
        assert_eq!(stream.read(Offset(7), 1_000).unwrap(), Read::Trimmed(Offset(8)));
    }
}

/// In steps, not record by record; the journal gives back what lies one step behind.
#[test]
fn async_copies_in_steps_and_gives_the_journal_back() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
    append(&stream, 3);
    store.materialize();
    assert_eq!(stream.uploads().materialized(), Some(Offset(0)), "neither full nor old enough");
    append(&stream, 1);
    store.materialize();
    assert_eq!(stream.uploads().materialized(), Some(Offset(4)), "full");
    append(&stream, 1);
    place.clock.advance(place.rules.step_age);
    store.materialize();
    assert_eq!(stream.uploads().materialized(), Some(Offset(5)), "old enough");
    assert_eq!(stream.uploads().lag(), Some(Lag::default()));
    assert_eq!(place.held(&place.journal, &stream), Some((4, 5)));
    assert_eq!(place.held(&place.objects, &stream), Some((0, 5)));
    assert_eq!(count(&stream), 5);
    drop(store);
    let store = place.open();
    let stream = store.get(stream.id()).unwrap();
    assert_eq!(
        (stream.uploads().materialized(), stream.committed_end()),
        (Some(Offset(5)), Offset(5))
    );
    append(&stream, 4);
    store.materialize();
    assert_eq!(stream.uploads().materialized(), Some(Offset(9)), "it goes on where it was");
    assert_eq!(count(&stream), 9);
    assert_eq!(stream.head().bytes, 90);
}

/// Row @H: the power took a tail from the journal that was acknowledged at `os` and copied.
#[test]
fn objects_may_know_more_than_the_journal() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Os);
    append(&stream, 4);
    store.materialize();
    append(&stream, 1);
    drop(store);
    place.journal.crash(Durability::Disk);
    let store = place.open();
    let stream = store.get(stream.id()).unwrap();
    assert_eq!(stream.committed_end(), Offset(4), "the head is the farther of the two");
    append(&stream, 5);
    store.materialize();
    assert_eq!((count(&stream), stream.uploads().materialized()), (9, Some(Offset(8))));
    let store = place.open();
    assert_eq!(count(&store.get(stream.id()).unwrap()), 9);
}

/// It is committed, is never written again, and the producer is told so.
#[test]
fn sync_tells_when_it_cannot_publish_in_time() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalSyncObject, Durability::Disk);
    place.objects.hold();
    let mut waiting = start(&stream);
    assert!(poll(&mut waiting).is_none());
    for _ in 0..2 {
        assert!(poll(&mut waiting).is_none());
        place.clock.advance(place.rules.publish_timeout);
        store.materialize();
    }
    let error = poll(&mut waiting).expect("told").unwrap_err();
    assert_eq!((error.outcome(), error.kind()), (Outcome::Committed, ErrorKind::Unavailable));
    assert_eq!((stream.committed_end(), count(&stream)), (Offset(1), 0));
    let mut patient = Box::pin(stream.uploads().published(Offset(1)));
    let mut context = Context::from_waker(Waker::noop());
    assert!(patient.as_mut().poll(&mut context).is_pending(), "late is not published");
    // A later one has its own time.
    let mut later = start(&stream);
    assert!(poll(&mut later).is_none());
    store.materialize();
    assert!(poll(&mut later).is_none());
    place.objects.release();
    assert_eq!(patient.as_mut().poll(&mut context), Poll::Ready(true));
    assert_eq!(poll(&mut later).expect("published").unwrap().range.start, Offset(1));
    assert_eq!(place.held(&place.objects, &stream), Some((0, 2)));
}

#[test]
fn whoever_is_too_far_behind_is_refused_before_io() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
    place.objects.set_full(true);
    append(&stream, 51);
    store.materialize();
    let refused = |stream: &Stream| match stream.append(&Append::of(entry())) {
        Err(AppendError::Refused { why, .. }) => {
            assert_eq!(why.kind(), ErrorKind::Throttled);
            why
        }
        _ => panic!("taken, or failed"),
    };
    let max = place.rules.lag_max;
    let lag = Lag { records: 51, bytes: 510, age: Duration::ZERO };
    assert_eq!(refused(&stream), Refusal::Behind { lag, max });
    let mut samples = Samples::default();
    store.measure(&mut samples);
    let found = samples.0.iter().find(|sample| sample.family == "materialize_lag_highest_records");
    assert_eq!(found.map(|sample| &sample.figure), Some(&Figure::Gauge(51.0)));
    // What is trimmed needs no copy.
    stream.trim(Offset(40)).unwrap();
    append(&stream, 1);
    place.clock.advance(Duration::from_secs(101));
    assert!(matches!(refused(&stream), Refusal::Behind { lag, .. } if lag.age > max.age));
    place.objects.set_full(false);
    store.materialize();
    assert_eq!(stream.uploads().lag(), Some(Lag::default()));
    append(&stream, 1);
    assert_eq!(place.held(&place.objects, &stream), Some((40, 52)));
    assert_eq!(count(&stream), 13);
}

/// A stream that begins to be copied does so from there on; one that ends it keeps what it has.
#[test]
fn copying_begins_and_ends_while_the_stream_lives() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalOnly, Durability::Os);
    append(&stream, 100);
    stream.set_profile(Profile::WalAsyncObject).unwrap();
    append(&stream, 8);
    store.materialize();
    assert_eq!(stream.uploads().materialized(), Some(Offset(108)));
    stream.set_profile(Profile::WalOnly).unwrap();
    append(&stream, 50);
    store.materialize();
    assert_eq!(
        (stream.uploads().lag(), stream.uploads().materialized()),
        (None, Some(Offset(108)))
    );
    assert_eq!(count(&stream), 158);
    // The journal is never behind the objects once they are left.
    place.journal.crash(Durability::Disk);
    let store = place.open();
    let stream = store.get(stream.id()).unwrap();
    assert_eq!(count(&stream), 108);
    stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
    append(&stream, 2);
    assert_eq!(count(&place.open().get(stream.id()).unwrap()), 110);
}

/// The ways to seal a segment of `WAL_ASYNC_OBJECT`: changes of profile, and a rewrite that is given up.
const SEALS: [fn(&Stream); 4] = [
    |stream| stream.set_profile(Profile::ObjectWalSyncObject).unwrap(),
    |stream| stream.set_profile(Profile::BookKeeperWalSyncObject).unwrap(),
    |stream| stream.set_profile(Profile::WalOnly).unwrap(),
    |stream| drop(stream.segments().rewrite().unwrap()),
];

/// Otherwise the bucket would have a gap for good.
#[test]
fn a_sealed_segment_is_copied_to_its_end_after_failures_restarts_and_trims() {
    for (seal, restarts) in SEALS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for (copied, trim) in [(0, 0), (0, 2), (8, 0), (8, 2), (8, 11)] {
            let place = Place::new();
            let (mut store, mut stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
            append(&stream, copied);
            store.materialize();
            append(&stream, 30 - copied);
            place.objects.set_full(true);
            seal(&stream);
            store.materialize();
            stream.trim(Offset(trim)).unwrap();
            if restarts {
                drop(store);
                store = place.open();
                stream = store.get(stream.id()).unwrap();
            }
            let left = 30 - copied.max(trim);
            assert_eq!(
                stream.uploads().lag().map(|it| (it.records, it.bytes)),
                Some((left, left * 10))
            );
            assert_eq!(count(&stream), 30 - trim);
            place.objects.set_full(false);
            place.clock.advance(Duration::from_secs(60));
            store.materialize();
            assert_eq!(stream.uploads().lag().unwrap_or_default(), Lag::default());
            assert_eq!(place.held(&place.objects, &stream), Some((trim, 30)));
            assert_eq!(count(&place.open().get(stream.id()).unwrap()), 30 - trim);
        }
    }
}

#[test]
fn a_segment_may_be_sealed_while_a_step_is_under_way() {
    for seal in SEALS {
        let place = Place::new();
        let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
        append(&stream, 30);
        let other = stream.clone();
        place.journal.interrupt_next_read(move || seal(&other));
        place.objects.hold();
        store.materialize();
        assert_eq!(stream.segments().open_from(), Offset(30));
        place.objects.release();
        store.materialize();
        assert_eq!(place.held(&place.objects, &stream), Some((0, 30)));
    }
}

#[test]
fn only_what_was_written_to_be_copied_is_copied_after_a_restart() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalOnly, Durability::Disk);
    for profile in [Profile::WalAsyncObject, Profile::WalOnly].repeat(2) {
        append(&stream, 5);
        stream.set_profile(profile).unwrap();
    }
    append(&stream, 5);
    drop(store);
    place.open().materialize();
    let mut held: Vec<_> =
        place.objects.recovered().iter().map(|it| (it.start.0, it.head.end.0)).collect();
    held.sort_unstable();
    assert_eq!(held, [(5, 10), (15, 20)]);
}

#[test]
fn a_segment_that_is_trimmed_or_rewritten_is_copied_no_more() {
    for is_rewritten in [false, true] {
        let place = Place::new();
        let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
        append(&stream, 1);
        let mut rewriting = stream.segments().rewrite().unwrap().unwrap();
        assert_eq!(stream.uploads().lag().map(|it| it.records), Some(1));
        if is_rewritten {
            rewriting.append(stream.epoch(), Offset(0), &entry()).unwrap();
            assert!(rewriting.finish().unwrap());
        } else {
            stream.trim(Offset(1)).unwrap();
        }
        assert_eq!(stream.uploads().lag(), Some(Lag::default()));
        store.materialize();
        assert_eq!(place.held(&place.objects, &stream), None);
    }
}
