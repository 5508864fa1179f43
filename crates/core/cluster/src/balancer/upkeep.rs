//! What the planning node does whatever the load is: it keeps one open shard for each node and none for a node that has gone,
//! spreads the votes, and removes decommissioned nodes that have stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use thetis_meta::MetaStore;
use thetis_types::ShardId;

use crate::Error;
use crate::host::BalancerHost;
use crate::local::LocalNode;
use crate::operator::forget_node;
use crate::planner::votes::{self, Member};
use crate::records::{Purpose, ShardRecord, State};
use crate::recovered::Recovered;
use crate::replaced::AbsenceTracker;
use crate::shards::{change_shard, close_shard, first_shard, found_further};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Chore {
    Close(ShardId),
    /// An open shard for this node.
    Found(u32),
    /// The replicas that the planner wanted are there, or cannot be made.
    ForgetWish(ShardId),
}

fn chores(state: &State) -> Vec<Chore> {
    let mut chores = Vec::new();
    for &shard in state.terms.keys() {
        let ShardRecord { purpose, replicas: wanted, .. } = state.record(shard);
        let home = state.home(shard).filter(|home| !state.leaving.contains(home));
        let is_ended = match (purpose, home) {
            (Purpose::Open | Purpose::Assigned, None) => true,
            // Two nodes may have founded one each.
            (Purpose::Open, Some(home)) => state.shards_of(home, purpose).next() != Some(shard),
            _ => false,
        };
        let is_void = || {
            !wanted.iter().all(|node| state.may_lead(*node))
                || state.leader(shard).is_some_and(|leader| !wanted.contains(&leader))
        };
        if is_ended {
            chores.push(Chore::Close(shard));
        } else if purpose != Purpose::Assigned
            && !wanted.is_empty()
            && (state.is_settled(shard) || is_void())
        {
            chores.push(Chore::ForgetWish(shard));
        }
    }
    // A node that has just joined is about to found its first shard.
    let staying =
        state.alive.iter().filter(|it| state.may_lead(**it) && state.knows(first_shard(**it)));
    let lacking = staying.filter(|node| state.shards_of(**node, Purpose::Open).next().is_none());
    chores.extend(lacking.copied().map(Chore::Found));
    chores
}

#[derive(Default)]
pub(super) struct Upkeep {
    /// Since when each recovered shard waits for a node to join as its home, by the monotonic clock.
    homeless: BTreeMap<ShardId, Duration>,
}

impl Upkeep {
    /// Closes and founds shards.
    pub(super) fn shards(
        &mut self,
        local: &LocalNode,
        absences: &AbsenceTracker,
        seen: &State,
    ) -> Result<(), Error> {
        let now = local.now();
        let replace_after = *absences.replace_after.lock();
        let mut due = chores(seen);
        let waits = |since: &Duration| now.saturating_sub(*since) < replace_after;
        due.retain(
            |it| !matches!(it, Chore::Close(shard) if self.homeless.get(shard).is_some_and(waits)),
        );
        self.homeless
            .retain(|shard, _| seen.terms.contains_key(shard) && seen.home(*shard).is_none());
        if due.is_empty() {
            return Ok(());
        }
        // What was seen may lack what the last look has done.
        let meta = local.meta();
        let recovered = Recovered::read(meta)?;
        let state = State::read(meta)?;
        for chore in chores(&state).into_iter().filter(|chore| due.contains(chore)) {
            match chore {
                Chore::Close(shard)
                    if recovered.awaits_home(shard, &state)
                        && !self.homeless.contains_key(&shard) =>
                {
                    self.homeless.insert(shard, now);
                }
                Chore::Close(shard) => {
                    tracing::info!(%shard, "closing a shard; its partitions go to others");
                    Recovered::give_up(meta, shard)?;
                    close_shard(meta, shard)?;
                }
                Chore::Found(home) => {
                    found_further(local, &ShardRecord { home, ..ShardRecord::default() }, &state)?;
                }
                Chore::ForgetWish(shard) => change_shard(meta, shard, |it| it.replicas.clear())?,
            }
        }
        Ok(())
    }
}

/// Removes the decommissioned nodes that have nothing left and have stopped, and changes one vote.
pub(super) fn nodes(
    meta: &dyn MetaStore,
    host: &dyn BalancerHost,
    state: &State,
) -> Result<(), Error> {
    let has_replica = |id: u32| state.replicas.values().flatten().any(|replica| replica.node == id);
    for &gone in state.leaving.iter().filter(|it| !state.alive.contains(it) && !has_replica(**it)) {
        // Its membership first: without its record, another try would not find its name.
        if let Some(record) = state.nodes.get(&gone) {
            host.remove_member(record.name)?;
        }
        forget_node(meta, gone)?;
        tracing::info!(node = gone, "removed a decommissioned node");
    }
    let voters = host.voters();
    // Its lease outlasts it for a moment, in which it would get back the vote that its replacement has taken.
    let is_replaced = |node: u32| {
        let mut later =
            state.alive.iter().filter(|it| **it > node).filter_map(|it| state.nodes.get(it));
        later.any(|it| it.copies == state.nodes[&node].copies)
    };
    let members = state.nodes.iter().map(|(&node, record)| Member {
        node,
        rack: record.node.rack.as_deref(),
        votes: voters.contains(&record.name),
        is_alive: state.alive.contains(&node) && !is_replaced(node),
        is_leaving: state.leaving.contains(&node),
    });
    if let Some((changed, votes)) = votes::next_change(&Vec::from_iter(members)) {
        host.set_vote(state.nodes[&changed].name, votes)?;
        tracing::info!(node = changed, votes, "changed the voters");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::states::{add_shard, with_nodes};

    #[test]
    fn each_node_that_stays_has_one_open_shard() {
        let mut state = with_nodes(6);
        (1..=5).for_each(|node| add_shard(&mut state, node - 1, Purpose::Open, &[node]));
        assert_eq!(chores(&state), [], "the sixth node founds its shard itself");

        // Node 1 is removed, 2 decommissioned, 3 away, 4 has a full shard, and 5 has two.
        state.nodes.remove(&1);
        state.leaving.insert(2);
        state.alive.retain(|node| ![1, 3].contains(node));
        add_shard(&mut state, 3, Purpose::Full, &[4]);
        add_shard(&mut state, 9, Purpose::Open, &[5]);
        add_shard(&mut state, 10, Purpose::Assigned, &[5]);
        add_shard(&mut state, 11, Purpose::Full, &[2]);
        let closed = [0, 1, 9].map(|shard| Chore::Close(ShardId(shard)));
        assert_eq!(chores(&state), [&closed[..], &[Chore::Found(4)]].concat());
    }
}
