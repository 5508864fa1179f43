//! The memory of all groups and transactional ids of a node. What exists is always loaded; the limit stops only growth. It
//! stops new things first, so that the members of existing groups can still come and go. The limit is `kafka.coordinator_memory`,
//! or what the node's account has room for if that is less.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use thetis_types::account::{Account, Charge, Purpose};

/// What a request adds, in the order in which it is refused. Each may fill so many quarters of the memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Growth {
    TransactionalId = 2,
    /// A group, or an offset that a group does not have yet.
    Group = 3,
    /// Of what exists: members, assignments, metadata, the partitions of a transaction.
    Existing = 4,
}

/// The memory at one moment. The default has no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) used_bytes: usize,
    pub(crate) bytes_max: usize,
}

impl Default for Room {
    fn default() -> Room {
        Room { used_bytes: 0, bytes_max: usize::MAX }
    }
}

impl Room {
    pub(crate) fn has(self, growth: Growth, bytes: usize) -> bool {
        bytes == 0 || self.used_bytes + bytes <= self.bytes_max / 4 * growth as usize
    }
}

/// The sum of what the machines of a node estimate.
#[derive(Debug)]
pub(crate) struct CoordinatorMemory {
    bytes_max: usize,
    account: Account,
    charge: Mutex<Charge>,
    /// The quarters in use when the log last told of them.
    told: AtomicUsize,
}

impl CoordinatorMemory {
    pub(crate) fn new(bytes_max: usize, account: &Account) -> CoordinatorMemory {
        let charge = Mutex::new(account.count(Purpose::Groups, 0));
        CoordinatorMemory { bytes_max, account: account.clone(), charge, told: AtomicUsize::new(0) }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.charge.lock().bytes()
    }

    pub(super) fn room(&self) -> Room {
        let used_bytes = self.used_bytes();
        let in_account = used_bytes.saturating_add(self.account.free_bytes(Purpose::Groups));
        Room { used_bytes, bytes_max: self.bytes_max.min(in_account) }
    }

    /// A machine that had `before` bytes has `after`.
    pub(super) fn change(&self, before: usize, after: usize) {
        if before == after {
            return;
        }
        let mut charge = self.charge.lock();
        let bytes = charge.bytes() + after - before;
        charge.set(bytes);
        drop(charge);
        let Room { used_bytes, bytes_max } = self.room();
        // A little early, since growth ends just below each limit.
        let quarters = ((used_bytes + bytes_max / 16) / (bytes_max / 4).max(1)).min(4);
        self.told.fetch_min(quarters + 1, Ordering::Relaxed);
        if self.told.fetch_max(quarters, Ordering::Relaxed) < quarters && quarters >= 2 {
            tracing::warn!(
                used_bytes,
                bytes_max,
                "groups and transactions near a limit: new transactional ids are refused at half of it, new groups and \
                 offsets at three quarters, members at all of it; delete groups, or raise kafka.coordinator_memory or \
                 node.memory"
            );
        }
    }
}
