//! The materializer copies committed entries from the journal to objects, so that the journal can
//! reclaim their space. This module schedules the copying, tracks its progress and detects
//! excessive lag. `crate::lane` does the I/O.
//!
//! ```text
//! offset  0          60          90          120          131
//! journal            |-----------------------|------------|
//! objects |----------------------|  handed   |  to come   |
//!                    ^           ^           ^            ^
//!                    reclaimed   published   handed       committed
//! trim <= published (the `materialized` offset) <= handed <= committed
//! ```
//!
//! Copying resumes where the object engine's published entries end, also after a crash. An idle
//! stream is not scheduled and costs nothing.

mod agenda;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::{Head, Offset, Profile};
use thetis_wal::{Log, LogId};

pub(crate) use agenda::Agenda;

/// How often the end offset of a lagging stream is sampled. This is the precision of the lag's age.
const SEEN_EVERY: Duration = Duration::from_secs(1);

/// Maximum samples for one stream. Beyond that, the age of its lag is overestimated.
const SEEN_MAX: usize = 4_096;

/// The backoff after a failed copy. It doubles with each failure, and stops growing after five
/// doublings.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_DOUBLINGS_MAX: u32 = 5;

/// The bytes of one stream that may be in flight to objects, as a multiple of the step size.
const STEPS_IN_FLIGHT_MAX: u64 = 4;

/// How streams are copied to objects.
#[derive(Clone, Debug)]
pub struct Materializing {
    /// Threads shared by all streams. With zero, the store's owner must call
    /// [`crate::Store::materialize`].
    pub threads: usize,
    /// Bytes copied at once, unless a single entry is larger.
    pub step_bytes: usize,
    /// Under `WAL_ASYNC_OBJECT`, the longest that committed bytes wait for enough further bytes to
    /// make a full step.
    pub step_age: Duration,
    /// Under `WAL_SYNC_OBJECT`, the longest that a committed append waits for its publication.
    pub publish_timeout: Duration,
    /// A stream with a larger lag refuses appends.
    pub lag_max: Lag,
}

impl Default for Materializing {
    fn default() -> Materializing {
        Materializing {
            threads: 2,
            step_bytes: 8 << 20,
            step_age: Duration::from_secs(10),
            publish_timeout: Duration::from_secs(30),
            lag_max: Lag { records: 100_000_000, bytes: 4 << 30, age: Duration::from_secs(900) },
        }
    }
}

/// How far objects are behind what is committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lag {
    /// Records.
    pub records: u64,
    /// Their bytes, to the precision of whole entries.
    pub bytes: u64,
    /// Time since the oldest of them was committed, overestimated by at most a second.
    pub age: Duration,
}

impl Lag {
    /// The lag of two segments together.
    pub(crate) fn and(self, other: Lag) -> Lag {
        Lag {
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
            age: self.age.max(other.age),
        }
    }

    pub(crate) fn exceeds(&self, max: &Lag) -> bool {
        self.records > max.records || self.bytes > max.bytes || self.age > max.age
    }
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Lag { records, bytes, age } = self;
        write!(f, "{records} records, {bytes} bytes, {} s", age.as_secs())
    }
}

/// Whether what is committed under `profile` is copied from the journal to objects.
pub(crate) fn is_copied(profile: Profile) -> bool {
    profile.home().is_journal() && profile.needs_objects()
}

/// A position in a stream, as an offset and a byte count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Point {
    pub(crate) offset: Offset,
    pub(crate) bytes: u64,
}

impl From<Head> for Point {
    fn from(head: Head) -> Point {
        Point { offset: head.end, bytes: head.bytes }
    }
}

/// The progress of copying one segment to objects.
pub(crate) struct Copying {
    /// The number of the segment's log, in the journal and in objects.
    pub(crate) id: LogId,
    /// Its log in objects.
    pub(crate) log: Arc<dyn Log>,
    /// The first offset that this log holds, and its end. The next entry may follow a gap, if the
    /// stream was trimmed faster than it was copied.
    pub(crate) held_from: Offset,
    pub(crate) log_end: Offset,
    /// Everything below is published, or trimmed.
    pub(crate) published: Point,
    /// Everything below was handed to the object engine.
    handed: Point,
    /// The point up to which the object engine has stored entries that are not read back yet, and
    /// when to try that read. The entries are published only after the read.
    pub(crate) unread: Option<(Point, Duration)>,
    /// Waits for the publication of offsets below this have timed out.
    pub(crate) late: Offset,
    /// The offsets below this were acknowledged under a profile that does not wait for the copy, so they stay visible.
    pub(crate) acknowledged: Offset,
    /// A writer waits for the backup of the offsets below this.
    pub(crate) awaited: Offset,
    /// Samples of the stream's end offset and time, oldest first. The first gives the age of the
    /// lag.
    seen: VecDeque<(Offset, Duration)>,
    /// When the last copy step began.
    stepped_at: Duration,
    /// The earliest time for the next try, and the number of consecutive failures.
    retry_at: Duration,
    failures: u32,
    /// A thread is copying a step now.
    is_busy: bool,
}

