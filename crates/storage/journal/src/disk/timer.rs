//! Times the calls that change a disk, so that another thread can tell that the disk is slow or hangs. Draws no
//! conclusions.

use std::time::Duration;

use thetis_types::sync::Mutex;

/// The calls to one directory.
pub struct CallTimer {
    now: Box<dyn Fn() -> Duration + Send + Sync>,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    /// When each unfinished call began.
    began: Vec<Duration>,
    longest: Duration,
}

/// A call, which ends when this is dropped.
pub struct TimedCall<'a> {
    timer: &'a CallTimer,
    began: Duration,
}

impl CallTimer {
    /// A timer that reads a monotonic clock with `now`.
    pub fn new(now: impl Fn() -> Duration + Send + Sync + 'static) -> CallTimer {
        CallTimer { now: Box::new(now), calls: Mutex::default() }
    }

    /// Notes that a call begins.
    #[must_use]
    pub fn begin(&self) -> TimedCall<'_> {
        let began = (self.now)();
        self.calls.lock().began.push(began);
        TimedCall { timer: self, began }
    }

    /// The age of the oldest unfinished call; zero if there is none.
    #[must_use]
    pub fn stall(&self) -> Duration {
        let now = (self.now)();
        self.calls.lock().began.iter().min().map_or(Duration::ZERO, |it| now.saturating_sub(*it))
    }

    /// The duration of the longest call that has finished since this was last asked.
    #[must_use]
    pub fn take_longest(&self) -> Duration {
        std::mem::take(&mut self.calls.lock().longest)
    }
}

impl Drop for TimedCall<'_> {
    fn drop(&mut self) {
        let took = (self.timer.now)().saturating_sub(self.began);
        let mut calls = self.timer.calls.lock();
        calls.longest = calls.longest.max(took);
        if let Some(at) = calls.began.iter().position(|began| *began == self.began) {
            calls.began.swap_remove(at);
        }
    }
}
