//! Why a node cannot join its cluster, or a change of the cluster fails.

use std::io;

use thetis_catalog::{CatalogError, Level};
use thetis_meta::{MetaError, UnreadableRecord};
use thetis_types::{BrokenInvariant, ErrorKind, ShardId};

/// Why a node is not part of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Metadata failed.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// Topics cannot be read.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// A record cannot be understood.
    #[error(transparent)]
    Record(#[from] UnreadableRecord),
    /// Only a node that is gone can be removed.
    #[error("node {node} is running; stop it first")]
    Alive {
        /// The node.
        node: u32,
    },
    /// Removing the node would leave shards without a way to a leader.
    #[error(
        "node {node} was not removed: shards {shards:?} have no leader, and too few of their other replicas are available; start \
         the node, or if its disk is lost, run `thetis cluster elect` first"
    )]
    Needed {
        /// The node.
        node: u32,
        /// The shards.
        shards: Vec<u32>,
    },
    /// A member of the metadata store has no record of a node.
    #[error(
        "this node never finished joining its cluster, and has none of its records; use another node's directory"
    )]
    NeverJoined,
    /// No node can be part of a cluster before the one that has founded it.
    #[error("the node that created the cluster has not finished its first start")]
    NoFounder,
    /// A new node asks for a number that another one has or had.
    #[error(
        "the number {wanted} was given to a node with another data directory, and is never given again; start with \
         that directory, or with a new number such as {free}"
    )]
    NumberTaken {
        /// The number that it asks for.
        wanted: u32,
        /// One that is free.
        free: u32,
    },
    /// A node lacks a setting that keeps clients out on the others.
    #[error(
        "{key} is set on node {node} but not here, so this node has not joined; set it too, or to \"false\" or \"\" if this \
         node is to do without it"
    )]
    OmittedGuard {
        /// The setting.
        key: &'static str,
        /// One of the others.
        node: u32,
    },
    /// A node names another BookKeeper than the others.
    #[error(
        "bookkeeper.url names another BookKeeper than that of node {node}, so this node has not joined; give all nodes the same"
    )]
    OtherBookKeeper {
        /// One of the others.
        node: u32,
    },
    /// A node asks for another number than it has.
    #[error("the data directory is that of node {node}, not of node {wanted}")]
    OtherNumber {
        /// The number that it asks for.
        wanted: u32,
        /// The number that it has.
        node: u32,
    },
    /// Another process runs on a copy of this node's directory.
    #[error(
        "the data directory is a copy of that of node {node}, which is running at {address}; start a new node with an \
         empty directory"
    )]
    Cloned {
        /// The number of both.
        node: u32,
        /// Where the other process listens.
        address: String,
    },
    /// Another process has taken this node's place while it ran.
    #[error(
        "another process runs as node {node} at {other}, on a copy of its data directory, so the one at {own} has stopped; \
         keep only one of them, and start the other with an empty directory"
    )]
    Displaced {
        /// The number of both.
        node: u32,
        /// Where the other process listens.
        other: String,
        /// Where this one does.
        own: String,
    },
    /// The directory of a shard's journal belongs to another store.
    #[error("the directory for {shard} {objection}")]
    ForeignJournal {
        /// The shard.
        shard: ShardId,
        /// What shows that, as the end of a sentence about the directory.
        objection: String,
    },
    /// An invariant is broken, and this node has stopped its replica of the shard.
    #[error(transparent)]
    Broken(#[from] BrokenInvariant),
    /// A replica of this node cannot be used.
    #[error("{0}")]
    Replica(#[from] thetis_replication::Refusal),
    /// A node has not created the replica that it should have.
    #[error("node {node} has not created its replica: {why}")]
    NoReplica {
        /// The node.
        node: u32,
        /// The cause.
        why: String,
    },
    /// The level cannot rise yet.
    #[error(
        "the level is unchanged: nodes {nodes:?} last ran an older release; start them with this one, or remove those that \
         are gone with `thetis cluster remove`"
    )]
    OlderNodes {
        /// Their numbers.
        nodes: Vec<u32>,
    },
    /// Nodes of 0.2.0 could not follow.
    #[error(
        "partitions cannot move at level 0, where nodes may run an older release; once all run this one, run `thetis \
         cluster upgrade`"
    )]
    LowLevel,
    /// An operator has named a node that the cluster does not have.
    #[error("there is no node {node}; `thetis cluster status` shows all")]
    NoNode {
        /// The number.
        node: u32,
    },
    /// A node has no shard that partitions could move to.
    #[error("node {node} cannot accept partitions now: {why}")]
    NoTarget {
        /// The node.
        node: u32,
        /// Why not, and what to do.
        why: &'static str,
    },
    /// The other nodes could not take a node's replicas.
    #[error(
        "node {node} was not decommissioned: only {left} nodes would stay, and records have {} replicas; add a node first. \
         To continue with fewer replicas, stop the node and run `thetis cluster remove {node}`, if most voters still run then",
        thetis_catalog::REPLICAS_MAX
    )]
    TooFewNodes {
        /// The node.
        node: u32,
        /// How many would stay.
        left: usize,
    },
    /// Another node does not respond.
    #[error("node {node} cannot be reached: {why}")]
    NotReached {
        /// The node.
        node: u32,
        /// What failed.
        why: String,
    },
    /// The cluster has been upgraded beyond this binary.
    #[error(
        "the cluster is at level {}, and this release knows up to {}; start the node with a newer release",
        level.0,
        Level::NEWEST.0
    )]
    NewerLevel {
        /// The cluster's level.
        level: Level,
    },
    /// A thread could not be started.
    #[error("could not start: {0}")]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether another attempt may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        let kind = match self {
            Error::Meta(error) => error.kind(),
            Error::Catalog(error) => error.kind(),
            Error::NoFounder | Error::NoReplica { .. } => return true,
            _ => return false,
        };
        kind == ErrorKind::Unavailable
    }
}
