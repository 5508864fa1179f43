//! The commit delay: whether the next flush should wait for more appends. The writers that a flush has just served are
//! likely to append again at once. If the next flush starts before they do, they form a separate group. With more
//! groups than concurrent flushes, the groups wait for one another.
//!
//! This module takes no locks and reads no clock. `flush` decides which threads flush and which sleep.

use std::time::Duration;

/// Lower and upper bound of the commit delay.
const HELD_MIN: Duration = Duration::from_micros(20);
const HELD_MAX: Duration = Duration::from_millis(1);
/// Number of appends that justifies a flush, even if more may arrive.
const GROUP_APPENDS_MIN: usize = 8;
/// Maximum number of appends to wait for.
const EXPECTED_MAX: usize = 32;
/// Each flush contributes `1 / WEIGHT` to the moving average of the flush time.
const WEIGHT: u32 = 8;

/// State of the commit delay, based on the appends that the last flush served.
#[derive(Debug, Default)]
pub(crate) struct Gather {
    /// Number of appends that no flush has taken yet.
    pending: usize,
    /// Number of appends that the next flush waits for.
    expected: usize,
    /// When that wait began.
    since: Duration,
    /// Moving average of the flush time.
    flush: Duration,
    /// A thread sleeps with a timeout, to end the delay if the expected appends do not arrive.
    pub(crate) watched: bool,
}

impl Gather {
    /// An append was made.
    pub(crate) fn appended(&mut self) {
        self.pending += 1;
    }

    /// Records the start of a flush and returns the number of appends it takes. After a large group the next flush is
    /// delayed too: flushing just a few stragglers would make the appends after them wait.
    pub(crate) fn began(&mut self, now: Duration) -> usize {
        let taken = std::mem::take(&mut self.pending);
        if taken >= GROUP_APPENDS_MIN {
            self.expected = (taken / 2).clamp(GROUP_APPENDS_MIN, EXPECTED_MAX);
            self.since = now;
        }
        taken
    }

    /// A flush took `time`.
    pub(crate) fn flushed(&mut self, time: Duration) {
        self.flush = match self.flush.is_zero() {
            true => time,
            false => (self.flush * (WEIGHT - 1) + time) / WEIGHT,
        };
    }

    /// How long a flush takes on average.
    pub(crate) fn flush_time(&self) -> Duration {
        self.flush
    }

    /// Records that a flush served `appends` appends. The next flush is not delayed if the appends that arrived in the meantime
    /// outnumber those, or number at least [`GROUP_APPENDS_MIN`]. They then form a large enough group, and have already waited.
    pub(crate) fn served(&mut self, appends: usize, now: Duration) {
        if appends > 0 {
            let is_alone = self.pending <= appends && self.pending < GROUP_APPENDS_MIN;
            self.expected = if is_alone { (self.pending + appends).min(EXPECTED_MAX) } else { 0 };
            self.since = now;
        }
    }

    /// How much longer the next flush should be held back; `None` when it should begin.
    pub(crate) fn held(&self, now: Duration) -> Option<Duration> {
        let most = (self.flush / 2).clamp(HELD_MIN, HELD_MAX);
        let left = most.checked_sub(now.saturating_sub(self.since));
        left.filter(|left| self.pending < self.expected && !left.is_zero())
    }

    /// Stops waiting for the expected appends.
    pub(crate) fn give_up(&mut self) {
        self.expected = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn us(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// So many appends came and are flushed.
    fn serve(gather: &mut Gather, appends: usize, meanwhile: usize, now: Duration) {
        (0..appends).for_each(|_| gather.appended());
        let taken = gather.began(now);
        (0..meanwhile).for_each(|_| gather.appended());
        gather.served(taken, now);
    }

    #[test]
    fn a_flush_waits_for_those_just_served_and_for_nobody_else() {
        let mut gather = Gather::default();
        gather.flushed(us(200));
        assert_eq!(gather.held(us(0)), None, "nobody was served");
        serve(&mut gather, 3, 1, us(1_000));
        assert_eq!(gather.held(us(1_010)), Some(us(90)));
        assert_eq!(gather.held(us(1_100)), None, "half a flush is long enough");
        (0..3).for_each(|_| gather.appended());
        assert_eq!(gather.held(us(1_010)), None, "all are back");
        gather.began(us(0));
        serve(&mut gather, 3, 4, us(2_000));
        assert_eq!(gather.held(us(2_000)), None, "more wait already");
        gather.began(us(0));
        serve(&mut gather, 30, GROUP_APPENDS_MIN, us(2_000));
        assert_eq!(gather.held(us(2_000)), None, "enough wait already");
        gather.began(us(0));
        serve(&mut gather, 300, 1, us(3_000));
        assert!(gather.held(us(3_000)).is_some());
        (0..EXPECTED_MAX).for_each(|_| gather.appended());
        assert_eq!(gather.held(us(3_000)), None, "not all are needed");
        gather.began(us(0));
        serve(&mut gather, 3, 2, us(4_000));
        gather.give_up();
        assert_eq!(gather.held(us(4_000)), None);
    }

    #[test]
    fn after_many_the_next_flush_waits_for_more_than_a_few() {
        let mut gather = Gather::default();
        gather.flushed(us(200));
        let held_after = |gather: &mut Gather, appends, now| {
            (0..appends).for_each(|_| gather.appended());
            gather.began(now);
            gather.appended();
            gather.held(now)
        };
        assert_eq!(held_after(&mut gather, GROUP_APPENDS_MIN - 2, us(0)), None);
        assert_eq!(held_after(&mut gather, 4 * GROUP_APPENDS_MIN, us(1_000)), Some(us(100)));
        (1..2 * GROUP_APPENDS_MIN).for_each(|_| gather.appended());
        assert_eq!(gather.held(us(1_000)), None, "half as many are enough");
        assert!(held_after(&mut gather, 300, us(2_000)).is_some());
        (1..EXPECTED_MAX).for_each(|_| gather.appended());
        assert_eq!(gather.held(us(2_000)), None, "not all are needed");
    }

    #[test]
    fn the_time_held_follows_the_device_within_bounds() {
        let mut gather = Gather::default();
        let held = |gather: &mut Gather, time| {
            (0..100).for_each(|_| gather.flushed(time));
            serve(gather, 2, 0, us(0));
            gather.held(us(0))
        };
        assert_eq!(held(&mut gather, us(1)), Some(HELD_MIN));
        assert!(held(&mut gather, us(400)).is_some_and(|left| left > us(190) && left <= us(200)));
        assert_eq!(held(&mut gather, us(80_000)), Some(HELD_MAX));
    }
}
