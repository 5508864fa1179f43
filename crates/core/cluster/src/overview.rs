//! All nodes and shards, for operators. The same on every node, since it comes from metadata; only the leader of a shard
//! knows its replicas a moment earlier. Uses cached state, so it works while metadata is unreachable.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_catalog::Node;
use thetis_types::{ShardId, set_of};

use crate::balance;
use crate::local::LocalNode;
use crate::records::{Follower, Purpose, State, Status};
use crate::server::ShardServer;

/// A node that has joined and was not removed.
#[derive(Clone, Debug)]
pub struct NodeOverview {
    /// As it last presented itself.
    pub node: Node,
    /// Its name among the members of the metadata store.
    pub name: u64,
    /// Whether it has no lease.
    pub is_away: bool,
    /// Why it leads no shard if another node can.
    pub hindrance: Option<String>,
    /// Whether it is decommissioned.
    pub is_leaving: bool,
}

/// A shard.
#[derive(Clone, Debug)]
pub struct ShardOverview {
    /// Which one.
    pub shard: ShardId,
    /// Its leader; none while another one is looked for.
    pub leader: Option<u32>,
    /// The node that is to lead it instead, once its replica has everything.
    pub moves_to: Option<u32>,
    /// How often it was taken over.
    pub epoch: u64,
    /// The nodes with a replica, and its state as text, if that is known.
    pub replicas: Vec<(u32, Option<String>)>,
    /// Files that not all replicas have, if that is known.
    pub underreplicated_files: Option<usize>,
    /// The node that should lead it, unless that was removed.
    pub home: Option<u32>,
    /// Which partitions it is for.
    pub purpose: Purpose,
    /// The nodes that are to get a replica, or are getting one.
    pub next_replicas: Vec<u32>,
    /// Its partitions that copy their records from other shards.
    pub draining: usize,
}

/// Lists the nodes and shards.
pub struct ClusterOverview {
    local: Arc<LocalNode>,
    server: Arc<ShardServer>,
}

impl ClusterOverview {
    pub(crate) fn new(local: &Arc<LocalNode>, server: &Arc<ShardServer>) -> Arc<Self> {
        Arc::new(Self { local: local.clone(), server: server.clone() })
    }

    /// All nodes, also those that are away.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeOverview> {
        let state = &self.local.seen.lock().0;
        let overview = state.nodes.iter().map(|(id, record)| NodeOverview {
            node: record.node.clone(),
            name: record.name,
            is_away: !state.alive.contains(id),
            hindrance: state.hindrance(record.node.id).map(str::to_owned),
            is_leaving: state.leaving.contains(id),
        });
        overview.collect()
    }

    /// All shards that are not retired.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardOverview> {
        let state = self.local.state();
        let overview = state.terms.iter().map(|(&shard, (term, _))| {
            let status = self.newest_status(shard, &state);
            let nodes = state.replica_nodes(shard);
            let replica =
                |node: &u32| (*node, replica_state(shard, *node, status.as_ref(), &state));
            let better = |leader| {
                balance::better_leader(shard, leader, &set_of(nodes.iter().copied()), &state)
            };
            let wanted = state.record(shard).replicas.into_iter().filter(|it| state.may_lead(*it));
            let joining = status.iter().flat_map(|status| status.followers.keys().copied());
            let next: BTreeSet<u32> =
                set_of(wanted.chain(joining).filter(|it| !nodes.contains(it)));
            ShardOverview {
                home: state.home(shard),
                purpose: state.purpose(shard),
                next_replicas: next.into_iter().collect(),
                draining: status.as_ref().map_or(0, |status| status.draining),
                shard,
                leader: term.owner,
                moves_to: term.owner.and_then(better),
                epoch: term.epoch,
                replicas: nodes.iter().map(replica).collect(),
                underreplicated_files: status.as_ref().map(|it| it.underreplicated_files),
            }
        });
        overview.collect()
    }

    /// What this node would report of a shard that it leads, otherwise what the leader has.
    pub(crate) fn newest_status(&self, shard: ShardId, state: &State) -> Option<Status> {
        let served = self.server.served(shard);
        served.map(|served| served.status()).or_else(|| state.status(shard).cloned())
    }
}

fn replica_state(
    shard: ShardId,
    node: u32,
    status: Option<&Status>,
    state: &State,
) -> Option<String> {
    let follower = status.and_then(|status| status.followers.get(&node));
    match follower {
        Some(follower @ Follower::Away { .. }) => Some(follower.to_string()),
        _ if !state.alive.contains(&node) => Some("away: its node is unavailable".to_owned()),
        Some(follower) => Some(follower.to_string()),
        None if status.is_some() && state.leader(shard) == Some(node) => Some("serves".to_owned()),
        // A leader of 0.2.0 reports nothing.
        None if state.has_silent_leader(shard) => None,
        None => Some("waits for a leader".to_owned()),
    }
}
