//! Appends by callers that must not block, such as a task that shares its thread with others. They are tried, and
//! tried again a little later, until there is room for them; in between they hold nothing.

use std::time::Duration;

/// Pause before the second try, and the longest one: waiting costs little, and nobody is late by much.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// How one append has fared so far: the same value for each of its tries ([`crate::Log::try_append`]).
#[derive(Clone, Debug, Default)]
pub struct Patience {
    waited: Duration,
    pause: Duration,
    /// It has been let through at the device's pace.
    pub(crate) had_turn: bool,
    /// A file was asked for on its behalf.
    pub(crate) asked: bool,
}

impl Patience {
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

    /// Nobody knows when the next try makes sense: an eighth of the time waited so far is soon enough.
    pub fn wait_longer(&mut self) {
        self.wait((self.waited / 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
