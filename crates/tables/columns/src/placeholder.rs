//! Recognises Debezium's `unavailable.value.placeholder`, in each form that a type or a converter gives it.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE};
use md5::{Digest as _, Md5};
use serde_json::Value as Json;
use thetis_schema_formats::value::Value;

use crate::layout::decimal_from;

/// The most JSON text that one byte of a placeholder becomes. Longer text is not parsed.
const JSON_BYTES_PER_BYTE: usize = 16;
/// Fewer integers could be a multiple of the placeholder by chance.
const SCALED_INTEGERS_MIN: usize = 16;

/// What stands for a value that the database has left out.
#[derive(Debug)]
pub struct Placeholder {
    bytes: Vec<u8>,
    /// The element of an array of UUIDs.
    uuid: [u8; 16],
    /// Plain, in both kinds of base64, in hexadecimal, and the UUID.
    texts: [String; 5],
}

impl Default for Placeholder {
    fn default() -> Placeholder {
        Placeholder::new(b"__debezium_unavailable_value")
    }
}

impl Placeholder {
    /// One that a connector's settings name.
    #[must_use]
    pub fn new(bytes: &[u8]) -> Placeholder {
        let hex =
            |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|it| format!("{it:02x}"))).concat();
        // Version 3, without a namespace.
        let mut uuid: [u8; 16] = Md5::digest(bytes).into();
        uuid[6] = (uuid[6] & 0x0f) | 0x30;
        uuid[8] = (uuid[8] & 0x3f) | 0x80;
        let texts = [
            String::from_utf8_lossy(bytes).into_owned(),
            BASE64.encode(bytes),
            URL_SAFE.encode(bytes),
            hex(bytes),
            [0..4, 4..6, 6..8, 8..10, 10..16].map(|it| hex(&uuid[it])).join("-"),
        ];
        Placeholder { bytes: bytes.to_vec(), uuid, texts }
    }

    /// Whether the value of a database column is this placeholder.
    #[must_use]
    pub fn matches(&self, value: &Value<'_>) -> bool {
        match value {
            Value::String(text) => self.matches_text(text) || self.matches_json(text),
            Value::Bytes(bytes) => **bytes == *self.bytes,
            Value::Uuid(bytes) => *bytes == self.uuid,
            Value::Union(_, value) => self.matches(value),
            Value::List(items) if items.len() == self.bytes.len() => self.matches_numbers(items),
            Value::List(items) => matches!(&items[..], [only] if self.matches(only)),
            Value::Map(entries) => {
                matches!(&entries[..], [(key, value)] if self.matches(key) && self.matches(value))
            }
            // A wrapper, or the entry of a map that is written as a list.
            Value::Struct(fields) => {
                let mut present = fields.iter().filter(|it| **it != Value::Null).peekable();
                present.peek().is_some() && present.all(|it| self.matches(it))
            }
            _ => false,
        }
    }

    fn matches_text(&self, text: &str) -> bool {
        self.texts.iter().any(|it| it == text)
    }

    /// An hstore, or a field whose schema allows any JSON.
    fn matches_json(&self, text: &str) -> bool {
        let may_be = text.len() <= JSON_BYTES_PER_BYTE * self.bytes.len()
            && text.starts_with(['{', '[', '"']);
        let is_it = |json: &Json| json.as_str().is_some_and(|it| self.matches_text(it));
        may_be
            && serde_json::from_str(text).is_ok_and(|json| match json {
                Json::Object(members) => {
                    members.keys().eq(&self.texts[..1]) && members.values().all(is_it)
                }
                Json::Array(items) => {
                    matches!(&items[..], [only] if is_it(only))
                        || items.iter().map(Json::as_f64).eq(self.numbers().map(Some))
                }
                other => is_it(&other),
            })
    }

    /// An array of numbers has an element for each byte. A scale or a unit of time multiplies them all.
    fn matches_numbers(&self, items: &[Value<'_>]) -> bool {
        let pairs = || items.iter().map(digits).zip(self.numbers::<i128>());
        let first = pairs().find(|(_, byte)| *byte != 0);
        let factor = first.map_or(1, |(item, byte)| item.unwrap_or(0).saturating_div(byte));
        let is_integer = matches!(items, [Value::Int(_) | Value::Long(_), ..]);
        let may_scale = !is_integer || items.len() >= SCALED_INTEGERS_MIN;
        let is_scale = factor == 1 || (may_scale && factor > 0 && factor % 10 == 0);
        is_scale && pairs().all(|(item, byte)| item == Some(factor.saturating_mul(byte)))
    }

    /// Java's bytes have a sign.
    fn numbers<T: From<i8>>(&self) -> impl Iterator<Item = T> {
        self.bytes.iter().map(|it| it.cast_signed().into())
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_placeholder_is_told_from_similar_values() {
        let placeholder = Placeholder::new(&[0, 0xff, 0xfe, 2]);
        let numbers = |items: [i64; 4]| Value::List(items.map(Value::Long).into());
        for text in ["AP/+Ag==", "AP_-Ag==", "00fffe02", "[0,-1,-2,2]"] {
            assert!(placeholder.matches(&Value::String(text.into())), "{text}");
        }
        assert!(placeholder.matches(&numbers([0, -1, -2, 2])));
        assert!(!placeholder.matches(&numbers([0, -20, -40, 40])));
        assert!(!placeholder.matches(&numbers([0; 4])));
        assert!(!Placeholder::new(b"toast").matches(&Value::String(r#"{"toast":1}"#.into())));
        assert!(Placeholder::default().matches_text("b68a35a7-17ad-35b3-af2a-ae46edb4545a"));
    }
}
