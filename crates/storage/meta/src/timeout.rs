//! A timeout that grows while a node is slow, for elections and leases. With a fixed one, nodes that are starved of CPU
//! take each other for lost again and again, and do nothing else.

use std::collections::VecDeque;
use std::time::Duration;

use thetis_types::sync::Mutex;

/// How many of the latest delays count.
const DELAYS_MAX: usize = 40;
/// How many of the longest are ignored, so that a pause or an election does not slow down the next failover.
const OUTLIERS: usize = 2;
/// The timeout is this multiple of the longest delay that remains.
const MARGIN: u32 = 5;

/// A timeout that follows the delays which a node has observed.
pub struct AdaptiveTimeout {
    min: Duration,
    delays: Mutex<VecDeque<Duration>>,
}

impl AdaptiveTimeout {
    /// A timeout grows to at most this multiple of its minimum.
    pub const GROWTH_MAX: u32 = 10;

    /// A timeout of `min`, for as long as nothing is slow.
    #[must_use]
    pub fn new(min: Duration) -> AdaptiveTimeout {
        AdaptiveTimeout { min, delays: Mutex::default() }
    }

    /// Records how long a periodic step took that normally takes almost no time.
    pub fn observe(&self, delay: Duration) {
        let mut delays = self.delays.lock();
        delays.push_front(delay);
        delays.truncate(DELAYS_MAX);
    }

    /// The current timeout.
    #[must_use]
    pub fn get(&self) -> Duration {
        let is_long = |delay: &Duration| *delay > self.min / MARGIN;
        let mut long = Vec::from_iter(self.delays.lock().iter().copied().filter(is_long));
        long.sort_unstable();
        let delay = long.into_iter().nth_back(OUTLIERS).unwrap_or_default();
        delay.saturating_mul(MARGIN).clamp(self.min, self.min * Self::GROWTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_only_while_delays_recur() {
        let timeout = AdaptiveTimeout::new(Duration::from_secs(1));
        let after = |times, ms| {
            (0..times).for_each(|_| timeout.observe(Duration::from_millis(ms)));
            timeout.get().as_millis()
        };
        assert_eq!(after(OUTLIERS, 60_000), 1_000);
        assert_eq!(after(1, 600), 3_000);
        assert_eq!(after(1, 60_000), 10_000);
        assert_eq!(after(DELAYS_MAX, 1), 1_000);
    }
}
