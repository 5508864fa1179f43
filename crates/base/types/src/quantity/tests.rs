//! Each way to write a value is understood, or refused by its cause.

use super::*;

fn assert_refused<T: std::fmt::Debug>(
    read: fn(&str) -> Result<T, QuantityError>,
    cases: &[(&str, &str)],
) {
    for (text, cause) in cases {
        let error = read(text).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{text:?}")) && error.contains(cause), "{error}");
    }
}

#[test]
fn sizes() {
    for (text, expected) in [
        ("1048588", 1_048_588),
        ("1,048,588", 1_048_588),
        ("64MiB", 64 << 20),
        ("64 mib", 64 << 20),
        ("512M", 512 << 20),
        ("1Gi", 1 << 30),
        ("1.5GiB", 3 << 29),
        ("0.1KiB", 102),
        ("1KB", 1_000),
        ("2Gb", 2_000_000_000),
        (" \"4k\"\r", 4_096),
    ] {
        assert_eq!(bytes(text), Ok(expected), "{text}");
    }
    let faults = [
        ("", "64MiB"),
        ("MiB", "64MiB"),
        ("-1", "64MiB"),
        ("64Mb2", "64MiB"),
        ("1 000", "64MiB"),
        ("1.5", "add a unit"),
        ("1,5GiB", "misplaced comma"),
        ("1.048.576", "misplaced comma"),
        ("1,500GB", "may mean 1500 or 1.5;"),
        ("1.024MiB", "may mean 1024 or 1.0240;"),
        ("99999999999TiB", "too large"),
    ];
    assert_refused(bytes, &faults);
}

#[test]
fn durations() {
    for (text, ms) in [
        ("0", 0),
        ("250ms", 250),
        ("0.250s", 250),
        ("1h30m", 5_400_000),
        ("1h 30 min", 5_400_000),
        ("1.5H", 5_400_000),
        ("1w", 604_800_000),
        ("'7 days'", 604_800_000),
    ] {
        assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    let faults = [
        ("250", "has no unit; write 250ms, 250s, 250m, 250h or 250d"),
        ("1h30", "no unit after its last number"),
        ("1M", "minutes or months"),
        ("3 months", "write days"),
        ("500us", "finer"),
        ("1.5ms", "finer"),
        ("1,000ms", "may mean 1000 or 1;"),
        ("PT5S", "5s"),
        ("-5s", "5s"),
        ("5s # short", "5s"),
        ("99999999999999999999d", "too large"),
    ];
    assert_refused(duration, &faults);
}

#[test]
fn counts_and_switches() {
    for text in ["1000", "+1000", "1,000", "1_000", "1000.0", "\u{a0}1000"] {
        assert_eq!(count(text), Ok(1_000_u32), "{text}");
    }
    let faults = [("1.000", "may mean"), ("1.5", "whole"), ("10k", "unit"), ("70000", "too large")];
    assert_refused(count::<u16>, &faults);
    assert_eq!(["True", "YES", "on", "1"].map(switch), [const { Ok(true) }; 4]);
    assert_eq!(["FALSE", "no", "“off”", "0"].map(switch), [const { Ok(false) }; 4]);
    assert_refused(switch, &[("", "neither"), ("ture", "neither")]);
}

#[test]
fn only_quotes_around_all_of_a_text_are_taken_off() {
    for text in ["\"a\",\"b\"", "it's", "\"", "a \"b\""] {
        assert_eq!(bare(text), text);
    }
}

#[test]
fn times_in_other_units_are_recognised() {
    let ms = 1_700_000_000_000;
    assert_eq!(other_time_unit(ms / 1_000), Some(("seconds", ms)));
    assert_eq!(other_time_unit(ms * 1_000), Some(("microseconds", ms)));
    assert_eq!(other_time_unit(ms * 1_000_000), Some(("nanoseconds", ms)));
    assert_eq!([0, 1_000, ms, i64::MAX.cast_unsigned()].map(other_time_unit), [None; 4]);
}
