//! The ports through which time and randomness reach the code, so that a seed replays a history.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// Hashes alike in every run, so that a map is walked in the same order. For keys that nobody outside
/// chooses.
pub type FixedHasher = BuildHasherDefault<DefaultHasher>;

/// Time. Wall time may jump; monotonic time does not.
pub trait Clock: Send + Sync {
    /// Milliseconds since 1970 by the wall clock.
    fn wall_ms(&self) -> i64;
    /// Time since an arbitrary fixed point.
    fn monotonic(&self) -> Duration;

    /// Whether other nodes confirm [`Clock::wall_ms`].
    fn agreement(&self) -> Agreement {
        Agreement::Alone
    }

    /// The time by which grace periods end: the wall time, or 1970 while a cluster has no agreed time.
    fn expiry_ms(&self) -> i64 {
        match self.agreement() {
            Agreement::Alone | Agreement::Majority => self.wall_ms(),
            Agreement::Missing { .. } => 0,
        }
    }
}

/// Whether other nodes confirm a clock's wall time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Agreement {
    /// There is no other node.
    Alone,
    /// A majority of the cluster's nodes has agreed on it.
    Majority,
    /// No majority has agreed, so the wall time is only this machine's.
    Missing {
        /// The earliest time that a node shows, in milliseconds since 1970.
        earliest_ms: i64,
        /// The latest such time.
        latest_ms: i64,
    },
}

/// Long work asks it whether to tell how far it is: after a second, and again each time as much has
/// passed.
pub struct EverySecond<'a> {
    clock: &'a dyn Clock,
    due: Duration,
}

impl<'a> EverySecond<'a> {
    const EVERY: Duration = Duration::from_secs(1);

    /// For work that begins now.
    #[must_use]
    pub fn of(clock: &'a dyn Clock) -> EverySecond<'a> {
        EverySecond { clock, due: clock.monotonic() + Self::EVERY }
    }

    /// Whether it is time to tell; then the next second begins.
    pub fn is_due(&mut self) -> bool {
        let now = self.clock.monotonic();
        let is_due = now >= self.due;
        if is_due {
            self.due = now + Self::EVERY;
        }
        is_due
    }
}

/// Randomness.
pub trait Entropy: Send + Sync {
    /// A uniformly random number. Unpredictable in production.
    fn next_u64(&self) -> u64;
}

/// A clock that stands still until it is moved, for tests and simulation.
#[derive(Debug, Default)]
pub struct ManualClock {
    elapsed_ms: AtomicU64,
    /// How far the wall clock was set, beyond the time that passed.
    set_ms: AtomicI64,
}

impl ManualClock {
    /// Wall time at which every such clock starts, milliseconds since 1970.
    pub const START_MS: i64 = 1_700_000_000_000;

    /// Moves time on.
    pub fn advance(&self, by: Duration) {
        let ms = u64::try_from(by.as_millis()).expect("tests do not last for ever");
        self.elapsed_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Sets the wall clock, ahead or back, while no time passes.
    pub fn set_ahead(&self, ms: i64) {
        self.set_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn wall_ms(&self) -> i64 {
        let passed =
            Self::START_MS.saturating_add_unsigned(self.elapsed_ms.load(Ordering::Relaxed));
        passed.saturating_add(self.set_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms.load(Ordering::Relaxed))
    }
}

/// The same numbers for the same seed (splitmix64), for tests and simulation.
#[derive(Debug)]
pub struct SeededEntropy {
    state: AtomicU64,
}

impl SeededEntropy {
    /// Numbers of `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> SeededEntropy {
        SeededEntropy { state: AtomicU64::new(seed) }
    }
}

impl Entropy for SeededEntropy {
    fn next_u64(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut z = self.state.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_of_less_than_a_second_tells_nothing_and_longer_work_once_a_second() {
        let clock = ManualClock::default();
        let mut telling = EverySecond::of(&clock);
        let mut due_after = |ms| {
            clock.advance(Duration::from_millis(ms));
            telling.is_due()
        };
        assert_eq!(
            [999, 1, 0, 2500, 999, 1].map(&mut due_after),
            [false, true, false, true, false, true]
        );
    }
}
