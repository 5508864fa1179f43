//! Keeps a store whose metadata is from a backup from deleting records by itself, until an operator confirms the restore
//! (docs/design/ownership.md#until-the-restore-is-confirmed). Owns the record of that state. The catalog reports it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use thetis_meta::{Key, MetaError, MetaStore, Write, keyspace, write_all};

/// Whether a store waits for its restore to be confirmed.
pub struct RestoreHold {
    meta: Arc<dyn MetaStore>,
    is_active: AtomicBool,
    has_refused: AtomicBool,
    pub(crate) unknown_logs: AtomicUsize,
}

impl RestoreHold {
    /// The key of its record, within a shard. Deleting the record confirms the restore.
    #[must_use]
    pub fn key() -> Key {
        keyspace::RESTORE_HOLD.key()
    }

    pub(crate) fn load(meta: Arc<dyn MetaStore>) -> Result<RestoreHold, MetaError> {
        let is_active = meta.get(&RestoreHold::key())?.is_some().into();
        Ok(RestoreHold { meta, is_active, has_refused: false.into(), unknown_logs: 0.into() })
    }

    /// Begins the hold, durably.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn begin(&self) -> Result<(), MetaError> {
        self.is_active.store(true, Ordering::Relaxed);
        write_all(&*self.meta, vec![Write::put(RestoreHold::key(), "")])
    }

    /// Ends the hold if its record was deleted, and returns whether it has ended in this call.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn end_if_confirmed(&self) -> Result<bool, MetaError> {
        let is_confirmed = self.is_active() && self.meta.get(&RestoreHold::key())?.is_none();
        Ok(is_confirmed && self.is_active.swap(false, Ordering::Relaxed))
    }

    /// Whether the restore is still to be confirmed.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Ask this when a setting or a deadline in the metadata has made records due for deletion. It may be out of date.
    #[must_use]
    pub fn allows_deletion(&self) -> bool {
        let is_active = self.is_active();
        self.has_refused.fetch_or(is_active, Ordering::Relaxed);
        !is_active
    }

    /// Whether a deletion waits for the confirmation.
    #[must_use]
    pub fn is_deletion_waiting(&self) -> bool {
        self.is_active() && self.has_refused.load(Ordering::Relaxed)
    }

    /// How many logs belong to no stream, once all streams are loaded.
    #[must_use]
    pub fn unknown_logs(&self) -> usize {
        self.unknown_logs.load(Ordering::Relaxed)
    }
}
