//! Requests and responses of the HTTP interface, as its handlers see them.

use axum::Json;
use axum::body::Bytes;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::Refused;
use crate::names::TopicName;
use crate::wire::ServerError;

/// A request taken apart.
pub(super) struct AdminRequest<'a> {
    pub(super) method: Method,
    /// The parts of its path that are still to be matched, decoded.
    pub(super) path: &'a [&'a str],
    pub(super) query: Vec<(String, String)>,
    pub(super) body: Bytes,
}

impl<'a> AdminRequest<'a> {
    /// A request without parameters and body.
    pub(super) fn plain(method: Method, path: &'a [&'a str]) -> AdminRequest<'a> {
        AdminRequest { method, path, query: Vec::new(), body: Bytes::new() }
    }

    /// The same request with another path.
    pub(super) fn at<'b>(&self, path: &'b [&'b str]) -> AdminRequest<'b> {
        AdminRequest {
            method: self.method.clone(),
            path,
            query: self.query.clone(),
            body: self.body.clone(),
        }
    }

    /// What the body says.
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_slice(&self.body).map_err(|error| Failure::unreadable(&error))
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| &value[..])
    }

    pub(super) fn says(&self, name: &str) -> bool {
        self.parameter(name) == Some("true")
    }
}

/// A field of a request, which may be missing.
pub(super) fn field<T: DeserializeOwned + Default>(value: &Value) -> Result<T, Failure> {
    let read: Result<Option<T>, _> = serde_json::from_value(value.clone());
    Ok(read.map_err(|error| Failure::unreadable(&error))?.unwrap_or_default())
}

pub(super) fn query_of(uri: &axum::http::Uri) -> Vec<(String, String)> {
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let pairs = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| (decode(key), decode(value))).collect()
}

/// What is answered.
#[derive(Serialize, Deserialize)]
pub(super) enum AdminResponse {
    /// It is done.
    Done,
    /// The same for a setting, where tools expect 200 and no content type.
    Set,
    /// This is it.
    Is(Value),
    /// This is it, and it is not JSON.
    Text(String),
    /// A message, and what is said of it.
    Message(Vec<(String, String)>, Vec<u8>),
}

/// Why not.
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) reason: String,
}

impl Failure {
    pub(super) fn new(status: StatusCode, reason: impl Into<String>) -> Failure {
        Failure { status, reason: reason.into() }
    }

    pub(super) fn unreadable(error: &serde_json::Error) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, format!("the body cannot be read: {error}"))
    }

    /// There is no such path.
    pub(super) fn nothing() -> Failure {
        Failure::new(
            StatusCode::NOT_FOUND,
            "there is no such page; see docs/protocols/pulsar-admin.md",
        )
    }
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Failure {
        let status = match refused.error {
            ServerError::TopicNotFound | ServerError::SubscriptionNotFound => StatusCode::NOT_FOUND,
            ServerError::AuthorizationError => StatusCode::FORBIDDEN,
            ServerError::InvalidTopicName | ServerError::NotAllowedError => StatusCode::BAD_REQUEST,
            ServerError::IncompatibleSchema => StatusCode::CONFLICT,
            ServerError::ConsumerBusy | ServerError::ProducerBusy => {
                StatusCode::PRECONDITION_FAILED
            }
            ServerError::ServiceNotReady => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Failure::new(status, refused.message)
    }
}

pub(super) type AdminResult = Result<AdminResponse, Failure>;

pub(super) fn error_response(status: StatusCode, reason: &str) -> Response {
    (status, Json(json!({ "reason": reason }))).into_response()
}

/// The topic that a path names: domain, tenant, namespace and its own name.
pub(super) fn topic_name(path: &[&str]) -> Result<TopicName, Failure> {
    let name = match path {
        [domain, rest @ ..] if rest.len() >= 3 => {
            TopicName::parse(&format!("{domain}://{}", rest.join("/")))
        }
        _ => None,
    };
    name.ok_or_else(|| Failure::new(StatusCode::BAD_REQUEST, "the path names no topic"))
}

pub(super) fn number<T: std::str::FromStr>(text: &str) -> Result<T, Failure> {
    let failed = |_| Failure::new(StatusCode::BAD_REQUEST, format!("{text:?} is not a number"));
    text.parse().map_err(failed)
}
