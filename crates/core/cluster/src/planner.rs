//! Decides which partitions should move, and why. Pure: it gets a [`Picture`] of the cluster and returns moves. When to
//! ask, and carrying the moves out, is left to `balancer`.
//!
//! | step | moves | when |
//! |---|---|---|
//! | evacuation | all partitions of a closed or full shard | always |
//! | `disks` | large partitions, with their records | a disk stays over 80 % |
//! | `load` | busy partitions | a node stays 20 % over the mean, or under half of it |
//! | `counts` | idle partitions | an operator asks |
//!
//! `replicas` and `votes` do the same for the replicas of shards and for the votes on metadata.

mod counts;
mod disks;
mod load;
pub(crate) mod replicas;
#[cfg(test)]
mod tests;
pub(crate) mod votes;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use thetis_types::{ColdSort, ShardId, StreamId, map_of};

use crate::records::Purpose;

/// A partition with so many earlier parts stays in a full shard. Another move would have all its records copied, which
/// would fill the next shard, and so on for ever.
pub(crate) const EARLIER_PARTS_MAX: usize = 8;

/// A partition is idle below this share of the load at which balancing begins.
const IDLE_PERCENT: u64 = 1;

/// How full the disk of a node is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskUse {
    /// Bytes that cannot be allocated.
    pub used_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// The cluster at one moment. A load is a number of bytes per second.
#[derive(Clone, Default)]
pub(crate) struct Picture {
    /// The nodes that have reported.
    pub(crate) nodes: BTreeMap<u32, NodePicture>,
    pub(crate) shards: BTreeMap<ShardId, ShardPicture>,
    /// Those that the steps may choose from; the totals of the nodes also count the others.
    pub(crate) partitions: Vec<PartitionPicture>,
    /// A node with less load is never relieved.
    pub(crate) load_min: u64,
}

#[derive(Clone, Default)]
pub(crate) struct NodePicture {
    pub(crate) load: u64,
    pub(crate) partitions: usize,
    pub(crate) disk: Option<DiskUse>,
    /// The shard in which it takes partitions, if it does.
    pub(crate) target: Option<ShardId>,
}

#[derive(Clone, Default)]
pub(crate) struct ShardPicture {
    pub(crate) purpose: Purpose,
    pub(crate) replicas: Vec<u32>,
}

#[derive(Clone)]
pub(crate) struct PartitionPicture {
    pub(crate) stream: StreamId,
    /// The same for all partitions of a topic.
    pub(crate) topic: usize,
    pub(crate) shard: ShardId,
    /// Its leader.
    pub(crate) node: u32,
    pub(crate) load: u64,
    /// Bytes in journals; 0 if unknown.
    pub(crate) bytes: u64,
    /// The shards of its earlier parts.
    pub(crate) earlier: Vec<ShardId>,
    /// Its new leader replays all of it, so it pauses longer than others.
    pub(crate) is_coordinator: bool,
    /// A reassignment has put it there.
    pub(crate) is_pinned: bool,
    /// It has moved a short while ago.
    pub(crate) is_resting: bool,
}

/// The steps that follow the evacuation.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Steps {
    pub(crate) disks: bool,
    pub(crate) load: bool,
    pub(crate) counts: bool,
}

/// Why a partition should move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Its shard is closed.
    Closed(ShardId),
    /// Its shard has reached its size.
    Full(ShardId),
    /// Its shard is kept for reassigned partitions, and it is not one of them.
    Unpinned(ShardId),
    /// A node with its records is short of space.
    Disk {
        /// That node.
        node: u32,
        /// How full its disk is.
        percent: u64,
    },
    /// Its node has more than the mean load.
    Load {
        /// That node.
        node: u32,
        /// Its load as a share of the mean.
        percent: u64,
    },
    /// Its node takes a larger partition.
    Exchange,
    /// Its node leads more partitions than another.
    Count,
}

/// A move that should be made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannedMove {
    /// The partition's stream.
    pub stream: StreamId,
    /// Its leader.
    pub from: u32,
    /// Its next leader.
    pub to: u32,
    /// The shard that it goes to; its own if only its records are to be copied.
    pub shard: ShardId,
    /// Whether its records are copied, too.
    pub drains: bool,
    /// Why.
    pub reason: Reason,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Closed(shard) => write!(f, "shard {} is closed", shard.0),
            Reason::Full(shard) => write!(f, "shard {} is full", shard.0),
            Reason::Unpinned(shard) => write!(f, "shard {} is kept for reassignments", shard.0),
            Reason::Disk { node, percent } => {
                write!(f, "the disk of node {node} is {percent} % full")
            }
            Reason::Load { node, percent } => {
                write!(f, "node {node} has {percent} % of the mean load")
            }
            Reason::Exchange => write!(f, "it makes room for a busier partition"),
            Reason::Count => write!(f, "its node leads more partitions than another"),
        }
    }
}

/// The moves that `picture` calls for. Each partition has one at most.
pub(crate) fn plan(picture: &Picture, steps: Steps) -> Vec<PlannedMove> {
    let mut draft = Draft::new(picture);
    if draft.loads.is_empty() {
        return Vec::new();
    }
    draft.evacuate();
    if steps.disks {
        draft.relieve_disks();
    }
    if steps.load {
        draft.even_load();
    }
    if steps.counts {
        draft.even_counts();
    }
    draft.moves.into_values().collect()
}

