//! Turns a typed operation into an HTTP route: reads its parameters, runs it on a thread that may block, and writes its
//! result or its error. Knows no operation.

use std::fmt::Display;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use thetis_types::boxed_fn;

use crate::Backend;
use crate::parameters::Parameters;

/// Why an operation has no result. The message names the value, and what to do.
#[derive(Debug)]
pub(crate) enum Error {
    /// The topic, record or node does not exist.
    NotFound(String),
    /// It cannot be done as things are; another try would not help.
    Refused(String),
    /// Storage or metadata failed; it may work later.
    Unavailable(String),
    /// Another node has to be asked, at this scheme and address.
    Elsewhere(String),
}

impl Error {
    pub(crate) fn unavailable(error: impl Display) -> Error {
        Error::Unavailable(error.to_string())
    }

    fn response(self, uri: &Uri) -> Response {
        match self {
            Error::NotFound(why) => error_response(StatusCode::NOT_FOUND, &why),
            Error::Refused(why) => error_response(StatusCode::CONFLICT, &why),
            Error::Unavailable(why) => error_response(StatusCode::SERVICE_UNAVAILABLE, &why),
            Error::Elsewhere(origin) => {
                let path = uri.path_and_query().map_or("/", |path| path.as_str());
                Redirect::temporary(&format!("{origin}{path}")).into_response()
            }
        }
    }
}

/// For operations that take none.
#[derive(Deserialize)]
pub(crate) struct NoParameters {}

impl Parameters for NoParameters {
    const USAGE: &'static str = "this page takes no parameters";
}

/// An operation. It may block.
type Operation<P, T> = fn(&Backend, P) -> Result<T, Error>;

/// Paths and their operations.
#[derive(Default)]
pub(crate) struct Routes(Router<Arc<Backend>>);

impl Routes {
    /// Adds an operation that only reads.
    pub(crate) fn get<P, T>(self, path: &str, operation: Operation<P, T>) -> Routes
    where
        P: Parameters,
        T: Serialize + Send + 'static,
    {
        self.custom(path, typed(MethodFilter::GET, operation))
    }

    /// Adds an operation that changes something.
    pub(crate) fn post<P, T>(self, path: &str, operation: Operation<P, T>) -> Routes
    where
        P: Parameters,
        T: Serialize + Send + 'static,
    {
        self.custom(path, typed(MethodFilter::POST, operation))
    }

    /// Adds a route that chooses its own status or content type.
    pub(crate) fn custom(self, path: &str, route: MethodRouter<Arc<Backend>>) -> Routes {
        Routes(self.0.route(path, route))
    }

    pub(crate) fn over(self, backend: Arc<Backend>) -> Router {
        self.0.fallback(|| async { no_such_page() }).with_state(backend)
    }
}

fn typed<P, T>(method: MethodFilter, operation: Operation<P, T>) -> MethodRouter<Arc<Backend>>
where
    P: Parameters,
    T: Serialize + Send + 'static,
{
    untyped(
        method,
        Arc::new(move |backend, uri| {
            let parameters = match crate::parameters::read(uri, method == MethodFilter::POST) {
                Ok(parameters) => parameters,
                Err(why) => return error_response(StatusCode::BAD_REQUEST, &why),
            };
            match operation(backend, parameters) {
                Ok(result) => Json(result).into_response(),
                Err(error) => error.response(uri),
            }
        }),
    )
}

type Handler = Arc<dyn Fn(&Backend, &Uri) -> Response + Send + Sync>;

/// Without type parameters, so that axum's layers are compiled once.
fn untyped(method: MethodFilter, handler: Handler) -> MethodRouter<Arc<Backend>> {
    on(method, move |State(backend): State<Arc<Backend>>, uri: Uri| {
        blocking(move || handler(&backend, &uri))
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
    let why = "there is no such page; see /health, /ready, /metrics, /explain, /space, /cost and /cluster";
    error_response(StatusCode::NOT_FOUND, why)
}

pub(crate) fn error_response(status: StatusCode, why: &str) -> Response {
    (status, Json(serde_json::json!({ "error": why }))).into_response()
}
