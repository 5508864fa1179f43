//! Queries about times, sizes and epochs, served from the index of a stream. However long the stream is, each query
//! reads the rows of at most a few runs, and no frames.

use std::cmp::Reverse;

use thetis_types::{Epoch, Offset};

use crate::error::ReadError;
use crate::format::footer::Row;
use crate::index::{Rows, Run};
use crate::journal::Log;
use crate::read::entries::{Budget, view};
use crate::read::lost_file::retry_if_moved;

/// What an index knows of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntrySummary {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offsets covered; at least one.
    pub record_count: u32,
    /// Largest timestamp of its records, milliseconds since 1970; negative when they have none.
    pub max_timestamp: i64,
    /// Bytes of the entry.
    pub payload_bytes: u32,
}

impl EntrySummary {
    /// The offset after its last record.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.base_offset.plus(self.record_count.into())
    }
}

impl Log {
    /// The entries covering `[from, until)`, at most `max` of them.
    ///
    /// # Errors
    /// [`ReadError`] when the first is missing, or its index cannot be read.
    pub fn summaries(
        &self,
        from: Offset,
        until: Offset,
        max: usize,
    ) -> Result<Vec<EntrySummary>, ReadError> {
        let planned = retry_if_moved(|| self.plan(from, until, Budget::of_entries(max)))?;
        let rows = planned.into_iter().flat_map(|it| it.rows);
        let summary = |Row { base, record_count, max_timestamp, payload_bytes, .. }| EntrySummary {
            base_offset: base,
            record_count,
            max_timestamp,
            payload_bytes,
        };
        Ok(rows.map(summary).collect())
    }

    /// The end and the largest timestamp of the run that covers `at`. Reads nothing.
    #[must_use]
    pub fn span(&self, at: Offset) -> Option<(Offset, i64)> {
        let index = self.stream.index.lock();
        let run = index.runs.get(index.seek(at)).filter(|run| run.record.first <= at)?;
        Some((run.record.end, run.record.max_timestamp))
    }

    /// Base offset of the first entry in `[from, until)`, in offset order, whose largest timestamp
    /// is at least `timestamp`.
    ///
    /// # Errors
    /// [`ReadError`] when the index of a file that may hold it cannot be read.
    pub fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        retry_if_moved(|| {
            let mut next = from;
            while next < until {
                let index = self.stream.index.lock();
                let is_late = |run: &&Run| run.record.max_timestamp >= timestamp;
                let Some(run) = within(&index.runs[index.seek(next)..], until).find(is_late) else {
                    break;
                };
                let (run, end) = (view(run, next, usize::MAX), run.record.end);
                drop(index);
                let rows = self.rows(run)?;
                if let Some(row) = rows.within(next, until).find(|it| it.max_timestamp >= timestamp)
                {
                    return Ok(Some(row.base));
                }
                next = end;
            }
            Ok(None)
        })
    }

    /// Base offset and largest timestamp of the earliest entry in `[from, until)` with the largest
    /// timestamp of all; `None` when there is no entry.
    ///
    /// # Errors
    /// [`ReadError`] when the index of a file that may hold it cannot be read.
    pub fn max_time(
        &self,
        from: Offset,
        until: Offset,
    ) -> Result<Option<(Offset, i64)>, ReadError> {
        retry_if_moved(|| {
            let index = self.stream.index.lock();
            let runs = within(&index.runs[index.seek(from)..], until);
            let mut runs = Vec::from_iter(runs.map(|run| view(run, from, usize::MAX)));
            drop(index);
            // A run's largest timestamp is only an upper bound: at either end of the range, that entry may be outside the
            // range.
            runs.sort_by_key(|run| Reverse(run.record.max_timestamp));
            let mut best = None;
            for run in runs {
                if best >= Some((run.record.max_timestamp, Reverse(run.record.first))) {
                    break;
                }
                let rows = self.rows(run)?;
                let rows = rows.within(from, until);
                best = best.max(rows.map(|row| (row.max_timestamp, Reverse(row.base))).max());
            }
            Ok(best.map(|(time, Reverse(offset))| (offset, time)))
        })
    }

    /// The largest epoch that is at most `epoch` and has entries in `[from, until)`. Also returns the offset after that
    /// epoch's last entry in the range.
    #[must_use]
    pub fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        self.stream.index.lock().epoch_end(epoch, from, until)
    }

    /// Payload bytes of the entries in `[from, until)`, for retention. An entry counts as a whole
    /// when any of its offsets lies inside.
    ///
    /// # Errors
    /// [`ReadError`] when the index of a file at the edge of the range cannot be read.
    pub fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        if from >= until {
            return Ok(0);
        }
        let before = retry_if_moved(|| self.bytes_before(from))?.0;
        let (bytes, straddling) = retry_if_moved(|| self.bytes_before(until))?;
        Ok((bytes + straddling).saturating_sub(before))
    }

    /// Returns two sizes. The first is the stream's payload bytes before the entry that covers `offset`. The second is
    /// that entry's payload bytes if the entry begins before `offset`, and otherwise zero.
    fn bytes_before(&self, offset: Offset) -> Result<(u64, u64), ReadError> {
        let index = self.stream.index.lock();
        let run = match (index.runs.get(index.seek(offset)), index.rare().measured) {
            (None, _) => return Ok((index.head().map_or(0, |head| head.bytes), 0)),
            (Some(run), _) if offset <= run.record.first => {
                return Ok((run.record.bytes_before, 0));
            }
            (_, Some((at, bytes))) if at == offset => return Ok(bytes),
            (Some(run), _) => view(run, offset, usize::MAX),
        };
        // Cache the result for the trim offset, because every measurement of a stream's size begins there.
        let is_asked_again = offset == index.trim && matches!(run.rows, Rows::Footer);
        drop(index);
        let end = run.record.bytes_before + run.record.bytes;
        let rows = self.rows(run)?;
        let rest = || rows.within(offset, Offset(u64::MAX));
        let bytes_of = |row: Row| u64::from(row.payload_bytes);
        let straddling = rest().next().filter(|row| row.base < offset).map_or(0, bytes_of);
        let bytes = (end.saturating_sub(rest().map(bytes_of).sum()), straddling);
        if is_asked_again {
            self.stream.index.lock().rare_mut().measured = Some((offset, bytes));
        }
        Ok(bytes)
    }
}

/// The runs that begin before `until`.
fn within(runs: &[Run], until: Offset) -> impl Iterator<Item = &Run> {
    runs.iter().take_while(move |run| run.record.first < until)
}
