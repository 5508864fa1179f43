//! A place in a partition as the command line says it: an end, an offset or a time. Owns which times are refused as
//! mistakes, and tells the user which time was understood.

use std::collections::BTreeMap;
use std::str::FromStr;

use thetis::SystemClock;
use thetis_admin::api::readers::changes::AHEAD_MS_MAX;
use thetis_schema_formats::calendar;
use thetis_types::clock::Clock as _;
use thetis_types::quantity::{self, bare, other_time_unit};

use crate::exit::Failure;
use crate::output;
use thetis_link::client::{Position, Start};

const FORMS: &str =
    "write beginning, end, end-10, an offset such as 42, @-2h or @2026-01-31T12:00:00Z";

/// What the errors about a time suggest. That depends on what else the flag accepts.
struct TimeHints {
    forms: &'static str,
    too_early: &'static str,
    too_late: &'static str,
}

const PLACE_HINTS: TimeHints = TimeHints {
    forms: FORMS,
    too_early: "correct it, or write beginning",
    too_late: "correct it, or write end",
};
const TIMESTAMP_HINTS: TimeHints = TimeHints {
    forms: "write now, -2h, 2026-01-31T12:00:00Z, or milliseconds since 1970",
    too_early: "correct it",
    too_late: "correct it",
};

/// The units that may follow a number after `@`, with their nanoseconds.
const UNITS: [(&str, u128); 4] =
    [("ns", 1), ("us", 1_000), ("ms", 1_000_000), ("s", 1_000_000_000)];

/// A place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place(pub(crate) Start);

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Place, String> {
        let text = bare(text);
        if let Some(time) = text.strip_prefix('@') {
            let ms = time_ms(time, SystemClock::default().wall_ms(), &PLACE_HINTS)?;
            return Ok(Place(Start::Time(ms)));
        }
        let count = |digits| quantity::count(digits).map_err(|_| FORMS.to_owned());
        Ok(Place(match text.to_ascii_lowercase().as_str() {
            // The second words are those of Apache Kafka's tools.
            "beginning" | "earliest" => Start::Beginning,
            "end" | "latest" => Start::End,
            other => match other.strip_prefix("end-") {
                Some(back) => Start::BeforeEnd(count(back)?),
                None => Start::Offset(count(other)?),
            },
        }))
    }
}

impl Place {
    /// Also takes `-10` for `end-10`, as kcat does. Commands that change something do not: to Kafka's tools, -1 is the end.
    pub(crate) fn for_reading(text: &str) -> Result<Place, String> {
        match bare(text).strip_prefix('-') {
            Some(count) => format!("end-{count}").parse(),
            None => text.parse(),
        }
    }

    /// Refuses a range that ends before it begins.
    pub(crate) fn precedes(self, until: Place) -> Result<(), Failure> {
        let is_reversed = match (self.0, until.0) {
            (Start::Time(from), Start::Time(until))
            | (Start::Offset(from), Start::Offset(until)) => from > until,
            (Start::BeforeEnd(from), Start::BeforeEnd(until)) => from < until,
            _ => false,
        };
        match is_reversed {
            true => Err(Failure::usage("--until is before --from").hint("exchange the two")),
            false => Ok(()),
        }
    }

    /// For a time, says which one it is. Refuses one in the future that no record at `positions` has: it would mean the
    /// end, and so delete or skip everything.
    pub(crate) fn confirm<'a>(
        self,
        positions: impl IntoIterator<Item = &'a BTreeMap<i32, Position>>,
    ) -> Result<(), Failure> {
        let Start::Time(ms) = self.0 else { return Ok(()) };
        let ahead_ms = ms - SystemClock::default().wall_ms();
        let distance = output::duration(ahead_ms.unsigned_abs() / 1_000 * 1_000);
        let direction = if ahead_ms > 0 { "from now" } else { "ago" };
        let time = format!("{}, {distance} {direction}", output::time(ms));
        let mut all = positions.into_iter().flat_map(BTreeMap::values);
        if ahead_ms > AHEAD_MS_MAX && all.all(|position| position.next >= position.end) {
            let why = format!("the time is {time}, and no record is that late");
            return Err(Failure::usage(why).hint("correct it, or write end"));
        }
        output::note(&format!("the time is {time}"));
        Ok(())
    }
}

/// Milliseconds since 1970 of a time, with or without `@`.
pub(crate) fn timestamp(text: &str) -> Result<i64, String> {
    time_ms(bare(text).trim_start_matches('@'), SystemClock::default().wall_ms(), &TIMESTAMP_HINTS)
}

/// Milliseconds since 1970 of what follows `@`.
fn time_ms(text: &str, now_ms: i64, hints: &TimeHints) -> Result<i64, String> {
    let TimeHints { forms, too_early, too_late } = *hints;
    if text.eq_ignore_ascii_case("now") {
        return Ok(now_ms);
    }
    if let Some(ago) = text.strip_prefix('-') {
        let ago = quantity::duration(ago).map_err(|error| format!("{error}; or {forms}"))?;
        return Ok(i64::try_from(ago.as_millis()).map_or(0, |ago_ms| (now_ms - ago_ms).max(0)));
    }
    let with_unit = |(unit, nanos): (&'static str, u128)| {
        let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
        Some((u128::from(number) * nanos / 1_000_000, unit))
    };
    let ms = match (text.parse(), UNITS.into_iter().find_map(with_unit)) {
        (Ok(number), _) => plain_ms(number)?,
        // Not the first years of the epoch, but a time ago without its sign.
        (_, Some((..100_000_000_000, "s"))) => {
            return Err(format!("for a time ago write @-{text}"));
        }
        (_, Some((ms, _))) => i64::try_from(ms).unwrap_or(i64::MAX),
        _ => rfc3339_ms(text).ok_or(forms)?,
    };
    match ms {
        // Kafka's protocol has other meanings for negative times.
        ..0 => Err(format!("the time is before 1970; {too_early}")),
        0..=output::TIME_MS_MAX => Ok(ms),
        _ => Err(format!("the time is after the year 9999; {too_late}")),
    }
}

