//! Which consumer has a key: the one that has asked for its range, or else the next one on a ring of hashes. Where a
//! consumer comes or goes, only its own keys move.

use std::collections::{BTreeMap, BTreeSet};

use super::{Consumer, ConsumerId};

/// Points of each consumer on the ring. With so many, their shares of the keys differ by about a tenth.
const POINTS: u32 = 100;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Owners {
    /// By the first key of a range, its last one and its consumer. Ranges do not overlap.
    claims: BTreeMap<u32, (u32, ConsumerId)>,
    /// The points of the consumers that have asked for no range.
    ring: BTreeSet<(u64, ConsumerId)>,
    points: u32,
}

impl Default for Owners {
    fn default() -> Owners {
        Owners::with_points(POINTS)
    }
}

impl Owners {
    pub(super) fn with_points(points: u32) -> Owners {
        Owners { claims: BTreeMap::new(), ring: BTreeSet::new(), points }
    }

    /// Another consumer, whose ranges nobody has claimed.
    pub(super) fn add(&mut self, id: ConsumerId, consumer: &Consumer) {
        self.ring.extend(points_of(consumer, self.points).map(|point| (point, id)));
        let claims = merged(&consumer.keys).into_iter();
        self.claims.extend(claims.map(|(first, last)| (first, (last, id))));
    }

    pub(super) fn remove(&mut self, id: ConsumerId, consumer: &Consumer) {
        for point in points_of(consumer, self.points) {
            self.ring.remove(&(point, id));
        }
        for (first, _) in merged(&consumer.keys) {
            self.claims.remove(&first);
        }
    }

    /// The consumer that has asked for one of the keys from `first` to `last`.
    pub(super) fn claimant(&self, first: u32, last: u32) -> Option<ConsumerId> {
        let (_, (end, id)) = self.claims.range(..=last).next_back()?;
        (first <= last && first <= *end).then_some(*id)
    }

    pub(super) fn of(&self, key: u32) -> Option<ConsumerId> {
        self.claimant(key, key).or_else(|| {
            let next = self.ring.range((mixed(key, ""), ConsumerId(0))..).next();
            next.or(self.ring.first()).map(|(_, id)| *id)
        })
    }
}

/// They follow from the name, so that a key has the same consumer on all partitions.
fn points_of(consumer: &Consumer, count: u32) -> impl Iterator<Item = u64> {
    let count = if consumer.keys.is_empty() { count } else { 0 };
    // Apart from those of keys, also for an empty name.
    (0..count).map(|index| mixed(!index, &consumer.name))
}

/// The same keys in ranges that do not overlap.
fn merged(keys: &[(u32, u32)]) -> Vec<(u32, u32)> {
    let mut ranges: Vec<_> = keys.iter().copied().filter(|(first, last)| first <= last).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|next, before| {
        let overlaps = next.0 <= before.1;
        if overlaps {
            before.1 = before.1.max(next.1);
        }
        overlaps
    });
    ranges
}

/// A number that is the same for the same key and name, and otherwise looks random (FNV-1a, then mixed).
fn mixed(key: u32, name: &str) -> u64 {
    let bytes = name.bytes().chain(key.to_le_bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^ (hash >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(number: u64) -> Consumer {
        Consumer { name: number.to_string(), ..Consumer::default() }
    }

    #[test]
    fn keys_are_spread_and_only_those_of_a_leaving_consumer_move() {
        let mut owners = Owners::default();
        (0..10).for_each(|number| owners.add(ConsumerId(number), &named(number)));
        let before: Vec<_> = (0..10_000).map(|key| owners.of(key).unwrap()).collect();
        for number in 0..10 {
            let share = before.iter().filter(|id| id.0 == number).count();
            assert!((700..1_300).contains(&share), "{number} has {share}");
        }
        owners.remove(ConsumerId(3), &named(3));
        for (key, id) in (0..).zip(before) {
            assert_eq!(owners.of(key) == Some(id), id.0 != 3);
        }
    }

    #[test]
    fn the_ranges_of_one_consumer_may_overlap() {
        let (id, keys) = (ConsumerId(1), vec![(5, 6), (0, 9), (30, 20), (8, 12)]);
        let (mut owners, consumer) = (Owners::default(), Consumer { keys, ..named(1) });
        owners.add(id, &consumer);
        assert_eq!([7, 12, 13, 25].map(|key| owners.of(key)), [Some(id), Some(id), None, None]);
        assert_eq!((owners.claimant(12, 99), owners.claimant(13, 99)), (Some(id), None));
        owners.remove(id, &consumer);
        assert_eq!(owners, Owners::default());
    }
}
