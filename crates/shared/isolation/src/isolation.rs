//! What readers of committed records see of a partition: everything below its oldest open transaction, but for the
//! records of aborted ones.
//!
//! Pure, and about Kafka's transactions only. The caller tells of batches and markers in the order of their offsets.

mod saved;

use std::collections::{BTreeMap, VecDeque};

use thetis_records::kafka::Batch;
use thetis_types::{Offset, OffsetRange, planted};

pub use saved::{Confirmation, LoadError, Saved};

/// Transactions that ended lately, and by which a question is judged whose response was on its way meanwhile.
const ENDS_KEPT: usize = 1_000;

/// A transaction whose records are to be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    /// Who wrote it.
    pub producer_id: i64,
    /// Its first record.
    pub first: Offset,
    /// Where the partition says that it is aborted.
    pub marker: Offset,
    /// No transaction that ended later began before this.
    pub later_from: Offset,
}

/// The end of a transaction as it stands in the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Where.
    pub offset: Offset,
    /// Whose transaction it ends.
    pub producer_id: i64,
    /// Whether it was committed.
    pub commits: bool,
}

/// See the top of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Isolation {
    /// First offset of each open transaction, by producer.
    open: BTreeMap<i64, Offset>,
    /// Markers that have their offset and are not known to be committed.
    in_flight: VecDeque<Marker>,
    /// In the order of their markers.
    aborted: VecDeque<Aborted>,
}

impl Isolation {
    /// What was saved: open transactions, and aborted ones in the order of their markers.
    #[must_use]
    pub fn restored(open: BTreeMap<i64, Offset>, aborted: VecDeque<Aborted>) -> Isolation {
        Isolation { open, in_flight: VecDeque::new(), aborted }
    }

    /// Whether no transaction is known here.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.in_flight.is_empty() && self.aborted.is_empty()
    }

    /// Open transactions: producer and first offset.
    pub fn open(&self) -> impl ExactSizeIterator<Item = (i64, Offset)> + '_ {
        self.open.iter().map(|(producer_id, first)| (*producer_id, *first))
    }

    /// First offset of a producer's open transaction.
    #[must_use]
    pub fn open_from(&self, producer_id: i64) -> Option<Offset> {
        self.open.get(&producer_id).copied()
    }

    /// Whether a producer's transaction is open, and no marker is on its way.
    #[must_use]
    pub fn has_open(&self, producer_id: i64) -> bool {
        self.open.contains_key(&producer_id)
            && !self.in_flight.iter().any(|marker| marker.producer_id == producer_id)
    }

    /// Aborted transactions whose markers lie at `from` or behind.
    pub fn aborted_since(&self, from: Offset) -> impl ExactSizeIterator<Item = &Aborted> + '_ {
        self.aborted.range(self.aborted.partition_point(|it| it.marker < from)..)
    }

    /// A batch of a producer's transaction has its offset.
    pub fn wrote(&mut self, producer_id: i64, base_offset: Offset) {
        self.open.entry(producer_id).or_insert(base_offset);
    }

    /// A marker has its offset.
    pub fn marked(&mut self, marker: Marker) {
        self.in_flight.push_back(marker);
    }

    /// Everything below `end` is committed.
    pub fn confirm(&mut self, end: Offset) {
        while let Some(marker) = self.in_flight.pop_front_if(|marker| marker.offset < end) {
            let Some(first) = self.open.remove(&marker.producer_id) else { continue };
            let is_known = self.aborted.back().is_some_and(|last| last.marker >= marker.offset);
            if !marker.commits && !is_known {
                let later_from = self.oldest().unwrap_or(marker.offset).min(marker.offset);
                let Marker { producer_id, offset: marker, .. } = marker;
                self.aborted.push_back(Aborted { producer_id, first, marker, later_from });
            }
        }
    }

    /// The end of what is decided, in a partition whose records are committed up to `end`.
    #[must_use]
    pub fn stable_end(&self, end: Offset) -> Offset {
        let oldest = self.oldest().filter(|_| !planted("transactions: open ones are read"));
        oldest.unwrap_or(end).min(end)
    }

    /// Aborted transactions with records in `[from, until)`.
    pub fn aborted_in(&self, from: Offset, until: Offset) -> Vec<Aborted> {
        let mut found = Vec::new();
        for aborted in self.aborted_since(from) {
            if aborted.first < until {
                found.push(*aborted);
            }
            if aborted.later_from >= until {
                break;
            }
        }
        found
    }

    /// Prepares state that was saved at `covered` for a replay of the log, and returns where that begins. The log may be
    /// compacted below `sealed_until`.
    pub fn resume(&mut self, covered: Offset, sealed_until: Offset) -> Offset {
        // Compaction may have removed the markers of transactions that were open then. Only their batches still tell.
        let from = if covered < sealed_until { self.stable_end(covered) } else { covered };
        // A crash may have lost the batches of later ones, which then come again at other offsets.
        self.open.retain(|_, first| *first < from);
        from
    }

    /// Takes note of the next batch of the log.
    pub fn replay(&mut self, batch: &Batch, offsets: OffsetRange) {
        let (attributes, producer_id) = (batch.header.attributes, batch.header.producer_id);
        if !attributes.is_transactional() {
            return;
        }
        if let Some(commits) = batch.ends_transaction() {
            self.marked(Marker { offset: offsets.start, producer_id, commits });
            self.confirm(offsets.end);
        } else if !attributes.is_control() {
            self.wrote(producer_id, offsets.start);
        }
    }

    /// Forgets what nobody can read any more.
    pub fn trim(&mut self, before: Offset) {
        while self.aborted.pop_front_if(|it| it.marker < before).is_some() {}
    }

    fn oldest(&self) -> Option<Offset> {
        self.open.values().min().copied()
    }
}

