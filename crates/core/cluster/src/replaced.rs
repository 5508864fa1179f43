//! Which nodes have been replaced by empty ones, in a cluster whose metadata and records are kept outside its nodes.
//! No record depends on the answer: it only decides when shards stop waiting, and `without_journal` decides what is safe.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_replication::quorum;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, map_of};

use crate::local::LocalNode;
use crate::records::{NodeRecord, ReplicaRecord, State};

/// How long a stopped node may take to restart before a node at another address counts as its replacement.
const RESTART_MAX: Duration = Duration::from_secs(15);

/// How long a node may be away before its replicas are made elsewhere, unless
/// [`AbsenceTracker::set_replace_after`] says otherwise.
const REPLACED_AFTER: Duration = Duration::from_secs(600);

/// How long nodes have been away, and when they count as lost.
pub struct AbsenceTracker {
    local: Arc<LocalNode>,
    /// Whether the metadata is outside the nodes, and records can be.
    pub(crate) is_disposable: bool,
    pub(crate) replace_after: Mutex<Duration>,
    /// Since when each node has no lease, by the monotonic clock.
    since: Mutex<BTreeMap<u32, Duration>>,
}

impl AbsenceTracker {
    pub(crate) fn new(local: &Arc<LocalNode>, is_disposable: bool) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            is_disposable,
            replace_after: Mutex::new(REPLACED_AFTER),
            since: Mutex::default(),
        })
    }

    /// Sets how long a node may be away before the shards that this node leads give up their replicas on it.
    pub fn set_replace_after(&self, timeout: Duration) {
        *self.replace_after.lock() = timeout;
    }

    /// Whether the process of `node` has ended, and another node can take its replica of `shard`. May call the node.
    ///
    /// Silence is not enough. Nodes that are merely cut off would go on confirming their leader (invariant CONFIRM).
    pub(crate) fn is_replaced(&self, node: u32, shard: ShardId, state: &State) -> bool {
        if !self.is_disposable || state.alive.contains(&node) {
            return false;
        }
        let Some(old) = state.nodes.get(&node) else { return true };
        let live = || state.alive.iter().filter_map(|it| state.nodes.get(it));
        let has_its_port = |it: &NodeRecord| it.copies == old.copies;
        let has_successor = live()
            .any(|it| it.node.id > node && (has_its_port(it) || it.node.kafka == old.node.kafka));
        let clock = &self.local.environment.clock;
        let since = self.since.lock().get(&node).copied();
        let away = since.map(|it| clock.monotonic().saturating_sub(it)).unwrap_or_default();
        // A node that joined long before this one stopped is no sign that this one has lost its disk.
        let is_new = |it: &NodeRecord| {
            let age = it.joined_ms.map(|at| Duration::from_millis(clock.wall_ms().abs_diff(at)));
            age.is_some_and(|age| age <= away + RESTART_MAX)
        };
        let wait = |it| if is_new(it) { RESTART_MAX } else { *self.replace_after.lock() };
        let named = state.replica_nodes(shard);
        let has_spare = live().any(|it| !named.contains(&it.node.id) && away >= wait(it));
        (has_successor || has_spare)
            && (live().any(has_its_port)
                || self.local.replica_service.network().is_refused(&old.peer()))
    }

    /// Whether that is true of a quorum of the shard's replicas.
    pub(crate) fn has_replaced_quorum(&self, shard: ShardId, state: &State) -> bool {
        let named = state.replica_nodes(shard);
        named.iter().filter(|node| self.is_replaced(**node, shard, state)).count()
            >= quorum(named.len())
    }

    pub(crate) fn follow(&self, state: &State, now: Duration) {
        let mut since = self.since.lock();
        let away = state.nodes.keys().filter(|node| !state.alive.contains(node));
        *since = map_of(away.map(|node| (*node, since.get(node).copied().unwrap_or(now))));
    }
}

impl State {
    /// A leader for a shard whose replicas `named` are lost: the node that will be its home, or else each in turn.
    ///
    /// SUBTLE: it has none of them. A node before 0.5.0 would lead with its replica, however far behind that is.
    pub(crate) fn successor(&self, shard: ShardId, named: &[ReplicaRecord]) -> Option<u32> {
        let is_spare = |node: &u32| self.may_lead(*node) && named.iter().all(|it| it.node != *node);
        let spare = Vec::from_iter(self.alive.iter().copied().filter(is_spare));
        let address = |node: u32| &self.nodes[&node].node.kafka;
        let home = self.home(shard).map(address);
        let in_turn = spare.get((shard.0 as usize).checked_rem(spare.len())?);
        spare.iter().find(|it| Some(address(**it)) == home).or(in_turn).copied()
    }
}
