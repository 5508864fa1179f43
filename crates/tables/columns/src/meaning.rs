//! The logical types of Kafka Connect, Debezium and others: which column type each gets, and how its values are converted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use thetis_schema_formats::calendar::SECOND_MICROS;
use thetis_schema_formats::number;
use thetis_schema_formats::shape::{Label, PRECISION_MAX, Shape, Type as Kind, TypeId};
use thetis_schema_formats::value::Value;

/// Bytes of a decimal, enough for the 1 000 digits that PostgreSQL lets a column declare. Converting them takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 512;

/// Nanoseconds in each unit of time.
const MILLIS: i64 = 1_000_000;
const MICROS: i64 = 1_000;
const NANOS: i64 = 1;

/// What the values of a type stand for, if the type alone does not say it.
pub(crate) struct Meaning {
    /// Values that are not converted share a column only if this is the same.
    pub(crate) unit: String,
    pub(crate) conversion: Option<Conversion>,
}

#[derive(Clone, Debug)]
pub(crate) struct Conversion {
    from: Form,
    pub(crate) to: Kind,
}

/// How a value is written in a record.
#[derive(Clone, Copy, Debug)]
enum Form {
    Days,
    /// A count of so many nanoseconds each.
    Count(i64),
    /// As in RFC 3339, or a UUID.
    Text,
    Base64,
    /// The digits of a decimal with this scale, in two's complement.
    Unscaled(i32),
    /// A struct of a scale and such digits.
    ScaleAndDigits,
    /// A struct of year, month and day.
    DateParts,
    /// A struct of hours, minutes, seconds and nanoseconds.
    TimeParts,
}

impl Meaning {
    /// `is_copy` is for the copy of a database table.
    pub(crate) fn of(shape: &Shape, id: TypeId, is_copy: bool) -> Option<Meaning> {
        let (kind, label) = (&shape.types[id], shape.labels.get(&id));
        let mut conversion = label.and_then(|it| Conversion::of(it, kind, is_copy));
        // Spark cannot open a table that has a column of Iceberg's type `time`.
        if is_copy && *kind == Kind::Time {
            conversion = Some(Conversion { from: Form::Count(MICROS), to: Kind::Time });
        }
        if let Some(time) = conversion.as_mut().filter(|it| is_copy && it.to == Kind::Time) {
            time.to = Kind::String;
        }
        let has_unit = matches!(kind, Kind::Int | Kind::Long | Kind::Bytes);
        let unit = match label {
            _ if conversion.is_none() && !has_unit => return None,
            Some(Label { name, scale: Some(scale), .. }) => format!("{name}({scale})"),
            Some(Label { name, .. }) => name.clone(),
            None => conversion.as_ref().map(|_| String::new())?,
        };
        Some(Meaning { unit, conversion })
    }
}

impl Conversion {
    fn of(label: &Label, kind: &Kind, is_copy: bool) -> Option<Conversion> {
        let of_connect = label.name.strip_prefix("org.apache.kafka.connect.data.");
        let (from, to) = match (of_connect, label.name.trim_start_matches("io.debezium."), kind) {
            (Some("Date"), _, Kind::Int | Kind::Long) => (Form::Days, Kind::Date),
            (Some("Time"), _, Kind::Int | Kind::Long) => (Form::Count(MILLIS), Kind::Time),
            (Some("Timestamp"), _, Kind::Long) => (Form::Count(MILLIS), Kind::Timestamp),
            (Some("Decimal"), _, Kind::Bytes | Kind::Double | Kind::String) => {
                decimal(label.precision, label.scale?)
            }
            (_, "decimal", Kind::Bytes) => decimal(label.precision, label.scale.unwrap_or(0)),
            (_, name, Kind::Int | Kind::Long) => match name.strip_prefix("time.")? {
                "Date" => (Form::Days, Kind::Date),
                "Time" => (Form::Count(MILLIS), Kind::Time),
                "MicroTime" => (Form::Count(MICROS), Kind::Time),
                "NanoTime" => (Form::Count(NANOS), Kind::Time),
                "Timestamp" => (Form::Count(MILLIS), Kind::LocalTimestamp),
                "MicroTimestamp" => (Form::Count(MICROS), Kind::LocalTimestamp),
                "NanoTimestamp" => (Form::Count(NANOS), Kind::LocalTimestamp),
                _ => return None,
            },
            (_, "time.ZonedTimestamp", Kind::String) => (Form::Text, Kind::Timestamp),
            (_, "time.IsoTimestamp", Kind::String) => (Form::Text, Kind::LocalTimestamp),
            (_, "time.IsoDate", Kind::String) => (Form::Text, Kind::Date),
            (_, "time.IsoTime", Kind::String) if !is_copy => (Form::Text, Kind::Time),
            (_, "data.Uuid", Kind::String) => (Form::Text, Kind::Uuid),
            (_, Label::BASE64, Kind::String) => (Form::Base64, Kind::Bytes),
            (_, "data.VariableScaleDecimal", Kind::Struct(_)) => {
                (Form::ScaleAndDigits, Kind::String)
            }
            // Connect's Protobuf has these for its dates and times. Elsewhere, a date may lack its year.
            (_, "google.type.Date", _) if is_copy => (Form::DateParts, Kind::Date),
            (_, "google.type.TimeOfDay", _) if is_copy => (Form::TimeParts, Kind::Time),
            _ => return None,
        };
        Some(Conversion { from, to })
    }

    /// The steps that [`Conversion::apply`] takes beyond the first.
    pub(crate) fn steps(&self, value: &Value<'_>) -> usize {
        match value {
            Value::Bytes(bytes) if bytes.len() <= DECIMAL_BYTES_MAX => bytes.len().pow(2) / 16,
            Value::Struct(parts) => parts.iter().map(|it| self.steps(it)).sum(),
            _ => 0,
        }
    }

