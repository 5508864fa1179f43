//! Topics, users, ACLs, quotas, tenants and namespaces as one document (docs/operations/apply.md).
//!
//! The node compares the document with the cluster's metadata, never with a listing that could be partial. Each subject
//! adds its steps to one `Plan`. A dry run returns the plan; a real run executes the same plan, unless it has a problem.

mod access;
mod defaults;
mod file;
mod plan;
mod policies;
mod spaces;
mod topics;
mod turn;
mod types;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Attempt, Operation};

use super::{Error, NoParams, Request, Routes};
use crate::Backend;
pub use file::{FileOutcome, OfflineSpaces};
use plan::{Plan, Problems};
use turn::{ApplyTurn, in_turn};
pub use types::*;

/// Bytes of a state as JSON.
pub const STATE_BYTES_MAX: usize = 16 << 20;

operations! {
    /// Export topics, users, ACLs, quotas and namespaces
    pub EXPORT_STATE: "GET /api/v1/state", [Describe on Cluster, DescribeConfigs on Topic]
        .note("on every topic, and DescribeConfigs on the cluster"),
        export(NoParams) -> StateExport;
    /// Make the cluster match such a state
    pub APPLY_STATE: "POST /api/v1/state", [DescribeConfigs on Topic].changes()
        .note("each entry needs the rights to read it, and to change it if it differs"),
        post(NoParams, ApplyState) -> StateApplied;
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct ApplyState {
    pub state: State,
    /// What to delete if the state does not list it.
    #[serde(default)]
    #[schemars(length(max = 16))]
    pub prune: Vec<Pruned>,
    /// Only say what would change.
    #[serde(default)]
    pub dry_run: bool,
}

fn check_cluster(attempt: Attempt<'_>, operation: Operation) -> Result<(), Error> {
    Ok(attempt.require_on_cluster(operation)?)
}

fn export(request: &Request, _: NoParams) -> Result<StateExport, Error> {
    check_cluster(request.attempt(), Operation::DescribeConfigs)?;
    let mut export = StateExport::default();
    spaces::export(&request.backend, &mut export)?;
    topics::export(&request.backend, request.attempt(), &mut export)?;
    policies::export(&request.backend, &mut export)?;
    defaults::export(&request.backend, &mut export)?;
    access::export(&request.backend, &mut export)?;
    Ok(export)
}

fn post(request: &Request, _: NoParams, asked: ApplyState) -> Result<StateApplied, Error> {
    request.skip_audit();
    let ApplyState { state, prune, dry_run } = asked;
    if !prune.is_empty() && state == State::default() {
        return Err(Error::invalid(
            "the state is empty, so pruning would delete everything; list what is to stay",
        ));
    }
    let run = |turn: Option<&ApplyTurn<'_>>| {
        apply(&request.backend, request.attempt(), &state, &prune, turn)
    };
    match dry_run {
        true => run(None),
        false => in_turn(&*request.backend.catalog.environment().meta, |turn| run(Some(turn))),
    }
}

/// Without a turn, it is a dry run.
fn apply(
    backend: &Backend,
    attempt: Attempt<'_>,
    state: &State,
    prune: &[Pruned],
    turn: Option<&ApplyTurn<'_>>,
) -> Result<StateApplied, Error> {
    let problems = state.problems();
    if !problems.is_empty() {
        return Ok(StateApplied { problems, ..StateApplied::default() });
    }
    let mut plan = Plan::new(backend, attempt, prune);
    let used = topics::plan(&mut plan, state)?;
    spaces::plan(&mut plan, state, used)?;
    policies::plan(&mut plan, state)?;
    defaults::plan(&mut plan, state)?;
    access::plan(&mut plan, state)?;
    Ok(plan.finish(turn))
}

impl State {
    /// What is wrong with it on any cluster.
    #[must_use]
    pub fn problems(&self) -> Vec<StateProblem> {
        let mut problems = Problems::default();
        spaces::check(self, &mut problems);
        topics::check(self, &mut problems);
        defaults::check(self, &mut problems);
        access::check(self, &mut problems);
        problems.0
    }
}
