//! Decides which replicas should move: to a shard's home if that has none, and from nodes with many to nodes with few. No
//! shard ends up in fewer racks. Replacing lost and decommissioned nodes is left to the leaders, in `placement`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use thetis_types::{ColdSort, ShardId, map_of, set_of};

/// The nodes that may get replicas, with their racks.
pub(crate) type Racks<'a> = BTreeMap<u32, Option<&'a str>>;

/// A shard that is not closed.
#[derive(Clone, Debug)]
pub(crate) struct Replicated {
    pub(crate) shard: ShardId,
    pub(crate) leader: u32,
    pub(crate) home: Option<u32>,
    pub(crate) replicas: Vec<u32>,
    /// Whether its replicas have to stay: a reassignment chose them, or one is not in sync.
    pub(crate) is_fixed: bool,
}

/// A replica that should move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaMove {
    /// Its shard.
    pub shard: ShardId,
    /// The node that has it.
    pub from: u32,
    /// The node that is to have it.
    pub to: u32,
    /// Whether that is the shard's home. Otherwise it has fewer replicas than the other node.
    pub is_home: bool,
}

struct Draft<'a> {
    racks: &'a Racks<'a>,
    shards: Vec<Replicated>,
    held: BTreeMap<u32, usize>,
    moves: Vec<ReplicaMove>,
}

/// The moves that bring each shard a replica on its home, and if `evens_out` those that even out the nodes. In order: a
/// later one may count on an earlier one.
pub(crate) fn plan(shards: &[Replicated], racks: &Racks<'_>, evens_out: bool) -> Vec<ReplicaMove> {
    let mut held: BTreeMap<u32, usize> = map_of(racks.keys().map(|node| (*node, 0)));
    for node in shards.iter().flat_map(|shard| &shard.replicas) {
        held.entry(*node).and_modify(|count| *count += 1);
    }
    let mut draft = Draft { racks, shards: shards.to_vec(), held, moves: Vec::new() };
    (0..shards.len()).for_each(|index| draft.bring_home(index));
    while evens_out && draft.even_once() {}
    draft.moves
}

