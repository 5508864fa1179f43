//! The stamps of a journal that is not open, and whether two journals have the same past.

use std::sync::Arc;

use thetis_journal::disk::ReadOnlyDisk;
use thetis_journal::{Disk, Journal, Options};
use thetis_types::Offset;

use super::{OwnershipError, Stamp, StampLog};

/// The last stamp of each opening that a journal remembers, oldest first.
#[derive(Debug)]
pub struct StampHistory(pub(super) Vec<Stamp>);

impl StampHistory {
    /// Reads the journal on `disk` without changing it, which costs as much as an open. Also returns where its log 0 ends.
    ///
    /// # Errors
    /// The journal cannot be opened.
    pub fn read(disk: &Arc<dyn Disk>) -> Result<(StampHistory, Offset), OwnershipError> {
        let opened = Journal::open(Arc::new(ReadOnlyDisk(Arc::clone(disk))), Options::default());
        let log = StampLog::read(&opened.map_err(OwnershipError::unavailable)?.0);
        let history = log.contents.lock().history.clone();
        Ok((StampHistory(history), log.end()))
    }

    /// The generation and the opening of each stamp.
    #[must_use]
    pub fn to_pairs(&self) -> Vec<(u64, u64)> {
        self.0.iter().map(|it| (it.generation, it.opening)).collect()
    }

    /// The reverse of [`StampHistory::to_pairs`].
    #[must_use]
    pub fn from_pairs(pairs: &[(u64, u64)]) -> StampHistory {
        let stamp = |&(generation, opening)| Stamp { generation, opening };
        StampHistory(pairs.iter().map(stamp).collect())
    }

    /// Whether one of the two journals is known to continue the other.
    #[must_use]
    pub fn agrees_with(&self, other: &StampHistory) -> bool {
        self.continues(other) || other.continues(self)
    }

    fn continues(&self, earlier: &StampHistory) -> bool {
        earlier.0.last().is_none_or(|last| self.0.iter().any(|it| it.covers(*last)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journals_agree_unless_each_has_a_stamp_that_the_other_lacks() {
        let agree = |other| {
            StampHistory::from_pairs(&[(4, 70), (9, 71)])
                .agrees_with(&StampHistory::from_pairs(other))
        };
        assert!(agree(&[]) && agree(&[(3, 70)]) && agree(&[(4, 70), (10, 71), (11, 72)]));
        assert!(!agree(&[(5, 70)]) && !agree(&[(4, 70), (9, 72)]) && !agree(&[(1, 69)]));
    }
}
