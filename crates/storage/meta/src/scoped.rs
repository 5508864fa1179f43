//! A part of a store that looks like a whole one: its keys lie under a prefix, and its writes happen only while a
//! guard holds. So several owners share one store, none sees the keys of another, and one whose part was taken
//! over changes nothing any more. Leases are those of the whole store.

use std::sync::Arc;
use std::time::Duration;

use crate::write::{check_batch, check_key};
use crate::{
    Guard, Item, Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Refusal, Renewal, Versioned,
    Watch, Write, WriteOutcome,
};

/// The keys under a prefix as a store of their own.
pub struct ScopedStore {
    whole: Arc<dyn MetaStore>,
    prefix: Key,
    guard: Option<Guard>,
}

impl ScopedStore {
    /// The part of `whole` under `prefix`. With a `guard`, whose key is one of `whole`, every change is refused with
    /// [`Refusal::Fenced`] once it does not hold; it takes the place of those that writes bring along.
    #[must_use]
    pub fn new(whole: Arc<dyn MetaStore>, prefix: Key, guard: Option<Guard>) -> ScopedStore {
        ScopedStore { whole, prefix, guard }
    }

    /// `write` to this part as one of the whole store, so that it can share a batch with others.
    #[must_use]
    pub fn outside(&self, write: Write) -> Write {
        let outside = |key: &Key| self.prefix.clone().join(key);
        let own = write.guard.map(|guard| Guard { key: outside(&guard.key), ..guard });
        Write { key: outside(&write.key), guard: self.guard.clone().or(own), ..write }
    }
}

impl MetaStore for ScopedStore {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        check_key(key)?;
        self.whole.get(&self.prefix.clone().join(key))
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        keys.iter().try_for_each(check_key)?;
        let outside: Vec<Key> = keys.iter().map(|key| self.prefix.clone().join(key)).collect();
        self.whole.get_all(&outside)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        let page = self.whole.range(&range.clone().within(&self.prefix), limit)?;
        let inside = |key: Key| key.strip(&self.prefix).expect("a range under the prefix");
        let items = page.items.into_iter();
        let items: Vec<Item> = items.map(|item| Item { key: inside(item.key), ..item }).collect();
        let next = page.next.and(items.last().map(|last| range.clone().after(last.key.clone())));
        Ok(Page { items, next })
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        check_batch(&writes)?;
        let writes = writes.into_iter().map(|write| self.outside(write)).collect();
        let outcomes = self.whole.batch(writes)?;
        let is_fenced = |outcome: &&WriteOutcome| **outcome == WriteOutcome::Fenced;
        match outcomes.iter().filter(is_fenced).count() {
            fenced if fenced == 0 || self.guard.is_none() => Ok(outcomes),
            fenced if fenced == outcomes.len() => Err(Refusal::Fenced.into()),
            // An engine may let others write in the middle of a batch.
            _ => Err(MetaError::Unknown { cause: Arc::new(Refusal::Fenced) }),
        }
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.whole.watch(&self.prefix.clone().join(prefix))
    }

    crate::forward_reads_and_leases! {
        whole:
        grant_lease(ttl: Duration) -> LeaseId;
        renew_lease(lease: LeaseId) -> Renewal;
        revoke_lease(lease: LeaseId) -> ();
        sweep() -> u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{ManualClock, suite};
    use crate::{Condition, MemoryStore};

    #[test]
    fn a_part_conforms() {
        suite(&|clock| {
            let whole = MemoryStore::new(clock);
            let others = ["a", "part", "z"].map(|word| Write::put(Key::of(word), word));
            assert!(whole.batch(others.into()).unwrap().iter().all(|it| it.done().is_some()));
            Arc::new(ScopedStore::new(Arc::new(whole), Key::of("part"), None))
        });
    }

    #[test]
    fn who_was_taken_over_changes_nothing() {
        let whole: Arc<dyn MetaStore> =
            Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        let (owner, key) = (Key::of("owner"), Key::of("value"));
        let take = |who: &'static str| {
            let version = whole.write(Write::put(owner.clone(), who)).unwrap().done().unwrap();
            let guard = Guard { key: owner.clone(), version };
            ScopedStore::new(whole.clone(), Key::of("part"), Some(guard))
        };
        let first = take("first");
        assert!(first.write(Write::put(key.clone(), "1")).unwrap().done().is_some());
        let second = take("second");
        for write in [Write::put(key.clone(), "2"), Write::delete(key.clone())] {
            let refused = first.write(write.only_if(Condition::Any));
            assert!(matches!(refused, Err(MetaError::Refused(Refusal::Fenced))), "{refused:?}");
        }
        assert_eq!(second.get(&key).unwrap().unwrap().value, "1");
        assert!(second.write(Write::delete(key)).unwrap().done().is_some());
    }
}
