//! The table of the operations outside the API. A route reads its parameters, runs its operation on a thread that may block,
//! and writes its result or its error. Knows no operation.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use thetis_access::rights::{Effect, Protocol, Row};
use thetis_types::boxed_fn;

use crate::api::{Error, NoParams};
use crate::parameters::{Parameters, read};
use crate::{AdminOperation, Backend};

/// The media type of most responses.
pub(crate) const JSON: &str = "application/json";

/// How the error for an unknown path begins. Errors outside the API have no code, so this wording must stay.
pub const NO_SUCH_PAGE: &str = "there is no such page";

impl Parameters for NoParams {
    const USAGE: &'static str = "this page takes no parameters";
}

type Handler = Box<dyn Fn(&Backend, &Request<Bytes>) -> Result<Response, Error> + Send + Sync>;

pub(crate) struct Route {
    pub(crate) row: &'static Row,
    handler: Handler,
}

impl Route {
    pub(crate) async fn respond(
        &'static self,
        backend: Arc<Backend>,
        request: Request<Bytes>,
    ) -> Response {
        // The errors of these routes have no code.
        let without_code = |error: Error| error_response(error.code.status(), &error.error);
        blocking(move || (self.handler)(&backend, &request).unwrap_or_else(without_code)).await
    }
}

/// The table. Handlers may block.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) all: Vec<Route>,
}

impl Routes {
    pub(crate) const PROTOCOL: Protocol = Protocol::Admin;

    /// Adds an operation that responds with JSON.
    pub(crate) fn add<P: Parameters, T: Serialize + 'static>(
        &mut self,
        AdminOperation { row, .. }: AdminOperation<P, T>,
        handler: fn(&Backend, P) -> Result<T, Error>,
    ) {
        let handler: Handler = Box::new(move |backend, request| {
            let params = read(request.uri(), row.effect == Effect::Changes);
            Ok(Json(handler(backend, params.map_err(Error::malformed)?)?).into_response())
        });
        self.all.push(Route { row, handler });
    }

    /// Adds an operation whose handler chooses its own status or content type.
    pub(crate) fn add_raw<P, T>(
        &mut self,
        AdminOperation { row, .. }: AdminOperation<P, T>,
        _media_type: &str,
        handler: fn(&Backend, &Request<Bytes>) -> Result<Response, Error>,
    ) {
        self.all.push(Route { row, handler: Box::new(handler) });
    }
}

/// Makes a response on a thread that may block.
pub(crate) async fn blocking(respond: impl FnOnce() -> Response + Send + 'static) -> Response {
    tokio::task::spawn_blocking(boxed_fn(respond)).await.unwrap_or_else(|error| {
        tracing::error!(%error, "an admin request failed unexpectedly");
        error_response(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the request failed unexpectedly; see the log",
        )
    })
}

pub(crate) fn no_such_page() -> Response {
    let pages = "/health, /ready, /metrics, /explain, /space, /cost and /cluster";
    error_response(StatusCode::NOT_FOUND, &format!("{NO_SUCH_PAGE}; see {pages}"))
}

pub(crate) fn error_response(status: StatusCode, why: &str) -> Response {
    (status, Json(serde_json::json!({ "error": why }))).into_response()
}
