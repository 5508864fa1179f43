//! `/health`: whether the node does its work, for supervisors and load balancers.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use serde::Serialize;
use thetis_types::Fault;

use crate::Backend;
use crate::routes::{Routes, blocking};

pub(super) fn routes(routes: Routes) -> Routes {
    routes.custom("/health", get(health))
}

#[derive(Serialize)]
struct Health {
    status: &'static str,
    faults: Vec<String>,
    /// They do not change the status: no restart and no other node would help.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

async fn health(State(backend): State<Arc<Backend>>) -> Response {
    blocking(move || {
        let faults = backend.node.faults();
        let (status, word) = verdict(&faults);
        let faults = faults.into_iter().map(|fault| fault.what).collect();
        let warnings = backend.member.as_ref().map(|it| it.warnings()).unwrap_or_default();
        (status, Json(Health { status: word, faults, warnings })).into_response()
    })
    .await
}

/// A supervisor restarts a node that fails, so a fault that a restart would not mend only degrades it.
fn verdict(faults: &[Fault]) -> (StatusCode, &'static str) {
    match faults.iter().all(|fault| fault.passes) {
        true if faults.is_empty() => (StatusCode::OK, "ok"),
        true => (StatusCode::OK, "degraded"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "failing"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_does_not_pass_is_a_failure() {
        let fault = |passes| Fault { what: "a store".to_owned(), passes };
        assert_eq!(verdict(&[]), (StatusCode::OK, "ok"));
        assert_eq!(verdict(&[fault(true)]), (StatusCode::OK, "degraded"));
        let failing = (StatusCode::SERVICE_UNAVAILABLE, "failing");
        assert_eq!(verdict(&[fault(true), fault(false)]), failing);
    }
}
