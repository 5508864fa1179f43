//! What a node knows of its cluster: the nodes that are there, and which of them serves each shard. It may be a
//! moment old; whether a node really serves a stream is known only to that node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thetis_meta::Level;
use thetis_types::ShardId;

use crate::Places;

/// A node as it presents itself to the others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Node {
    /// Its number.
    pub id: u32,
    /// Host and port at which Kafka clients reach it.
    pub kafka: (String, u16),
    /// Host and port at which other nodes ask it in the Kafka protocol; none of a node of an earlier release.
    pub kafka_nodes: Option<(String, u16)>,
    /// Where Kafka clients reach its further listeners, by name; and those for Pulsar clients, by what their addresses
    /// begin with.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, (String, u16)>,
    /// Host and port of its text listener, if it has one.
    pub text: Option<(String, u16)>,
    /// Where it stands: copies go to different racks.
    pub rack: Option<String>,
    /// Whether it is about to leave, and takes nothing new.
    pub is_draining: bool,
}

/// A shard as metadata has it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Shard {
    /// The node that serves it; none while it changes hands.
    pub owner: Option<u32>,
    /// The node to which an owner hands it over, from when that is planned: perhaps it serves the shard already.
    pub heir: Option<u32>,
    /// How often it was taken over.
    pub epoch: u32,
    /// The nodes that have a replica, its owner among them.
    pub replicas: Vec<u32>,
    /// Those of them that get each record at once, as the leader last reported.
    pub in_sync: Vec<u32>,
    /// The nodes that were asked to get a replica, and have none yet. One that leaves the cluster is not waited for.
    pub awaited: Vec<u32>,
    /// Whether it takes no more partitions. What they have left in it is drained.
    pub is_closed: bool,
    /// Whether it takes no new partitions, though others may move there.
    pub is_reserved: bool,
    /// Whether its counter of stream ids may be from a backup. This node then gives it no partition: that could get the
    /// records of a stream that the backup lacks.
    pub is_unconfirmed: bool,
    /// The node that should lead it, unless that was removed.
    pub home: Option<u32>,
}

/// The cluster as a node last saw it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    /// The nodes that are there, by number.
    pub nodes: BTreeMap<u32, Node>,
    /// All shards.
    pub shards: BTreeMap<ShardId, Shard>,
    /// What the nodes may use.
    pub level: Level,
    /// The [longest](crate::Defaults::longest) retention of all nodes, also of those that are away.
    pub retention: BTreeMap<String, i64>,
    /// Whether this node has lost the metadata and its shards, so that clients must ask the others.
    pub is_abandoned: bool,
    /// Where partitions have moved to. The catalog fills this in, and keeps it up to date.
    pub places: Places,
}

impl View {
    /// Of a node that runs alone: nobody asks it for others.
    #[must_use]
    pub fn alone() -> View {
        View { level: Level::NEWEST, ..View::default() }
    }

    /// What node `me` tells once it has lost the metadata and all shards that this view gives it. It leaves itself out: a
    /// client that it went on sending to itself might never ask another node. `None` if it had no shard, or is alone.
    #[must_use]
    pub fn abandoned_by(mut self, me: u32) -> Option<View> {
        self.nodes.remove(&me);
        self.is_abandoned = true;
        let has_led = self.shards.values().any(|shard| shard.owner == Some(me));
        (has_led && !self.nodes.is_empty()).then_some(self)
    }

    /// The node that serves a shard, if it is there.
    #[must_use]
    pub fn owner(&self, shard: ShardId) -> Option<&Node> {
        self.nodes.get(&self.shards.get(&shard)?.owner?)
    }

    /// The node to which clients should go with a shard, if it is there: its owner, or the next one. With the epoch of
    /// its ownership.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> (Option<&Node>, u32) {
        let Some(shard) = self.shards.get(&shard) else { return (None, 0) };
        let (leader, epoch) = match shard.heir {
            Some(heir) if shard.owner != Some(heir) => (Some(heir), shard.epoch.saturating_add(1)),
            _ => (shard.owner, shard.epoch),
        };
        (leader.and_then(|node| self.nodes.get(&node)), epoch)
    }

    /// The shards that take new streams: open ones of nodes that stay. If there are none, all that are served.
    #[must_use]
    pub fn open_shards(&self) -> Vec<ShardId> {
        let served: Vec<_> =
            self.shards.keys().copied().filter_map(|it| Some((it, self.owner(it)?))).collect();
        let stays = |(shard, owner): &&(ShardId, &Node)| {
            !owner.is_draining && !self.shards[shard].is_closed && !self.shards[shard].is_reserved
        };
        let staying: Vec<ShardId> = served.iter().filter(stays).map(|(shard, _)| *shard).collect();
        match staying.is_empty() {
            true => served.into_iter().map(|(shard, _)| shard).collect(),
            false => staying,
        }
    }

    /// One of those that `node` leads: if possible, one that has opened its journal.
    #[must_use]
    pub fn open_shard_of(&self, node: u32) -> Option<ShardId> {
        let is_its = |shard: &ShardId| self.owner(*shard).is_some_and(|it| it.id == node);
        self.open_shards().into_iter().filter(is_its).min_by_key(|it| self.is_unconfirmed(*it))
    }

    pub(crate) fn is_unconfirmed(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|it| it.is_unconfirmed)
    }

    /// The shards for a new topic or partition. While none is served, as in a failover, its next leader finds the stream in
    /// metadata: few clients repeat the creation of a topic, but all wait for a leader.
    pub(crate) fn shards_for_new(&self) -> Vec<ShardId> {
        let mut open = self.open_shards();
        open.retain(|shard| !self.is_unconfirmed(*shard));
        if !open.is_empty() {
            return open;
        }
        let others = self.shards.iter().filter(|(_, it)| !it.is_closed && !it.is_unconfirmed);
        others.map(|(shard, _)| *shard).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_goes_to_a_shard_that_has_opened() {
        let shard = |id| {
            (ShardId(id), Shard { owner: Some(1), is_unconfirmed: id == 1, ..Shard::default() })
        };
        let nodes = [(1, Node { id: 1, ..Node::default() })].into();
        let view = View { nodes, shards: [1, 2].map(shard).into(), ..View::default() };
        assert_eq!([1, 2].map(|node| view.open_shard_of(node)), [Some(ShardId(2)), None]);
    }

    #[test]
    fn a_node_that_has_lost_its_shards_names_only_the_others() {
        let node = |id| (id, Node { id, ..Node::default() });
        let shard = |id| (ShardId(id), Shard { owner: Some(id), ..Shard::default() });
        let shards = [1, 2].map(shard).into();
        let view = View { nodes: [1, 2, 3].map(node).into(), shards, ..View::default() };
        let told = view.clone().abandoned_by(1).unwrap();
        assert_eq!([1, 2].map(|id| told.leader(ShardId(id)).0.map(|it| it.id)), [None, Some(2)]);
        assert_eq!(view.clone().abandoned_by(3), None, "it has led nothing");
        assert_eq!(View { nodes: [node(1)].into(), ..view }.abandoned_by(1), None);
    }
}
