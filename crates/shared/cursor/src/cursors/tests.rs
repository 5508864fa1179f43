//! Cursors are loaded as they were left, whatever was refused or has come late.

use bytes::Bytes;
use thetis_meta::{MemoryStore, MetaStore};
use thetis_stream::{Engines, Limits, Materializing, StreamSpec};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_wal::memory::MemoryWal;

use super::*;

fn store(meta: &Arc<MemoryStore>, wal: &MemoryWal) -> Store {
    let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
    let meta: Arc<dyn MetaStore> = meta.clone();
    Store::open(Arc::new(wal.clone()), meta, clock, entropy, Limits::default()).unwrap().0
}

fn write(cursors: &Cursors, record: Option<Append>) {
    let _ = cursors.log().append(&record.unwrap()).unwrap().wait().unwrap();
}

fn append(log: &Stream, record: &Append) -> Result<Option<Appending>, AppendError> {
    log.append(record).map(Some)
}

fn wait(placed: Result<Option<Placed>, AppendError>) {
    let Ok(Some(Placed::Now(appending))) = placed else { panic!("nothing is appended") };
    let _ = appending.wait().unwrap();
}

fn make(cursors: &Arc<Cursors>, stream: StreamId, name: &str, mark: u64) -> Position {
    let position = cursors.get_or_make(stream, name, Offset(mark));
    wait(position.place(append));
    position
}

fn set(position: &Position, mark: u64) {
    position.set(Cursor::at(Offset(mark)));
    wait(position.place(append));
}

fn fill(stream: &Stream, records: usize) {
    for _ in 0..records {
        let record = Append::of(Entry::of_record("x".into(), 0));
        let _ = stream.append(&record).unwrap().wait().unwrap();
    }
}

#[test]
fn a_cursor_skips_no_new_record_of_a_stream_that_has_lost_its_end() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let store = store(&meta, &MemoryWal::default());
    let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0);
    fill(&stream, 4);
    let open = || Cursors::open(&store, Profile::WalOnly).unwrap();
    let cursors = open();
    make(&cursors, stream.id(), "mark", 9);
    let ranges = make(&cursors, stream.id(), "ranges", 1);
    write(&cursors, ranges.finish(&[2, 7].map(|start| OffsetRange::at(Offset(start), 4))));
    open();
    fill(&stream, 8);
    let backlog =
        |name| open().get(stream.id(), name).unwrap().with_cursor(|it| it.backlog(Offset(12)));
    assert_eq!(["mark", "ranges"].map(backlog), [8, 9]);
}

#[test]
fn cursors_are_found_again_as_they_were_left() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let wal = MemoryWal::default();
    let range = |start, end| OffsetRange::new(Offset(start), Offset(end));
    let stream = {
        let store = store(&meta, &wal);
        let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0);
        fill(&stream, 12);
        let stream = stream.id();
        let cursors = Cursors::open(&store, Profile::WalOnly).unwrap();
        for name in ["a", "b", "c"] {
            make(&cursors, stream, name, 5);
        }
        let (a, b) = (cursors.get(stream, "a").unwrap(), cursors.get(stream, "b").unwrap());
        write(&cursors, a.finish(&[range(5, 7), range(9, 12)]));
        let late = b.finish(&[range(5, 9)]);
        set(&b, 1);
        // It was made before the cursor was set back.
        write(&cursors, late);
        wait(cursors.delete(stream, "c", append));
        make(&cursors, StreamId(77), "of no stream", 0);
        assert!(a.finish(&[range(5, 7)]).is_none(), "nothing new");
        stream
    };
    let store = store(&meta, &wal);
    let cursors = Cursors::open(&store, Profile::WalOnly).unwrap();
    assert_eq!(cursors.names(stream), ["a", "b"]);
    assert!(cursors.names(StreamId(77)).is_empty());
    let a = cursors.get(stream, "a").unwrap();
    assert_eq!(a.with_cursor(|cursor| (cursor.mark(), cursor.backlog(Offset(12)))), (Offset(7), 2));
    assert_eq!(cursors.needed_from(stream), Some(Offset(1)));
    // A long log is written anew, and says the same.
    cursors.written.store(u64::MAX, Ordering::Relaxed);
    cursors.shorten().unwrap();
    let log = cursors.log().clone();
    assert_eq!(log.committed_end().since(log.trim_offset()), 2);
    let again = Cursors::open(&store, Profile::WalOnly).unwrap();
    let look = |cursors: &Arc<Cursors>| {
        cursors.get(stream, "a").unwrap().with_cursor(|cursor| cursor.clone())
    };
    assert_eq!(look(&again), look(&cursors));
}

