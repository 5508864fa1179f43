//! How old a stream's records are. A record counts from its timestamp, or from its arrival if it was stamped in the
//! future. `store/calendar.rs` says what time it is, and `store/arrivals.rs` keeps the arrival times.

use std::sync::atomic::Ordering;

use thetis_types::{Home, Offset, planted};

use super::{StoredCopy, Stream};
use crate::ReadError;
use crate::store::arrivals::Arrival;

/// A timestamp that is at least this far ahead is in the future.
const FUTURE_MS_MIN: i64 = 2_000;

/// Marks that are made within one age limit. Each costs a write to metadata, and fewer would delay expiry more.
const MARKS_PER_AGE_MAX: u64 = 16;

impl Stream {
    /// The time to stamp on anything that expires by age, in milliseconds since 1970. While the
    /// clock is in doubt, it is the latest plausible time, and [`Stream::believed_ms`] the earliest.
    #[must_use]
    pub fn stamp_ms(&self) -> i64 {
        self.lane.shared.stamp_ms()
    }

    /// If the entry at `at` is in a slice of an object: the slice's end, and a time after which none of its entries was stamped
    /// or stored. That time is negative if none has a timestamp. Reads no object.
    #[must_use]
    pub fn slice_at(&self, at: Offset) -> Option<(Offset, i64)> {
        let has_it = |it: &&StoredCopy| it.held.home == Home::Object && it.held.range.contains(at);
        self.view().copies().filter(has_it).find_map(|stored| {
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
    pub fn first_within_age(&self, age_ms: u64) -> Result<Option<Offset>, ReadError> {
        let since_ms = self.believed_ms().saturating_sub_unsigned(age_ms);
        let found = self.first_maybe_since(self.aged_until(age_ms), Offset(u64::MAX), since_ms);
        self.unless_moved(Offset(0), found)
    }

    /// [`Stream::first_at_time_in`] for expiry. Lost entries count as that young, unless their
    /// times are unknown and an older entry follows them.
    ///
    /// # Errors
    /// A medium is unavailable.
    pub fn first_maybe_since(
        &self,
        mut from: Offset,
        until: Offset,
        since_ms: i64,
    ) -> Result<Option<Offset>, ReadError> {
        let mut lost = None;
        loop {
            let found = self.first_at_time_in(from, until, since_ms);
            let at = found.as_ref().map_or_else(|it| Some(it.offset().max(from)), |it| *it);
            lost = lost.filter(|_| at.unwrap_or(until.min(self.committed_end())) <= from).or(at);
            let Err(error) = found else { return Ok(lost) };
            from = error.behind().ok_or(error)?.max(from.plus(1));
            if at.and_then(|at| self.span(at)).is_some() {
                return Ok(lost);
            }
        }
    }

    /// An offset below which all records arrived more than `age_ms` ago, whatever their timestamps
    /// say; 0 if none is known. Call it at intervals, because a record with a future timestamp
    /// counts from the call that finds it. Blocks.
    #[must_use]
    pub fn aged_until(&self, age_ms: u64) -> Offset {
        let mut marks = match self.lane.shared.arrivals_of(self.part()) {
            Ok(marks) if !planted("time: a future timestamp is believed") => marks,
            _ => return Offset(0),
        };
        marks.retain(|mark| mark.until > self.trim_offset());
        let since_ms = self.believed_ms().saturating_sub_unsigned(age_ms);
        let aged = marks.iter().rfind(|mark| mark.at_ms < since_ms).map(|mark| self.end_of(mark));
        if let Err(error) = self.check_timestamps(marks, age_ms) {
            tracing::debug!(stream = %self.id(), %error, "timestamps are not checked yet");
        }
        aged.unwrap_or_default()
    }

    /// Where the records end that the stream had when the mark was made.
    fn end_of(&self, mark: &Arrival) -> Offset {
        self.epoch_end(mark.epoch).map_or(Offset(0), |(_, end)| end.min(mark.until))
    }

    /// Adds a mark if a record that was not checked yet has a future timestamp.
    fn check_timestamps(&self, marks: Vec<Arrival>, age_ms: u64) -> Result<(), ReadError> {
        let shared = &self.lane.shared;
        let checked = Offset(self.lane.timestamps_checked.load(Ordering::Relaxed));
        // Before the time is read, so that these records have arrived by then.
        let until = self.committed_end();
        if until <= checked {
            return Ok(());
        }
        let at_ms = self.stamp_ms();
        // To a clock that is behind, every timestamp is in the future.
        let may_be_behind = shared.clock.expiry_ms() < at_ms;
        let is_recent = |mark: &Arrival| at_ms.abs_diff(mark.at_ms) < age_ms / MARKS_PER_AGE_MAX;
        if may_be_behind || shared.has_jumped_ahead() || marks.last().is_some_and(is_recent) {
            return Ok(());
        }
        let from = marks.last().map_or(checked, |mark| self.end_of(mark).max(checked));
        let future = self.first_maybe_since(from, until, at_ms.saturating_add(FUTURE_MS_MIN))?;
        if future.is_some() {
            shared.add_arrival(self.part(), marks, Arrival { until, epoch: self.epoch(), at_ms });
        }
        self.lane.timestamps_checked.store(until.0, Ordering::Relaxed);
        Ok(())
    }

    /// Has the next check begin at the start of the stream.
    pub(crate) fn recheck_timestamps(&self) {
        self.lane.timestamps_checked.store(0, Ordering::Relaxed);
    }
}
