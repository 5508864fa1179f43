//! A stream that moves: from the journal to objects and back while it lives, with everything that
//! can be asked of it asked over all its segments, and with crashes around the one write that moves it.

mod deaf;
mod older_journal;
mod rewritten;
mod tombstones;

use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use deaf::{DeafMeta, Next};
use thetis_meta::MemoryStore;
use thetis_stream::error::Refusal;
use thetis_stream::{
    Append, AppendError, Engines, ExplainError, Fate, Limits, OpenReport, Read, Store, Stream,
    StreamError, StreamSpec,
};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{
    Durability, Entry, EntryFormat, Epoch, ErrorKind, HeadVersion, Home, Offset, OffsetRange,
    Profile, StreamId,
};
use thetis_wal::memory::MemoryWal;
use thetis_wal::{LogId, Wal};

/// A store that can be opened again, with or without its objects and BookKeeper.
struct Place {
    journal: MemoryWal,
    objects: MemoryWal,
    ledgers: MemoryWal,
    clock: Arc<ManualClock>,
    meta: Arc<DeafMeta>,
}

impl Place {
    fn new() -> Place {
        let clock = Arc::new(ManualClock::default());
        let meta = Arc::new(DeafMeta::new(Arc::new(MemoryStore::new(clock.clone()))));
        Place {
            journal: MemoryWal::default(),
            objects: MemoryWal::default(),
            ledgers: MemoryWal::default(),
            clock,
            meta,
        }
    }

    fn open_with(&self, objects: bool) -> Store {
        self.open_and_report(objects).0
    }

    fn open_and_report(&self, objects: bool) -> (Store, OpenReport) {
        let objects = objects.then(|| Arc::new(self.objects.clone()) as Arc<dyn Wal>);
        let bookkeeper = objects.as_ref().map(|_| Arc::new(self.ledgers.clone()) as Arc<dyn Wal>);
        let engines =
            Engines { journal: Some(Arc::new(self.journal.clone())), bookkeeper, objects };
        let entropy = Arc::new(SeededEntropy::new(1));
        let (meta, clock) = (self.meta.clone(), self.clock.clone());
        Store::open(engines, meta, clock, entropy, Limits::default()).unwrap()
    }

    fn open(&self) -> Store {
        self.open_with(true)
    }
}

fn create(store: &Store, durability: Durability) -> Stream {
    let spec = StreamSpec { durability: Some(durability), ..StreamSpec::default() };
    store.create(&[spec]).unwrap().remove(0)
}

/// An entry of two records whose payload and time say where it belongs.
fn entry(base: u64) -> Entry {
    Entry {
        record_count: 2,
        max_timestamp: i64::try_from(base).unwrap(),
        format: EntryFormat::Records,
        payload: Bytes::from(format!("{base:04}")),
    }
}

fn append(stream: &Stream, entries: u64) {
    for _ in 0..entries {
        let end = stream.committed_end();
        let receipt = stream.append(&Append::of(entry(end.0))).unwrap().wait().unwrap();
        assert_eq!(receipt.range.start, end, "DENSE");
    }
}

/// Reads all that may be read; every entry is where it says that it belongs.
fn check(stream: &Stream, end: u64) {
    let mut at = stream.trim_offset();
    loop {
        match stream.read(at, 10).unwrap() {
            Read::Entries(entries) => {
                for entry in entries {
                    assert!(entry.range().contains(at), "{at} is not in {:?}", entry.range());
                    assert_eq!(entry.payload, format!("{:04}", entry.base_offset.0));
                    at = entry.range().end;
                }
            }
            Read::End(found) => {
                assert_eq!((at, found), (Offset(end), Offset(end)));
                return;
            }
            Read::Trimmed(_) => panic!("not trimmed there"),
        }
    }
}

fn refusal(result: Result<thetis_stream::Appending, AppendError>) -> Refusal {
    match result {
        Err(AppendError::Refused { why, .. }) => why,
        Err(other) => panic!("not refused but failed: {other}"),
        Ok(_) => panic!("taken"),
    }
}

