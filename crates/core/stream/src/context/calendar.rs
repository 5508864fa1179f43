//! The trusted time, which retention and every other expiry by date use. This module decides when
//! to trust the system clock. Without that check, a clock that jumps a year ahead, or starts a year
//! ahead, would expire all records at once.
//!
//! After a jump, the clock is trusted again once it has run for the length of the jump or for a
//! day, whichever is shorter. Until then, the trusted time continues from its old value, so nothing
//! is deleted early and nothing is kept forever. The store saves the trusted time in metadata, so
//! it also detects a jump across a restart.
//!
//! In a cluster, the clock shows the time of a majority, so these rules only catch clocks that go
//! wrong together. While no majority agrees, no jump is trusted, however long it lasts.
//!
//! Two times result. Deadlines are checked against the earliest plausible time, `believed_ms`, and
//! ages count from the latest, `stamp_ms`. So nothing expires early, whichever of them is right.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use thetis_meta::{BinaryRecord, MetaError, MetaStore, Table, Write, keyspace};
use thetis_types::clock::{Agreement, Clock};
use thetis_types::planted;
use thetis_types::sync::Mutex;

const CALENDAR: Table<SavedTime> = Table::binary(&keyspace::CALENDAR);

/// The longest that the clock must run after a jump before it is trusted. After a downtime shorter
/// than this, the clock is trusted at once.
pub(crate) const DOUBTED_MAX_MS: i64 = 24 * 60 * 60 * 1000;

/// The interval at which the trusted time is saved.
const WRITE_EVERY_MS: i64 = 60 * 60 * 1000;

/// A larger jump is saved at once, so that a restart or a takeover does not mistake it for downtime.
const JUMP_MS_MAX: i64 = 60_000;

/// Stamps follow a clock that is set back by no more than this.
const SET_BACK_MS_MAX: i64 = 1000;

/// Whether every jump is trusted at once. It lets a test play a year in an hour, and is no setting
/// because a wrong clock would then delete records.
static TRUSTS_JUMPS: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("TEST_THETIS_TRUSTS_CLOCK").is_some());

/// What the store's metadata says about time, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SavedTime {
    /// The trusted time when this was written.
    believed_ms: i64,
    /// The system clock's time; the same value if the clock was trusted.
    clock_ms: i64,
    /// When the system clock began to differ from the trusted time, as read on the system clock.
    differs_since_ms: i64,
}

/// Decides when the system clock is trusted. A reading is stored as the wall clock minus the
/// monotonic clock, in milliseconds, so only a jump changes it.
#[derive(Default)]
struct Calendar {
    /// The last trusted reading; `None` until there is a time to compare the clock with.
    believed: Option<i64>,
    /// Whether the store is new, and has had only this machine's clock to go by. The first node of a
    /// cluster opens its store before the others join.
    is_provisional: bool,
    /// The saved time and the monotonic clock, if the store was opened without a majority.
    /// The first majority tells the downtime.
    unconfirmed: Option<(SavedTime, i64)>,
    doubt: Option<DoubtPeriod>,
    /// When [`SavedTime`] was written last, by the monotonic clock, and whether the clock was in doubt.
    written: Option<(i64, bool)>,
}

/// A period in which the system clock differs from the trusted time.
struct DoubtPeriod {
    /// Its start, by the monotonic clock; negative if it began in an earlier process.
    since: i64,
    /// The reading closest to the trusted one in this period.
    nearest: i64,
    is_told: bool,
}

/// The monotonic clock in milliseconds, and how far the wall clock is ahead of it.
fn read(clock: &dyn Clock) -> (i64, i64) {
    let passed = i64::try_from(clock.monotonic().as_millis()).unwrap_or(i64::MAX);
    (passed, clock.wall_ms().saturating_sub(passed))
}

fn lacks_agreement(clock: &dyn Clock) -> bool {
    matches!(clock.agreement(), Agreement::Missing { .. })
}

