//! Errors of the catalog.

use thetis_meta::{MetaError, UnreadableRecord};
use thetis_stream::{OpenError, StreamError};
use thetis_types::account::Full;
use thetis_types::{ErrorKind, ShardId, StreamId};

/// An act on topics that was not done, or of which that is not known.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CatalogError {
    /// No such topic.
    #[error("topic {name:?} does not exist")]
    NotFound {
        /// The name.
        name: String,
    },
    /// The name is taken.
    #[error("topic {name:?} already exists")]
    Exists {
        /// The name.
        name: String,
    },
    /// An earlier topic of this name has left state that a new one would inherit.
    #[error(
        "topic {name:?} was not created: an earlier topic of this name is still being deleted; try again"
    )]
    Deleting {
        /// The name.
        name: String,
    },
    /// The topic is deleted, and a node that has not heard of that may still take records for it.
    #[error(
        "topic {name:?} is deleted, but no leader of {shard} has confirmed that it has stopped accepting records for it; the name \
         is free once one has (`thetis cluster status`)"
    )]
    Unconfirmed {
        /// The name.
        name: String,
        /// A shard with partitions of it.
        shard: ShardId,
    },
    /// A protocol has not saved what it needs of the records that were to go.
    #[error(
        "no records of topic {name:?} were deleted, because its state cannot be saved first: {why}; try again"
    )]
    Unsaved {
        /// The topic.
        name: String,
        /// Why not.
        why: String,
    },
    /// The name is not allowed.
    #[error("{name:?} cannot be a topic's name: {fault}")]
    Name {
        /// The name.
        name: String,
        /// Why not.
        fault: &'static str,
    },
    /// A topic and a partition would have the same name.
    #[error(
        "{:?} cannot be the name of both a topic and partition {index} of {topic:?}; choose another name, or delete the topic that exists",
        crate::partition_name(topic, *index)
    )]
    NameClash {
        /// The topic of the partition.
        topic: String,
        /// The index of the partition.
        index: u32,
    },
    /// The topic is the server's own: clients read it and nothing else.
    #[error("{name} is the server's own topic: it cannot be {act}")]
    Internal {
        /// The name.
        name: String,
        /// What was asked for.
        act: &'static str,
    },
    /// The topic is a copy, and only its link changes this.
    #[error(
        "{name} is a read-only copy made by the link {link}: it cannot be {act}; do that at the source, or first run `thetis link promote {link}`"
    )]
    Copy {
        /// The name.
        name: String,
        /// The link.
        link: String,
        /// What was asked for.
        act: String,
    },
    /// The profile needs BookKeeper, and the store was opened without it.
    #[error("BookKeeper does not respond, so nothing was changed; try again when it is back")]
    AwaitsBookKeeper,
    /// The node's state file has to come first.
    #[error(
        "{name} was not created, because apply.file is not applied yet; try again, or see `thetis health`"
    )]
    AwaitsStateFile {
        /// The name.
        name: String,
    },
    /// The topic is protected against this.
    #[error("{name} is protected: it cannot be {act}; first set thetis.protected=false on it")]
    Protected {
        /// The name.
        name: String,
        /// What was asked for.
        act: &'static str,
    },
    /// A rule of [`crate::Admission`] that has no variant of its own refuses an append or a trim.
    #[error("{why}")]
    Forbidden {
        /// The reason and the remedy.
        why: String,
    },
    /// A deleted topic stays deleted.
    #[error("topic {name:?} was not restored: {why}")]
    NotRestored {
        /// The name.
        name: String,
        /// The reason and the remedy.
        why: String,
    },
    /// A topic has at least one partition, and not too many.
    #[error("a topic cannot have {count} partitions; use 1 to {max}")]
    PartitionCount {
        /// What was asked.
        count: u32,
        /// The limit.
        max: u32,
    },
    /// All topics together have as many partitions as they may.
    #[error(
        "the partitions of topic {name:?} would pass the limit of {max} for all topics; delete topics, or raise \
         topic.partitions_total_max"
    )]
    PartitionsTotal {
        /// The topic.
        name: String,
        /// The limit.
        max: usize,
    },
    /// The node has no memory for more topics, partitions or settings.
    #[error(transparent)]
    Memory(#[from] Full),
    /// Partitions only become more.
    #[error("topic {name:?} has {have} partitions; the new count must be higher, but is {asked}")]
    PartitionsNotMore {
        /// The topic.
        name: String,
        /// Its partitions.
        have: u32,
        /// What was asked.
        asked: u32,
    },
    /// A protocol's clients would not notice more partitions.
    #[error("no partitions were added to topic {name:?}: {why}")]
    NotGrown {
        /// The topic.
        name: String,
        /// The reason and the remedy.
        why: String,
    },
    /// A topic of several segments has one partition.
    #[error("topic {name:?} has segments that follow one another, so it cannot have partitions")]
    Segmented {
        /// The topic.
        name: String,
    },
    /// An entry is over the limit that its topic sets.
    #[error(
        "{bytes} bytes were not stored: max.message.bytes of topic {name:?} is {max}; send less, or raise it"
    )]
    TooLarge {
        /// The topic.
        name: String,
        /// The size of the entry.
        bytes: usize,
        /// The limit.
        max: i64,
    },
    /// There is no such configuration key.
    #[error("unknown topic configuration {key:?}{}", nearest.map(|n| format!("; did you mean {n:?}?")).unwrap_or_default())]
    UnknownConfig {
        /// The key.
        key: String,
        /// A known key that is spelt much like it.
        nearest: Option<&'static str>,
    },
    /// The value does not suit the key.
    #[error("{value:?} is not a value of {key}: {fault}")]
    ConfigValue {
        /// The key.
        key: &'static str,
        /// The value.
        value: String,
        /// Why not.
        fault: String,
    },
    /// Someone else changed the topic at the same time.
    #[error("topic {name:?} was changed by another request at the same time; check it, then retry")]
    Contended {
        /// The topic.
        name: String,
    },
    /// A partition stays where it is.
    #[error("the partition was not moved: {why}")]
    NotMoved {
        /// The cause, and the remedy.
        why: String,
        /// Whether the same move may succeed later.
        is_retryable: bool,
    },
    /// A stream of the topic is not there.
    #[error("topic {name:?} names {stream}, which does not exist: metadata is damaged")]
    MissingStream {
        /// The topic.
        name: String,
        /// The stream.
        stream: StreamId,
    },
    /// A topic's record cannot be understood.
    #[error("a topic record cannot be read: {detail}")]
    Record {
        /// Why.
        detail: String,
    },
    /// Metadata failed.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// A stream failed.
    #[error(transparent)]
    Stream(#[from] StreamError),
}

