//! A decoded key as JSON text that is the same for the same key in all schema languages and versions: fields are sorted,
//! null ones are left out, and times and decimals have one unit (docs/formats/tables.md).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value as Json, json};
use thetis_schema_formats::number::with_point;
use thetis_schema_formats::shape::{Shape, Type as Kind, TypeId};
use thetis_schema_formats::value::Value;

use crate::meaning::Meaning;

/// Bytes of a key beyond which it is compared as it is stored. Its text may be many times as long.
pub const DECODED_KEY_BYTES_MAX: usize = 4 << 10;
/// Bytes of the names in that text.
const NAMES_BYTES_MAX: usize = 16 << 10;

/// Up to here, a double tells all integers apart.
const EXACT_DOUBLE_MAX: f64 = 9_007_199_254_740_992.0;

/// The text of a key. With `is_named` it includes the name of its record, as one topic may have several kinds of keys.
#[must_use]
pub fn key_text(shape: &Shape, value: &Value<'_>, is_named: bool) -> Option<String> {
    let json = Printer { shape, room_bytes: NAMES_BYTES_MAX }.print(shape.root, value)?;
    let is_named = is_named && !shape.name.is_empty();
    Some(if is_named { json!({ &shape.name: json }) } else { json }.to_string())
}

/// The same for a key that is a JSON object without a schema.
#[must_use]
pub fn json_key_text(key: &[u8]) -> Option<String> {
    let mut members: Map<String, Json> = serde_json::from_slice(key).ok()?;
    members.retain(|_, it| !it.is_null());
    // Other numbers may have lost digits, and two keys would become one.
    let is_exact = members.values().all(|it| it.is_string() || it.is_i64() || it.is_boolean());
    for member in members.values_mut() {
        *member = member.as_str().map_or_else(|| member.clone(), of_text);
    }
    is_exact.then(|| Json::Object(members).to_string())
}

struct Printer<'a> {
    shape: &'a Shape,
    room_bytes: usize,
}

impl Printer<'_> {
    fn print(&mut self, id: TypeId, value: &Value<'_>) -> Option<Json> {
        let conversion = Meaning::of(self.shape, id, true).and_then(|it| it.conversion);
        let Some(conversion) = conversion else { return self.as_written(id, value) };
        match conversion.apply(value).filter(|_| conversion.is_exact(value)) {
            Some(converted) => Some(scalar(&conversion.to, &converted)),
            // It must not look like another value that was converted.
            None => Some(json!([self.as_written(id, value)?])),
        }
    }

    fn as_written(&mut self, id: TypeId, value: &Value<'_>) -> Option<Json> {
        self.room_bytes = self.room_bytes.checked_sub(1)?;
        Some(match (&self.shape.types[id], value) {
            (Kind::Struct(fields), Value::Struct(values)) => {
                let mut members = Map::new();
                for (field, value) in fields.iter().zip(values).filter(|it| *it.1 != Value::Null) {
                    self.room_bytes = self.room_bytes.checked_sub(field.name.len())?;
                    members.insert(field.name.clone(), self.print(field.r#type, value)?);
                }
                members.into()
            }
            (Kind::Union(branches), Value::Union(index, value)) => {
                let branch = branches.get(*index)?;
                self.room_bytes = self.room_bytes.checked_sub(branch.name.len())?;
                json!({ &branch.name: self.print(branch.r#type, value)? })
            }
            (Kind::List(item), Value::List(items)) => {
                items.iter().map(|it| self.print(*item, it)).collect::<Option<_>>()?
            }
            (Kind::Map(keys, values), Value::Map(entries)) => {
                let entries = entries.iter().map(|(key, value)| {
                    Some((self.print(*keys, key)?.to_string(), self.print(*values, value)?))
                });
                Json::Object(entries.collect::<Option<_>>()?)
            }
            // JSON's numbers may have had more digits, and two keys would become one.
            (_, Value::Double(number)) if number.abs() >= EXACT_DOUBLE_MAX => return None,
            (kind, value) => scalar(kind, value),
        })
    }
}

/// A column of keys may change from a number to text.
fn of_text(text: &str) -> Json {
    let number = text.parse::<i64>().ok().filter(|it| it.to_string() == text);
    number.map_or_else(|| json!(text), Json::from)
}

fn scalar(kind: &Kind, value: &Value<'_>) -> Json {
    match (value, kind) {
        (Value::Boolean(truth), _) => json!(truth),
        (Value::Int(number), _) => json!(number),
        (Value::Long(number), _) => json!(number),
        (Value::Float(number), _) => json!(number.to_string()),
        (Value::Double(number), _) => json!(number.to_string()),
        (Value::Decimal(digits), Kind::Decimal { scale, .. }) => {
            let text = with_point(&digits.to_string(), (*scale).into());
            let text =
                if *scale == 0 { &text } else { text.trim_end_matches('0').trim_end_matches('.') };
            of_text(text)
        }
        (Value::String(text), _) => of_text(text),
        (Value::Bytes(bytes), _) => json!(BASE64.encode(bytes)),
        (Value::Uuid(bytes), _) => {
            let hex = format!("{:032x}", u128::from_be_bytes(*bytes));
            json!([0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-"))
        }
        _ => Json::Null,
    }
}
