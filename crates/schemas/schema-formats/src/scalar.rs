//! The JSON form of values without parts: bytes in base64, times as in RFC 3339, decimals and UUIDs as strings.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use uuid::Uuid;

use crate::calendar;
use crate::shape::Type;
use crate::tree::Json;
use crate::value::Value;

/// The inverse of [`Value::to_json`] for a type without parts.
pub(crate) fn from_json<'a>(r#type: &Type, json: &'a serde_json::Value) -> Option<Value<'a>> {
    read(r#type, &json.into())
}

pub(crate) fn read<'a>(r#type: &Type, json: &Json<'a>) -> Option<Value<'a>> {
    Some(match (r#type, json) {
        (Type::Null, Json::Null) => Value::Null,
        (Type::Boolean, Json::Bool(value)) => Value::Boolean(*value),
        (Type::Int, Json::Number(digits)) => Value::Int(unscaled(digits, 0)?.try_into().ok()?),
        (Type::Long, Json::Number(digits)) => Value::Long(unscaled(digits, 0)?.try_into().ok()?),
        (Type::Float, Json::Number(_)) => {
            Value::Float(json.number().filter(|it| f32::is_finite(*it))?)
        }
        (Type::Double, Json::Number(_)) => {
            Value::Double(json.number().filter(|it| f64::is_finite(*it))?)
        }
        (Type::Float, Json::String(text)) if is_special(text) => Value::Float(text.parse().ok()?),
        (Type::Double, Json::String(text)) if is_special(text) => Value::Double(text.parse().ok()?),
        (Type::Decimal { precision, scale }, Json::Number(text) | Json::String(text)) => {
            decimal(unscaled(text, *scale)?, *precision)?
        }
        (Type::String, Json::String(text)) => Value::String(text.clone()),
        (Type::Bytes, Json::String(text)) => Value::Bytes(BASE64.decode(&**text).ok()?.into()),
        (Type::Uuid, Json::String(text)) => Value::Uuid(Uuid::try_parse(text).ok()?.into_bytes()),
        (Type::Date, Json::String(text)) => Value::Int(calendar::parse_date(text)?),
        (Type::Time, Json::String(text)) => Value::Long(calendar::parse_time(text)?),
        (Type::Timestamp, Json::String(text)) => Value::Long(calendar::parse_timestamp(text)?),
        (Type::LocalTimestamp, Json::String(text)) => Value::Long(calendar::parse_local(text)?),
        (Type::Json, _) => Value::String(json.to_string().into()),
        _ => return None,
    })
}

/// What [`read`] expects, for an error.
pub(crate) fn describe(r#type: &Type) -> String {
    let text = match r#type {
        Type::Null => "null",
        Type::Boolean => "true or false",
        Type::Int => "an integer of 32 bits",
        Type::Long => "an integer of 64 bits",
        Type::Float | Type::Double => "a number",
        Type::Decimal { precision, scale } => {
            return format!("a decimal of {precision} digits, {scale} of them after the point");
        }
        Type::String => "a string",
        Type::Bytes => "bytes in base64",
        Type::Uuid => "a UUID",
        Type::Date => "a date such as 2026-01-31",
        Type::Time => "a time such as 23:59:00",
        Type::Timestamp => "a timestamp such as 2026-01-31T23:59:00Z",
        Type::LocalTimestamp => "a timestamp such as 2026-01-31T23:59:00",
        Type::Json => "JSON",
        Type::List(_) => "an array",
        Type::Map(..) | Type::Struct(_) => "an object",
        Type::Union(_) => "a branch of the union",
    };
    text.to_owned()
}

/// Whether it is a floating point value that JSON has no number for.
pub(crate) fn is_special(text: &str) -> bool {
    matches!(text, "NaN" | "Infinity" | "-Infinity")
}

/// The value, unless it has more than `precision` digits.
pub(crate) fn decimal(unscaled: i128, precision: u8) -> Option<Value<'static>> {
    let bound = 10_u128.checked_pow(precision.into())?;
    (unscaled.unsigned_abs() < bound).then_some(Value::Decimal(unscaled))
}

/// The number `text` times 10 to the power of `scale`, if that is exactly an integer.
pub(crate) fn unscaled(text: &str, scale: u8) -> Option<i128> {
    if let Ok(integer) = text.parse::<i128>() {
        return integer.checked_mul(10_i128.checked_pow(scale.into())?);
    }
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if !whole.ends_with(|it: char| it.is_ascii_digit()) {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let shift = exponent + i64::from(scale) - i64::try_from(fraction.len()).ok()?;
    let factor = 10_i128.checked_pow(shift.unsigned_abs().try_into().ok()?)?;
    if shift >= 0 {
        digits.checked_mul(factor)
    } else {
        (digits % factor == 0).then(|| digits / factor)
    }
}

pub(crate) fn decimal_text(unscaled: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let sign = if unscaled < 0 { "-" } else { "" };
    let mut text = format!("{sign}{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    text
}

/// The name of a value that is not finite.
pub(crate) fn special_text(value: f64) -> &'static str {
    match value {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
