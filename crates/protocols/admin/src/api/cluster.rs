//! The cluster, its balance and its moves: the functions of `operations` under the rules of the API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Code, Error, NoParams, Outcome, Request, Routes};
use crate::operations::cluster::{self, Cluster, NodeNumber, RemoveNode};
use crate::operations::moves::{self, ClusterPlan, MovePartitions, Moved, NodeLoad};

operations! {
    /// Show nodes, shards, replicas and pending moves
    SHOW_CLUSTER: "GET /api/v1/cluster", [Describe on Cluster],
        status(NoParams) -> Cluster;
    /// Show whether the cluster is balanced
    pub SHOW_BALANCE: "GET /api/v1/cluster/balance", [Describe on Cluster],
        balance(NoParams) -> Balance;
    /// Show what a rebalance would move
    SHOW_PLAN: "GET /api/v1/cluster/plan", [Describe on Cluster],
        plan(NoParams) -> ClusterPlan;
    /// Even out load, partitions and replicas
    REBALANCE: "POST /api/v1/cluster/rebalance", [Alter on Cluster].changes(),
        rebalance(NoParams) -> ClusterPlan;
    /// Move partitions to a node
    MOVE_PARTITIONS: "POST /api/v1/cluster/moves", [Alter on Cluster].changes(),
        move_partitions(NoParams, MovePartitions) -> Moved;
    /// Raise the cluster's level after an upgrade
    UPGRADE_CLUSTER: "POST /api/v1/cluster/upgrade", [Alter on Cluster].changes(),
        upgrade(NoParams) -> Cluster;
    /// Hand a node's shards to other nodes
    DRAIN_NODE: "POST /api/v1/nodes/{node}/drain", [Alter on Cluster].changes(),
        drain(NodeNumber) -> Cluster;
    /// End a drain or a decommissioning
    RESUME_NODE: "POST /api/v1/nodes/{node}/resume", [Alter on Cluster].changes(),
        resume(NodeNumber) -> Cluster;
    /// Move everything off a node
    DECOMMISSION_NODE: "POST /api/v1/nodes/{node}/decommission", [Alter on Cluster].changes(),
        decommission(Leaving) -> Cluster;
    /// Remove a node that is permanently lost
    REMOVE_NODE: "DELETE /api/v1/nodes/{node}", [Alter on Cluster].changes(),
        remove(Leaving) -> Cluster;
}

/// Whether the nodes carry equal shares.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Balance {
    /// Whether all nodes report, and none has much more load, or many more partitions, than the mean.
    pub is_balanced: bool,
    /// The result as a sentence, which names the node that carries too much.
    pub verdict: String,
    /// What each node carries; empty for a node that runs alone.
    pub nodes: Vec<NodeLoad>,
    /// How many partitions a rebalance would move.
    pub moves_planned: usize,
}

/// The share of the mean above which a node carries too much.
const UNBALANCED_PERCENT: u64 = 125;
/// Below these distances from the mean, a share says nothing.
const EXCESS_LOAD_MIN: u64 = 1 << 20;
const EXCESS_PARTITIONS_MIN: u64 = 4;

#[derive(Deserialize, JsonSchema)]
struct Leaving {
    /// The node's number.
    node: u32,
    /// Only check whether it can be done.
    #[serde(default)]
    dry_run: bool,
}

/// A change that failed for want of the metadata may still have been written.
fn uncertain(error: Error) -> Error {
    if error.code == Code::Unavailable { error.with_outcome(Outcome::Unknown) } else { error }
}

fn status(request: &Request, _: NoParams) -> Result<Cluster, Error> {
    cluster::status(&request.backend, NoParams {})
}

fn plan(request: &Request, _: NoParams) -> Result<ClusterPlan, Error> {
    match request.backend.member {
        Some(_) => moves::rebalance(&request.backend, true),
        None => Ok(ClusterPlan::default()),
    }
}

