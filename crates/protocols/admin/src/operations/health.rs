//! The probes. `/health`: whether the node does its work, for supervisors. `/ready`: whether it accepts clients, for load
//! balancers; other nodes do not count, or the loss of one would take all out of service. `/caught-up`: whether its
//! replicas have also caught up since it started, for rolling restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use serde::Serialize;
use thetis_types::Fault;

use crate::Backend;
use crate::phase::Unready;
use crate::routes::{Routes, blocking, error_response};

pub(super) fn routes(routes: Routes) -> Routes {
    let has_caught_up = Arc::new(AtomicBool::new(false));
    let probe = move |State(backend): State<Arc<Backend>>| caught_up(backend, has_caught_up);
    routes
        .custom("/health", get(health))
        .custom("/ready", get(|| async { Json(RUNNING) }))
        .custom("/caught-up", get(probe))
}

#[derive(Serialize)]
struct Ready {
    ready: bool,
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
}

const RUNNING: Ready = Ready { ready: true, status: "running", waits_for: None };

fn not_ready(status: &'static str, waits_for: Option<String>) -> Response {
    let body = Json(Ready { ready: false, status, waits_for });
    (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
}

#[derive(Serialize)]
struct Health {
    status: &'static str,
    faults: Vec<String>,
    /// They do not change the status: no restart and no other node would help.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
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
                Json(Health { status, faults: Vec::new(), warnings: Vec::new(), waits_for })
                    .into_response()
            }
            ("/ready", _) => not_ready(status, None),
            ("/caught-up", waits_for) => not_ready(status, waits_for),
            _ => error_response(StatusCode::SERVICE_UNAVAILABLE, &self.to_string()),
        }
    }
}

/// Once it has succeeded, it does so until the node stops. Replicas are out of sync for a moment whenever their leader
/// changes, and the loss of one node must not make the others unready.
async fn caught_up(backend: Arc<Backend>, has_caught_up: Arc<AtomicBool>) -> Response {
    if has_caught_up.load(Ordering::Relaxed) {
        return Json(RUNNING).into_response();
    }
    blocking(move || {
        let waits_for = backend.member.as_ref().and_then(|it| it.cluster().catch_up_waits_for());
        if waits_for.is_some() {
            return not_ready("catching_up", waits_for);
        }
        has_caught_up.store(true, Ordering::Relaxed);
        Json(RUNNING).into_response()
    })
    .await
}

async fn health(State(backend): State<Arc<Backend>>) -> Response {
    blocking(move || {
        let faults = backend.faults();
        let (status, word) = verdict(&faults);
        let faults = faults.into_iter().map(|fault| fault.what).collect();
        let warnings = backend.member.as_ref().map(|it| it.warnings()).unwrap_or_default();
        (status, Json(Health { status: word, faults, warnings, waits_for: None })).into_response()
    })
    .await
}

/// A supervisor restarts a node that fails, so a fault that a restart would not mend only degrades it.
fn verdict(faults: &[Fault]) -> (StatusCode, &'static str) {
    match faults.iter().all(Fault::is_transient) {
        true if faults.is_empty() => (StatusCode::OK, "ok"),
        true => (StatusCode::OK, "degraded"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "failing"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_that_is_not_transient_is_a_failure() {
        let transient = || Fault::transient(String::new());
        assert_eq!(verdict(&[]), (StatusCode::OK, "ok"));
        assert_eq!(verdict(&[transient()]), (StatusCode::OK, "degraded"));
        let failing = (StatusCode::SERVICE_UNAVAILABLE, "failing");
        for other in [Fault::lasting, Fault::stopped] {
            assert_eq!(verdict(&[transient(), other(String::new())]), failing);
        }
    }
}
