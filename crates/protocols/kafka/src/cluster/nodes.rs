//! The nodes there are and which of them serves a partition, as clients are told. What is told may be a moment old:
//! a node that is asked for what it does not serve says so, and names the one that does.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_catalog::{Node, Partition, Shard, Topic, View};
use thetis_types::{ColdSort, StreamId, set_of};

use super::{Cluster, epochs, wire_epoch};
use crate::wire::{ErrorCode, LeaderIdAndEpoch, MetadataBroker, MetadataPartition, NodeEndpoint};

/// The id of no node.
pub(crate) const NOBODY: i32 = -1;

/// The nodes as one request sees them.
pub(crate) struct Nodes<'a> {
    cluster: &'a Cluster,
    view: Arc<View>,
}

impl Nodes<'_> {
    pub(crate) fn of(cluster: &Cluster) -> Nodes<'_> {
        Nodes { cluster, view: cluster.catalog.view() }
    }

    fn me(&self) -> i32 {
        self.cluster.node_id
    }

    fn unelected_epoch(&self, partition: &Partition) -> Option<i32> {
        self.cluster.catalog.leadership.unelected_epoch(partition.here()?).map(wire_epoch)
    }

    /// All that are there, by number. This one is, unless it sends its clients to the others.
    pub(crate) fn all(&self) -> Vec<MetadataBroker> {
        let mut all: Vec<MetadataBroker> = self.view.nodes.values().map(address).collect();
        if !self.view.is_abandoned && !all.iter().any(|node| node.node_id == self.me()) {
            let (host, port) = self.cluster.advertised.clone();
            let rack = self.cluster.rack.clone();
            all.push(MetadataBroker { node_id: self.me(), host, port: i32::from(port), rack });
            all.cold_sort_by_key(|node| node.node_id);
        }
        all
    }

    /// Those, and the ones that have [just gone](super::absent).
    pub(crate) fn with_absent(&self) -> Vec<MetadataBroker> {
        let mut all = self.all();
        all.extend(self.cluster.absent.recent(&self.cluster.catalog).iter().map(address));
        all.cold_sort_by_key(|node| node.node_id);
        all.dedup_by_key(|node| node.node_id);
        all
    }

    /// The node that clients ask to change topics. Any can do it, and this one is known to be alive, unless it lacks the metadata.
    pub(crate) fn controller(&self) -> i32 {
        if self.cluster.catalog.leadership.lacks_metadata()
            && let Some(other) = self.any_other()
        {
            return other;
        }
        let stays =
            self.view.nodes.values().any(|it| wire_id(it.id) == self.me() && !it.is_draining);
        if stays { self.me() } else { self.first() }
    }

    /// At random: some of them may be cut off too.
    fn any_other(&self) -> Option<i32> {
        let others = || self.view.nodes.keys().copied().map(wire_id).filter(|it| *it != self.me());
        let turn = self.cluster.catalog.environment().entropy.next_u64();
        others().nth(usize::try_from(turn.checked_rem(others().count() as u64)?).ok()?)
    }

    /// The node that all nodes name if a client expects them to agree.
    pub(crate) fn first(&self) -> i32 {
        let nodes = || self.view.nodes.values();
        let first = nodes().find(|node| !node.is_draining).or_else(|| nodes().next());
        first.map_or(self.me(), |node| wire_id(node.id))
    }

    /// The node that serves a partition, or is about to, if there is one at this moment.
    pub(crate) fn leader(&self, partition: &Partition) -> Option<MetadataBroker> {
        if self.unelected_epoch(partition).is_some() {
            return self.all().into_iter().find(|node| node.node_id == self.me());
        }
        self.view.leader_of(partition.id()).0.map(address)
    }

    /// The leader and the replicas of a partition; the caller sets its index.
    /// A topic that was created with fewer replicas than there are is shown with so many.
    pub(crate) fn placement(&self, topic: &Topic, partition: &Partition) -> MetadataPartition {
        let place = self.view.place(partition.id());
        let (leader_id, leader_epoch) = match self.unelected_epoch(partition) {
            Some(epoch) => (self.me(), epoch),
            // It waits for BookKeeper, and there are no terms. After a term's epoch, clients would ignore this node's later ones.
            None if self.view.shards.is_empty() => (NOBODY, epochs::NO_EPOCH),
            None => {
                let (leader, epoch) = self.view.leader(place.shard());
                let epoch = epochs::of_term(place.leader_epoch(epoch));
                (leader.map_or(NOBODY, |node| wire_id(node.id)), epoch)
            }
        };
        let shard = self.view.shards.get(&place.shard());
        let leader = u32::try_from(leader_id).ok();
        let factor = usize::try_from(topic.config().replicas).unwrap_or(0);
        let replicas = shown_replicas(shard, leader, &place.replicas, factor);
        let is_there = |id: i32| {
            id == self.me() || u32::try_from(id).is_ok_and(|id| self.view.nodes.contains_key(&id))
        };
        let follows =
            |id: i32| shard.is_some_and(|it| it.in_sync.iter().any(|it| wire_id(*it) == id));
        // The leader's report may be older than the loss of a node.
        let is_in_sync = |id: &i32| *id == leader_id || (follows(*id) && is_there(*id));
        MetadataPartition {
            error_code: match leader_id {
                NOBODY => ErrorCode::LeaderNotAvailable,
                _ => ErrorCode::None,
            },
            leader_id,
            leader_epoch,
            isr_nodes: replicas.iter().copied().filter(is_in_sync).collect(),
            offline_replicas: replicas.iter().copied().filter(|id| !is_there(*id)).collect(),
            replica_nodes: replicas,
            partition_index: 0,
        }
    }

    /// Whether Metadata shows a replica of a partition on this node.
    pub(crate) fn has_replica(&self, topic: &Topic, partition: &Partition) -> bool {
        self.placement(topic, partition).replica_nodes.contains(&self.me())
    }

    /// The leader of a partition, if that is another node.
    pub(crate) fn other_leader(&self, partition: &Partition) -> Option<u32> {
        self.view.leader_of(partition.id()).0.map(|it| it.id).filter(|it| wire_id(*it) != self.me())
    }

    /// The node that leads a partition whenever it can. None on a node that runs alone.
    pub(crate) fn preferred_leader(&self, partition: &Partition) -> Option<i32> {
        self.view.placement(partition.id())?.home.map(wire_id)
    }

    /// Replicas that a new partition gets. A node that has just joined has its replicas in a moment.
    pub(crate) fn replication_factor(&self) -> i16 {
        let staying = self.view.nodes.values().filter(|node| !node.is_draining).count();
        let present = self.view.shards.values().map(|shard| shard.replicas.len());
        let replicas = present.chain([staying.min(thetis_catalog::REPLICAS_MAX)]).max();
        i16::try_from(replicas.unwrap_or(1).max(1)).unwrap_or(i16::MAX)
    }

    /// The ids of the nodes that are there or have replicas.
    pub(crate) fn known(&self) -> BTreeSet<i32> {
        let with_replicas = self.view.shards.values().flat_map(|shard| &shard.replicas);
        set_of(
            self.all().iter().map(|node| node.node_id).chain(with_replicas.copied().map(wire_id)),
        )
    }
}

