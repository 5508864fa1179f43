//! A leader's view of its followers: how many are in sync, how many have a change, and whether a quorum still accepts
//! this node as the leader.

use std::time::Duration;

use crate::change_order::{Link, Order};
use crate::disk::ReplicatedDisk;
use crate::ids::quorum;
use crate::wire::{Change, Data};

/// How long a follower may be silent and still count as in sync. It is pinged every second.
const QUIET_MAX: Duration = Duration::from_secs(5);

/// A writer that has waited for more than a quorum is expected to do so again within this time.
const ALL_NEEDED_FOR: Duration = Duration::from_secs(5);

impl Link {
    /// Whether the follower is connected and not catching up, but does not respond. Its connection times out only much
    /// later.
    fn is_silent(&self, now: Duration) -> bool {
        self.away.is_none() && self.touched.is_none() && now.saturating_sub(self.heard) > QUIET_MAX
    }

    fn is_reached(&self, now: Duration) -> bool {
        self.away.is_none() && !self.is_silent(now)
    }

    fn is_in_sync(&self, now: Duration) -> bool {
        self.keeps_up() && !self.is_silent(now)
    }
}

impl Order {
    /// The smallest number of replicas that satisfy `is_so` in any replica set. While the shard's replicas are being
    /// changed, a takeover may ask either the old or the new set.
    fn least(&self, is_so: impl Fn(&Link) -> bool) -> usize {
        self.sets.iter().map(|set| self.count(set, &is_so)).min().unwrap_or(0)
    }

    fn reaches_quorum(&self, now: Duration) -> bool {
        self.sets
            .iter()
            .all(|set| self.count(set, |link| link.is_reached(now)) >= quorum(set.len()))
    }
}

impl ReplicatedDisk {
    /// The number of in-sync replicas, which get each change within milliseconds. Includes this node's.
    #[must_use]
    pub fn in_sync(&self) -> usize {
        let now = self.replicator.local.elapsed();
        self.replicator.order.lock().least(|link| link.is_in_sync(now))
    }

    /// Whether any replica is not in sync.
    #[must_use]
    pub fn has_stale_replica(&self) -> bool {
        let now = self.replicator.local.elapsed();
        let order = self.replicator.order.lock();
        order.sets.iter().any(|set| order.count(set, |link| link.is_in_sync(now)) < set.len())
    }

    /// The nodes of followers that are connected, but have not responded for some seconds.
    #[must_use]
    pub fn silent(&self) -> Vec<u64> {
        let now = self.replicator.local.elapsed();
        let order = self.replicator.order.lock();
        order.links.values().filter(|link| link.is_silent(now)).map(|link| link.node).collect()
    }

    /// Whether enough followers respond to commit a change.
    #[must_use]
    pub fn reaches_quorum(&self) -> bool {
        self.replicator.order.lock().reaches_quorum(self.replicator.local.elapsed())
    }

    /// Waits until `wanted` replicas have every change that is committed now, but no longer than `timeout`. Returns how
    /// many are certain to have them.
    #[must_use]
    pub fn wait_for_replicas(&self, wanted: usize, timeout: Duration) -> usize {
        let order = self.replicator.order.lock();
        let certain = order.sets.iter().map(|set| quorum(set.len())).min().unwrap_or(0);
        let last = order.last;
        drop(order);
        if wanted <= certain {
            return certain;
        }
        let until = self.replicator.local.elapsed() + ALL_NEEDED_FOR;
        self.replicator.order.lock().all_needed_until = until;
        let having = |order: &Order| order.least(|link| link.acked >= last);
        self.replicator.wait_until(timeout, |order| having(order) >= wanted);
        having(&self.replicator.order.lock()).max(certain)
    }

    /// Whether a quorum still accepted this leader at some moment during the call. If so, no later leader had served
    /// the shard when the call began. Takes a round trip, and at most twice `timeout`.
    #[must_use]
    pub fn confirm(&self, timeout: Duration) -> bool {
        // Wait for a quorum first. Otherwise each call would leave a change in the queue of an unavailable follower.
        let reaches_quorum = |order: &Order| order.reaches_quorum(self.replicator.local.elapsed());
        self.replicator.wait_until(timeout, reaches_quorum);
        let mut order = self.replicator.order.lock();
        if !reaches_quorum(&order) || order.begin().is_err() {
            return false;
        }
        // Followers check the epoch, and then ignore a change to file 0.
        let number = order.done(None, vec![(Change::Sync { file: 0 }, Data::default())]);
        drop(order);
        self.replicator.work.notify_all();
        self.replicator.wait_until(timeout, |order| order.counts(number));
        let order = self.replicator.order.lock();
        order.ended.is_none() && order.counts(number)
    }
}
