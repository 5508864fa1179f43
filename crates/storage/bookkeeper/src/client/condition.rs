//! What the client has seen of one bookie lately: failures, refused adds and the time of reads. No I/O.

use std::time::Duration;

/// How long a bookie that failed, and has not responded since, is avoided.
const FAILURE_LASTS: Duration = Duration::from_secs(60);
/// The same for one that refused an add, or kept it waiting. It still responds to probes, so only another add or a new
/// connection ends this earlier. The time doubles whenever it refuses again, up to so many times.
const REFUSAL_LASTS: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: u32 = 4;
/// How long the time of a read counts. After that, a slow bookie gets another try.
const READ_TIME_LASTS: Duration = Duration::from_secs(10);

/// How long a bookie must respond to count as back. A shard stands still while it is opened with bookies that hang again.
const STEADY_MIN: Duration = Duration::from_secs(3);
/// It is probed each second, so a longer gap between its responses begins that time again.
const GAP_MAX: Duration = Duration::from_secs(2);

/// Whether a bookie should get entries. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Standing {
    Sound,
    /// It responds, but has refused an add, or kept one waiting.
    Refusing,
    Failed,
}

/// All times are those of the monotonic clock.
#[derive(Default)]
pub(super) struct BookieCondition {
    pub(super) failure: Option<(String, Duration)>,
    /// The last failure, also after it has responded again.
    pub(super) failed_at: Option<Duration>,
    pub(super) refusal: Option<(String, Duration)>,
    /// How often it has got another try, and refused again.
    relapses: u32,
    /// Changes with each failure and refusal, after which the bookie may lack entries.
    pub(super) incident: u64,
    responded_at: Option<Duration>,
    /// Its first response after a silence.
    back_at: Duration,
    pub(super) asked_at: Duration,
    /// How long the last read took, and when it ended.
    pub(super) read: Option<(Duration, Duration)>,
}

impl BookieCondition {
    pub(super) fn new(incident: u64, now: Duration) -> BookieCondition {
        BookieCondition { incident, asked_at: now, ..BookieCondition::default() }
    }

    fn refusal_lasts(&self) -> Duration {
        REFUSAL_LASTS * (1 << self.relapses.min(DOUBLINGS_MAX))
    }

    /// Returns whether it had not refused before.
    pub(super) fn note_refusal(&mut self, what: String, now: Duration) -> bool {
        self.relapses = match &self.refusal {
            Some((_, at)) => self.relapses + u32::from(now >= *at + self.refusal_lasts()),
            None => 0,
        };
        self.refusal.replace((what, now)).is_none()
    }

    /// Its standing, and unless it is sound, a sentence that says why.
    pub(super) fn trouble(&self, now: Duration) -> Option<(Standing, &str)> {
        let failure = self.failure.as_ref().filter(|(_, at)| now < *at + FAILURE_LASTS);
        let refusal = self.refusal.as_ref().filter(|(_, at)| now < *at + self.refusal_lasts());
        let failure = failure.map(|(what, _)| (Standing::Failed, what.as_str()));
        failure.or(refusal.map(|(what, _)| (Standing::Refusing, what.as_str())))
    }

    /// Zero if no read has ended lately.
    pub(super) fn read_time(&self, now: Duration) -> Duration {
        self.read.filter(|(_, at)| now < *at + READ_TIME_LASTS).unwrap_or_default().0
    }

    pub(super) fn has_responded_within(&self, time: Duration, now: Duration) -> bool {
        self.responded_at.is_some_and(|at| now <= at + time)
    }

    pub(super) fn note_response(&mut self, now: Duration) {
        if self.failure.take().is_some() || !self.has_responded_within(GAP_MAX, now) {
            self.back_at = now;
        }
        self.responded_at = Some(now);
    }

    /// Whether it responds, and has done so for some seconds.
    pub(super) fn is_steady(&self, now: Duration) -> bool {
        self.failure.is_none()
            && self.has_responded_within(GAP_MAX, now)
            && self.responded_at >= Some(self.back_at + STEADY_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bookie_that_responds_for_a_moment_is_not_back() {
        let (mut condition, at) = (BookieCondition::default(), Duration::from_secs);
        for (second, is_steady) in [(10, false), (11, false), (14, false), (16, false), (17, true)]
        {
            condition.note_response(at(second));
            assert_eq!(condition.is_steady(at(second + 1)), is_steady, "at {second} s");
        }
        assert!(!condition.is_steady(at(20)));
    }

    /// Each try costs the journal two more ledgers.
    #[test]
    fn a_bookie_that_keeps_refusing_gets_ever_fewer_tries() {
        let (mut condition, mut tries) = (BookieCondition::default(), Vec::new());
        for second in 0..1_500 {
            let now = Duration::from_secs(second);
            if condition.trouble(now).is_none() {
                condition.note_refusal("its disk failed".to_owned(), now);
                tries.push(second);
            }
        }
        assert_eq!(tries, [0, 30, 90, 210, 450, 930, 1_410]);
    }
}
