//! `/cluster`: the nodes and shards as this node sees them, and what an operator can do about a node. Every operation
//! but an election responds with the cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::Level;
use thetis_catalog::{CatalogError, confirm_restore, restored_shards};
use thetis_cluster::{Loss, NodeOverview, Purpose, ShardOverview};
use thetis_types::ShardId;

use super::moves::{self, PartitionMove};
use crate::api::{Error, NoParams};
use crate::parameters::Parameters;
use crate::routes::Routes;
use crate::{Backend, ClusterMember, host_and_port};

operations! {
    /// Show the nodes and shards
    pub SHOW_CLUSTER: "GET /cluster", [Describe on Cluster],
        status(NoParams) -> Cluster;
    /// Move now the shards that would move after a while
    pub BALANCE_SHARDS: "POST /cluster/balance", [Alter on Cluster].changes(),
        balance(NoParams) -> Cluster;
    /// Have a node that has joined take its full part: it serves shards, and votes unless enough others do
    pub ADD_NODE: "POST /cluster/add", [Alter on Cluster].changes(),
        add(NodeNumber) -> Cluster;
    /// Have a node hand over its shards, and take no new ones until it is started again
    pub DRAIN_NODE: "POST /cluster/drain", [Alter on Cluster].changes(),
        drain(NodeNumber) -> Cluster;
    /// End a drain or a decommissioning
    pub RESUME_NODE: "POST /cluster/resume", [Alter on Cluster].changes(),
        resume(NodeNumber) -> Cluster;
    /// Fail as a decommissioning would, and change nothing
    pub CHECK_DECOMMISSION: "GET /cluster/decommission", [Describe on Cluster],
        check_decommission(NodeNumber) -> Cluster;
    /// Have the other nodes take all that a node has
    pub DECOMMISSION_NODE: "POST /cluster/decommission", [Alter on Cluster].changes(),
        decommission(NodeNumber) -> Cluster;
    /// Fail as a removal would, and change nothing
    pub CHECK_REMOVAL: "GET /cluster/removal", [Describe on Cluster],
        check_removal(RemoveNode) -> Cluster;
    /// Remove a node that is permanently lost
    pub REMOVE_NODE: "POST /cluster/remove", [Alter on Cluster].changes(),
        remove(RemoveNode) -> Cluster;
    /// Say how the shards without a quorum can go on, and with `force` have them do so
    pub ELECT_LEADERS: "POST /cluster/elect", [Alter on Cluster].changes(),
        elect(ElectLeaders) -> Vec<ClusterElection>;
    /// Raise the level, if all nodes run this release
    pub UPGRADE_CLUSTER: "POST /cluster/upgrade", [Alter on Cluster].changes(),
        upgrade(NoParams) -> Cluster;
    /// Count the shards whose metadata was restored from a backup
    pub CHECK_RESTORE: "GET /cluster/confirm-restore", [Describe on Cluster],
        check_restore(NoParams) -> RestoredShards;
    /// Accept the restored metadata
    pub CONFIRM_RESTORE: "POST /cluster/confirm-restore", [Alter on Cluster].changes(),
        accept_restore(NoParams) -> RestoredShards;
}

/// The shards whose restored metadata waits for a confirmation, or has just got it.
#[derive(Serialize, Deserialize)]
pub struct RestoredShards {
    /// How many there are.
    pub shards: usize,
}

/// The nodes and what they serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cluster {
    /// The node that was asked; none where it runs alone.
    pub node: Option<u32>,
    /// The external store that has the metadata; none where the nodes keep it themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    /// Which records and messages the nodes may use.
    #[serde(default)]
    pub level: u32,
    /// The level that an upgrade would reach: the highest that all nodes know.
    #[serde(default)]
    pub level_available: u32,
    /// How old the rest is, if the node cannot reach the metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated_seconds: Option<u64>,
    /// All nodes, including the unavailable ones.
    pub nodes: Vec<ClusterNode>,
    /// All shards: each has some of the partitions of all topics.
    pub shards: Vec<ClusterShard>,
    /// How many partitions are asked to move and have not yet.
    #[serde(default)]
    pub moves_pending: usize,
    /// The first of them.
    #[serde(default)]
    pub moves: Vec<PartitionMove>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterNode {
    /// Its number.
    pub node: u32,
    /// Where Kafka clients reach it.
    pub kafka: String,
    /// Whether it hands over what it serves, and takes nothing new.
    #[serde(default)]
    pub draining: bool,
    /// Whether it votes on metadata.
    #[serde(default)]
    pub votes: bool,
    /// Whether the cluster misses it.
    #[serde(default)]
    pub away: bool,
    /// Why it leads no shard that another node can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hindrance: Option<String>,
    /// Its rack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Whether it gives up its partitions, replicas and vote, to be removed.
    #[serde(default)]
    pub decommissioned: bool,
}

