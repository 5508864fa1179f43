//! The nodes of a cluster, and the states of a cluster that tests wait for.

use std::ops::{Deref, DerefMut};

use serde_json::Value;

use crate::api::Api;
use crate::builder::Listener;
use crate::server::Server;
use crate::wait::{eventually, such_that};

const REPLICAS: usize = 3;

/// A list of nodes. The node at index 0 has the number 1.
#[derive(Debug)]
pub struct Cluster(Vec<Server>);

impl Cluster {
    /// Starts those of the [members](crate::builder::Builder::members) that do not run, in their order. Returns when
    /// every node sees all replicas in sync.
    #[must_use]
    pub fn start(members: Vec<Server>) -> Cluster {
        let mut cluster = Cluster(Vec::new());
        let count = members.len();
        for mut node in members {
            if !node.is_running() {
                node.start_again();
            }
            cluster.push(node);
            // So that the first shards have their replicas on the first nodes, however fast further ones start.
            if cluster.len() == REPLICAS || cluster.len() == count {
                cluster.await_replicas();
            }
        }
        cluster
    }

    /// The addresses of all nodes for Kafka's clients, separated by commas.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        Vec::from_iter(self.iter().map(Server::bootstrap)).join(",")
    }

    /// One listener of all nodes.
    #[must_use]
    pub fn addresses(&self, listener: Listener) -> Vec<String> {
        self.iter().map(|node| node.address(listener).to_owned()).collect()
    }

    /// Waits until each node sees one shard for each node, and all their replicas in sync as far as it can tell.
    #[track_caller]
    pub fn await_replicas(&self) {
        await_replicas(&Vec::from_iter(self.iter().map(Server::api)));
    }

    /// [`Cluster::await_replicas`], and then no shard is about to move back to a node that was away.
    #[track_caller]
    pub fn await_balance(&self) {
        self.await_replicas();
        self[0].await_command("cluster balance --leaders-only");
        self.await_replicas();
    }

    /// Waits until other nodes serve what the node with the number `lost` did, as the node at the index `asked` sees it.
    #[track_caller]
    pub fn await_takeover(&self, lost: usize, asked: usize) {
        // A shard has its owner a moment before that has opened it.
        let serves = |replica: &Value| replica["state"] == "serves" && replica["node"] != lost;
        let is_served = |shard: &Value| list(&shard["copies"]).iter().any(serves);
        eventually("the lost node's shards are served by others", || {
            such_that(self[asked].status(), |status| {
                let shards = list(&status["shards"]);
                shards.len() == self.len() && shards.iter().all(is_served)
            })
        });
    }
}

impl Deref for Cluster {
    type Target = Vec<Server>;

    fn deref(&self) -> &Vec<Server> {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Vec<Server> {
        &mut self.0
    }
}

/// [`Cluster::await_replicas`] for nodes that another program has started.
#[track_caller]
pub fn await_replicas(nodes: &[Api]) {
    let is_in_sync =
        |replica: &Value| matches!(replica["state"].as_str(), None | Some("serves" | "follows"));
    let is_whole = |shard: &Value| {
        let replicas = list(&shard["copies"]);
        replicas.len() == REPLICAS.min(nodes.len()) && replicas.iter().all(is_in_sync)
    };
    let sees_all = |status: &Value| {
        let shards = list(&status["shards"]);
        shards.len() == nodes.len() && shards.iter().all(is_whole)
    };
    eventually("each shard has all its replicas", || {
        nodes.iter().try_for_each(|node| such_that(node.status(), sees_all).map(drop))
    });
}

/// The items of a JSON array; none of anything else.
#[must_use]
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
