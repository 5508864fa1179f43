//! How the protocols reach the schemas of records, for the topics whose settings ask for them. Knows no schema itself.

use bytes::Bytes;
use thetis_types::{Entry, ErrorKind, Offset, StoredEntry, StreamId};

use crate::Topic;
use crate::config::Validation;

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
    /// Whether a writer has to call [`crate::Hooks::validate`].
    #[must_use]
    #[inline]
    pub fn validates(&self) -> bool {
        self.config().schema_validation != Validation::Off && !self.is_internal()
    }
}
