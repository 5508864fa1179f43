//! The metadata as the catalog hands it out. It reports a change of the records in `checksums` before the writer can
//! acknowledge it, which a watch would be too late for.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_meta::{
    Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};

use super::checksums::{KindSet, kinds};

/// Called with the kinds that have changed. It may block.
pub(crate) type Observer = Arc<OnceLock<Box<dyn Fn(KindSet) + Send + Sync>>>;

pub(super) struct ObservedStore {
    meta: Arc<dyn MetaStore>,
    prefixes: Vec<Key>,
    observer: Observer,
}

impl ObservedStore {
    pub(super) fn new(meta: Arc<dyn MetaStore>, observer: Observer) -> ObservedStore {
        ObservedStore { meta, prefixes: kinds().map(|(key, _)| key).into(), observer }
    }
}

impl MetaStore for ObservedStore {
    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let Some(observer) = self.observer.get() else { return self.meta.batch(writes) };
        let kind = |write: &Write| self.prefixes.iter().position(|it| write.key.is_under(it));
        let kinds = writes.iter().filter_map(kind).fold(0, |set, kind| set | 1 << kind);
        let outcomes = self.meta.batch(writes)?;
        if kinds != 0 {
            observer(kinds);
        }
        Ok(outcomes)
    }

    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.meta.get(key)
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        self.meta.get_all(keys)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.meta.range(range, limit)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.meta.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.meta.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.meta.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.meta.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.meta.sweep()
    }

    fn fault(&self) -> Option<thetis_types::Fault> {
        self.meta.fault()
    }

    fn backup_failure(&self) -> Option<String> {
        self.meta.backup_failure()
    }
}
