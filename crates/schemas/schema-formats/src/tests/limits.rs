//! Schemas and values that would take hours, all memory or the whole stack without limits.

use serde_json::{Value, json};

use super::avro::{record, schema as avro};
use super::fails;
use crate::avro::binary::write_long;
use crate::limits::{SCHEMA_BYTES_MAX, SCHEMA_DEPTH_MAX, VALUE_DEPTH_MAX};
use crate::tests::Alone as _;
use crate::{Format, ParseError, Parsed, Policy};

fn nested(open: &str, inner: &str, close: &str, levels: usize) -> String {
    [&open.repeat(levels), inner, &close.repeat(levels)].concat()
}

fn json_schema(json: &Value) -> crate::json::Schema {
    crate::json::Schema::parse(&json.to_string(), &[]).unwrap()
}

/// Runs `test` with less than a thread's usual stack. The rest is for the callers.
fn on_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(1792 << 10).spawn(test).unwrap().join().unwrap();
}

/// The records `T0` to `T{last}`, each with fields of the one before it.
fn chain(last: usize, fields: &[&str]) -> Vec<Value> {
    let link = |n: usize| {
        let before = if n == 0 { json!("null") } else { json!(format!("T{}", n - 1)) };
        record(&format!("T{n}"), &fields.iter().map(|it| (*it, before.clone())).collect::<Vec<_>>())
    };
    (0..=last).map(link).collect()
}

/// A JSON Schema of definitions, each made by `link` from a reference to the next.
fn definitions(count: usize, link: fn(Value) -> Value) -> Value {
    let reference = |n| json!({"$ref": format!("#/definitions/{n}")});
    let mut all: Value = (0..count).map(|n| (n.to_string(), link(reference(n + 1)))).collect();
    all[count.to_string()] = json!({"type": "integer"});
    json!({"$ref": "#/definitions/0", "definitions": all})
}