    /// Whether [`Conversion::apply`] keeps all digits. Columns have no nanoseconds.
    pub(crate) fn is_exact(&self, value: &Value<'_>) -> bool {
        match (self.from, value) {
            (Form::Count(NANOS), Value::Long(nanos)) => nanos % MICROS == 0,
            (Form::Text, Value::String(text)) => in_micros(text).len() == text.len(),
            _ => true,
        }
    }

    /// None if the column's type has no such value.
    pub(crate) fn apply<'a>(&self, value: &'a Value<'_>) -> Option<Value<'a>> {
        match (self.from, value) {
            (Form::Days, days) => integer(days)?.try_into().ok().map(Value::Int),
            (Form::Count(NANOS), count) => Some(self.micros(integer(count)?.div_euclid(MICROS))),
            (Form::Count(each), count) => {
                Some(self.micros(integer(count)?.checked_mul(each / MICROS)?))
            }
            (Form::Text, Value::String(text)) => self.parse(text),
            (Form::Base64, Value::String(text)) => {
                Some(Value::Bytes(BASE64.decode(&**text).ok()?.into()))
            }
            (Form::Unscaled(scale), Value::Bytes(digits)) => self.decimal(digits, scale),
            (Form::Unscaled(_), Value::String(number)) => Value::parse(&self.to, number),
            (Form::ScaleAndDigits, Value::Struct(parts)) => {
                let scale = integer(parts.first()?)?.try_into().ok()?;
                match parts.get(1)? {
                    Value::Bytes(digits) => self.decimal(digits, scale),
                    Value::String(text) => self.decimal(&BASE64.decode(&**text).ok()?, scale),
                    _ => None,
                }
            }
            (Form::DateParts, Value::Struct(parts)) => {
                let [year, month, day] = integers(parts)?;
                self.parse(&format!("{year}-{month}-{day}"))
            }
            (Form::TimeParts, Value::Struct(parts)) => {
                let [hours, minutes, seconds, nanos] = integers(parts)?;
                let seconds = hours
                    .checked_mul(3_600)?
                    .checked_add(minutes.checked_mul(60)?)?
                    .checked_add(seconds)?;
                Some(self.micros(seconds.checked_mul(SECOND_MICROS)?.checked_add(nanos / MICROS)?))
            }
            _ => None,
        }
    }

    fn micros(&self, micros: i64) -> Value<'static> {
        if self.to != Kind::String {
            return Value::Long(micros);
        }
        // MySQL's times may be negative, and have more than 24 hours.
        let sign = if micros < 0 { "-" } else { "" };
        let seconds = (micros / SECOND_MICROS).abs();
        let fraction = (micros % SECOND_MICROS).abs();
        let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
        Value::String(
            format!("{sign}{hours:02}:{minutes:02}:{:02}.{fraction:06}", seconds % 60).into(),
        )
    }

    fn parse(&self, text: &str) -> Option<Value<'static>> {
        // Debezium ends also the times without a zone with `Z`.
        let text = if self.to == Kind::Timestamp { text } else { text.trim_end_matches('Z') };
        match Value::parse(&self.to, &in_micros(text))? {
            Value::Int(days) => Some(Value::Int(days)),
            Value::Long(micros) => Some(Value::Long(micros)),
            Value::Uuid(bytes) => Some(Value::Uuid(bytes)),
            _ => None,
        }
    }

    fn decimal(&self, digits: &[u8], scale: i32) -> Option<Value<'static>> {
        if let (Kind::Decimal { .. }, Some(number)) =
            (&self.to, crate::layout::decimal_from(digits))
        {
            let zeros = 10_i128.checked_pow(scale.min(0).unsigned_abs())?;
            return number.checked_mul(zeros).map(Value::Decimal);
        }
        let is_text = self.to == Kind::String && digits.len() <= DECIMAL_BYTES_MAX;
        is_text.then(|| Value::String(number::with_point(&number::digits(digits), scale).into()))
    }
}

/// A decimal that Iceberg's cannot hold becomes text. A negative scale counts zeros before the point.
fn decimal(precision: Option<u32>, scale: i32) -> (Form, Kind) {
    let zeros = scale.min(0).unsigned_abs();
    let digits = precision.map_or(PRECISION_MAX.into(), |it| it.saturating_add(zeros));
    let after_point = scale.max(0).unsigned_abs();
    let to = match (u8::try_from(digits.max(after_point)), u8::try_from(after_point)) {
        (Ok(precision @ 1..=PRECISION_MAX), Ok(scale)) => Kind::Decimal { precision, scale },
        _ => Kind::String,
    };
    (Form::Unscaled(scale), to)
}

fn integer(value: &Value<'_>) -> Option<i64> {
    match *value {
        Value::Int(number) => Some(number.into()),
        Value::Long(number) => Some(number),
        _ => None,
    }
}

fn integers<const N: usize>(parts: &[Value<'_>]) -> Option<[i64; N]> {
    parts.iter().map(integer).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// A time as text, without the digits beyond microseconds.
fn in_micros(text: &str) -> std::borrow::Cow<'_, str> {
    const DIGITS: usize = 6;
    let Some((whole, rest)) = text.split_once('.') else { return text.into() };
    let zone = rest.trim_start_matches(|it: char| it.is_ascii_digit());
    if rest.len() - zone.len() <= DIGITS {
        text.into()
    } else {
        format!("{whole}.{}{zone}", &rest[..DIGITS]).into()
    }
}
