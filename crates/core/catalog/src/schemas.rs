//! How the protocols reach the schemas of records, for the topics whose settings ask for them. Knows no schema itself.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use thetis_types::{Entry, ErrorKind, Offset, StoredEntry, StreamId};

use crate::config::Validation;
use crate::{Catalog, Topic};

/// A record that its topic's validation refuses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record {index}: {why}")]
pub struct InvalidRecord {
    /// Its place in its batch, from 0.
    pub index: u32,
    /// The field, and the remedy.
    pub why: String,
}

/// Why an entry must not be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValidationError {
    /// The first of its records that do not fit.
    #[error(
        "nothing was stored, because thetis.schema.validation refuses {}",
        .0.first().map(ToString::to_string).unwrap_or_default()
    )]
    Invalid(Vec<InvalidRecord>),
    /// It could not be checked.
    #[error("nothing was stored, because the records cannot be checked now: {0}; try again")]
    Unavailable(String),
}

impl ValidationError {
    /// What the writer should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            ValidationError::Invalid(_) => ErrorKind::Invalid,
            ValidationError::Unavailable(_) => ErrorKind::Unavailable,
        }
    }
}

/// What looks into records for the settings `thetis.schema.*`. Each call may block.
pub trait RecordSchemas: Send + Sync {
    /// Checks a new entry as the topic's [`Validation`] says.
    ///
    /// # Errors
    /// It must not be stored.
    fn validate(&self, topic: &Topic, entry: &Entry) -> Result<(), ValidationError>;

    /// The record batch that a Kafka consumer at `from` gets of a Pulsar message in a topic with shared schemas.
    ///
    /// # Errors
    /// Why there is none now. The consumer has to ask again.
    fn kafka_batch(
        &self,
        topic: &Topic,
        stream: StreamId,
        entry: &StoredEntry,
        from: Offset,
    ) -> Result<Bytes, String>;
}

impl Topic {
    /// Whether a writer has to call [`Catalog::validate`].
    #[must_use]
    #[inline]
    pub fn validates(&self) -> bool {
        self.config().schema_validation != Validation::Off && !self.is_internal()
    }
}

impl Catalog {
    /// Uses `schemas` for as long as they exist. Only the first call counts.
    pub fn set_record_schemas(&self, schemas: Weak<dyn RecordSchemas>) {
        self.record_schemas.get_or_init(|| schemas);
    }

    /// What [`Catalog::set_record_schemas`] was given.
    ///
    /// # Errors
    /// This process has none, or stops.
    pub fn record_schemas(&self) -> Result<Arc<dyn RecordSchemas>, String> {
        let schemas = self.record_schemas.get().and_then(Weak::upgrade);
        schemas.ok_or_else(|| "this node serves no schemas".to_owned())
    }

    /// Checks a new entry of a topic that [validates](Topic::validates). Blocks.
    ///
    /// # Errors
    /// It must not be stored.
    pub fn validate(&self, topic: &Topic, entry: &Entry) -> Result<(), ValidationError> {
        self.record_schemas().map_err(ValidationError::Unavailable)?.validate(topic, entry)
    }
}