#[test]
fn a_forced_election_keeps_the_cursors_of_a_replica_that_missed_their_rewrite() {
    let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
    let replica = || {
        let (meta, wal) = (Arc::new(MemoryStore::new(clock.clone())), MemoryWal::default());
        let store = store(&meta, &wal);
        let stream = store.create(&[StreamSpec::default()]).unwrap()[0].id();
        let cursors = Cursors::open(&store, Profile::WalOnly).unwrap();
        make(&cursors, stream, "a", 0);
        (meta, wal, store, stream, cursors)
    };
    let ((meta, _, _leader, stream, cursors), (_, stale, ..)) = (replica(), replica());
    cursors.written.store(u64::MAX, Ordering::Relaxed);
    cursors.shorten().unwrap();
    let engines = Engines::new(Arc::new(stale), None);
    let store = Store::open_unloaded(engines, meta, clock, entropy, Limits::default()).unwrap();
    store.accept_older_journal().unwrap();
    store.load().unwrap();
    assert_eq!(Cursors::open(&store, Profile::WalOnly).unwrap().names(stream), ["a"]);
}

#[test]
fn a_log_with_few_changes_is_shortened_after_a_day() {
    let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
    let (wal, meta) = (Arc::new(MemoryWal::default()), Arc::new(MemoryStore::new(clock.clone())));
    let store = Store::open(wal, meta, clock.clone(), entropy, Limits::default()).unwrap().0;
    let cursors = Cursors::open(&store, Profile::WalOnly).unwrap();
    set(&make(&cursors, StreamId(77), "a", 0), 1);
    for (hours, start) in [(23, 0), (1, 2), (48, 2)] {
        clock.advance(std::time::Duration::from_hours(hours));
        cursors.shorten().unwrap();
        assert_eq!(cursors.log().trim_offset(), Offset(start));
    }
}

#[test]
fn the_log_is_trimmed_only_when_objects_have_the_cursors_anew() {
    let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let engines =
        Engines::new(Arc::new(MemoryWal::default()), Some(Arc::new(MemoryWal::default())));
    let materializing = Materializing { threads: 0, ..Materializing::default() };
    let limits = Limits { materializing, ..Limits::default() };
    let store = Store::open(engines, meta, clock.clone(), entropy, limits).unwrap().0;
    let cursors = Cursors::open(&store, Profile::WalAsyncObject).unwrap();
    make(&cursors, StreamId(77), "a", 0);
    cursors.written.store(u64::MAX, Ordering::Relaxed);
    cursors.shorten().unwrap();
    assert_eq!(cursors.log().trim_offset(), Offset(0));
    clock.advance(Materializing::default().step_age);
    store.materialize();
    cursors.shorten().unwrap();
    assert_eq!(cursors.log().trim_offset(), Offset(1));
}

#[test]
fn a_log_of_a_weaker_profile_gets_all_its_cursors_into_objects() {
    for earlier in [Profile::WalOnly, Profile::WalAsyncObject] {
        let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let engines =
            Engines::new(Arc::new(MemoryWal::default()), Some(Arc::new(MemoryWal::default())));
        let store = Store::open(engines, meta, clock, entropy, Limits::default()).unwrap().0;
        let stream = store.create(&[Default::default()]).unwrap()[0].id();
        make(&Cursors::open(&store, earlier).unwrap(), stream, "a", 0);
        let cursors = Cursors::open(&store, Profile::WalSyncObject).unwrap();
        make(&cursors, stream, "b", 0);
        cursors.shorten().unwrap();
        let log = cursors.log();
        assert!(log.segments().open_from() <= log.trim_offset());
        assert_eq!(log.uploads().materialized(), Some(log.committed_end()));
        assert_eq!(
            Cursors::open(&store, Profile::WalSyncObject).unwrap().names(stream),
            ["a", "b"]
        );
    }
}