impl Copying {
    /// The progress of a copy that has reached `from`. Its `log` ends at `log_end`.
    pub(crate) fn new(
        id: LogId,
        log: Arc<dyn Log>,
        held_from: Offset,
        log_end: Offset,
        from: Point,
    ) -> Copying {
        Copying {
            id,
            log,
            held_from,
            log_end,
            published: from,
            handed: from,
            unread: None,
            late: Offset(0),
            acknowledged: Offset(0),
            awaited: Offset(0),
            seen: VecDeque::new(),
            stepped_at: Duration::ZERO,
            retry_at: Duration::ZERO,
            failures: 0,
            is_busy: false,
        }
    }

    /// Whether anything committed is known to wait for its publication.
    pub(crate) fn is_behind(&self) -> bool {
        !self.seen.is_empty()
    }

    /// How far the copy is behind `head`.
    pub(crate) fn lag(&self, head: Head, now: Duration) -> Lag {
        let records = head.end.since(self.published.offset);
        let since = self.seen.front().map_or(now, |(_, at)| *at);
        Lag {
            records,
            bytes: head.bytes.saturating_sub(self.published.bytes),
            age: if records == 0 { Duration::ZERO } else { now.saturating_sub(since) },
        }
    }

    /// Event: the stream's end was `end` at the time `now`. Records a sample if one is due.
    pub(crate) fn see(&mut self, end: Offset, now: Duration) {
        let is_news = self
            .seen
            .back()
            .is_none_or(|(offset, at)| *offset < end && now.saturating_sub(*at) >= SEEN_EVERY);
        if is_news {
            self.seen.truncate(SEEN_MAX - 1);
            self.seen.push_back((end, now));
        }
    }

    /// Event: time has passed. Returns whether more waits for publication have timed out.
    pub(crate) fn is_late(&mut self, now: Duration, timeout: Duration) -> bool {
        let before = self.late;
        let overdue = self.seen.iter().take_while(|(_, at)| now.saturating_sub(*at) >= timeout);
        self.late = overdue.last().map_or(before, |(offset, _)| before.max(*offset));
        self.late > before
    }

    /// When the materializer should next visit the stream.
    pub(crate) fn next_look(
        &self,
        head: Head,
        profile: Profile,
        rules: &Materializing,
    ) -> Option<Duration> {
        if !is_copied(profile) || self.published.offset >= head.end {
            return None;
        }
        let is_sync = profile.awaits_copy();
        let is_full = head.bytes.saturating_sub(self.handed.bytes) >= rules.step_bytes as u64;
        let is_awaited = is_sync || self.handed.offset < self.awaited;
        let copies = self.may_step(head, rules).then(|| match is_awaited || is_full {
            true => self.retry_at,
            false => self.retry_at.max(self.waits_since().saturating_add(rules.step_age)),
        });
        let tells = is_sync.then(|| self.next_news(head, rules.publish_timeout)).flatten();
        copies.into_iter().chain(tells).chain(self.unread.map(|(_, at)| at)).min()
    }

    /// When the next step of a segment that was sealed at `head` may begin. It does not wait for a
    /// full step, since the segment cannot grow.
    pub(crate) fn next_step_of_sealed(
        &self,
        head: Head,
        rules: &Materializing,
    ) -> Option<Duration> {
        self.may_step(head, rules).then_some(self.retry_at)
    }

    fn may_step(&self, head: Head, rules: &Materializing) -> bool {
        let on_their_way = self.handed.bytes.saturating_sub(self.published.bytes);
        let max = (rules.step_bytes as u64).saturating_mul(STEPS_IN_FLIGHT_MAX);
        !self.is_busy && self.handed.offset < head.end && on_their_way < max
    }

    /// Since when entries have been waiting to be copied.
    fn waits_since(&self) -> Duration {
        self.seen.front().map_or(Duration::ZERO, |(_, at)| *at).max(self.stepped_at)
    }

    /// When to check next whether a wait for publication has timed out.
    fn next_news(&self, head: Head, timeout: Duration) -> Option<Duration> {
        let last = self.seen.back().filter(|(offset, _)| *offset < head.end);
        let told = self.late.max(self.published.offset);
        let waiting = self.seen.iter().find(|(offset, _)| *offset > told);
        let noted = last.map(|(_, at)| at.saturating_add(SEEN_EVERY));
        let late = waiting.map(|(_, at)| at.saturating_add(timeout));
        noted.into_iter().chain(late).min()
    }

