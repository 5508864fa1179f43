//! Why a rule refuses an append. A protocol translates the variants that it has codes for, and the others by their kind.

use thetis_types::ErrorKind;

use crate::{CatalogError, ReplicaError};

/// Why an append was not admitted. Nothing was stored.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum AppendRefusal {
    #[error("a topic with segments is written through the text protocol")]
    Segmented,
    #[error("{0} is the server's own topic: only it writes there")]
    Internal(String),
    #[error("topic {0} is compacted, and takes only records with keys")]
    NeedsKeys(String),
    #[error("the topic has thetis.schema.validation; write through a server")]
    NeedsValidation,
    #[error("a batch of {bytes} bytes is over the topic's max.message.bytes of {max}")]
    BatchTooLarge { bytes: usize, max: i64 },
    #[error(transparent)]
    Replicas(#[from] ReplicaError),
    #[error(transparent)]
    Closed(#[from] Closed),
    #[error(transparent)]
    Topic(#[from] CatalogError),
}

impl AppendRefusal {
    /// What the writer should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            AppendRefusal::Replicas(error) => error.kind(),
            AppendRefusal::Closed(error) => error.kind(),
            AppendRefusal::Topic(error) => error.kind(),
            _ => ErrorKind::Invalid,
        }
    }
}

/// Why a partition takes no records. Nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// It takes none ever again.
    #[error("the topic was terminated, and accepts no more records; write to another topic")]
    Terminated,
    /// One producer has it for itself.
    #[error("the Pulsar producer {producer:?} has exclusive access to the topic; close it first")]
    Exclusive {
        /// The producer's name.
        producer: String,
    },
    /// Only its link writes to it.
    #[error(
        "the topic is a read-only copy made by the link {link}; write to the source, or first run `thetis link promote {link}`"
    )]
    Copy {
        /// The link's name.
        link: String,
    },
    /// Its subscriptions are too far behind.
    #[error("the topic's backlog quota is exceeded; consume the backlog or raise the quota")]
    OverQuota,
}

/// How the state of a copy begins. Clients get a state only as text, so this wording must stay.
const COPY_STATE: &str = "copy of the link";

impl Closed {
    /// What the writer should do. It is never told to try again.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Closed::Terminated => ErrorKind::Sealed,
            Closed::Exclusive { .. } | Closed::Copy { .. } | Closed::OverQuota => {
                ErrorKind::Invalid
            }
        }
    }

    /// The state in a few words, for operators.
    #[must_use]
    pub fn state(&self) -> String {
        match self {
            Closed::Terminated => "terminated".to_owned(),
            Closed::Exclusive { producer } => format!("exclusive to {producer:?}"),
            Closed::Copy { link } => format!("{COPY_STATE} {link}"),
            Closed::OverQuota => "over quota".to_owned(),
        }
    }

    /// Whether a text from [`Closed::state`] is that of a copy.
    #[must_use]
    pub fn is_copy_state(state: &str) -> bool {
        state.starts_with(COPY_STATE)
    }
}
