//! Which schemas may follow each other.

use serde_json::json;

use super::*;

fn registered(schema: &Schema) -> Registered {
    Registered { schema: schema.clone(), registered_ms: 0 }
}

#[test]
fn fields_come_and_go_only_with_a_default() {
    let schema = |fields: Value| Schema {
        r#type: SchemaType::AVRO,
        definition: json!({ "type": "record", "name": "A", "fields": fields }).to_string().into(),
        ..Schema::default()
    };
    let x = json!({ "name": "x", "type": "int" });
    let one = schema(json!([x]));
    let more = schema(json!([x, { "name": "y", "type": "int", "default": 0 }]));
    let strict = schema(json!([x, { "name": "y", "type": "int" }]));
    let other = schema(json!([{ "name": "x", "type": "string" }]));
    let wide = schema(json!([{ "name": "x", "type": "long" }]));
    let optional = schema(json!([{ "name": "x", "type": ["null", "int"] }]));
    let goes = |level: &str, before: &Schema, new: &Schema| {
        Compatibility::of(level).check(&[registered(before)], new).is_ok()
    };
    for (level, new, is_taken) in [
        ("", &more, true),
        ("", &strict, false),
        ("BACKWARD", &strict, false),
        ("FORWARD", &strict, true),
        ("FORWARD", &other, false),
        ("FULL", &wide, false),
        ("BACKWARD", &wide, true),
        ("FULL", &optional, false),
        ("BACKWARD", &optional, true),
        ("ALWAYS_COMPATIBLE", &other, true),
        ("ALWAYS_INCOMPATIBLE", &more, false),
    ] {
        assert_eq!(goes(level, &one, new), is_taken, "{level} {new:?}");
    }
    assert!(goes("BACKWARD", &strict, &one) && !goes("FORWARD", &strict, &one));
}

#[test]
fn protobuf_descriptors_go_together_if_they_name_the_same_message() {
    let schema = |root: &str, files: &str| {
        let definition =
            serde_json::json!({ "rootMessageTypeName": root, "fileDescriptorSet": files });
        Schema {
            r#type: SchemaType::PROTOBUF_NATIVE,
            definition: definition.to_string().into(),
            ..Schema::default()
        }
    };
    let known = [registered(&schema("Order", "a"))];
    assert!(Compatibility::of("FULL").check(&known, &schema("Order", "b")).is_ok());
    assert!(Compatibility::of("FULL").check(&known, &schema("Bill", "a")).is_err());
}
