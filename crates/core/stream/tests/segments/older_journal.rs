//! A forced election chooses a replica that has missed rewrites. It keeps every record that it has.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_stream::OpenError;

use super::rewritten::rewrite;
use super::*;

/// Two replicas get `both`, and the leader also `later`. Returns what is left without the leader's journal.
fn survivor(both: impl Fn(&Stream), later: impl FnOnce(&Place, &Store, &Stream)) -> Place {
    let (leader, stale) = (Place::new(), Place::new());
    both(&create(&stale.open(), Durability::Disk));
    let store = leader.open();
    let is_stale = Arc::new(AtomicBool::new(false));
    let watched = is_stale.clone();
    store.watch_replicas(move || watched.load(Ordering::Relaxed));
    let stream = create(&store, Durability::Disk);
    both(&stream);
    is_stale.store(true, Ordering::Relaxed);
    later(&leader, &store, &stream);
    leader.objects.reclaim().unwrap();
    drop((stream, store));
    Place { journal: stale.journal, ..leader }
}

fn open_older(place: &Place, objects: Option<Arc<dyn Wal>>) -> Result<Store, OpenError> {
    let engines = Engines::new(Arc::new(place.journal.clone()), objects);
    let (meta, clock) = (place.meta.clone(), place.clock.clone());
    let entropy = Arc::new(SeededEntropy::new(1));
    let store = Store::open_unloaded(engines, meta, clock, entropy, Limits::default()).unwrap();
    store.accept_older_journal()?;
    store.load().unwrap();
    Ok(store)
}

fn elected(both: impl Fn(&Stream), later: impl FnOnce(&Place, &Store, &Stream)) -> (Store, Stream) {
    let place = survivor(both, later);
    let store = open_older(&place, Some(Arc::new(place.objects.clone()))).unwrap();
    let stream = store.get(StreamId(1)).unwrap();
    (store, stream)
}

fn rounds(stream: &Stream, count: usize) {
    for _ in 0..count {
        append(stream, 1);
        assert!(rewrite(stream).finish().unwrap());
    }
}

#[test]
fn a_replica_may_miss_any_number_of_rewrites_and_days() {
    let both = |stream: &Stream| {
        rounds(stream, 600);
        append(stream, 1);
    };
    let (_store, stream) = elected(both, |place, store, stream| {
        for _ in 0..100 {
            rounds(stream, 12);
            place.journal.reclaim().unwrap();
            place.clock.advance(Duration::from_hours(24));
            store.timekeeper().keep();
        }
    });
    append(&stream, 1);
    check(&stream, 2 * 602);
}

/// The first four records are in objects, and the next four in the journal.
fn leave_objects(stream: &Stream) {
    for profile in [Profile::ObjectWalSyncObject, Profile::WalOnly] {
        stream.set_profile(profile).unwrap();
        append(stream, 2);
    }
}

#[test]
fn a_stream_that_was_once_in_objects_goes_back_too() {
    let both = |stream: &Stream| {
        leave_objects(stream);
        rounds(stream, 1);
    };
    let (_store, stream) = elected(both, |_, _, stream| rounds(stream, 2));
    append(&stream, 1);
    check(&stream, 12);
}

#[test]
fn replaced_logs_are_kept_until_the_object_store_is_back() {
    let both = |stream: &Stream| {
        leave_objects(stream);
        rounds(stream, 1);
    };
    let place = survivor(both, |_, _, stream| rounds(stream, 2));
    let refused = open_older(&place, None).err().unwrap().to_string();
    assert!(refused.contains("set objects.url"), "{refused}");
    let store = open_older(&place, Some(Arc::new(place.objects.clone()))).unwrap();
    check(&store.get(StreamId(1)).unwrap(), 10);
}

#[test]
fn a_stream_goes_back_while_another_engine_lacks_its_segment() {
    let place = survivor(
        |it| append(it, 2),
        |_, _, stream| {
            assert!(rewrite(stream).finish().unwrap());
            stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
            append(stream, 2);
            stream.set_profile(Profile::WalOnly).unwrap();
        },
    );
    drop(open_older(&place, Some(Arc::new(MemoryWal::default()))).unwrap());
    check(&place.open().get(StreamId(1)).unwrap(), 8);
}

#[test]
fn what_a_replaced_log_has_beyond_its_segment_is_left_out() {
    // The replica has one entry more than the leader sealed.
    let entries = Cell::new(3);
    let (_store, stream) = elected(
        |it| append(it, entries.replace(2)),
        |_, _, stream| assert!(rewrite(stream).finish().unwrap()),
    );
    check(&stream, 4);
    append(&stream, 1);
    check(&stream, 6);
}

#[test]
fn a_rewrite_whose_end_the_metadata_has_missed_is_taken_whole() {
    let is_replica = Cell::new(true);
    let both = |stream: &Stream| {
        append(stream, 2);
        stream.segments().open_segment().unwrap();
        append(stream, 2);
        let rewriting = rewrite(stream);
        if is_replica.replace(false) {
            assert!(rewriting.finish().unwrap());
        }
    };
    let place = survivor(both, |_, _, _| {});
    place.journal.reclaim().unwrap();
    let store = open_older(&place, None).unwrap();
    let stream = store.get(StreamId(1)).unwrap();
    check(&stream, 8);
    append(&stream, 1);
    check(&stream, 10);
}

#[test]
fn logs_that_do_not_fit_into_the_record_are_kept() {
    let both = |stream: &Stream| {
        for _ in 0..255 {
            append(stream, 1);
            stream.segments().open_segment().unwrap();
        }
        append(stream, 1);
    };
    let place = survivor(both, |_, _, stream| {
        let mut rewriting = stream.segments().rewrite_sealed(Offset(0)).unwrap().unwrap();
        rewriting.append(Epoch(1), Offset(0), &Entry { record_count: 510, ..entry(0) }).unwrap();
        assert!(rewriting.finish().unwrap());
        rounds(stream, 1);
    });
    drop(open_older(&place, None).unwrap());
    assert_eq!(place.open_and_report(false).1.unknown.len(), 256);
}

#[test]
fn records_behind_lost_ones_are_kept() {
    let (_store, stream) = elected(leave_objects, |_, _, stream| rounds(stream, 2));
    assert!(stream.read(Offset(0), 10).is_err(), "only the leader had them");
    stream.trim(Offset(4)).unwrap();
    append(&stream, 1);
    check(&stream, 10);
}

#[test]
fn records_before_lost_ones_are_kept_if_the_stream_went_on_in_objects() {
    let (_store, stream) = elected(
        |it| append(it, 2),
        |_, _, stream| {
            rounds(stream, 2);
            stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
            append(stream, 1);
        },
    );
    assert!(matches!(stream.read(Offset(2), 10), Ok(Read::Entries(_))));
    assert!(stream.read(Offset(4), 10).is_err(), "only the leader had them");
    stream.trim(Offset(8)).unwrap();
    check(&stream, 10);
}

#[test]
fn a_trim_that_could_be_undone_may_reach_past_the_replica() {
    let (_store, stream) = elected(
        |it| append(it, 2),
        |_, _, stream| {
            rounds(stream, 3);
            stream.trim_until(Offset(8), Some(i64::MAX)).unwrap();
        },
    );
    assert_eq!(stream.trim_offset(), Offset(8));
    append(&stream, 1);
    check(&stream, 10);
}
