//! Turns a typed operation into an HTTP route: reads its parameters, runs it on a thread that may block, and writes its
//! result or its error. Knows no operation.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Json, Router};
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

/// The operations outside the API.
#[derive(Default)]
pub(crate) struct Routes {
    router: Router<Arc<Backend>>,
    pub(crate) rows: Vec<&'static Row>,
}

impl Routes {
    pub(crate) const PROTOCOL: Protocol = Protocol::Admin;

    /// Adds an operation whose handler may block.
    pub(crate) fn add<P: Parameters, T: Serialize + 'static>(
        &mut self,
        AdminOperation { row, .. }: AdminOperation<P, T>,
        handler: fn(&Backend, P) -> Result<T, Error>,
    ) {
        let respond = move |backend: &Backend, uri: &Uri| {
            let params = read(uri, row.effect == Effect::Changes).map_err(Error::malformed)?;
            Ok(Json(handler(backend, params)?).into_response())
        };
        self.insert(row, untyped(method_of(row), Arc::new(respond)));
    }

    /// Adds an operation whose handler chooses its own status or content type.
    pub(crate) fn add_raw<P, T, X: 'static>(
        &mut self,
        AdminOperation { row, .. }: AdminOperation<P, T>,
        _media_type: &str,
        handler: impl axum::handler::Handler<X, Arc<Backend>>,
    ) {
        self.insert(row, on(method_of(row), handler));
    }

    fn insert(&mut self, row: &'static Row, route: MethodRouter<Arc<Backend>>) {
        self.router = std::mem::take(&mut self.router).route(row.path(), route);
        self.rows.push(row);
    }

    pub(crate) fn over(self, backend: Arc<Backend>) -> Router {
        self.router.fallback(|| async { no_such_page() }).with_state(backend)
    }
}

fn method_of(row: &Row) -> MethodFilter {
    if row.method() == "GET" { MethodFilter::GET } else { MethodFilter::POST }
}

type Handler = Arc<dyn Fn(&Backend, &Uri) -> Result<Response, Error> + Send + Sync>;

/// Without type parameters, so that axum's layers are compiled once.
fn untyped(method: MethodFilter, handler: Handler) -> MethodRouter<Arc<Backend>> {
    on(method, move |State(backend): State<Arc<Backend>>, uri: Uri| {
        blocking(move || handler(&backend, &uri).unwrap_or_else(without_code))
    })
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

/// An error as the routes outside the API send it.
pub(crate) fn without_code(error: Error) -> Response {
    error_response(error.code.status(), &error.error)
}
