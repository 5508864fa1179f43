//! Finds the appends and reads of a store that have waited too long, and the records that cannot be read. Appends do
//! nothing for this, and a read only counts itself: each health check compares with the one before.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use thetis_types::clock::Clock;
use thetis_types::sync::quiet::Mutex;
use thetis_types::{Fault, FaultCode, Home, Offset, StreamId, jobs, map_of, planted, set_of};
use thetis_wal::LogId;

use super::Store;
use crate::error::ReadError;

/// A longer wait is a fault. With a look every 5 s, it is reported before clients give up after 30 s.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// The least time between two visits of all streams.
const VISIT_EVERY: Duration = Duration::from_secs(1);
/// Streams whose failed reads are remembered.
const UNREADABLE_MAX: usize = 16;

/// What an access to records waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Medium {
    /// This node's journal and its replicas.
    Disk,
    /// The leader of the shard from which a partition has moved.
    OtherShard,
    /// The bookies.
    BookKeeper,
    /// The object store.
    Bucket,
}

impl Medium {
    /// All, in order.
    pub const ALL: [Medium; 4] =
        [Medium::Disk, Medium::OtherShard, Medium::BookKeeper, Medium::Bucket];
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
        f.write_str(match self {
            Medium::Disk => "the disk",
            Medium::OtherShard => "the leader of another shard",
            Medium::BookKeeper => "BookKeeper",
            Medium::Bucket => "the bucket",
        })
    }
}

#[derive(Default)]
pub(crate) struct Waits {
    reads: [Reads; Medium::ALL.len()],
    appends: Mutex<Appends>,
    /// The last append that an engine has held back for long: when it was tried, its medium, and its wait.
    held_back: Mutex<Option<(Duration, Medium, Duration)>>,
    /// The parts that refuse appends for now: their end, and the first and the last refusal there.
    paused: Mutex<BTreeMap<StreamId, (Offset, Duration, Duration)>>,
    pub(crate) unresumed: Mutex<Option<String>>,
    /// By part.
    unreadable: Mutex<BTreeMap<StreamId, Unreadable>>,
}

/// The reads under way, in two generations. A new one begins only when the older has ended.
#[derive(Default)]
struct Reads {
    counts: [AtomicU32; 2],
    current: AtomicBool,
    current_since: Mutex<Duration>,
}

#[derive(Default)]
struct Appends {
    next_visit: Duration,
    /// Since when each part has had appends that wait at this offset, for this medium.
    since: BTreeMap<(StreamId, Offset, Medium), Duration>,
    longest: BTreeMap<Medium, Duration>,
}

#[derive(Clone)]
struct Unreadable {
    at: Offset,
    error: ReadError,
    first_at: Duration,
    last_at: Duration,
}

impl Waits {
    /// Counts `read` as waiting for `medium`.
    pub(crate) fn during_read<T>(&self, medium: Medium, read: impl FnOnce() -> T) -> T {
        let reads = &self.reads[medium as usize];
        let count = &reads.counts[usize::from(reads.current.load(Ordering::Relaxed))];
        count.fetch_add(1, Ordering::Relaxed);
        let found = read();
        count.fetch_sub(1, Ordering::Relaxed);
        found
    }

    /// Notes an append that has no offset yet.
    pub(crate) fn note_held_back(&self, medium: Medium, waited: Duration, clock: &dyn Clock) {
        if waited >= WAIT_MAX {
            *self.held_back.lock() = Some((clock.monotonic(), medium, waited));
        }
    }

    /// Notes that a part that ends at `end` has refused an append, and should soon accept it.
    pub(crate) fn note_paused(&self, part: StreamId, end: Offset, now: Duration) {
        let mut paused = self.paused.lock();
        let same = paused.get(&part).filter(|it| it.0 == end && now < it.2 + WAIT_MAX);
        let first_at = same.map_or(now, |it| it.1);
        paused.insert(part, (end, first_at, now));
    }

