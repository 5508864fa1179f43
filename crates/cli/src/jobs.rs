//! `thetis jobs`: whether the background work of all nodes makes progress.

use thetis_admin::api::jobs::{Job, Jobs, SHOW_JOBS};
use thetis_admin::api::{NoParams, Unanswered};

use crate::exit::{Exit, Failure};
use crate::output;
use crate::request::AdminRequest;

/// Runs it.
pub(crate) fn run(request: &AdminRequest) -> Result<Exit, Failure> {
    let Jobs { jobs, unanswered } = request.node()?.call(SHOW_JOBS, &NoParams {})?;
    let table = table! { for it in &jobs;
        "JOB" => it.name,
        "NODE" => it.node,
        "STATE" => if it.fault.is_some() { "OVERDUE" } else { "ok" },
        "DUE FOR" => (it.due_for_ms >= 1_000).then(|| output::duration(it.due_for_ms)),
        "LAST SUCCESS" => it.last_success_ms.map(output::time),
        "LAST ERROR" => it.fault.clone().or_else(|| last_error(it)),
    };
    output::list(request.json, &jobs, &table)?;
    for Unanswered { node, why } in &unanswered {
        output::note(&format!("thetis: the jobs of node {node} are missing: {why}"));
    }
    let is_well = unanswered.is_empty() && jobs.iter().all(|it| it.fault.is_none());
    Ok(if is_well { Exit::Done } else { Exit::Failed })
}

fn last_error(job: &Job) -> Option<String> {
    Some(format!("{}: {}", output::time(job.last_error_ms?), job.last_error.as_ref()?))
}