impl Calendar {
    /// Resumes from the time that an earlier process saved.
    fn resume(&mut self, known: SavedTime, clock: &dyn Clock) {
        // Before the reading, which is this machine's own until there is an agreement.
        let is_trusted = !lacks_agreement(clock);
        let (passed, ahead) = read(clock);
        self.unconfirmed = (!is_trusted).then_some((known, passed));
        let now = ahead.saturating_add(passed);
        let believed = known.believed_ms.saturating_sub(passed);
        let gap = ahead.saturating_sub(believed);
        let differed = known.clock_ms.saturating_sub(known.believed_ms);
        let is_same_jump = differed > JUMP_MS_MAX && gap >= differed;
        if (0..=DOUBTED_MAX_MS).contains(&gap) && is_trusted && !is_same_jump {
            self.believed = Some(ahead);
            return;
        }
        self.believed = Some(believed);
        // A further jump has its own day of doubt. It confirms the one before, or a program that runs briefly once a week
        // would never trust its clock.
        if is_trusted && differed > DOUBTED_MAX_MS && gap.saturating_sub(differed) > DOUBTED_MAX_MS
        {
            self.believed = Some(known.clock_ms.saturating_sub(passed));
            return;
        }
        let since = known.differs_since_ms;
        // A small difference, such as one of rounding, does not vouch for a large jump that follows it.
        let continues = differed.saturating_abs() > DOUBTED_MAX_MS
            || (differed.saturating_abs() > JUMP_MS_MAX && gap.saturating_abs() <= DOUBTED_MAX_MS);
        if continues && differed.signum() == gap.signum() && since <= now {
            let since = passed.saturating_sub(now.saturating_sub(since));
            self.doubt = Some(DoubtPeriod { since, nearest: ahead, is_told: false });
        }
    }

    /// The trusted time in milliseconds since 1970; 0 while it is unknown.
    fn now_ms(&mut self, clock: &dyn Clock) -> i64 {
        let agreement = clock.agreement();
        let (passed, ahead) = read(clock);
        if agreement == Agreement::Majority && self.is_provisional {
            *self = Calendar { believed: Some(ahead), ..Calendar::default() };
        }
        if let Some((mut known, opened)) =
            self.unconfirmed.take_if(|_| agreement == Agreement::Majority)
        {
            known.believed_ms = known.believed_ms.saturating_add(passed - opened);
            known.clock_ms = known.clock_ms.saturating_add(passed - opened);
            self.doubt = None;
            self.resume(known, clock);
        }
        let Some(believed) = self.believed else { return 0 };
        if let Agreement::Missing { earliest_ms, .. } = agreement {
            return believed.saturating_add(passed).min(earliest_ms);
        }
        let gap = ahead.saturating_sub(believed);
        let doubt = self.doubt.take().filter(|doubt| (doubt.nearest > believed) == (gap > 0));
        let mut doubt =
            doubt.unwrap_or(DoubtPeriod { since: passed, nearest: ahead, is_told: false });
        doubt.nearest = match gap > 0 {
            true => doubt.nearest.min(ahead),
            false => doubt.nearest.max(ahead),
        };
        let width = doubt.nearest.saturating_sub(believed);
        let is_far = width > DOUBTED_MAX_MS;
        if passed.saturating_sub(doubt.since) >= width.saturating_abs().min(DOUBTED_MAX_MS) {
            self.believed = Some(doubt.nearest);
            if is_far {
                tracing::warn!(
                    days = width / DOUBTED_MAX_MS,
                    "the system clock has run for a day since it jumped ahead, and is now trusted: \
                     records are deleted by age again"
                );
            }
            return doubt.nearest.min(ahead).saturating_add(passed);
        }
        if is_far && !doubt.is_told {
            doubt.is_told = true;
            let left = DOUBTED_MAX_MS.saturating_sub(passed.saturating_sub(doubt.since));
            tracing::warn!(
                days = width / DOUBTED_MAX_MS,
                hours_left = left / (60 * 60 * 1000) + 1,
                "the system clock is days ahead of the last time that this store recorded: until it has \
                 run for another day, records are not deleted by their new age. If the clock is wrong, \
                 set it; if the node was off for so long, there is nothing to do"
            );
        }
        self.doubt = Some(doubt);
        ahead.min(believed).saturating_add(passed)
    }

