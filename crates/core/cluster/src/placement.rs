//! Decides how many replicas a shard has, and where. The leader gives replicas to new nodes, rebuilds the replica of a
//! node whose disk was emptied, and replaces a node that stays away or is decommissioned.

mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thetis_catalog::REPLICAS_MAX;
use thetis_meta::Version;
use thetis_types::{ColdSort, ShardId, set_of};

use crate::identity::distinct;
use crate::local::LocalNode;
use crate::records::{ReplicaRecord, State};
use crate::replaced::AbsenceTracker;
use crate::served::has_quorum;

/// The replicas of a shard as its leader wants them.
pub(crate) struct Plan {
    /// Those that metadata names, without the mistakes of older releases.
    pub(crate) settled: Vec<ReplicaRecord>,
    /// Whether the record has such mistakes, and must be replaced.
    is_misnamed: bool,
    /// The version of their record.
    version: Version,
    /// Those that are to take their place, once they have everything.
    next: Option<Vec<ReplicaRecord>>,
    /// Since when nodes are missed, by the monotonic clock.
    missed: BTreeMap<u32, Duration>,
}

impl Plan {
    /// The plan of the leader that has the replica `own`.
    pub(crate) fn of((stored, version): (Vec<ReplicaRecord>, Version), own: ReplicaRecord) -> Plan {
        let settled = distinct(&stored, own);
        Plan {
            is_misnamed: settled != stored,
            settled,
            version,
            next: None,
            missed: BTreeMap::new(),
        }
    }

    /// The nodes that are to have replicas, once lost ones are given up.
    fn nodes(
        &mut self,
        shard: ShardId,
        local: &LocalNode,
        absences: &AbsenceTracker,
        state: &State,
    ) -> Vec<u32> {
        let now = local.now();
        let replace_after = *absences.replace_after.lock();
        self.missed.retain(|node, _| !state.alive.contains(node));
        for replica in &self.settled {
            if !state.alive.contains(&replica.node) {
                self.missed.entry(replica.node).or_insert(now);
            }
        }
        // This leader has every record, but acknowledges none until it has other followers.
        let is_stuck = !has_quorum(shard, state);
        let is_kept = |node: &u32| {
            let since = self.missed.get(node);
            state.nodes.contains_key(node)
                && since.is_none_or(|since| now.saturating_sub(*since) < replace_after)
                && !(is_stuck && absences.is_replaced(*node, shard, state))
        };
        let kept: Vec<u32> = self.settled.iter().map(|it| it.node).filter(is_kept).collect();
        choose(local.me, &kept, &state.record(shard).replicas, state)
    }
}

/// The nodes with replicas of a new shard, its `leader` first.
pub(crate) fn first_nodes(leader: u32, wanted: &[u32], state: &State) -> Vec<u32> {
    choose(leader, &[leader], wanted, state)
}

