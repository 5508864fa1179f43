//! Recognises the default of Debezium's `unavailable.value.placeholder`, in each form that a type or a converter gives it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value as Json;
use thetis_schema_formats::value::Value;

use crate::layout::decimal_from;

const PLAIN: &str = "__debezium_unavailable_value";
/// Plain, in base64, in hexadecimal, and as the element of an array of UUIDs.
const TEXTS: [&str; 4] = [
    PLAIN,
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "5f5f646562657a69756d5f756e617661696c61626c655f76616c7565",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
];
const UUID: u128 = 0xb68a_35a7_17ad_35b3_af2a_ae46_edb4_545a;
/// Bytes of JSON text that is parsed to look for it.
const JSON_BYTES_MAX: usize = 256;

/// Whether the value of a database column stands for one that the database has left out.
#[must_use]
pub fn is_placeholder(value: &Value<'_>) -> bool {
    match value {
        Value::String(text) => TEXTS.contains(&&**text) || is_in_json(text),
        Value::Bytes(bytes) => **bytes == *PLAIN.as_bytes(),
        Value::Uuid(bytes) => *bytes == UUID.to_be_bytes(),
        Value::Union(_, value) => is_placeholder(value),
        Value::List(items) if items.len() == PLAIN.len() => spells_it(items),
        Value::List(items) => matches!(&items[..], [only] if is_placeholder(only)),
        Value::Map(entries) => matches!(&entries[..], [(key, _)] if is_placeholder(key)),
        // A wrapper, or the entry of a map that is written as a list.
        Value::Struct(fields) => {
            let mut present = fields.iter().filter(|it| **it != Value::Null).peekable();
            present.peek().is_some() && present.all(is_placeholder)
        }
        _ => false,
    }
}

/// An hstore, or a field whose schema allows any JSON.
fn is_in_json(text: &str) -> bool {
    let may_be = text.len() <= JSON_BYTES_MAX && text.starts_with(['{', '[', '"']);
    let is_it = |json: &Json| json.as_str().is_some_and(|it| TEXTS.contains(&it));
    may_be
        && serde_json::from_str(text).is_ok_and(|json| match json {
            Json::Object(members) => members.keys().eq([PLAIN]),
            Json::Array(items) => {
                matches!(&items[..], [only] if is_it(only))
                    || items.iter().map(Json::as_f64).eq(PLAIN.bytes().map(|it| Some(it.into())))
            }
            other => is_it(&other),
        })
}

/// An array of numbers has an element for each byte. A scale or a unit of time multiplies them all.
fn spells_it(items: &[Value<'_>]) -> bool {
    let factor = digits(&items[0]).unwrap_or(0) / i128::from(PLAIN.as_bytes()[0]);
    let is_byte = |(item, byte): (_, u8)| digits(item) == Some(factor.saturating_mul(byte.into()));
    factor > 0 && items.iter().zip(PLAIN.bytes()).all(is_byte)
}

/// The digits of a number, without its point.
fn digits(value: &Value<'_>) -> Option<i128> {
    match value {
        Value::Int(number) => Some((*number).into()),
        Value::Long(number) => Some((*number).into()),
        Value::Float(number) => number.to_string().parse().ok(),
        Value::Double(number) => number.to_string().parse().ok(),
        Value::Decimal(number) => Some(*number),
        Value::Bytes(bytes) => decimal_from(bytes),
        Value::String(text) => text
            .replace('.', "")
            .parse()
            .ok()
            .or_else(|| decimal_from(&BASE64.decode(&**text).ok()?)),
        // A decimal with its scale.
        Value::Struct(parts) => {
            parts.iter().filter(|it| !matches!(it, Value::Int(_) | Value::Long(_))).find_map(digits)
        }
        _ => None,
    }
}
