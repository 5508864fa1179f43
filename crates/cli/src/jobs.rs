//! `thetis jobs`: whether the background work of all nodes makes progress.

use std::path::Path;

use clap::Args;
use thetis_admin::api::Unanswered;
use thetis_admin::api::jobs::{Job, Jobs};

use crate::admin::AdminArgs;
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};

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
pub(crate) fn run(config: Option<&Path>, args: &JobsArgs) -> Result<Exit, Failure> {
    let Jobs { jobs, unanswered } = args.admin.node(config)?.api_get("/jobs", &[])?;
    if args.json {
        output::json(&jobs)?;
    } else {
        let mut table =
            Table::new(&["JOB", "NODE", "STATE", "DUE FOR", "LAST SUCCESS", "LAST ERROR"]);
        jobs.iter().for_each(|job| table.row(cells(job)));
        output::text(&table.text())?;
    }
    for Unanswered { node, why } in &unanswered {
        output::note(&format!("thetis: the jobs of node {node} are missing: {why}"));
    }
    let is_well = unanswered.is_empty() && jobs.iter().all(|it| it.fault.is_none());
    Ok(if is_well { Exit::Done } else { Exit::Failed })
}

fn cells(job: &Job) -> [String; 6] {
    let error = job.last_error_ms.zip(job.last_error.as_ref());
    let error = error.map(|(ms, error)| format!("{}: {error}", output::time(ms)));
    [
        Some(job.name.clone()),
        Some(job.node.to_string()),
        Some(if job.fault.is_some() { "OVERDUE" } else { "ok" }.to_owned()),
        (job.due_for_ms >= 1_000).then(|| output::duration(job.due_for_ms)),
        job.last_success_ms.map(output::time),
        job.fault.clone().or(error),
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}
