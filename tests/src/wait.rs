//! The one way in which tests wait for a condition, and the deadline for it.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Only a failing test waits this long, so it suits the busiest machine.
const DEADLINE: Duration = Duration::from_secs(180);
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// What a probe of [`eventually`] returns: `true`, `Some` or `Ok` ends the wait.
pub trait Outcome {
    /// What the wait returns.
    type Value;

    /// The value that was waited for.
    ///
    /// # Errors
    /// What was observed instead.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".to_owned())
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "nothing".to_owned())
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|observed| format!("{observed:?}"))
    }
}

/// How long a test waits for anything. `THETIS_E2E_DEADLINE_FACTOR` multiplies it.
#[must_use]
pub fn deadline() -> Duration {
    let factor = std::env::var("THETIS_E2E_DEADLINE_FACTOR");
    DEADLINE.mul_f64(factor.map_or(1.0, |it| it.parse().expect("the factor is a number")))
}

/// Calls `probe` until it succeeds, and returns its value.
///
/// # Panics
/// After the [`deadline`], with `what` and the last thing that `probe` observed.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "other processes run in real time")]
pub fn eventually<O: Outcome>(what: &str, mut probe: impl FnMut() -> O) -> O::Value {
    let end = Instant::now() + deadline();
    let mut pause = FIRST_PAUSE;
    loop {
        match probe().into_result() {
            Ok(value) => return value,
            Err(last) if Instant::now() > end => {
                panic!("waited {:?} in vain until {what}; last observed: {last}", deadline())
            }
            Err(_) => std::thread::sleep(pause),
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// For a probe: succeeds with `value` if it `holds`.
///
/// # Errors
/// Otherwise `value` too, so that a failed wait shows it.
pub fn such_that<T>(value: T, holds: impl FnOnce(&T) -> bool) -> Result<T, T> {
    if holds(&value) { Ok(value) } else { Err(value) }
}
