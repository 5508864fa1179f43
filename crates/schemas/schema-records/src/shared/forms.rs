//! A schema of the registry as a Pulsar schema, and the reverse. A payload has the same bytes under both.
//!
//! | registry | Pulsar |
//! |---|---|
//! | Avro, with references | AVRO, with all types in one text |
//! | Protobuf, with references; each record names its message | PROTOBUF_NATIVE: a set of descriptors, and one message |
//! | JSON Schema | JSON |

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use thetis_schema::registry::{Draft, Error, Reference, Subject, View};
use thetis_schema::topic::{Native, Schema, SchemaType};
use thetis_schema_formats::{Codec as _, Format, Parsed};

use super::json;
use crate::codecs::{avro_of, is_raw_bytes};

/// None if there is no message at `path`, or the text would be beyond a limit.
pub(super) fn import(parsed: &Parsed, path: &[u32]) -> Option<Schema> {
    let (r#type, text) = match parsed {
        _ if is_raw_bytes(parsed) => return Some(Schema::default()),
        Parsed::Avro(schema) => (SchemaType::AVRO, schema.self_contained().ok()?),
        Parsed::Json(schema) => (SchemaType::JSON, json::avro_schema(schema.shape())),
        Parsed::Protobuf(file) => {
            let (descriptors, message) = (file.descriptor_set(), file.message_name(path)?);
            return Some(Native { descriptors, message, file: file.file_name().to_owned() }.into());
        }
    };
    Some(Schema { r#type, definition: text.into(), ..Schema::default() })
}

pub(super) fn message_of(schema: &Schema) -> Option<String> {
    (schema.r#type == SchemaType::PROTOBUF_NATIVE)
        .then(|| schema.native().ok())?
        .map(|it| it.message)
}

/// The path to the Protobuf message of `like`, or else to the only message. It is empty in the other languages.
pub(super) fn path_like(parsed: &Parsed, like: &Schema) -> Option<Vec<u32>> {
    let Parsed::Protobuf(file) = parsed else { return Some(Vec::new()) };
    let named = message_of(like).and_then(|name| file.message_path(&name));
    named.or_else(|| file.message_name(&[1]).is_none().then(|| vec![0]))
}

/// A Pulsar schema in the registry's form. Fails with the reason why there is no such form.
pub(super) fn export(schema: &Schema) -> Result<Parsed, String> {
    let parse = |format, text: &str| Parsed::parse(format, text, &[]).map_err(|it| it.to_string());
    let parsed = match schema.r#type {
        SchemaType::AVRO => {
            let text = avro_of(schema)?.canonical();
            parse(Format::Avro, &text).or_else(|_| parse(Format::Avro, &made_strict(&text)))?
        }
        SchemaType::JSON => parse(Format::Json, &json::json_schema(&avro_of(schema)?))?,
        SchemaType::PROTOBUF_NATIVE => {
            let file = schema.native().and_then(|it| it.parse()).map_err(|it| it.to_string())?;
            Parsed::Protobuf(Arc::new(file))
        }
        other => return Err(format!("the registry has nothing like {}", other.name())),
    };
    match is_raw_bytes(&parsed) {
        true => Err("the registry's serializers write Avro's bytes in another way".to_owned()),
        false => Ok(parsed),
    }
}

/// The draft of an [`export`]. Registers the files that it imports, each under `SUBJECT/PATH`: subjects named by the path alone
/// may be other people's.
pub(super) fn draft_of(parsed: &Parsed, view: View<'_>, subject: &Subject) -> Result<Draft, Error> {
    let mut references = BTreeMap::<String, Reference>::new();
    let draft = |text, references| Draft {
        references,
        is_unchecked: true,
        ..Draft::new(parsed.format(), text)
    };
    if let Parsed::Protobuf(root) = parsed {
        for file in root.files() {
            let imports = file.imports.iter().filter_map(|it| references.get(it).cloned());
            let draft = draft(file.text, imports.collect());
            if file.name == root.file_name() {
                return Ok(draft);
            }
            // With another ending, the ACLs of another topic could guard it.
            let subject = format!("{subject}/{}.proto", file.name.trim_end_matches(".proto"));
            let version = view.register(&Subject::parse(&subject)?, &draft)?.number.cast_signed();
            references.insert(file.name.clone(), Reference { name: file.name, subject, version });
        }
    }
    Ok(draft(parsed.canonical(), Vec::new()))
}

/// Removes what only Pulsar allows: `$` in names, and defaults that do not fit their fields.
fn made_strict(text: &str) -> String {
    let mut json = serde_json::from_str(&text.replace('$', "_")).unwrap_or_default();
    remove_defaults(&mut json);
    json.to_string()
}

/// Keeps those of optional fields. The JSON parser has bounded the depth.
fn remove_defaults(json: &mut Value) {
    let is_sound = json["type"][0] == "null" && json["default"].is_null();
    match json {
        Value::Array(items) => items.iter_mut().for_each(remove_defaults),
        Value::Object(object) => {
            object.retain(|key, _| is_sound || key != "default");
            object.values_mut().for_each(remove_defaults);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_only_pulsar_allows_is_left_out() {
        let text = r#"{"type":"record","name":"A","namespace":"shop.Outer$","fields":[
            {"name":"n","type":"int","default":null},{"name":"s","type":["null","string"],"default":null}]}"#;
        let schema =
            Schema { r#type: SchemaType::AVRO, definition: text.into(), ..Schema::default() };
        let strict = export(&schema).unwrap();
        assert_eq!(strict.canonical().matches("default").count(), 1);
        assert_eq!(
            strict.codec(&[]).unwrap().to_json(&[2, 0], &mut Default::default()).unwrap(),
            r#"{"n":1,"s":null}"#
        );
    }
}