    /// The write that saves the trusted time for the next process, if one is due.
    fn due_write(&mut self, clock: &dyn Clock) -> Option<Write> {
        let (passed, _) = read(clock);
        let believed = self.believed?;
        let width = |doubt: &DoubtPeriod| doubt.nearest.saturating_sub(believed).saturating_abs();
        let is_far = |doubt: &DoubtPeriod| width(doubt) > JUMP_MS_MAX;
        let doubts = self.doubt.as_ref().is_some_and(is_far);
        if let Some((at, doubted)) = self.written
            && doubted == doubts
            && passed.saturating_sub(at) < WRITE_EVERY_MS
        {
            return None;
        }
        self.written = Some((passed, doubts));
        let (reading, since) = match &self.doubt {
            Some(doubt) => (doubt.nearest, doubt.since),
            None => (believed, passed),
        };
        let known = SavedTime {
            believed_ms: believed.saturating_add(passed),
            clock_ms: reading.saturating_add(passed),
            differs_since_ms: reading.saturating_add(since),
        };
        Some(CALENDAR.put(CALENDAR.key(), &known))
    }
}

impl BinaryRecord for SavedTime {
    fn encode(&self) -> Vec<u8> {
        [self.believed_ms, self.clock_ms, self.differs_since_ms].map(i64::to_le_bytes).concat()
    }

    fn decode(bytes: Bytes) -> Option<SavedTime> {
        let (fields, rest) = bytes.as_chunks::<8>();
        let [believed_ms, clock_ms, differs_since_ms] = fields else { return None };
        rest.is_empty().then(|| SavedTime {
            believed_ms: i64::from_le_bytes(*believed_ms),
            clock_ms: i64::from_le_bytes(*clock_ms),
            differs_since_ms: i64::from_le_bytes(*differs_since_ms),
        })
    }
}

/// The trusted time of one store.
pub(crate) struct TrustedTime {
    clock: Arc<dyn Clock>,
    calendar: Mutex<Calendar>,
    /// The calendar's time when it was last read. A clock that is behind it was set back.
    stamp_floor_ms: AtomicI64,
}

impl TrustedTime {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> TrustedTime {
        TrustedTime { clock, calendar: Mutex::default(), stamp_floor_ms: AtomicI64::new(0) }
    }

    /// See [`crate::Store::believed_ms`].
    pub(crate) fn believed_ms(&self) -> i64 {
        self.read_calendar(&mut self.calendar.lock())
    }

    /// Returns the trusted time, and renews the floor of stamps.
    fn read_calendar(&self, calendar: &mut Calendar) -> i64 {
        if *TRUSTS_JUMPS && !lacks_agreement(&*self.clock) {
            calendar.believed = Some(read(&*self.clock).1);
        }
        let now_ms = calendar.now_ms(&*self.clock);
        let floor_ms = calendar.believed.map_or(0, |it| it.saturating_add(read(&*self.clock).0));
        self.stamp_floor_ms.store(floor_ms, Ordering::Relaxed);
        now_ms
    }

    /// See [`crate::Stream::stamp_ms`]. Takes no lock while the clock is sound.
    pub(crate) fn stamp_ms(&self) -> i64 {
        let clock_ms = match self.clock.agreement() {
            Agreement::Missing { latest_ms, .. } => latest_ms,
            Agreement::Alone | Agreement::Majority => self.clock.wall_ms(),
        };
        let floor_ms = || self.stamp_floor_ms.load(Ordering::Relaxed);
        if clock_ms.saturating_add(SET_BACK_MS_MAX) >= floor_ms()
            || planted("time: stamps follow a clock that is set back")
        {
            return clock_ms;
        }
        self.read_calendar(&mut self.calendar.lock());
        clock_ms.max(floor_ms())
    }

    /// Loads the saved time, and returns the write that updates it, if any. A store that `is_new`
    /// has no time to compare with, so it trusts the clock. Without a majority it trusts none, because
    /// partitions may move into it.
    pub(crate) fn load(
        &self,
        meta: &dyn MetaStore,
        is_new: bool,
    ) -> Result<Option<Write>, MetaError> {
        let known = CALENDAR.get_if_readable(meta, &CALENDAR.key())?;
        let mut calendar = self.calendar.lock();
        match known {
            Some(known) => calendar.resume(known, &*self.clock),
            None if is_new => {
                calendar.is_provisional = true;
                calendar.believed = (!lacks_agreement(&*self.clock)).then(|| read(&*self.clock).1);
            }
            None => return Ok(None),
        }
        self.read_calendar(&mut calendar);
        Ok(calendar.due_write(&*self.clock))
    }

