//! The counts in a snapshot's summary.

use crate::metadata::Snapshot;
use crate::{Content, DataFile, Properties};

/// For each count of [`Totals`]: its keys for the whole snapshot, for what was added, and for what was removed.
const KEYS: [[&str; 3]; 6] = [
    ["total-records", "added-records", "deleted-records"],
    ["total-files-size", "added-files-size", "removed-files-size"],
    ["total-data-files", "added-data-files", "deleted-data-files"],
    ["total-delete-files", "added-delete-files", "removed-delete-files"],
    ["total-position-deletes", "added-position-deletes", "removed-position-deletes"],
    ["total-equality-deletes", "added-equality-deletes", "removed-equality-deletes"],
];

/// The size of some files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Rows in data files, with those that are deleted.
    pub rows: u64,
    /// Bytes of all files.
    pub bytes: u64,
    /// Files with rows.
    pub data_files: u64,
    /// Files with deletes.
    pub delete_files: u64,
    /// Position deletes.
    pub deletes: u64,
    /// Equality deletes.
    pub equality_deletes: u64,
}

impl Totals {
    fn counts(&mut self) -> [&mut u64; 6] {
        let Totals { rows, bytes, data_files, delete_files, deletes, equality_deletes } = self;
        [rows, bytes, data_files, delete_files, deletes, equality_deletes]
    }

    /// `None` if its writer left a count out.
    pub(crate) fn of_snapshot(snapshot: &Snapshot) -> Option<Totals> {
        let mut totals = Totals::default();
        for (count, [key, ..]) in totals.counts().into_iter().zip(KEYS) {
            *count = snapshot.summary.get(key)?.parse().ok()?;
        }
        Some(totals)
    }

    pub(crate) fn of_files<'a>(files: impl IntoIterator<Item = &'a DataFile>) -> Totals {
        let mut totals = Totals::default();
        for file in files {
            let (files, rows) = match file.content {
                Content::Data => (&mut totals.data_files, &mut totals.rows),
                Content::PositionDeletes => (&mut totals.delete_files, &mut totals.deletes),
                Content::EqualityDeletes => {
                    (&mut totals.delete_files, &mut totals.equality_deletes)
                }
            };
            *files += 1;
            *rows = rows.saturating_add(file.rows);
            totals.bytes = totals.bytes.saturating_add(file.bytes);
        }
        totals
    }

    /// The counts of the next snapshot.
    pub(crate) fn summary(mut self, mut added: Totals, mut removed: Totals) -> Properties {
        let mut summary = Properties::new();
        for (index, [total_key, added_key, removed_key]) in KEYS.into_iter().enumerate() {
            let (added, removed) = (*added.counts()[index], *removed.counts()[index]);
            let total = self.counts()[index].saturating_add(added).saturating_sub(removed);
            summary.insert(total_key.to_owned(), total.to_string());
            for (key, count) in [(added_key, added), (removed_key, removed)] {
                summary.extend((count > 0).then(|| (key.to_owned(), count.to_string())));
            }
        }
        summary
    }
}
