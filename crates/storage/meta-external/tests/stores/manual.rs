//! The conformance suite moves time by hand, and a server has a clock of its own. So leases are granted for long here,
//! and revoked when the suite's clock says that they lapse. `checks::leases_lapse` tests the server's clock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_meta::conformance::ManualClock;
use thetis_meta::{
    Key, KeyRange, LeaseId, Leases, MetaError, MetaStore, Page, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};
use thetis_meta_external::ExternalStore;
use thetis_types::clock::Clock as _;

use crate::checks::{LONG, insist};

pub(crate) struct Manual {
    pub(crate) store: ExternalStore,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) leases: Mutex<Leases>,
}

impl Manual {
    fn now(&self) -> &ExternalStore {
        let mut leases = self.leases.lock();
        for lease in leases.lapsed(self.clock.monotonic()) {
            self.store.revoke_lease(lease).unwrap();
            leases.end(lease);
        }
        &self.store
    }
}

impl MetaStore for Manual {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.now().get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.now().range(range, limit)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.now().batch(writes)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.now().watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        let lease = self.now().grant_lease(if ttl.is_zero() { ttl } else { ttl.max(LONG) })?;
        self.leases.lock().begin(lease, ttl, self.clock.monotonic());
        Ok(lease)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        let _ = self.leases.lock().renew(lease, self.clock.monotonic());
        // A renewal has a short timeout.
        Ok(insist(|| self.now().renew_lease(lease)))
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.now().revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.now().sweep()
    }
}