/// A shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterShard {
    /// Its number.
    pub shard: u32,
    /// Its leader; none while another one is looked for.
    pub owner: Option<u32>,
    /// The node that will serve it instead, once its replica has everything.
    #[serde(default)]
    pub moves_to: Option<u32>,
    /// How often it was taken over.
    pub epoch: u32,
    /// Its replicas.
    pub copies: Vec<ClusterReplica>,
    /// Its files that not all replicas have, as the leader last reported.
    #[serde(default)]
    pub underreplicated_files: Option<usize>,
    /// The node that should lead it, unless that was removed.
    #[serde(default)]
    pub home: Option<u32>,
    /// Which partitions it is for: `open`, `assigned`, `full` or `closed`.
    #[serde(default)]
    #[schemars(with = "String")]
    pub purpose: Purpose,
    /// The nodes that will get a replica.
    #[serde(default)]
    pub next_copies: Vec<u32>,
    /// Its partitions that copy their records from other shards.
    #[serde(default)]
    pub draining: usize,
}

/// A replica of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterReplica {
    /// The node that has it.
    pub node: u32,
    /// How it is, as the leader last reported.
    pub state: Option<String>,
}

/// How a shard goes on without its quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterElection {
    /// The shard.
    pub shard: u32,
    /// The node whose replica counts.
    pub leader: u32,
    /// The nodes whose replicas are given up.
    pub given_up: Vec<u32>,
    /// What may be lost, as a sentence.
    pub loss: String,
}

/// What a shard may lose, as a sentence for operators.
#[must_use]
pub fn loss_text(loss: Loss) -> &'static str {
    match loss {
        Loss::LastMoments => {
            "the replica was in sync; records acknowledged in the last moments may be lost"
        }
        Loss::Behind => {
            "the replica was behind or is damaged; the acknowledged records that it lacks are lost, and these may include old ones"
        }
        Loss::Everything => {
            "no replica is left; all records that are not in an object store or in BookKeeper are lost"
        }
    }
}

/// Which shards get a leader.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct ElectLeaders {
    /// Do it, and give up the missing replicas.
    #[serde(default)]
    pub force: bool,
    /// Only this shard.
    pub shard: Option<u32>,
}

impl Parameters for ElectLeaders {
    const USAGE: &'static str = "this page takes ?shard=NUMBER and ?force=true, both optional";
}

/// Which node to remove.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct RemoveNode {
    /// The node's number.
    pub node: u32,
    /// Remove it although a shard cannot get a leader without it.
    #[serde(default)]
    pub force: bool,
}

impl Parameters for RemoveNode {
    const USAGE: &'static str = NodeNumber::USAGE;
}

/// Names a node.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct NodeNumber {
    /// The node's number.
    pub node: u32,
}

impl Parameters for NodeNumber {
    const USAGE: &'static str = "name a node: add ?node=NUMBER to the path";
}

pub(crate) fn status(backend: &Backend, _: NoParams) -> Result<Cluster, Error> {
    Ok(backend.member.as_deref().map(describe).unwrap_or_default())
}

fn balance(backend: &Backend, _: NoParams) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.cluster().operator.balance().map_err(Error::unavailable)?;
    Ok(describe(member))
}

fn add(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    let member = backend.member()?;
    let mut nodes = member.cluster().overview.nodes().into_iter();
    let found = nodes.find(|it| it.node.id == number.node && !it.is_away);
    let name = found.ok_or_else(|| unknown(member, number.node))?.name;
    member.give_vote(name).map_err(Error::unavailable)?;
    resume(backend, number)
}

pub(crate) fn drain(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    set_draining(backend, number.node, true)
}

pub(crate) fn resume(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    set_draining(backend, number.node, false)
}

fn set_draining(backend: &Backend, node: u32, is_draining: bool) -> Result<Cluster, Error> {
    let member = backend.member()?;
    match member.cluster().operator.drain(node, is_draining).map_err(Error::unavailable)? {
        true => Ok(describe(member)),
        false => Err(unknown(member, node)),
    }
}

pub(crate) fn decommission(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.cluster().operator.decommission(number.node, false)?;
    Ok(describe(member))
}

pub(crate) fn check_decommission(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.cluster().operator.decommission(number.node, true)?;
    Ok(describe(member))
}

/// The name of a node in the metadata store, if the node can be removed.
fn removable(member: &dyn ClusterMember, which: RemoveNode) -> Result<u64, Error> {
    let name = member.cluster().operator.removable(which.node, which.force)?;
    name.ok_or_else(|| unknown(member, which.node))
}