const MOVES: [Profile; 4] = [
    Profile::ObjectWalSyncObject,
    Profile::ObjectWalAsyncObject,
    Profile::WalOnly,
    Profile::ObjectWalSyncObject,
];

#[test]
fn a_record_is_explained_by_the_segment_that_has_it() {
    let place = Place::new();
    let store = place.open();
    let stream = create(&store, Durability::Disk);
    append(&stream, 3);
    stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
    append(&stream, 2);
    let before = stream.usage().explain(Offset(3)).unwrap();
    assert_eq!((before.segment.home, before.segment_end), (Home::Journal, Some(Offset(6))));
    assert_eq!(before.segment.log, LogId(stream.id().0));
    let entry = before.entry.unwrap();
    assert_eq!((entry.base_offset, entry.version), (Offset(2), HeadVersion(2)));
    assert_eq!(before.copies.len(), 1);
    assert_eq!(before.copies[0].range, entry_range(2));
    let after = stream.usage().explain(Offset(8)).unwrap();
    assert_eq!((after.segment.home, after.segment.start), (Home::Object, Offset(6)));
    assert_eq!((after.segment_end, after.copies[0].range), (None, entry_range(8)));

    stream.trim(Offset(4)).unwrap();
    let trimmed = stream.usage().explain(Offset(3));
    assert!(matches!(trimmed, Err(ExplainError::Trimmed { trim: Offset(4) })), "{trimmed:?}");
    let end = stream.usage().explain(Offset(10));
    assert!(matches!(end, Err(ExplainError::End { end: Offset(10) })), "{end:?}");
    // Where the engine is not there nobody knows the end, and any offset may be asked for.
    drop((stream, store));
    let blind = place.open_with(false).get(StreamId(1)).unwrap();
    let unread = blind.usage().explain(Offset(u64::MAX)).unwrap();
    assert!(unread.entry.is_err() && unread.copies.is_empty());
}

fn entry_range(base: u64) -> OffsetRange {
    OffsetRange::at(Offset(base), 2)
}

#[test]
fn everything_is_asked_of_all_segments() {
    let place = Place::new();
    let store = place.open();
    let stream = create(&store, Durability::Disk);
    append(&stream, 3);
    for profile in MOVES {
        stream.set_profile(profile).unwrap();
        append(&stream, 3);
        check(&stream, stream.committed_end().0);
    }
    let epoch = stream.epoch();
    let attempt = stream.attempt();
    let named = Append { attempt, ..Append::of(entry(30)) };
    stream.append(&named).unwrap().wait().unwrap();
    for reopened in [false, true] {
        let stream = match reopened {
            true => place.open().get(stream.id()).unwrap(),
            false => stream.clone(),
        };
        check(&stream, 32);
        assert_eq!(stream.profile(), MOVES[3]);
        assert_eq!(stream.head().bytes, 64, "bytes of the whole stream");
        assert_eq!(stream.readable_bytes().unwrap(), 64);
        assert_eq!(stream.bytes_between(Offset(5), Offset(13)).unwrap(), 20);
        assert_eq!(stream.times().first_at_time(7).unwrap(), Some(Offset(8)));
        assert_eq!(stream.times().first_at_time(31).unwrap(), None);
        assert_eq!(stream.times().max_time().unwrap(), Some((Offset(30), 30)));
        assert_eq!(stream.epoch_end(epoch), Some((epoch, Offset(32))));
        assert_eq!(stream.epoch_end(Epoch(epoch.0 + 9)), Some((epoch, Offset(32))));
        let fate = stream.recover_append(attempt).unwrap();
        assert!(matches!(fate, Fate::Committed(range) if range.start == Offset(30)));
    }
}

/// What was acknowledged at a weak level must not be lost behind a sealed end, where no append
/// would ever fill the hole.
#[test]
fn a_sealed_segment_survives_the_power() {
    let place = Place::new();
    let stream = create(&place.open(), Durability::Os);
    append(&stream, 3);
    stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
    append(&stream, 2);
    place.journal.crash(Durability::Disk);
    let store = place.open();
    let stream = store.get(stream.id()).unwrap();
    check(&stream, 10);
    // The open segment, which had more, may lose it; then it goes on where it began.
    place.objects.crash(Durability::Disk);
    let store = place.open();
    let stream = store.get(stream.id()).unwrap();
    check(&stream, 6);
    append(&stream, 1);
    check(&stream, 8);
}

