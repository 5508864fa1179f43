//! Appends by callers that must not block, such as a task that shares its thread with others. The caller retries after
//! a short pause until there is room, and holds no lock between tries.

use std::time::Duration;

/// Shortest and longest pause between tries. They keep both the cost of polling and the added latency low.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The backoff state of one append. Pass the same value to each of its tries ([`crate::Log::try_append`]).
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    waited: Duration,
    pause: Duration,
    /// The append has already been throttled once.
    pub(crate) had_turn: bool,
    /// A new file was requested for this append.
    pub(crate) asked: bool,
}

impl Backoff {
    /// For an append that has just called [`crate::Journal::keep_pace`], and is not throttled again.
    #[must_use]
    pub fn paced() -> Backoff {
        Backoff { had_turn: true, ..Backoff::default() }
    }

    /// How long to wait before the next try.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// All pauses so far.
    #[must_use]
    pub fn waited(&self) -> Duration {
        self.waited
    }

    /// The next try makes sense after `pause`.
    pub(crate) fn wait(&mut self, pause: Duration) {
        self.pause = pause;
        self.waited += pause;
    }

    /// Backs off when the right delay is unknown: pauses for an eighth of the time waited so far, within bounds.
    pub fn wait_longer(&mut self) {
        self.wait((self.waited / 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
