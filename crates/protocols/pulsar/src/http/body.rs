//! The memory for the bodies of requests. JSON is checked before it is parsed: eight bytes may become an object of 600.

use axum::http::StatusCode;

use super::message::Failure;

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
