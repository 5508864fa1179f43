//! Evens out idle partitions by count: first those of each topic, since they tend to get load together, then all.

use std::collections::BTreeMap;

use super::{Draft, Reason};

/// The partitions of one topic on the nodes that take partitions.
#[derive(Default)]
struct Spread {
    counts: BTreeMap<u32, usize>,
    /// Those that may move, by node.
    idle: BTreeMap<u32, Vec<usize>>,
}

impl Spread {
    fn count(&self, node: u32) -> usize {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    /// Whether a partition can go from one node to the other, and leaves the topic no less even.
    fn can_give(&self, from: u32, to: u32) -> bool {
        self.count(from) > self.count(to) && self.idle.get(&from).is_some_and(|it| !it.is_empty())
    }

    fn give(&mut self, from: u32, to: u32) -> Option<usize> {
        let index = self.idle.get_mut(&from)?.pop()?;
        self.counts.entry(from).and_modify(|count| *count -= 1);
        *self.counts.entry(to).or_default() += 1;
        Some(index)
    }
}

impl Draft<'_> {
    pub(super) fn even_counts(&mut self) {
        // Coordinators come last.
        let mut topics: BTreeMap<(bool, usize), Spread> = BTreeMap::new();
        for (index, partition) in self.picture.partitions.iter().enumerate() {
            let node = self.moves.get(&index).map_or(partition.node, |planned| planned.to);
            if !self.counts.contains_key(&node) {
                continue;
            }
            let spread = topics.entry((partition.is_coordinator, partition.topic)).or_default();
            *spread.counts.entry(node).or_default() += 1;
            if partition.load <= self.idle_max && self.is_movable(index) {
                spread.idle.entry(node).or_default().push(index);
            }
        }
        topics.values_mut().for_each(|spread| self.even_topic(spread));
        loop {
            let before = self.moves.len();
            topics.values_mut().for_each(|spread| self.even_totals(spread));
            if self.moves.len() == before {
                return;
            }
        }
    }

    fn even_topic(&mut self, spread: &mut Spread) {
        loop {
            let weight = |node: &u32| (spread.count(*node), self.counts[node]);
            let Some(to) = self.counts.keys().copied().min_by_key(weight) else { return };
            let givers = spread.idle.keys().copied().filter(|from| spread.can_give(*from, to));
            let from =
                givers.max_by_key(weight).filter(|it| spread.count(*it) > spread.count(to) + 1);
            let Some(index) = from.and_then(|from| spread.give(from, to)) else { return };
            self.send(index, to, Reason::Count);
        }
    }

    /// Moves partitions of one topic to the nodes with the fewest in all.
    fn even_totals(&mut self, spread: &mut Spread) {
        let mean = self.counts.values().sum::<usize>() / self.counts.len();
        let givers = spread.idle.keys().copied().filter(|from| self.counts[from] > mean);
        for from in Vec::from_iter(givers) {
            let takers = self.counts.iter().filter(|(to, _)| spread.can_give(from, **to));
            let taker = takers.min_by_key(|(_, count)| **count);
            let Some((&to, _)) =
                taker.filter(|(_, count)| **count + 1 < self.counts[&from] && **count <= mean)
            else {
                continue;
            };
            if let Some(index) = spread.give(from, to) {
                self.send(index, to, Reason::Count);
            }
        }
    }
}
