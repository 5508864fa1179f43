//! The form of responses, and the codes of errors.

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use thetis_access::Denied;
use thetis_schema::registry::Error;

use crate::media;

pub(crate) const DENIED: u16 = 40301;
pub(crate) const NO_CONFIG: u16 = 40408;
pub(crate) const NO_MODE: u16 = 40409;
pub(crate) const INVALID_VERSION: u16 = 42202;
pub(crate) const INVALID_CONFIG: u16 = 42203;
pub(crate) const INVALID_MODE: u16 = 42204;

/// The body of a successful response.
pub(crate) type Reply = Result<String, Refusal>;

/// Why a request fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Registry(#[from] Error),
    #[error(transparent)]
    Denied(#[from] Denied),
    /// A code, whose first three digits are the HTTP status, and a message.
    #[error("{1}")]
    Coded(u16, String),
    /// Confluent's message for a refusal whose own has the value or the remedy.
    #[error("{1}")]
    Worded(String, Box<Refusal>),
}

impl Refusal {
    pub(crate) fn http(status: StatusCode, why: impl Into<String>) -> Refusal {
        Refusal::Coded(status.as_u16(), why.into())
    }

    pub(crate) fn worded(self, message: impl Into<String>) -> Refusal {
        Refusal::Worded(message.into(), Box::new(self))
    }

    fn code(&self) -> u16 {
        match self {
            Refusal::Registry(error) => code_of(error),
            Refusal::Denied(it) if it.is_passing => StatusCode::SERVICE_UNAVAILABLE.as_u16(),
            Refusal::Denied(_) => DENIED,
            Refusal::Coded(code, _) => *code,
            Refusal::Worded(_, own) => own.code(),
        }
    }

    pub(crate) fn response(&self) -> Response {
        let code = self.code();
        let status = StatusCode::from_u16(if code < 1000 { code } else { code / 100 });
        // Programs match the messages that are fixed in Confluent's registry.
        let fixed = match self {
            Refusal::Registry(error) => fixed_message(error),
            Refusal::Worded(message, _) => Some(message.clone()),
            _ => None,
        };
        let body = match fixed {
            Some(fixed) => json!({"error_code": code, "message": fixed, "hint": self.to_string()}),
            None => json!({"error_code": code, "message": self.to_string()}),
        };
        with(
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            media::DEFAULT,
            body.to_string().into(),
        )
    }
}

fn fixed_message(error: &Error) -> Option<String> {
    let named = |subject, version: &Option<u32>| match version {
        Some(number) => format!("Subject '{subject}' Version {number}"),
        None => format!("Subject '{subject}'"),
    };
    Some(match error {
        Error::SoftDeleted(subject, version) => format!(
            "{} was soft deleted.Set permanent=true to delete permanently",
            named(subject, version)
        ),
        Error::NotSoftDeleted(subject, version) => format!(
            "{} was not deleted first before being permanently deleted",
            named(subject, version)
        ),
        Error::Referenced(subject, number, _) => format!(
            "One or more references exist to the schema {{magic=1,keytype=SCHEMA,subject={subject},version={number}}}."
        ),
        _ => return None,
    })
}

fn code_of(error: &Error) -> u16 {
    match error {
        Error::Denied(_) => DENIED,
        Error::NoSubject(_) => 40401,
        Error::NoVersion(_) => 40402,
        Error::NoSchema(_) => 40403,
        Error::SoftDeleted(_, None) => 40404,
        Error::NotSoftDeleted(_, None) => 40405,
        Error::SoftDeleted(_, Some(_)) => 40406,
        Error::NotSoftDeleted(_, Some(_)) => 40407,
        Error::Incompatible(_) => 409,
        Error::Invalid(_) => 42201,
        Error::NotPermitted(_) => 42205,
        Error::Referenced(..) => 42206,
        Error::InvalidSubject(_) => 42208,
        Error::TooLarge(_) => 42209,
        Error::Meta(_) => 50001,
        Error::Busy | Error::Undecided(_) | Error::Unknown => 50002,
    }
}

pub(crate) fn with(status: StatusCode, media_type: &'static str, body: Bytes) -> Response {
    (status, [(CONTENT_TYPE, media_type)], body).into_response()
}

/// The JSON of a value, without the fields that are null.
pub(crate) fn reply(value: impl Into<Value>) -> Reply {
    let mut value = value.into();
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
    }
    Ok(value.to_string())
}
