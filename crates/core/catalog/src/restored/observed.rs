//! The metadata as the catalog hands it out. It reports a change of the records in `checksums` before the writer can
//! acknowledge it, which a watch would be too late for.

use std::sync::{Arc, OnceLock};

use thetis_meta::{Key, MetaError, MetaStore, Write, WriteOutcome};

use super::checksums::{KindSet, kinds};

/// Called with the kinds that have changed. It may block.
pub(crate) type KindObserver = Arc<OnceLock<Box<dyn Fn(KindSet) + Send + Sync>>>;

pub(super) struct ObservedStore {
    meta: Arc<dyn MetaStore>,
    prefixes: Vec<Key>,
    observer: KindObserver,
}

impl ObservedStore {
    pub(super) fn new(meta: Arc<dyn MetaStore>, observer: KindObserver) -> ObservedStore {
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

    thetis_meta::forward_reads_and_leases!(meta);

    fn fault(&self) -> Option<thetis_types::Fault> {
        self.meta.fault()
    }

    fn backup_failure(&self) -> Option<String> {
        self.meta.backup_failure()
    }
}
