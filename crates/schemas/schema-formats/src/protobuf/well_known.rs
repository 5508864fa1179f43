//! The messages that stand for a single value: timestamps, wrappers, free-form JSON and decimals.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{FieldDescriptor, Kind, MapKey, MessageDescriptor};
use serde_json::{Value as Json, json};

use super::layout::{Misfit, scalar_type};
use crate::calendar::{self, ParsedTime, SECOND_MICROS, SECOND_NANOS};
use crate::number::{self, with_point};
use crate::shape::{Label, PRECISION_MAX, Type};
use crate::tree::{quote, sequence};
use crate::value::Value;
use crate::{Budget, scalar};

const NANOS_PER_MICRO: i64 = 1000;
/// The years 1 to 9999, which a Timestamp allows, in seconds since 1970.
const SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;
/// Bytes of a decimal's digits. Converting them takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WellKnown {
    Timestamp,
    Wrapper,
    JsonObject,
    JsonArray,
    JsonValue,
    /// Confluent's decimal, in a field whose options give precision and scale.
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// The same in any other field. Each value has its own scale, so only text holds them all.
    DecimalText,
}

impl WellKnown {
    /// What the message of this field stands for.
    pub(super) fn of(field: &FieldDescriptor) -> Option<WellKnown> {
        let Kind::Message(message) = field.kind() else { return None };
        // A client cannot replace these files, so their fields are as expected.
        match (message.parent_file().name(), message.name()) {
            ("google/protobuf/timestamp.proto", _) => Some(WellKnown::Timestamp),
            ("google/protobuf/wrappers.proto", _) => Some(WellKnown::Wrapper),
            ("google/protobuf/struct.proto", "Struct") => Some(WellKnown::JsonObject),
            ("google/protobuf/struct.proto", "ListValue") => Some(WellKnown::JsonArray),
            ("google/protobuf/struct.proto", "Value") => Some(WellKnown::JsonValue),
            _ => is_decimal(&message)
                .then(|| declared_decimal(field).unwrap_or(WellKnown::DecimalText)),
        }
    }

    pub(super) fn r#type(self, message: &MessageDescriptor) -> Type {
        match self {
            WellKnown::Timestamp => Type::Timestamp,
            WellKnown::Wrapper => {
                message.get_field(1).map_or(Type::Null, |value| scalar_type(&value.kind()))
            }
            WellKnown::JsonObject | WellKnown::JsonArray | WellKnown::JsonValue => Type::Json,
            WellKnown::Decimal { precision, scale } => Type::Decimal { precision, scale },
            WellKnown::DecimalText => Type::String,
        }
    }

    /// The value for the decoded fields of the message.
    pub(super) fn value<'a>(
        self,
        mut fields: Vec<Value<'a>>,
        budget: &mut Budget,
    ) -> Result<Value<'a>, Misfit> {
        let text = match (self, fields.as_slice()) {
            (WellKnown::Wrapper, [_]) => return Ok(fields.remove(0)),
            (WellKnown::Timestamp, [Value::Long(seconds), Value::Int(nanos)]) => {
                if !SECONDS.contains(seconds) {
                    return Err(
                        format!("{seconds} seconds are not within the years 1 to 9999").into()
                    );
                }
                let nanos = i64::from(*nanos);
                let has_nanos = nanos % NANOS_PER_MICRO > 0 && i128::from(nanos) < SECOND_NANOS;
                if !(has_nanos && budget.shows) {
                    return Ok(Value::Long(seconds * SECOND_MICROS + nanos / NANOS_PER_MICRO));
                }
                let second = calendar::local(seconds * SECOND_MICROS);
                budget.print(&format_args!("{second}.{nanos:09}Z"))?
            }
            (
                WellKnown::Decimal { precision, scale },
                [Value::Bytes(bytes), _, Value::Int(written_scale)],
            ) => {
                let digits = digits(bytes, budget)?;
                let shift = i64::from(scale) - i64::from(*written_scale);
                let rescaled = digits.parse().ok().and_then(|it| number::shifted(it, shift));
                let fitting = rescaled.and_then(|it| scalar::decimal(it, precision));
                let misfit = || {
                    format!(
                        "{} does not fit decimal({precision}, {scale})",
                        with_point(&digits, *written_scale)
                    )
                };
                return Ok(fitting.ok_or_else(misfit)?);
            }
            (WellKnown::DecimalText, [Value::Bytes(bytes), _, Value::Int(scale)]) => {
                with_point(&digits(bytes, budget)?, *scale)
            }
            (WellKnown::JsonObject, [Value::Map(entries)]) => budget.print(&fmt::from_fn(|f| {
                sequence(f, ['{', '}'], entries, |f, (key, value)| {
                    quote(f, string(key))?;
                    write!(f, ":{}", string(value))
                })
            }))?,
            (WellKnown::JsonArray, [Value::List(values)]) => budget.print(&fmt::from_fn(|f| {
                sequence(f, ['[', ']'], values, |f, value| f.write_str(string(value)))
            }))?,
            // The oneof of null, number, string, bool, object and array.
            (WellKnown::JsonValue, [_, Value::Double(number), ..]) => json!(number).to_string(),
            (WellKnown::JsonValue, [_, _, Value::String(text), ..]) => {
                budget.print(&fmt::from_fn(|f| quote(f, text)))?
            }
            (WellKnown::JsonValue, [_, _, _, Value::Boolean(truth), ..]) => truth.to_string(),
            (WellKnown::JsonValue, [.., Value::String(json), _] | [.., Value::String(json)]) => {
                budget.print(json)?
            }
            (WellKnown::JsonValue, _) => "null".to_owned(),
            _ => return Err("its message lacks the usual fields".into()),
        };
        Ok(Value::String(text.into()))
    }

    /// The fields of the message for a value, if that fits.
    pub(super) fn fields(self, json: &Json) -> Option<Json> {
        Some(match self {
            WellKnown::Wrapper => json!({ "value": json }),
            WellKnown::Timestamp => {
                let nanos = ParsedTime::parse(json.as_str()?)?.instant()?;
                let seconds = i64::try_from(nanos.div_euclid(SECOND_NANOS)).ok();
                let seconds = seconds.filter(|it| SECONDS.contains(it))?;
                json!({ "seconds": seconds, "nanos": nanos.rem_euclid(SECOND_NANOS) })
            }
            WellKnown::Decimal { precision, scale } => {
                let Value::Decimal(digits) =
                    scalar::from_json(&Type::Decimal { precision, scale }, json)?
                else {
                    return None;
                };
                decimal_fields(digits, scale.into())
            }
            WellKnown::DecimalText => {
                let text = text_of(json);
                let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((&text, "0"));
                let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
                let scale =
                    i32::try_from(fraction.len()).ok()?.checked_sub(exponent.parse().ok()?)?;
                decimal_fields(format!("{whole}{fraction}").parse().ok()?, scale)
            }
            WellKnown::JsonObject => json!({ "fields": json }),
            WellKnown::JsonArray => json!({ "values": json }),
            WellKnown::JsonValue => match json {
                Json::Null => json!({ "null_value": 0 }),
                Json::Number(_) => json!({ "number_value": json }),
                Json::String(_) => json!({ "string_value": json }),
                Json::Bool(_) => json!({ "bool_value": json }),
                Json::Object(_) => json!({ "struct_value": json }),
                Json::Array(_) => json!({ "list_value": json }),
            },
        })
    }
}

