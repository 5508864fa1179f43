//! What a subscription has finished with in a stream: everything below a mark, and ranges above it. Owns no stream and
//! no bytes.

use std::collections::BTreeMap;

use thetis_types::{Offset, OffsetRange};

/// Ranges at which a subscription gets no new messages, until some gaps are closed. No acknowledgement is dropped, so
/// messages that consumers have already may add more.
pub const RANGES_MAX: usize = 500_000;

/// Bytes of memory for a range, with its copies while the cursor is written.
pub const RANGE_BYTES: usize = 96;

/// Finished offsets. A cumulative acknowledgement, one of a single message and one within a batch are the same here.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Cursor {
    mark: Offset,
    /// Ends by starts: above the mark, apart from each other and from it.
    finished: BTreeMap<Offset, Offset>,
}

impl Cursor {
    /// One that has finished with all below `mark`.
    #[must_use]
    pub fn at(mark: Offset) -> Cursor {
        Cursor { mark, finished: BTreeMap::new() }
    }

    /// The first offset that is not finished.
    #[must_use]
    pub fn mark(&self) -> Offset {
        self.mark
    }

    /// The finished ranges above the mark.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = OffsetRange> + '_ {
        self.finished.iter().map(|(start, end)| OffsetRange::new(*start, *end))
    }

    /// Whether the message at `offset` may be delivered: with [`RANGES_MAX`] ranges, only those in the gaps are. Each of
    /// `delayed` messages allows one more range, since no consumer can close its gap.
    #[must_use]
    pub fn admits(&self, offset: Offset, delayed: usize) -> bool {
        self.finished.len() < RANGES_MAX + delayed || self.is_in_gap(offset)
    }

    /// Whether a finished range follows `offset`.
    #[must_use]
    pub fn is_in_gap(&self, offset: Offset) -> bool {
        self.finished.range(offset..).next().is_some()
    }

    /// Takes `range` as finished. Whether that changes anything.
    pub fn finish(&mut self, range: OffsetRange) -> bool {
        let (mut start, mut end) = (range.start, range.end);
        // PERF: most consumers finish their messages in order.
        if self.finished.is_empty() && range.contains(self.mark) {
            self.mark = end;
            return true;
        }
        if end <= self.mark || start >= end || self.is_finished(range) {
            return false;
        }
        // Ranges that touch it become part of it.
        while let Some((&other, &other_end)) = self.finished.range(..=end).next_back() {
            if other_end < start {
                break;
            }
            start = start.min(other);
            end = end.max(other_end);
            self.finished.remove(&other);
        }
        if start <= self.mark {
            self.mark = end;
        } else {
            self.finished.insert(start, end);
        }
        true
    }

    /// Takes nothing from `end` on as finished. Whether that changes anything.
    pub(crate) fn cut_at(&mut self, end: Offset) -> bool {
        let reach = self.finished.last_key_value().map_or(self.mark, |(_, last)| *last);
        self.mark = self.mark.min(end);
        self.finished.retain(|start, _| *start < end);
        if let Some(mut last) = self.finished.last_entry() {
            last.insert(end.min(*last.get()));
        }
        reach > end
    }

    /// Whether all of `range` is finished.
    #[must_use]
    pub fn is_finished(&self, range: OffsetRange) -> bool {
        self.unfinished(range).next().is_none()
    }

    /// The parts of `range` that are not finished.
    pub fn unfinished(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        let from = range.start.max(self.mark);
        let before = self.finished.range(..=from).next_back();
        let mut at = before.map_or(from, |(_, end)| from.max(*end));
        let mut behind = self.finished.range(from..);
        std::iter::from_fn(move || {
            while at < range.end {
                let (start, end) =
                    behind.next().map_or((range.end, range.end), |(start, end)| (*start, *end));
                let gap = OffsetRange { start: at, end: start.min(range.end) };
                at = at.max(end);
                if gap.start < gap.end {
                    return Some(gap);
                }
            }
            None
        })
    }

    /// How many offsets of `range` are not finished.
    #[must_use]
    pub fn unfinished_count(&self, range: OffsetRange) -> u64 {
        self.unfinished(range).map(OffsetRange::count).sum()
    }

    /// The first offset from `from` on that is not finished.
    #[must_use]
    pub fn first_unfinished(&self, from: Offset) -> Offset {
        let rest = OffsetRange::new(from, Offset(u64::MAX));
        self.unfinished(rest).next().map_or(rest.end, |it| it.start)
    }

    /// How many of the offsets from the mark to `end` are not finished.
    #[must_use]
    pub fn backlog(&self, end: Offset) -> u64 {
        let finished: u64 = self.ranges().map(OffsetRange::count).sum();
        end.0.saturating_sub(self.mark.0).saturating_sub(finished)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn range(start: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(start), Offset(end))
    }

    #[test]
    fn ranges_that_meet_become_one_and_move_the_mark() {
        let mut cursor = Cursor::at(Offset(10));
        assert!(cursor.finish(range(12, 14)) && cursor.finish(range(16, 20)));
        assert!(!cursor.finish(range(12, 13)), "finished already");
        assert!(cursor.finish(range(14, 16)));
        assert_eq!(cursor.ranges().collect::<Vec<_>>(), [range(12, 20)]);
        assert_eq!(cursor.backlog(Offset(25)), 7);
        assert!(cursor.finish(range(0, 12)));
        assert_eq!(cursor, Cursor::at(Offset(20)));
    }

    #[test]
    fn a_full_cursor_admits_only_its_gaps_and_forgets_nothing() {
        let (mut cursor, end) = (Cursor::default(), 2 * RANGES_MAX as u64);
        for at in (1..end).step_by(2) {
            assert!(cursor.admits(Offset(at), 0) && cursor.finish(range(at, at + 1)));
        }
        assert!(cursor.admits(Offset(end - 2), 0) && !cursor.admits(Offset(end), 0));
        assert!(cursor.admits(Offset(end), 1), "one gap is a delayed message");
        assert!(cursor.finish(range(end + 1, end + 2)) && cursor.finish(range(0, 3)));
        assert!(cursor.is_finished(range(end + 1, end + 2)) && cursor.admits(Offset(end + 2), 0));
    }

    proptest! {
        #[test]
        fn a_cursor_is_a_set_of_offsets(acts in prop::collection::vec((0_u64..60, 0_u64..9), 0..40)) {
            let mut cursor = Cursor::at(Offset(5));
            let mut set: BTreeSet<u64> = (0..5).collect();
            for (start, count) in acts {
                let new = (start..start + count).any(|offset| !set.contains(&offset));
                prop_assert_eq!(cursor.finish(range(start, start + count)), new);
                set.extend(start..start + count);
                let first_left = (0..).find(|offset| !set.contains(offset)).unwrap();
                prop_assert_eq!(cursor.mark(), Offset(first_left));
                let left: Vec<u64> =
                    cursor.unfinished(range(3, 80)).flat_map(|it| it.start.0..it.end.0).collect();
                let wanted: Vec<u64> = (3..80).filter(|offset| !set.contains(offset)).collect();
                prop_assert_eq!(cursor.backlog(Offset(80)), wanted.len() as u64);
                prop_assert_eq!(left, wanted);
                let parts: Vec<OffsetRange> = cursor.ranges().collect();
                prop_assert!(parts.windows(2).all(|pair| pair[0].end < pair[1].start));
            }
        }
    }
}
