//! Why a command was not done, and the words by which clients see the kinds of errors.

use std::io;

use thetis_catalog::{AppendRefusal, CatalogError, ReplicaError, ValidationError};
use thetis_isolation::CommittedError;
use thetis_meta::{MetaError, Refusal};
use thetis_stream::{AppendError, StreamError};
use thetis_types::account::Full;
use thetis_types::{BatchError, ErrorKind, Offset, Outcome, SplitError};

use crate::reply::Reply;

/// Why a command was not done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// No such topic. The first version's wording.
    #[error("unknown topic {name}")]
    UnknownTopic {
        /// The name.
        name: String,
    },
    /// The topic has several partitions, or is the server's own.
    #[error(
        "topic {name} has {partitions} partitions or is the server's own; use a Kafka or Pulsar client"
    )]
    Unserved {
        /// The topic.
        name: String,
        /// Its partitions.
        partitions: u32,
    },
    /// The command would take something away from the protocol that created the topic.
    #[error("topic {name} was created by a Kafka or Pulsar client; manage it with one")]
    NotPlain {
        /// The topic.
        name: String,
    },
    /// The topic changes its node, or that node has no text listener.
    #[error(
        "topic {name} is not served here, and no node with a text listener serves it now; retry"
    )]
    Elsewhere {
        /// The topic.
        name: String,
    },
    /// The node that serves the topic has not got the request.
    #[error("node {node}, which leads the topic, cannot be reached: {error}")]
    Unreached {
        /// Its number.
        node: u32,
        /// Why not.
        error: io::Error,
    },
    /// The node that serves the topic has not answered.
    #[error("node {node}, which leads the topic, did not respond: {error}")]
    Unanswered {
        /// Its number.
        node: u32,
        /// Why not.
        error: io::Error,
        /// Whether the request may be sent again whatever became of it.
        is_repeatable: bool,
    },
    /// The topic exists and differs.
    #[error("topic {name} exists with {have}")]
    Differs {
        /// The topic.
        name: String,
        /// What it has.
        have: String,
    },
    /// The command is about the stream that a topic has, and this one has several.
    #[error("topic {name} has segments, and takes no sessions and attempts; use expect= of APPEND")]
    Segmented {
        /// The topic.
        name: String,
    },
    /// There is nothing behind the last record of a segment: the topic goes on in another one.
    #[error("topic {name} goes on in its next segment")]
    SegmentEnded {
        /// The topic.
        name: String,
    },
    /// A segment is sealed, and the next one does not exist yet.
    #[error("the next segment of topic {name} cannot be created yet: {error}")]
    NoNextSegment {
        /// The topic.
        name: String,
        /// Why not.
        error: CatalogError,
    },
    /// No such cursor.
    #[error("topic {topic} has no cursor {name}; make it with CURSOR")]
    UnknownCursor {
        /// The topic.
        topic: String,
        /// The cursor.
        name: String,
    },
    /// An acknowledgement or a trim of what does not exist.
    #[error("offset {} is past the end {} of the topic", .at.0, .end.0)]
    PastEnd {
        /// What was asked.
        at: Offset,
        /// Where the topic ends.
        end: Offset,
    },
    /// The records are gone.
    #[error("offset {} is trimmed; the topic begins at {}", .at.0, .start.0)]
    Trimmed {
        /// What was asked.
        at: Offset,
        /// Where reading can go on.
        start: Offset,
    },
    /// The records have their place, and wait for replicas, a disk or a bucket.
    #[error("the records were not confirmed in time, and may still be stored; see /health")]
    Overdue,
    /// The records are committed, on fewer replicas than their topic asks for.
    #[error("the records are stored, but not acknowledged: {0}")]
    Underreplicated(ReplicaError),
    #[error(transparent)]
    Replicas(#[from] ReplicaError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Read(#[from] CommittedError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Split(#[from] SplitError),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error(transparent)]
    NotAdmitted(#[from] AppendRefusal),
    #[error(transparent)]
    Validation(#[from] ValidationError),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error("{max} cursors exist, which is the limit; forget some")]
    TooManyCursors { max: usize },
    #[error(transparent)]
    Memory(#[from] Full),
}

impl Error {
    /// What the client should do.
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Error::UnknownTopic { .. } | Error::UnknownCursor { .. } => ErrorKind::NotFound,
            Error::Unserved { .. }
            | Error::NotPlain { .. }
            | Error::Segmented { .. }
            | Error::PastEnd { .. }
            | Error::Batch(_) => ErrorKind::Invalid,
            Error::SegmentEnded { .. } => ErrorKind::Sealed,
            Error::NoNextSegment { .. }
            | Error::Elsewhere { .. }
            | Error::Unreached { .. }
            | Error::Replicas(_)
            | Error::Underreplicated(_)
            | Error::Overdue
            // Another node leads the topic. To clients, `fenced` is about their session.
            | Error::Meta(MetaError::Refused(Refusal::Fenced))
            | Error::Unanswered { .. } => ErrorKind::Unavailable,
            Error::Differs { .. } => ErrorKind::Exists,
            Error::Trimmed { .. } => ErrorKind::Trimmed,
            Error::Append(error) => error.kind(),
            Error::Read(error) => error.kind(),
            Error::Split(SplitError::Framing { .. }) => ErrorKind::Corrupt,
            Error::Split(SplitError::Foreign { .. }) => ErrorKind::Invalid,
            Error::Stream(error) => error.kind(),
            Error::Catalog(error) => error.kind(),
            Error::NotAdmitted(error) => error.kind(),
            Error::Validation(error) => error.kind(),
            Error::Meta(error) => error.kind(),
            Error::TooManyCursors { .. } | Error::Memory(_) => ErrorKind::Throttled,
        }
    }

    /// Whether what was asked happened (invariant CERTAIN).
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Error::Append(error) => error.outcome(),
            Error::Overdue | Error::Unanswered { is_repeatable: false, .. } => {
                Outcome::MayHaveCommitted
            }
            Error::Underreplicated(_) | Error::Catalog(CatalogError::Unconfirmed { .. }) => {
                Outcome::Committed
            }
            Error::Meta(error)
            | Error::Catalog(CatalogError::Meta(error))
            | Error::Catalog(CatalogError::Stream(StreamError::Meta { source: error, .. }))
            | Error::Stream(StreamError::Meta { source: error, .. }) => error.outcome(),
            Error::Catalog(CatalogError::Stream(StreamError::Flush { source, .. }))
            | Error::Stream(StreamError::Flush { source, .. }) => source.outcome(),
            _ => Outcome::NotCommitted,
        }
    }

    /// What follows `ERR `.
    pub(crate) fn text(&self) -> String {
        match (self, self.outcome()) {
            (Error::UnknownTopic { .. }, _) => self.to_string(),
            // Every other word lets a client send it again.
            (_, Outcome::MayHaveCommitted | Outcome::Committed) => format!("uncertain {self}"),
            (_, Outcome::NotCommitted) => format!("{} {self}", word(self.kind())),
        }
    }

    pub(crate) fn reply(&self) -> Reply {
        Reply::error(self.text())
    }

    /// The reply to a PUT.
    pub(crate) fn reply_to_put(&self) -> Reply {
        match self {
            Error::UnknownTopic { .. } => self.reply(),
            _ => Reply::error(format_args!("forward append failed: {}", self.text())),
        }
    }
}

/// The word for a kind on the wire.
const fn word(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::NotFound => "not-found",
        other => other.word(),
    }
}

/// The kind that a word stands for.
pub(crate) fn kind(of: &str) -> Option<ErrorKind> {
    ErrorKind::ALL.into_iter().find(|kind| word(*kind) == of)
}

#[cfg(test)]
mod tests {
    use thetis_types::{OffsetRange, StreamId};

    use super::*;

    /// Incident: it was `unavailable`, upon which a client sends the record again.
    #[test]
    fn what_is_committed_and_late_in_objects_is_not_to_be_sent_again() {
        let range = OffsetRange::new(Offset(0), Offset(1));
        let late = AppendError::Unpublished {
            stream: StreamId(1),
            range,
            lag: thetis_stream::Lag::default(),
        };
        assert!(Error::from(late).text().starts_with("uncertain "));
    }
}