fn balance(request: &Request, _: NoParams) -> Result<Balance, Error> {
    let ClusterPlan { nodes, moves_planned, .. } = plan(request, NoParams {})?;
    let excess = excess(&nodes, "load", |it| it.load, EXCESS_LOAD_MIN).or_else(|| {
        excess(&nodes, "number of partitions", |it| it.partitions as u64, EXCESS_PARTITIONS_MIN)
    });
    let mut shards = request.backend.member.iter().flat_map(|it| it.cluster().overview.shards());
    let is_settling = shards.any(|it| it.home.is_some() && it.home != it.leader);
    let members = request.backend.member.iter().flat_map(|it| it.cluster().overview.nodes());
    let mut staying = members.filter(|it| !it.is_leaving).map(|it| it.node.id);
    if let Some(silent) = staying.find(|node| nodes.iter().all(|it| it.node != *node)) {
        let verdict = format!("node {silent} reports no load; it may be away");
        return Ok(Balance { is_balanced: false, verdict, nodes, moves_planned });
    }
    let verdict = match &excess {
        None if nodes.len() < 2 => "there is only one node".to_owned(),
        None if moves_planned > 0 => format!(
            "the cluster is balanced, though `thetis cluster balance` would still move {moves_planned} of its partitions"
        ),
        None => "the cluster is balanced".to_owned(),
        Some(excess) if is_settling => {
            format!("{excess}; some shards wait for their usual leaders to return")
        }
        Some(excess) if moves_planned > 0 => {
            format!("{excess}; `thetis cluster balance` evens it out")
        }
        Some(excess) => {
            format!("{excess}; no move would help: its partitions are pinned, or too few to share")
        }
    };
    Ok(Balance { is_balanced: excess.is_none(), verdict, nodes, moves_planned })
}

/// Names the node that has too much of something.
fn excess(
    nodes: &[NodeLoad],
    what: &str,
    amount: fn(&NodeLoad) -> u64,
    excess_min: u64,
) -> Option<String> {
    let most = nodes.iter().max_by_key(|it| amount(it))?;
    let total: u64 = nodes.iter().map(amount).sum();
    let count = nodes.len() as u64;
    let percent = (100 * amount(most) * count).checked_div(total)?;
    (percent > UNBALANCED_PERCENT && amount(most) - total / count >= excess_min)
        .then(|| format!("node {} has {percent} % of the mean {what}", most.node))
}

fn rebalance(request: &Request, _: NoParams) -> Result<ClusterPlan, Error> {
    moves::rebalance(&request.backend, false).map_err(uncertain)
}

fn move_partitions(request: &Request, _: NoParams, asked: MovePartitions) -> Result<Moved, Error> {
    let which = asked.partition.map_or("all partitions".to_owned(), |it| format!("partition {it}"));
    request.audit(
        thetis_access::Resource::Topic,
        &asked.topic,
        format!("{which} to node {}", asked.node),
    );
    moves::move_partitions(&request.backend, asked).map_err(uncertain)
}

fn upgrade(request: &Request, _: NoParams) -> Result<Cluster, Error> {
    cluster::upgrade(&request.backend, NoParams {}).map_err(uncertain)
}

fn drain(request: &Request, node: NodeNumber) -> Result<Cluster, Error> {
    cluster::drain(&request.backend, node).map_err(uncertain)
}

fn resume(request: &Request, node: NodeNumber) -> Result<Cluster, Error> {
    cluster::resume(&request.backend, node).map_err(uncertain)
}

fn decommission(request: &Request, Leaving { node, dry_run }: Leaving) -> Result<Cluster, Error> {
    match dry_run {
        true => cluster::check_decommission(&request.backend, NodeNumber { node }),
        false => cluster::decommission(&request.backend, NodeNumber { node }).map_err(uncertain),
    }
}

fn remove(request: &Request, Leaving { node, dry_run }: Leaving) -> Result<Cluster, Error> {
    let backend = &request.backend;
    backend.node_or_this(Some(node))?;
    backend.member()?.cluster().operator.removable(node, false).map_err(|error| match error {
        thetis_cluster::Error::Meta(_) => Error::unavailable(error),
        _ => Error::conflict(error),
    })?;
    match dry_run {
        true => status(request, NoParams {}),
        false => cluster::remove(backend, RemoveNode { node, force: false }).map_err(uncertain),
    }
}