    /// Event: a thread wants to copy a step. Returns where to start, or `None` if no step may begin
    /// now.
    pub(crate) fn begin(
        &mut self,
        head: Head,
        now: Duration,
        rules: &Materializing,
    ) -> Option<Point> {
        if !self.may_step(head, rules) || self.retry_at > now {
            return None;
        }
        self.is_busy = true;
        self.stepped_at = now;
        Some(self.handed)
    }

    /// Event: the entries read at `from` were passed to the object engine. They cover `start..end`.
    /// Returns the point after them.
    pub(crate) fn hand_over(
        &mut self,
        from: Point,
        start: Offset,
        end: Offset,
        bytes: u64,
    ) -> Point {
        if start > self.log_end {
            self.held_from = start;
        }
        self.log_end = end;
        self.is_busy = false;
        let point = Point { offset: end, bytes: from.bytes + bytes };
        self.handed = self.handed.max(point);
        point
    }

    /// Event: everything up to `point` of a stream that ends at `end` is published, or trimmed.
    pub(crate) fn publish(&mut self, point: Point, end: Offset) {
        self.published = self.published.max(point);
        self.unread = self.unread.filter(|(point, _)| point.offset > self.published.offset);
        self.failures = 0;
        self.handed = self.handed.max(self.published);
        debug_assert!(self.handed.offset <= end, "ruler broken: copied beyond what is committed");
        while self.seen.get(1).is_some_and(|(offset, _)| *offset <= self.published.offset) {
            self.seen.pop_front();
        }
        if self.published.offset >= end {
            self.seen.clear();
        }
    }

    /// Event: a step could not be passed to the object engine.
    pub(crate) fn refuse(&mut self, now: Duration) {
        self.is_busy = false;
        self.retry_later(now);
    }

    /// Event: the entries passed to the object engine may not have been stored. They are passed
    /// again, and the engine refuses any that it did store.
    pub(crate) fn lose(&mut self, now: Duration) {
        self.handed = self.unread.map_or(self.published, |(point, _)| point.max(self.published));
        self.log_end = self.log_end.min(self.handed.offset);
        self.retry_later(now);
    }

    fn retry_later(&mut self, now: Duration) {
        let doublings = self.failures.min(RETRY_DOUBLINGS_MAX);
        self.retry_at = now.saturating_add(RETRY_AFTER * 2_u32.pow(doublings));
        self.failures = self.failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::{Epoch, HeadVersion, StreamId};
    use thetis_wal::Wal;
    use thetis_wal::memory::MemoryWal;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn head(end: u64) -> Head {
        Head { version: HeadVersion(end), epoch: Epoch(0), end: Offset(end), bytes: end * 10 }
    }

    fn copying() -> Copying {
        let log = MemoryWal::default().log(LogId(1), StreamId(1));
        Copying::new(LogId(1), log, Offset(0), Offset(0), head(0).into())
    }

    /// The object engine may block whoever hands something over for as long as it likes.
    #[test]
    fn who_waits_is_told_in_time_although_a_copy_hangs() {
        let (mut copy, rules) = (copying(), Materializing::default());
        copy.see(Offset(0), SECOND);
        assert_eq!(copy.begin(head(1), SECOND, &rules), Some(head(0).into()));
        assert_eq!(copy.begin(head(1), SECOND, &rules), None, "somebody does");
        let mut now = SECOND;
        while copy.late < Offset(1) {
            let look = copy.next_look(head(1), Profile::WalSyncObject, &rules);
            now = look.filter(|look| *look > now).expect("time goes on");
            copy.see(Offset(1), now);
            copy.is_late(now, rules.publish_timeout);
        }
        assert_eq!(now, SECOND + SEEN_EVERY + rules.publish_timeout);
        assert_eq!(copy.next_look(head(1), Profile::WalSyncObject, &rules), None);
    }

    /// A stream that is always a little behind is not older than that.
    #[test]
    fn the_age_of_a_lag_is_that_of_its_oldest_record() {
        let mut copy = copying();
        for second in 1..100 {
            copy.see(Offset(second - 1), SECOND * u32::try_from(second).unwrap());
            copy.publish(head(second.saturating_sub(5)).into(), Offset(second));
        }
        let lag = copy.lag(head(99), SECOND * 99);
        assert_eq!(lag, Lag { records: 5, bytes: 50, age: SECOND * 4 });
    }

    #[test]
    fn failures_are_followed_by_longer_and_longer_rests() {
        let (mut copy, rules) = (copying(), Materializing::default());
        let rests = [1, 2, 4, 8, 16, 32, 32].map(|seconds| SECOND * seconds);
        let mut now = SECOND;
        for rest in rests {
            copy.see(Offset(0), now);
            assert!(copy.begin(head(1), now, &rules).is_some());
            copy.refuse(now);
            assert!(copy.begin(head(1), now + rest - SECOND / 2, &rules).is_none());
            now += rest;
        }
    }
}
