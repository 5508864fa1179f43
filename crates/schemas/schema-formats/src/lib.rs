//! The three schema languages: Avro, Protobuf and JSON Schema. Pure functions: this crate stores nothing, and fetches
//! nothing that a schema refers to.
//!
//! | module | owns |
//! |---|---|
//! | [`avro`], [`protobuf`], [`json`] | one language each: parsing, printing, compatibility, its values |
//! | [`connect`] | the JSON of Kafka Connect that carries its own schema |
//! | [`shape`] | what values look like, in the same terms for all languages |
//! | [`value`] | a decoded value |
//! | [`calendar`] | dates and times as text |
//! | [`limits`] | what schemas and values may cost |
//! | `budget` | the memory and the work that decoding takes |

pub mod avro;
mod budget;
pub mod calendar;
mod comparison;
pub mod connect;
pub mod json;
pub mod limits;
mod mismatch;
pub mod number;
pub mod protobuf;
mod scalar;
pub mod shape;
#[cfg(test)]
mod tests;
mod text;
mod tree;
pub mod value;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::budget::Rigor;
pub use crate::budget::{Budget, Supply};
use crate::shape::Shape;
use crate::value::Value;

/// The language of a schema.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    /// Apache Avro.
    #[default]
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Format::Avro => "AVRO",
            Format::Protobuf => "PROTOBUF",
            Format::Json => "JSON",
        })
    }
}

/// A schema that another one refers to.
#[derive(Clone, Copy, Debug)]
pub struct Dependency<'a> {
    /// An Avro full name, a Protobuf import path, or the address in a JSON `$ref`.
    pub name: &'a str,
    /// Its definition.
    pub text: &'a str,
}

/// Why a text is not accepted as a schema, and the remedy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseError {
    /// It breaks a rule of its language.
    #[error("{0}")]
    Invalid(String),
    /// It is beyond a limit.
    #[error("{0}")]
    TooLarge(String),
}

/// Why a value does not fit its schema. The text names the field.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(pub String);

impl From<ValueError> for String {
    fn from(error: ValueError) -> String {
        error.0
    }
}

/// A reason why a reader's schema cannot read what was written with a writer's.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind} at {path}: {message}")]
pub struct Incompatibility {
    /// A name for programs, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub kind: &'static str,
    /// The field, such as `Order.lines[].price`.
    pub path: String,
    /// What is wrong, and the remedy.
    pub message: String,
}

/// How JSON Schema's optional properties are judged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// The reader must accept every value that the writer's schema allows.
    #[default]
    Strict,
    /// Optional properties may be added and removed.
    Lenient,
}

/// Reads and writes the values of one schema. It charges a [`Budget`], and fails if that has no room.
pub trait Codec: Send + Sync {
    /// What its values look like.
    fn shape(&self) -> &Shape;

    /// About the memory that it takes itself.
    fn memory_bytes(&self) -> usize;

    /// Decodes all of `payload`, which has no prefix. The value has the [`Codec::shape`].
    ///
    /// # Errors
    /// It does not fit the schema.
    fn decode<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<Value<'a>, ValueError>;

    /// Decodes as much of `payload` as the shape can hold. The rest is null or left out, and the error names the first such part.
    ///
    /// # Errors
    /// The payload cannot be followed to its end.
    fn salvage<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<(Value<'a>, Option<ValueError>), ValueError> {
        let mark = budget.mark();
        budget.rigor = Rigor::Exact;
        let outcome = match self.decode(payload, budget) {
            Ok(value) => Ok((value, None)),
            Err(error) if budget.is_exhausted() => Err(error),
            Err(flaw) => {
                budget.rewind(mark);
                budget.rigor = Rigor::Lenient;
                self.decode(payload, budget).map(|value| (value, Some(flaw)))
            }
        };
        budget.rigor = Rigor::Usual;
        outcome
    }

    /// Checks `payload`, also against rules that decoding does not need, such as JSON Schema's bounds.
    ///
    /// # Errors
    /// It does not fit the schema.
    fn validate(&self, payload: &[u8], budget: &mut Budget) -> Result<(), ValueError> {
        budget.discarding(|budget| self.decode(payload, budget))
    }

    /// `payload` as JSON for people.
    ///
    /// # Errors
    /// It does not fit the schema.
    fn to_json(&self, payload: &[u8], budget: &mut Budget) -> Result<String, ValueError> {
        let shape = self.shape();
        budget.shows = true;
        let value = self.decode(payload, budget);
        budget.shows = false;
        value?.to_json(shape, shape.root, budget)
    }