    /// Remembers the first offset at which a read of a part has failed, until [`Store::reread`] succeeds there.
    pub(crate) fn note_failure(
        &self,
        part: StreamId,
        at: Offset,
        error: &ReadError,
        now: Duration,
    ) {
        let at = error.offset().max(at);
        let new = Unreadable { at, error: error.clone(), first_at: now, last_at: now };
        let mut all = self.unreadable.lock();
        let has_room = all.len() < UNREADABLE_MAX;
        match all.get_mut(&part) {
            Some(known) if known.at == at => {
                *known = Unreadable { first_at: known.first_at, ..new }
            }
            None if has_room => drop(all.insert(part, new)),
            _ => {}
        }
    }
}

impl Reads {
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

impl Store {
    /// The faults that clients notice. Call it every few seconds: a wait counts from the first call that finds it. `name`
    /// says what operators call a stream. Does no I/O.
    #[must_use]
    pub fn client_faults(&self, name: &dyn Fn(StreamId) -> String) -> Vec<Fault> {
        let (waits, now) = (&self.shared.waits, self.shared.clock.monotonic());
        let shard = self.shared.limits.shard;
        let mut faults = Vec::new();
        let mut check = |code, work: &str, medium: Medium, age: Duration| {
            if age >= WAIT_MAX && !planted("health: waiting clients are not reported") {
                let what = format!("{work} {shard} have waited {} s for {medium}", age.as_secs());
                let is_replicated = code == FaultCode::AppendsWaiting && medium == Medium::Disk;
                let what =
                    what + if is_replicated { ", or for the shard's other replicas" } else { "" };
                faults.push(Fault::new(code, shard, what).aged(age));
            }
        };
        for (medium, age) in self.longest_appends(now) {
            check(FaultCode::AppendsWaiting, "appends to", medium, age);
        }
        for (medium, reads) in Medium::ALL.into_iter().zip(&waits.reads) {
            check(FaultCode::ReadsWaiting, "reads from", medium, reads.longest(now));
        }
        let unreadable = waits.unreadable.lock().clone();
        for (part, Unreadable { at, error, first_at, last_at }) in unreadable {
            let Some(stream) = self.get(part) else { continue };
            let code = match error.behind() {
                Some(_) => FaultCode::RecordsUnreadable,
                None if last_at.saturating_sub(first_at) >= WAIT_MAX => FaultCode::ReadsWaiting,
                None => continue,
            };
            let name = name(stream.id());
            let what = format!("{name} cannot be read at offset {}: {error}", at.0);
            faults.push(Fault::new(code, name, what).aged(now.saturating_sub(first_at)));
        }
        faults.extend(self.longest_pause(now).filter(|age| *age >= WAIT_MAX).map(|age| {
            let what = format!("a partition of {shard} has refused appends for {} s: it waits for the metadata, or for its recovery", age.as_secs());
            Fault::new(FaultCode::AppendsWaiting, shard, what).aged(age)
        }));
        faults
    }

    /// The damaged files and objects that are in use, except in the engine whose replicas repair them. Does no I/O.
    #[must_use]
    pub fn damage_faults(&self, repaired: Option<Home>) -> Vec<Fault> {
        let engines = self.shared.engines.all().filter(|(home, _)| Some(*home) != repaired);
        let fault = |(file, why)| {
            let what = format!("{file} of {} is damaged: {why}", self.shared.limits.shard);
            Fault::new(FaultCode::FileDamaged, file, what)
        };
        engines.flat_map(|(_, it)| it.damaged_files()).take(UNREADABLE_MAX).map(fault).collect()
    }

