//! The probes. `/health`: whether the node does its work, for supervisors. `/ready`: whether it accepts clients, for load
//! balancers; other nodes do not count, or the loss of one would take all out of service. `/caught-up`: whether its
//! replicas have also caught up since it started, for rolling restarts.

use std::sync::atomic::Ordering;

use axum::Json;
use axum::body::Bytes;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;

use crate::Backend;
use crate::api::Error;
use crate::api::health::{Problem, Severity, Status, status};
use crate::faults::redact;
use crate::phase::Unready;
use crate::routes::{JSON, Routes, error_response};

operations! {
    /// Say whether the node does its work
    PROBE_HEALTH: "GET /health", [].note("no login either"),
        health(()) -> Health as JSON;
    /// Say whether the node accepts clients
    pub PROBE_READY: "GET /ready", [].note("no login either"),
        ready(()) -> Ready as JSON;
    /// Say whether the node's replicas have caught up
    PROBE_CAUGHT_UP: "GET /caught-up", [].note("no login either"),
        caught_up(()) -> Ready as JSON;
}

/// Whether a node accepts clients, and what it waits for.
#[derive(Serialize)]
pub struct Ready {
    ready: bool,
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
}

const RUNNING: Ready = Ready { ready: true, status: "running", waits_for: None };

fn ready(backend: &Backend, _: &Request<Bytes>) -> Result<Response, Error> {
    if backend.catalog.creation_hold.is_pending() {
        return Ok(not_ready("starting", None));
    }
    Ok(Json(RUNNING).into_response())
}

fn not_ready(status: &'static str, waits_for: Option<String>) -> Response {
    let body = Json(Ready { ready: false, status, waits_for });
    (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
}

#[derive(Default, Serialize)]
struct Health {
    status: &'static str,
    faults: Vec<String>,
    /// They do not change the status: no restart and no other node would help.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The faults and warnings again, for programs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
}

impl Unready {
    /// The response to any request. `/health` is 200, because a restart would only begin the wait again.
    pub(crate) fn response(self, path: &str) -> Response {
        let (status, waits_for) = match self.clone() {
            Unready::Starting { waits_for } => ("starting", Some(waits_for)),
            Unready::Stopping => ("stopping", None),
        };
        match (path, waits_for) {
            ("/health", waits_for) => {
                Json(Health { status, waits_for, ..Health::default() }).into_response()
            }
            ("/ready", _) => not_ready(status, None),
            ("/caught-up", waits_for) => not_ready(status, waits_for),
            _ => error_response(StatusCode::SERVICE_UNAVAILABLE, &self.to_string()),
        }
    }
}

/// Once it has succeeded, it does so until the node stops. Replicas are out of sync for a moment whenever their leader
/// changes, and the loss of one node must not make the others unready.
fn caught_up(backend: &Backend, _: &Request<Bytes>) -> Result<Response, Error> {
    if backend.catalog.creation_hold.is_pending() {
        return Ok(not_ready("starting", Some("apply.file to be applied".to_owned())));
    }
    if !backend.has_caught_up.load(Ordering::Relaxed) {
        let waits_for =
            backend.member.as_ref().and_then(|it| it.cluster().health.catch_up_waits_for());
        if waits_for.is_some() {
            return Ok(not_ready("catching_up", waits_for));
        }
        backend.has_caught_up.store(true, Ordering::Relaxed);
    }
    Ok(Json(RUNNING).into_response())
}

fn health(backend: &Backend, _: &Request<Bytes>) -> Result<Response, Error> {
    let mut faults = backend.faults();
    // The probes need no login, so they name no topic where the API needs one.
    if backend.requires_login {
        faults.iter_mut().for_each(|(fault, _)| redact(fault));
        faults.dedup_by_key(|(fault, _)| (fault.code, fault.what.clone()));
    }
    let problem = |(fault, since_ms)| Problem::of(backend.node_id(), fault, Some(since_ms));
    let problems = Vec::from_iter(faults.into_iter().map(problem));
    let (code, status) = verdict(&problems);
    let [faults, warnings] = [false, true].map(|are_warnings| {
        let chosen =
            problems.iter().filter(|it| (it.severity == Severity::Warning) == are_warnings);
        chosen.map(|it| it.message.clone()).collect()
    });
    Ok((code, Json(Health { status, faults, warnings, problems, waits_for: None })).into_response())
}

/// A supervisor restarts a node that fails, so a fault that a restart would not mend only degrades it.
fn verdict(problems: &[Problem]) -> (StatusCode, &'static str) {
    match status(problems) {
        Status::Ok => (StatusCode::OK, "ok"),
        Status::Degraded | Status::Unreachable => (StatusCode::OK, "degraded"),
        Status::Failing => (StatusCode::SERVICE_UNAVAILABLE, "failing"),
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::{Fault, FaultCode};

    use super::*;

    #[test]
    fn only_these_faults_make_a_supervisor_restart_the_node() {
        let of = |code| verdict(&[Problem::of(1, Fault::new(code, "", String::new()), None)]);
        assert_eq!(of(FaultCode::DiskFilling), (StatusCode::OK, "ok"));
        assert_eq!(of(FaultCode::JobOverdue), (StatusCode::OK, "degraded"));
        let failing = FaultCode::ALL.iter().filter(|it| of(**it).0 != StatusCode::OK);
        let failing = Vec::from_iter(failing.map(|it| it.name()));
        assert_eq!(failing, ["job_panicked", "storage_stopped", "bucket_refusing"]);
    }
}
