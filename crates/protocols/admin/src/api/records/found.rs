//! A page while it is put together from partitions and nodes. Owns that a record which does not fit goes back to the offsets
//! that are left, so that pages neither lose nor repeat one.

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::leaders::ByPartition;
use super::{Record, SkippedOffsets};

/// Bytes of the records of a page. It is more than the largest preview of a record.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;

/// How long a page is, and its order.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Shape {
    pub(super) limit: usize,
    pub(super) is_backward: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Found {
    pub(super) records: VecDeque<Record>,
    pub(super) shown_bytes: usize,
    pub(super) skipped: Vec<SkippedOffsets>,
    pub(super) scanned_bytes: u64,
    /// What is still to be read of each partition.
    pub(super) left: ByPartition<Range<u64>>,
    /// Whether a record did not fit.
    has_overflowed: bool,
}

impl Found {
    /// Nothing yet.
    pub(super) fn new(left: ByPartition<Range<u64>>) -> Found {
        Found { left, ..Found::default() }
    }

    pub(super) fn is_full(&self, shape: Shape) -> bool {
        self.has_overflowed || self.records.len().max(self.skipped.len()) >= shape.limit
    }

    /// Adds the next record of a partition, which is always read in the order of its offsets.
    pub(super) fn push(&mut self, record: Record, shape: Shape) {
        self.shown_bytes += record.shown_bytes();
        match shape.is_backward {
            true => self.records.push_front(record),
            false => self.records.push_back(record),
        }
        self.cut(shape);
    }

    /// Adds what was found further on in the same partition, or in others.
    pub(super) fn merge(&mut self, mut other: Found, shape: Shape) {
        let mut own = std::mem::take(&mut self.records);
        while let (Some(ours), Some(theirs)) = (own.front(), other.records.front()) {
            let is_theirs_first = match shape.is_backward {
                _ if ours.partition == theirs.partition => false,
                true => theirs.timestamp_ms > ours.timestamp_ms,
                false => theirs.timestamp_ms < ours.timestamp_ms,
            };
            let first = if is_theirs_first { &mut other.records } else { &mut own };
            self.records.extend(first.pop_front());
        }
        self.records.extend(own.into_iter().chain(other.records));
        self.shown_bytes += other.shown_bytes;
        self.scanned_bytes += other.scanned_bytes;
        self.has_overflowed |= other.has_overflowed;
        self.skipped.extend(other.skipped);
        self.left.extend(other.left);
        self.cut(shape);
        // A later page reports these.
        self.skipped.retain(|it| !self.left[&it.partition].contains(&it.start));
    }

    fn cut(&mut self, shape: Shape) {
        while (self.records.len() > shape.limit || self.shown_bytes > PAGE_BYTES_MAX)
            && let Some(record) = self.records.pop_back()
        {
            self.has_overflowed = true;
            self.shown_bytes -= record.shown_bytes();
            let left = self.left.entry(record.partition).or_default();
            match shape.is_backward {
                true => left.end = record.offset + 1,
                false => left.start = record.offset,
            }
        }
    }
}
