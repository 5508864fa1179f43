//! Sizes, durations, counts and switches as people type them: the one parser of each, for flags, variables, files and
//! parameters. A text with two likely meanings is refused. Owns no bounds and no defaults.

use std::time::Duration;

/// Why a text is no value. The message names the text, the cause and what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} {fault}")]
pub struct QuantityError {
    found: String,
    fault: String,
}

const NO_SIZE: &str = "is not a size; write bytes or a unit: 64MiB, 4KiB, 1048576";
const NO_DURATION: &str =
    "is not a duration; write a number and a unit: 250ms, 5s, 10m, 2h, 7d, 1h30m";
const NO_COUNT: &str = "is not a whole number; write one without sign or unit, such as 4";
const TOO_LARGE: &str = "is too large; write a smaller value";

const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('“', '”'), ('„', '“'), ('‘', '’')];

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The units in which durations are shown, largest first.
pub const TIME_UNITS: [(&str, u64); 5] =
    [("d", DAY_MS), ("h", HOUR_MS), ("m", MINUTE_MS), ("s", SECOND_MS), ("ms", 1)];

/// `text` without the blanks and quotes around it, which files of variables and copied commands leave behind.
#[must_use]
pub fn bare(text: &str) -> &str {
    let is_blank = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let text = text.trim_matches(is_blank);
    let inside = |(open, close): (char, char)| {
        let inner = text.strip_prefix(open)?.strip_suffix(close)?;
        (!inner.contains(close)).then_some(inner)
    };
    QUOTES.into_iter().find_map(inside).map_or(text, bare)
}

/// Reads `true`, `yes`, `on` or `1`, and their opposites, in any case.
///
/// # Errors
/// Any other text.
pub fn switch(text: &str) -> Result<bool, QuantityError> {
    reading(text, |text| match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("is neither true nor false".to_owned()),
    })
}

/// Reads a whole number that is not negative: `1000`, `1,000` or `1_000`.
///
/// # Errors
/// Any other text, or a number that `T` cannot hold.
pub fn count<T: TryFrom<u64>>(text: &str) -> Result<T, QuantityError> {
    reading(text, |text| {
        let (number, unit) = Number::split(text, NO_COUNT)?;
        let (count, is_exact) = number.times(1)?;
        if !unit.is_empty() || !is_exact {
            return Err(NO_COUNT.to_owned());
        }
        T::try_from(count).map_err(|_| TOO_LARGE.to_owned())
    })
}

/// Reads a number of bytes: `1048576`, `64MiB`, `1Gi`, `1.5GB`. `K`, `M`, `G` and `T` alone are powers of 1024, as in Java,
/// Docker and systemd.
///
/// # Errors
/// Any other text.
pub fn bytes(text: &str) -> Result<u64, QuantityError> {
    reading(text, |text| {
        let (number, unit) = Number::split(text, NO_SIZE)?;
        let factor = size_factor(&unit.to_ascii_lowercase()).ok_or(NO_SIZE)?;
        match number.times(factor)? {
            (_, false) if factor == 1 => {
                Err("is a part of a byte; add a unit, such as GiB".to_owned())
            }
            (bytes, _) => Ok(bytes),
        }
    })
}

fn size_factor(unit: &str) -> Option<u64> {
    if matches!(unit, "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let mut prefixes = ['k', 'm', 'g', 't', 'p'].into_iter().zip(1..);
    let (rest, power) = prefixes.find_map(|(it, power)| Some((unit.strip_prefix(it)?, power)))?;
    match rest {
        "" | "i" | "ib" => Some(1024_u64.pow(power)),
        "b" => Some(1000_u64.pow(power)),
        _ => None,
    }
}

/// Reads a duration of whole milliseconds: `250ms`, `1h30m`, `1.5h`, `2 weeks`. Only `0` needs no unit.
///
/// # Errors
/// Any other text.
pub fn duration(text: &str) -> Result<Duration, QuantityError> {
    reading(text, |text| {
        let mut total_ms: u64 = 0;
        let mut rest = text;
        loop {
            let (number, after) = Number::split(rest, NO_DURATION)?;
            if after.is_empty() && rest == text {
                return match number.digits {
                    0 => Ok(Duration::ZERO),
                    _ => Err(format!(
                        "has no unit; write {text}ms, {text}s, {text}m, {text}h or {text}d"
                    )),
                };
            }
            let unit_bytes = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
            let (unit, after) = after.split_at(unit_bytes);
            let (ms, is_exact) = number.times(time_factor(unit)?)?;
            if !is_exact {
                return Err("is finer than a millisecond; write whole milliseconds".to_owned());
            }
            total_ms = total_ms.checked_add(ms).ok_or(TOO_LARGE)?;
            rest = after.trim_start();
            if rest.is_empty() {
                return Ok(Duration::from_millis(total_ms));
            }
        }
    })
}

fn time_factor(unit: &str) -> Result<u64, &'static str> {
    if unit == "M" {
        return Err("may mean minutes or months; write m for minutes, or days such as 30d");
    }
    match unit.to_ascii_lowercase().as_str() {
        "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => Ok(1),
        "s" | "sec" | "secs" | "second" | "seconds" => Ok(SECOND_MS),
        "m" | "min" | "mins" | "minute" | "minutes" => Ok(MINUTE_MS),
        "h" | "hr" | "hrs" | "hour" | "hours" => Ok(HOUR_MS),
        "d" | "day" | "days" => Ok(DAY_MS),
        "w" | "week" | "weeks" => Ok(7 * DAY_MS),
        "y" | "year" | "years" => Ok(365 * DAY_MS),
        "mo" | "month" | "months" => {
            Err("is in months, which differ in length; write days, such as 30d")
        }
        "us" | "µs" | "ns" => Err("is finer than a millisecond; write whole milliseconds"),
        "" => Err("has no unit after its last number; write one, as in 1h30m"),
        _ => Err(NO_DURATION),
    }
}

