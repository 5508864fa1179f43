//! The metadata of a deleted stream goes while the store is open, but not before the stream's logs.

use std::time::Duration;

use thetis_meta::{Key, KeyRange};
use thetis_types::AttemptId;

use super::*;

/// The records of streams and of their rewrites after two rounds of maintenance.
fn records_left(place: &Place, store: &Store) -> [usize; 2] {
    for _ in 0..2 {
        store.reclaim().unwrap();
        store.remove_tombstones().unwrap();
        place.clock.advance(Duration::from_secs(60));
    }
    let page = |word| store.meta().range(&KeyRange::under(Key::of(word)), 9).unwrap();
    ["stream", "rewritten"].map(|word| page(word).items.len())
}

#[test]
fn a_tombstone_waits_for_current_and_replaced_logs() {
    for is_rewritten in [false, true] {
        let place = Place::new();
        let store = place.open();
        let [gone, live] = [(); 2].map(|()| create(&store, Durability::Disk));
        append(&gone, 2);
        append(&live, 2);
        assert!(rewritten::rewrite(&live).finish().unwrap());
        assert!(!is_rewritten || rewritten::rewrite(&gone).finish().unwrap());
        store.abandon(&[gone.id()]);
        store.delete_abandoned();
        // This engine frees a log at once. The entry stands for a file that is not reclaimed yet.
        let log = place.journal.log(LogId(gone.id().0), gone.id());
        let (epoch, version, attempt) = (Epoch(0), HeadVersion(1), AttemptId::NONE);
        let (base_offset, entry) = (Offset(0), &entry(0));
        log.append(&[thetis_wal::Append { epoch, version, base_offset, attempt, entry }]).unwrap();
        assert_eq!(records_left(&place, &store), [2, 1 + usize::from(is_rewritten)]);
        log.discard();
        assert_eq!(records_left(&place, &store), [1, 1]);
    }
}

#[test]
fn a_tombstone_waits_for_a_missing_engine() {
    let place = Place::new();
    let store = place.open();
    let stream = create(&store, Durability::Disk);
    stream.set_profile(Profile::ObjectWalSyncObject).unwrap();
    append(&stream, 1);
    drop(store);
    let store = place.open_with(false);
    store.delete(stream.id()).unwrap();
    assert_eq!(records_left(&place, &store), [1, 0]);
    drop(store);
    let (store, report) = place.open_and_report(true);
    assert_eq!((report.deleting, records_left(&place, &store)), (1, [0, 0]));
}
