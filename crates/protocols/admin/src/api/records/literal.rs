//! Compares one value of a record with the literal of a condition: as times, as numbers or as texts. Owns which comparisons
//! are refused because their result would be a guess.

use std::cmp::Ordering;
use std::ops::Range;

use thetis_schema_formats::calendar::{
    COMPACT_DATES, DAY_NANOS, ParsedTime, SECOND_NANOS, TimeForm,
};
use thetis_schema_formats::number::unscaled;

/// The years 1973 to 2128, in nanoseconds since 1970. A number falls into them in at most one unit of time.
const EVIDENT_NANOS: Range<i128> = 100_000_000 * SECOND_NANOS..5_000_000_000 * SECOND_NANOS;

/// Bytes of a text that is read as a number.
const NUMBER_BYTES_MAX: usize = 1_000;

const WRITE_A_NUMBER: &str = "write a number such as 1234.5";
const WRITE_A_TIME: &str = "write a time in the form of that value";

/// None if the two are neither equal nor ordered. The error is the remedy for a refusal.
type Compared = Result<Option<Ordering>, &'static str>;

/// A literal other than null, with all its readings.
#[derive(Debug)]
pub(super) struct Literal {
    pub(super) text: String,
    is_quoted: bool,
    /// Whether its operator is one of `<`, `<=`, `>` and `>=`.
    is_bound: bool,
    number: Option<Number>,
    time: Option<ParsedTime>,
}

impl Literal {
    pub(super) fn new(text: String, is_quoted: bool, is_bound: bool) -> Literal {
        let time = if is_bound { start_of(&text) } else { ParsedTime::parse(&text) };
        Literal { number: Number::parse(&text), time, text, is_quoted, is_bound }
    }

    pub(super) fn is_only_text(&self) -> bool {
        self.number.is_none() && self.time.is_none()
    }

    /// How `value` compares with it. `is_text` is false for JSON other than a string.
    pub(super) fn compare(&self, value: &str, is_text: bool) -> Compared {
        // The usual case needs no allocation.
        if !is_text && let (Ok(number), Ok(own)) = (value.parse::<i64>(), self.text.parse()) {
            return Ok(Some(number.cmp(&own)));
        }
        let time = if self.is_bound && self.time.is_some() {
            start_of(value)
        } else {
            ParsedTime::parse(value)
        };
        match (time, self.time) {
            (Some(time), Some(own)) => self.compare_times(time, own),
            (Some(time), None) => match epoch_nanos(&self.text) {
                Some(own) if time.form != TimeForm::TimeOfDay => Ok(Some(time.nanos.cmp(&own))),
                // A year in quotes sorts before all its times.
                _ if self.is_quoted
                    && self.number.is_some()
                    && value.find('-') == Some(self.text.len()) =>
                {
                    Ok(Some(value.cmp(&self.text)))
                }
                _ => refuse_if(self.is_bound || is_like_date(&self.text), WRITE_A_TIME),
            },
            (None, Some(own)) if Number::parse(value).is_some() => match epoch_nanos(value) {
                Some(nanos) => {
                    let time = ParsedTime { form: TimeForm::Timestamp, nanos, zone_nanos: Some(0) };
                    self.compare_times(time, own)
                }
                None => refuse_if(self.is_bound || !is_text, "write a number in the field's unit"),
            },
            (None, Some(_)) => refuse_if(
                is_like_date(value)
                    || (self.is_bound && value.contains(|it: char| it.is_ascii_digit())),
                "that value is not an ISO 8601 time; use contains",
            ),
            (None, None) => self.compare_plain(value, is_text),
        }
    }

    fn compare_times(&self, time: ParsedTime, own: ParsedTime) -> Compared {
        if (time.form == TimeForm::TimeOfDay) != (own.form == TimeForm::TimeOfDay) {
            return Err("only one of them has a date; write the time as the field has it");
        }
        if time.zone_nanos.is_none() && own.zone_nanos.is_some_and(|it| it != 0) {
            return Err("that value has no time zone; leave out the offset");
        }
        let is_within =
            own.form == TimeForm::Date && (1..DAY_NANOS).contains(&(time.nanos - own.nanos));
        if is_within && !self.is_bound {
            return Err("for a whole day, use >= with the date and < with the next");
        }
        Ok(Some(time.nanos.cmp(&own.nanos)))
    }

