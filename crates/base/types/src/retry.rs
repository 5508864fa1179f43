//! Waiting between attempts: a backoff that doubles, retries of a blocking call, and polling until a deadline.

use std::time::Duration;

use crate::clock::Clock;
use crate::thread;

/// Pauses that double up to a limit.
#[derive(Clone, Debug)]
pub struct DoublingBackoff {
    next: Duration,
    max: Duration,
}

impl DoublingBackoff {
    /// The first pause and the longest.
    #[must_use]
    pub const fn from_millis(first: u64, max: u64) -> DoublingBackoff {
        DoublingBackoff { next: Duration::from_millis(first), max: Duration::from_millis(max) }
    }

    /// How long to wait now. The next call returns twice as much.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.max);
        pause
    }
}

/// Calls `attempt` again after `pause`, for as long as it fails and `may_retry` agrees.
///
/// # Errors
/// That of the last attempt.
pub fn retry_while<T, E>(
    pause: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
    mut may_retry: impl FnMut(&E) -> bool,
) -> Result<T, E> {
    loop {
        match attempt() {
            Err(error) if may_retry(&error) => thread::sleep(pause),
            outcome => return outcome,
        }
    }
}

/// Checks `is_done` after each `pause` until `timeout` has passed. Returns whether it became true.
pub fn poll_until(
    clock: &dyn Clock,
    timeout: Duration,
    pause: Duration,
    is_done: &dyn Fn() -> bool,
) -> bool {
    let deadline = clock.monotonic().saturating_add(timeout);
    let check = || is_done().then_some(()).ok_or(());
    retry_while(pause, check, |()| clock.monotonic() < deadline).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    #[test]
    fn pauses_double_up_to_the_limit() {
        let mut backoff = DoublingBackoff::from_millis(10, 35);
        assert_eq!([(); 4].map(|()| backoff.next_pause().as_millis()), [10, 20, 35, 35]);
    }

    #[test]
    fn polling_checks_once_more_at_the_deadline() {
        for (needed, expected) in [(3, true), (4, false)] {
            let clock = ManualClock::default();
            let is_done = || {
                clock.advance(Duration::from_secs(1));
                clock.monotonic().as_secs() >= needed
            };
            let timeout = Duration::from_secs(3);
            assert_eq!(poll_until(&clock, timeout, Duration::ZERO, &is_done), expected);
        }
    }
}
