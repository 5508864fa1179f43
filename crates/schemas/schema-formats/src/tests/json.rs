//! JSON Schema's drafts, references, values and verdicts. The tables have one case in a line.

use super::fails;
use crate::json::Schema;
use crate::tests::Alone as _;
use crate::{Codec as _, Dependency, Policy};

fn schema(text: &str) -> Schema {
    Schema::parse(text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    table.trim().lines().map(|it| it.trim().split(" | ").collect::<Vec<_>>().try_into().unwrap())
}

#[test]
fn a_wider_schema_reads_a_narrower_one_and_not_the_reverse() {
    let table = r##"
        {"type":"number"} | {"type":"integer"} | TYPE_NARROWED
        {"type":["string","null"]} | {"type":"string"} | TYPE_NARROWED
        {"oneOf":[{"type":"null"},{"type":"number"}]} | {"type":["integer","null"]} | TYPE_CHANGED
        {"type":["null","string","array"]} | {"anyOf":[{"type":"null"},{"type":"array"}]} | SUM_TYPE_NARROWED
        {"enum":["x","y"]} | {"const":"y"} | lacks "x"
        {"maximum":9007199254740993} | {"maximum":9007199254740992} | "maximum"
        {"minLength":1} | {"allOf":[{"minLength":1},{"pattern":"x"}]} | PATTERN_CHANGED
        {"multipleOf":0.1} | {"multipleOf":0.3} | MULTIPLE_OF_CHANGED
        {"not":{"type":"integer"}} | {"not":{"type":"number"}} | NOT_TYPE_EXTENDED
        {"items":[{"type":"null"}]} | {"items":[{"type":"null"}],"additionalItems":false} | at []
        {"properties":{"a":{}}} | {"properties":{"a":{}},"required":["a"]} | REQUIRED_ATTRIBUTE_ADDED at a
        {"type":"object"} | {"type":"object","additionalProperties":false} | LENIENT
        {"dependencies":{"a":["b"]}} | {"dependencies":{"a":["b","c"]}} | DEPENDENCY_ARRAY_EXTENDED
        {"if":{"minimum":1},"then":{"maximum":5}} | {"if":{"minimum":1},"then":{"maximum":4}} | at then
        {"items":{"properties":{"r":{"$ref":"#"},"v":{}}}} | {"items":{"properties":{"r":{"$ref":"#"},"v":false}}} | at [].v
        {"properties":{"a":{}}} | {"allOf":[{"properties":{"b":{}}},{"properties":{"a":{"type":"null"}}}]} | at a
        {"type":"object"} | {"type":"object","properties":{"a":{"type":"string"}}} | LENIENT
        {"properties":{"a":{}},"additionalProperties":false} | {"additionalProperties":false} | LENIENT
        {"patternProperties":{"^n":{"type":"number"}}} | {"patternProperties":{"^n":{"type":"number"}},"properties":{"n1":{"type":"integer"}}} | LENIENT
    "##;
    for [wide, narrow, reason] in rows(table) {
        println!("{wide} {narrow}");
        let [wide, narrow] = [wide, narrow].map(schema);
        for (reader, writer) in [(&wide, &narrow), (&wide, &wide), (&narrow, &narrow)] {
            assert_eq!(reader.reads(writer, Policy::Strict), []);
        }
        fails(narrow.reads(&wide, Policy::Strict).first().map_or(Ok(()), Err), reason);
        assert_eq!(narrow.reads(&wide, Policy::Lenient).is_empty(), reason == "LENIENT");
    }
}

#[test]
fn values_are_validated_by_their_draft() {
    let table = r##"
        {"properties":{"a":{"items":{"maximum":3}}}} | {"a":[3]} | {"a":[3,4]} | field a[1]
        {"required":["id"]} | {"id":null} | {} | 'id'
        {"multipleOf":0.01} | 19.99 | 19.999 | multipleOf 0.01
        {"pattern":"^[\\w-.]+$","format":"email"} | "a-b" | "a b" | pattern
        {"pattern":"^(?!x)"} | 1 | "a" | cannot be checked
        {"$schema":"http://json-schema.org/draft-04/schema#","minimum":1,"exclusiveMinimum":true} | 2 | 1 | 1
        {"$ref":"#/definitions/a~1b","minimum":5,"definitions":{"a/b":{"type":"integer"}}} | 1.0 | 1.5 | integer
        {"$schema":"https://json-schema.org/draft/2019-09/schema","$ref":"#n","minimum":5,"$defs":{"a":{"$anchor":"n"}}} | 5 | 1 | 5
        {"$schema":"https://json-schema.org/draft/2020-12/schema","prefixItems":[{}],"unevaluatedItems":false} | [1] | [1,2] | [1]
        true | "\ud83d\ude00" | [1,] | not JSON
    "##;
    for [text, good, bad, reason] in rows(table) {
        let codec = schema(text);
        assert_eq!(codec.validated(good.as_bytes()), Ok(()), "{text}");
        fails(codec.validated(bad.as_bytes()), reason);
    }
}

#[test]
fn invalid_schemas_are_refused_with_their_place() {
    let table = r##"
        {"properties":{"a":{"type":"strng"}}} | #/properties/a/type is "strng"
        {"minLength":-1} | #/minLength is -1
        {"pattern":"(a"} | not a regular expression
        {"$ref":"#/definitions/x"} | a place that exists
        {"anyOf":[{"$ref":"#"}]} | loop
        "string" | an object, true or false
    "##;
    for [text, reason] in rows(table) {
        fails(Schema::parse(text, &[]), reason);
    }
}

#[test]
fn an_address_is_only_the_name_of_a_dependency() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let base = format!("http://{}", server.local_addr().unwrap());
    let text =
        format!(r#"{{"$schema":"{base}/meta","$id":"{base}/a/b","items":{{"$ref":"../c#/n"}}}}"#);
    fails(Schema::parse(&text, &[]), "nothing is fetched");
    for name in ["../c", &format!("{base}/c")] {
        let dependency = Dependency { name, text: r#"{"n":{"type":"null"}}"# };
        fails(Schema::parse(&text, &[dependency]).unwrap().validated(b"[null,1]"), "field [1]");
    }
    assert_eq!(server.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn decoding_keeps_order_and_undeclared_properties() {
    let codec = schema(
        r##"{"type":"object","allOf":[{"properties":{"z":{"type":"integer"}}}],"properties":{
            "next":{"oneOf":[{"type":"null"},{"$ref":"#"}]},
            "m":{"type":"object","additionalProperties":{"type":"number"}},
            "_other":{"type":["string","array"]}}}"##,
    );
    let payload =
        br#"{"big":123456789012345678901234567890,"m":{"k":1},"z":2e1,"next":{"_other":[1.10]}}"#;
    assert_eq!(
        codec
            .decoded(payload)
            .unwrap()
            .to_json(codec.shape(), codec.shape().root, &mut crate::Budget::default())
            .unwrap(),
        concat!(
            r#"{"z":20,"next":{"z":null,"next":null,"m":null,"_other":[1.10],"_other_":null},"#,
            r#""m":{"k":1.0},"_other":null,"_other_":{"big":123456789012345678901234567890}}"#
        )
    );
    fails(codec.decoded(br#"{"next":{"z":1.5}}"#), "next.z: expected an integer");
    let closed = schema(r#"{ "properties": {"b": {}, "a": {}}, "additionalProperties": false }"#);
    fails(closed.decoded(br#"{"c":1}"#), "field c");
    assert_eq!(
        closed.canonical(),
        r#"{"properties":{"b":{},"a":{}},"additionalProperties":false}"#
    );
    assert_eq!(
        closed.normalized(),
        r#"{"additionalProperties":false,"properties":{"a":{},"b":{}}}"#
    );
}

#[test]
fn a_key_that_comes_twice_has_its_first_place_and_its_last_value() {
    let codec = Schema::parse("{}", &[]).unwrap();
    for count in [1, 40] {
        let others = String::from_iter((0..count).map(|it| format!(r#","k{it}":[]"#)));
        let payload = format!(r#"[ {{"a":1{others}, "a":2, "\u0061":3}} ]"#);
        assert_eq!(codec.shown(payload.as_bytes()).unwrap(), format!(r#"[{{"a":3{others}}}]"#));
    }
}

#[test]
fn only_the_last_value_of_a_key_has_to_fit() {
    let of_json = [
        r#"{"properties":{"n":{"type":"integer"}}}"#,
        r#"{"additionalProperties":{"type":"integer"}}"#,
    ];
    let of_avro = [
        super::avro::record("R", &[("n", "long".into())]),
        serde_json::json!({"type": "map", "values": "long"}),
    ];
    let [a, b] = of_json.map(|it| Schema::parse(it, &[]).unwrap());
    let [c, d] = of_avro.map(|it| crate::avro::JsonCodec::new(super::avro::schema(&it).into()));
    for codec in [&a as &dyn crate::Codec, &b, &c, &d] {
        assert_eq!(
            codec.decoded(br#"{"n":["a"],"n":3}"#).unwrap(),
            codec.decoded(br#"{"n":3}"#).unwrap()
        );
        fails(codec.decoded(br#"{"n":3,"n":["a"]}"#), "field n: expected an integer");
    }
}
