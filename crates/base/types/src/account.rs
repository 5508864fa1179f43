//! The memory that clients make a node keep, whatever their protocol: one account with one limit. Owns whether there is room;
//! the keeper of each thing estimates its size. Nobody waits for this memory, because it may never come back.
//!
//! Each [`Purpose`] but decoding and caches has a reserve, so that none can shut out another. The rest is shared. What outlives its clients gets only
//! three quarters of the shared part, so that clients can still work when nothing more can be created. An eighth is set aside
//! for connections, without which nobody could free anything.
//!
//! What exists already is [counted](Charge::set), also beyond the limit. Only new things are [checked](Account::check).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The reserve of each purpose is this fraction of the limit.
const RESERVE_DIVISOR: usize = 32;

crate::named_enum! {
    /// What memory is kept for.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum Purpose {
        /// The buffers of connections.
        #[default]
        Connections = "connections",
        /// Pulsar's producers, consumers and watchers.
        Endpoints = "endpoints",
        /// What partitions remember of producers to recognise repeats.
        Producers = "producers",
        /// Unacknowledged and delayed messages, and acknowledged ranges.
        Deliveries = "deliveries",
        /// Kafka's groups, offsets and transactional ids.
        Groups = "groups",
        /// Topics, their partitions and their settings.
        Topics = "topics",
        /// Durable subscriptions, text cursors, and the partitions of share groups.
        Subscriptions = "subscriptions",
        /// Pulsar's tenants, namespaces and policies.
        Policies = "policies",
        /// Records and schemas while they are decoded. That work can be repeated, so it needs no reserve.
        Decoding = "decoding",
        /// Indexes and records that were read, for later reads. They take what the others leave, and give way to them.
        Caches = "caches",
    }
    /// Its name in metrics and messages.
    pub fn name;
}

impl Purpose {
    fn remedy(self) -> &'static str {
        match self {
            Purpose::Connections => "close connections",
            Purpose::Endpoints => "close producers, consumers or watchers",
            Purpose::Producers => "reuse producers, wait until idle ones are forgotten",
            Purpose::Deliveries => "acknowledge the oldest messages",
            Purpose::Groups => "delete groups",
            Purpose::Topics => "delete topics",
            Purpose::Subscriptions => "delete subscriptions or cursors",
            Purpose::Policies => "delete tenants, namespaces or properties",
            Purpose::Decoding | Purpose::Caches => "try again",
        }
    }

    /// All that do not give way.
    fn firm() -> impl Iterator<Item = Purpose> {
        Purpose::ALL.into_iter().filter(|it| *it != Purpose::Caches)
    }

    fn outlives_clients(self) -> bool {
        matches!(self, Purpose::Topics | Purpose::Subscriptions | Purpose::Policies)
    }
}

/// The account has no room for something new.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the node's limit of {bytes_max} bytes for what clients make it keep leaves no room for more {}, and {} take most; {}, \
     or give the node more memory (node.memory)",
    purpose.name(), largest.name(), largest.remedy()
)]
pub struct Full {
    /// What was refused.
    pub purpose: Purpose,
    /// What takes the most memory.
    pub largest: Purpose,
    /// The limit of the whole account.
    pub bytes_max: usize,
}

/// The account. Clones share it. The default has no limit and counts nothing.
#[derive(Clone, Debug, Default)]
pub struct Account(Option<Arc<Sums>>);

#[derive(Debug)]
struct Sums {
    bytes_max: usize,
    /// By purpose.
    used_bytes: [AtomicUsize; Purpose::ALL.len()],
    refusals: [AtomicU64; Purpose::ALL.len()],
}

/// Bytes that count in an account until this is dropped.
#[derive(Debug, Default)]
pub struct Charge {
    account: Account,
    purpose: Purpose,
    bytes: usize,
}

impl Account {
    /// An account with this limit.
    #[must_use]
    pub fn new(bytes_max: usize) -> Account {
        let sums = Sums { bytes_max, used_bytes: Default::default(), refusals: Default::default() };
        Account(Some(Arc::new(sums)))
    }

