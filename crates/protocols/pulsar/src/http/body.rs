//! The memory for the bodies of requests and responses. JSON is checked before it is parsed: eight bytes may become an object
//! of 600.

use axum::body::Bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use thetis_net::memory::SMALL_BYTES;

use super::message::{Failure, error_response};
use crate::allowance::{Allowance, Charge};

/// Values in the body of a request.
const VALUES_MAX: usize = 20_000;

/// Refuses a body with too many values. It need not be JSON.
pub(super) fn check(body: &[u8]) -> Result<(), Failure> {
    let (mut is_text, mut is_escaped) = (false, false);
    let begins_value = |byte: &&u8| {
        is_text ^= **byte == b'"' && !is_escaped;
        is_escaped = is_text && !is_escaped && **byte == b'\\';
        !is_text && matches!(byte, b',' | b'[' | b'{')
    };
    let count = body.iter().filter(begins_value).count();
    if count <= VALUES_MAX {
        return Ok(());
    }
    let reason = format!("{count} values in the JSON of a request; the limit is {VALUES_MAX}");
    Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, reason))
}

/// A body that is charged until it is sent.
struct Charged {
    body: Vec<u8>,
    _charge: Option<Charge>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// The response with this body; a refusal if it is large and the node has no room for it.
pub(super) fn charged(sending: &Allowance, content_type: &'static str, body: Vec<u8>) -> Response {
    match (body.len() > SMALL_BYTES).then(|| sending.charge(body.len())).transpose() {
        Ok(charge) => {
            let body = Bytes::from_owner(Charged { body, _charge: charge });
            ([(header::CONTENT_TYPE, content_type)], body).into_response()
        }
        Err(refused) => error_response(StatusCode::TOO_MANY_REQUESTS, &refused.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_count_unless_they_are_in_a_string() {
        let many = r#"{"a":0},"#.repeat(VALUES_MAX);
        assert!(check(format!(r#"["\\",{many}0]"#).as_bytes()).is_err());
        assert!(check(serde_json::json!({ "schema": many }).to_string().as_bytes()).is_ok());
    }
}
