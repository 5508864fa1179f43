//! JSON values are described by an Avro schema in Pulsar, and by a JSON Schema in the registry. Makes each from the other, as
//! far as both have words for it: fields and their types, but no bounds or patterns. Pure.

use serde_json::{Map, Value, json};
use thetis_schema_formats::Codec as _;
use thetis_schema_formats::avro::{self, Kind};
use thetis_schema_formats::shape::{Shape, Type, TypeId};

/// Levels of nested types that are described. Deeper ones may have any form.
const DEPTH_MAX: usize = 12;

/// Types that are described. A schema that uses its named types many times is far larger as a tree.
const TYPES_MAX: usize = 5_000;

/// The `$comment` of a JSON Schema that was made here. It is stored, so it never changes.
const DERIVED: &str = "Derived from a Pulsar schema";

/// Whether `text` is that of a [`json_schema`]. Its keys are sorted, so the comment comes first.
pub(super) fn is_derived(text: &str) -> bool {
    text.strip_prefix(r#"{"$comment":""#).is_some_and(|rest| rest.starts_with(DERIVED))
}

/// A walk through a schema as a tree.
#[derive(Default)]
struct Walk {
    ancestors: Vec<TypeId>,
    count: usize,
}

impl Walk {
    /// None for a type that contains itself, or is beyond a limit.
    fn enter(&mut self, id: TypeId, describe: impl FnOnce(&mut Walk) -> Value) -> Option<Value> {
        self.count += 1;
        if self.count > TYPES_MAX
            || self.ancestors.len() >= DEPTH_MAX
            || self.ancestors.contains(&id)
        {
            return None;
        }
        self.ancestors.push(id);
        let described = describe(self);
        self.ancestors.pop();
        Some(described)
    }
}

/// A JSON Schema that accepts what Pulsar's clients write with `schema`.
pub(super) fn json_schema(schema: &avro::Schema) -> String {
    let mut root = json_type(schema, schema.root(), &mut Walk::default());
    root["$comment"] = json!(DERIVED);
    root["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    root["title"] = json!(schema.name(schema.root()).unwrap_or("Value"));
    root.to_string()
}

fn json_type(schema: &avro::Schema, id: TypeId, walk: &mut Walk) -> Value {
    let is_plain_number = matches!(schema.shape().types[id], Type::Int | Type::Long);
    let described = walk.enter(id, |walk| match schema.kind(id) {
        Kind::Null => json!({ "type": "null" }),
        Kind::Boolean => json!({ "type": "boolean" }),
        Kind::Int | Kind::Long if is_plain_number => json!({ "type": "integer" }),
        Kind::Float | Kind::Double => json!({ "type": "number" }),
        Kind::String => json!({ "type": "string" }),
        // Clients write times, decimals, bytes and the symbols of enums each in their own way.
        Kind::Int | Kind::Long | Kind::Bytes | Kind::Fixed(_) | Kind::Enum { .. } => json!({}),
        Kind::Array(item) => json!({ "type": "array", "items": json_type(schema, *item, walk) }),
        Kind::Map(value) => {
            json!({ "type": "object", "additionalProperties": json_type(schema, *value, walk) })
        }
        Kind::Record(fields) => {
            let all = fields.iter().map(|it| (it.name.clone(), json_type(schema, it.r#type, walk)));
            json!({ "type": "object", "properties": Map::from_iter(all) })
        }
        Kind::Union(branches) => {
            let mut others = branches.iter().filter(|it| !matches!(schema.kind(**it), Kind::Null));
            let (Some(only), None) = (others.next(), others.next()) else { return json!({}) };
            let mut optional = json_type(schema, *only, walk);
            if let Some(name) = optional.get_mut("type") {
                *name = json!([name.take(), "null"]);
            }
            optional
        }
    });
    described.unwrap_or_else(|| json!({}))
}

/// An Avro record with the fields of `shape`, all optional. Those whose names Avro does not allow are left out.
pub(super) fn avro_schema(shape: &Shape) -> String {
    match shape.types[shape.root] {
        Type::Struct(_) => avro_type(shape, shape.root, &mut Walk::default()).to_string(),
        _ => json!({ "type": "record", "name": "Record1", "fields": [] }).to_string(),
    }
}

fn avro_type(shape: &Shape, id: TypeId, walk: &mut Walk) -> Value {
    let described = walk.enter(id, |walk| match &shape.types[id] {
        Type::Boolean => json!("boolean"),
        Type::Int | Type::Long => json!("long"),
        Type::Float | Type::Double => json!("double"),
        Type::List(item) => json!({ "type": "array", "items": avro_type(shape, *item, walk) }),
        Type::Map(_, value) => json!({ "type": "map", "values": avro_type(shape, *value, walk) }),
        Type::Struct(fields) => {
            let name = format!("Record{}", walk.count);
            // A shape has this field for the properties that its schema does not declare.
            let declared = fields.iter().filter(|it| it.name.trim_end_matches('_') != "_other");
            let fields = declared.filter(|it| is_avro_name(&it.name)).map(|field| {
                let optional = json!(["null", avro_type(shape, field.r#type, walk)]);
                json!({ "name": field.name, "type": optional, "default": null })
            });
            json!({ "type": "record", "name": name, "fields": Vec::from_iter(fields) })
        }
        _ => json!("string"),
    });
    described.unwrap_or_else(|| json!("string"))
}

fn is_avro_name(name: &str) -> bool {
    name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

#[cfg(test)]
mod tests {
    use thetis_schema_formats::{Format, Parsed};

    use super::*;

    #[test]
    fn a_recursive_record_is_described_in_both_languages() {
        let record = json!({"type": "record", "name": "Node", "fields": [
            {"name": "id", "type": "int"},
            {"name": "tags", "type": ["null", {"type": "array", "items": "string"}]},
            {"name": "next", "type": ["null", "Node"]},
        ]});
        let text = json_schema(&avro::Schema::parse_lenient(&record.to_string()).unwrap());
        assert!(is_derived(&text) && !is_derived(r#"{"$comment":"mine"}"#));
        let codec = Parsed::parse(Format::Json, &text, &[]).unwrap().codec(&[]).unwrap();
        codec
            .validate(br#"{"id": 1, "tags": null, "next": {"id": 2}}"#, &mut Default::default())
            .unwrap();
        codec.validate(br#"{"id": 1, "tags": [1]}"#, &mut Default::default()).unwrap_err();
        let back = avro::Schema::parse(&avro_schema(codec.shape()), &[]).unwrap();
        assert!(matches!(back.kind(back.root()), Kind::Record(fields) if fields.len() == 3));
    }
}
