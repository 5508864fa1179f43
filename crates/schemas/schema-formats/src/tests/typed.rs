//! JSON that people type is encoded as they mean it, or refused.

use super::fails;
use crate::{Budget, Format, Parsed, ValueError};

fn stored(format: Format, schema: &str, json: &str) -> Result<String, ValueError> {
    let codec = Parsed::parse(format, schema, &[]).unwrap().codec(&[]).unwrap();
    let budget = &mut Budget::default();
    codec.to_json(&codec.encode_text(json.as_bytes(), budget)?, budget)
}

fn in_protobuf(r#type: &str, json: &str) -> Result<String, ValueError> {
    let schema = format!(
        r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/struct.proto";
        import "confluent/type/decimal.proto"; message M {{ {type} a = 1; }}"#
    );
    let shown = stored(Format::Protobuf, &schema, &format!(r#"{{"a":{json}}}"#))?;
    Ok(shown[r#"{"a":"#.len()..shown.len() - 1].to_owned())
}

#[test]
fn a_date_that_has_two_readings_is_refused() {
    let date = r#"{"type": "int", "logicalType": "date"}"#;
    for json in [r#""04-05-24""#, r#""4-5-6""#, r#""04/05/2024""#, "20240504"] {
        fails(stored(Format::Avro, date, json), &format!("such as 2026-01-31, found {json}"));
    }
    fails(in_protobuf("google.protobuf.Timestamp", r#""04-05-24T08:00:00Z""#), "such as 2026");
}

#[test]
fn a_timestamp_has_many_spellings_but_needs_a_zone() {
    let schema = r#"{"type": "long", "logicalType": "timestamp-micros"}"#;
    let at = |time| stored(Format::Avro, schema, &format!(r#""2024-05-04{time}""#));
    for time in ["T13:30+0530", " 06:00:00-02", " 08:00:00,000 UTC", "T10:00+02:00[Europe/Rome]"] {
        assert_eq!(at(time).unwrap(), r#""2024-05-04T08:00:00Z""#);
    }
    for time in [
        "",
        "T08:00",
        "T08:00:1e1Z",
        "T08:00:07.Z",
        "T08:00:60Z",
        "T08:00+530",
        " 8:00 PM",
        "T08:00:00.0000001Z",
    ] {
        fails(at(time), "expected a timestamp");
    }
}

#[test]
fn protobuf_keeps_nanoseconds() {
    let time = r#""1969-12-31T23:59:59.000000007Z""#;
    assert_eq!(in_protobuf("google.protobuf.Timestamp", time).unwrap(), time);
}

#[test]
fn a_number_keeps_all_its_digits() {
    let decimal = r#"{"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 18}"#;
    let number = "3.000000000000000001";
    assert_eq!(stored(Format::Avro, decimal, number).unwrap(), format!("{number:?}"));
    assert_eq!(in_protobuf("confluent.type.Decimal", number).unwrap(), format!("{number:?}"));
    let object = stored(Format::Json, "{}", &format!(r#"{{"b": 1, "a": {number}}}"#));
    assert_eq!(object.unwrap(), format!(r#"{{"a":{number},"b":1}}"#));
    for r#type in ["repeated double", "google.protobuf.Value"] {
        assert_eq!(in_protobuf(r#type, "[0.10000000000000001]").unwrap(), "[0.1]");
    }
    fails(in_protobuf("string", "1.50"), "expected string, found 1.50");
}
