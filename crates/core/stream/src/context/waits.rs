//! Finds the appends and reads of a store that have waited too long, and the records that cannot be read. Appends do
//! nothing for this, and a read only counts itself: each health check compares with the one before.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use thetis_types::clock::Clock;
use thetis_types::sync::quiet::Mutex;
use thetis_types::{Home, Offset, StreamId, map_of};

use crate::error::ReadError;

/// A longer wait is a fault. With a look every 5 s, it is reported before clients give up after 30 s.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(20);

/// The refusals of a part since it last took an append.
#[derive(Clone)]
struct RepeatedRefusal {
    end: Offset,
    first_at: Duration,
    last_at: Duration,
    /// The last reason.
    why: String,
}
/// The least time between two visits of all streams.
const VISIT_EVERY: Duration = Duration::from_secs(1);
/// Streams whose failed reads are remembered.
pub(crate) const UNREADABLE_MAX: usize = 16;

thetis_types::named_enum! {
    /// What an access to records waits for.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum Medium {
        /// This node's journal and its replicas.
        Disk = "the disk",
        /// The leader of the shard from which a partition has moved.
        OtherShard = "the leader of another shard",
        /// The bookies.
        BookKeeper = "BookKeeper",
        /// The object store.
        Bucket = "the bucket",
    }
    /// What messages call it.
    pub fn name;
}

impl From<Home> for Medium {
    fn from(home: Home) -> Medium {
        match home {
            Home::Journal => Medium::Disk,
            Home::BookKeeper => Medium::BookKeeper,
            Home::Object => Medium::Bucket,
        }
    }
}

impl fmt::Display for Medium {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Default)]
pub(crate) struct ClientWaits {
    reads: [PendingReads; Medium::ALL.len()],
    appends: Mutex<PendingAppends>,
    /// The last append that an engine has held back for long: when it was tried, its medium, and its wait.
    held_back: Mutex<Option<(Duration, Medium, Duration)>>,
    /// The parts that refuse appends for now.
    refusals: Mutex<BTreeMap<StreamId, RepeatedRefusal>>,
    pub(crate) unresumed: Mutex<Option<String>>,
    /// By part.
    pub(crate) unreadable: Mutex<BTreeMap<StreamId, FailedRead>>,
}

/// The reads under way, in two generations. A new one begins only when the older has ended.
#[derive(Default)]
struct PendingReads {
    counts: [AtomicU32; 2],
    current: AtomicBool,
    current_since: Mutex<Duration>,
}

#[derive(Default)]
struct PendingAppends {
    next_visit: Duration,
    /// Since when each part has had appends that wait at this offset, for this medium.
    since: BTreeMap<(StreamId, Offset, Medium), Duration>,
    longest: BTreeMap<Medium, Duration>,
}

#[derive(Clone)]
pub(crate) struct FailedRead {
    pub(crate) at: Offset,
    pub(crate) error: ReadError,
    pub(crate) first_at: Duration,
    pub(crate) last_at: Duration,
}

impl ClientWaits {
    /// Counts `read` as waiting for `medium`.
    pub(crate) fn during_read<T>(&self, medium: Medium, read: impl FnOnce() -> T) -> T {
        let reads = &self.reads[medium as usize];
        let count = &reads.counts[usize::from(reads.current.load(Ordering::Relaxed))];
        count.fetch_add(1, Ordering::Relaxed);
        let found = read();
        count.fetch_sub(1, Ordering::Relaxed);
        found
    }

    pub(crate) fn longest_read(&self, medium: Medium, now: Duration) -> Duration {
        self.reads[medium as usize].longest(now)
    }

    /// Notes an append that has no offset yet.
    pub(crate) fn note_held_back(&self, medium: Medium, waited: Duration, clock: &dyn Clock) {
        if waited >= WAIT_MAX {
            *self.held_back.lock() = Some((clock.monotonic(), medium, waited));
        }
    }

    /// Notes that a part that ends at `end` has refused an append, and should soon accept it.
    pub(crate) fn note_refusal(&self, part: StreamId, end: Offset, why: &str, now: Duration) {
        let mut refusals = self.refusals.lock();
        let same = refusals.get(&part).filter(|it| it.end == end && now < it.last_at + WAIT_MAX);
        let first_at = same.map_or(now, |it| it.first_at);
        refusals.insert(part, RepeatedRefusal { end, first_at, last_at: now, why: why.to_owned() });
    }

    /// Remembers the first offset at which a read of a part has failed, until [`crate::Store::reread`] succeeds there.
    pub(crate) fn note_failure(
        &self,
        part: StreamId,
        at: Offset,
        error: &ReadError,
        now: Duration,
    ) {
        let at = error.offset().max(at);
        let new = FailedRead { at, error: error.clone(), first_at: now, last_at: now };
        let mut all = self.unreadable.lock();
        let has_room = all.len() < UNREADABLE_MAX;
        match all.get_mut(&part) {
            Some(known) if known.at == at => {
                *known = FailedRead { first_at: known.first_at, ..new }
            }
            None if has_room => drop(all.insert(part, new)),
            _ => {}
        }
    }

    /// The longest that a part has refused appends, and why. `is_at` says whether a part still ends at an offset.
    pub(crate) fn longest_refusal(
        &self,
        now: Duration,
        is_at: &dyn Fn(StreamId, Offset) -> bool,
    ) -> Option<(Duration, String)> {
        self.refusals.lock().retain(|_, it| now < it.last_at + WAIT_MAX);
        let refusals = self.refusals.lock().clone();
        let lasting = refusals.into_iter().filter(|(part, it)| is_at(*part, it.end));
        lasting.map(|(_, it)| (it.last_at.saturating_sub(it.first_at), it.why)).max()
    }

    /// The longest wait of an append for each medium. `waiting` visits the streams.
    pub(crate) fn longest_appends(
        &self,
        now: Duration,
        waiting: &dyn Fn() -> Vec<(StreamId, Offset, Medium)>,
    ) -> BTreeMap<Medium, Duration> {
        let mut appends = self.appends.lock();
        if now >= appends.next_visit {
            let before = std::mem::take(&mut *appends).since;
            appends.next_visit = now + VISIT_EVERY;
            for wait @ (.., medium) in waiting() {
                let since = before.get(&wait).copied().unwrap_or(now);
                appends.since.insert(wait, since);
                let longest = appends.longest.entry(medium).or_default();
                *longest = now.saturating_sub(since).max(*longest);
            }
        }
        let held_back = self.held_back.lock().filter(|it| now < it.0 + VISIT_EVERY);
        let held_back = held_back.map(|(_, medium, waited)| (medium, waited));
        map_of(appends.longest.clone().into_iter().chain(held_back))
    }
}

impl PendingReads {
    /// How long the oldest read has lasted at least.
    fn longest(&self, now: Duration) -> Duration {
        let mut since = self.current_since.lock();
        let older = !self.current.load(Ordering::Relaxed);
        if self.counts[usize::from(older)].load(Ordering::Relaxed) == 0 {
            self.current.store(older, Ordering::Relaxed);
            *since = now;
        }
        now.saturating_sub(*since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_that_hangs_shows_among_many_that_end() {
        let waits = ClientWaits::default();
        let look = |second| waits.reads[0].longest(Duration::from_secs(second)).as_secs();
        let busy_look = |second| waits.during_read(Medium::Disk, || look(second));
        assert_eq!([5, 10, 15].map(busy_look), [0; 3]);
        waits.during_read(Medium::Disk, || assert_eq!([20, 25, 40].map(busy_look), [0, 5, 20]));
        assert_eq!(look(45), 0);
    }
}
