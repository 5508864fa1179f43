//! Evens out load. It begins at 20 % over the mean and goes on to 5 %, so noise in the measurements moves nothing back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use thetis_types::{ColdSort, set_of};

use super::{Draft, Picture, Reason, percent, share};

/// A node with this share of the mean load is overloaded.
const OVERLOADED_PERCENT: u64 = 120;
/// A node below this share takes load although none is overloaded: among many nodes, a new one barely lowers the mean.
const UNDERLOADED_PERCENT: u64 = 50;
/// A node is relieved down to this share.
const RELIEVED_PERCENT: u64 = 105;
/// The share of the mean by which a node must gain, or it keeps all its partitions.
const GAIN_PERCENT_MIN: u64 = 2;
/// The share of the difference between two nodes that a partition may have. A larger one would only swap their roles.
const GAP_PERCENT_MAX: u64 = 85;
/// Nodes that are tried for an exchange.
const EXCHANGES_MAX: usize = 4;

/// The partitions with load, by node.
type Candidates = BTreeMap<u32, Vec<usize>>;

impl Picture {
    /// The nodes whose load is too far from the mean.
    pub(crate) fn uneven_nodes(&self) -> BTreeSet<u32> {
        let draft = Draft::new(self);
        let mean = draft.mean();
        let is_uneven =
            |load: u64| draft.is_overloaded(load, mean) || draft.is_underloaded(load, mean);
        set_of(draft.loads.iter().filter(|(_, load)| is_uneven(**load)).map(|(node, _)| *node))
    }
}

impl Draft<'_> {
    fn mean(&self) -> u64 {
        let total = self.loads.values().fold(0_u64, |total, load| total.saturating_add(*load));
        total.checked_div(self.loads.len() as u64).unwrap_or(0)
    }

    fn is_overloaded(&self, load: u64, mean: u64) -> bool {
        load > share(mean, OVERLOADED_PERCENT) && load > self.picture.load_min
    }

    fn is_underloaded(&self, load: u64, mean: u64) -> bool {
        load < share(mean, UNDERLOADED_PERCENT) && mean > self.picture.load_min
    }

    pub(super) fn even_load(&mut self) {
        let mean = self.mean();
        let mut candidates = Candidates::new();
        for (index, partition) in self.picture.partitions.iter().enumerate() {
            if partition.load > 0 && self.is_movable(index) {
                candidates.entry(partition.node).or_default().push(index);
            }
        }
        let mut sources: Vec<u32> = self.loads.keys().copied().collect();
        sources.cold_sort_by_key(|node| Reverse(self.loads[node]));
        for source in sources {
            let before = self.loads[&source];
            let has_taker = self.loads.values().any(|load| self.is_underloaded(*load, mean));
            let goal = match self.is_overloaded(before, mean) {
                true => share(mean, RELIEVED_PERCENT),
                false if has_taker => mean,
                false => continue,
            };
            let reason = Reason::Load { node: source, percent: percent(before, mean) };
            let mut tried = self.clone();
            tried.relieve(source, goal, reason, &candidates);
            if tried.is_overloaded(tried.loads[&source], mean) {
                tried = tried.exchange(source, reason, &candidates).unwrap_or(tried);
            }
            // A node that is over the mean by little gives all that it can.
            let gain_min = share(mean, GAIN_PERCENT_MIN).min(before.saturating_sub(goal) / 2);
            if before.saturating_sub(tried.loads[&source]) > gain_min {
                *self = tried;
            }
        }
    }

    /// Moves partitions from `source` to the nodes with the least load, until it is down to `goal` or none fits.
    fn relieve(&mut self, source: u32, goal: u64, reason: Reason, candidates: &Candidates) {
        while self.loads[&source] > goal {
            let (&to, &least) = self.loads.iter().min_by_key(|(_, load)| **load).expect("a node");
            let gap = self.loads[&source] - least;
            let wanted = (gap / 2).min(self.loads[&source] - goal.min(self.mean()));
            let fits = |index: &usize| {
                self.picture.partitions[*index].load <= share(gap, GAP_PERCENT_MAX)
                    && self.is_movable(*index)
            };
            let fitting = candidates.get(&source).into_iter().flatten().copied().filter(fits);
            let best = fitting.min_by_key(|index| {
                let partition = &self.picture.partitions[*index];
                (partition.is_coordinator, partition.load.abs_diff(wanted))
            });
            let Some(best) = best else { return };
            self.send(best, to, reason);
        }
    }

    /// For a node whose partitions are all too large for any other: gives the smallest to a node that passes smaller ones
    /// on. `None` if that would not lower the higher of their loads.
    fn exchange(&self, source: u32, reason: Reason, candidates: &Candidates) -> Option<Self> {
        let own = candidates.get(&source)?.iter().copied().filter(|it| self.is_movable(*it));
        let smallest = own.min_by_key(|index| self.picture.partitions[*index].load)?;
        let mean = self.mean();
        let limit = self.loads[&source].saturating_sub(share(mean, 2 * GAIN_PERCENT_MIN));
        let mut others: Vec<u32> = self.loads.keys().copied().filter(|it| *it != source).collect();
        others.cold_sort_by_key(|node| self.loads[node]);
        others.into_iter().take(EXCHANGES_MAX).find_map(|other| {
            let mut tried = self.clone();
            tried.send(smallest, other, reason);
            tried.relieve(other, share(mean, RELIEVED_PERCENT), Reason::Exchange, candidates);
            let has_grown = |(node, load): (&u32, &u64)| *load >= limit && *load > self.loads[node];
            (tried.loads[&source] < limit && !tried.loads.iter().any(has_grown)).then_some(tried)
        })
    }
}