    /// Its limit.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |sums| sums.bytes_max)
    }

    /// What is counted for a purpose.
    #[must_use]
    pub fn used_bytes(&self, purpose: Purpose) -> usize {
        self.0.as_ref().map_or(0, |sums| sums.used_bytes[purpose as usize].load(Ordering::Relaxed))
    }

    fn all_used_bytes(&self) -> usize {
        Purpose::ALL.map(|it| self.used_bytes(it)).iter().sum()
    }

    /// How often a purpose has found no room.
    #[must_use]
    pub fn refusals(&self, purpose: Purpose) -> u64 {
        self.0.as_ref().map_or(0, |sums| sums.refusals[purpose as usize].load(Ordering::Relaxed))
    }

    /// How much more a purpose can get at this moment.
    #[must_use]
    pub fn free_bytes(&self, purpose: Purpose) -> usize {
        let Some(sums) = &self.0 else { return usize::MAX };
        if purpose == Purpose::Caches {
            return sums.bytes_max.saturating_sub(self.all_used_bytes());
        }
        let reserve = sums.bytes_max / RESERVE_DIVISOR;
        let reserve_of = |purpose| if purpose == Purpose::Decoding { 0 } else { reserve };
        let shared = sums.bytes_max - Purpose::firm().map(reserve_of).sum::<usize>();
        let beyond_reserves = |outlives: bool| -> usize {
            let purposes = Purpose::firm().filter(|it| it.outlives_clients() == outlives);
            purposes.map(|it| self.used_bytes(it).saturating_sub(reserve_of(it))).sum()
        };
        let lasting_max = shared / 4 * 3;
        // More than that may have been loaded from disk, and its clients must be able to use it.
        let lasting = beyond_reserves(true).min(lasting_max);
        let set_aside = match purpose {
            Purpose::Connections => 0,
            _ => (reserve + shared / 8)
                .saturating_sub(self.used_bytes(Purpose::Connections).max(reserve)),
        };
        let mut free = shared.saturating_sub(lasting + beyond_reserves(false) + set_aside);
        if purpose.outlives_clients() {
            free = free.min(lasting_max - lasting);
        }
        free + reserve_of(purpose).saturating_sub(self.used_bytes(purpose))
    }

    /// Whether `bytes` more would fit. Takes nothing, so callers that ask at the same moment may pass the limit together.
    ///
    /// # Errors
    /// They would not.
    pub fn check(&self, purpose: Purpose, bytes: usize) -> Result<(), Full> {
        let Some(sums) = self.0.as_ref().filter(|_| bytes > self.free_bytes(purpose)) else {
            return Ok(());
        };
        sums.refusals[purpose as usize].fetch_add(1, Ordering::Relaxed);
        Err(self.refusal(purpose))
    }

    /// What a client is told if there is no room for a purpose.
    #[must_use]
    pub fn refusal(&self, purpose: Purpose) -> Full {
        let largest = Purpose::firm().max_by_key(|it| self.used_bytes(*it));
        Full { purpose, largest: largest.unwrap_or(purpose), bytes_max: self.bytes_max() }
    }

    /// Takes `bytes` for something new.
    ///
    /// # Errors
    /// They do not fit.
    pub fn charge(&self, purpose: Purpose, bytes: usize) -> Result<Charge, Full> {
        self.check(purpose, bytes).map(|()| self.count(purpose, bytes))
    }

    /// Counts `bytes` of something that exists, also beyond the limit.
    #[must_use]
    pub fn count(&self, purpose: Purpose, bytes: usize) -> Charge {
        let mut charge = Charge { account: self.clone(), purpose, bytes: 0 };
        charge.set(bytes);
        charge
    }
}

impl Charge {
    /// What it counts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts `bytes` instead, also beyond the limit.
    pub fn set(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if let Some(sums) = self.account.0.as_ref().filter(|_| change != 0) {
            sums.used_bytes[self.purpose as usize].fetch_add(change, Ordering::Relaxed);
        }
    }

    /// Whether `bytes` more would fit.
    ///
    /// # Errors
    /// They would not.
    pub fn check_more(&self, bytes: usize) -> Result<(), Full> {
        self.account.check(self.purpose, bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reserve is 100 bytes, and 2 400 are shared.
    const BYTES_MAX: usize = 3_200;

    fn fill(account: &Account, purpose: Purpose) -> Charge {
        let charge = account.charge(purpose, account.free_bytes(purpose)).unwrap();
        assert!(charge.check_more(1).is_err());
        charge
    }

    #[test]
    fn in_any_order_each_purpose_gets_its_reserve_and_all_stay_within_the_limit() {
        for first in 0..8 {
            let account = Account::new(BYTES_MAX);
            let [mut order @ .., _decoding, _caches] = Purpose::ALL;
            order.rotate_left(first);
            let bytes = order.map(|it| fill(&account, it)).map(|it| it.bytes());
            assert!(bytes.iter().all(|it| *it >= 100), "{bytes:?}");
            assert!(bytes[(8 - first) % 8] >= 100 + 300, "connections: {bytes:?}");
            assert_eq!(bytes.iter().sum::<usize>(), BYTES_MAX);
            assert_eq!(order.map(|it| account.used_bytes(it)), [0; 8], "all is given back");
            assert_eq!(order.map(|it| account.refusals(it)), [1; 8]);
        }
    }

    #[test]
    fn caches_take_what_is_left_and_shut_nobody_out() {
        let account = Account::new(BYTES_MAX);
        let free = account.free_bytes(Purpose::Groups);
        let _topics = account.count(Purpose::Topics, 50);
        let caches = account.count(Purpose::Caches, account.free_bytes(Purpose::Caches));
        assert_eq!((caches.bytes(), account.free_bytes(Purpose::Caches)), (BYTES_MAX - 50, 0));
        assert_eq!(account.free_bytes(Purpose::Groups), free);
        assert_eq!(account.refusal(Purpose::Groups).largest, Purpose::Topics);
    }

    #[test]
    fn what_was_loaded_beyond_the_limit_leaves_room_for_its_clients() {
        let account = Account::new(BYTES_MAX);
        let mut loaded = account.count(Purpose::Topics, 10 * BYTES_MAX);
        assert_eq!(account.free_bytes(Purpose::Connections), 100 + 600);
        let message = account.check(Purpose::Policies, 101).unwrap_err().to_string();
        for words in ["limit of 3200 bytes", "more policies", "delete topics", "node.memory"] {
            assert!(message.contains(words), "{message}");
        }
        loaded.set(1_000);
        assert_eq!(account.free_bytes(Purpose::Topics), 900);
    }
}
