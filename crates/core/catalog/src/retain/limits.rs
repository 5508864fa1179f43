//! Where a limit of age or size cuts one stream.
//!
//! Decides from the index alone, and while the oldest entry is not due, from memory. Every entry that goes was looked at: there is no bound that could be missing. What cannot
//! be judged stays: an entry without a timestamp goes only with a later one that is old. What time it is, the store says: a
//! system clock that jumps ahead makes no record old. An entry with a future timestamp counts from its arrival.

use thetis_stream::{EntrySummary, ReadError, Stream, StreamError};
use thetis_types::{Offset, jobs};

use crate::{CatalogError, HookError, Retention};

/// Entries judged first. In objects, each costs a read of its header.
const FIRST_PAGE_ENTRIES: usize = 16;

/// Entries judged at a time after those.
const PAGE_ENTRIES: usize = 1_024;

/// Entries judged in one stream by one call; the next call goes on.
const STREAM_ENTRIES_MAX: usize = 256 * PAGE_ENTRIES;

/// Files and objects judged in one stream by one call.
const SPANS_MAX: usize = 4_096;

/// Entries without a timestamp that are passed in a row. The next call gets behind a longer run by a search.
const UNDATED_ENTRIES_MAX: usize = PAGE_ENTRIES - 1;

/// A slice of an object stays whole while its first record is overdue, or its last one is due, by less than half the age limit
/// and less than this.
const SLACK_MS_MAX: u64 = 60 * 60 * 1_000;
/// For the same reason, the size limit may be exceeded by one part in so many.
const SLACK_BYTES_PARTS: u64 = 4;

/// What an entry must exceed to stay.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    /// Entries whose largest timestamp is below this go.
    pub(super) keep_from_ms: Option<i64>,
    /// Entries below this offset go, because they arrived before that time.
    aged_until: Offset,
    /// Entries go while at least this many bytes remain after them.
    keep_bytes: Option<u64>,
    /// See [`SLACK_MS_MAX`].
    slack_ms: u64,
}

impl Limits {
    pub(super) fn now(retention: Retention, stream: &Stream) -> Limits {
        let aged_until =
            retention.age_ms.map_or(Offset(0), |age_ms| stream.times().aged_until(age_ms));
        Limits { aged_until, ..Limits::of(retention, stream.believed_ms()) }
    }

    fn of(retention: Retention, now_ms: i64) -> Limits {
        Limits {
            keep_from_ms: retention.age_ms.map(|age_ms| now_ms.saturating_sub_unsigned(age_ms)),
            aged_until: Offset(0),
            keep_bytes: retention.bytes,
            slack_ms: retention.age_ms.map_or(0, |age_ms| SLACK_MS_MAX.min(age_ms / 2)),
        }
    }

    /// Whether an entry goes, with `bytes_after` bytes remaining without it.
    fn lets_go(&self, max_timestamp: i64, bytes_after: u64) -> bool {
        let is_old = max_timestamp >= 0 && self.keep_from_ms.is_some_and(|ms| max_timestamp < ms);
        is_old || self.keep_bytes.is_some_and(|keep| bytes_after >= keep)
    }

    /// Whether they let the entry at `at` go.
    pub(super) fn reach(&self, stream: &Stream, at: Offset) -> Result<bool, ReadError> {
        let Some(entry) = entry_at(stream, at)? else { return Ok(false) };
        let bytes = self.keep_bytes.map(|_| stream.bytes_between(at, Offset(u64::MAX)));
        let bytes_after =
            bytes.transpose()?.unwrap_or(0).saturating_sub(entry.payload_bytes.into());
        Ok(entry.end() <= self.aged_until || self.lets_go(entry.max_timestamp, bytes_after))
    }

    fn first_young(&self, stream: &Stream, since_ms: i64) -> Result<Option<Offset>, ReadError> {
        stream.times().first_maybe_since(self.aged_until, Offset(u64::MAX), since_ms)
    }

    /// About where the records end that they let go. It searches, and so is for reports, not for trims.
    pub(super) fn boundary(&self, stream: &Stream) -> Result<Offset, ReadError> {
        let (start, end) = (stream.trim_offset(), stream.committed_end());
        let by_age = self.keep_from_ms.map(|ms| self.first_young(stream, ms)).transpose()?;
        let by_size = self.keep_bytes.map(|bytes| start_of_last(stream, bytes)).transpose()?;
        Ok(by_age.map_or(start, |it| it.unwrap_or(end)).max(by_size.unwrap_or(start)))
    }
}

fn entry_at(stream: &Stream, at: Offset) -> Result<Option<EntrySummary>, ReadError> {
    match at <= stream.trim_offset() {
        true => stream.oldest(),
        false => Ok(stream.summaries(at, 1)?.pop()),
    }
}

