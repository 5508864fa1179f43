//! A schema of a topic, its type, and how the definitions of `KEY_VALUE` and `PROTOBUF_NATIVE` are encoded.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use thetis_schema_formats::protobuf;
use thetis_types::map_of;

use super::SchemaError;

/// The names of the types, by their numbers.
const TYPES: [&str; 23] = [
    "NONE",
    "STRING",
    "JSON",
    "PROTOBUF",
    "AVRO",
    "BOOLEAN",
    "INT8",
    "INT16",
    "INT32",
    "INT64",
    "FLOAT",
    "DOUBLE",
    "DATE",
    "TIME",
    "TIMESTAMP",
    "KEY_VALUE",
    "INSTANT",
    "LOCAL_DATE",
    "LOCAL_TIME",
    "LOCAL_DATE_TIME",
    "PROTOBUF_NATIVE",
    "AUTO_CONSUME",
    "EXTERNAL",
];

/// The property that says where the key of a `KEY_VALUE` message is.
const ENCODING: &str = "kv.encoding.type";
/// The definition of a primitive key or value, in JSON.
const NO_DEFINITION: &str = r#""""#;

/// The language of a schema, by its number in Pulsar's protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SchemaType(pub i32);

impl SchemaType {
    /// Bytes of any form.
    pub const NONE: SchemaType = SchemaType(0);
    /// Text.
    pub const STRING: SchemaType = SchemaType(1);
    /// JSON values, described by an Avro schema.
    pub const JSON: SchemaType = SchemaType(2);
    /// Protobuf messages, described by an Avro schema.
    pub const PROTOBUF: SchemaType = SchemaType(3);
    /// Avro values.
    pub const AVRO: SchemaType = SchemaType(4);
    /// A key and a value, each with a schema.
    pub const KEY_VALUE: SchemaType = SchemaType(15);
    /// Protobuf messages, described by a set of descriptors.
    pub const PROTOBUF_NATIVE: SchemaType = SchemaType(20);
    /// Of a consumer that takes the schema from the topic. It is never stored.
    pub const AUTO_CONSUME: SchemaType = SchemaType(21);
    /// Values whose schemas are in a registry.
    pub const EXTERNAL: SchemaType = SchemaType(22);

    /// The type of this name, in any case.
    ///
    /// # Errors
    /// There is none.
    pub fn of(name: &str) -> Result<SchemaType, SchemaError> {
        match &name.to_ascii_uppercase()[..] {
            "BYTES" => Ok(SchemaType::NONE),
            "AUTO" | "AUTO_PUBLISH" => Ok(SchemaType::AUTO_CONSUME),
            upper => match (0..).zip(TYPES).find(|(_, it)| *it == upper) {
                Some((number, _)) => Ok(SchemaType(number)),
                None => Err(SchemaError::Invalid(format!(
                    "\"{name:.40}\" is no type; use one of {}",
                    TYPES.join(", ")
                ))),
            },
        }
    }

    /// Its name, such as `INT32`.
    #[must_use]
    pub fn name(self) -> &'static str {
        usize::try_from(self.0).ok().and_then(|at| TYPES.get(at).copied()).unwrap_or("UNKNOWN")
    }

    /// Whether its definitions are Avro schemas.
    #[must_use]
    pub fn is_defined_in_avro(self) -> bool {
        matches!(self, SchemaType::AVRO | SchemaType::JSON | SchemaType::PROTOBUF)
    }
}

/// A schema.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Schema {
    /// Its language.
    pub r#type: SchemaType,
    /// What the client called it.
    pub name: String,
    /// The definition, as the client sent it.
    pub definition: Vec<u8>,
    /// Further texts of the client.
    pub properties: BTreeMap<String, String>,
}