/// `percent` of `whole`.
fn share(whole: u64, percent: u64) -> u64 {
    u64::try_from(u128::from(whole) * u128::from(percent) / 100).unwrap_or(u64::MAX)
}

/// `part` as a percentage of `whole`.
fn percent(part: u64, whole: u64) -> u64 {
    let percent = (u128::from(part) * 100).checked_div(whole.into()).unwrap_or(0);
    u64::try_from(percent).unwrap_or(u64::MAX)
}

impl Picture {
    /// Whether some node has enough load for balancing to matter.
    pub(crate) fn is_busy(&self) -> bool {
        self.nodes.values().any(|node| node.load > self.load_min)
    }

    fn purpose_of(&self, partition: &PartitionPicture) -> Purpose {
        self.shards.get(&partition.shard).map(|shard| shard.purpose).unwrap_or_default()
    }

    /// Why the partition cannot stay in its shard.
    fn eviction(&self, partition: &PartitionPicture) -> Option<Reason> {
        match self.purpose_of(partition) {
            Purpose::Closed => Some(Reason::Closed(partition.shard)),
            _ if partition.is_pinned => None,
            Purpose::Full if partition.earlier.len() < EARLIER_PARTS_MAX => {
                Some(Reason::Full(partition.shard))
            }
            Purpose::Assigned => Some(Reason::Unpinned(partition.shard)),
            Purpose::Full | Purpose::Open => None,
        }
    }
}

/// The moves so far, and the nodes that take partitions as they would be afterwards.
#[derive(Clone)]
struct Draft<'a> {
    picture: &'a Picture,
    loads: BTreeMap<u32, u64>,
    counts: BTreeMap<u32, usize>,
    /// By index into the picture's partitions.
    moves: BTreeMap<usize, PlannedMove>,
    /// The highest load of an idle partition.
    idle_max: u64,
}

impl<'a> Draft<'a> {
    fn new(picture: &'a Picture) -> Draft<'a> {
        let targets = || picture.nodes.iter().filter(|(_, node)| node.target.is_some());
        Draft {
            picture,
            loads: map_of(targets().map(|(id, node)| (*id, node.load))),
            counts: map_of(targets().map(|(id, node)| (*id, node.partitions))),
            moves: BTreeMap::new(),
            idle_max: match picture.is_busy() {
                true => share(picture.load_min, IDLE_PERCENT),
                false => u64::MAX,
            },
        }
    }

    /// Whether a step may choose the partition.
    fn is_movable(&self, index: usize) -> bool {
        let partition = &self.picture.partitions[index];
        !partition.is_pinned
            && !partition.is_resting
            && self.picture.purpose_of(partition) == Purpose::Open
            && !self.moves.contains_key(&index)
    }

    /// Takes a partition off the totals of its node.
    fn take(&mut self, index: usize) {
        let partition = &self.picture.partitions[index];
        if let Some(load) = self.loads.get_mut(&partition.node) {
            *load = load.saturating_sub(partition.load);
        }
        if let Some(count) = self.counts.get_mut(&partition.node) {
            *count = count.saturating_sub(1);
        }
    }

    /// Gives a partition that was taken to the node `to`.
    fn put(&mut self, index: usize, to: u32, reason: Reason) {
        let partition = &self.picture.partitions[index];
        let shard = self.picture.nodes[&to].target.expect("only nodes with a target are chosen");
        self.loads.entry(to).and_modify(|load| *load = load.saturating_add(partition.load));
        self.counts.entry(to).and_modify(|count| *count += 1);
        let drains = matches!(reason, Reason::Disk { .. });
        let (stream, from) = (partition.stream, partition.node);
        self.moves.insert(index, PlannedMove { stream, from, to, shard, drains, reason });
    }

    fn send(&mut self, index: usize, to: u32, reason: Reason) {
        self.take(index);
        self.put(index, to, reason);
    }

    /// Places the partitions that cannot stay in their shards: the busiest first, each on the node with the least load,
    /// and then the idle ones by count.
    fn evacuate(&mut self) {
        let picture = self.picture;
        let evicted = picture.partitions.iter().enumerate();
        let mut evicted: Vec<(usize, Reason)> =
            evicted.filter_map(|(index, it)| Some((index, picture.eviction(it)?))).collect();
        evicted.cold_sort_by_key(|(index, _)| {
            let partition = &picture.partitions[*index];
            (Reverse(Some(partition.load).filter(|load| *load > self.idle_max)), partition.topic)
        });
        let stays = |(index, reason): &(usize, Reason)| {
            !matches!(reason, Reason::Closed(_))
                && self.loads.contains_key(&picture.partitions[*index].node)
        };
        let (staying, leaving): (Vec<_>, Vec<_>) = evicted.into_iter().partition(stays);
        for (index, reason) in staying {
            self.send(index, picture.partitions[index].node, reason);
        }
        leaving.iter().for_each(|(index, _)| self.take(*index));
        for (index, reason) in leaving {
            let partition = &picture.partitions[index];
            let is_idle = partition.load <= self.idle_max;
            let weight = |node: &u32| {
                let load = if is_idle { 0 } else { self.loads[node] };
                (load, self.counts[node], *node != partition.node)
            };
            let to = self.loads.keys().copied().min_by_key(weight).expect("there are targets");
            self.put(index, to, reason);
        }
    }
}