    fn longest_pause(&self, now: Duration) -> Option<Duration> {
        let paused = &self.shared.waits.paused;
        paused.lock().retain(|_, (.., last_at)| now < *last_at + WAIT_MAX);
        let paused = paused.lock().clone();
        let is_at = |part, end| {
            self.get(part).is_some_and(|it| !it.has_left() && it.committed_end() == end)
        };
        let lasting = paused.into_iter().filter(|(part, (end, ..))| is_at(*part, *end));
        lasting.map(|(_, (_, first_at, last_at))| last_at.saturating_sub(first_at)).max()
    }

    fn longest_appends(&self, now: Duration) -> BTreeMap<Medium, Duration> {
        let mut appends = self.shared.waits.appends.lock();
        if now >= appends.next_visit {
            let before = std::mem::take(&mut *appends).since;
            appends.next_visit = now + VISIT_EVERY;
            let is_writing = self.shared.in_flight_bytes.load(Ordering::Relaxed) > 0;
            if is_writing || self.shared.engines.objects.is_some() {
                let streams = self.streams.read();
                let busy = streams.values().filter(|it| is_writing || it.profile().awaits_copy());
                for wait @ (.., medium) in busy.filter_map(|it| it.lane.waiting_append()) {
                    let since = before.get(&wait).copied().unwrap_or(now);
                    appends.since.insert(wait, since);
                    let longest = appends.longest.entry(medium).or_default();
                    *longest = now.saturating_sub(since).max(*longest);
                }
            }
        }
        let held_back = self.shared.waits.held_back.lock().filter(|it| now < it.0 + VISIT_EVERY);
        let held_back = held_back.map(|(_, medium, waited)| (medium, waited));
        map_of(appends.longest.clone().into_iter().chain(held_back))
    }

    /// Repeats the reads that have failed, and those that an engine suspects, so that their faults begin and end without
    /// a client. Blocks.
    pub fn reread(&self) {
        let unreadable = &self.shared.waits.unreadable;
        let known = Vec::from_iter(unreadable.lock().iter().map(|(part, it)| (*part, it.at)));
        for (part, at) in
            known.into_iter().chain(self.take_suspects()).take_while(|_| jobs::advance())
        {
            let stream = self.get(part).filter(|it| !it.has_left());
            if stream.is_none_or(|it| it.scan(at, 1).is_ok()) {
                unreadable.lock().retain(|other, it| (*other, it.at) != (part, at));
            }
        }
    }

    fn take_suspects(&self) -> Vec<(StreamId, Offset)> {
        let suspects = Vec::from_iter(
            self.shared.engines.all().flat_map(|(_, engine)| engine.take_suspects()),
        );
        if suspects.is_empty() {
            return Vec::new();
        }
        let owners = self.owners(&set_of(suspects.iter().map(|it| it.0))).unwrap_or_default();
        // A part's first log has the part's number.
        let part = |log: LogId| owners.get(&log).copied().unwrap_or(StreamId(log.0));
        suspects.into_iter().map(|(log, at)| (part(log), at)).collect()
    }

    /// Why some uploads could not be resumed when the store was opened.
    #[must_use]
    pub fn unresumed_uploads(&self) -> Option<String> {
        self.shared.waits.unresumed.lock().clone()
    }

    /// How long the oldest upload to the bucket has been due.
    #[must_use]
    pub fn upload_delay(&self) -> Duration {
        let oldest = self
            .parts()
            .into_iter()
            .filter_map(|it| it.uploads().lag())
            .map(|lag| lag.age)
            .max()
            .unwrap_or_default();
        oldest.saturating_sub(self.shared.limits.materializing.step_age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_that_hangs_shows_among_many_that_end() {
        let waits = Waits::default();
        let look = |second| waits.reads[0].longest(Duration::from_secs(second)).as_secs();
        let busy_look = |second| waits.during_read(Medium::Disk, || look(second));
        assert_eq!([5, 10, 15].map(busy_look), [0; 3]);
        waits.during_read(Medium::Disk, || assert_eq!([20, 25, 40].map(busy_look), [0, 5, 20]));
        assert_eq!(look(45), 0);
    }
}
