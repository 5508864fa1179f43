//! The bytes that codecs charge, compared with those that they allocate.

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::allocator::measure;
use super::avro::record;
use super::{Alone as _, fails};
use crate::avro::JsonCodec;
use crate::json::tree_bytes;
use crate::{Budget, Codec, Format, Parsed};

/// What is not charged: an error's text, and what one level needs for a moment.
const UNCHARGED_BYTES: usize = 4 << 10;

/// A type with a value, which each language can express.
#[derive(Clone, Debug)]
enum Sample {
    Long(i64),
    Text(String),
    Bytes(usize),
    List(Box<Sample>, usize),
    Map(Box<Sample>, usize),
    Record(Vec<Sample>),
    /// The second branch of a union.
    Choice(Box<Sample>),
    /// Of no declared type, where the language allows that.
    Free(Box<Sample>),
}

fn samples() -> impl Strategy<Value = Sample> {
    let text = ("[a\"\u{1}é]{0,4}", 0..200_usize).prop_map(|(text, times)| text.repeat(times));
    let leaf = prop_oneof![
        any::<i64>().prop_map(Sample::Long),
        text.prop_map(Sample::Text),
        (0..200_usize).prop_map(Sample::Bytes)
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            (inner.clone(), 0..20_usize).prop_map(|(it, count)| Sample::List(it.into(), count)),
            (inner.clone(), 0..20_usize).prop_map(|(it, count)| Sample::Map(it.into(), count)),
            prop::collection::vec(inner.clone(), 0..8).prop_map(Sample::Record),
            inner.clone().prop_map(|it| Sample::Choice(it.into())),
            inner.prop_map(|it| Sample::Free(it.into())),
        ]
    })
}

/// Each sample is a record, so that any can be an element in Protobuf and a branch in Avro.
impl Sample {
    fn value(&self) -> Value {
        json!({ "f": match self {
            Sample::Long(number) => json!(number),
            Sample::Text(text) => json!(text),
            Sample::Bytes(count) => json!("AAEC".repeat(*count)),
            Sample::List(it, count) => json!(vec![it.value(); *count]),
            Sample::Map(it, count) => (0..*count).map(|key| (key.to_string(), it.value())).collect(),
            Sample::Record(all) => return named(all).map(|(name, it)| (name, it.value())).collect(),
            Sample::Choice(it) | Sample::Free(it) => it.value(),
        }})
    }

    /// With `is_partial`, it leaves out the free parts.
    fn avro(&self, name: &str, is_partial: bool) -> Value {
        let inner = |it: &Sample, field: &str| it.avro(&format!("{name}{field}"), is_partial);
        let field = match self {
            Sample::Long(_) => json!("long"),
            Sample::Text(_) => json!("string"),
            Sample::Bytes(_) => json!("bytes"),
            Sample::List(it, _) => json!({"type": "array", "items": inner(it, "f")}),
            Sample::Map(it, _) => json!({"type": "map", "values": inner(it, "f")}),
            Sample::Record(all) => {
                let fields =
                    named(all).map(|(name, it)| json!({"name": name, "type": inner(it, &name)}));
                return json!({"type": "record", "name": name, "fields": Value::from_iter(fields)});
            }
            Sample::Choice(it) => json!(["long", inner(it, "f")]),
            Sample::Free(_) if is_partial => return record(name, &[]),
            Sample::Free(it) => inner(it, "f"),
        };
        record(name, &[("f", field)])
    }

    fn json(&self) -> Value {
        let field = match self {
            Sample::Long(_) => json!({"type": "integer"}),
            Sample::Text(_) | Sample::Bytes(_) => json!({"type": "string"}),
            Sample::List(it, _) => json!({"type": "array", "items": it.json()}),
            Sample::Map(it, _) => json!({"type": "object", "additionalProperties": it.json()}),
            Sample::Record(all) => {
                let declared =
                    Value::from_iter(named(all).skip(1).map(|(name, it)| (name, it.json())));
                return json!({"type": "object", "properties": declared});
            }
            Sample::Choice(it) => {
                json!({"oneOf": [{"type": "integer"}, it.json()], "unevaluatedProperties": {"minLength": 1}})
            }
            Sample::Free(_) => json!({}),
        };
        json!({"type": "object", "properties": {"f": field}})
    }

    fn protobuf(&self, name: &str) -> String {
        let fields = match self {
            Sample::Long(_) => "sint64 f = 1;".to_owned(),
            Sample::Text(_) => "string f = 1;".to_owned(),
            Sample::Bytes(_) => "bytes f = 1;".to_owned(),
            Sample::List(it, _) => it.protobuf("M") + "repeated M f = 1;",
            Sample::Map(it, _) => it.protobuf("M") + "map<int32, M> f = 1;",
            Sample::Record(all) => (1..)
                .zip(all)
                .map(|(n, it)| it.protobuf(&format!("M{n}")) + &format!("M{n} f{n} = {n};"))
                .collect(),
            Sample::Choice(it) => it.protobuf("M") + "oneof o { int64 n = 2; M f = 1; }",
            Sample::Free(_) => "google.protobuf.Value f = 1;".to_owned(),
        };
        format!("message {name} {{ {fields} }}")
    }

