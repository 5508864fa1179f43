//! What readers and writers may rely on if only the objects are left.

use super::*;

fn ready<T>(future: impl Future<Output = T>) -> Poll<T> {
    std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn a_record_that_waits_for_its_upload_is_not_read_even_in_a_sealed_stream() {
    let (store, stream) = Place::new().start(Profile::WalSyncObject, Durability::Disk);
    assert!(poll(&mut start(&stream)).is_none());
    assert_eq!(stream.seal().unwrap(), Offset(1));
    assert_eq!((count(&stream), ready(stream.wait_beyond(Offset(0)))), (0, Poll::Pending));
    store.materialize();
    assert_eq!((count(&stream), ready(stream.wait_beyond(Offset(0)))), (1, Poll::Ready(Offset(1))));
}

#[test]
fn a_trimmed_stream_waits_for_its_journal_only_if_that_has_acknowledged_records() {
    for is_uploaded in [false, true] {
        let place = Place::new();
        let (store, stream) = place.start(Profile::WalAsyncObject, Durability::Disk);
        append(&stream, 3);
        stream.set_profile(Profile::WalSyncObject).unwrap();
        assert_eq!(count(&stream), 3);
        if is_uploaded {
            store.materialize();
        }
        assert!(poll(&mut start(&stream)).is_none());
        stream.trim(Offset(1)).unwrap();
        drop((store, stream));
        let Place { objects, meta, clock, .. } = place;
        objects.crash(Durability::Disk);
        let engines = Engines::new(Arc::new(MemoryWal::default()), Some(Arc::new(objects)));
        let entropy = Arc::new(SeededEntropy::new(1));
        let store = Store::open_unloaded(engines, meta, clock, entropy, Limits::default()).unwrap();
        assert_eq!(store.withhold_local_streams(&|_, _| None).unwrap(), !is_uploaded);
    }
}

#[test]
fn a_backup_is_made_on_request_and_the_stream_never_depends_on_it() {
    let place = Place::new();
    let (store, stream) = place.start(Profile::WalOnly, Durability::Disk);
    append(&stream, 1);
    stream.uploads().back_up().unwrap();
    stream.set_profile(Profile::WalOnly).unwrap();
    let mut rewriting = stream.segments().rewrite().unwrap().unwrap();
    rewriting.append(stream.epoch(), Offset(0), &entry()).unwrap();
    assert!(rewriting.finish().unwrap());
    // Less than a step, and then more than the lag that refuses other streams.
    for (entries, end) in [(1, Offset(2)), (98, Offset(100))] {
        append(&stream, entries);
        assert_eq!(ready(stream.uploads().backed_up(end)), Poll::Pending);
        (0..entries).for_each(|_| store.materialize());
        assert_eq!(ready(stream.uploads().backed_up(end)), Poll::Ready(true));
    }
    let id = stream.id();
    drop((store, stream));
    [&place.journal, &place.objects].iter().for_each(|it| it.crash(Durability::Disk));
    assert_eq!((count(&place.open().get(id).unwrap()), place.objects.reads()), (100, 0));

    let without_journal = Place {
        journal: MemoryWal::default(),
        meta: place.meta.clone(),
        objects: place.objects.clone(),
        ..Place::new()
    };
    assert_eq!(count(&without_journal.open().get(id).unwrap()), 100);

    let (journal, entropy) = (Arc::new(place.journal), Arc::new(SeededEntropy::new(1)));
    let (without_objects, _) =
        Store::open(journal, place.meta, place.clock, entropy, Limits::default()).unwrap();
    let stream = without_objects.get(id).unwrap();
    stream.set_profile(Profile::WalOnly).unwrap();
    append(&stream, 1);
    assert_eq!(count(&stream), 101);
}

/// The segment got its id from restored metadata while the journal was away.
#[test]
fn a_segment_in_objects_leaves_a_forgotten_log_of_its_id_alone() {
    let before = Place::new();
    let (store, forgotten) = before.start(Profile::WalOnly, Durability::Disk);
    append(&forgotten, 3);
    let id = forgotten.id();
    drop((store, forgotten));

    let place = Place::new();
    let (store, stream) = place.start(Profile::ObjectWalSyncObject, Durability::Disk);
    assert_eq!(stream.id(), id);
    let own = Entry { payload: Bytes::from_static(b"own"), ..entry() };
    stream.append(&Append::of(own)).unwrap().wait().unwrap();
    stream.set_profile(Profile::WalOnly).unwrap();
    drop((store, stream));

    [&before.journal, &place.objects].iter().for_each(|it| it.crash(Durability::Disk));
    let engines = Engines::new(Arc::new(before.journal), Some(Arc::new(place.objects)));
    let limits = Limits { has_external_metadata: true, ..Limits::default() };
    let entropy = Arc::new(SeededEntropy::new(1));
    let (store, report) = Store::open(engines, place.meta, place.clock, entropy, limits).unwrap();
    let read = store.get(id).unwrap().read(Offset(0), 100).unwrap();
    assert!(matches!(read, Read::Entries(entries) if entries[0].payload == "own"));
    assert_eq!(report.unknown, [LogId(id.0)]);
}
