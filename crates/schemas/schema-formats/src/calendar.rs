//! Dates and times as in RFC 3339, for all days and microseconds that a value can hold, also before 1970.

/// Microseconds in a second.
pub const SECOND_MICROS: i64 = 1_000_000;
const MINUTE_MICROS: i64 = 60 * SECOND_MICROS;
const HOUR_MICROS: i64 = 60 * MINUTE_MICROS;
/// Microseconds in a day.
pub const DAY_MICROS: i64 = 24 * HOUR_MICROS;

/// Digits of a second's fraction in microseconds.
pub(crate) const MICROS_SCALE: u8 = 6;

/// Nanoseconds in a second.
pub const SECOND_NANOS: i128 = 1_000_000_000;
/// Nanoseconds in a day.
pub const DAY_NANOS: i128 = 86_400 * SECOND_NANOS;
const MICRO_NANOS: i128 = 1000;

/// Bytes of a text that is read as a time.
const TEXT_BYTES_MAX: usize = 64;

/// Numbers that read as a date without its hyphens.
pub const COMPACT_DATES: std::ops::Range<i64> = 19_000_101..22_000_101;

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
#[must_use]
pub fn days_of(year: i32, month: usize, day: i64) -> Option<i32> {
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

/// The parts that the text of a time has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeForm {
    /// `2026-01-31`
    Date,
    /// `23:59:00`
    TimeOfDay,
    /// `2026-01-31T23:59:00`
    Timestamp,
}

/// A date, a time of day or a timestamp, read from text.
#[derive(Clone, Copy, Debug)]
pub struct ParsedTime {
    /// Which of them it is.
    pub form: TimeForm,
    /// Since 1970, or since midnight for a time of day. In UTC if it has a zone.
    pub nanos: i128,
    /// How far its zone is ahead of UTC, if it has one.
    pub zone_nanos: Option<i128>,
}

impl ParsedTime {
    /// Also takes what databases and `date` print: a space for the `T`, no seconds, and zones such as `+0530`, `+01` or `UTC`.
    #[must_use]
    pub fn parse(text: &str) -> Option<ParsedTime> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let midnight = |date| Some(i128::from(parse_date(date)?) * DAY_NANOS);
        let Some((to_hour, _)) = text.split_once(':') else {
            return Some(ParsedTime {
                form: TimeForm::Date,
                nanos: midnight(text)?,
                zone_nanos: None,
            });
        };
        let (form, start, time) = match to_hour.find(['T', 't', ' ']) {
            Some(at) => (TimeForm::Timestamp, midnight(&text[..at])?, &text[at + 1..]),
            None => (TimeForm::TimeOfDay, 0, text),
        };
        let (clock, zone_nanos) = match time.find(['Z', 'z', '+', '-', ' ']) {
            Some(at) => (&time[..at], Some(zone_nanos(time[at..].trim_start())?)),
            None => (time, None),
        };
        let nanos = start + clock_nanos(clock)? - zone_nanos.unwrap_or(0);
        Some(ParsedTime { form, nanos, zone_nanos })
    }

    /// Its nanoseconds, if it is a timestamp with a zone.
    pub(crate) fn instant(self) -> Option<i128> {
        (self.form == TimeForm::Timestamp && self.zone_nanos.is_some()).then_some(self.nanos)
    }

    /// Its nanoseconds, if it has this form and no zone.
    fn without_zone(self, form: TimeForm) -> Option<i128> {
        (self.form == form && self.zone_nanos.is_none()).then_some(self.nanos)
    }
}

/// A number of one or two digits.
fn short_number(text: &str) -> Option<u8> {
    text.parse().ok().filter(|_| text.len() <= 2 && !text.starts_with('+'))
}

fn minute_start(hour: &str, minute: &str) -> Option<i128> {
    Some(i128::from(micros_of(short_number(hour)?, short_number(minute)?, 0)?) * MICRO_NANOS)
}

fn clock_nanos(text: &str) -> Option<i128> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let (second, fraction) = seconds.split_once(['.', ',']).unwrap_or((seconds, "0"));
    let second = short_number(second).filter(|it| *it < 60)?;
    let scaled = i128::from(fraction.parse::<u64>().ok()?) * SECOND_NANOS;
    let divisor = 10_i128.checked_pow(fraction.len().try_into().ok()?)?;
    let whole = minute_start(hour, minute)? + i128::from(second) * SECOND_NANOS;
    (scaled % divisor == 0).then_some(whole + scaled / divisor)
}

fn zone_nanos(text: &str) -> Option<i128> {
    // Java adds the name of the zone: `+01:00[Europe/Paris]`.
    let text = text.strip_suffix(']').and_then(|it| it.split_once('[')).map_or(text, |it| it.0);
    if matches!(text, "Z" | "z" | "UTC") {
        return Some(0);
    }
    let digits = text.strip_prefix(['+', '-'])?;
    let nanos = match digits.len() {
        _ if digits.contains(':') => clock_nanos(digits)?,
        2 => minute_start(digits, "0")?,
        4 => minute_start(digits.get(..2)?, digits.get(2..)?)?,
        _ => return None,
    };
    Some(if text.starts_with('-') { -nanos } else { nanos })
}

fn whole_micros(nanos: i128) -> Option<i64> {
    (nanos / MICRO_NANOS).try_into().ok().filter(|_| nanos % MICRO_NANOS == 0)
}

pub(crate) fn parse_date(text: &str) -> Option<i32> {
    let (rest, day) = text.rsplit_once('-')?;
    let (year, month) = rest.rsplit_once('-')?;
    // In 31-01-26, the year could be the first number or the last.
    if year.trim_start_matches(['+', '-']).len() < 4 {
        return None;
    }
    days_of(year.parse().ok()?, short_number(month)?.into(), short_number(day)?.into())
}

pub(crate) fn parse_time(text: &str) -> Option<i64> {
    whole_micros(ParsedTime::parse(text)?.without_zone(TimeForm::TimeOfDay)?)
}

pub(crate) fn parse_local(text: &str) -> Option<i64> {
    whole_micros(ParsedTime::parse(text)?.without_zone(TimeForm::Timestamp)?)
}

pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    whole_micros(ParsedTime::parse(text)?.instant()?)
}
