//! The jobs that copy all but the records, part by part. One node does that for the cluster; only subscriptions are each
//! leader's own.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::jobs::{self, Next};

use crate::baseline::Overtaken;
use crate::fault::Fault;
use crate::identity;
use crate::link::Run;
use crate::remarks::Outcome;
use crate::rescue;
use crate::source::Source;
use crate::state::{Purpose, Round, acls, groups, holds, site, subscriptions, topics};

/// The least time between two copies of a part.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// That time as a multiple of how long the copy took, so that a large source is not kept busy.
const INTERVAL_FACTOR: u32 = 10;
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Times that a part is begun while other nodes overtake it.
const ATTEMPTS_MAX: usize = 5;

/// When a part is copied next.
#[derive(Clone, Copy, Default)]
struct Schedule {
    due: Duration,
    /// How long its last copies took. The shortest counts, because a stall of the source says nothing of its size.
    took: [Duration; 3],
}

impl Schedule {
    fn note(&mut self, now: Duration, took: Duration) {
        self.took = [took, self.took[0], self.took[1]];
        let usual = self.took.into_iter().min().unwrap_or_default();
        self.due = now + (INTERVAL_FACTOR * usual).clamp(INTERVAL_MIN, INTERVAL_MAX);
    }
}

/// With the name that operators see.
pub(crate) type Part = (&'static str, fn(&Round<'_>, &mut Source) -> Result<Outcome, Fault>);

pub(crate) const ACLS: Part = ("ACLs", acls::copy);
pub(crate) const TOPICS: Part = ("topics", topics::copy);
pub(crate) const SCHEMAS: Part = ("schemas", copy_schemas);
pub(crate) const GROUPS: Part = ("the offsets of groups", groups::copy);
pub(crate) const SUBSCRIPTIONS: Part = ("subscriptions", subscriptions::copy);
const HOLDS: Part = ("its position to the source", holds::renew);

/// What one node copies for the cluster.
pub(crate) const OF_CLUSTER: &[Part] = &[ACLS, TOPICS, HOLDS, SCHEMAS, GROUPS];
/// Schemas have a job of their own, because a registry can take minutes.
pub(crate) const QUICK: &[Part] = &[ACLS, TOPICS, HOLDS, GROUPS, SUBSCRIPTIONS];

pub(crate) fn step(run: Arc<Run>, parts: &'static [Part]) -> impl FnMut() -> Next {
    let (mut source, mut schedules) = (run.remote.source(), vec![Schedule::default(); parts.len()]);
    move || {
        let (here, link) = (run.here(), &run.remote.definition);
        for (part, schedule) in parts.iter().zip(&mut schedules) {
            let began = here.now();
            if schedule.due > began || run.is_stopped() {
                continue;
            }
            jobs::work_on(format_args!("the link {}", run.link.name));
            let is_ours = here.is_coordinator() || part.0 == SUBSCRIPTIONS.0;
            let is_done = match is_ours && !link.is_paused && !link.is_finished {
                true => copy(&Round::of(&run, Purpose::Background), &mut source, *part).is_ok(),
                false => forget(&run, part.0, is_ours),
            };
            // A source that is gone is no fault here: that may be why its topics were switched.
            if is_ours && part.0 == TOPICS.0 {
                let _ = rescue::find(&run, &mut source, false)
                    .and_then(|_| rescue::follow_acls(&run, &mut source));
            }
            // A failure has mostly waited.
            let took = if is_done { here.now().saturating_sub(began) } else { Duration::ZERO };
            schedule.note(here.now(), took);
        }
        let due = schedules.iter().map(|it| it.due).min().unwrap_or_default();
        Next::After(due.saturating_sub(here.now()))
    }
}

/// Copies these parts now. Goes on after a failure, and returns the first.
pub(crate) fn copy_now(
    round: &Round<'_>,
    source: &mut Source,
    parts: &[Part],
) -> Result<Outcome, Fault> {
    let (mut all, mut failure) = (Outcome::default(), None);
    for part in parts {
        match copy(round, source, *part) {
            Ok(outcome) => all.add(outcome),
            Err(fault) => {
                failure = failure.or(Some(format!("{} cannot be copied: {fault}", part.0)))
            }
        }
    }
    failure.map_or(Ok(all), |why| Err(why.into()))
}

fn copy(round: &Round<'_>, source: &mut Source, (name, step): Part) -> Result<Outcome, Fault> {
    let began = round.here().now();
    let mut outcome = identity::check(round.remote, source).and_then(|()| step(round, source));
    for _ in 1..ATTEMPTS_MAX {
        if outcome.as_ref().is_err_and(|it| it.is::<Overtaken>()) {
            outcome = step(round, source);
        }
    }
    if outcome.is_err() {
        source.client.prefer_another();
    }
    if round.writes() && round.only.is_none() && round.is_current() {
        round.link.note(name, outcome.as_ref().err());
        let notes = outcome.as_ref().map(|it| (name, it.clone().sentences()));
        let mut findings = round.link.findings.lock();
        findings.notes.extend(notes);
        findings.copied_at.extend(outcome.is_ok().then_some((name, began)));
    }
    outcome
}

/// Another node, or none, copies a part now.
fn forget(run: &Run, name: &str, is_ours: bool) -> bool {
    let mut findings = run.link.findings.lock();
    findings.faults.remove(name);
    if !is_ours {
        findings.notes.remove(name);
    }
    true
}

fn copy_schemas(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    let mut outcome = site::copy_all_schemas(round, source)?;
    if let Some(schemas) = &round.remote.schemas {
        outcome.add(schemas.copy_all(round.writes())?);
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_copies_that_keep_taking_long_become_rarer() {
        let mut schedule = Schedule::default();
        let pauses = [10, 10, 1, 1].map(|took| {
            schedule.note(Duration::ZERO, Duration::from_secs(took));
            schedule.due.as_secs()
        });
        assert_eq!(pauses, [2, 2, 10, 10]);
    }
}
