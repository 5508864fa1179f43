//! The responses of the routes for schemas.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// In place of a level or a mode, removes the one that was set.
pub const INHERIT: &str = "INHERIT";

/// What has versions of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SchemaOwner {
    /// A subject of the schema registry.
    Subject,
    /// A topic, for Pulsar's clients.
    Topic,
}

/// A subject, or a topic with a Pulsar schema.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaSummary {
    /// Which of the two.
    pub kind: SchemaOwner,
    /// Its name.
    pub name: String,
    /// How many of its versions are not deleted.
    pub versions: usize,
    /// The newest of those, or else of the deleted ones.
    pub latest: SchemaVersion,
}

/// A version, without its definition.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaVersion {
    /// Its number. A subject counts from 1, a topic from 0.
    pub version: u64,
    /// The id of its schema in the registry; null for a topic.
    pub id: Option<u32>,
    /// Such as `AVRO`.
    pub r#type: String,
    /// When it was registered, in milliseconds since 1970.
    pub registered_ms: i64,
    /// Whether it is soft-deleted.
    pub deleted: bool,
}

/// A version with its definition.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaDetail {
    /// The version.
    #[serde(flatten)]
    pub version: SchemaVersion,
    /// The definition.
    pub schema: String,
    /// What a subject's schema refers to.
    pub references: Vec<SchemaReference>,
    /// The properties of a topic's schema.
    pub properties: BTreeMap<String, String>,
}

/// A version that a schema refers to.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaReference {
    /// An Avro full name, a Protobuf import path, or the address in a JSON Schema's reference.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its number; in a request, -1 is the latest.
    pub version: i32,
}

/// The settings that apply, inherited or not.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaSettings {
    /// What is demanded of a new version, such as `BACKWARD`.
    pub compatibility: String,
    /// Which changes are taken, such as `READWRITE`; null for a topic.
    pub mode: Option<String>,
}

/// All versions of a subject or a topic.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaHistory {
    /// Its settings.
    #[serde(flatten)]
    pub settings: SchemaSettings,
    /// Oldest first, with the soft-deleted ones. There may be none.
    pub versions: Vec<SchemaVersion>,
}

/// Whether a schema may follow the versions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaCheck {
    /// Whether it may.
    pub compatible: bool,
    /// Why not.
    pub reasons: Vec<String>,
    /// The version that has this schema already.
    pub version: Option<u64>,
}

/// What a deletion removes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeletedSchemas {
    /// The numbers of the versions.
    pub versions: Vec<u64>,
    /// Whether their definitions go, too.
    pub permanent: bool,
}
