//! `/cluster`: the nodes and shards as this node sees them, and what an operator can do about a node. Every operation
//! responds with the cluster.

use serde::{Deserialize, Serialize};
use thetis_catalog::{Level, Node};

use crate::routes::{Error, NoParameters, Parameters, Routes};
use crate::{Backend, ClusterMember, host_and_port};

pub(super) fn routes(routes: Routes) -> Routes {
    routes
        .get("/cluster", status)
        .post("/cluster/balance", balance)
        .post("/cluster/add", add)
        .post("/cluster/drain", |backend, node| drain(backend, node, true))
        .post("/cluster/resume", |backend, node| drain(backend, node, false))
        .post("/cluster/remove", remove)
        .post("/cluster/upgrade", upgrade)
}

/// The nodes and what they serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The nodes that are there.
    pub nodes: Vec<ClusterNode>,
    /// All shards: each has some of the partitions of all topics.
    pub shards: Vec<ClusterShard>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
}

/// A shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterShard {
    /// Its number.
    pub shard: u32,
    /// Its leader; none while another one is looked for.
    pub owner: Option<u32>,
    /// The node that is to serve it instead, once its replica has everything.
    #[serde(default)]
    pub moves_to: Option<u32>,
    /// How often it was taken over.
    pub epoch: u32,
    /// Its replicas.
    pub copies: Vec<ClusterReplica>,
    /// Its files that not all replicas have; only the leader knows.
    #[serde(default)]
    pub underreplicated_files: Option<usize>,
}

/// A replica of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReplica {
    /// The node that has it.
    pub node: u32,
    /// How it is; only the leader knows.
    pub state: Option<String>,
}

/// Names a node.
#[derive(Clone, Copy, Deserialize)]
struct NodeNumber {
    node: u32,
}

impl Parameters for NodeNumber {
    const USAGE: &'static str = "name a node: add ?node=NUMBER to the path";
}

fn status(backend: &Backend, _: NoParameters) -> Result<Cluster, Error> {
    Ok(backend.member.as_deref().map(describe).unwrap_or_default())
}

/// Moves now the shards that would move after a while.
fn balance(backend: &Backend, _: NoParameters) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.cluster().balance().map_err(Error::unavailable)?;
    Ok(describe(member))
}

/// Has a node that has joined take its full part: it serves shards, and votes unless enough others do.
fn add(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    let member = backend.member()?;
    let name = member.cluster().name(number.node).ok_or_else(|| unknown(member, number))?;
    member.give_vote(name).map_err(Error::unavailable)?;
    drain(backend, number, false)
}

/// Has a node hand over its shards and take no new ones until it is started again, or ends that.
fn drain(backend: &Backend, number: NodeNumber, is_draining: bool) -> Result<Cluster, Error> {
    let member = backend.member()?;
    match member.cluster().drain(number.node, is_draining).map_err(Error::unavailable)? {
        true => Ok(describe(member)),
        false => Err(unknown(member, number)),
    }
}

/// Removes a node that is gone for good: its membership first, so that another try finds its name again.
fn remove(backend: &Backend, number: NodeNumber) -> Result<Cluster, Error> {
    let member = backend.member()?;
    let name = member.cluster().lost(number.node).map_err(Error::unavailable)?;
    let name = name.ok_or_else(|| unknown(member, number))?;
    member.remove_member(name).map_err(Error::unavailable)?;
    member.cluster().forget(number.node).map_err(Error::unavailable)?;
    Ok(describe(member))
}

/// Raises the level, if all nodes run this release.
fn upgrade(backend: &Backend, _: NoParameters) -> Result<Cluster, Error> {
    let member = backend.member()?;
    member.cluster().upgrade().map_err(Error::unavailable)?;
    // The node's view follows a moment later.
    let Level(level) = Level::NEWEST;
    Ok(Cluster { level, level_available: level, ..describe(member) })
}

fn unknown(member: &dyn ClusterMember, NodeNumber { node }: NodeNumber) -> Error {
    let flag = if member.external_store().is_some() { "--metadata" } else { "--join" };
    Error::NotFound(format!(
        "there is no node {node}; `thetis cluster status` shows all, and `thetis serve {flag}` starts a new one"
    ))
}

fn describe(member: &dyn ClusterMember) -> Cluster {
    let cluster = member.cluster();
    let view = cluster.catalog().view();
    let mut states = cluster.copies();
    let files = cluster.underreplicated_files();
    let voters = member.voters();
    let node = |node: &Node| ClusterNode {
        node: node.id,
        kafka: host_and_port(&node.kafka),
        draining: node.is_draining,
        votes: cluster.name(node.id).is_some_and(|name| voters.contains(&name)),
    };
    let shards = view.shards.iter().map(|(id, shard)| {
        let mut states = states.remove(id).unwrap_or_default();
        let replica = |node: &u32| ClusterReplica { node: *node, state: states.remove(node) };
        ClusterShard {
            shard: id.0,
            owner: shard.owner,
            moves_to: cluster.moves_to(*id),
            epoch: shard.epoch,
            copies: shard.copies.iter().map(replica).collect(),
            underreplicated_files: files.get(id).copied(),
        }
    });
    Cluster {
        node: Some(cluster.node()),
        metadata: member.external_store(),
        level: view.level.0,
        level_available: cluster.level_known_to_all().0,
        shards: shards.collect(),
        nodes: view.nodes.values().map(node).collect(),
    }
}