/// A number without a unit is milliseconds, unless it is far more likely something else.
fn plain_ms(number: u64) -> Result<i64, String> {
    let ms = i64::try_from(number).unwrap_or(i64::MAX);
    if let Some(date) = date_without_dashes(&number.to_string()) {
        return Err(format!("{number} looks like a date; write @{date}, or @{number}ms"));
    }
    let Some((unit, meant)) = other_time_unit(number) else { return Ok(ms) };
    let time = output::time(meant.cast_signed());
    Err(format!(
        "{number} looks like {unit} since 1970, and a number is milliseconds; write @{meant} or @{time}"
    ))
}

/// `2026`, `20260131` or `202601311200` in RFC 3339, if it is a date of this century.
fn date_without_dashes(digits: &str) -> Option<String> {
    let rest = "20000101000000".get(digits.len()..)?;
    let full = format!("{digits}{rest}");
    let is_likely =
        [4, 8, 12, 14].contains(&digits.len()) && ("2010".."2100").contains(&&full[..4]);
    let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| &full[at..at + 2]);
    let date = format!("{}-{month}-{day}T{hour}:{minute}:{second}Z", &full[..4]);
    (is_likely && rfc3339_ms(&date).is_some()).then_some(date)
}

/// Milliseconds since 1970 of an RFC 3339 time; without an offset it is taken as UTC.
fn rfc3339_ms(text: &str) -> Option<i64> {
    let datetime: toml::value::Datetime = text.parse().ok()?;
    let date = datetime.date?;
    let (hour, minute, second, nano) = match datetime.time {
        Some(time) => {
            (time.hour, time.minute, time.second.unwrap_or(0), time.nanosecond.unwrap_or(0))
        }
        None => (0, 0, 0, 0),
    };
    let offset_minutes = match datetime.offset {
        Some(toml::value::Offset::Custom { minutes }) => i64::from(minutes),
        _ => 0,
    };
    let minutes = i64::from(hour) * 60 + i64::from(minute) - offset_minutes;
    let days = calendar::days_of(date.year.into(), date.month.into(), date.day.into())?;
    let seconds = i64::from(days) * 86_400 + minutes * 60 + i64::from(second);
    Some(seconds * 1_000 + i64::from(nano) / 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;

    #[test]
    fn places_are_read() {
        let place = |text: &str| text.parse::<Place>().map(|place| place.0);
        assert_eq!(place("beginning"), Ok(Start::Beginning));
        assert_eq!(place("END"), Ok(Start::End));
        assert_eq!(place("end-1,000"), Ok(Start::BeforeEnd(1_000)));
        assert_eq!(place("42"), Ok(Start::Offset(42)));
        assert_eq!(place("@1700000000000"), Ok(Start::Time(NOW_MS)));
        for bad in
            ["", "-1", "@-2", "@-h", "end-", "end--1", "@", "@yesterday", "@12:00:00", "start"]
        {
            assert!(place(bad).unwrap_err().contains("beginning"), "{bad}");
        }
    }

    #[test]
    fn the_errors_of_a_timestamp_suggest_no_place() {
        assert_eq!(timestamp("1969-01-01").unwrap_err(), "the time is before 1970; correct it");
        assert!(timestamp("yesterday").unwrap_err().starts_with("write now, "));
    }

    #[test]
    fn times_are_read() {
        for (text, ms) in [
            ("2023-11-14T22:13:20Z", NOW_MS),
            ("2023-11-14 23:13:20.250+01:00", NOW_MS + 250),
            ("1970-01-01", 0),
            ("2000-02-29", 951_782_400_000),
            ("1003", 1_003),
            ("1700000000ms", 1_700_000_000),
            ("1700000000s", NOW_MS),
            ("1700000000000000us", NOW_MS),
            ("now", NOW_MS),
            ("-1h30m", NOW_MS - 5_400_000),
            ("-100y", 0),
        ] {
            assert_eq!(time_ms(text, NOW_MS, &PLACE_HINTS), Ok(ms), "{text}");
        }
    }

    #[test]
    fn implausible_times_are_refused_with_the_remedy() {
        for (text, remedy) in [
            (
                "1700000000",
                "seconds since 1970, and a number is milliseconds; write @1700000000000 or @2023-11-14T22:13:20.000Z",
            ),
            ("1700000000000000", "microseconds"),
            ("1700000000000000000", "nanoseconds"),
            ("9223372036854775807", "write end"),
            ("1700000000000s", "write end"),
            ("20260131", "write @2026-01-31T00:00:00Z"),
            ("202601311205", "write @2026-01-31T12:05:00Z"),
            ("2026", "looks like a date"),
            ("30s", "write @-30s"),
            ("1969-12-31T23:59:59.999Z", "before 1970"),
        ] {
            let refusal = time_ms(text, NOW_MS, &PLACE_HINTS).unwrap_err();
            assert!(refusal.contains(remedy), "{text}: {refusal}");
        }
    }
}
