//! Schemas in Avro, Protobuf and JSON Schema, and their values. The first byte of an input selects the language, and a zero
//! byte ends the schema.

use thetis_schema_formats::avro::JsonCodec;
use thetis_schema_formats::{Budget, Codec, Format, Parsed, Policy};

const FORMATS: [Format; 3] = [Format::Avro, Format::Protobuf, Format::Json];

/// A schema and a value, for each of [`FORMATS`].
const EXAMPLES: [(&str, &str); 3] = [
    (
        r#"{"type":"record","name":"a.R","aliases":["Q"],"fields":[
            {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"},"default":1},
            {"name":"sum","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
            {"name":"tags","type":{"type":"map","values":{"type":"enum","name":"E","symbols":["A"]}}},
            {"name":"next","type":["null","double",{"type":"array","items":"R"}]}]}"#,
        r#"{"sum":"1.50","tags":{"k":"A"},"next":[{"sum":2,"tags":{},"next":0.5}]}"#,
    ),
    (
        r#"syntax = "proto3"; package a; import "google/protobuf/struct.proto"; enum E { A = 0; B = 1; }
           message R { repeated sint64 n = 1; map<string, E> tags = 2; oneof o { R next = 3; bytes b = 4; }
                       google.protobuf.Value free = 5; }"#,
        r#"{"n":[1,-2],"tags":{"k":"B"},"next":{"b":"AAE="},"free":{"a":[1,"b"]}}"#,
    ),
    (
        r##"{"type":"object","required":["n"],"patternProperties":{"^x\\d{1,3}":{"enum":[1,"a"]}},
            "properties":{"n":{"type":"number","minimum":0,"multipleOf":0.5,"not":{"const":3}},
            "next":{"oneOf":[{"type":"null"},{"type":"array","uniqueItems":true,"items":{"$ref":"#"}}]}}}"##,
        r#"{"n":1.5,"x1":"a","next":[{"n":2,"next":null}]}"#,
    ),
];

/// The schema at the start of an input, and the rest.
fn split(data: &[u8]) -> Option<(Parsed, &[u8])> {
    let (language, rest) = data.split_first()?;
    let mut parts = rest.splitn(2, |byte| *byte == 0);
    let schema = parse(FORMATS[usize::from(*language) % FORMATS.len()], parts.next()?)?;
    Some((schema, parts.next().unwrap_or_default()))
}

fn parse(format: Format, text: &[u8]) -> Option<Parsed> {
    Parsed::parse(format, str::from_utf8(text).ok()?, &[]).ok()
}

/// Two schemas. The printed forms of the first parse again, and print the same.
pub fn schemas(data: &[u8]) {
    let Some((reader, rest)) = split(data) else { return };
    for print in [Parsed::canonical, Parsed::normalized] {
        let text = print(&reader);
        let again = Parsed::parse(reader.format(), &text, &[]).expect("a printed schema parses");
        assert_eq!(print(&again), text);
    }
    let Some(writer) = parse(reader.format(), rest) else { return };
    for policy in [Policy::Strict, Policy::Lenient] {
        drop(reader.reads(&writer, policy));
    }
    if let (Parsed::Avro(reader), Parsed::Avro(writer)) = (&reader, &writer) {
        drop(reader.resolves(writer));
    }
}

/// A schema and a payload. What decodes is shown as JSON, and what is encoded is valid.
pub fn schema_values(data: &[u8]) {
    let Some((schema, payload)) = split(data) else { return };
    if let Ok(codec) = schema.codec(&[]) {
        check(&*codec, payload);
    }
    if let Parsed::Avro(schema) = schema {
        check(&JsonCodec::new(schema), payload);
    }
}

fn check(codec: &dyn Codec, payload: &[u8]) {
    let budget = &mut Budget::default();
    drop(codec.validate(payload, budget));
    if let Ok(shown) = codec.to_json(payload, budget) {
        serde_json::from_str::<serde::de::IgnoredAny>(&shown).expect("a payload is shown as JSON");
    }
    // Running out of memory at any point is an error like another.
    drop(codec.decode(payload, &mut Budget::new(4 * payload.len(), None)));
    let shape = codec.shape();
    let shown = codec.decode(payload, budget).and_then(|it| it.to_json(shape, shape.root, budget));
    if let Ok(shown) = &shown {
        serde_json::from_str::<serde::de::IgnoredAny>(shown).expect("a value is shown as JSON");
    }
    let json = serde_json::from_slice(shown.as_ref().map_or(payload, String::as_bytes));
    if let Some(encoded) = json.ok().and_then(|json| codec.encode(&json, budget).ok()) {
        codec.validate(&encoded, &mut Budget::default()).expect("an encoded value is valid");
    }
}

/// Each example's schema, followed by itself, by its value in JSON, and by the encoded value.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (language, (schema, value)) in (0..).zip(EXAMPLES) {
        let start = [&[language], schema.as_bytes(), &[0]].concat();
        let codec = split(&start).expect("a valid schema").0.codec(&[]).expect("a message");
        let payload = codec
            .encode(&value.parse().expect("JSON"), &mut Budget::default())
            .expect("a valid value");
        seeds.extend(
            [schema.as_bytes(), value.as_bytes(), &payload].map(|it| [&start, it].concat()),
        );
    }
    seeds
}