fn string<'a>(value: &'a Value<'_>) -> &'a str {
    if let Value::String(text) = value { text } else { "null" }
}

/// Whether this is Confluent's decimal. A schema may bring its own copy.
pub(super) fn is_decimal(message: &MessageDescriptor) -> bool {
    message.full_name() == "confluent.type.Decimal"
        && message.fields().map(|field| field.kind()).eq([Kind::Bytes, Kind::Uint32, Kind::Int32])
        && message.fields().all(|field| !field.supports_presence() && !field.is_list())
}

/// A part of the field's option `confluent.field_meta`, if it is set.
pub(super) fn meta(field: &FieldDescriptor, name: &str) -> Option<prost_reflect::Value> {
    field.field_descriptor_proto().options.as_ref()?;
    let mut options = field.options();
    let (_, meta) = options
        .extensions_mut()
        .find(|(option, _)| option.full_name() == "confluent.field_meta")?;
    meta.as_message_mut()?.take_field_by_name(name)
}

/// The logical type of Kafka Connect that the field's options name.
pub(super) fn label(field: &FieldDescriptor) -> Option<Label> {
    let parameters = meta(field, "params")?;
    let name = parameters.as_map()?.get(&MapKey::String("connect.name".to_owned()))?;
    Label::of_connect(name.as_str()?, None)
}

fn declared_decimal(field: &FieldDescriptor) -> Option<WellKnown> {
    let parameters = meta(field, "params")?;
    let parameter =
        |name: &str| parameters.as_map()?.get(&MapKey::String(name.to_owned()))?.as_str();
    let scale = parameter("scale")?.parse().ok()?;
    let precision = parameter("precision").map_or(Ok(PRECISION_MAX), str::parse).ok()?;
    let is_valid = (1..=PRECISION_MAX).contains(&precision) && scale <= precision;
    is_valid.then_some(WellKnown::Decimal { precision, scale })
}

fn digits(bytes: &[u8], budget: &mut Budget) -> Result<String, Misfit> {
    if bytes.len() > DECIMAL_BYTES_MAX {
        return Err(format!("the decimal has more than {DECIMAL_BYTES_MAX} bytes").into());
    }
    budget.spend(bytes.len().pow(2) / 16)?;
    Ok(number::digits(bytes))
}

fn decimal_fields(digits: i128, scale: i32) -> Json {
    let sign_bits = digits.leading_zeros().max(digits.leading_ones());
    let needless_bytes = ((sign_bits - 1) / u8::BITS) as usize;
    json!({ "value": STANDARD.encode(&digits.to_be_bytes()[needless_bytes..]), "scale": scale })
}

/// A number as it is written, with or without quotes.
pub(super) fn text_of(json: &Json) -> String {
    json.as_str().map_or_else(|| json.to_string(), str::to_owned)
}