/// The replicas that clients are told of, the preferred leader first: as many as a tool has `assigned`, and in that order;
/// or else `factor` of them, or all if that is 0. The leader is always among them.
fn shown_replicas(
    shard: Option<&Shard>,
    leader: Option<u32>,
    assigned: &[u32],
    factor: usize,
) -> Vec<i32> {
    let holders = shard.map_or(&[][..], |shard| &shard.replicas[..]);
    let preferred = assigned.iter().copied().chain(shard.and_then(|shard| shard.home));
    let mut replicas = Vec::with_capacity(holders.len());
    for node in
        preferred.filter(|it| holders.contains(it)).chain(leader).chain(holders.iter().copied())
    {
        if !replicas.contains(&node) {
            replicas.push(node);
        }
    }
    let count = if assigned.is_empty() { factor } else { assigned.len() };
    if count > 0 && count < replicas.len() {
        replicas.truncate(count);
        if let Some(leader) = leader.filter(|leader| !replicas.contains(leader)) {
            replicas[count - 1] = leader;
        }
    }
    replicas.into_iter().map(wire_id).collect()
}

/// The leaders that one response names for partitions which other nodes serve, or are about to (KIP-951). Clients of
/// partitions that are still here go over without an error.
pub(crate) struct Leaders {
    /// None where there is only one node.
    view: Option<Arc<View>>,
    me: i32,
    endpoints: Vec<NodeEndpoint>,
}

impl Leaders {
    pub(crate) fn of(cluster: &Cluster) -> Leaders {
        Leaders { view: cluster.catalog.routes(), me: cluster.node_id, endpoints: Vec::new() }
    }

    /// Whether it can name any.
    pub(crate) fn has_routes(&self) -> bool {
        self.view.is_some()
    }

    /// The node to which a client should go with a partition; none if it is right here.
    pub(crate) fn name(&mut self, stream: StreamId) -> LeaderIdAndEpoch {
        self.name_unless(stream, self.me)
    }

    /// The same, also if it is this node: for a client with an old leader epoch.
    pub(crate) fn name_any(&mut self, stream: StreamId) -> LeaderIdAndEpoch {
        self.name_unless(stream, NOBODY)
    }

    fn name_unless(&mut self, stream: StreamId, unnamed: i32) -> LeaderIdAndEpoch {
        let Some(view) = &self.view else { return LeaderIdAndEpoch::default() };
        let (leader, epoch) = view.leader_of(stream);
        let Some(leader) = leader.map(address).filter(|leader| leader.node_id != unnamed) else {
            return LeaderIdAndEpoch::default();
        };
        let leader_id = leader.node_id;
        if !self.endpoints.iter().any(|known| known.node_id == leader_id) {
            let MetadataBroker { node_id, host, port, rack } = leader;
            self.endpoints.push(NodeEndpoint { node_id, host, port, rack });
        }
        LeaderIdAndEpoch { leader_id, leader_epoch: epochs::of_term(epoch) }
    }

    /// Where those that were named can be reached.
    pub(crate) fn endpoints(self) -> Vec<NodeEndpoint> {
        self.endpoints
    }
}

fn address(node: &Node) -> MetadataBroker {
    let (host, port) = node.kafka.clone();
    MetadataBroker {
        node_id: wire_id(node.id),
        host,
        port: i32::from(port),
        rack: node.rack.clone(),
    }
}

fn wire_id(id: u32) -> i32 {
    i32::try_from(id).unwrap_or(i32::MAX)
}
