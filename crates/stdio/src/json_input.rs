//! A line of `thetis consume --json` as a record again. Refuses other JSON: an object without `value` must not pass for
//! a tombstone, nor a misspelt `key` for none.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde_json::{Map, Value};
use thetis_kafka::records::Header;
use thetis_types::quantity::other_time_unit;
use thetis_types::spelling::nearest;

use thetis_link::client::NewRecord;

const RECORD_FIELDS: [&str; 9] = [
    "topic",
    "partition",
    "offset",
    "timestamp",
    "key",
    "key_base64",
    "value",
    "value_base64",
    "headers",
];
const HEADER_FIELDS: [&str; 4] = ["name", "name_base64", "value", "value_base64"];

/// Whether `thetis consume --json` has written this line.
pub fn is_consumed(line: &[u8]) -> bool {
    line.starts_with(b"{\"topic\":") && record(line, 0).is_ok()
}

/// The topic that a line names.
pub fn topic(line: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Line {
        topic: String,
    }
    serde_json::from_slice(line).ok().map(|line: Line| line.topic)
}

/// The record of a line. One without a timestamp gets `now_ms`.
pub fn record(line: &[u8], now_ms: i64) -> Result<NewRecord, String> {
    let value = serde_json::from_slice(line)
        .map_err(|error| format!("no whole JSON object in UTF-8; see column {}", error.column()))?;
    let mut fields = Fields::of(value, &RECORD_FIELDS)?;
    let timestamp = fields.number("timestamp")?.unwrap_or(now_ms);
    // A copy keeps any timestamp. In a line that someone wrote, seconds would make retention delete the record at once.
    let is_copy = fields.0.contains_key("offset");
    if !is_copy && let Some((unit, ms)) = u64::try_from(timestamp).ok().and_then(other_time_unit) {
        return Err(format!("timestamp {timestamp} looks like {unit}; write milliseconds: {ms}"));
    }
    let headers = match fields.0.remove("headers") {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(headers)) => headers.into_iter().map(header).collect::<Result<_, _>>()?,
        Some(_) => return Err("headers is not a list of objects with name and value".to_owned()),
    };
    Ok(NewRecord {
        key: fields.bytes("key")?.flatten(),
        value: fields.bytes("value")?.ok_or("value is missing; write null for a tombstone")?,
        headers,
        timestamp,
        partition: fields.number("partition")?,
    })
}

fn header(value: Value) -> Result<Header, String> {
    let mut fields = Fields::of(value, &HEADER_FIELDS)?;
    // Beside `name_base64`, `name` is only as much of it as is text.
    if fields.0.contains_key("name_base64") {
        fields.0.remove("name");
    }
    let key = fields.bytes("name")?.flatten().ok_or("a header has no name")?;
    Ok(Header { key, value: fields.bytes("value")?.flatten() })
}

/// An object whose fields are all known.
struct Fields(Map<String, Value>);

impl Fields {
    fn of(value: Value, known: &[&str]) -> Result<Fields, String> {
        let Value::Object(fields) = value else {
            return Err(format!("expected an object with some of {}", known.join(", ")));
        };
        let Some(name) = fields.keys().find(|name| !known.contains(&name.as_str())) else {
            return Ok(Fields(fields));
        };
        let meant = nearest(&name.to_ascii_lowercase(), known.iter().copied());
        let meant = meant.map(|it| format!("; did you mean {it}?")).unwrap_or_default();
        Err(format!("unknown field {name:?}{meant}"))
    }

    fn number<T: TryFrom<i64>>(&self, name: &str) -> Result<Option<T>, String> {
        let given = self.0.get(name).filter(|value| !value.is_null());
        let read = |value: &Value| {
            // Other tools write numbers as `"7"` or `7.0`.
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let number = text.strip_suffix(".0").unwrap_or(&text).parse::<i64>().ok();
            let number = number.and_then(|number| T::try_from(number).ok());
            number.ok_or_else(|| format!("{name} is {value}, not a whole number in its range"))
        };
        given.map(read).transpose()
    }

    /// The bytes in `name` or in `name_base64`: `None` if there is neither, `Some(None)` for null.
    fn bytes(&mut self, name: &str) -> Result<Option<Option<Bytes>>, String> {
        let encoded_name = format!("{name}_base64");
        let bytes = match (self.0.remove(name), self.0.remove(&encoded_name)) {
            (None, None) => return Ok(None),
            (None | Some(Value::Null), None | Some(Value::Null)) => return Ok(Some(None)),
            (Some(Value::String(text)), None | Some(Value::Null)) => text.into_bytes(),
            (None | Some(Value::Null), Some(Value::String(text))) => BASE64
                .decode(text)
                .map_err(|error| format!("{encoded_name} is no base64: {error}"))?,
            (Some(_), Some(_)) => return Err(format!("keep either {name} or {encoded_name}")),
            _ => return Err(format!("{name} is neither a string nor null; write it in quotes")),
        };
        Ok(Some(Some(bytes.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_may_be_written_as_other_tools_do() {
        let line = br#"{"value":"a","timestamp":1700000000000.0,"partition":"2"}"#;
        let read = record(line, 0).unwrap();
        assert_eq!((read.timestamp, read.partition), (1_700_000_000_000, Some(2)));
    }

    #[test]
    fn other_json_is_refused_by_its_cause() {
        for (line, cause) in [
            ("{", "no whole JSON"),
            ("[1]", "expected an object"),
            ("{}", "value is missing"),
            (r#"{"value":"a","keys":"b"}"#, "did you mean key?"),
            (r#"{"value":{"id":1}}"#, "neither a string nor null"),
            (r#"{"value":"a","value_base64":"YQ=="}"#, "keep either"),
            (r#"{"value_base64":"?"}"#, "no base64"),
            (r#"{"value":"a","timestamp":1700000000}"#, "write milliseconds: 1700000000000"),
            (r#"{"value":"a","timestamp":"today"}"#, "whole number"),
            (r#"{"value":"a","headers":{"h":"1"}}"#, "list of objects"),
        ] {
            assert!(record(line.as_bytes(), 0).unwrap_err().contains(cause), "{line}");
        }
    }
}
