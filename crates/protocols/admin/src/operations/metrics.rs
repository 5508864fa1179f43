//! `/metrics`, for Prometheus. The parts of the node count their own (`thetis_types::measure`).

pub(crate) mod backlog;
mod exposition;
pub(crate) mod lag;
mod process;
mod usage;

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};

use crate::Backend;
use crate::routes::{Routes, blocking, error_response};
use exposition::Format;
use usage::Usage;

operations! {
    /// Show the metrics of this node
    SHOW_METRICS: "GET /metrics", [Describe on Cluster],
        metrics(()) -> String as "text/plain";
}

async fn metrics(State(backend): State<Arc<Backend>>, headers: HeaderMap) -> Response {
    let types = headers.get(header::ACCEPT).and_then(|types| types.to_str().ok());
    let format = Format::accepted(types);
    blocking(move || {
        let mut samples = backend.node.metrics();
        backend.measure_health(&mut samples);
        match exposition::text(format, samples, Usage::of(&backend), backend.node.lags()) {
            Ok(text) => ([(header::CONTENT_TYPE, format.content_type())], text).into_response(),
            Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        }
    })
    .await
}
