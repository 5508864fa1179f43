//! Time and randomness of the real world.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use thetis_os::{PerProcess, system};
use thetis_types::clock::{Clock, Entropy};

/// The system's clocks.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the port's engine")]
    fn default() -> SystemClock {
        SystemClock { start: Instant::now() }
    }
}

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the port's engine")]
    fn wall_ms(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}

/// Unpredictable numbers: each from a keyed hash whose key the system chose.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn next_u64(&self) -> u64 {
        // A forked child inherits the keys of `RandomState`, and would repeat the numbers of its parent and its siblings.
        static SALT: PerProcess<u64> = PerProcess::new(system::random);
        // Every RandomState differs from the last, and all derive from keys of the system.
        RandomState::new().hash_one(SALT.get())
    }
}
