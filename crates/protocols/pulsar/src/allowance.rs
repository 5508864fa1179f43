//! Memory that clients keep for a long time, as shares of `clients.memory`. Nobody waits for it, since it may not come
//! back: without room a request is refused, or less is read ahead. The first and the last also count in the node's account
//! (`thetis_types::account`), where they need room, too.
//!
//! | allowance | for | share |
//! |---|---|---|
//! | clients | producers, consumers and watchers | a half |
//! | sending | entries that were read for consumers, and frames that wait for a socket | a half |
//! | subscriptions | durable subscriptions, which outlive the process and are counted by their cursors | the whole |

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use thetis_net::Clients;
use thetis_types::account::{self, Account, Purpose};

use crate::error::Refused;
use crate::wire::ServerError;

/// Bytes that a producer and a consumer count as, besides what their client says of them.
pub(crate) const PRODUCER_BYTES: usize = 1 << 10;
pub(crate) const CONSUMER_BYTES: usize = 1 << 10;

/// What a consumer takes more with points on the ring of keys, and with a subscription of its own.
pub(crate) const RING_BYTES: usize = 3 << 10;
pub(crate) const READER_BYTES: usize = 7 << 10;

/// The allowances of a node.
pub(crate) struct Allowances {
    pub(crate) clients: Allowance,
    pub(crate) sending: Allowance,
    pub(crate) subscription_bytes_max: usize,
}

impl Allowances {
    pub(crate) fn of(clients: &Clients) -> Allowances {
        let quarter = clients.memory.bytes_max() / 4;
        Allowances {
            clients: Allowance {
                account: clients.account.clone(),
                ..Allowance::new(2 * quarter, "producers, consumers and watchers")
            },
            sending: Allowance::new(2 * quarter, "what clients have not read yet"),
            subscription_bytes_max: 4 * quarter,
        }
    }
}

/// Counts bytes against a limit. Clones share it.
#[derive(Clone)]
pub(crate) struct Allowance {
    used: Arc<AtomicUsize>,
    bytes_max: usize,
    purpose: &'static str,
    /// Where [`Allowance::charge`] needs room, too.
    account: Account,
}

/// A part of an allowance, released when dropped.
pub(crate) struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
    in_account: account::Charge,
}

impl Allowance {
    pub(crate) fn new(bytes_max: usize, purpose: &'static str) -> Allowance {
        Allowance { used: Arc::default(), bytes_max, purpose, account: Account::default() }
    }

    /// Takes `bytes`, or refuses the request that needs them.
    pub(crate) fn charge(&self, bytes: usize) -> Result<Charge, Refused> {
        let mut charge = self.within(bytes, self.bytes_max).ok_or_else(|| self.refusal())?;
        let in_account = self.account.charge(Purpose::Endpoints, bytes);
        charge.in_account = in_account
            .map_err(|full| Refused::new(ServerError::TooManyRequests, full.to_string()))?;
        Ok(charge)
    }

    /// Takes `bytes` that the caller can do without, as long as most is left for others.
    pub(crate) fn spare(&self, bytes: usize) -> Option<Charge> {
        self.within(bytes, self.bytes_max / 4)
    }

    /// Takes `bytes` for a message that is about to be made. One that is larger than half of all counts as that much, so that
    /// it is sent some time.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Charge> {
        self.within(bytes.min(self.bytes_max / 2), self.bytes_max)
    }

    fn within(&self, bytes: usize, max: usize) -> Option<Charge> {
        let more = |used: usize| Some(used + bytes).filter(|sum| *sum <= max);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Charge { used: self.used.clone(), bytes, in_account: account::Charge::default() })
    }

    /// Counts bytes that are in memory already, also beyond the limit.
    pub(crate) fn add(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Undoes [`Allowance::add`].
    pub(crate) fn remove(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether half is used, so that connections should queue less.
    pub(crate) fn is_short(&self) -> bool {
        self.used.load(Ordering::Relaxed) >= self.bytes_max / 2
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.used.load(Ordering::Relaxed) >= self.bytes_max
    }

    pub(crate) fn refusal(&self) -> Refused {
        let message = format!(
            "the node's limit of {} bytes for {} is reached; try again later, or raise clients.memory",
            self.bytes_max, self.purpose
        );
        Refused::new(ServerError::TooManyRequests, message)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
