//! The schemas of topics: what their values look like. Knows no protocol, and never looks at a record.
//!
//! | module | owns |
//! |---|---|
//! | `store` | the versions of a topic's schema, in metadata |
//! | `compatibility` | whether a new schema may follow them |
//! | `avro` | whether one Avro schema reads what was written with another |

mod avro;
mod compatibility;
mod store;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use compatibility::{Compatibility, Incompatible};
pub use store::{Registered, SchemaError, Schemas, VERSIONS_MAX};

/// The language of a schema, by its number in the stored record. Types without a name here have no rules but equality.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SchemaType(pub i32);

impl SchemaType {
    /// JSON values, described by an Avro schema.
    pub const JSON: SchemaType = SchemaType(2);
    /// Protobuf messages, described by an Avro schema.
    pub const PROTOBUF: SchemaType = SchemaType(3);
    /// Avro values.
    pub const AVRO: SchemaType = SchemaType(4);
    /// Protobuf messages, described by a set of descriptors.
    pub const PROTOBUF_NATIVE: SchemaType = SchemaType(20);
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
    /// Whether both are one version: name and properties do not count.
    #[must_use]
    pub fn is_same(&self, other: &Schema) -> bool {
        self.r#type == other.r#type && self.definition == other.definition
    }
}
