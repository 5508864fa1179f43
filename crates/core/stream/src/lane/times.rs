//! The times of a stream's records. A record's age counts from its timestamp, or from its arrival if it was stamped in the
//! future. `context/calendar.rs` says what time it is, and `context/arrivals.rs` keeps the arrival times.

use std::sync::atomic::Ordering;

use thetis_types::{Home, Offset, planted};

use super::{StoredCopy, Stream};
use crate::context::arrivals::ArrivalMark;
use crate::error::ReadError;

/// A timestamp that is at least this far ahead is in the future.
const FUTURE_MS_MIN: i64 = 2_000;

/// Marks that are made within one age limit. Each costs a write to metadata, and fewer would delay expiry more.
const MARKS_PER_AGE_MAX: u64 = 16;

/// Finds a stream's records by timestamp and by age.
#[derive(Clone, Copy)]
pub struct RecordTimes<'a> {
    stream: &'a Stream,
}

impl Stream {
    /// Searches by timestamp and by age.
    #[must_use]
    pub fn times(&self) -> RecordTimes<'_> {
        RecordTimes { stream: self }
    }
}

impl RecordTimes<'_> {
    /// Base offset of the first readable entry whose largest timestamp is at least `timestamp`.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn first_at_time(self, timestamp: i64) -> Result<Option<Offset>, ReadError> {
        self.stream
            .part_reader()
            .unless_moved(Offset(0), self.first_at_time_in(Offset(0), Offset(u64::MAX), timestamp))
    }

    /// [`RecordTimes::first_at_time`] among the entries that overlap `[from, until)`. Also works on a
    /// part that the stream has left.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn first_at_time_in(
        self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        self.stream.part_reader().with_view(|view| {
            view.ask(view.trim.max(from), view.end.min(until), |log, from, until| {
                log.first_at_time(from, until, timestamp)
            })
        })
    }

    /// Base offset and timestamp of the earliest readable entry with the largest timestamp.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn max_time(self) -> Result<Option<(Offset, i64)>, ReadError> {
        self.max_time_from(Offset(0))
    }

    /// As [`RecordTimes::max_time`], of the entries that have offsets from `from` on.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn max_time_from(self, from: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        self.stream.part_reader().unless_moved(from, self.max_time_in(from, Offset(u64::MAX)))
    }

    pub(crate) fn max_time_in(
        self,
        from: Offset,
        until: Offset,
    ) -> Result<Option<(Offset, i64)>, ReadError> {
        self.stream.part_reader().with_view(|view| {
            let mut best: Option<(Offset, i64)> = None;
            view.ask::<()>(view.trim.max(from), view.end.min(until), |log, from, until| {
                let found = log.max_time(from, until)?;
                if found.is_some_and(|(_, time)| best.is_none_or(|(_, before)| time > before)) {
                    best = found;
                }
                Ok(None)
            })?;
            Ok(best)
        })
    }

    /// If the entry at `at` is in a slice of an object: the slice's end, and a time after which none of its entries was stamped
    /// or stored. That time is negative if none has a timestamp. Reads no object.
    #[must_use]
    pub fn slice_at(self, at: Offset) -> Option<(Offset, i64)> {
        let has_it = |it: &&StoredCopy| it.held.home == Home::Object && it.held.range.contains(at);
        self.stream.view().copies().filter(has_it).find_map(|stored| {
            // In this order: a merge in between makes the slice longer and later.
            let ((end, stamped_ms), stored_ms) =
                (stored.log.span(at)?, stored.log.span_stored_ms(at)?);
            let time_ms = if stamped_ms < 0 { stamped_ms } else { stamped_ms.max(stored_ms) };
            Some((end.min(stored.held.range.end), time_ms))
        })
    }

    /// The first entry that is no older than `age_ms`. Blocks.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn first_within_age(self, age_ms: u64) -> Result<Option<Offset>, ReadError> {
        let since_ms = self.stream.believed_ms().saturating_sub_unsigned(age_ms);
        let found = self.first_maybe_since(self.aged_until(age_ms), Offset(u64::MAX), since_ms);
        self.stream.part_reader().unless_moved(Offset(0), found)
    }

    /// [`RecordTimes::first_at_time_in`] for expiry. Lost entries count as that young, unless their
    /// times are unknown and an older entry follows them.
    ///
    /// # Errors
    /// A medium is unavailable.
    pub fn first_maybe_since(
        self,
        mut from: Offset,
        until: Offset,
        since_ms: i64,
    ) -> Result<Option<Offset>, ReadError> {
        let mut lost = None;
        loop {
            let found = self.first_at_time_in(from, until, since_ms);
            let at = found.as_ref().map_or_else(|it| Some(it.offset().max(from)), |it| *it);
            lost = lost
                .filter(|_| at.unwrap_or(until.min(self.stream.committed_end())) <= from)
                .or(at);
            let Err(error) = found else { return Ok(lost) };
            from = error.behind().ok_or(error)?.max(from.plus(1));
            if at.and_then(|at| self.stream.span(at)).is_some() {
                return Ok(lost);
            }
        }
    }

    /// An offset below which all records arrived more than `age_ms` ago, whatever their timestamps
    /// say; 0 if none is known. Call it at intervals, because a record with a future timestamp
    /// counts from the call that finds it. Blocks.
    #[must_use]
    pub fn aged_until(self, age_ms: u64) -> Offset {
        let shared = &self.stream.lane.shared;
        let mut marks = match shared.arrivals.of(&*shared.meta, self.stream.part()) {
            Ok(marks) if !planted("time: a future timestamp is believed") => marks,
            _ => return Offset(0),
        };
        marks.retain(|mark| mark.until > self.stream.trim_offset());
        let since_ms = self.stream.believed_ms().saturating_sub_unsigned(age_ms);
        let aged = marks.iter().rfind(|mark| mark.at_ms < since_ms).map(|mark| self.end_of(mark));
        if let Err(error) = self.check_timestamps(marks, age_ms) {
            tracing::debug!(stream = %self.stream.id(), %error, "timestamps are not checked yet");
        }
        aged.unwrap_or_default()
    }

    /// Where the records end that the stream had when the mark was made.
    fn end_of(self, mark: &ArrivalMark) -> Offset {
        self.stream.epoch_end(mark.epoch).map_or(Offset(0), |(_, end)| end.min(mark.until))
    }

    /// Adds a mark if a record that was not checked yet has a future timestamp.
    fn check_timestamps(self, marks: Vec<ArrivalMark>, age_ms: u64) -> Result<(), ReadError> {
        let shared = &self.stream.lane.shared;
        let checked = Offset(self.stream.lane.timestamps_checked.load(Ordering::Relaxed));
        // Before the time is read, so that these records have arrived by then.
        let until = self.stream.committed_end();
        if until <= checked {
            return Ok(());
        }
        let at_ms = self.stream.stamp_ms();
        // To a clock that is behind, every timestamp is in the future.
        let may_be_behind = shared.clock.expiry_ms() < at_ms;
        let is_recent =
            |mark: &ArrivalMark| at_ms.abs_diff(mark.at_ms) < age_ms / MARKS_PER_AGE_MAX;
        if may_be_behind || shared.time.has_jumped_ahead() || marks.last().is_some_and(is_recent) {
            return Ok(());
        }
        let from = marks.last().map_or(checked, |mark| self.end_of(mark).max(checked));
        let future = self.first_maybe_since(from, until, at_ms.saturating_add(FUTURE_MS_MIN))?;
        if future.is_some() {
            let new = ArrivalMark { until, epoch: self.stream.epoch(), at_ms };
            shared.arrivals.add(&*shared.meta, self.stream.part(), marks, new);
        }
        self.stream.lane.timestamps_checked.store(until.0, Ordering::Relaxed);
        Ok(())
    }

    /// Has the next check begin at the start of the stream.
    pub(crate) fn recheck_timestamps(self) {
        self.stream.lane.timestamps_checked.store(0, Ordering::Relaxed);
    }
}