impl CatalogError {
    pub(crate) fn bad_value(key: &'static str, value: &str, fault: &str) -> CatalogError {
        CatalogError::ConfigValue { key, value: value.to_owned(), fault: fault.to_owned() }
    }

    pub(crate) fn not_moved(is_retryable: bool, why: impl Into<String>) -> CatalogError {
        CatalogError::NotMoved { why: why.into(), is_retryable }
    }

    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            CatalogError::NotFound { .. } => ErrorKind::NotFound,
            CatalogError::Exists { .. } => ErrorKind::Exists,
            CatalogError::Name { .. }
            | CatalogError::NameClash { .. }
            | CatalogError::Internal { .. }
            | CatalogError::Copy { .. }
            | CatalogError::Protected { .. }
            | CatalogError::Forbidden { .. }
            | CatalogError::PartitionCount { .. }
            | CatalogError::PartitionsTotal { .. }
            | CatalogError::Memory(_)
            | CatalogError::PartitionsNotMore { .. }
            | CatalogError::NotGrown { .. }
            | CatalogError::Segmented { .. }
            | CatalogError::TooLarge { .. }
            | CatalogError::UnknownConfig { .. }
            | CatalogError::NotMoved { is_retryable: false, .. }
            | CatalogError::ConfigValue { .. } => ErrorKind::Invalid,
            CatalogError::Deleting { .. }
            | CatalogError::AwaitsBookKeeper
            | CatalogError::AwaitsStateFile { .. }
            | CatalogError::Unconfirmed { .. }
            | CatalogError::NotMoved { is_retryable: true, .. }
            | CatalogError::Unsaved { .. } => ErrorKind::Unavailable,
            CatalogError::NotRestored { .. } | CatalogError::Contended { .. } => {
                ErrorKind::Conflict
            }
            CatalogError::MissingStream { .. } | CatalogError::Record { .. } => ErrorKind::Corrupt,
            CatalogError::Meta(error) => error.kind(),
            CatalogError::Stream(error) => error.kind(),
        }
    }
}

impl From<UnreadableRecord> for CatalogError {
    fn from(error: UnreadableRecord) -> CatalogError {
        CatalogError::Record { detail: format!("{}: {}", error.key, error.detail) }
    }
}

impl From<OpenError> for CatalogError {
    fn from(error: OpenError) -> CatalogError {
        match error {
            OpenError::Meta(error) => CatalogError::Meta(error),
            record @ OpenError::Record { .. } => {
                CatalogError::Record { detail: record.to_string() }
            }
        }
    }
}

/// How often a change of a topic is tried while other nodes change that topic, too.
pub(crate) const CHANGE_TRIES_MAX: u32 = 16;

/// Repeats a change that has lost against that of another node. [`crate::Registry::replace`] has read the winner's record by then.
pub(crate) fn until_uncontended<T>(
    change: impl Fn() -> Result<T, CatalogError>,
) -> Result<T, CatalogError> {
    for _ in 1..CHANGE_TRIES_MAX {
        match change() {
            Err(CatalogError::Contended { .. }) => {}
            outcome => return outcome,
        }
    }
    change()
}
