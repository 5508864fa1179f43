//! The schemas that belong to one topic, as Pulsar has them: versions that count from 0, which messages name.
//!
//! | module | owns |
//! |---|---|
//! | `schema` | a schema, its type, and the encodings of definitions |
//! | `rules` | which schemas are valid, equal and compatible |
//! | `record` | the list of versions in metadata |
//! | `store` | reading and changing the versions |

mod record;
mod rules;
mod schema;
mod store;

use thetis_meta::MetaError;

pub use record::{Listed, TOPIC_BYTES_MAX, VERSIONS_MAX};
pub use rules::Strategy;
pub use schema::{Native, Schema, SchemaType};
pub use store::{Exported, Registered, Schemas};

/// Why schemas were not read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SchemaError {
    /// The definition does not fit the type.
    #[error("the schema is invalid: {0}")]
    Invalid(String),
    /// The schema may not follow the others.
    #[error("{0}")]
    Incompatible(String),
    /// A limit is reached.
    #[error("{0}")]
    Full(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A stored record cannot be understood.
    #[error("the schemas of the topic cannot be read: {0}")]
    Record(String),
    /// Metadata failed. Its error says whether a write may have happened.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// What the admin API needs from the server that keeps the policies of topics. All methods block.
pub trait SchemaPolicies: Send + Sync {
    /// The strategy that applies to a topic.
    ///
    /// # Errors
    /// The policies cannot be read.
    fn strategy(&self, topic: &str) -> Result<Strategy, SchemaError>;

    /// Gives a topic a strategy of its own, or takes it away.
    ///
    /// # Errors
    /// The policies cannot be changed.
    fn set_strategy(&self, topic: &str, strategy: Option<Strategy>) -> Result<(), SchemaError>;

    /// Refuses a schema that may not follow the topic's versions.
    ///
    /// # Errors
    /// As [`Schemas::check`].
    fn check(&self, topic: &str, schema: &Schema) -> Result<(), SchemaError>;

    /// Registers an administrator's schema, and returns its version.
    ///
    /// # Errors
    /// As [`Schemas::register`].
    fn upload(&self, topic: &str, schema: &Schema) -> Result<u64, SchemaError>;
}
