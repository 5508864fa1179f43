//! Predicts from the recent free space when the disk will be full. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use thetis_types::{Fault, FaultCode};

/// The shortest and the longest history from which a trend is taken.
const HISTORY_MIN: Duration = Duration::from_secs(30);
const HISTORY_MAX: Duration = Duration::from_secs(30 * 60);
/// A trend is trusted for so many times the length of its history: at most 4 hours.
const FORESIGHT: f64 = 8.0;

/// Free bytes by the monotonic time, oldest first.
#[derive(Default)]
pub(crate) struct Filling(VecDeque<(Duration, u64)>);

impl Filling {
    pub(crate) fn add(&mut self, now: Duration, free_bytes: u64) {
        self.0.push_back((now, free_bytes));
        self.0.retain(|(at, _)| now.saturating_sub(*at) <= HISTORY_MAX);
    }

    /// The whole history shows slow trends, and its recent parts show fast ones early.
    pub(crate) fn fault(&self) -> Option<Fault> {
        let seconds =
            [1, 4, 16].into_iter().find_map(|share| self.seconds_left(self.0.len() / share))?;
        let what =
            format!("at its recent rate, the disk is full in {} min", (seconds / 60.0).ceil());
        Some(Fault::new(FaultCode::DiskFilling, "disk", what))
    }

    /// By the last `count` samples. The peak of each third must be below the one before: retention frees space in steps,
    /// and one large file is no trend.
    fn seconds_left(&self, count: usize) -> Option<f64> {
        let third = count / 3;
        let first = self.0.len() - 3 * third;
        let (now, free_bytes) = *self.0.back()?;
        let history = now.saturating_sub(self.0.get(first)?.0);
        let peak =
            |number| self.0.iter().skip(first + number * third).take(third).map(|it| it.1).max();
        let fall = peak(0)?.checked_sub(peak(1)?)?.min(peak(1)?.checked_sub(peak(2)?)?);
        let histories = free_bytes as f64 / (3.0 * fall as f64);
        (history >= HISTORY_MIN && histories < FORESIGHT)
            .then_some(histories * history.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warns(free_bytes: fn(u64) -> u64) -> bool {
        let mut filling = Filling::default();
        (0..3_600).step_by(10).for_each(|at| filling.add(Duration::from_secs(at), free_bytes(at)));
        filling.fault().is_some()
    }

    #[test]
    fn only_a_steady_fall_that_ends_within_hours_is_a_warning() {
        assert!(warns(|second| 4 * 3_600 - second));
        assert!(!warns(|second| 6 * 3_600 - second));
        assert!(!warns(|second| 100 - second % 30), "retention keeps up");
        assert!(!warns(|second| if second < 3_000 { 1_000 } else { 10 }), "one large file");
    }
}
