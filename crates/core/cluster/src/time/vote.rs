//! Decides the cluster's time from one round of clock readings. No I/O.
//!
//! Every time here is an *origin*: a wall time minus this node's monotonic time, in milliseconds. An origin stays the
//! same while a clock runs, so readings from different moments can be compared.

use std::collections::BTreeMap;

use thetis_types::planted;

/// Clocks that differ by no more than this agree.
pub(super) const SKEW_MS_MAX: u64 = 1_000;

/// The bounds of an origin. They are as far apart as the call took, so a slow network does not look like a wrong clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Origin {
    pub(super) low: i64,
    pub(super) high: i64,
}

impl Origin {
    /// How far this clock is certainly ahead of `other`; negative if it is behind.
    pub(super) fn ahead_of(self, other: Origin) -> i64 {
        self.low.saturating_sub(other.high).max(0) + self.high.saturating_sub(other.low).min(0)
    }

    pub(super) fn agrees_with(self, other: Origin) -> bool {
        self.ahead_of(other).unsigned_abs() <= SKEW_MS_MAX
    }
}

/// What one node has reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) system: Origin,
    /// The last time that it knows a majority to have agreed on.
    pub(super) agreed: Option<Origin>,
}

/// The readings of one round by node, including this node's.
pub(super) type Readings = BTreeMap<u32, Reading>;

/// A system clock with which more than half of all `nodes` agree. This node's own is preferred, then the most precise.
pub(super) fn majority(readings: &Readings, me: u32, nodes: usize) -> Option<Origin> {
    let has_majority = |origin: Origin| {
        readings.values().filter(|it| it.system.agrees_with(origin)).count() > nodes / 2
            || planted("time: a node trusts its own clock")
    };
    readings
        .iter()
        .map(|(node, reading)| (*node, reading.system))
        .filter(|(_, origin)| has_majority(*origin))
        .min_by_key(|(node, origin)| (*node != me, origin.high.abs_diff(origin.low)))
        .map(|(_, origin)| origin)
}

/// The time of an earlier majority, unless nodes remember different ones: a paused machine's monotonic clock may have stopped.
pub(super) fn remembered(readings: &Readings, me: u32) -> Option<Origin> {
    let mut all = readings.values().filter_map(|it| it.agreed);
    // Its own first, or the error of each call would add up as nodes copy from each other.
    let origin = readings.get(&me).and_then(|it| it.agreed).or_else(|| all.next())?;
    let is_common = all.all(|it| it.agrees_with(origin));
    (is_common && !planted("time: an agreement is forgotten")).then_some(origin)
}

/// Whether the readings of a few nodes make those of all needless: they remember the time of a majority, and at least
/// three clocks, which are all that were read, still show it.
pub(super) fn confirms(readings: &Readings, me: u32) -> bool {
    let is_shown = |origin| readings.values().all(|it| it.system.agrees_with(origin));
    readings.len() >= 3 && remembered(readings, me).is_some_and(is_shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    fn exactly(ms: i64) -> Origin {
        Origin { low: ms, high: ms }
    }

    fn readings(clocks: &[i64]) -> Readings {
        (1..).zip(clocks.iter().map(|ms| Reading { system: exactly(*ms), agreed: None })).collect()
    }

    #[test]
    fn more_than_half_of_all_nodes_must_agree() {
        let time = |clocks: &[i64], nodes| majority(&readings(clocks), 1, nodes).map(|it| it.low);
        assert_eq!(time(&[1_000, 0, 0], 3), Some(1_000));
        assert_eq!(time(&[1_001, 0, 0], 3), Some(0));
        assert_eq!(time(&[i64::MIN, i64::MAX, 0, 0, 0], 5), Some(0));
        assert_eq!(time(&[0, 0], 3), Some(0));
        assert_eq!(time(&[0, 0], 4), None);
        assert_eq!(time(&[-HOUR, 0, HOUR], 3), None);
        assert_eq!(time(&[0, 0, HOUR, HOUR], 4), None);
    }

    #[test]
    fn a_sample_confirms_only_the_time_of_an_earlier_majority() {
        let confirmed = |clocks: &[i64], agreed: Option<i64>| {
            let mut readings = readings(clocks);
            readings.get_mut(&2).unwrap().agreed = agreed.map(exactly);
            confirms(&readings, 1)
        };
        assert!(confirmed(&[0, 0, 0], Some(0)));
        assert!(!confirmed(&[0, 0, 0], None));
        assert!(!confirmed(&[HOUR, HOUR, HOUR], Some(0)), "a rack whose clocks jumped together");
        assert!(!confirmed(&[0, 0, HOUR], Some(0)));
        assert!(!confirmed(&[0, 0], Some(0)));
    }

    #[test]
    fn a_slow_response_is_no_wrong_clock() {
        let slow = Origin { low: -2_900, high: 100 };
        assert_eq!(slow.ahead_of(exactly(0)), 0);
        assert_eq!(slow.ahead_of(exactly(HOUR)), 100 - HOUR);
    }

    #[test]
    fn an_earlier_agreement_counts_unless_nodes_remember_different_ones() {
        let time = |agreed: [Option<i64>; 2]| {
            let reading = |ms: Option<i64>| Reading { system: exactly(0), agreed: ms.map(exactly) };
            remembered(&(1..).zip(agreed.map(reading)).collect(), 2).map(|it| it.low)
        };
        assert_eq!(time([Some(5), None]), Some(5));
        assert_eq!(time([Some(5), Some(7)]), Some(7));
        assert_eq!(time([Some(5), Some(-HOUR)]), None);
        assert_eq!(time([None, None]), None);
    }
}
