//! Stops a store whose invariant is broken (docs/design/conventions.md). It then takes no appends, and trims, deletes and
//! reclaims nothing. Committed records can still be read.

use thetis_types::{BrokenInvariant, Fault, FaultCode};

use super::{Shared, Store};

impl Shared {
    /// See [`Store::check`].
    #[inline]
    pub(crate) fn check(&self, holds: Result<(), BrokenInvariant>) -> Result<(), BrokenInvariant> {
        holds.inspect_err(|broken| self.stop(broken))
    }

    #[cold]
    fn stop(&self, broken: &BrokenInvariant) {
        if self.broken.set(broken.clone()).is_ok() {
            tracing::error!(shard = %self.limits.shard, %broken, "the streams of a shard stop");
        }
    }

    #[inline]
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.get().is_some()
    }
}

impl Store {
    /// Takes the result of [`invariant!`](thetis_types::invariant!), and stops this store if the invariant is broken.
    ///
    /// # Errors
    /// It is broken. The caller MUST NOT do what the invariant guards.
    pub fn check(&self, holds: Result<(), BrokenInvariant>) -> Result<(), BrokenInvariant> {
        self.shared.check(holds)
    }

    /// The invariant that has stopped this store.
    #[must_use]
    pub fn broken(&self) -> Option<&BrokenInvariant> {
        self.shared.broken.get()
    }

    pub(super) fn broken_fault(&self) -> Option<Fault> {
        let shard = self.limits().shard;
        let what = format!("{shard} accepts and deletes no records: {}", self.broken()?);
        Some(Fault::new(FaultCode::StorageStopped, shard, what))
    }
}
