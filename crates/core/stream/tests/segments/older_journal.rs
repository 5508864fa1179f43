//! A forced election chooses a replica that has missed rewrites. It keeps every record that it has.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::rewritten::rewrite;
use super::*;

/// Two replicas get `both`, and the leader also `later`. Returns the store of the other one after its election.
fn elected(both: impl Fn(&Stream), later: impl FnOnce(&Place, &Store, &Stream)) -> (Store, Stream) {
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

    let engines = Engines::new(Arc::new(stale.journal), Some(Arc::new(leader.objects)));
    let entropy = Arc::new(SeededEntropy::new(1));
    let store =
        Store::open_unloaded(engines, leader.meta, leader.clock, entropy, Limits::default())
            .unwrap();
    store.accept_older_journal().unwrap();
    store.load().unwrap();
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
            store.keep_calendar();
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
