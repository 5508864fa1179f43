//! Avro's rules of schema resolution, on the JSON form of schemas.

use serde_json::Value;

/// Whether the schema `reader` can read what was written with `writer`: fields that both have must be compatible, and a field
/// that only the reader has needs a default.
pub(crate) fn reads(reader: &Value, writer: &Value) -> bool {
    if let Value::Array(kinds) = writer {
        return kinds.iter().all(|kind| reads(reader, kind));
    }
    if let Value::Array(kinds) = reader {
        return kinds.iter().any(|kind| reads(kind, writer));
    }
    let part = |schema: &Value, name: &str| schema.get(name).cloned().unwrap_or_default();
    match (kind_of(reader), kind_of(writer)) {
        ("record", "record") => {
            let wanted = part(reader, "fields");
            let written = part(writer, "fields");
            let written = written.as_array().map_or(&[][..], Vec::as_slice);
            wanted.as_array().map_or(&[][..], Vec::as_slice).iter().all(|field| {
                let same = written.iter().find(|it| it.get("name") == field.get("name"));
                match same {
                    None => field.get("default").is_some(),
                    Some(same) => reads(&part(field, "type"), &part(same, "type")),
                }
            })
        }
        ("array", "array") => reads(&part(reader, "items"), &part(writer, "items")),
        ("map", "map") => reads(&part(reader, "values"), &part(writer, "values")),
        ("enum", "enum") => {
            let known = part(reader, "symbols");
            let used = part(writer, "symbols");
            let known = known.as_array().map_or(&[][..], Vec::as_slice);
            let has_default = reader.get("default").is_some();
            used.as_array()
                .is_some_and(|used| has_default || used.iter().all(|it| known.contains(it)))
        }
        ("fixed", "fixed") => reader.get("size") == writer.get("size"),
        ("long", "int") | ("float", "int" | "long") | ("double", "int" | "long" | "float") => true,
        ("bytes", "string") | ("string", "bytes") => true,
        (wanted, written) => wanted == written,
    }
}

/// The kind of an Avro type, which may be written as a text or as an object; the name of one that was defined before.
fn kind_of(schema: &Value) -> &str {
    let inner = schema.get("type").unwrap_or(schema);
    inner.as_str().unwrap_or_default()
}
