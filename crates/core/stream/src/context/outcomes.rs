//! Counts the outcomes of appends at no cost to a successful append. Failures are counted when they
//! occur; the count of commits comes from the head versions.

use std::sync::atomic::{AtomicU64, Ordering};

use thetis_types::ErrorKind;
use thetis_types::measure::{Figure, Samples};

/// Counts of failed appends, and of the commits of deleted streams.
#[derive(Default)]
pub(crate) struct AppendOutcomes {
    refused: [AtomicU64; ErrorKind::ALL.len()],
    unknown: AtomicU64,
    /// Entries that were committed to streams deleted since.
    deleted: AtomicU64,
}

impl AppendOutcomes {
    /// An append was refused: certainly not committed.
    #[cold]
    pub(crate) fn refuse(&self, kind: ErrorKind) {
        self.refused[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// `count` appends have an unknown outcome, because their WAL failed.
    pub(crate) fn lose(&self, count: usize) {
        self.unknown.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Counts the `entries` that were committed to a stream that is now deleted.
    pub(crate) fn delete(&self, entries: u64) {
        self.deleted.fetch_add(entries, Ordering::Relaxed);
    }

    /// Adds the metrics. `committed` is the number of entries committed to the existing streams.
    pub(crate) fn measure(&self, committed: u64, into: &mut Samples) {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut add = |outcome, count| {
            let help = "Appends by outcome: committed (since the streams were made), unknown, or the kind of \
                        refusal, such as throttled, conflict or fenced";
            into.add("appends", help, &[("outcome", outcome)], Figure::Counter(count));
        };
        add("committed", committed + count(&self.deleted));
        add("unknown", count(&self.unknown));
        for (kind, refused) in ErrorKind::ALL.into_iter().zip(&self.refused) {
            // Omit the kinds of refusal that never occurred.
            if count(refused) > 0 {
                add(kind.word(), count(refused));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_counted_under_its_own_word() {
        let outcomes = AppendOutcomes::default();
        for kind in ErrorKind::ALL {
            (0..=kind as u64).for_each(|_| outcomes.refuse(kind));
        }
        outcomes.delete(2);
        let mut samples = Samples::default();
        outcomes.measure(3, &mut samples);
        let count = |word| {
            let found = samples.0.iter().find(|sample| sample.labels == [("outcome", word)]);
            found.map(|sample| sample.figure.clone())
        };
        assert_eq!(count("committed"), Some(Figure::Counter(5)));
        for kind in ErrorKind::ALL {
            assert_eq!(count(kind.word()), Some(Figure::Counter(kind as u64 + 1)), "{kind:?}");
        }
    }
}
