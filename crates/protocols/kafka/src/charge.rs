//! What the requests of one connection hold of the node's memory until they are answered. Owns no estimate of a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use thetis_net::Clients;
use thetis_net::memory::{Held, USUAL_REQUEST_BYTES_MAX};
use thetis_types::account::{self, Purpose};

/// Bytes of decoded requests that a connection may always have.
const FREE_BYTES: usize = 32 << 10;

/// Bytes that it may have while the node's account has room for them, so that usual requests never wait.
const USUAL_BYTES: usize = 256 << 10;

/// The sum of a connection's charges.
#[derive(Debug, Default)]
pub(crate) struct Load {
    bytes: AtomicUsize,
    /// Charges that hold some of the node's budget.
    holding: AtomicUsize,
}

/// The memory of one request, given back when dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    load: Arc<Load>,
    bytes: usize,
    held: Option<Held>,
    in_account: account::Charge,
}

impl Load {
    /// Room for a decoded request, if there is some at once.
    pub(crate) fn try_charge(self: &Arc<Self>, clients: &Clients, bytes: usize) -> Option<Charge> {
        let Clients { memory, account, .. } = clients;
        let sum = self.bytes.load(Ordering::Relaxed) + bytes;
        if sum <= FREE_BYTES {
            return Some(self.charge(bytes, None));
        }
        if sum > USUAL_BYTES || account.free_bytes(Purpose::Connections) < bytes {
            return Some(self.charge(bytes, Some(memory.try_decoded(bytes)?)));
        }
        let mut charge = self.charge(bytes, None);
        charge.in_account = account.count(Purpose::Connections, bytes);
        Some(charge)
    }

    /// Counts `bytes` of a decoded request, and what is held for it or for its frame.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize, held: Option<Held>) -> Charge {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.holding.fetch_add(held.is_some().into(), Ordering::Relaxed);
        Charge { load: Arc::clone(self), bytes, held, in_account: account::Charge::default() }
    }

    /// Whether the work on its requests is too long for a thread that serves others.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > USUAL_REQUEST_BYTES_MAX
    }

    pub(crate) fn holds_memory(&self) -> bool {
        self.holding.load(Ordering::Relaxed) > 0
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.load.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.load.holding.fetch_sub(self.held.is_some().into(), Ordering::Relaxed);
    }
}

/// The charge of the request that a connection is working on. A request that waits for as long as its client likes
/// releases it first, and has what it keeps counted elsewhere. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Current(Arc<Mutex<Option<Charge>>>);

impl Current {
    pub(crate) fn set(&self, charge: Option<Charge>) {
        *self.0.lock() = charge;
    }

    pub(crate) fn release(&self) {
        self.set(None);
    }
}
