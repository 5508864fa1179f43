//! A shard that this node serves: its disk with the replicas, its journal and its store. `server` opens and closes it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use thetis_journal::Journal;
use thetis_meta::{Guard, Version};
use thetis_replication::{FollowerState, Member, ReplicaId, ReplicatedDisk, quorum};
use thetis_stream::Store;
use thetis_types::sync::{Mutex, mpsc};
use thetis_types::{Fault, ShardId, set_of, thread};
use thetis_wal::FlushError;

use crate::balance::{STEADY, better_leader};
use crate::local::LocalNode;
use crate::reached::Reached;
use crate::records::{Floor, ReplicaRecord, State};

/// How long a node that leaves waits for a quorum of the replicas to have all that it has.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// The same while it reaches no quorum: time for its own disk, and for a connection to come back.
const CLOSE_ALONE_MAX: Duration = Duration::from_secs(1);

/// What a shard does about its journal on the disks of nodes. With BookKeeper that may be empty, and then the other
/// streams need not wait for a quorum of its replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JournalUse {
    Needed,
    /// It is empty, and is opened because enough nodes are there.
    Optional,
    /// It is empty, and stays closed.
    Skipped,
}

/// Whether enough nodes with a replica of `shard` are there to write to it.
pub(crate) fn has_quorum(shard: ShardId, state: &State) -> bool {
    state.replicas.get(&shard).is_none_or(|replicas| {
        replicas.iter().filter(|it| state.alive.contains(&it.node)).count()
            >= quorum(replicas.len())
    })
}

pub(crate) struct Served {
    pub(crate) shard: ShardId,
    pub(crate) epoch: u64,
    /// What the shard's metadata is guarded by.
    pub(crate) guard: Guard,
    pub(crate) disk: Arc<ReplicatedDisk>,
    pub(crate) journal_use: JournalUse,
    /// As last reported, by this leader or the one before.
    pub(crate) floor: Mutex<Floor>,
    /// The same for each replica.
    pub(crate) reached: Mutex<Reached>,
    /// Its partitions that copy records from earlier parts, as last counted.
    pub(crate) draining: AtomicUsize,
    /// Since when no step that maintains its replicas has succeeded, and the last error.
    pub(crate) placing: Mutex<Option<(Duration, String)>>,
    /// None until the journal is open.
    pub(crate) store: Mutex<Option<Arc<Store>>>,
    /// The same.
    pub(crate) journal: Mutex<Option<Journal>>,
    /// True from the end of its opening until the node lets go of it.
    pub(crate) is_open: AtomicBool,
    /// The node that should serve the shard instead, and since when: by the monotonic clock, and by [`State::balance`].
    pub(crate) better: Mutex<Option<(u32, Duration, Version)>>,
}

/// The replicas in the form that the replicated disk takes.
pub(crate) fn members(replicas: &[ReplicaRecord], state: &State) -> Vec<Member> {
    let member = |replica: &ReplicaRecord| Member {
        node: replica.node.into(),
        id: ReplicaId(replica.copy),
        address: state.nodes.get(&replica.node).map(|it| it.copies.clone()).unwrap_or_default(),
    };
    replicas.iter().map(member).collect()
}

impl Served {
    pub(crate) fn is_open(&self) -> bool {
        self.store.lock().is_some()
    }

    pub(crate) fn store(&self) -> Option<Arc<Store>> {
        self.store.lock().clone()
    }

    /// Whether its journal takes no more until it is opened again, for instance after an error of the disk.
    pub(crate) fn has_stopped(&self) -> bool {
        let faults = self.store.lock().as_ref().map(|store| store.faults()).unwrap_or_default();
        self.disk.is_stopped() || faults.iter().any(Fault::is_stopped)
    }

    /// Whether nodes came or went, so that it would be opened in another way now.
    pub(crate) fn is_to_reopen(&self, state: &State) -> bool {
        match self.journal_use {
            JournalUse::Needed => false,
            JournalUse::Optional => !has_quorum(self.shard, state) && self.store.lock().is_none(),
            JournalUse::Skipped => has_quorum(self.shard, state),
        }
    }

    /// Flushes to a quorum of the replicas, but does not wait for ever for one.
    pub(crate) fn close_in_time(&self, store: &Store, is_last: bool) -> Result<(), FlushError> {
        let (closed, closing) = mpsc::sync_channel::<()>(1);
        thread::scope(|scope| {
            scope.spawn(move || {
                let mut waited = Duration::ZERO;
                while closing.recv_timeout(CLOSE_ALONE_MAX) == Err(RecvTimeoutError::Timeout) {
                    waited += CLOSE_ALONE_MAX;
                    if waited >= CLOSE_MAX || !self.disk.reaches_quorum() {
                        return self.disk.stop();
                    }
                }
            });
            if is_last {
                store.engines().release();
            }
            let outcome = store.close();
            drop(closed);
            outcome
        })
    }

    /// The nodes whose replicas cannot be reached.
    pub(crate) fn away(&self) -> Vec<u32> {
        let followers = self.disk.status().into_iter();
        let away = followers.filter(|replica| matches!(replica.state, FollowerState::Away { .. }));
        away.filter_map(|replica| u32::try_from(replica.node).ok()).collect()
    }

    /// Those, and the nodes that are connected but have stopped responding.
    pub(crate) fn unreached(&self) -> Vec<u32> {
        let silent = self.disk.silent().into_iter().filter_map(|node| u32::try_from(node).ok());
        self.away().into_iter().chain(silent).collect()
    }

    /// The nodes whose replicas get each record at once, and respond.
    pub(crate) fn in_sync(&self) -> BTreeSet<u32> {
        let followers = self
            .disk
            .status()
            .into_iter()
            .filter(|replica| replica.state == FollowerState::Follows);
        let unreached = self.unreached();
        let nodes = followers.filter_map(|replica| u32::try_from(replica.node).ok());
        set_of(nodes.filter(|node| !unreached.contains(node)))
    }

    /// The node that should serve the shard instead of `me`, if one could.
    pub(crate) fn better_leader(&self, me: u32, state: &State) -> Option<u32> {
        // A new follower is in sync before metadata names it, and could not open the shard.
        let (mut whole, named) = (self.in_sync(), state.replica_nodes(self.shard));
        whole.retain(|it| named.contains(it));
        better_leader(self.shard, me, &whole, state)
    }

    /// The same, once it has been so for a while; at once where this node is to leave, or an operator asks.
    pub(crate) fn steadily_better_leader(&self, node: &LocalNode, state: &State) -> Option<u32> {
        let now = node.now();
        let found = self.better_leader(node.me, state);
        let mut better = self.better.lock();
        let known = better.filter(|(leader, ..)| Some(*leader) == found);
        *better = known.or(found.map(|leader| (leader, now, state.balance)));
        let (leader, since, balance) = (*better)?;
        let is_leaving = state.alive.contains(&node.me) && !state.may_lead(node.me);
        (is_leaving || balance != state.balance || now.saturating_sub(since) >= STEADY)
            .then_some(leader)
    }

    /// Writes nothing more, and lets go of the replica on this node.
    pub(crate) fn stop(&self) {
        self.disk.stop();
        if let Some(store) = self.store.lock().take() {
            // What was acknowledged is in the replicas; what was not fails now.
            let _ = store.close();
        }
        self.disk.give_back();
    }
}
