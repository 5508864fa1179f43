//! `/metrics`, for Prometheus. The parts of the node count their own (`thetis_types::measure`).

mod exposition;
pub(crate) mod lag;
mod process;
mod usage;

use axum::body::Bytes;
use axum::http::{Request, header};
use axum::response::{IntoResponse as _, Response};

use crate::Backend;
use crate::api::{Code, Error};
use crate::routes::Routes;
use exposition::Format;
use usage::Usage;

operations! {
    /// Show the metrics of this node
    SHOW_METRICS: "GET /metrics", [Describe on Cluster],
        metrics(()) -> String as "text/plain";
}

fn metrics(backend: &Backend, request: &Request<Bytes>) -> Result<Response, Error> {
    let types = request.headers().get(header::ACCEPT).and_then(|types| types.to_str().ok());
    let format = Format::accepted(types);
    let mut samples = backend.node.metrics();
    backend.measure_health(&mut samples);
    let text = exposition::text(format, samples, Usage::of(backend));
    let text = text.map_err(|error| Error::new(Code::Internal, error))?;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}