#[test]
fn trimming_and_deleting_reach_all_segments() {
    let place = Place::new();
    let store = place.open();
    let (stream, other) = (create(&store, Durability::Disk), create(&store, Durability::Disk));
    for stream in [&stream, &other] {
        append(stream, 3);
        stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
        append(stream, 3);
        stream.set_profile(Profile::WalOnly).unwrap();
        append(stream, 3);
    }
    let logs = || (place.journal.recovered().len(), place.objects.recovered().len());
    assert_eq!(logs(), (4, 2));
    stream.trim(Offset(9)).unwrap();
    assert_eq!(logs(), (3, 2));
    check(&stream, 18);
    let reopened = place.open();
    let stream = reopened.get(stream.id()).unwrap();
    check(&stream, 18);
    stream.trim(Offset(18)).unwrap();
    assert_eq!(stream.read(Offset(17), 1).unwrap(), Read::Trimmed(Offset(18)));
    append(&stream, 1);
    reopened.delete(other.id()).unwrap();
    assert_eq!(logs(), (1, 0));
    let again = place.open();
    assert_eq!(again.len(), 1);
    check(&again.get(stream.id()).unwrap(), 20);
}

/// A producer that appends all the time sees retryable refusals at most, and loses nothing.
#[test]
fn a_stream_moves_under_load() {
    let place = Place::new();
    let store = place.open();
    let stream = create(&store, Durability::Disk);
    let producer = {
        let stream = stream.clone();
        thread::spawn(move || {
            let mut under_way = Vec::new();
            let mut base = 0;
            while base < 4_000 {
                match stream.append(&Append::of(entry(base))) {
                    Ok(appending) => {
                        assert_eq!(appending.range().start, Offset(base));
                        under_way.push(appending);
                        base += 2;
                    }
                    Err(error) => assert_eq!(error.kind(), ErrorKind::Throttled, "{error}"),
                }
                if under_way.len() > 10 {
                    under_way.drain(..).for_each(|it| assert!(it.wait().is_ok()));
                }
            }
        })
    };
    for profile in Profile::ALL.iter().cycle().take(40) {
        stream.set_profile(*profile).unwrap();
    }
    producer.join().unwrap();
    let _ = stream.recover_append(stream.attempt()).unwrap();
    check(&stream, 4_000);
    check(&place.open().get(stream.id()).unwrap(), 4_000);
}

#[test]
fn without_bookkeeper_its_records_are_out_of_reach_but_kept() {
    let place = Place::new();
    let store = place.open();
    let stream = create(&store, Durability::Disk);
    for profile in [Profile::BookKeeperWalOnly, Profile::WalOnly, Profile::BookKeeperWalOnly] {
        stream.set_profile(profile).unwrap();
        append(&stream, 2);
    }
    let (journal, entropy) = (Arc::new(place.journal.clone()), Arc::new(SeededEntropy::new(1)));
    let opened =
        Store::open(journal, place.meta.clone(), place.clock.clone(), entropy, Limits::default());
    assert!(opened.is_err_and(|error| error.to_string().contains("bookkeeper.url")));
    place.open().get(stream.id()).unwrap().set_profile(Profile::WalOnly).unwrap();
    let blind = place.open_with(false).get(stream.id()).unwrap();
    for at in [0, 8, 10] {
        let error = blind.read(Offset(at), 100).unwrap_err();
        assert!(error.to_string().contains("bookkeeper.url"), "{error}");
    }
    check(&place.open().get(stream.id()).unwrap(), 12);
}

