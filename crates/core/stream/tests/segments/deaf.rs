//! A metadata store that goes deaf at the next write of a stream's record: whether that was done
//! cannot be found out, since nothing is answered any more.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use thetis_meta::{
    Cause, Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Refusal, Renewal, Versioned, Watch,
    Write, WriteOutcome,
};

/// What the store does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Next {
    /// What is asked.
    Hears,
    /// The next write of a stream's record is done, and that is the last that is heard of it.
    DoesAndGoesDeaf,
    /// The next write of a stream's record is not done, and nothing after it.
    GoesDeaf,
    Deaf,
}

/// The store.
pub(crate) struct DeafMeta {
    inner: Arc<dyn MetaStore>,
    next: AtomicU8,
}

impl DeafMeta {
    pub(crate) fn new(inner: Arc<dyn MetaStore>) -> DeafMeta {
        DeafMeta { inner, next: AtomicU8::new(Next::Hears as u8) }
    }

    pub(crate) fn set(&self, next: Next) {
        self.next.store(next as u8, Ordering::Relaxed);
    }

    fn is(&self, next: Next) -> bool {
        self.next.load(Ordering::Relaxed) == next as u8
    }

    fn hear(&self) -> Result<(), MetaError> {
        match self.is(Next::Deaf) {
            true => Err(Refusal::Unavailable { cause: cause() }.into()),
            false => Ok(()),
        }
    }
}

fn cause() -> Cause {
    Arc::new(std::io::Error::other("deaf"))
}

impl MetaStore for DeafMeta {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.hear()?;
        self.inner.get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.hear()?;
        self.inner.range(range, limit)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.hear()?;
        let is_record = writes.iter().any(|write| write.key.is_under(&Key::of("stream")));
        if !is_record || self.is(Next::Hears) {
            return self.inner.batch(writes);
        }
        if self.is(Next::DoesAndGoesDeaf) {
            self.inner.batch(writes)?;
        }
        self.set(Next::Deaf);
        Err(MetaError::Unknown { cause: cause() })
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.inner.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.inner.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.inner.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.inner.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.inner.sweep()
    }
}
