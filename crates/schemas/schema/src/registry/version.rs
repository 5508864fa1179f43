//! A version of a subject, its definition, and a schema as a client sends it.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_schema_formats::Format;

use super::Subject;
use super::records::as_json;
use crate::Digest;

/// Names a schema in all contexts.
pub type Guid = uuid::Uuid;

/// A version that a schema refers to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Reference {
    /// What the schema calls it: an Avro full name, a Protobuf import path, or the address in a JSON `$ref`.
    pub name: String,
    /// Its subject. Without a context it is in that of the referring subject.
    pub subject: String,
    /// Its number. In a [`Draft`], -1 means the latest.
    pub version: i32,
}

/// Selects a version of a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Which {
    /// The one with the highest number.
    Latest,
    /// The one with this number.
    Number(u32),
}

impl fmt::Display for Which {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Which::Latest => f.write_str("latest"),
            Which::Number(number) => number.fmt(f),
        }
    }
}

/// A version of a subject. The fields are stored in this order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    /// Its subject.
    #[serde(skip)]
    pub subject: Subject,
    /// Counted from 1.
    pub number: u32,
    /// Names its schema within the context.
    pub id: u32,
    /// Names its schema in all contexts.
    pub guid: Guid,
    /// Its language.
    #[serde(with = "as_json")]
    pub format: Format,
    /// What it refers to directly.
    pub references: Vec<Reference>,
    /// Whether it is soft-deleted.
    pub is_deleted: bool,
    /// When it was registered, in milliseconds since 1970.
    pub registered_ms: i64,
    /// Covers the canonical text and all that it refers to. Unlike an id, it never comes to mean another schema.
    pub identity: Digest,
    /// The same for the normalized text.
    pub(super) normal_identity: Digest,
    /// Covers the metadata and the rules.
    pub(super) annotations: Digest,
    pub(super) definition: Digest,
    /// The size of its stored definition.
    pub definition_bytes: usize,
}

impl Version {
    /// The subjects and numbers of its references.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Subject, u32)> {
        self.references.iter().filter_map(|it| {
            Some((self.subject.resolve(&it.subject).ok()?, u32::try_from(it.version).ok()?))
        })
    }
}

/// The text of a schema, and what clients have stored with it. The fields are stored in this order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    /// Canonical, or as it was imported.
    pub text: String,
    /// Tags and properties.
    #[serde(with = "as_json")]
    pub metadata: Option<Value>,
    /// Rules, which clients run.
    #[serde(with = "as_json")]
    pub rule_set: Option<Value>,
}

impl Definition {
    /// A property of its metadata.
    #[must_use]
    pub fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.get("properties")?.get(name)?.as_str()
    }
}

/// A schema to register, look up or check.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// Its language.
    pub format: Format,
    /// Its definition.
    pub text: String,
    /// What it refers to directly.
    pub references: Vec<Reference>,
    /// If absent, that of the latest version.
    pub metadata: Option<Value>,
    /// If absent, that of the latest version.
    pub rule_set: Option<Value>,
    /// Whether it is normalized, even if the subject's settings do not say so.
    pub normalize: bool,
    /// Whether the subject's level and a read-only mode do not apply, because another protocol has accepted the schema.
    pub is_unchecked: bool,
    /// Whether it is soft-deleted from the start: it gets an id, but does not become the latest.
    pub is_deleted: bool,
    /// The id that it gets in an import.
    pub id: Option<u32>,
    /// The number that it gets. Except in an import, this must be the next one.
    pub version: Option<u32>,
    /// The GUID that it gets in an import.
    pub guid: Option<Guid>,
}

impl Draft {
    /// A schema that has only a text.
    pub fn new(format: Format, text: impl Into<String>) -> Draft {
        Draft { format, text: text.into(), ..Draft::default() }
    }

    /// Whether it is a Protobuf descriptor in base64.
    #[must_use]
    pub fn is_descriptor(&self) -> bool {
        self.format == Format::Protobuf && !self.text.contains([';', '{'])
    }

    /// Its text without the byte order mark, which a script copies from a file with the rest.
    pub(super) fn unmarked_text(&self) -> &str {
        self.text.trim_start_matches('\u{feff}')
    }
}