fn check_removal(backend: &Backend, which: RemoveNode) -> Result<Cluster, Error> {
    let member = backend.member()?;
    removable(member, which)?;
    Ok(describe(member))
}

/// Removes a node that is gone for good: its membership first, so that another try finds its name again.
pub(crate) fn remove(backend: &Backend, which: RemoveNode) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.remove_member(removable(member, which)?).map_err(Error::unavailable)?;
    member.cluster().operator.forget_if(which.node, which.force).map_err(Error::unavailable)?;
    Ok(describe(member))
}

fn elect(
    backend: &Backend,
    ElectLeaders { shard, force }: ElectLeaders,
) -> Result<Vec<ClusterElection>, Error> {
    let cluster = backend.member()?.cluster();
    if let Some(shard) =
        shard.filter(|shard| cluster.overview.shards().iter().all(|it| it.shard.0 != *shard))
    {
        return Err(Error::not_found(format!(
            "there is no shard {shard}; `thetis cluster status` shows all"
        )));
    }
    let elections = cluster.operator.elect(shard.map(ShardId), force)?;
    let elections = elections.into_iter().map(|election| ClusterElection {
        shard: election.shard.0,
        leader: election.leader,
        given_up: election.given_up,
        loss: loss_text(election.loss).to_owned(),
    });
    Ok(elections.collect())
}

pub(crate) fn upgrade(backend: &Backend, _: NoParams) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.cluster().operator.upgrade().map_err(Error::unavailable)?;
    // The node's view follows a moment later.
    let Level(level) = Level::NEWEST;
    Ok(Cluster { level, level_available: level, ..describe(member) })
}

fn check_restore(backend: &Backend, _: NoParams) -> Result<RestoredShards, Error> {
    restored(restored_shards(&backend.catalog))
}

fn accept_restore(backend: &Backend, _: NoParams) -> Result<RestoredShards, Error> {
    restored(confirm_restore(&backend.catalog))
}

fn restored(shards: Result<Vec<ShardId>, CatalogError>) -> Result<RestoredShards, Error> {
    let shards = shards.map_err(|error| Error::unavailable(format!("{error}; call again")))?;
    Ok(RestoredShards { shards: shards.len() })
}

impl From<thetis_cluster::Error> for Error {
    fn from(error: thetis_cluster::Error) -> Error {
        use thetis_cluster::Error::{LowLevel, Meta, NoNode, TooFewNodes};
        match error {
            NoNode { .. } => Error::not_found(error),
            LowLevel | TooFewNodes { .. } => Error::conflict(error),
            Meta(_) => Error::unavailable(format!(
                "{error}. This needs a quorum of the metadata; start the nodes that are down, and check the network between them"
            )),
            _ => Error::unavailable(error),
        }
    }
}

fn unknown(member: &dyn ClusterMember, node: u32) -> Error {
    let flag = if member.external_store().is_some() { "--metadata" } else { "--join" };
    Error::not_found(format!(
        "there is no node {node}; `thetis cluster status` shows all, and `thetis serve {flag}` starts a new one"
    ))
}

fn describe(member: &dyn ClusterMember) -> Cluster {
    let cluster = member.cluster();
    let voters = member.voters();
    let node = |it: NodeOverview| ClusterNode {
        node: it.node.id,
        kafka: host_and_port(&it.node.kafka),
        draining: it.node.is_draining,
        rack: it.node.rack,
        decommissioned: it.is_leaving,
        votes: voters.contains(&it.name),
        away: it.is_away,
        hindrance: it.hindrance,
    };
    let shard = |it: ShardOverview| ClusterShard {
        shard: it.shard.0,
        owner: it.leader,
        moves_to: it.moves_to,
        epoch: u32::try_from(it.epoch).unwrap_or(u32::MAX),
        copies: it
            .replicas
            .into_iter()
            .map(|(node, state)| ClusterReplica { node, state })
            .collect(),
        underreplicated_files: it.underreplicated_files,
        home: it.home,
        purpose: it.purpose,
        next_copies: it.next_replicas,
        draining: it.draining,
    };
    let (moves_pending, moves) = moves::pending(cluster);
    Cluster {
        moves_pending,
        moves,
        node: Some(cluster.node()),
        metadata: member.external_store(),
        outdated_seconds: cluster.health.metadata_silence().map(|silence| silence.as_secs()),
        level: cluster.catalog().view().level.0,
        level_available: cluster.operator.level_known_to_all().0,
        shards: cluster.overview.shards().into_iter().map(shard).collect(),
        nodes: cluster.overview.nodes().into_iter().map(node).collect(),
    }
}