#[test]
fn what_has_no_place_in_the_log_is_tried_again() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let store = store(&meta, &MemoryWal::default());
    let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0);
    fill(&stream, 9);
    let open = || Cursors::open(&store, Profile::WalOnly).unwrap();
    let saved_mark = || open().get(stream.id(), "a").map(|it| it.with_cursor(Cursor::mark).0);
    let cursors = open();
    let position = cursors.get_or_make(stream.id(), "a", Offset(5));
    for mark in [5, 2] {
        assert!(position.place(|_, _| Ok(None)).unwrap().is_none());
        wait(position.place(append));
        write(&cursors, position.finish(&[OffsetRange::at(Offset(mark), 1)]));
        assert_eq!(saved_mark(), Some(mark + 1));
        position.set(Cursor::at(Offset(2)));
    }
    assert!(cursors.delete(stream.id(), "a", |_, _| Ok(None)).unwrap().is_none());
    wait(cursors.delete(stream.id(), "a", append));
    assert_eq!(saved_mark(), None);
    // They would count for the next cursor of this name.
    assert!(position.finish(&[OffsetRange::at(Offset(2), 1)]).is_none());
    assert!(position.finish_for_receipt(&[OffsetRange::at(Offset(3), 1)]).is_none());
}

#[test]
fn the_change_after_a_refused_one_makes_both_durable() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let store = store(&meta, &MemoryWal::default());
    let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0);
    fill(&stream, 9);
    let open = || Cursors::open(&store, Profile::WalOnly).unwrap();
    let cursors = open();
    let position = make(&cursors, stream.id(), "a", 0);
    for (refused, finish) in
        [0, 2].into_iter().zip([Position::finish, Position::finish_for_receipt])
    {
        position.finish(&[OffsetRange::at(Offset(refused), 1)]);
        position.note_refusal();
        write(&cursors, finish(&position, &[OffsetRange::at(Offset(refused + 1), 1)]));
        let saved = open().get(stream.id(), "a").unwrap();
        assert_eq!(saved.with_cursor(Cursor::mark), Offset(refused + 2));
    }
}

fn notes() -> Notes {
    let cutting =
        Cutting { bytes_max: 4_096, smallest_bytes_max: 1_024, resized_until: 7, by_key_until: 9 };
    Notes {
        properties: [("team".into(), "red".into())].into(),
        idle_since_ms: Some(1_000),
        cutting,
    }
}

#[test]
fn notes_outlive_a_seek_and_a_rewrite_and_end_with_their_cursor() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let store = store(&meta, &MemoryWal::default());
    let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0).id();
    let open = || Cursors::open(&store, Profile::WalOnly).unwrap();
    let cursors = open();
    let position = make(&cursors, stream, "a", 0);
    write(&cursors, position.set_notes(notes()));
    set(&position, 0);
    assert_eq!(open().get(stream, "a").unwrap().notes(), notes());
    cursors.written.store(u64::MAX, Ordering::Relaxed);
    cursors.shorten().unwrap();
    assert_eq!(cursors.log().trim_offset(), Offset(3));
    assert_eq!(open().get(stream, "a").unwrap().notes(), notes());
    wait(cursors.delete(stream, "a", append));
    position.set(Cursor::default());
    assert!(position.place(|_, _| panic!("it would bring the cursor back")).is_ok());
    make(&cursors, stream, "a", 0);
    assert_eq!(open().get(stream, "a").unwrap().notes(), Notes::default());
}

#[test]
fn the_record_of_notes_is_the_golden_one() {
    let change = Change::Noted { stream: 3, name: "billing", notes: notes() };
    let golden: &[u8] = include_bytes!("../../golden/cursor-change-v3.bin");
    assert_eq!(&entry_of(&change).entry.payload[..], golden);
    let (_, payload) = CHANGE.open(&Bytes::from_static(golden)).unwrap();
    assert_eq!(postcard::from_bytes::<Change<'_>>(&payload).unwrap(), change);
}

fn billing() -> Finished<'static> {
    Finished { stream: 3, name: "billing", life: 1, ranges: vec![(300, 2), (5, 1)].into() }
}