impl Draft<'_> {
    fn rack_count(&self, nodes: impl Iterator<Item = u32>) -> usize {
        set_of(nodes.map(|node| self.racks.get(&node).copied().flatten())).len()
    }

    /// The replica of a shard that `to` can take the place of, on the node with the most.
    fn giver(&self, shard: &Replicated, to: u32) -> Option<u32> {
        if shard.is_fixed || shard.replicas.contains(&to) {
            return None;
        }
        let replicas = || shard.replicas.iter().copied();
        let keeps_racks = |from: &u32| {
            let after = replicas().map(|node| if node == *from { to } else { node });
            self.rack_count(after) >= self.rack_count(replicas())
        };
        let is_free = |from: &u32| *from != shard.leader && Some(*from) != shard.home;
        let givers = replicas().filter(|from| self.held.contains_key(from) && is_free(from));
        givers.filter(keeps_racks).max_by_key(|from| self.held[from])
    }

    fn apply(&mut self, index: usize, from: u32, to: u32) {
        let shard = &mut self.shards[index];
        shard.replicas.iter_mut().filter(|node| **node == from).for_each(|node| *node = to);
        self.held.entry(from).and_modify(|count| *count -= 1);
        self.held.entry(to).and_modify(|count| *count += 1);
        let is_home = shard.home == Some(to);
        self.moves.push(ReplicaMove { shard: shard.shard, from, to, is_home });
    }

    fn bring_home(&mut self, index: usize) {
        let shard = &self.shards[index];
        let Some(home) = shard.home.filter(|home| self.held.contains_key(home)) else { return };
        // The home may be in the rack of the leader, whose replica has to stay. Its leader spreads them again later.
        let any = || {
            let followers = shard.replicas.iter().copied().filter(|node| *node != shard.leader);
            let lacks_home = !shard.is_fixed && !shard.replicas.contains(&home);
            followers.filter(|_| lacks_home).max_by_key(|node| self.held.get(node))
        };
        if let Some(from) = self.giver(shard, home).or_else(any) {
            self.apply(index, from, home);
        }
    }

    /// Moves one replica to a node that has at least two fewer; false if there is none.
    fn even_once(&mut self) -> bool {
        let mut takers: Vec<u32> = self.held.keys().copied().collect();
        takers.cold_sort_by_key(|node| self.held[node]);
        let found = takers.into_iter().find_map(|to| {
            let shards = self.shards.iter().enumerate();
            let givers = shards.filter_map(|(index, shard)| Some((index, self.giver(shard, to)?)));
            let givers = givers.filter(|(_, from)| self.held[from] > self.held[&to] + 1);
            // The newest shard has the least to copy.
            let (index, from) =
                givers.min_by_key(|(index, it)| Reverse((self.held[it], *index)))?;
            Some((index, from, to))
        });
        found.inspect(|&(index, from, to)| self.apply(index, from, to)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Shard `n` has its home and leader on the first of the `n`th list.
    fn shards(lists: &[Vec<u32>]) -> Vec<Replicated> {
        let shard = |(number, replicas): (u32, &Vec<u32>)| Replicated {
            shard: ShardId(number),
            leader: replicas[0],
            home: Some(replicas[0]),
            replicas: replicas.clone(),
            is_fixed: false,
        };
        (0..).zip(lists).map(shard).collect()
    }

    fn apply(shards: &mut [Replicated], moves: &[ReplicaMove]) {
        for moved in moves {
            let replicas = &mut shards[moved.shard.0 as usize].replicas;
            assert!(!replicas.contains(&moved.to));
            *replicas.iter_mut().find(|node| **node == moved.from).unwrap() = moved.to;
        }
    }

    fn held(shards: &[Replicated], node: u32) -> usize {
        shards.iter().filter(|shard| shard.replicas.contains(&node)).count()
    }

    #[test]
    fn a_fourth_node_gets_replicas_of_existing_shards() {
        let racks: Racks<'_> = (1..=4).map(|node| (node, None)).collect();
        let mut all = shards(&[vec![1, 2, 3], vec![2, 1, 3], vec![3, 1, 2], vec![4, 1, 2]]);
        assert_eq!(plan(&all, &racks, false), []);
        let moves = plan(&all, &racks, true);
        assert_eq!(moves.len(), 2);
        apply(&mut all, &moves);
        assert_eq!([1, 2, 3, 4].map(|node| held(&all, node)), [3; 4]);
        assert_eq!(plan(&all, &racks, true), []);
    }

    #[test]
    fn a_hundred_nodes_even_out_within_their_racks() {
        let rack = |node: u32| ["a", "b", "c"][node as usize % 3];
        let racks: Racks<'_> = (1..=99).map(|node| (node, Some(rack(node)))).collect();
        let on_first = |home: u32| {
            [home].into_iter().chain((1..=3).filter(|it| rack(*it) != rack(home))).collect()
        };
        let mut all = shards(&(1..=99).map(on_first).collect::<Vec<_>>());
        let moves = plan(&all, &racks, true);
        apply(&mut all, &moves);
        assert!((1..=99).all(|node| held(&all, node) == 3));
        for shard in &all {
            assert_eq!(shard.replicas[0], shard.leader);
            assert_eq!(BTreeSet::from_iter(shard.replicas.iter().map(|it| rack(*it))).len(), 3);
        }
    }

    #[test]
    fn the_only_node_of_a_rack_and_fixed_shards_keep_their_replicas() {
        let racks: Racks<'_> =
            (1..).zip(["a", "b", "c", "c", "c"]).map(|(node, rack)| (node, Some(rack))).collect();
        let mut all =
            shards(&[vec![1, 2, 3], vec![2, 1, 3], vec![3, 1, 2], vec![4, 1, 2], vec![5, 1, 2]]);
        assert!(plan(&all, &racks, true).iter().all(|moved| moved.from == 3));
        assert_eq!(plan(&all, &racks, true).len(), 1);
        all.iter_mut().for_each(|shard| shard.is_fixed = true);
        assert_eq!(plan(&all, &racks, true), []);
    }

    #[test]
    fn a_home_without_a_replica_gets_one() {
        let racks: Racks<'_> = (1..=4).map(|node| (node, None)).collect();
        let mut all = shards(&[vec![1, 3, 4], vec![3, 1, 4]]);
        all[1].home = Some(2);
        let moved = ReplicaMove { shard: ShardId(1), from: 4, to: 2, is_home: true };
        assert_eq!(plan(&all, &racks, false), [moved]);
    }
}
