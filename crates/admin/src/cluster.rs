//! A cluster as one of its nodes sees it, as `/cluster` answers and its clients read. Plain values with the names they
//! have on the wire; fields are only added.

use serde::{Deserialize, Serialize};

/// The nodes and what they serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The node that was asked; none where it runs alone.
    pub node: Option<u32>,
    /// The external store that has the metadata; none where the nodes keep it themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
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
    /// The node that serves it; none while another one is looked for.
    pub owner: Option<u32>,
    /// The node that is to serve it instead, once its copy has everything.
    #[serde(default)]
    pub moves_to: Option<u32>,
    /// How often it was taken over.
    pub epoch: u32,
    /// Its copies.
    pub copies: Vec<ClusterCopy>,
    /// Its files that not all copies have; only the owner knows.
    #[serde(default)]
    pub underreplicated_files: Option<usize>,
}

/// A copy of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCopy {
    /// The node that has it.
    pub node: u32,
    /// How it is; only the owner knows.
    pub state: Option<String>,
}

/// What an operator can do about a node of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAct {
    /// Have it take its full part: it serves shards, and votes unless enough others do.
    Add,
    /// Have it hand over what it serves, and take nothing new until it is started again.
    Drain,
    /// End that.
    Resume,
    /// Forget it: it is gone for good.
    Remove,
}

/// Names a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNumber {
    /// Its number.
    pub node: u32,
}
