//! The entries of a subscription that must not be delivered before a time. Owns how they fit into 8 bytes each, and the order
//! in which they leave. Nothing here is durable: the times are in the entries, and are read again after a restart.
//!
//! Entries that are due leave in rounds. A round takes all that were due when it began, in the order of their offsets. By
//! time, nearly every entry would need a read of its own, in another file or object than the one before.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::hash::{Hash, Hasher};

use thetis_types::{Offset, OffsetRange};

/// The low bits of an offset, which say where it lies in its block. The other 48 bits of a word hold the time.
const PLACE_BITS: u32 = 16;
const PLACE_MASK: u64 = (1 << PLACE_BITS) - 1;

/// The latest time that fits, in milliseconds since 1970. It is in the year 10889.
const DUE_MS_MAX: i64 = (1 << (u64::BITS - PLACE_BITS)) - 1;

/// The delayed entries among 65 536 consecutive offsets.
#[derive(Clone, Debug, Default)]
struct Block(BinaryHeap<Reverse<u64>>);

impl PartialEq for Block {
    fn eq(&self, other: &Block) -> bool {
        self.0.as_slice() == other.0.as_slice()
    }
}

impl Eq for Block {}

impl Hash for Block {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.as_slice().hash(state);
    }
}

/// The time and the offset in a word of the block with this number.
fn unpack(number: u64, Reverse(word): Reverse<u64>) -> (i64, Offset) {
    ((word >> PLACE_BITS).cast_signed(), Offset((number << PLACE_BITS) | (word & PLACE_MASK)))
}

/// First offsets of entries, with their times.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Delayed {
    /// By the high bits of their offsets. None is empty.
    blocks: BTreeMap<u64, Block>,
    /// The first entry of each block.
    firsts: BTreeSet<(i64, Offset)>,
    /// Taken out of the current block for the current round, the smallest offset last.
    due: Vec<Offset>,
    /// Of the entries in `blocks`.
    count: usize,
    /// When the current round began, and the block that it has reached.
    round_ms: i64,
    round_block: u64,
}

impl Delayed {
    pub(crate) fn count(&self) -> usize {
        self.count + self.due.len()
    }

    /// When the first entry falls due that no round has taken.
    pub(crate) fn first_ms(&self) -> Option<i64> {
        self.firsts.first().map(|(due_ms, _)| *due_ms)
    }

    /// Finds the entries that leave next.
    pub(crate) fn pass_time(&mut self, now_ms: i64) {
        let first_ms = self.first_ms().unwrap_or(i64::MAX);
        // The clock may have been set back.
        if first_ms > self.round_ms || now_ms < self.round_ms {
            (self.round_ms, self.round_block) = (now_ms, 0);
        }
        let round_ms = self.round_ms;
        if first_ms > round_ms || !self.due.is_empty() {
            return;
        }
        let has_due = |number: u64, words: &BinaryHeap<Reverse<u64>>| {
            words.peek().is_some_and(|word| unpack(number, *word).0 <= round_ms)
        };
        let mut later = self.blocks.range(self.round_block..);
        let found = later.find(|(number, block)| has_due(**number, &block.0));
        let number = found.map_or(0, |(number, _)| *number);
        let mut due = Vec::new();
        self.change(number, |words| {
            while has_due(number, words) {
                due.extend(words.pop().map(|word| unpack(number, word).1));
            }
        });
        due.sort_unstable_by_key(|at| Reverse(*at));
        self.due = due;
        self.round_block = number;
    }

    /// The entry that leaves next, if [`Delayed::pass_time`] has found one.
    pub(crate) fn due(&self) -> Option<Offset> {
        self.due.last().copied()
    }

    /// `due_ms` is later than what [`Delayed::pass_time`] was told.
    pub(crate) fn insert(&mut self, at: Offset, due_ms: i64) {
        let due_ms = due_ms.clamp(0, DUE_MS_MAX).cast_unsigned();
        let word = (due_ms << PLACE_BITS) | (at.0 & PLACE_MASK);
        self.change(at.0 >> PLACE_BITS, |words| words.push(Reverse(word)));
    }

    /// Removes [`Delayed::due`] if it lies in `range`.
    pub(crate) fn remove_due_in(&mut self, range: OffsetRange) {
        self.due.pop_if(|at| range.contains(*at));
    }

    /// Removes all entries in `range`. It looks at every entry of the blocks that `range` touches.
    pub(crate) fn remove(&mut self, range: OffsetRange) {
        self.due.retain(|at| !range.contains(*at));
        let touched = self.blocks.range(range.start.0 >> PLACE_BITS..=range.end.0 >> PLACE_BITS);
        for number in touched.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.change(number, |words| words.retain(|it| !range.contains(unpack(number, *it).1)));
        }
    }

    fn change(&mut self, number: u64, change: impl FnOnce(&mut BinaryHeap<Reverse<u64>>)) {
        // Entries come in the order of their offsets, so only the last block grows.
        let is_complete = self.blocks.last_key_value().is_some_and(|(last, _)| number < *last);
        let Block(words) = self.blocks.entry(number).or_default();
        let before = words.peek().map(|word| unpack(number, *word));
        self.count -= words.len();
        change(words);
        self.count += words.len();
        let after = words.peek().map(|word| unpack(number, *word));
        if words.is_empty() {
            self.blocks.remove(&number);
        } else if is_complete && words.len() < words.capacity() / 4 * 3 {
            words.shrink_to_fit();
        }
        if before != after {
            if let Some(before) = before {
                self.firsts.remove(&before);
            }
            self.firsts.extend(after);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn entries_leave_when_they_are_due_in_the_order_of_their_offsets(
            entries in prop::collection::btree_map(0_u64..300_000, 1_i64..50, 0..60),
            (start, count) in (0_u64..300_000, 0_u64..150_000),
        ) {
            let mut delayed = Delayed::default();
            entries.iter().for_each(|(at, due_ms)| delayed.insert(Offset(*at), *due_ms));
            let removed = OffsetRange::at(Offset(start), count);
            delayed.remove(removed);
            let left = entries.iter().filter(|(at, _)| !removed.contains(Offset(**at)));
            let expected: BTreeSet<_> =
                left.map(|(at, due_ms)| (due_ms / 10, *at)).collect();
            prop_assert_eq!(delayed.count(), expected.len());
            let mut found = Vec::new();
            for round in 0..5 {
                delayed.pass_time(10 * round + 9);
                while let Some(at) = delayed.due() {
                    found.push((round, at.0));
                    delayed.remove_due_in(OffsetRange::at(at, 1));
                    delayed.pass_time(10 * round + 9);
                }
            }
            prop_assert_eq!(found, Vec::from_iter(expected));
            prop_assert!(delayed.count() == 0 && delayed.blocks.is_empty());
        }
    }

    #[test]
    fn an_entry_takes_eight_bytes_and_no_time_overflows() {
        let mut delayed = Delayed::default();
        (0..1 << 17).for_each(|at| delayed.insert(Offset(at), i64::MAX));
        assert_eq!(delayed.blocks.values().map(|it| it.0.capacity()).sum::<usize>(), 1 << 17);
        assert_eq!(delayed.first_ms(), Some(DUE_MS_MAX));
    }
}