#[test]
fn the_record_of_many_cursors_is_the_golden_one() {
    let audit = Finished { stream: 4, name: "audit", life: 0, ranges: vec![(7, 1)].into() };
    let change = Change::FinishedMany(vec![billing(), audit]);
    let golden: &[u8] = include_bytes!("../../golden/cursor-change-v4.bin");
    assert_eq!(&entry_of(&change).entry.payload[..], golden);
    let (_, payload) = CHANGE.open(&Bytes::from_static(golden)).unwrap();
    assert_eq!(postcard::from_bytes::<Change<'_>>(&payload).unwrap(), change);
}

#[test]
fn a_shared_record_leaves_out_cursors_that_were_set_or_replaced() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let store = store(&meta, &MemoryWal::default());
    let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0);
    fill(&stream, 2);
    let cursors = Cursors::open(&store, Profile::WalOnly).unwrap();
    let names = ["first", "set", "replaced", "last"];
    let all = names.map(|name| {
        let (position, mut unwritten) =
            (make(&cursors, stream.id(), name, 0), Unwritten::default());
        position.finish_into(&[OffsetRange::at(Offset(0), 2)], &mut unwritten);
        (position, unwritten)
    });
    set(&all[1].0, 1);
    wait(cursors.delete(stream.id(), "replaced", append));
    make(&cursors, stream.id(), "replaced", 0);
    let changes = all.iter().map(|(it, unwritten)| (it, unwritten));
    wait(cursors.try_append_all(changes, &mut AppendBackoff::default()));
    let loaded = Cursors::open(&store, Profile::WalOnly).unwrap();
    let mark = |name| loaded.get(stream.id(), name).unwrap().with_cursor(Cursor::mark).0;
    assert_eq!(names.map(mark), [2, 1, 0, 2]);
    assert_eq!(loaded.written.load(Ordering::Relaxed), cursors.written.load(Ordering::Relaxed));
}

#[test]
fn notes_of_schema_2_have_the_usual_cutting() {
    let golden = Bytes::from_static(include_bytes!("../../golden/cursor-change-v2.bin"));
    let (_, payload) = CHANGE.open(&golden).unwrap();
    let change = postcard::from_bytes(&payload).unwrap();
    let Change::NotedV2 { stream: 3, name: "billing", notes: read } = change else {
        panic!("{change:?}")
    };
    assert_eq!(Notes::from(read), Notes { cutting: Cutting::at(5 << 20), ..notes() });
}

#[test]
fn the_record_is_the_golden_one() {
    let change = Change::Finished(billing());
    let golden: &[u8] = include_bytes!("../../golden/cursor-change-v1.bin");
    assert_eq!(&entry_of(&change).entry.payload[..], golden);
    let (_, payload) = CHANGE.open(&Bytes::from_static(golden)).unwrap();
    assert_eq!(postcard::from_bytes::<Change<'_>>(&payload).unwrap(), change);
}

#[test]
fn changes_share_a_record_that_leaves_out_those_before_a_seek() {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let store = store(&meta, &MemoryWal::default());
    let stream = store.create(&[StreamSpec::default()]).unwrap().remove(0);
    fill(&stream, 6);
    let open = || Cursors::open(&store, Profile::WalOnly).unwrap();
    let cursors = open();
    let (position, mut unwritten) = (make(&cursors, stream.id(), "s", 0), Unwritten::default());
    position.finish_into(&[OffsetRange::at(Offset(0), 1)], &mut unwritten);
    set(&position, 0);
    for start in [1, 2, 4] {
        position.finish_into(&[OffsetRange::at(Offset(start), 1)], &mut unwritten);
    }
    write(&cursors, position.record_of(&unwritten));
    let loaded = open().get(stream.id(), "s").unwrap().with_cursor(Cursor::clone);
    assert_eq!((loaded.mark(), loaded.backlog(Offset(6))), (Offset(0), 3));
    assert_eq!(loaded, position.with_cursor(Cursor::clone));
}
