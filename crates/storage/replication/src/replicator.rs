//! The state that a leader's disk, files and connections share during one term. This module takes a change from the
//! local disk to a quorum; `change_order` decides when it is committed.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thetis_journal::Disk;
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::{ColdSort, ShardId, invariant};

use crate::change_order::{Ended, Link, Order};
use crate::floor::Floors;
use crate::ids::ReplicaId;
use crate::inventory::Inventory;
use crate::link;
use crate::names::Names;
use crate::network::Network;
use crate::remote::Remotes;
use crate::stop::Stop;
use crate::wire::{Change, Data};

/// How a leader begins its term.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The replicas, including this node's, that were byte for byte equal when the last leader stopped
    /// ([`crate::ReplicatedDisk::end_with`]). They need not be compared before the shard is served.
    pub equal: Vec<ReplicaId>,
    /// What the last leader has reported. A node whose replica falls short of it leads only after it has asked all others.
    pub floors: Floors,
}

/// Limits on the resources that a leader spends on a lagging follower.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes per second copied to a replica that is new or was unavailable, on top of an allowance for the leader's
    /// ongoing writes. A lower rate leaves more network and disk bandwidth to flushes; a higher one restores the
    /// replica sooner.
    pub copied_bytes_per_second: u64,
    /// Maximum bytes of changes queued for a follower that writers do not wait for. A follower that lags further
    /// catches up by copying files.
    pub queue_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { copied_bytes_per_second: 200 << 20, queue_bytes_max: 512 << 20 }
    }
}

/// What a leader's disk, its files and its connections share.
pub(crate) struct Replicator {
    pub(crate) shard: ShardId,
    pub(crate) epoch: u64,
    pub(crate) session: u64,
    pub(crate) options: Options,
    pub(crate) limits: Limits,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) local: Arc<dyn Disk>,
    pub(crate) inventory: Arc<Inventory>,
    pub(crate) stop: Arc<Stop>,
    /// Held while a name changes, so that names and their numbers agree.
    pub(crate) names: Mutex<Names>,
    pub(crate) order: Mutex<Order>,
    /// Notified when a follower acknowledges a change or a local write ends.
    pub(crate) progressed: Condvar,
    /// Notified when there is a change to send.
    pub(crate) work: Condvar,
}

impl Replicator {
    /// Ends all writing for this reason, and returns when nothing is being written any more.
    pub(crate) fn stop_writing(&self, why: Ended) {
        let mut order = self.order.lock();
        order.end(why);
        self.progressed.notify_all();
        self.work.notify_all();
        while !order.is_still() {
            self.progressed.wait(&mut order);
        }
    }

    /// Ends all writing without waiting for what is being written.
    pub(crate) fn end(&self, why: Ended) {
        self.order.lock().end(why);
        self.progressed.notify_all();
        self.work.notify_all();
    }

    /// Ends the term because of a damaged file. The next leader has an intact replica of it, or repairs it before it
    /// leads.
    pub(crate) fn resign(&self, file: &str, why: &str) -> io::Error {
        tracing::error!(shard = %self.shard, file, why, "a journal file is damaged; the leader resigns");
        let ended = Ended::Local { why: format!("{file} is damaged: {why}") };
        self.end(ended.clone());
        ended.error()
    }

    /// Counts that `replica` has all changes up to `number`. The caller notifies `progressed`.
    pub(crate) fn count_ack(&self, order: &mut Order, replica: ReplicaId, number: u64) {
        // It would count for changes that are yet to be made.
        let last = order.last;
        let was_made = invariant!(
            "ACK-DURABLE",
            number <= last,
            "{replica} acknowledges change {number}, and the leader's last one is {last}"
        );
        match self.stop.check(was_made) {
            Ok(()) => order.acked(replica, number),
            Err(why) => order.end(Ended::Local { why: why.to_string() }),
        }
    }

    /// The followers' replicas, ordered by how likely they are to have a file.
    pub(crate) fn remotes(&self) -> Remotes {
        let order = self.order.lock();
        let mut links: Vec<&Link> = order.links.values().collect();
        links.cold_sort_by_key(|link| (link.away.is_some(), link.touched.is_some()));
        let peers = links.iter().map(|link| link.peer()).collect();
        Remotes { network: Arc::clone(&self.network), shard: self.shard, peers }
    }

    /// Waits until a quorum has the change.
    pub(crate) fn wait(&self, number: u64) -> io::Result<()> {
        let mut order = self.order.lock();
        loop {
            if let Some(ended) = &order.ended {
                return Err(ended.error());
            }
            if order.counts(number) {
                return Ok(());
            }
            self.progressed.wait(&mut order);
        }
    }

    /// Waits until `is_so` or the term has ended, but no longer than `timeout`.
    pub(crate) fn wait_until(&self, timeout: Duration, is_so: impl Fn(&Order) -> bool) {
        let until = self.local.elapsed().saturating_add(timeout);
        let mut order = self.order.lock();
        while !is_so(&order) && order.ended.is_none() {
            let left = until.saturating_sub(self.local.elapsed());
            if left.is_zero() || self.progressed.wait_for(&mut order, left).timed_out() {
                return;
            }
        }
    }

    /// Makes a change on the local disk, then on the followers. They get it only if it succeeded here, so the journal
    /// can handle a full disk as an ordinary error.
    pub(crate) fn first_here<T>(
        &self,
        touched: Option<(u64, Range<u64>)>,
        act: impl FnOnce() -> io::Result<T>,
        changes: impl FnOnce(&T) -> Vec<(Change, Data)>,
    ) -> io::Result<(T, u64)> {
        self.order.lock().begin()?;
        let outcome = act();
        let changes = outcome.as_ref().map(changes).unwrap_or_default();
        let number = self.order.lock().done(touched, changes);
        self.tell();
        Ok((outcome?, number))
    }

    /// Makes a change on the local disk and on the followers at the same time. If it fails here, the local contents are
    /// unknown, and the term ends.
    pub(crate) fn at_once(
        &self,
        file: u64,
        touched: Range<u64>,
        changes: Vec<(Change, Data)>,
        act: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let number = self.order.lock().begin_everywhere(file, changes)?;
        link::send_at_once(self, number);
        let outcome = act();
        let mut order = self.order.lock();
        order.done_locally(number, touched);
        if let Err(error) = &outcome {
            order.end(Ended::Local { why: error.to_string() });
        }
        drop(order);
        self.progressed.notify_all();
        outcome?;
        self.wait(number)
    }

    pub(crate) fn tell(&self) {
        self.work.notify_all();
        self.progressed.notify_all();
    }
}

/// A change without data.
pub(crate) fn plain(change: Change) -> Vec<(Change, Data)> {
    vec![(change, Data::default())]
}

/// The link to a replica, unless the term has ended or the replica has left the shard.
pub(crate) fn live(order: &mut Order, replica: ReplicaId) -> io::Result<&mut Link> {
    if let Some(ended) = &order.ended {
        return Err(ended.error());
    }
    order.links.get_mut(&replica).ok_or_else(|| io::Error::other("the replica is no longer wanted"))
}
