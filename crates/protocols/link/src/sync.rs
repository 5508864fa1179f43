//! The thread that copies all but the records, part by part. One node does that for the cluster; only subscriptions are each
//! leader's own.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::jobs::{self, Next};

use crate::acls;
use crate::fault::Fault;
use crate::groups;
use crate::link::Run;
use crate::rescue;
use crate::site;
use crate::source::Source;
use crate::topics::Survey;

/// The least time between two copies of a part.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// That time as a multiple of how long the copy took, so that a large source is not kept busy.
const INTERVAL_FACTOR: u32 = 10;
const INTERVAL_MAX: Duration = Duration::from_secs(300);

type Step = fn(&Run, &mut Source) -> Result<Vec<String>, Fault>;

/// The parts that are copied for the cluster, by the names that operators see. Each returns what it does not copy.
const PARTS: [(&str, Step); 4] = [
    ("topics", copy_topics),
    ("schemas", copy_schemas),
    ("ACLs", copy_acls),
    (GROUPS, copy_groups),
];
const GROUPS: &str = "the offsets of groups";
const SUBSCRIPTIONS: &str = "subscriptions";

pub(crate) fn step(run: Arc<Run>) -> impl FnMut() -> Next {
    let mut source = run.remote.source();
    let mut due = [Duration::ZERO; PARTS.len() + 2];
    move || {
        let (here, link) = (run.here(), &run.remote.definition);
        let (copies, coordinates) = (!link.is_paused && !link.is_finished, here.is_coordinator());
        let own: [(bool, (&str, Step)); 2] =
            [(copies, (SUBSCRIPTIONS, copy_subscriptions)), (coordinates, ("", watch_switched))];
        let parts = PARTS.map(|part| (copies && coordinates, part)).into_iter().chain(own);
        for ((is_ours, part), due) in parts.zip(&mut due) {
            let began = here.now();
            if *due > began || run.is_stopped() {
                continue;
            }
            jobs::work_on(format_args!("the link {}", run.link.name));
            let is_done = match is_ours {
                true => copy(&run, &mut source, part).is_ok(),
                false => forget(&run, part.0),
            };
            // A failure has mostly waited.
            let took = if is_done { here.now().saturating_sub(began) } else { Duration::ZERO };
            *due = here.now() + (INTERVAL_FACTOR * took).clamp(INTERVAL_MIN, INTERVAL_MAX);
        }
        Next::After(due.iter().copied().min().unwrap_or_default().saturating_sub(here.now()))
    }
}

/// Copies the parts of the cluster now. Goes on after a failure, and returns the first.
pub(crate) fn copy_now(run: &Run, source: &mut Source) -> Result<(), Fault> {
    let outcomes = PARTS.map(|part| {
        copy(run, source, part)
            .map_err(|fault| format!("{} cannot be copied: {fault}", part.0).into())
    });
    outcomes.into_iter().collect()
}

fn copy(run: &Run, source: &mut Source, (name, step): (&'static str, Step)) -> Result<(), Fault> {
    let notes = step(run, source);
    let outcome = notes.map(|notes| drop(run.link.findings.lock().notes.insert(name, notes)));
    if !run.is_stopped() {
        run.link.note(name, &outcome);
    }
    outcome
}

/// Another node, or none, copies a part now.
fn forget(run: &Run, name: &str) -> bool {
    let mut findings = run.link.findings.lock();
    findings.faults.remove(name);
    if !run.here().is_coordinator() {
        findings.notes.remove(name);
    }
    true
}

fn copy_topics(run: &Run, source: &mut Source) -> Result<Vec<String>, Fault> {
    let mut survey = Survey::of(run.here(), &run.remote, source)?;
    // The link may have been paused or deleted while the source was asked.
    if !run.is_stopped() {
        survey.apply(run.here(), &run.link.name);
    }
    match survey.problems.sentences() {
        problems if problems.is_empty() => Ok(survey.notes.sentences()),
        problems => Err(problems.join("; ").into()),
    }
}

fn copy_schemas(run: &Run, source: &mut Source) -> Result<Vec<String>, Fault> {
    site::copy_all_schemas(&run.link, source)?;
    run.remote.schemas.as_ref().map_or(Ok(Vec::new()), |it| it.copy_all(run.here()))
}

fn copy_acls(run: &Run, source: &mut Source) -> Result<Vec<String>, Fault> {
    let copies = run.remote.definition.copies_acls;
    let mut notes = if copies { acls::copy(run.here(), &run.remote, source)? } else { Vec::new() };
    notes.extend(acls::note_quotas(source));
    Ok(notes)
}

fn copy_groups(run: &Run, source: &mut Source) -> Result<Vec<String>, Fault> {
    let began = run.here().now();
    groups::copy(&run.link, source, None)?;
    run.link.findings.lock().groups_at = Some(began);
    Ok(Vec::new())
}

fn copy_subscriptions(run: &Run, source: &mut Source) -> Result<Vec<String>, Fault> {
    site::copy_subscriptions(&run.link, source, false).map(|()| Vec::new())
}

/// A source that is gone is no fault here: that may be why its topics were switched.
fn watch_switched(run: &Run, source: &mut Source) -> Result<Vec<String>, Fault> {
    let _ = rescue::find(run, source, false);
    Ok(Vec::new())
}