/// The record was perhaps written: an append to the old segment could lie behind its sealed end.
#[test]
fn after_an_unknown_outcome_nothing_is_appended_until_it_is_settled() {
    for next in [Next::DoesAndGoesDeaf, Next::GoesDeaf] {
        let place = Place::new();
        let store = place.open();
        let stream = create(&store, Durability::Disk);
        append(&stream, 2);
        place.meta.set(next);
        let moved = stream.set_profile(Profile::ObjectWalSyncObject);
        assert!(matches!(moved, Err(StreamError::Meta { .. })), "{next:?}");
        assert_eq!(stream.profile(), Profile::WalOnly);
        for _ in 0..2 {
            assert_eq!(refusal(stream.append(&Append::of(entry(4)))), Refusal::Paused);
        }
        check(&stream, 4);
        place.meta.set(Next::Hears);
        // This one settles the matter before it is taken.
        append(&stream, 1);
        check(&stream, 6);
        check(&place.open().get(stream.id()).unwrap(), 6);
    }
}

/// Row @F and row @G: the process ends right before the write that moves the stream, or after it.
#[test]
fn a_crash_around_the_move_leaves_one_open_segment() {
    for (next, profile) in
        [(Next::GoesDeaf, Profile::WalOnly), (Next::DoesAndGoesDeaf, Profile::ObjectWalSyncObject)]
    {
        let place = Place::new();
        let stream = create(&place.open(), Durability::Os);
        append(&stream, 2);
        place.meta.set(next);
        assert!(stream.set_profile(Profile::ObjectWalSyncObject).is_err());
        place.meta.set(Next::Hears);
        place.journal.crash(Durability::Disk);
        let store = place.open();
        let stream = store.get(stream.id()).unwrap();
        assert_eq!(stream.profile(), profile);
        append(&stream, 2);
        check(&stream, 8);
        check(&place.open().get(stream.id()).unwrap(), 8);
    }
}

/// What lies in the journal is served without the object store; the rest says what is missing.
#[test]
fn without_its_engine_a_stream_is_served_as_far_as_can_be() {
    let place = Place::new();
    let store = place.open();
    let stream = create(&store, Durability::Disk);
    append(&stream, 2);
    stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
    append(&stream, 2);
    let store = place.open_with(false);
    let stream = store.get(stream.id()).unwrap();
    assert!(matches!(stream.read(Offset(0), 100).unwrap(), Read::Entries(read) if read.len() == 2));
    for at in [4, 7, 8, 100] {
        let error = stream.read(Offset(at), 100).unwrap_err();
        assert!(error.to_string().contains("object store"), "{error}");
    }
    let why = refusal(stream.append(&Append::of(entry(8))));
    assert_eq!(why, Refusal::NoObjects { profile: Profile::ObjectWalSyncObject });
    assert!(stream.set_profile(Profile::WalOnly).is_err(), "nobody knows where it ends");
    assert!(store.admit(Profile::WalAsyncObject).is_err());
    let plain = create(&store, Durability::Disk);
    let refused = plain.set_profile(Profile::WalAsyncObject).unwrap_err();
    assert!(refused.to_string().contains("configure"), "{refused}");
    append(&plain, 1);
    // Deleted now, but remembered until the objects can be told.
    store.delete(stream.id()).unwrap();
    drop(place.open_with(false));
    assert_eq!(place.objects.recovered().len(), 1);
    drop(place.open());
    assert_eq!(place.objects.recovered().len(), 0);
    assert_eq!(place.open().len(), 1);
}

/// One form is damaged: the other is read. Both are: an error, never silence.
#[test]
fn a_form_that_fails_is_replaced_by_another() {
    let place = Place::new();
    let stream = create(&place.open(), Durability::Disk);
    append(&stream, 3);
    stream.set_profile(Profile::WalAsyncObject).unwrap();
    let store = place.open();
    let stream = store.get(stream.id()).unwrap();
    check(&stream, 6);
    // Behind the store's back.
    let log = place.journal.log(LogId(stream.id().0), StreamId(1));
    log.trim(Offset(4));
    assert!(stream.read(Offset(0), 1).is_err());
    check_from(&stream, 4);
}

fn check_from(stream: &Stream, from: u64) {
    assert!(matches!(stream.read(Offset(from), 100).unwrap(), Read::Entries(_)));
}
