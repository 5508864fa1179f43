//! The health of all nodes together.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::{ColdSort, Fault, FaultCode};

use super::{Call, Error, NoParams, Request, Routes, Unanswered};
use crate::Backend;

const PROBLEMS: Call<(), Vec<Problem>> = Call::new("health", problems);

operations! {
    /// Show the health of all nodes
    pub SHOW_HEALTH: "GET /api/v1/health", [Describe on Cluster],
        health(NoParams) -> Health, calls [PROBLEMS];
}

/// The health of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// That of the worst node, where an unreachable one counts as degraded.
    pub status: Status,
    /// What is wrong, the worst first. What several nodes report is listed once.
    pub problems: Vec<Problem>,
    /// All nodes.
    pub nodes: Vec<NodeHealth>,
}

/// How well a node or the cluster works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// It has no faults.
    Ok,
    /// Something that it depends on is unavailable.
    Degraded,
    /// It needs a restart or a repair.
    Failing,
    /// The node does not respond.
    Unreachable,
}

/// How bad a problem is.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// A node needs a restart or a repair.
    Failing,
    /// Something is unavailable, and the rest works.
    Degraded,
    /// It works, but is unsafe or will fail soon.
    Warning,
}

/// Something that is wrong.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The first node that reports it, or the node that does not respond.
    pub node: u32,
    /// How bad it is.
    pub severity: Severity,
    /// What it is, with the remedy where there is one.
    pub message: String,
    /// Its kind, which programs may rely on. Null from a node before 0.5.0, as are the following fields.
    pub code: Option<String>,
    /// What it concerns, such as a job, a shard or a file.
    pub subject: Option<String>,
    /// When it began, in milliseconds since 1970; null for a node that does not respond.
    pub since_ms: Option<i64>,
    /// What to do first.
    pub remedy: Option<String>,
}

impl Problem {
    pub(crate) fn of(node: u32, fault: Fault, since_ms: Option<i64>) -> Problem {
        let severity = match fault.code.severity() {
            thetis_types::Severity::Stopped | thetis_types::Severity::Lasting => Severity::Failing,
            thetis_types::Severity::Transient => Severity::Degraded,
            thetis_types::Severity::Warning => Severity::Warning,
        };
        Problem {
            node,
            severity,
            message: fault.what,
            code: Some(fault.code.name().to_owned()),
            subject: Some(fault.subject),
            since_ms,
            remedy: Some(fault.code.remedy().to_owned()),
        }
    }
}

/// The health of one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeHealth {
    /// Its number.
    pub node: u32,
    /// How well it works.
    pub status: Status,
}

fn problems(backend: &Backend, (): ()) -> Result<Vec<Problem>, Error> {
    let node = backend.node_id();
    Ok(backend.faults().into_iter().map(|(fault, ms)| Problem::of(node, fault, Some(ms))).collect())
}

pub(crate) fn status(problems: &[Problem]) -> Status {
    match problems.iter().map(|it| it.severity).min() {
        Some(Severity::Failing) => Status::Failing,
        Some(Severity::Degraded) => Status::Degraded,
        Some(Severity::Warning) | None => Status::Ok,
    }
}

fn health(request: &Request, _: NoParams) -> Result<Health, Error> {
    let replies = PROBLEMS.on_all(&request.backend, &());
    let mut nodes = Vec::new();
    let mut problems = Vec::new();
    for Unanswered { node, why } in replies.unanswered {
        nodes.push(NodeHealth { node, status: Status::Unreachable });
        let fault = Fault::new(FaultCode::NodeUnavailable, format_args!("node {node}"), why);
        problems.push(Problem::of(node, fault, None));
    }
    for (node, mut own) in replies.answered {
        nodes.push(NodeHealth { node, status: status(&own) });
        own.retain(|new| problems.iter().all(|known| known.message != new.message));
        problems.extend(own);
    }
    nodes.cold_sort_by_key(|it| it.node);
    problems.cold_sort_by_key(|it| it.severity);
    Ok(Health { status: status(&problems), problems, nodes })
}