/// Whose transactions ended lately. Whether a producer's transaction is open is asked elsewhere, and the response takes time:
/// what it allows must not happen if the transaction has ended since.
#[derive(Debug, Default)]
pub struct Ends {
    count: u64,
    /// Producers, the last one at the end.
    recent: VecDeque<i64>,
}

impl Ends {
    /// How many there were.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// A transaction of this producer has ended.
    pub fn add(&mut self, producer_id: i64) {
        self.count += 1;
        self.recent.push_back(producer_id);
        if self.recent.len() > ENDS_KEPT {
            self.recent.pop_front();
        }
    }

    /// Whether none of this producer's transactions has ended since there were `count`.
    #[must_use]
    pub fn has_none(&self, producer_id: i64, count: u64) -> bool {
        let since = usize::try_from(self.count - count).unwrap_or(usize::MAX);
        let mut recent = self.recent.iter().rev().take(since);
        since <= self.recent.len() && !recent.any(|ended| *ended == producer_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker(offset: u64, producer_id: i64, commits: bool) -> Marker {
        Marker { offset: Offset(offset), producer_id, commits }
    }

    fn firsts(aborted: &[Aborted]) -> Vec<u64> {
        aborted.iter().map(|aborted| aborted.first.0).collect()
    }

    /// Offsets: 0 of A, 1 of B, 2 of A, 3 aborts A, 4 of C, 5 commits B, 6 of A, 7 aborts C, 8 aborts A.
    fn history() -> Isolation {
        let mut isolation = Isolation::default();
        isolation.wrote(1, Offset(0));
        isolation.wrote(2, Offset(1));
        isolation.wrote(1, Offset(2));
        isolation.marked(marker(3, 1, false));
        isolation.confirm(Offset(4));
        isolation.wrote(3, Offset(4));
        isolation.marked(marker(5, 2, true));
        isolation.wrote(1, Offset(6));
        isolation.marked(marker(7, 3, false));
        isolation.marked(marker(8, 1, false));
        isolation
    }

    #[test]
    fn the_oldest_open_transaction_ends_what_is_stable() {
        let mut isolation = history();
        assert_eq!(isolation.stable_end(Offset(5)), Offset(1));
        isolation.confirm(Offset(6));
        assert_eq!(isolation.stable_end(Offset(7)), Offset(4));
        isolation.confirm(Offset(8));
        assert_eq!(isolation.stable_end(Offset(8)), Offset(6));
        isolation.confirm(Offset(9));
        assert_eq!(isolation.stable_end(Offset(9)), Offset(9));
    }

    #[test]
    fn a_reader_is_told_of_what_was_aborted_where_it_reads() {
        let mut isolation = history();
        isolation.confirm(Offset(9));
        assert_eq!(firsts(&isolation.aborted_in(Offset(0), Offset(9))), [0, 4, 6]);
        assert_eq!(firsts(&isolation.aborted_in(Offset(0), Offset(1))), [0]);
        assert_eq!(firsts(&isolation.aborted_in(Offset(4), Offset(5))), [4]);
        assert_eq!(firsts(&isolation.aborted_in(Offset(5), Offset(6))), [4]);
        isolation.trim(Offset(4));
        assert_eq!(firsts(&isolation.aborted_in(Offset(0), Offset(9))), [4, 6]);
    }

    #[test]
    fn an_end_that_came_meanwhile_is_noticed() {
        let mut ends = Ends::default();
        let before = ends.count();
        ends.add(7);
        assert!(!ends.has_none(7, before));
        assert!(ends.has_none(8, before));
        assert!(ends.has_none(7, ends.count()));
        (0..ENDS_KEPT).for_each(|_| ends.add(1));
        assert!(!ends.has_none(8, before), "too long ago to say");
    }
}