/// The first offset from which the rest of `stream` has at most so many bytes.
///
/// # Errors
/// The stream cannot be read.
pub fn start_of_last(stream: &Stream, bytes: u64) -> Result<Offset, ReadError> {
    let (mut low, end) = (stream.trim_offset(), stream.committed_end());
    let mut high = if stream.readable_bytes()? <= bytes { low } else { end };
    while low < high {
        let middle = Offset(low.0.midpoint(high.0));
        match stream.bytes_between(middle, end)? <= bytes {
            true => high = middle,
            false => low = middle.plus(1),
        }
    }
    Ok(low)
}

/// The end of the entries below `end` that lie more than `hold_bytes` before those that `limits` keep.
pub(super) fn beyond_hold(
    stream: &Stream,
    limits: Limits,
    hold_bytes: u64,
    end: Offset,
) -> Result<Offset, HookError> {
    let mut kept = limits.keep_bytes.unwrap_or(u64::MAX);
    if let Some(ms) = limits.keep_from_ms {
        let young =
            limits.first_young(stream, ms)?.map(|it| stream.bytes_between(it, Offset(u64::MAX)));
        kept = kept.min(young.transpose()?.unwrap_or(0));
    }
    let with_hold =
        Limits { keep_bytes: Some(kept.saturating_add(hold_bytes)), ..Limits::default() };
    Ok(cut_of(stream, with_hold, end)?.unwrap_or_default())
}

/// The end of what `limits` let go of the entries below `end`; none if that is nothing.
pub(super) fn cut_of(
    stream: &Stream,
    limits: Limits,
    end: Offset,
) -> Result<Option<Offset>, CatalogError> {
    let start = stream.trim_offset();
    let mut judging = Judging { stream, limits, end, at: start, cut: start };
    if start < end
        && let Err(error) = judging.by_slices()
    {
        let passed = judging.by_spans(error);
        if judging.cut == start {
            passed.map_err(StreamError::from)?;
        }
    }
    Ok((judging.cut > start).then_some(judging.cut))
}

/// The search for the cut of one stream.
struct Judging<'a> {
    stream: &'a Stream,
    limits: Limits,
    end: Offset,
    /// What lies before this offset was judged.
    at: Offset,
    /// What lies before this offset goes.
    cut: Offset,
}

