//! Dates and times as in RFC 3339, for all days and microseconds that a value can hold, also before 1970.

use crate::number::unscaled;

pub(crate) const SECOND_MICROS: i64 = 1_000_000;
const MINUTE_MICROS: i64 = 60 * SECOND_MICROS;
const HOUR_MICROS: i64 = 60 * MINUTE_MICROS;
pub(crate) const DAY_MICROS: i64 = 24 * HOUR_MICROS;

/// Digits of a second's fraction in microseconds.
pub(crate) const MICROS_SCALE: u8 = 6;

const DAYS_IN_400_YEARS: i64 = 146_097;

/// Days from 1970 to the first of January.
fn year_start(year: i64) -> i64 {
    let leap_years = |last: i64| last.div_euclid(4) - last.div_euclid(100) + last.div_euclid(400);
    (year - 1970) * 365 + leap_years(year - 1) - leap_years(1969)
}

fn month_lengths(year: i64) -> [i64; 12] {
    let leap_day = year_start(year + 1) - year_start(year) - 365;
    [31, 28 + leap_day, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
}

pub(crate) fn date(days: i64) -> String {
    // The estimate is never too early.
    let mut year = 1971 + (days * 400).div_euclid(DAYS_IN_400_YEARS);
    while year_start(year) > days {
        year -= 1;
    }
    let mut day = days - year_start(year) + 1;
    let mut month = 1;
    for length in month_lengths(year) {
        if day <= length {
            break;
        }
        day -= length;
        month += 1;
    }
    let sign = if year < 0 { "-" } else { "" };
    format!("{sign}{:04}-{month:02}-{day:02}", year.abs())
}

pub(crate) fn time(micros: i64) -> String {
    let hour = micros / HOUR_MICROS;
    let minute = micros % HOUR_MICROS / MINUTE_MICROS;
    let second = micros % MINUTE_MICROS / SECOND_MICROS;
    let fraction = match micros % SECOND_MICROS {
        0 => String::new(),
        micros if micros % 1000 == 0 => format!(".{:03}", micros / 1000),
        micros => format!(".{micros:06}"),
    };
    format!("{hour:02}:{minute:02}:{second:02}{fraction}")
}

/// Date and time without a zone.
pub(crate) fn local(micros: i64) -> String {
    format!("{}T{}", date(micros.div_euclid(DAY_MICROS)), time(micros.rem_euclid(DAY_MICROS)))
}

/// Days since 1970, if there is such a date.
pub(crate) fn days_of(year: i32, month: usize, day: i64) -> Option<i32> {
    let lengths = month_lengths(year.into());
    let (length, earlier) = lengths.get(..month)?.split_last()?;
    if !(1..=*length).contains(&day) {
        return None;
    }
    (year_start(year.into()) + earlier.iter().sum::<i64>() + day - 1).try_into().ok()
}

/// Microseconds since midnight, if there is such a time.
pub(crate) fn micros_of(hour: u8, minute: u8, micros: i64) -> Option<i64> {
    let is_valid = hour < 24 && minute < 60 && (0..MINUTE_MICROS).contains(&micros);
    is_valid.then(|| i64::from(hour) * HOUR_MICROS + i64::from(minute) * MINUTE_MICROS + micros)
}

pub(crate) fn parse_date(text: &str) -> Option<i32> {
    let (rest, day) = text.rsplit_once('-')?;
    let (year, month) = rest.rsplit_once('-')?;
    days_of(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?)
}

pub(crate) fn parse_time(text: &str) -> Option<i64> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let micros = unscaled(seconds, MICROS_SCALE)?.try_into().ok()?;
    micros_of(hour.parse().ok()?, minute.parse().ok()?, micros)
}

pub(crate) fn parse_local(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't', ' '])?;
    let midnight = i128::from(parse_date(date)?) * i128::from(DAY_MICROS);
    (midnight + i128::from(parse_time(time)?)).try_into().ok()
}

pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    if let Some(local) = text.strip_suffix(['Z', 'z']) {
        return parse_local(local);
    }
    let (local, zone) = text.split_at(text.rfind(['+', '-'])?);
    let offset = parse_time(&zone[1..])?;
    parse_local(local)?.checked_add(if zone.starts_with('+') { -offset } else { offset })
}