    fn compare_plain(&self, value: &str, is_text: bool) -> Compared {
        let text = self.text.as_str();
        let as_texts = Ok(Some(value.cmp(text)));
        let wants_same_text =
            is_text && !self.is_bound && (self.is_quoted || is_code(text) || is_code(value));
        if wants_same_text {
            return as_texts;
        }
        // Also a number in a string: decimals and Protobuf's unsigned integers are shown so.
        match (Number::parse(value), &self.number) {
            (Some(number), Some(own)) => Ok(Some(number.compare(own))),
            (Some(_), None) if is_like_amount(text) || (self.is_bound && !is_text) => {
                Err(WRITE_A_NUMBER)
            }
            _ if self.is_quoted && is_text => as_texts,
            (None, Some(_)) => Ok(match value {
                "Infinity" => Some(Ordering::Greater),
                "-Infinity" => Some(Ordering::Less),
                _ => None,
            }),
            _ if matches!(value, "true" | "false") && value.eq_ignore_ascii_case(text) => {
                Ok(Some(Ordering::Equal))
            }
            _ => as_texts,
        }
    }
}

fn refuse_if(is_unclear: bool, remedy: &'static str) -> Compared {
    if is_unclear { Err(remedy) } else { Ok(None) }
}

/// A time, or the start of a month or an hour: `2026-01`, `2026-01-31T12`.
fn start_of(text: &str) -> Option<ParsedTime> {
    let completed = |example: &str, rest| {
        (text.len() == example.len()).then(|| ParsedTime::parse(&[text, rest].concat()))?
    };
    ParsedTime::parse(text)
        .or_else(|| completed("2026-01", "-01"))
        .or_else(|| completed("2026-01-31T12", ":00"))
}

/// A number as a time since 1970, if its size shows its unit: seconds, milliseconds, microseconds or nanoseconds.
fn epoch_nanos(text: &str) -> Option<i128> {
    let mut readings = [9, 6, 3, 0].into_iter().filter_map(|scale| unscaled(text, scale));
    readings.find(|it| *it == 0 || EVIDENT_NANOS.contains(it))
}

/// Whether it begins as `31.01.2026`, `1/31/26` or `2026-02-30` do, or is a number such as `20260131`.
fn is_like_date(text: &str) -> bool {
    let parts = text.split([' ', 'T']).next().unwrap_or(text).split(['-', '/', '.']).take(4);
    parts.map(|it| it.parse::<u16>().is_ok()).eq([true; 3])
        || text.parse().is_ok_and(|it| COMPACT_DATES.contains(&it))
}

/// Such as `1,000`, `12,50` or `$5`.
fn is_like_amount(text: &str) -> bool {
    const MARKS: [char; 7] = [',', '_', '$', '€', '£', '%', '\u{2212}'];
    text.contains(MARKS)
        && text.chars().all(|it| matches!(it, '0'..='9' | '.' | '-') || MARKS.contains(&it))
}

/// Such as the postcode `01067` or the phone number `+4930123`, which would lose a character as a number.
fn is_code(text: &str) -> bool {
    matches!(text.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..]) && !text.contains('.')
}

/// An exact decimal: `0.digits` times ten to the `exponent`.
#[derive(Debug)]
struct Number {
    /// How it compares with zero.
    sign: Ordering,
    exponent: i64,
    /// Without zeros at either end.
    digits: String,
}

impl Number {
    fn parse(text: &str) -> Option<Number> {
        if text.len() > NUMBER_BYTES_MAX || !text.parse().is_ok_and(f64::is_finite) {
            return None;
        }
        let unsigned = text.trim_start_matches(['+', '-']);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let digits = all.trim_start_matches('0');
        let before_point =
            i64::try_from(digits.len()).ok()? - i64::try_from(fraction.len()).ok()?;
        let sign = digits.len().cmp(&0);
        Some(Number {
            sign: if text.starts_with('-') { sign.reverse() } else { sign },
            exponent: before_point + i64::from(exponent.parse::<i16>().ok()?),
            digits: digits.trim_end_matches('0').to_owned(),
        })
    }

    fn compare(&self, other: &Number) -> Ordering {
        let by_size = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(match self.sign {
            Ordering::Less => by_size.reverse(),
            Ordering::Equal => Ordering::Equal,
            Ordering::Greater => by_size,
        })
    }
}
