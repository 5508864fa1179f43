//! `/cluster/move`, `/cluster/plan` and `/cluster/rebalance`: moving partitions between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Catalog, Partition};
use thetis_types::{StreamId, set_of};

use crate::Backend;
use crate::api::topics::check_partition;
use crate::api::{Error, NoParams};
use crate::parameters::Parameters;
use crate::routes::Routes;

/// How long a request to move waits before it responds with what is left.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Moves that `/cluster` and a plan list one by one.
const PENDING_LISTED_MAX: usize = 100;
const PLANNED_LISTED_MAX: usize = 10_000;

operations! {
    /// Move partitions to a node, and wait a few seconds for them
    pub MOVE_PARTITIONS: "POST /cluster/move", [Alter on Cluster].changes(),
        move_partitions(MovePartitions) -> Moved;
    /// Show what a rebalance would move
    pub SHOW_PLAN: "GET /cluster/plan", [Describe on Cluster],
        show_plan(NoParams) -> ClusterPlan;
    /// Even out load, partitions and replicas
    pub REBALANCE: "POST /cluster/rebalance", [Alter on Cluster].changes(),
        run_plan(NoParams) -> ClusterPlan;
}

/// A partition that moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionMove {
    /// Its topic.
    pub topic: String,
    /// Its index; in a text topic with segments, that of the segment.
    pub partition: usize,
    /// Its leader, if it has one.
    pub from: Option<u32>,
    /// Its next leader, if the shard has one.
    pub to: Option<u32>,
    /// The shard that it goes to.
    pub shard: u32,
    /// Whether its records follow.
    pub drain: bool,
    /// Why it moves, in a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// How far a request to move has got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Moved {
    /// The topic.
    pub topic: String,
    /// The node that the partitions go to.
    pub node: u32,
    /// How many were named.
    pub partitions: usize,
    /// How many of them are not there yet. The same request waits for them again.
    pub pending: usize,
}

/// What balancing does, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterPlan {
    /// The nodes before the moves.
    pub nodes: Vec<NodeLoad>,
    /// How many partitions move.
    pub moves_planned: usize,
    /// The first of them.
    pub moves: Vec<PartitionMove>,
    /// The replicas that move.
    pub replicas: Vec<ReplicaMove>,
}

/// What a node carries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLoad {
    /// Its number.
    pub node: u32,
    /// Bytes written and read in a second, and 1 KiB for each append.
    pub load: u64,
    /// The partitions that it leads.
    pub partitions: usize,
    /// How full its disk is.
    pub disk_percent: Option<u64>,
}

/// A replica that moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaMove {
    /// Its shard.
    pub shard: u32,
    /// The node that has it.
    pub from: u32,
    /// The node that gets it.
    pub to: u32,
    /// Why.
    pub reason: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct MovePartitions {
    /// The topic.
    pub topic: String,
    /// The partition; all by default.
    pub partition: Option<u32>,
    /// The node that should lead it.
    pub node: u32,
    /// Whether its old records are copied there, too.
    #[serde(default)]
    pub drain: bool,
}

impl Parameters for MovePartitions {
    const USAGE: &'static str =
        "this page takes ?topic=NAME&node=NUMBER, and optionally &partition=NUMBER and &drain=true";
}

pub(crate) fn move_partitions(backend: &Backend, asked: MovePartitions) -> Result<Moved, Error> {
    let MovePartitions { topic: name, partition, node, drain } = asked;
    let cluster = backend.member()?.cluster();
    // Another node may have added partitions a moment ago.
    backend.catalog.look(&name).map_err(Error::unavailable)?;
    let topic = backend.topic(&name)?;
    check_partition(&topic, partition)?;
    let streams = match partition {
        Some(index) => vec![topic.partitions[index as usize].id()],
        None => topic.partitions.iter().map(Partition::id).collect(),
    };
    cluster.moves.move_partitions(&streams, node, drain)?;
    let pending = cluster.moves.await_partitions(&streams, (node, drain), MOVE_WAIT_MAX)?.len();
    Ok(Moved { topic: name, node, partitions: streams.len(), pending })
}

fn show_plan(backend: &Backend, _: NoParams) -> Result<ClusterPlan, Error> {
    rebalance(backend, true)
}

fn run_plan(backend: &Backend, _: NoParams) -> Result<ClusterPlan, Error> {
    rebalance(backend, false)
}

pub(crate) fn rebalance(backend: &Backend, is_dry_run: bool) -> Result<ClusterPlan, Error> {
    let plan = backend.member()?.cluster().moves.rebalance(is_dry_run)?;
    let listed = || plan.moves.iter().take(PLANNED_LISTED_MAX);
    let mut names = names(&backend.catalog, &set_of(listed().map(|it| it.stream)));
    let moves = listed().filter_map(|planned| {
        let (topic, partition) = names.remove(&planned.stream)?;
        Some(PartitionMove {
            topic,
            partition,
            from: Some(planned.from),
            to: Some(planned.to),
            shard: planned.shard.0,
            drain: planned.drains,
            reason: Some(planned.reason.to_string()),
        })
    });
    let nodes = plan.nodes.iter().map(|it| NodeLoad {
        node: it.node,
        load: it.load,
        partitions: it.partitions,
        disk_percent: it.disk.map(thetis_cluster::DiskUse::percent),
    });
    let replicas = plan.replicas.iter().map(|it| ReplicaMove {
        shard: it.shard.0,
        from: it.from,
        to: it.to,
        reason: match it.is_home {
            true => format!("node {} should lead the shard", it.to),
            false => format!("node {} has more replicas than node {}", it.from, it.to),
        },
    });
    Ok(ClusterPlan {
        nodes: nodes.collect(),
        moves_planned: plan.moves.len(),
        moves: moves.collect(),
        replicas: replicas.collect(),
    })
}

/// How many moves are requested, and the first of them.
pub(super) fn pending(cluster: &thetis_cluster::Cluster) -> (usize, Vec<PartitionMove>) {
    let requested = cluster.moves.requested_moves();
    let listed = || requested.iter().take(PENDING_LISTED_MAX);
    let mut names = names(cluster.catalog(), &set_of(listed().map(|(stream, _)| *stream)));
    let view = cluster.catalog().view();
    let moves = listed().filter_map(|(stream, request)| {
        let (topic, partition) = names.remove(stream)?;
        Some(PartitionMove {
            topic,
            partition,
            from: view.server_of(*stream).map(|node| node.id),
            to: view.owner(request.to).map(|node| node.id),
            shard: request.to.0,
            drain: request.drains,
            reason: None,
        })
    });
    (requested.len(), moves.collect())
}

/// The topic and the index of each stream that a topic has.
fn names(catalog: &Catalog, streams: &BTreeSet<StreamId>) -> BTreeMap<StreamId, (String, usize)> {
    let mut names = BTreeMap::new();
    for topic in if streams.is_empty() { Vec::new() } else { catalog.list() } {
        let its = topic.partitions.iter().enumerate().filter(|(_, it)| streams.contains(&it.id()));
        names.extend(its.map(|(index, it)| (it.id(), (topic.name.clone(), index))));
    }
    names
}
