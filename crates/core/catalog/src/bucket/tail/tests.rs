//! The series in a bucket whose deleted keys fill the pages of a listing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use thetis_meta::{Key, MemoryStore, MetaStore, Write};
use thetis_types::clock::ManualClock;
use thetis_types::sync::Mutex;

use super::*;
use crate::bucket::backup::Backup;
use crate::bucket::fence::{self, Fence};
use crate::bucket::series::{Saved, Scope};

/// The deleted objects of an old series: 100 pages.
const DELETED: u64 = 100_000;
/// Listings that finding the end of such a series may take.
const SEARCH_LISTINGS_MAX: u64 = 20;

#[derive(Default)]
struct Versioned {
    /// `None` for a deleted key.
    keys: Mutex<BTreeMap<ObjectKey, Option<Bytes>>>,
    listings: AtomicU64,
}

impl Versioned {
    /// Has the series of a generation grow to `newest`, and returns the objects that are kept.
    fn grow(&self, generation: u32, newest: u64) -> Vec<BackupName> {
        let oldest = newest.saturating_sub(2 * FULL_EVERY);
        let name = |number| BackupName { generation, number };
        let objects = (0..=newest).map(|it| (name(it).key(), (it >= oldest).then(Bytes::new)));
        self.keys.lock().extend(objects);
        (oldest..=newest).map(name).collect()
    }

    fn take_listings(&self) -> u64 {
        self.listings.swap(0, Ordering::Relaxed)
    }

    /// One page, and the last key that has a place in it.
    fn page(&self, after: Option<&ObjectKey>) -> (Page, Option<ObjectKey>) {
        self.listings.fetch_add(1, Ordering::Relaxed);
        let keys = self.keys.lock();
        let later = keys.range(after.cloned().unwrap_or_else(prefix)..);
        let mut later = later.filter(|(key, _)| Some(*key) != after && key.is_under(&prefix()));
        let places = Vec::from_iter(later.by_ref().take(PAGE_KEYS_MAX));
        let objects = places.iter().filter_map(|(key, bytes)| Some(info(key, bytes.as_ref()?)));
        let page = Page { objects: objects.collect(), is_cut: later.next().is_some() };
        (page, places.last().map(|(key, _)| ObjectKey::clone(key)))
    }
}

fn info(key: &ObjectKey, bytes: &Bytes) -> ObjectInfo {
    ObjectInfo { key: key.clone(), size: bytes.len() as u64, created_ms: 0 }
}

impl ObjectStore for Versioned {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let mut keys = self.keys.lock();
        if keys.get(key).is_some_and(Option::is_some) {
            return Err(ObjectError::Exists { key: key.clone() });
        }
        keys.insert(key.clone(), Some(parts.concat().into()));
        Ok(())
    }

    /// Backups are read whole.
    fn read(&self, key: &ObjectKey, _range: Range<u64>) -> Result<Bytes, ObjectError> {
        let bytes = self.keys.lock().get(key).cloned().flatten();
        bytes.ok_or_else(|| ObjectError::Missing { key: key.clone() })
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        Ok(self.keys.lock().get(key).and_then(|bytes| Some(info(key, bytes.as_ref()?))))
    }

    fn list(
        &self,
        _prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        _keys_max: usize,
    ) -> Result<Page, ObjectError> {
        let (mut page, mut last) = self.page(after);
        while page.objects.is_empty() && page.is_cut {
            (page, last) = self.page(last.as_ref());
        }
        Ok(page)
    }

    fn peek(&self, _prefix: &ObjectKey, after: Option<&ObjectKey>) -> Result<Page, ObjectError> {
        Ok(self.page(after).0)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.keys.lock().insert(key.clone(), None);
        Ok(())
    }
}

#[test]
fn the_end_is_searched_once_and_then_costs_one_request() {
    let bucket = Versioned::default();
    let mut running = SeriesTail::default();
    for (generation, newest) in [(0, 70), (0, 1_000), (0, 1_100), (0, DELETED), (1, 5_000)] {
        let kept = bucket.grow(generation, newest);
        for tail in [&mut running, &mut SeriesTail::default()] {
            assert_eq!(tail.list(&bucket).unwrap(), kept);
            assert!(bucket.take_listings() <= SEARCH_LISTINGS_MAX, "{generation}, {newest}");
            assert_eq!(tail.list(&bucket).unwrap(), kept);
            assert_eq!(bucket.take_listings(), 1);
        }
    }
}

/// A paused writer creates a number that was deleted. Whoever took it for the newest would write where no recovery reads.
#[test]
fn a_late_object_is_not_the_newest() {
    let bucket = Versioned::default();
    let mut paused = SeriesTail::default();
    bucket.grow(0, 2_000);
    paused.list(&bucket).unwrap();
    let kept = bucket.grow(0, 9_000);
    bucket.create(&BackupName { generation: 0, number: 2_001 }.key(), &[]).unwrap();
    assert_eq!(paused.list(&bucket).unwrap(), kept);
}

#[test]
fn the_generation_before_a_deleted_one_is_found_again() {
    let bucket = Versioned::default();
    let mut tail = SeriesTail::default();
    let kept = bucket.grow(0, 2_000);
    bucket.grow(1, 2_000);
    for name in tail.list(&bucket).unwrap() {
        bucket.delete(&name.key()).unwrap();
    }
    assert_eq!(tail.list(&bucket).unwrap(), kept);
}

#[test]
fn objects_that_could_not_be_deleted_are_all_listed() {
    let bucket = Versioned::default();
    let names = Vec::from_iter((0..2_500).map(|number| BackupName { generation: 0, number }));
    names.iter().for_each(|name| bucket.create(&name.key(), &[]).unwrap());
    assert_eq!(SeriesTail::default().list(&bucket).unwrap(), names);
}

#[test]
fn neither_a_writer_nor_a_restore_pages_through_an_old_series() {
    let bucket = Arc::new(Versioned::default());
    bucket.grow(0, DELETED);
    let clock = Arc::new(ManualClock::default());
    let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new(clock.clone()));
    let fence = Fence::new(bucket.clone(), &meta, clock, 1, Box::new(|| Ok(())));
    let guarded = fence.guard(bucket.clone());
    let node = Backup::start(meta, guarded.clone(), Scope::Node).unwrap();
    let records = node.gate(bucket.clone(), std::sync::Weak::new());
    let change = |number: u64| {
        node.write(Write::put(Key::of("access").number(number), "")).unwrap().done().unwrap();
        records.create(&ObjectKey::new(format!("log/{number}")).unwrap(), &[]).unwrap();
    };
    let changes = 2 * FULL_EVERY;
    (0..changes).for_each(change);
    assert!(bucket.take_listings() <= SEARCH_LISTINGS_MAX + changes);
    let kept =
        bucket.keys.lock().iter().filter(|it| it.0.is_under(&prefix())).flat_map(|it| it.1).count();
    assert!(kept as u64 <= 2 * FULL_EVERY + 1, "{kept} objects are kept");

    let saved = Saved::read(&*bucket).unwrap();
    assert_eq!((saved.records.len() as u64, saved.flawed), (changes, Vec::new()));
    assert!(fence::raise(&*bucket, saved.newest.unwrap(), "a").unwrap());
    assert!(bucket.take_listings() <= SEARCH_LISTINGS_MAX);
    SeriesTail::default().list(&*guarded).unwrap();
    assert!(fence.is_raised());
}