impl Schema {
    /// A schema whose definition is written as [`Schema::text`] does.
    ///
    /// # Errors
    /// A `KEY_VALUE` schema lacks a half.
    pub fn from_text(
        r#type: SchemaType,
        text: &str,
        properties: BTreeMap<String, String>,
    ) -> Result<Schema, SchemaError> {
        let definition = match r#type {
            SchemaType::KEY_VALUE => joined(halves_of_json(text.as_bytes())?),
            _ => text.into(),
        };
        Ok(Schema { r#type, name: String::new(), definition, properties })
    }

    /// The definition for people and tools. That of `KEY_VALUE` is an object with `key` and `value`.
    #[must_use]
    pub fn text(&self) -> String {
        let Ok((key, value)) = self.split() else {
            return String::from_utf8_lossy(&self.definition).into_owned();
        };
        let [key, value] =
            [key, value].map(|half| match serde_json::from_slice(&half.definition) {
                Ok(Some(json)) => compact(json),
                _ => NO_DEFINITION.to_owned(),
            });
        format!(r#"{{"key":{key},"value":{value}}}"#)
    }

    /// The `KEY_VALUE` schema of two others.
    #[must_use]
    pub fn key_value(key: &Schema, value: &Schema, is_separated: bool) -> Schema {
        let encoding = if is_separated { "SEPARATED" } else { "INLINE" };
        let mut properties = map_of([(ENCODING.to_owned(), encoding.to_owned())]);
        for (side, half) in [("key", key), ("value", value)] {
            let kind = if half.r#type == SchemaType::NONE { "BYTES" } else { half.r#type.name() };
            properties.extend([
                (format!("{side}.schema.name"), half.name.clone()),
                (format!("{side}.schema.type"), kind.to_owned()),
                (format!("{side}.schema.properties"), json!(half.properties).to_string()),
            ]);
        }
        let definition = joined([&key.definition, &value.definition]);
        Schema {
            r#type: SchemaType::KEY_VALUE,
            name: "KeyValue".to_owned(),
            definition,
            properties,
        }
    }

    /// The schemas of the key and of the value.
    ///
    /// # Errors
    /// It is no well-formed `KEY_VALUE` schema.
    pub fn split(&self) -> Result<(Schema, Schema), SchemaError> {
        let [key, value] = self.halves().ok_or_else(|| {
            SchemaError::Invalid(
                "KEY_VALUE needs two definitions, each after its length in 4 bytes".to_owned(),
            )
        })?;
        Ok((self.half("key", key)?, self.half("value", value)?))
    }

    /// Whether a `KEY_VALUE` message has its key in its metadata, not in its payload.
    #[must_use]
    pub fn is_separated(&self) -> bool {
        self.properties.get(ENCODING).is_some_and(|it| it == "SEPARATED")
    }

    pub(super) fn halves(&self) -> Option<[Vec<u8>; 2]> {
        if self.r#type != SchemaType::KEY_VALUE {
            return None;
        }
        // Release 0.2.0 stored uploads as they came.
        if self.definition.trim_ascii_start().starts_with(b"{") {
            return halves_of_json(&self.definition).ok();
        }
        let mut rest = &self.definition[..];
        let mut next = || {
            let length = i32::from_be_bytes(rest.split_off(..size_of::<i32>())?.try_into().ok()?);
            // A half without a definition may have the length -1.
            Some(rest.split_off(..usize::try_from(length).unwrap_or(0))?.to_vec())
        };
        Some([next()?, next()?])
    }

    fn half(&self, side: &str, definition: Vec<u8>) -> Result<Schema, SchemaError> {
        let property = |name: &str| self.properties.get(&format!("{side}.schema.{name}"));
        let properties = property("properties").and_then(|it| serde_json::from_str(it).ok());
        Ok(Schema {
            r#type: property("type").map_or(Ok(SchemaType::NONE), |it| SchemaType::of(it))?,
            name: property("name").cloned().unwrap_or_default(),
            definition,
            properties: properties.unwrap_or_default(),
        })
    }

    /// The definition of a `PROTOBUF_NATIVE` schema.
    ///
    /// # Errors
    /// It has another form.
    pub fn native(&self) -> Result<Native, SchemaError> {
        let json: NativeJson = serde_json::from_slice(&self.definition).map_err(|why| {
            SchemaError::Invalid(format!(
                "PROTOBUF_NATIVE needs JSON with fileDescriptorSet, rootMessageTypeName and rootFileDescriptorName: {why}"
            ))
        })?;
        let descriptors = BASE64_STANDARD.decode(json.file_descriptor_set).map_err(|why| {
            SchemaError::Invalid(format!("fileDescriptorSet must be base64: {why}"))
        })?;
        Ok(Native {
            descriptors,
            message: json.root_message_type_name,
            file: json.root_file_descriptor_name,
        })
    }
}

/// The definition of a `PROTOBUF_NATIVE` schema.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Native {
    /// A `FileDescriptorSet`.
    pub descriptors: Vec<u8>,
    /// The full name of the message.
    pub message: String,
    /// The file that defines it.
    pub file: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NativeJson {
    file_descriptor_set: String,
    root_message_type_name: String,
    root_file_descriptor_name: String,
}

impl Native {
    /// The file, with all that it imports.
    ///
    /// # Errors
    /// The descriptors are invalid, or lack the message.
    pub fn parse(&self) -> Result<protobuf::Schema, SchemaError> {
        let Native { descriptors, message, file } = self;
        let parsed = protobuf::Schema::from_descriptor_set(descriptors, file)
            .map_err(|why| SchemaError::Invalid(why.to_string()))?;
        match parsed.message_path(message) {
            Some(_) => Ok(parsed),
            None => Err(SchemaError::Invalid(format!(
                "{file:.200} has no message {message:.200}; correct rootMessageTypeName"
            ))),
        }
    }
}

impl From<Native> for Schema {
    fn from(native: Native) -> Schema {
        let json = NativeJson {
            file_descriptor_set: BASE64_STANDARD.encode(native.descriptors),
            root_message_type_name: native.message,
            root_file_descriptor_name: native.file,
        };
        let definition = serde_json::to_vec(&json).expect("text is always JSON");
        Schema { r#type: SchemaType::PROTOBUF_NATIVE, definition, ..Schema::default() }
    }
}

pub(super) fn joined(halves: [impl AsRef<[u8]>; 2]) -> Vec<u8> {
    let mut definition = Vec::new();
    for half in halves.iter().map(AsRef::as_ref) {
        definition.extend(i32::try_from(half.len()).unwrap_or(i32::MAX).to_be_bytes());
        definition.extend(half);
    }
    definition
}

fn halves_of_json(json: &[u8]) -> Result<[Vec<u8>; 2], SchemaError> {
    #[derive(Deserialize)]
    struct Halves {
        key: Box<RawValue>,
        value: Box<RawValue>,
    }
    let Halves { key, value } = serde_json::from_slice(json).map_err(|why| {
        SchemaError::Invalid(format!("KEY_VALUE needs a JSON object with key and value: {why}"))
    })?;
    Ok([key, value].map(|half| match half.get() {
        NO_DEFINITION => Vec::new(),
        _ => compact(&half).into(),
    }))
}

/// Without white space, and in the same order: then an upload has the bytes that a Java producer sends.
fn compact(json: &RawValue) -> String {
    let mut is_text = false;
    let mut is_escaped = false;
    let stays = |it: &char| {
        is_text ^= *it == '"' && !is_escaped;
        is_escaped = !is_escaped && *it == '\\';
        is_text || !it.is_ascii_whitespace()
    };
    json.get().chars().filter(stays).collect()
}
