//! Decides from measurements whether this node's disk is slow or hangs. Does no I/O.

use std::time::Duration;

use thetis_types::planted;

/// A faster flush is never slow, however fast other disks are.
pub(super) const SLOW_MIN: Duration = Duration::from_millis(100);
/// A disk is slow if it takes this multiple of the others' time, for so long.
const SLOW_FACTOR: u32 = 5;
const SLOW_FOR: Duration = Duration::from_secs(10);
/// A disk hangs if a probe takes so long.
const PROBE_HANGS: Duration = Duration::from_millis(1500);
/// Or any other call, which may have much more to write.
const CALL_HANGS: Duration = Duration::from_secs(6);
/// How long a disk must keep up before it is sound again. The time doubles with each relapse, up to the maximum.
const RECOVERY_MIN: Duration = Duration::from_secs(10);
const RECOVERY_MAX: Duration = Duration::from_secs(80);
/// A fault within this time of a recovery is a relapse.
const RELAPSE_WITHIN: Duration = Duration::from_secs(120);

/// A node's disk, compared with those of the other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskState {
    /// It is about as fast, or as slow.
    #[default]
    Sound,
    /// It is much slower, or was so a moment ago. The node hands its shards over.
    Slow,
    /// It is too slow for a handover. The node gives up its lease, and must disconnect its clients.
    Hung,
}

/// How long a disk makes a write wait, given the time of a probe and the age of its oldest unfinished call.
pub(super) fn delay(probe: Duration, stall: Duration) -> Duration {
    if stall >= CALL_HANGS { probe.max(stall) } else { probe }
}

#[derive(Default)]
pub(super) struct Rules {
    state: DiskState,
    /// Since when the measurements contradict the state.
    since: Option<Duration>,
    /// Whether the last measurement was that of a hanging disk.
    has_hung: bool,
    recovery: Duration,
    recovered_at: Duration,
}

impl Rules {
    /// The state after a measurement of this node's [`delay`], and of those of the `others` that respond.
    pub(super) fn update(
        &mut self,
        now: Duration,
        own: Duration,
        mut others: Vec<Duration>,
    ) -> DiskState {
        others.sort_unstable();
        // The second fastest, because a quorum without this node waits for two disks.
        let limit = match others.get(1) {
            _ if planted("cluster: a disk is not compared with others") => SLOW_MIN,
            Some(other) => other.saturating_mul(SLOW_FACTOR).max(SLOW_MIN),
            // Without a comparison, a disk that still hangs has not recovered. One that is only slow may be needed.
            None if self.state == DiskState::Hung => CALL_HANGS,
            None => Duration::MAX,
        };
        let is_sound = self.state == DiskState::Sound;
        // Half the limit, so that a disk near it stays in one state.
        let is_contradicted = if is_sound { own >= limit } else { own < limit / 2 };
        self.since = is_contradicted.then(|| self.since.unwrap_or(now));
        let lasted = self.since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
        // Twice in a row: after a pause of the process, every unfinished call looks old.
        let hangs = own >= limit.max(PROBE_HANGS) && !planted("cluster: no disk counts as hung");
        let hangs = std::mem::replace(&mut self.has_hung, hangs) && hangs;
        self.state = match self.state {
            _ if hangs => DiskState::Hung,
            DiskState::Sound if lasted >= SLOW_FOR => DiskState::Slow,
            DiskState::Slow | DiskState::Hung if lasted >= self.recovery => DiskState::Sound,
            DiskState::Hung if own < PROBE_HANGS / 2 => DiskState::Slow,
            unchanged => unchanged,
        };
        match (is_sound, self.state == DiskState::Sound) {
            (true, false) => {
                let is_relapse = now.saturating_sub(self.recovered_at) < RELAPSE_WITHIN;
                let recovery = if is_relapse { self.recovery * 2 } else { RECOVERY_MIN };
                (self.since, self.recovery) = (None, recovery.clamp(RECOVERY_MIN, RECOVERY_MAX));
            }
            (false, true) => (self.since, self.recovered_at) = (None, now),
            _ => {}
        }
        self.state
    }
}

#[cfg(test)]
mod tests {
    use super::DiskState::{Hung, Slow, Sound};
    use super::*;

    /// Each step is: for so many seconds, this delay in milliseconds; and the state afterwards.
    fn play(others: &[u64], steps: &[(u32, u64, DiskState)]) {
        let others = Vec::from_iter(others.iter().copied().map(Duration::from_millis));
        let (mut rules, mut now) = (Rules::default(), Duration::ZERO);
        for &(seconds, own, expected) in steps {
            for _ in 0..seconds {
                now += Duration::from_secs(1);
                rules.update(now, Duration::from_millis(own), others.clone());
            }
            assert_eq!(rules.state, expected, "after {now:?}");
        }
    }

    #[test]
    fn a_disk_that_hangs_does_not_recover_because_another_node_falls_silent() {
        let mut rules = Rules::default();
        for second in 0..60 {
            let others = vec![Duration::ZERO; if second < 2 { 2 } else { 1 }];
            rules.update(Duration::from_secs(second), CALL_HANGS, others);
        }
        assert_eq!(rules.state, Hung);
    }

    #[test]
    fn a_short_delay_changes_nothing() {
        play(&[1, 1], &[(1, 60_000, Sound), (1, 1, Sound), (9, 400, Sound), (60, 90, Sound)]);
    }

    #[test]
    fn a_disk_is_at_fault_only_if_two_others_are_much_faster() {
        for others in [&[][..], &[1], &[1, 900], &[900, 900]] {
            play(others, &[(60, 3000, Sound)]);
        }
        play(&[3000, 1, 1], &[(2, 3000, Hung)]);
    }

    #[test]
    fn a_disk_recovers_well_below_the_limit_and_later_after_a_relapse() {
        let first = [(11, 400, Slow), (60, 70, Slow), (11, 1, Sound)];
        let second = [(2, 2000, Hung), (60, 1000, Hung), (15, 1, Slow), (6, 1, Sound)];
        play(&[1, 1], &[&first[..], &second].concat());
    }
}