impl Judging<'_> {
    /// Lets whole slices of objects go. Judging their entries would download all of them, and some in every round.
    fn by_slices(&mut self) -> Result<(), ReadError> {
        let (start, mut judged) = (self.at, 0);
        while let Some((end, time_ms)) = self.stream.times().slice_at(self.cut) {
            judged += 1;
            if judged > SPANS_MAX || !jobs::advance() {
                return Ok(());
            }
            self.at = end;
            let goes = self.bytes_left().map(|bytes| self.cuts_here(time_ms, bytes));
            self.at = self.cut;
            if goes? {
                continue;
            }
            if self.can_wait_for_slice(time_ms)? {
                return Ok(());
            }
            break;
        }
        if self.cut == start { self.by_entries() } else { self.by_further_entries() }
    }

    /// Whether the limits with their slack allow the slice at the cut, whose time is `time_ms`, to stay as it is.
    fn can_wait_for_slice(&self, time_ms: i64) -> Result<bool, ReadError> {
        let Limits { keep_from_ms, aged_until, keep_bytes, slack_ms } = self.limits;
        let bytes_max = keep_bytes.map_or(0, |it| it.saturating_add(it / SLACK_BYTES_PARTS));
        if self.cut < aged_until || self.bytes_left()? > bytes_max {
            return Ok(false);
        }
        let Some(keep_from_ms) = keep_from_ms else { return Ok(true) };
        // A slice that is old already is held by something else, such as a subscription.
        if (keep_from_ms..keep_from_ms.saturating_add_unsigned(slack_ms)).contains(&time_ms) {
            return Ok(true);
        }
        let overdue_ms = keep_from_ms.saturating_sub_unsigned(slack_ms).max(0);
        Ok(entry_at(self.stream, self.cut)?.is_none_or(|it| it.max_timestamp >= overdue_ms))
    }

    fn by_entries(&mut self) -> Result<(), ReadError> {
        let Judging { stream, limits, end, at: start, .. } = *self;
        if stream.oldest()?.is_some_and(|it| it.max_timestamp < 0) {
            self.cut = behind_undated(stream, start, limits)?.min(end);
            self.at = self.cut;
        } else if !limits.reach(stream, start)? {
            return Ok(());
        }
        self.by_further_entries()
    }

    fn by_further_entries(&mut self) -> Result<(), ReadError> {
        let mut bytes = self.bytes_left()?;
        let mut judged = 0;
        // Entries without a timestamp between `cut` and `at`. Compaction leaves one wherever it removes records.
        let mut undated = 0;
        while self.at < self.end && judged < STREAM_ENTRIES_MAX && jobs::advance() {
            let entries_max = if judged == 0 { FIRST_PAGE_ENTRIES } else { PAGE_ENTRIES };
            let page = match self.stream.summaries(self.at, entries_max) {
                Err(error) if error.offset() > self.at => self.stream.summaries(self.at, 1)?,
                page => page?,
            };
            if page.is_empty() {
                break;
            }
            for entry in page {
                self.at = entry.end();
                bytes = bytes.saturating_sub(u64::from(entry.payload_bytes));
                judged += 1;
                if self.cuts_here(entry.max_timestamp, bytes) {
                    undated = 0;
                } else if self.at < self.end
                    && entry.max_timestamp < 0
                    && undated < UNDATED_ENTRIES_MAX
                {
                    undated += 1;
                } else {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Goes on where a read has failed, by whole files and objects, whose times and sizes are known without a read. Lost
    /// records of which even that is unknown count as having no timestamp.
    fn by_spans(&mut self, mut error: ReadError) -> Result<(), ReadError> {
        for _ in 0..SPANS_MAX {
            let Some(behind) = error.behind() else {
                self.by_unavailable_spans()?;
                return Err(error);
            };
            if error.offset() <= self.at {
                let (end, max_timestamp) = self.stream.span(self.at).unwrap_or((behind, -1));
                self.at = end;
                if !self.cuts_here(max_timestamp, self.bytes_left()?) && max_timestamp >= 0 {
                    return Ok(());
                }
            }
            let Err(next) = self.by_further_entries() else { return Ok(()) };
            error = next;
        }
        Err(error)
    }

    /// Intact records without a timestamp may end a span, so it is old only if the next one is too.
    fn by_unavailable_spans(&mut self) -> Result<(), ReadError> {
        while let Some((end, own_ms)) = self.stream.span(self.at) {
            self.at = end;
            let next_ms = self.stream.span(end).map(|(_, ms)| ms).filter(|ms| *ms >= 0);
            if !self.cuts_here(next_ms.map_or(-1, |ms| ms.max(own_ms)), self.bytes_left()?) {
                break;
            }
        }
        Ok(())
    }

    /// Moves the cut to `at` if the records that end there go.
    fn cuts_here(&mut self, max_timestamp: i64, bytes_left: u64) -> bool {
        let Judging { limits, at, end, .. } = *self;
        let goes =
            at <= end && (at <= limits.aged_until || limits.lets_go(max_timestamp, bytes_left));
        if goes {
            self.cut = at;
        }
        goes
    }

    fn bytes_left(&self) -> Result<u64, ReadError> {
        self.limits
            .keep_bytes
            .map_or(Ok(0), |_| self.stream.bytes_between(self.at, Offset(u64::MAX)))
    }
}

/// Where judging begins: behind entries without a timestamp if the first one behind them that has one is old.
/// They were appended before it. Else nothing behind them would ever go.
fn behind_undated(stream: &Stream, start: Offset, limits: Limits) -> Result<Offset, ReadError> {
    let Some(keep_from_ms) = limits.keep_from_ms else { return Ok(start) };
    let Some(dated) = stream.times().first_at_time(0)? else { return Ok(start) };
    let entry = stream.summaries(dated, 1)?.pop();
    let is_old = entry.is_some_and(|it| (0..keep_from_ms).contains(&it.max_timestamp));
    Ok(if is_old { dated.max(start) } else { start })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_judged_stays() {
        let by_age = Limits { keep_from_ms: Some(1_000), ..Limits::default() };
        assert!(by_age.lets_go(999, 0));
        assert!(!by_age.lets_go(1_000, 0));
        assert!(!by_age.lets_go(-1, 0), "no timestamp");
        assert!(!by_age.lets_go(i64::MAX, 0), "stamped in the future");
        assert!(by_age.lets_go(0, 0), "1970");
        let by_size = Limits { keep_bytes: Some(10), ..Limits::default() };
        assert!(by_size.lets_go(-1, 10));
        assert!(!by_size.lets_go(-1, 9));
    }

    #[test]
    fn a_clock_before_1970_and_an_endless_age_keep_everything() {
        let early = Limits::of(Retention::of(604_800_000, -1), -5);
        assert!(!early.lets_go(0, 0));
        let longest = Limits::of(Retention::of(i64::MAX, -1), i64::MIN);
        assert!(!longest.lets_go(0, 0));
    }
}
