//! The background jobs of all nodes.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::ColdSort;

use super::{Call, Error, NoParams, Request, Routes, Unanswered};
use crate::Backend;
use crate::traffic::milliseconds;

const HERE: Call<(), Vec<Job>> = Call::new("jobs", here);

operations! {
    /// Show the background jobs of all nodes
    pub SHOW_JOBS: "GET /api/v1/jobs", [Describe on Cluster],
        list(NoParams) -> Jobs, calls [HERE];
}

/// The background jobs of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Jobs {
    /// The overdue ones first, then by name and node.
    pub jobs: Vec<Job>,
    /// The nodes whose jobs are missing.
    pub unanswered: Vec<Unanswered>,
}

/// A background job on one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// Its name.
    pub name: String,
    /// The node.
    pub node: u32,
    /// Why it is overdue; null if it is not.
    pub fault: Option<String>,
    /// How long its oldest due work has failed or made no progress.
    pub due_for_ms: u64,
    /// When it last succeeded, in milliseconds since 1970; null if it has not since the node started.
    pub last_success_ms: Option<i64>,
    /// Its last error, which may be over.
    pub last_error: Option<String>,
    /// When that happened, in milliseconds since 1970.
    pub last_error_ms: Option<i64>,
}

fn here(backend: &Backend, (): ()) -> Result<Vec<Job>, Error> {
    let time = |ago: Duration| backend.now_ms().saturating_sub_unsigned(milliseconds(ago));
    let jobs = backend.jobs().into_iter().map(|it| Job {
        name: it.name.to_owned(),
        node: backend.node_id(),
        fault: it.fault.map(|fault| fault.what),
        due_for_ms: milliseconds(it.due_for),
        last_success_ms: it.since_success.map(time),
        last_error_ms: it.last_error.as_ref().map(|(_, ago)| time(*ago)),
        last_error: it.last_error.map(|(error, _)| error),
    });
    Ok(jobs.collect())
}

fn list(request: &Request, _: NoParams) -> Result<Jobs, Error> {
    let replies = HERE.on_all(&request.backend, &());
    let mut jobs = Vec::from_iter(replies.answered.into_iter().flat_map(|(_, jobs)| jobs));
    jobs.cold_sort_by_key(|it| (it.fault.is_none(), it.name.clone(), it.node));
    Ok(Jobs { jobs, unanswered: replies.unanswered })
}
