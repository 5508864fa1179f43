//! States of a cluster that are made up, for tests of decisions.

use thetis_catalog::{Level, Node};
use thetis_meta::Version;
use thetis_types::ShardId;

use crate::records::{NodeRecord, Purpose, ReplicaRecord, ShardRecord, State, Term};

/// Nodes 1 to `count`, all there, and no shard.
pub(crate) fn with_nodes(count: u32) -> State {
    let mut state = State { level: Level::NEWEST, ..State::default() };
    for id in 1..=count {
        let record = NodeRecord::new(Node { id, ..Node::default() }, id.into(), String::new());
        state.nodes.insert(id, record);
        state.alive.insert(id);
    }
    state
}

/// The first of `replicas` is its home and its leader.
pub(crate) fn add_shard(state: &mut State, number: u32, purpose: Purpose, replicas: &[u32]) {
    let (shard, home) = (ShardId(number), replicas[0]);
    state.terms.insert(shard, (Term::new(1, Some(home)), Version(1)));
    state
        .replicas
        .insert(shard, replicas.iter().map(|&node| ReplicaRecord { node, copy: 1 }).collect());
    state.shards.insert(shard, ShardRecord { home, purpose, replicas: Vec::new() });
}
