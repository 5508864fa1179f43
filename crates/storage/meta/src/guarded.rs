//! A guard for all writes of a thread, for work that writes through many owners of metadata. To those, a guard that is lost
//! looks like a store that fails in the middle of their work.

use std::cell::RefCell;
use std::sync::Arc;

use thetis_types::Fault;

use crate::{Guard, MetaError, MetaStore, Refusal, Write, WriteOutcome};

thread_local!(static GUARD: RefCell<Option<Guard>> = const { RefCell::new(None) });

/// Puts the outer guard back, also after a panic.
struct Restore(Option<Guard>);

impl Drop for Restore {
    fn drop(&mut self) {
        GUARD.set(self.0.take());
    }
}

impl Guard {
    /// Guards the writes that `work` makes on this thread through a [`GuardedStore`], unless they have a guard of their own.
    pub fn over<T>(self, work: impl FnOnce() -> T) -> T {
        let _outer = Restore(GUARD.replace(Some(self)));
        work()
    }
}

/// A store that obeys [`Guard::over`]. Once that guard is lost, it refuses with [`Refusal::Fenced`].
pub struct GuardedStore {
    inner: Arc<dyn MetaStore>,
}

impl GuardedStore {
    /// Wraps `inner`.
    #[must_use]
    pub fn new(inner: Arc<dyn MetaStore>) -> GuardedStore {
        GuardedStore { inner }
    }
}

impl MetaStore for GuardedStore {
    fn batch(&self, mut writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let Ok(Some(guard)) = GUARD.try_with(|it| it.borrow().clone()) else {
            return self.inner.batch(writes);
        };
        let has_ours = Vec::from_iter(writes.iter().map(|it| it.guard.is_none()));
        for write in &mut writes {
            write.guard.get_or_insert_with(|| guard.clone());
        }
        let outcomes = self.inner.batch(writes)?;
        let is_lost =
            |(it, has_ours): (&WriteOutcome, bool)| has_ours && *it == WriteOutcome::Fenced;
        if !outcomes.iter().zip(has_ours).any(is_lost) {
            return Ok(outcomes);
        }
        match outcomes.iter().any(|it| it.done().is_some()) {
            true => Err(MetaError::Unknown { cause: Arc::new(Refusal::Fenced) }),
            false => Err(Refusal::Fenced.into()),
        }
    }

    fn fault(&self) -> Option<Fault> {
        self.inner.fault()
    }

    fn backup_failure(&self) -> Option<String> {
        self.inner.backup_failure()
    }

    crate::forward_reads_and_leases!(inner);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::ManualClock;
    use crate::{Key, MemoryStore};

    #[test]
    fn a_lost_guard_stops_only_the_writes_that_it_covers() {
        let store = GuardedStore::new(Arc::new(MemoryStore::new(Arc::new(ManualClock::default()))));
        let put = |word| Write::put(Key::of(word), "");
        let take = |word| Guard {
            key: Key::of(word),
            version: store.write(put(word)).unwrap().done().unwrap(),
        };
        let (lost, _, held) = (take("turn"), take("turn"), take("shard"));
        lost.over(|| {
            assert!(matches!(store.write(put("a")), Err(MetaError::Refused(Refusal::Fenced))));
            let own = put("b").guarded_by(held);
            assert!(store.write(own.clone()).unwrap().done().is_some());
            assert!(matches!(store.batch(vec![own, put("a")]), Err(MetaError::Unknown { .. })));
            std::thread::scope(|it| drop(it.spawn(|| take("other thread"))));
        });
        assert!(store.get(&Key::of("a")).unwrap().is_none());
        take("afterwards");
    }
}