    fn codecs(&self) -> [(&str, Arc<dyn Codec>); 4] {
        let file = format!(
            "syntax = 'proto3'; import 'google/protobuf/struct.proto'; {}",
            self.protobuf("R")
        );
        let partial = super::avro::schema(&self.avro("R", true));
        [
            ("Avro", codec(Format::Avro, &self.avro("R", false).to_string())),
            ("Protobuf", codec(Format::Protobuf, &file)),
            ("JSON Schema", codec(Format::Json, &self.json().to_string())),
            ("Pulsar's JSON", Arc::new(JsonCodec::new(partial.into()))),
        ]
    }
}

fn named(all: &[Sample]) -> impl Iterator<Item = (String, &Sample)> {
    (1..).map(|number| format!("f{number}")).zip(all)
}

fn codec(format: Format, text: &str) -> Arc<dyn Codec> {
    Parsed::parse(format, text, &[]).unwrap().codec(&[]).unwrap()
}

/// The charge covers the allocations, and is at most `factor` times as large. With half of it, the work fails before it
/// allocates more than that.
fn compare(what: &str, factor: usize, work: impl Fn(&mut Budget) -> bool) {
    let budget = &mut Budget::default();
    let (is_done, allocated) = measure(|| work(budget));
    let (charged, allocated) = (budget.peak_bytes(), allocated.peak);
    assert!(is_done, "{what}");
    let range = allocated.saturating_sub(UNCHARGED_BYTES)..=factor * (allocated + UNCHARGED_BYTES);
    assert!(range.contains(&charged), "{what}: {charged} charged, {allocated} allocated");
    let (_, halved) = measure(|| work(&mut Budget::new(charged / 2, None)));
    assert!(halved.peak <= charged / 2 + UNCHARGED_BYTES, "{what}: {} of {charged}", halved.peak);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 8, ..ProptestConfig::default() })]

    #[test]
    fn codecs_charge_what_they_allocate(sample in samples()) {
        // Enough of them that a small omission adds up.
        let count = 1 + 8_000 / sample.value().to_string().len();
        let sample = Sample::List(sample.into(), count);
        let value = sample.value();
        for (language, codec) in sample.codecs() {
            let payload = codec.encoded(&value).unwrap();
            compare(&format!("decoding {language}"), 4, |it| codec.decode(&payload, it).is_ok());
            compare(&format!("checking {language}"), 4, |it| codec.validate(&payload, it).is_ok());
            compare(&format!("showing {language}"), 4, |it| codec.to_json(&payload, it).is_ok());
            compare(&format!("encoding {language}"), 16, |it| codec.encode(&value, it).is_ok());
        }
        let text = value.to_string();
        assert!(measure(|| text.parse::<Value>()).1.peak <= tree_bytes(text.as_bytes()));
    }
}

#[test]
fn checking_builds_only_what_a_rule_needs() {
    let sample = Sample::Free(Sample::List(Sample::Long(1).into(), 2_000).into());
    for (language, codec) in sample.codecs() {
        let payload = codec.encoded(&sample.value()).unwrap();
        assert_eq!(codec.validate(&payload, &mut Budget::new(8 << 10, None)), Ok(()), "{language}");
        fails(codec.decode(&payload, &mut Budget::new(8 << 10, None)), "MiB of memory");
    }
}

#[test]
fn the_reasons_of_a_refusal_are_charged() {
    let branches = json!([{"type": "string"}, {"minimum": 5, "multipleOf": 7}, {"enum": [2]}]);
    let codec = codec(Format::Json, &json!({"items": {"items": {"anyOf": branches}}}).to_string());
    let payload = json!(vec![[1]; 1_000]).to_string();
    fails(codec.validated(payload.as_bytes()), "[0]");
    compare("refusing", 4, |it| codec.validate(payload.as_bytes(), it).is_err());
}

#[test]
fn a_schema_takes_no_more_than_it_says() {
    let wide = Sample::Record(vec![Sample::Long(0); 300]);
    let symbols = Vec::from_iter((0..2_000).map(|it| format!("s{it}")));
    let patterns =
        |pattern: &str, count| json!({"allOf": vec![json!({"pattern": pattern}); count]});
    let bits =
        String::from_iter((0..1_000_u64).map(|it| format!("{:b}", it.wrapping_mul(0x9e37_79b9))));
    for (format, text) in [
        (Format::Avro, wide.avro("R", false).to_string()),
        (
            Format::Avro,
            json!({"type": "enum", "name": "E", "symbols": symbols, "p": vec![[0]; 2_000]})
                .to_string(),
        ),
        (Format::Protobuf, format!("syntax = 'proto3'; {}", wide.protobuf("R"))),
        (Format::Json, wide.json().to_string()),
        (Format::Json, json!({"enum": symbols, "required": symbols}).to_string()),
        (Format::Json, patterns("^[01]+", 20).to_string()),
        (Format::Json, patterns("^[01]*1[01]{15}x?$", 1).to_string()),
    ] {
        let used = || {
            let codec = codec(format, &text);
            drop(codec.validated(json!(bits).to_string().as_bytes()));
            codec
        };
        // The libraries set some things up once.
        used();
        let (codec, allocated) = measure(used);
        let (said, kept) = (codec.memory_bytes(), allocated.kept);
        assert!((kept..=8 * kept).contains(&said), "{text:.60}: {said} said, {kept} kept");
    }
}
