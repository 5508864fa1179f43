//! When the wait of a fetch ends. Owns that waits which end at about the same time end together.
//!
//! PERF: a thousand idle consumers fetch twice a second each. One by one, each would wake a thread twice.

use std::time::Duration;

use tokio::time::Instant;

/// Longest wait of one request, whatever it asks for.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// A wait is longer than asked for by at most one in so many parts, and at most so many milliseconds.
const PARTS: u128 = 16;
const LATE_MS_MAX: u128 = 16;

/// The end of a `wait` that begins `now`. All fetches count from the same `origin`.
pub(super) fn of(wait: Duration, now: Instant, origin: Instant) -> Instant {
    let end = now + wait.min(WAIT_MAX);
    // Powers of two, so that waits of different lengths meet.
    let Some(power) = (wait.as_millis() / PARTS).min(LATE_MS_MAX).checked_ilog2() else {
        return end;
    };
    let step = Duration::from_millis(1 << power).as_nanos();
    let since = (end - origin).as_nanos();
    end + Duration::from_nanos_u128(since.next_multiple_of(step) - since)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_waits_end_together_and_none_ends_early() {
        let (origin, ms) = (Instant::now(), Duration::from_millis);
        let end = |wait, now| (of(ms(wait), origin + ms(now), origin) - origin).as_millis();
        assert_eq!([0, 12, 13].map(|now| end(500, now)), [512, 512, 528]);
        assert_eq!([0, 1, 5].map(|now| end(100, now)), [100, 104, 108]);
        assert_eq!([0, 1, 5].map(|now| end(15, now)), [15, 16, 20]);
        assert_eq!(end(u64::MAX, 0), WAIT_MAX.as_millis());
    }
}
