//! A feed over a store whose notifications the test delivers, loses or holds back.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use super::*;
use crate::conformance::ManualClock;
use crate::{KeyRange, LeaseId, MemoryStore, Page, Refusal, Renewal, Watches, Write, WriteOutcome};
use crate::{WATCH_KEYS_MAX, write_all};

const KEYS: u64 = 10_000;

struct Store {
    values: MemoryStore,
    watches: Watches,
    /// Calls that read, and the keys that they have returned.
    reads: Mutex<(usize, usize)>,
    is_down: Mutex<bool>,
}

impl Store {
    fn count(&self, keys: usize) -> Result<(), MetaError> {
        if *self.is_down.lock() {
            return Err(Refusal::Unavailable { cause: Arc::new(io::Error::other("down")) }.into());
        }
        let mut reads = self.reads.lock();
        *reads = (reads.0 + 1, reads.1 + keys);
        Ok(())
    }
}

impl MetaStore for Store {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.count(1)?;
        self.values.get(key)
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        self.count(keys.len())?;
        self.values.get_all(keys)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        let page = self.values.range(range, limit)?;
        self.count(page.items.len())?;
        Ok(page)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let keys: Vec<Key> = writes.iter().map(|write| write.key.clone()).collect();
        let outcomes = self.values.batch(writes);
        self.watches.changed(keys.iter());
        outcomes
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.watches.add(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.values.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.values.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.values.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.values.sweep()
    }
}

/// A copy that has read [`KEYS`] keys.
struct Follower {
    store: Arc<Store>,
    feed: Feed,
    copy: Mutex<BTreeMap<Key, Bytes>>,
}

fn key(number: u64) -> Key {
    Key::of("test").number(number)
}

impl Follower {
    fn new(watches: Watches) -> Follower {
        let values = MemoryStore::new(Arc::new(ManualClock::default()));
        write_all(&values, (0..KEYS).map(|it| Write::put(key(it), "old")).collect()).unwrap();
        let (reads, is_down) = Default::default();
        let store = Arc::new(Store { values, watches, reads, is_down });
        let feed = Feed::new(store.clone(), Key::of("test"));
        let follower = Follower { store, feed, copy: Mutex::default() };
        assert_eq!(follower.read().unwrap(), (10, 10_000));
        follower
    }

    fn known(&self) -> Vec<Key> {
        self.copy.lock().keys().cloned().collect()
    }

    fn apply(&self, key: &Key, stored: Option<Versioned>) {
        match stored {
            Some(stored) => self.copy.lock().insert(key.clone(), stored.value),
            None => self.copy.lock().remove(key),
        };
    }

    /// Returns the calls and the keys that it took.
    fn read(&self) -> Result<(usize, usize), MetaError> {
        let apply = |key: &Key, stored| -> Result<(), MetaError> {
            self.apply(key, stored);
            Ok(())
        };
        self.feed.read(|| self.known(), apply)?;
        Ok(std::mem::take(&mut *self.store.reads.lock()))
    }

    fn catch_up(&self) -> (usize, usize) {
        let apply = |key: &Key, stored| -> Result<(), MetaError> {
            self.apply(key, stored);
            Ok(())
        };
        self.feed.catch_up(|| self.known(), apply).unwrap();
        std::mem::take(&mut *self.store.reads.lock())
    }

    fn has_the_changes(&self) -> bool {
        let copy = self.copy.lock();
        copy[&key(1)] == "new" && !copy.contains_key(&key(2))
    }
}

fn change(store: &dyn MetaStore) {
    write_all(store, vec![Write::put(key(1), "new"), Write::delete(key(2))]).unwrap();
}

#[test]
fn only_changed_keys_are_read_and_many_at_once() {
    let follower = Follower::new(Watches::default());
    assert_eq!(follower.read().unwrap(), (0, 0));
    change(&*follower.store);
    follower.feed.wait(Duration::MAX);
    assert_eq!(follower.read().unwrap(), (1, 2));
    assert!(follower.has_the_changes());

    let scattered = (0..1_024).map(|it| Write::put(key(9 * it), "moved")).collect();
    write_all(&*follower.store, scattered).unwrap();
    assert_eq!(follower.read().unwrap(), (2, 1_024));
    assert_eq!(follower.copy.lock().values().filter(|it| *it == "moved").count(), 1_024);
}

#[test]
fn a_failure_costs_no_read_of_all_keys_and_loses_no_change() {
    let follower = Follower::new(Watches::default());
    change(&*follower.store);
    *follower.store.is_down.lock() = true;
    assert!(follower.read().is_err());
    *follower.store.is_down.lock() = false;
    let refuse = |_: &Key, _| Err(MetaError::from(Refusal::EmptyPage));
    assert!(follower.feed.read(|| follower.known(), refuse).is_err());
    assert_eq!(follower.read().unwrap(), (2, 4));
    assert!(follower.has_the_changes());
}

#[test]
fn after_missed_notifications_all_keys_are_read_until_that_succeeds() {
    let follower = Follower::new(Watches::default());
    change(&follower.store.values);
    follower.store.watches.wake_all(Wake::Changed);
    *follower.store.is_down.lock() = true;
    assert!(follower.read().is_err());
    *follower.store.is_down.lock() = false;
    assert_eq!(follower.read().unwrap(), (10, 9_999));
    assert!(follower.has_the_changes());
    assert_eq!(follower.read().unwrap(), (0, 0));
}

#[test]
fn more_changes_than_a_watch_remembers_are_not_lost() {
    let follower = Follower::new(Watches::default());
    change(&*follower.store);
    let others: Vec<Key> = (0..WATCH_KEYS_MAX as u64).map(|it| key(KEYS + it)).collect();
    follower.store.watches.changed(others.iter());
    assert_eq!(follower.read().unwrap(), (10, 9_999));
    assert!(follower.has_the_changes());
}

#[test]
fn catching_up_trusts_only_a_watch_that_keeps_up_with_reads() {
    let lagging = Follower::new(Watches::default());
    change(&lagging.store.values);
    assert_eq!(lagging.catch_up(), (10, 9_999));
    assert!(lagging.has_the_changes());

    let current = Follower::new(Watches::keeping_up_with_reads());
    change(&*current.store);
    assert_eq!(current.catch_up(), (2, 3));
    assert!(current.has_the_changes());
}