/// The nodes that are to have replicas: the leader, those that are `wanted`, those that have `kept` theirs, and then others
/// with few. A decommissioned node keeps its replica only while no other can take it.
fn choose(leader: u32, kept: &[u32], wanted: &[u32], state: &State) -> Vec<u32> {
    let stays = |node: &u32| !state.leaving.contains(node);
    let is_usable = |node: &u32| stays(node) && (kept.contains(node) || state.may_follow(*node));
    let fill = |nodes: &mut Vec<u32>, more: &mut dyn Iterator<Item = u32>| {
        for node in more {
            if nodes.len() < REPLICAS_MAX && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
    };
    // In the order of the record, so that the same nodes are no change.
    let rank = |node: &u32| kept.iter().position(|it| it == node).unwrap_or(kept.len());
    let mut fixed = vec![leader];
    fill(&mut fixed, &mut wanted.iter().copied().filter(is_usable));
    let mut nodes = fixed.clone();
    fill(&mut nodes, &mut kept.iter().copied().filter(stays));
    nodes.cold_sort_by_key(rank);
    let others = set_of(state.alive.iter().copied().filter(|it| state.may_follow(*it)));
    let mut nodes = spread(nodes, &fixed, others, state);
    fill(&mut nodes, &mut kept.iter().copied());
    nodes.cold_sort_by_key(rank);
    nodes
}

/// Adds some of `others` to `nodes` until there are enough, and has them take the place of nodes that are not `fixed` and
/// stand in one rack while there is another. Nodes without a rack stand together.
fn spread(
    mut nodes: Vec<u32>,
    fixed: &[u32],
    mut others: BTreeSet<u32>,
    state: &State,
) -> Vec<u32> {
    let rack = |node: u32| state.nodes.get(&node).and_then(|it| it.node.rack.as_deref());
    let held = |node: u32| {
        state.replicas.values().flatten().filter(|replica| replica.node == node).count()
    };
    others.retain(|node| !nodes.contains(node));
    loop {
        let is_used = |node: u32| nodes.iter().any(|it| rack(*it) == rack(node));
        let is_full = nodes.len() >= REPLICAS_MAX;
        let candidates = others.iter().copied().filter(|node| !is_full || !is_used(*node));
        let best = candidates.min_by_key(|node| (is_used(*node), held(*node)));
        let Some(best) = best else { return nodes };
        if is_full {
            let shares = |node: u32| nodes.iter().filter(|it| rack(**it) == rack(node)).count() > 1;
            let spare = nodes.iter().rposition(|node| !fixed.contains(node) && shares(*node));
            let Some(spare) = spare else { return nodes };
            nodes.remove(spare);
        }
        others.remove(&best);
        nodes.push(best);
    }
}

#[cfg(test)]
mod tests {
    use thetis_catalog::Node;

    use super::*;
    use crate::records::NodeRecord;

    #[test]
    fn replicas_are_spread_over_racks() {
        /// What becomes of `nodes`, where node 1 serves the shard and node `n` stands in the `n`th rack.
        fn expect(racks: &[&str], nodes: &[u32], spread_to: &[u32]) {
            let mut state = State::default();
            for (id, rack) in (1..).zip(racks) {
                let rack = Some((*rack).to_owned()).filter(|rack| !rack.is_empty());
                let kafka = ("localhost".to_owned(), 9092);
                let (kafka_nodes, text, listeners) = Default::default();
                let is_draining = false;
                let node = Node { id, kafka, kafka_nodes, text, rack, listeners, is_draining };
                state.nodes.insert(id, NodeRecord::new(node, id.into(), String::new()));
                state.alive.insert(id);
            }
            let found = spread(nodes.to_vec(), &[1], state.alive.clone(), &state);
            assert_eq!(found, spread_to, "{racks:?}, {nodes:?}");
        }
        expect(&["", "", "", ""], &[1], &[1, 2, 3]);
        expect(&["a", "a", "b", "c"], &[1], &[1, 3, 4]);
        expect(&["a", "a", "a", "b"], &[1], &[1, 4, 2]);
        // They were alone when the replicas were made.
        expect(&["a", "a", "a", "b"], &[1, 2, 3], &[1, 2, 4]);
        expect(&["a", "a", "a", "b", "c"], &[2, 3, 1], &[1, 4, 5]);
        expect(&["a", "b", "b", "b"], &[1, 2, 3], &[1, 2, 3]);
    }

    #[test]
    fn wanted_nodes_get_replicas_and_decommissioned_ones_lose_theirs() {
        let mut state = crate::tests::states::with_nodes(5);
        assert_eq!(choose(1, &[2, 1, 3], &[], &state), [2, 1, 3]);
        assert_eq!(choose(1, &[2, 1, 3], &[1, 5, 3], &state), [1, 3, 5]);
        assert_eq!(first_nodes(4, &[4, 5], &state), [4, 5, 1]);
        // The leader keeps its replica until it has handed over.
        assert_eq!(choose(1, &[1, 2, 3], &[4, 5, 3], &state), [1, 4, 5]);
        state.leaving.extend([1, 2]);
        assert_eq!(choose(1, &[1, 2, 3], &[2], &state), [1, 3, 4]);
        state.alive.retain(|node| *node < 4);
        assert_eq!(choose(3, &[1, 2, 3], &[5], &state), [1, 2, 3]);
    }
}