/// Whether `text` is one of the words for "no limit".
#[must_use]
pub fn is_unlimited(text: &str) -> bool {
    ["forever", "unlimited", "infinite", "-1"].iter().any(|it| it.eq_ignore_ascii_case(bare(text)))
}

/// If `number` is a time of our days in another unit than milliseconds since 1970: that unit, and the milliseconds. Numbers
/// near 0 and near the largest are in no other unit; programs use them for the beginning and the end.
#[must_use]
pub fn other_time_unit(number: u64) -> Option<(&'static str, u64)> {
    match number {
        100_000_000..100_000_000_000 => Some(("seconds", number * 1_000)),
        100_000_000_000_000..100_000_000_000_000_000 => Some(("microseconds", number / 1_000)),
        100_000_000_000_000_000..4_000_000_000_000_000_000 => {
            Some(("nanoseconds", number / 1_000_000))
        }
        _ => None,
    }
}

fn reading<T>(
    text: &str,
    read: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, QuantityError> {
    let text = bare(text);
    read(text).map_err(|fault| QuantityError { found: text.to_owned(), fault })
}

/// A decimal number: `digits` divided by `divisor`.
#[derive(Clone, Copy)]
struct Number {
    digits: u128,
    divisor: u128,
}

impl Number {
    /// The number with which `text` begins, and what follows it. `no_number` is the fault if there is none.
    fn split<'a>(text: &'a str, no_number: &str) -> Result<(Number, &'a str), String> {
        let text = text.strip_prefix('+').unwrap_or(text);
        let end = text.find(|c: char| !c.is_ascii_digit() && !".,_".contains(c));
        let (written, rest) = text.split_at(end.unwrap_or(text.len()));
        let (written, rest) = (written.replace('_', ""), rest.trim_start());
        if !written.ends_with(|c: char| c.is_ascii_digit()) {
            return Err(no_number.to_owned());
        }
        let (whole, fraction) = written.split_once('.').unwrap_or((&written, ""));
        // Where a comma is the decimal mark, a point separates thousands. Without a unit, a comma is no decimal mark.
        let groups = |mark| thousands(&written, mark);
        if groups('.') == Some(1) || (groups(',') == Some(1) && !rest.is_empty()) {
            let (large, small) = (written.replace([',', '.'], ""), written.replace(',', "."));
            let small = match small.trim_end_matches('0').trim_end_matches('.') {
                same if same == small => format!("{small}0"),
                shorter => shorter.to_owned(),
            };
            return Err(format!("may mean {large} or {small}; write one of these numbers"));
        }
        if fraction.contains(['.', ',']) || (whole.contains(',') && thousands(whole, ',').is_none())
        {
            return Err("has a misplaced comma or point; write 1.5 or 1500".to_owned());
        }
        let digits = format!("{}{fraction}", whole.replace(',', "")).parse().ok();
        let divisor = u32::try_from(fraction.len()).ok().and_then(|it| 10_u128.checked_pow(it));
        let (digits, divisor) = digits.zip(divisor).ok_or(TOO_LARGE)?;
        Ok((Number { digits, divisor }, rest))
    }

    /// The product, rounded down, and whether it is exact.
    fn times(self, factor: u64) -> Result<(u64, bool), &'static str> {
        let product = self.digits.checked_mul(factor.into()).ok_or(TOO_LARGE)?;
        let whole = u64::try_from(product / self.divisor).map_err(|_| TOO_LARGE)?;
        Ok((whole, product.is_multiple_of(self.divisor)))
    }
}

/// How often `mark` stands in `number`, if it can separate thousands each time.
fn thousands(number: &str, mark: char) -> Option<usize> {
    let (first, rest) = number.split_once(mark)?;
    let is_first = (1..=3).contains(&first.len()) && !first.starts_with('0');
    let is_group = |group: &str| group.len() == 3 && group.bytes().all(|it| it.is_ascii_digit());
    (is_first && rest.split(mark).all(is_group)).then(|| rest.split(mark).count())
}

#[cfg(test)]
mod tests;
