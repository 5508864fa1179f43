//! Avro's references, errors and values. `java` covers its verdicts and its canonical text.

use std::sync::Arc;

use serde_json::{Value, json};

use super::fails;
use crate::avro::{JsonCodec, Schema};
use crate::tests::Alone as _;
use crate::{Codec as _, Dependency, calendar};

pub(super) fn schema(json: &Value) -> Schema {
    Schema::parse(&json.to_string(), &[]).unwrap()
}

pub(super) fn record(name: &str, fields: &[(&str, Value)]) -> Value {
    let fields: Value = fields.iter().map(|(name, it)| json!({"name": name, "type": it})).collect();
    json!({"type": "record", "name": name, "fields": fields})
}

fn logical(base: &str, name: &str) -> Value {
    json!({"type": base, "logicalType": name, "precision": 4, "scale": 2, "name": "F", "size": 3})
}

#[test]
fn values_have_their_bytes_and_their_json() {
    let uuid = b"\x48123e4567-e89b-12d3-a456-426614174000";
    let cases: [(Value, &str, &[u8]); 16] = [
        (json!("long"), "-9223372036854775808", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (json!("float"), "0.1", b"\xcd\xcc\xcc\x3d"),
        (json!("double"), r#""-Infinity""#, b"\0\0\0\0\0\0\xf0\xff"),
        (json!("string"), r#""é\n""#, b"\x06\xc3\xa9\n"),
        (json!("bytes"), r#""AP8=""#, b"\x04\0\xff"),
        (logical("int", "date"), r#""1969-12-31""#, b"\x01"),
        (logical("int", "time-millis"), r#""00:00:00.064""#, b"\x80\x01"),
        (logical("long", "timestamp-millis"), r#""1969-12-31T23:59:59.999Z""#, b"\x01"),
        (logical("long", "local-timestamp-micros"), r#""1970-01-01T00:00:00.000002""#, b"\x04"),
        (logical("bytes", "decimal"), r#""1.28""#, b"\x04\0\x80"),
        (logical("fixed", "decimal"), r#""-0.02""#, b"\xff\xff\xfe"),
        (logical("string", "uuid"), r#""123e4567-e89b-12d3-a456-426614174000""#, uuid),
        (json!({"type": "enum", "name": "E", "symbols": ["A", "B"]}), r#""B""#, b"\x02"),
        (json!({"type": "map", "values": ["int", "null"]}), r#"{"k":1}"#, b"\x02\x02k\0\x02\0"),
        (
            json!({"type": "array", "items": ["int", "null", "boolean"]}),
            "[1,null,true]",
            b"\x06\0\x02\x02\x04\x01\0",
        ),
        (
            record("R", &[("z", json!("int")), ("a", json!(["null", "R"]))]),
            r#"{"z":1,"a":{"z":2,"a":null}}"#,
            b"\x02\x02\x04\0",
        ),
    ];
    for (definition, shown, payload) in cases {
        let codec = schema(&definition);
        assert_eq!(codec.shown(payload).unwrap(), shown);
        assert_eq!(codec.encoded(&shown.parse().unwrap()).unwrap(), payload, "{shown}");
        fails(codec.decoded(&payload[..payload.len() - 1]), "ends too early");
        fails(codec.decoded(&[payload, b"\0"].concat()), "follow the value");
    }
    let map = schema(&json!({"type": "map", "values": "int"}));
    assert_eq!(map.shown(b"\x04\x02k\x02\x02k\x04\0").unwrap(), r#"{"k":2}"#);
    assert_eq!(schema(&json!(["int", "long"])).encoded(&json!({"long": 1})).unwrap(), [2, 2]);
}

#[test]
fn the_calendar_covers_all_values() {
    assert_eq!(calendar::date(11_016), "2000-02-29");
    assert_eq!(calendar::parse_date("1900-02-29"), None);
    assert_eq!(calendar::parse_timestamp("2001-09-09T03:46:40+02:00"), Some(10_i64.pow(15)));
    for days in (-800_000..800_000).step_by(97).chain([i32::MIN, i32::MAX]) {
        assert_eq!(calendar::parse_date(&calendar::date(days.into())), Some(days));
    }
    for micros in [i64::MIN, i64::MAX] {
        assert_eq!(calendar::parse_local(&calendar::local(micros)), Some(micros));
    }
}

#[test]
fn errors_name_the_field() {
    let order = |price: Value| {
        let lines =
            json!({"type": "array", "items": ["null", record("Line", &[("price", price)])]});
        record("shop.Order", &[("lines", lines)])
    };
    let codec = schema(&order(logical("bytes", "decimal")));
    fails(codec.decoded(b"\x04\0\x02\x04\x7f\xff\0"), "lines[1].price: it is not a decimal of 4");
    fails(
        codec.encoded(&json!({"lines": [{"price": 0.001}]})),
        "lines[0].price: expected a decimal",
    );
    fails(codec.encoded(&json!({"lines": [{}]})), "lines[0].price: it is missing");
    fails(codec.encoded(&json!({"lines": [], "line": 1})), "line: the schema lacks it");
    fails(Schema::parse(&order(json!(["int", "int"])).to_string(), &[]), "field lines.price:");
    let writer = schema(&order(json!("int")));
    for reasons in [codec.reads(&writer), codec.resolves(&writer)] {
        assert_eq!((reasons[0].kind, &*reasons[0].path), ("TYPE_MISMATCH", "Order.lines[].price"));
    }
}

#[test]
fn referenced_types_are_printed_by_name() {
    let id = Dependency { name: "a.Id", text: r#"{"type":"fixed","name":"a.Id","size":1}"# };
    let text = r#"{"name":"a.R", /* note */ "type":"record","z":1,"b":2,
        "fields":[{"name":"id","type":"a.Id","default":"\u00ff"}]}"#;
    fails(Schema::parse(text, &[]), r#""a.Id" is not defined"#);
    let parsed = Schema::parse(text, &[id]).unwrap();
    let start = r#"{"type":"record","name":"R","namespace":"a","fields":[{"name":"id","type":"Id","default":"ÿ"}]"#;
    assert_eq!(parsed.canonical(), format!(r#"{start},"z":1,"b":2}}"#));
    assert_eq!(parsed.normalized(), format!(r#"{start},"b":2,"z":1}}"#));
    assert_eq!(parsed.encoded(&json!({})).unwrap(), [0xff]);
    assert_eq!(Schema::parse(id.text, &[id]).unwrap().canonical(), r#""a.Id""#);
    fails(Schema::parse(&id.text.replace('1', "2"), &[id]), "two different definitions");
}

#[test]
fn pulsars_json_is_read_by_a_lenient_schema() {
    let text = r#"{"type":"record","name":"Outer$R","fields":[
        {"name":"n","type":"int","default":null},
        {"name":"at","type":["null",{"type":"long","logicalType":"timestamp-millis"}]},
        {"name":"next","type":["null",{"type":"Outer$R"}]}]}"#;
    fails(Schema::parse(text, &[]), "not a valid name");
    let codec = JsonCodec::new(Arc::new(Schema::parse_lenient(text).unwrap()));
    let value = codec.decoded(br#"{"x":1.10,"n":1,"at":1.5,"next":{"n":2,"y":[]}}"#).unwrap();
    assert_eq!(
        value.to_json(codec.shape(), codec.shape().root, &mut crate::Budget::default()).unwrap(),
        r#"{"n":1,"at":"1970-01-01T00:00:01.500Z","next":{"n":2,"at":null,"next":null},"_other":{"next/y":[],"x":1.10}}"#
    );
    fails(codec.validated(br#"{"n":1,"next":{"n":"2"}}"#), "next.n: expected an integer");
}