#[test]
fn the_deepest_schemas_and_values_fit_the_stack() {
    on_small_stack(|| {
        for format in [Format::Avro, Format::Json] {
            let arrays =
                |levels| nested(r#"{"type":"array","items":"#, r#"{"type":"null"}"#, "}", levels);
            for text in
                [arrays(SCHEMA_DEPTH_MAX), "[".repeat(1 << 20), " ".repeat(SCHEMA_BYTES_MAX + 1)]
            {
                assert!(matches!(Parsed::parse(format, &text, &[]), Err(ParseError::TooLarge(_))));
            }
            let deepest = Parsed::parse(format, &arrays(SCHEMA_DEPTH_MAX - 1), &[]).unwrap();
            let again = Parsed::parse(format, &deepest.normalized(), &[]).unwrap();
            assert_eq!(deepest.reads(&again, Policy::Strict), []);
            let codec = deepest.codec(&[]).unwrap();
            let value = |levels| nested("[", "", "]", levels);
            let levels = if format == Format::Json { 64 } else { VALUE_DEPTH_MAX };
            let payload = codec.encoded(&value(levels).parse().unwrap()).unwrap();
            assert_eq!(codec.shown(&payload).unwrap(), value(levels));
            fails(codec.encoded(&value(levels + 2).parse().unwrap()), "levels");
        }
        let objects = nested(r#"{"a":"#, "null", "}", VALUE_DEPTH_MAX);
        let list = avro(&record("R", &[("a", json!(["null", "R"]))]));
        assert_eq!(list.shown(&list.encoded(&objects.parse().unwrap()).unwrap()).unwrap(), objects);
        let list = json_schema(&json!({"type": "object", "properties": {"a": {"$ref": "#"}}}));
        list.decoded(objects.as_bytes()).unwrap();
        fails(list.validated(nested(r#"{"a":"#, "1", "}", 64).as_bytes()), "want object");
        let groups = json_schema(&json!({"pattern": nested("(", "a", ")", 39)}));
        fails(groups.validated(br#""b""#), "does not match");
    });
}

#[test]
fn long_chains_and_cycles_fit_the_stack() {
    on_small_stack(|| {
        let mut links = chain(2000, &["a"]);
        let forward = avro(&json!(links));
        assert_eq!(forward.reads(&forward), []);
        assert_eq!(forward.resolves(&forward), []);
        let mut cycle = record("Cycle", &[("a", json!("Cycle"))]);
        fails(avro(&cycle).decoded(b""), "levels");
        let holder =
            |all: &str| avro(&record("R", &[(all, json!(links)), ("last", json!("T2000"))]));
        assert_eq!(holder("x").reads(&holder("y"))[0].kind, "SCHEMA_TOO_COMPLEX");
        assert_eq!(holder("x").resolves(&holder("y"))[0].kind, "SCHEMA_TOO_COMPLEX");
        links.reverse();
        fails(Parsed::parse(Format::Avro, &json!(links).to_string(), &[]), "levels deep");
        cycle["fields"][0]["default"] = json!({});
        fails(Parsed::parse(Format::Avro, &cycle.to_string(), &[]), "contains itself");

        fails(
            Parsed::parse(Format::Json, &definitions(2000, |next| next).to_string(), &[]),
            "chain",
        );
        let long = json_schema(&definitions(1000, |next| json!({"properties": {"a": next}})));
        assert_eq!(long.reads(&long, Policy::Strict)[0].kind, "SCHEMA_TOO_COMPLEX");
    });
}

#[test]
fn graphs_that_double_are_not_walked_as_trees() {
    let doubling = avro(&json!(chain(60, &["a", "b"])));
    assert_eq!(doubling.reads(&doubling), []);
    assert_eq!(doubling.resolves(&doubling), []);
    let mut last_branch = Vec::new();
    write_long(&mut last_branch, 60);
    fails(doubling.shown(&last_branch), "too many fields");

    let doubling = json_schema(&definitions(30, |next| json!({"allOf": [next, next, next]})));
    assert_eq!(doubling.reads(&doubling, Policy::Strict), []);
    fails(doubling.validated(b"1"), "steps");
    let branch = json!({"type": "array", "items": {"$ref": "#"}});
    let recursive = json_schema(&json!({"anyOf": [branch, branch]}));
    recursive.validated(b"[[[]]]").unwrap();
    fails(recursive.validated(nested("[", "1", "]", 31).as_bytes()), "steps");
}

#[test]
fn wide_schemas_are_compared_in_full() {
    let symbols: Vec<String> = (0..20_000).map(|n| format!("S{n}")).collect();
    let mut branches: Vec<Value> = symbols[..3000].iter().map(|it| record(it, &[])).collect();
    branches.push(json!({"type": "enum", "name": "E", "symbols": symbols}));
    let writer = avro(&json!(branches));
    branches.reverse();
    assert_eq!(avro(&json!(branches)).reads(&writer), []);

    let one_of =
        |count| json!({"oneOf": (0..count).map(|n| json!({"const": n})).collect::<Value>()});
    assert_eq!(json_schema(&one_of(1001)).reads(&json_schema(&one_of(1000)), Policy::Strict), []);
    fails(Parsed::parse(Format::Json, &one_of(10_000).to_string(), &[]), "subschemas");
}

#[test]
fn small_payloads_cannot_cost_much() {
    let nulls = avro(&json!({"type": "array", "items": "null"}));
    for count in [10_000, 5_000_000_000, i64::MIN] {
        let mut block = Vec::new();
        write_long(&mut block, count);
        fails(nulls.decoded(&block.repeat(1000)), "too many fields");
    }
    let text = json!("a".repeat(50_000) + "!").to_string();
    let patterns = [
        ("^(a+)+$", "does not match"),
        ("a.{9000}b", "steps"),
        ("((a{999}){999}){999}", "cannot be checked"),
    ];
    for (pattern, reason) in patterns {
        fails(json_schema(&json!({"pattern": pattern})).validated(text.as_bytes()), reason);
    }
    // These differ only in their brackets, so the validator gives them all the same hash.
    let brackets = |n: u32| {
        (0..11).map(|bit| if n >> bit & 1 == 0 { json!([]) } else { json!([[]]) }).collect()
    };
    let alike: Vec<Value> = (0..2048).map(brackets).collect();
    fails(json_schema(&json!({"uniqueItems": true})).encoded(&json!(alike)), "steps");
}
