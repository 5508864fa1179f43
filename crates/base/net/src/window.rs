//! How many requests of one connection may wait for their responses.
//!
//! An object store takes some hundred milliseconds to commit, and many clients send a request for each small batch. A limit
//! by count would be a limit on their rate. So a connection always gets a few requests, and further ones by their bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use thetis_types::account::{Account, Charge, Purpose};
use tokio::sync::Notify;

/// Bytes of the further requests of one connection.
const BYTES_MAX: usize = 32 << 20;

/// Bytes that a waiting request takes besides its own.
const OVERHEAD_BYTES: usize = 1 << 10;

/// No window holds more requests. A queue of this capacity never fills.
pub const REQUESTS_MAX: usize = 2 * BYTES_MAX / OVERHEAD_BYTES;

/// Further requests wait while connections take this fraction of the node's account.
const USED_DIVISOR: usize = 4;

/// They also leave this fraction free, for new connections.
const FREE_DIVISOR: usize = 8;

/// The requests in flight on one connection. One task admits them.
#[derive(Debug)]
pub struct Window {
    assured_requests: usize,
    account: Account,
    used: Arc<Used>,
}

#[derive(Debug, Default)]
struct Used {
    assured_requests: AtomicUsize,
    further_bytes: AtomicUsize,
    freed: Notify,
}

/// The place of one request, until it is dropped.
#[derive(Debug)]
pub struct Slot {
    used: Arc<Used>,
    /// Only of a further request.
    charge: Option<(usize, Charge)>,
}

impl Window {
    /// A window that takes `assured_requests` whatever their size, and further ones while `account` has room.
    #[must_use]
    pub fn new(assured_requests: usize, account: &Account) -> Window {
        Window { assured_requests, account: account.clone(), used: Arc::default() }
    }

    /// A place for a request of `bytes`, if there is one now.
    #[must_use]
    pub fn try_admit(&self, bytes: usize) -> Option<Slot> {
        let Window { assured_requests, account, used } = self;
        if used.assured_requests.load(Ordering::Acquire) < *assured_requests {
            used.assured_requests.fetch_add(1, Ordering::AcqRel);
            return Some(Slot { used: Arc::clone(used), charge: None });
        }
        let bytes = bytes + OVERHEAD_BYTES;
        let fits = used.further_bytes.load(Ordering::Acquire) + bytes <= BYTES_MAX
            && account.used_bytes(Purpose::Connections) + bytes
                <= account.bytes_max() / USED_DIVISOR
            && account.free_bytes(Purpose::Connections)
                >= account.bytes_max() / FREE_DIVISOR + bytes;
        fits.then(|| {
            used.further_bytes.fetch_add(bytes, Ordering::AcqRel);
            let charge = Some((bytes, account.count(Purpose::Connections, bytes)));
            Slot { used: Arc::clone(used), charge }
        })
    }

    /// Waits for a place, and only for this connection's own responses. Cancel safe.
    pub async fn admit(&self, bytes: usize) -> Slot {
        loop {
            if let Some(slot) = self.try_admit(bytes) {
                return slot;
            }
            self.used.freed.notified().await;
        }
    }
}

impl Slot {
    /// Whether the request's bytes are counted in the node's account.
    #[must_use]
    pub fn is_charged(&self) -> bool {
        self.charge.is_some()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        match self.charge.take() {
            Some((bytes, _)) => self.used.further_bytes.fetch_sub(bytes, Ordering::AcqRel),
            None => self.used.assured_requests.fetch_sub(1, Ordering::AcqRel),
        };
        self.used.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(window: &Window, bytes: usize) -> Vec<Slot> {
        std::iter::from_fn(|| window.try_admit(bytes)).collect()
    }

    #[test]
    fn further_requests_are_limited_by_their_bytes() {
        let window = Window::new(2, &Account::default());
        assert_eq!(fill(&window, 1 << 10).len(), 2 + 16_384);
        assert_eq!(fill(&window, 1 << 20).len(), 2 + 31);
        assert_eq!(fill(&window, BYTES_MAX).len(), 2);
    }

    #[test]
    fn connections_share_a_quarter_of_the_account_and_keep_their_assured_requests() {
        let account = Account::new(4 << 20);
        let first = fill(&Window::new(2, &account), 0);
        assert_eq!(first.len(), 2 + 1_024);
        assert_eq!(fill(&Window::new(2, &account), 0).len(), 2);
        drop(first);
        assert_eq!(account.used_bytes(Purpose::Connections), 0);
    }
}
