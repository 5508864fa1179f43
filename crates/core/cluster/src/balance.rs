//! Chooses which node should lead a shard: its home node where possible, no node that is draining or unfit, and none that leads
//! two shards more than another. The current leader decides and hands over, because only it knows which followers are
//! caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_types::ShardId;

use crate::records::{Purpose, State};

/// How long a node must remain the better leader before a shard moves to it, so that a node that keeps restarting gets
/// none.
pub(crate) const STEADY: Duration = Duration::from_secs(10);

/// The node that should serve `shard` instead of `leader`, if there is one among `whole`: the other nodes whose replicas
/// have everything.
pub(crate) fn better_leader(
    shard: ShardId,
    leader: u32,
    whole: &BTreeSet<u32>,
    state: &State,
) -> Option<u32> {
    let stays = |node: &u32| state.may_lead(*node);
    // It is about to end, and each change of leader would pause its partitions.
    let is_closed = state.purpose(shard) == Purpose::Closed;
    if is_closed && stays(&leader) {
        return None;
    }
    if let Some(home) = state.home(shard).filter(|it| *it == leader || whole.contains(it))
        && stays(&home)
    {
        return (home != leader).then_some(home);
    }
    let served = |node: u32| led_by(node, state).count();
    let others = whole.iter().copied().filter(|node| *node != leader && stays(node));
    let best = others.min_by_key(|node| (served(*node), *node))?;
    // All shards of a leader decide at the same moment. If two moved where one should, both would move back, and so on.
    let could_move =
        |it: &ShardId| state.home(*it) != Some(leader) && state.replica_nodes(*it).contains(&best);
    let ahead = led_by(leader, state).filter(|it| *it < shard).filter(could_move).count();
    (!stays(&leader) || served(best) + 2 * ahead + 1 < served(leader)).then_some(best)
}

/// The shards that `node` leads, without the closed ones.
fn led_by(node: u32, state: &State) -> impl Iterator<Item = ShardId> {
    let led = state.terms.iter().filter(move |(_, (term, _))| term.owner == Some(node));
    led.map(|(shard, _)| *shard).filter(|shard| state.purpose(*shard) != Purpose::Closed)
}

#[cfg(test)]
mod tests {
    use thetis_catalog::Node;
    use thetis_meta::Version;

    use super::*;
    use crate::records::{NodeRecord, ReplicaRecord, Term};

    /// Nodes 1 to 4, all there, and the leaders of shards 0, 1, ...
    fn state(leaders: &[u32], draining: &[u32]) -> State {
        let mut state = State::default();
        for id in 1..=4 {
            let kafka = ("localhost".to_owned(), 9092);
            let is_draining = draining.contains(&id);
            let (kafka_nodes, text, rack, listeners) = Default::default();
            let node = Node { id, kafka, kafka_nodes, text, rack, listeners, is_draining };
            let record = NodeRecord::new(node, id.into(), String::new());
            state.nodes.insert(id, record);
            state.alive.insert(id);
        }
        for (shard, leader) in (0..).zip(leaders) {
            let term = Term::new(1, Some(*leader));
            state.terms.insert(ShardId(shard), (term, Version(1)));
        }
        state
    }

    #[test]
    fn a_shard_moves_home_or_off_a_node_that_leaves_or_serves_too_many() {
        /// What happens to shard 0.
        fn expect(better: Option<u32>, leaders: &[u32], draining: &[u32], whole: &[u32]) {
            let whole = whole.iter().copied().collect();
            let found = better_leader(ShardId(0), leaders[0], &whole, &state(leaders, draining));
            assert_eq!(found, better, "{leaders:?}, leaving {draining:?}, everything on {whole:?}");
        }
        // It is at home, its node is back, and is back without all records.
        expect(None, &[1, 1, 1], &[], &[2, 3]);
        expect(Some(1), &[2, 2, 3], &[], &[1, 3]);
        expect(None, &[2, 2, 3], &[], &[3]);
        // Its node leaves, and so do all.
        expect(Some(2), &[1, 2, 3, 4, 4], &[1], &[2, 4]);
        expect(None, &[1, 2, 3], &[1], &[]);
        expect(None, &[1, 2, 3], &[1, 2, 3, 4], &[2, 3]);
        // Its node has no replica; another one serves two fewer, or one.
        expect(Some(4), &[2, 2, 3], &[], &[4]);
        expect(None, &[2, 2, 3], &[], &[3]);
    }

    /// After replacements at level 0, where no shard is closed.
    #[test]
    fn shards_without_a_home_come_to_rest_although_all_leaders_decide_at_once() {
        use crate::tests::states::{add_shard, with_nodes};
        for spread in 0..3_u32.pow(7) {
            let mut state = with_nodes(3);
            for number in 0..10 {
                let leader =
                    if number < 3 { number + 1 } else { spread / 3_u32.pow(number - 3) % 3 + 1 };
                add_shard(
                    &mut state,
                    number,
                    Purpose::Open,
                    &[leader, leader % 3 + 1, (leader + 1) % 3 + 1],
                );
            }
            state.shards.clear();
            let rounds = std::iter::from_fn(|| {
                let better = |(shard, (term, _)): (&ShardId, &(Term, Version))| {
                    Some((*shard, better_leader(*shard, term.owner?, &[1, 2, 3].into(), &state)?))
                };
                let moves: Vec<_> = state.terms.iter().filter_map(better).collect();
                for (shard, leader) in &moves {
                    state.terms.insert(*shard, (Term::new(1, Some(*leader)), Version(1)));
                }
                (!moves.is_empty()).then_some(())
            });
            assert!(rounds.take(9).count() <= 3, "{spread}");
        }
    }

    #[test]
    fn one_of_two_shards_without_a_home_moves() {
        // Nodes 2 and 3 have no replicas.
        let mut state = state(&[1, 1, 1, 4], &[]);
        for shard in (0..4).map(ShardId) {
            state.replicas.insert(shard, [1, 4].map(|node| ReplicaRecord { node, copy: 1 }).into());
        }
        let better = [0, 1, 2].map(|shard| better_leader(ShardId(shard), 1, &[4].into(), &state));
        assert_eq!(better, [None, Some(4), None]);
    }
}