    /// Whether the clock is far ahead of the trusted time.
    pub(crate) fn has_jumped_ahead(&self) -> bool {
        self.clock.expiry_ms().saturating_sub(self.believed_ms()) > JUMP_MS_MAX
    }

    /// Returns the trusted time, and saves it if that is due. If no earlier process has saved one, the clock is compared with
    /// `newest_record_ms`, which gets the clock's time.
    pub(crate) fn keep(
        &self,
        meta: &dyn MetaStore,
        newest_record_ms: &dyn Fn(i64) -> Option<i64>,
    ) -> i64 {
        let clock = &*self.clock;
        if !lacks_agreement(clock) && self.calendar.lock().believed.is_none() {
            let now = clock.wall_ms();
            let believed_ms = newest_record_ms(now).unwrap_or(now);
            let known =
                SavedTime { believed_ms, clock_ms: believed_ms, differs_since_ms: believed_ms };
            self.calendar.lock().resume(known, clock);
        }
        self.save_if_due(meta)
    }

    /// See [`crate::Timekeeper::save_first`].
    pub(crate) fn save_first(&self, meta: &dyn MetaStore) {
        let is_unsaved = self.calendar.lock().written.is_none();
        if is_unsaved {
            self.save_if_due(meta);
        }
    }

    /// Returns the trusted time.
    fn save_if_due(&self, meta: &dyn MetaStore) -> i64 {
        let (now, write) = {
            let mut calendar = self.calendar.lock();
            (self.read_calendar(&mut calendar), calendar.due_write(&*self.clock))
        };
        if let Some(Err(error)) = write.map(|write| meta.write(write)) {
            tracing::warn!(%error, "could not record the time; retrying in an hour");
        }
        now
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use thetis_types::clock::ManualClock;

    use super::*;

    const HOUR: i64 = 60 * 60 * 1000;
    const DAY: i64 = 24 * HOUR;

    /// A node that is started and stopped, with what it leaves for the next start.
    struct Node {
        clock: ManualClock,
        calendar: Calendar,
        known: Option<SavedTime>,
    }

    impl Node {
        fn new() -> Node {
            let clock = ManualClock::default();
            let calendar = Calendar { believed: Some(read(&clock).1), ..Calendar::default() };
            Node { clock, calendar, known: None }
        }

        /// How far the believed time is ahead of the system clock's after so many hours with a look each.
        fn run(&mut self, hours: i64) -> i64 {
            for _ in 0..hours {
                self.look();
                self.clock.advance(Duration::from_secs(3600));
            }
            self.look()
        }

        fn look(&mut self) -> i64 {
            let now = self.calendar.now_ms(&self.clock);
            if let Some(write) = self.calendar.due_write(&self.clock) {
                let thetis_meta::Change::Put { value, .. } = write.change else { unreachable!() };
                self.known = CALENDAR.decode(&value).ok();
            }
            now - self.clock.wall_ms()
        }

        /// Another process finds the clock changed by so much.
        fn restart(&mut self, by: i64) {
            self.clock.set_ahead(by);
            self.calendar = Calendar::default();
            self.calendar.resume(self.known.expect("written at the first look"), &self.clock);
        }
    }

    #[test]
    fn a_clock_that_is_far_ahead_is_believed_after_a_day_and_not_before() {
        for restarts in [false, true] {
            let mut node = Node::new();
            assert_eq!(node.run(1), 0);
            match restarts {
                false => node.clock.set_ahead(400 * DAY),
                true => node.restart(400 * DAY),
            }
            assert_eq!(node.run(23), -400 * DAY);
            assert_eq!(node.run(1), 0, "the node may really have been off");
        }
    }

    #[test]
    fn restarts_do_not_begin_the_day_anew_and_lose_nothing_of_the_doubt() {
        let mut node = Node::new();
        node.run(1);
        node.restart(400 * DAY);
        assert_eq!(node.run(10), -400 * DAY);
        node.restart(HOUR);
        assert_eq!(node.run(10), -401 * DAY + 23 * HOUR);
        node.restart(2 * HOUR);
        assert_eq!(node.run(2), 0);
    }

    #[test]
    fn a_clock_that_is_set_right_again_leaves_no_trace() {
        let mut node = Node::new();
        node.run(1);
        for _ in 0..5 {
            node.clock.set_ahead(400 * DAY);
            assert_eq!(node.run(20), -400 * DAY);
            node.restart(-400 * DAY);
            assert_eq!(node.run(20), 0);
        }
        // A machine without a battery starts in 1970, until it has asked for the time.
        node.restart(-50 * 365 * DAY);
        assert_eq!(node.look(), 0);
        node.clock.set_ahead(50 * 365 * DAY);
        assert_eq!(node.look(), 0);
    }

    #[test]
    fn a_stop_of_hours_costs_nothing_and_a_jump_of_hours_as_many_hours() {
        let mut node = Node::new();
        node.run(1);
        node.restart(20 * HOUR);
        assert_eq!(node.look(), 0);
        node.clock.set_ahead(3 * HOUR);
        assert_eq!(node.run(2), -3 * HOUR);
        assert_eq!(node.run(1), 0);
        node.clock.set_ahead(-3 * HOUR);
        assert_eq!(node.run(4), 0, "one set back keeps more, at once");
    }

    #[test]
    fn a_restart_does_not_turn_a_jump_of_hours_into_downtime() {
        let mut node = Node::new();
        node.run(1);
        node.clock.set_ahead(9 * HOUR);
        node.look();
        node.restart(0);
        assert_eq!(node.run(8), -9 * HOUR);
        assert_eq!(node.run(1), 0);
    }

    #[test]
    fn a_small_difference_before_a_restart_does_not_vouch_for_a_large_jump() {
        for difference in [1, HOUR] {
            let mut node = Node::new();
            node.clock.set_ahead(difference);
            node.look();
            node.restart(400 * DAY);
            assert_eq!(node.run(23), -400 * DAY - difference);
        }
    }

    #[test]
    fn the_first_majority_tells_the_downtime() {
        struct Clustered<'a>(&'a ManualClock, Agreement);
        impl Clock for Clustered<'_> {
            fn wall_ms(&self) -> i64 {
                self.0.wall_ms()
            }
            fn monotonic(&self) -> Duration {
                self.0.monotonic()
            }
            fn agreement(&self) -> Agreement {
                self.1
            }
        }
        let mut node = Node::new();
        node.look();
        node.clock.set_ahead(HOUR);
        let now = node.clock.wall_ms();
        let outvoted =
            Clustered(&node.clock, Agreement::Missing { earliest_ms: now, latest_ms: now });
        let mut calendar = Calendar::default();
        calendar.resume(node.known.unwrap(), &outvoted);
        assert_eq!(calendar.now_ms(&outvoted), now - HOUR);
        node.clock.advance(Duration::from_millis(3 * DAY.unsigned_abs()));
        assert_eq!(calendar.now_ms(&Clustered(&node.clock, Agreement::Majority)), now + 3 * DAY);
    }

    #[test]
    fn days_of_downtime_do_not_vouch_for_a_further_jump() {
        let mut node = Node::new();
        node.look();
        node.restart(2 * DAY);
        assert_eq!(node.look(), -2 * DAY);
        node.restart(400 * DAY);
        assert_eq!(node.run(23), -400 * DAY);
    }

    #[test]
    fn golden_bytes_read_back() {
        let known = SavedTime { believed_ms: 1, clock_ms: 0x0203, differs_since_ms: -1 };
        let bytes = Bytes::from(known.encode());
        assert_eq!(bytes[..10], [1, 0, 0, 0, 0, 0, 0, 0, 3, 2]);
        assert_eq!(bytes[16..], [0xff; 8]);
        assert_eq!(SavedTime::decode(bytes.clone()), Some(known));
        assert_eq!(SavedTime::decode(bytes.slice(1..)), None);
    }
}
