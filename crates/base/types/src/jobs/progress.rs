//! What is known of one job's progress, and whether the job is overdue. Pure: times are passed in, by the monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Job, OVERDUE_AFTER};
use crate::{Fault, FaultCode};

/// The part that the job's own thread does.
pub(super) const MAIN_PART: &str = "its step";
/// Failing subjects that a part remembers. Those that have failed longest stay.
const FAILURES_MAX: usize = 16;

/// How a job is doing.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobReport {
    /// The job.
    pub name: &'static str,
    /// The time since all its work last ended without a failure; `None` if it never has.
    pub since_success: Option<Duration>,
    /// How long its oldest due work has failed or made no progress.
    pub due_for: Duration,
    /// Failures since it started.
    pub failures: u64,
    /// The last of them, and the time since.
    pub last_error: Option<(String, Duration)>,
    /// Set while it is overdue.
    pub fault: Option<Fault>,
}

#[derive(Default)]
pub(super) struct Progress {
    parts: BTreeMap<String, Part>,
    succeeded_at: Option<Duration>,
    failures: u64,
    last_error: Option<(String, Duration)>,
    spawned: u64,
    /// Whether the current step was woken.
    pub(super) is_woken: bool,
    pub(super) panic: Option<String>,
    /// For tests: due work is overdue at once.
    pub(super) is_impatient: bool,
}

#[derive(Default)]
struct Part {
    /// While it runs: what it works on, and when it last made progress.
    running: Option<(String, Duration)>,
    /// By subject.
    failing: BTreeMap<String, Failure>,
    /// The job's current step has asked for it.
    is_wanted: bool,
    /// A step has asked for it while it still ran.
    was_skipped: bool,
    /// A woken step has.
    has_missed_wake: bool,
    /// After a failure, only a woken step runs it before this time.
    rests_until: Duration,
}

struct Failure {
    error: String,
    first_at: Duration,
    /// Up to the last attempt only: the next one may succeed.
    lasted: Duration,
    /// It happened in the part's current run.
    is_current: bool,
}

impl Progress {
    /// Returns false if the part still runs, or rests.
    pub(super) fn begin(&mut self, name: &str, now: Duration) -> bool {
        let part = self.parts.entry(name.to_owned()).or_default();
        part.is_wanted = true;
        part.was_skipped = part.running.is_some();
        part.has_missed_wake |= part.was_skipped && self.is_woken;
        if now < part.rests_until && !part.failing.is_empty() && !self.is_woken {
            return false;
        }
        part.running.get_or_insert_with(|| (name.to_owned(), now));
        !part.was_skipped
    }

    pub(super) fn advance(&mut self, part: &str, next: Option<String>, now: Duration) {
        if let Some((subject, at)) = self.parts.get_mut(part).and_then(|it| it.running.as_mut()) {
            *at = now;
            if let Some(next) = next {
                *subject = next;
            }
        }
    }

    /// Returns whether the subject is newly remembered as failing.
    pub(super) fn fail(
        &mut self,
        part: &str,
        subject: String,
        error: String,
        age: Duration,
        now: Duration,
    ) -> bool {
        self.failures += 1;
        self.last_error = Some((format!("{subject}: {error}"), now));
        let Some(Part { failing, .. }) = self.parts.get_mut(part) else { return false };
        let known_since = failing.get(&subject).map(|it| it.first_at);
        if known_since.is_none() && failing.len() == FAILURES_MAX {
            return false;
        }
        let first_at = known_since.unwrap_or(now);
        let lasted = now.saturating_sub(first_at).max(age);
        failing.insert(subject, Failure { error, first_at, lasted, is_current: true });
        known_since.is_none()
    }

    pub(super) fn end(&mut self, name: &str, now: Duration) {
        if let Some(part) = self.parts.get_mut(name) {
            part.running = None;
            part.failing.retain(|_, failure| std::mem::take(&mut failure.is_current));
        }
        if name == MAIN_PART {
            // The work of the others is gone, as when a shard has left the node.
            self.parts.retain(|_, it| std::mem::take(&mut it.is_wanted) || it.running.is_some());
        }
        let is_held_up = self.parts.values().any(|it| it.was_skipped && it.running.is_some());
        if !self.is_failing() && !is_held_up {
            self.succeeded_at = Some(now);
        }
    }

    pub(super) fn name_part(&mut self) -> String {
        self.spawned += 1;
        format!("part {}", self.spawned)
    }

    pub(super) fn runs(&self, part: &str) -> bool {
        self.parts.get(part).is_some_and(|it| it.running.is_some())
    }

    /// Has a part that has ended rest if it has failed. Returns whether it has missed a woken step.
    pub(super) fn rest(&mut self, part: &str, until: Duration) -> bool {
        let Some(part) = self.parts.get_mut(part) else { return false };
        part.rests_until = until;
        std::mem::take(&mut part.has_missed_wake)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.parts.values().any(|it| it.running.is_some())
    }

    pub(super) fn is_failing(&self) -> bool {
        self.parts.values().any(|it| !it.failing.is_empty())
    }

    pub(super) fn report(&self, job: &Job, now: Duration) -> JobReport {
        let name = job.name;
        let running = self.parts.values().filter_map(|it| it.running.as_ref());
        let stalled = running.map(|(subject, at)| (now.saturating_sub(*at), subject)).max();
        let failing = self.parts.values().flat_map(|it| &it.failing);
        let failing = failing.map(|(subject, it)| (it.lasted, subject, &it.error)).max();
        let overdue = |age: Duration, why: String| {
            let what = format!("the job {name} is overdue by {} s: {why}", age.as_secs());
            Some(Fault::new(FaultCode::JobOverdue, name, what).aged(age))
        };
        let fault = match (&self.panic, failing, stalled) {
            (Some(panic), ..) => Some(Fault::new(
                FaultCode::JobPanicked,
                name,
                format!("the job {name} ended: {panic}"),
            )),
            (_, Some((age, subject, error)), _) if age >= OVERDUE_AFTER || self.is_impatient => {
                overdue(age, format!("{subject}: {error}"))
            }
            (.., Some((age, subject))) if age >= job.stall_max || self.is_impatient => {
                overdue(age, format!("no progress on {subject}"))
            }
            _ => None,
        };
        JobReport {
            name,
            since_success: self.succeeded_at.map(|at| now.saturating_sub(at)),
            due_for: failing.map(|it| it.0).max(stalled.map(|it| it.0)).unwrap_or_default(),
            failures: self.failures,
            last_error: self.last_error.clone().map(|(error, at)| (error, now.saturating_sub(at))),
            fault,
        }
    }
}
