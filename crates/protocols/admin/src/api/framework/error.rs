//! The error of the API: a message, a stable code, and whether the request had its effect.

use std::fmt::{self, Display};

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Denied;
use thetis_types::ErrorKind;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Error {
    /// What is wrong, and what to do. The wording may change.
    pub error: String,
    /// The kind of failure, for programs.
    pub code: Code,
    /// Whether the request had its effect.
    pub outcome: Outcome,
}

/// A kind of failure. Codes keep their meaning; new ones may be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// 400: the request does not fit the OpenAPI file.
    Malformed,
    /// 401: the login is missing or wrong.
    Unauthenticated,
    /// 403: the user lacks a right.
    Forbidden,
    /// 404: something that the request names does not exist.
    NotFound,
    /// 405: the path has other methods.
    MethodNotAllowed,
    /// 409: what was to be created exists.
    Exists,
    /// 409: it cannot be done in the present state.
    Conflict,
    /// 415: the body is not JSON.
    UnsupportedMediaType,
    /// 422: a value has the right form, but is not allowed.
    Invalid,
    /// 429: a limit or a quota is reached; try again later.
    Throttled,
    /// 500: stored bytes are damaged.
    Corrupt,
    /// 503: a node, the metadata or a store is out of order; try again later.
    Unavailable,
    /// 500: a fault of the node.
    #[serde(other)]
    Internal,
}

/// Whether a failed request had its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Nothing was changed.
    NotDone,
    /// It may have happened, wholly or in part.
    Unknown,
    /// It happened, but something after it failed.
    Done,
}

impl Code {
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Code::Malformed => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::Forbidden => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Code::Exists | Code::Conflict => StatusCode::CONFLICT,
            Code::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Code::Invalid => StatusCode::UNPROCESSABLE_ENTITY,
            Code::Throttled => StatusCode::TOO_MANY_REQUESTS,
            Code::Corrupt | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl Error {
    /// A failure that changed nothing. `code` may also be an [`ErrorKind`].
    pub fn new(code: impl Into<Code>, why: impl Display) -> Error {
        Error { error: why.to_string(), code: code.into(), outcome: Outcome::NotDone }
    }

    pub(crate) fn malformed(why: impl Display) -> Error {
        Error::new(Code::Malformed, why)
    }

    /// With [`Code::Invalid`].
    pub fn invalid(why: impl Display) -> Error {
        Error::new(Code::Invalid, why)
    }

    /// With [`Code::NotFound`].
    pub fn not_found(why: impl Display) -> Error {
        Error::new(Code::NotFound, why)
    }

    /// With [`Code::Conflict`].
    pub fn conflict(why: impl Display) -> Error {
        Error::new(Code::Conflict, why)
    }

    /// With [`Code::Unavailable`].
    pub fn unavailable(why: impl Display) -> Error {
        Error::new(Code::Unavailable, why)
    }

    /// The same failure with another outcome, which may also be a [`thetis_types::Outcome`].
    #[must_use]
    pub fn with_outcome(self, outcome: impl Into<Outcome>) -> Error {
        Error { outcome: outcome.into(), ..self }
    }

    /// A handler has panicked.
    pub(crate) fn ended_badly(cause: impl Display) -> Error {
        tracing::error!(%cause, "an API request failed unexpectedly");
        Error::new(Code::Internal, "the request failed unexpectedly; see the log")
            .with_outcome(Outcome::Unknown)
    }
}

/// The response to a request that the HTTP layer refuses before it reaches a route.
pub(crate) fn refusal(status: StatusCode, why: &str) -> Response {
    let code = match status {
        StatusCode::FORBIDDEN => Code::Forbidden,
        StatusCode::INTERNAL_SERVER_ERROR => Code::Internal,
        StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        _ => Code::Malformed,
    };
    (status, Json(Error::new(code, why))).into_response()
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.error)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.code.status(), Json(self)).into_response()
    }
}

impl From<ErrorKind> for Code {
    fn from(kind: ErrorKind) -> Code {
        match kind {
            ErrorKind::Invalid => Code::Invalid,
            ErrorKind::NotFound | ErrorKind::Trimmed => Code::NotFound,
            ErrorKind::Exists => Code::Exists,
            ErrorKind::Conflict | ErrorKind::Sealed => Code::Conflict,
            ErrorKind::Throttled => Code::Throttled,
            ErrorKind::Fenced | ErrorKind::Unavailable => Code::Unavailable,
            ErrorKind::Corrupt => Code::Corrupt,
            ErrorKind::Internal => Code::Internal,
        }
    }
}

impl From<thetis_types::Outcome> for Outcome {
    fn from(outcome: thetis_types::Outcome) -> Outcome {
        match outcome {
            thetis_types::Outcome::NotCommitted => Outcome::NotDone,
            thetis_types::Outcome::MayHaveCommitted => Outcome::Unknown,
            thetis_types::Outcome::Committed => Outcome::Done,
        }
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Error {
        Error::new(if denied.is_passing { Code::Unavailable } else { Code::Forbidden }, denied)
    }
}
