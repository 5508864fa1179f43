//! How the tests of all crates wait for a condition that no event announces.
//!
//! The module is always compiled: a cargo feature that only tests enable would make every crate
//! compile twice.
#![expect(clippy::disallowed_methods, reason = "a test that hangs must fail in real time")]

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// How long a test waits for anything. It only ends a test that hangs, so it is far longer than a
/// busy machine needs.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Calls `check` until it returns `true`, `Some` or `Ok`, and returns the value inside.
///
/// # Panics
///
/// After [`WAIT_MAX`], with `what` and the last error.
#[track_caller]
pub fn eventually<C: Condition>(what: &str, mut check: impl FnMut() -> C) -> C::Value {
    let deadline = Deadline::new(what);
    loop {
        match check().met() {
            Ok(value) => return value,
            Err(last) => std::thread::sleep(deadline.pause_after(&last)),
        }
    }
}

/// The result of one check in [`eventually`].
pub trait Condition {
    /// What the wait returns.
    type Value;

    /// The value, or what to add to the panic if this check is the last one.
    fn met(self) -> Result<Self::Value, String>;
}

impl Condition for bool {
    type Value = ();

    fn met(self) -> Result<(), String> {
        self.then_some(()).met()
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn met(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Debug> Condition for Result<T, E> {
    type Value = T;

    fn met(self) -> Result<T, String> {
        self.map_err(|error| format!("; last error: {error:?}"))
    }
}

/// The deadline of [`eventually`], for a loop that sleeps by itself. An async test writes
/// `while !done().await { sleep(deadline.pause()).await }`.
pub struct Deadline<'a> {
    what: &'a str,
    start: Instant,
}

impl<'a> Deadline<'a> {
    /// Starts to wait for `what`.
    pub fn new(what: &'a str) -> Deadline<'a> {
        Deadline { what, start: Instant::now() }
    }

    /// How long to sleep before the next check. It grows, so that a long wait costs little CPU.
    ///
    /// # Panics
    ///
    /// After [`WAIT_MAX`].
    #[track_caller]
    pub fn pause(&self) -> Duration {
        self.pause_after("")
    }

    #[track_caller]
    fn pause_after(&self, last: &str) -> Duration {
        let waited = self.start.elapsed();
        assert!(waited < WAIT_MAX, "timed out after {WAIT_MAX:?}: {}{last}", self.what);
        (waited / 10).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// A clock whose monotonic time is the real one, for threads that really park.
pub struct RunningClock(Instant);

impl Default for RunningClock {
    fn default() -> RunningClock {
        RunningClock(Instant::now())
    }
}

impl crate::clock::Clock for RunningClock {
    fn wall_ms(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}