    /// The payload for a value that is written as [`Codec::to_json`] does. The default is for payloads that are JSON.
    ///
    /// # Errors
    /// It does not fit the schema.
    fn encode(&self, json: &serde_json::Value, budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        let payload = budget.print(json)?.into_bytes();
        self.validate(&payload, budget)?;
        Ok(payload)
    }

    /// [`Codec::encode`] for JSON as text. The registry's three languages keep all digits of its numbers, which a
    /// `serde_json::Value` rounds to 64 bits.
    ///
    /// # Errors
    /// It is not JSON, or does not fit the schema.
    fn encode_text(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        budget.take(json::tree_bytes(text))?;
        let json = serde_json::from_slice(text).map_err(|why| ValueError(why.to_string()))?;
        self.encode(&json, budget)
    }
}

/// A parsed schema with all that it refers to. Cheap to clone.
#[derive(Clone)]
pub enum Parsed {
    /// Apache Avro.
    Avro(Arc<avro::Schema>),
    /// Protocol Buffers.
    Protobuf(Arc<protobuf::Schema>),
    /// JSON Schema.
    Json(Arc<json::Schema>),
}

impl Parsed {
    /// Parses `text`. `dependencies` has all that it refers to, directly or not: each once, and after those it needs itself.
    ///
    /// # Errors
    /// It is invalid, beyond a limit, or refers to something else.
    pub fn parse(
        format: Format,
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Parsed, ParseError> {
        Ok(match format {
            Format::Avro => Parsed::Avro(Arc::new(avro::Schema::parse(text, dependencies)?)),
            Format::Protobuf => {
                Parsed::Protobuf(Arc::new(protobuf::Schema::parse(text, dependencies)?))
            }
            Format::Json => Parsed::Json(Arc::new(json::Schema::parse(text, dependencies)?)),
        })
    }

    /// Its language.
    #[must_use]
    pub fn format(&self) -> Format {
        match self {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Protobuf(_) => Format::Protobuf,
            Parsed::Json(_) => Format::Json,
        }
    }

    /// About the memory that it takes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Parsed::Avro(schema) => schema.memory_bytes(),
            Parsed::Protobuf(schema) => schema.memory_bytes,
            Parsed::Json(schema) => schema.memory_bytes(),
        }
    }

    /// Whether a serializer may name a subject after one of its records so: a full name, or a JSON Schema's title.
    #[must_use]
    pub fn has_record_name(&self, name: &str) -> bool {
        match self {
            Parsed::Avro(schema) => schema.name(schema.root()) == Some(name),
            Parsed::Protobuf(file) => file.message_path(name).is_some(),
            Parsed::Json(schema) => schema.title() == Some(name),
        }
    }

    /// Its text, the same for all ways to write it.
    #[must_use]
    pub fn canonical(&self) -> String {
        match self {
            Parsed::Avro(schema) => schema.canonical(),
            Parsed::Protobuf(schema) => schema.canonical(),
            Parsed::Json(schema) => schema.canonical(),
        }
    }

    /// The canonical text, with everything sorted whose order means nothing.
    #[must_use]
    pub fn normalized(&self) -> String {
        match self {
            Parsed::Avro(schema) => schema.normalized(),
            Parsed::Protobuf(schema) => schema.normalized(),
            Parsed::Json(schema) => schema.normalized(),
        }
    }

    /// Why this schema cannot read what was written with `writer`; nothing if it can.
    #[must_use]
    pub fn reads(&self, writer: &Parsed, policy: Policy) -> Vec<Incompatibility> {
        match (self, writer) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.reads(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.reads(writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.reads(writer, policy),
            _ => vec![Incompatibility {
                kind: "SCHEMA_TYPE_CHANGED",
                path: "the root".to_owned(),
                message: format!(
                    "{} cannot read {}: keep the schema type, or use another subject",
                    self.format(),
                    writer.format()
                ),
            }],
        }
    }

    /// The codec of its values; keep it, as it may take long to make. `message` is the path of indexes to a Protobuf
    /// message, and empty for the first. The other languages ignore it.
    ///
    /// # Errors
    /// There is no such message.
    pub fn codec(&self, message: &[u32]) -> Result<Arc<dyn Codec>, ValueError> {
        Ok(match self {
            Parsed::Avro(schema) => schema.clone(),
            Parsed::Protobuf(schema) => schema.codec(message)?,
            Parsed::Json(schema) => schema.clone(),
        })
    }
}
