//! How long a node whose network fails again and again must be without a fault before it leads again. Does no I/O.
//!
//! A slow or lossy link lets some calls pass. A node that got its shards back after each of them would stall them again.

use std::time::Duration;

/// The time after the first relapse. It doubles with each further one, up to the maximum.
const STEADY_MIN: Duration = Duration::from_secs(20);
const STEADY_MAX: Duration = Duration::from_secs(80);
/// A fault within this time of a recovery is a relapse.
const RELAPSE_WITHIN: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(crate) struct Relapses {
    /// For how long the last fault must be over.
    steady_for: Duration,
    /// When that will be, or was; `None` before the first fault.
    recovers_at: Option<Duration>,
    is_unsteady: bool,
}

impl Relapses {
    /// Whether the node has a fault, or has had one too recently.
    pub(crate) fn is_unsteady(&mut self, has_fault: bool, now: Duration) -> bool {
        if has_fault && !self.is_unsteady {
            self.steady_for = match self.recovers_at.is_some_and(|at| now < at + RELAPSE_WITHIN) {
                true => (self.steady_for * 2).clamp(STEADY_MIN, STEADY_MAX),
                false => Duration::ZERO,
            };
        }
        if has_fault {
            self.recovers_at = Some(now + self.steady_for);
        }
        self.is_unsteady = has_fault || self.recovers_at.is_some_and(|at| now < at);
        self.is_unsteady
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds for which a node with faults in these seconds is kept from leading.
    fn unsteady(faults: &[u64]) -> usize {
        let mut relapses = Relapses::default();
        let at = Duration::from_secs;
        (0..1_000).filter(|it| relapses.is_unsteady(faults.contains(it), at(*it))).count()
    }

    #[test]
    fn only_a_relapse_outlasts_its_fault() {
        assert_eq!(unsteady(&[0, 1, 2, 200]), 4);
        assert_eq!(unsteady(&[0, 10]), 1 + 20);
        assert_eq!(unsteady(&[0, 10, 25]), 1 + 15 + 20, "a fault meanwhile begins the time again");
        assert_eq!(unsteady(&[0, 10, 100, 200, 300, 900]), 1 + 20 + 40 + 80 + 80 + 1);
    }
}
