//! `thetis jobs`: whether the background work of all nodes makes progress.

use clap::Args;
use thetis_admin::api::jobs::{Job, Jobs, SHOW_JOBS};
use thetis_admin::api::{NoParams, Unanswered};

use crate::admin::AdminArgs;
use crate::exit::{Exit, Failure};
use crate::output;

/// Arguments of `thetis jobs`.
#[derive(Args, Debug)]
#[command(after_help = "The exit code is 1 if a job is overdue, or a node does not respond.")]
pub(crate) struct JobsArgs {
    /// Print lines of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs it.
pub(crate) fn run(args: &JobsArgs) -> Result<Exit, Failure> {
    let Jobs { jobs, unanswered } = args.admin.node()?.call(SHOW_JOBS, &NoParams {})?;
    let table = table! { for it in &jobs;
        "JOB" => it.name,
        "NODE" => it.node,
        "STATE" => if it.fault.is_some() { "OVERDUE" } else { "ok" },
        "DUE FOR" => (it.due_for_ms >= 1_000).then(|| output::duration(it.due_for_ms)),
        "LAST SUCCESS" => it.last_success_ms.map(output::time),
        "LAST ERROR" => it.fault.clone().or_else(|| last_error(it)),
    };
    output::list(args.json, &jobs, &table)?;
    for Unanswered { node, why } in &unanswered {
        output::note(&format!("thetis: the jobs of node {node} are missing: {why}"));
    }
    let is_well = unanswered.is_empty() && jobs.iter().all(|it| it.fault.is_none());
    Ok(if is_well { Exit::Done } else { Exit::Failed })
}

fn last_error(job: &Job) -> Option<String> {
    Some(format!("{}: {}", output::time(job.last_error_ms?), job.last_error.as_ref()?))
}
