//! The one table from the errors of Thetis to Kafka's error codes.

use std::sync::Arc;

use thetis_access::ChangeError;
use thetis_catalog::{CatalogError, Topic};
use thetis_stream::{AppendError, Stream, StreamError};
use thetis_types::ErrorKind;

use crate::records::BatchError;
use crate::wire::ErrorCode;

/// An error code, and the message for a person.
pub(crate) type Fault = (ErrorCode, String);

pub(crate) fn invalid_request(why: impl ToString) -> Fault {
    (ErrorCode::InvalidRequest, why.to_string())
}

pub(crate) fn storage_fault(error: impl ToString) -> Fault {
    (ErrorCode::KafkaStorageError, error.to_string())
}

pub(crate) fn catalog_fault(error: CatalogError) -> Fault {
    (of_catalog(&error), error.to_string())
}

/// A part of a response that has only the code and the message of `result`.
pub(crate) fn outcome<T: Default + From<Fault>>(result: Result<(), Fault>) -> T {
    result.map_or_else(T::from, |()| T::default())
}

/// The stream of a partition, or what to tell a client that asks for it here.
pub(crate) fn stream_of(topic: Option<&Arc<Topic>>, index: i32) -> Result<&Stream, ErrorCode> {
    let partition = topic.and_then(|topic| topic.place(index));
    partition
        .ok_or(ErrorCode::UnknownTopicOrPartition)?
        .here()
        .ok_or(ErrorCode::NotLeaderOrFollower)
}

/// Why users, ACLs or quotas were not changed.
pub(crate) fn of_access(error: ChangeError) -> Fault {
    match error {
        ChangeError::Limit(why) => (ErrorCode::PolicyViolation, why),
        ChangeError::Meta(it) => (of_kind(it.kind()), it.to_string()),
    }
}

/// What a client is to be told about an error of this kind, where nothing more is known.
pub(crate) fn of_kind(kind: ErrorKind) -> ErrorCode {
    match kind {
        ErrorKind::Invalid => ErrorCode::InvalidRequest,
        ErrorKind::NotFound => ErrorCode::UnknownTopicOrPartition,
        ErrorKind::Exists => ErrorCode::TopicAlreadyExists,
        // Another leader, or a stream that is going away: ask where it is now.
        ErrorKind::Conflict | ErrorKind::Fenced | ErrorKind::Sealed => {
            ErrorCode::NotLeaderOrFollower
        }
        ErrorKind::Trimmed => ErrorCode::OffsetOutOfRange,
        ErrorKind::Throttled => ErrorCode::ThrottlingQuotaExceeded,
        // Retriable, and says that it is the storage.
        ErrorKind::Unavailable => ErrorCode::KafkaStorageError,
        ErrorKind::Corrupt => ErrorCode::KafkaStorageError,
        ErrorKind::Internal => ErrorCode::UnknownServerError,
    }
}

/// How a producer is told of a batch that is none.
pub(crate) fn of_batch(fault: &BatchError) -> ErrorCode {
    match fault {
        BatchError::Truncated { .. }
        | BatchError::Length(_)
        | BatchError::Crc { .. }
        | BatchError::Compression { .. }
        | BatchError::Record { .. } => ErrorCode::CorruptMessage,
        BatchError::Trailing(_)
        | BatchError::Magic(_)
        | BatchError::Count { .. }
        | BatchError::Sequence(_)
        | BatchError::Headers(_)
        | BatchError::Control => ErrorCode::InvalidRecord,
        BatchError::Codec(_) => ErrorCode::UnsupportedCompressionType,
        BatchError::TooLarge { .. } => ErrorCode::MessageTooLarge,
    }
}

pub(crate) fn of_append(error: &AppendError) -> ErrorCode {
    match error.kind() {
        // Too much in flight, a copy or a device that is behind, a change of profile: it passes by
        // itself. Of the codes that producers wait for, this is the one that they do not count against
        // the times they try.
        ErrorKind::Throttled => ErrorCode::NotLeaderOrFollower,
        ErrorKind::Invalid => ErrorCode::MessageTooLarge,
        kind => of_kind(kind),
    }
}

pub(crate) fn of_catalog(error: &CatalogError) -> ErrorCode {
    match error {
        CatalogError::Stream(StreamError::TrimPastEnd { .. }) => ErrorCode::OffsetOutOfRange,
        CatalogError::Stream(error) => of_kind(error.kind()),
        CatalogError::Name { .. }
        | CatalogError::NameClash { .. }
        | CatalogError::Internal { .. } => ErrorCode::InvalidTopicException,
        CatalogError::PartitionCount { .. } | CatalogError::PartitionsNotMore { .. } => {
            ErrorCode::InvalidPartitions
        }
        CatalogError::NotGrown { .. }
        | CatalogError::Copy { .. }
        | CatalogError::Protected { .. }
        | CatalogError::Forbidden { .. }
        | CatalogError::PartitionsTotal { .. }
        | CatalogError::Memory(_) => ErrorCode::PolicyViolation,
        CatalogError::UnknownConfig { .. } | CatalogError::ConfigValue { .. } => {
            ErrorCode::InvalidConfig
        }
        other => of_kind(other.kind()),
    }
}

/// The code for a write that is not in its producer's transaction. A client that `knows` TRANSACTION_ABORTABLE aborts and goes
/// on; INVALID_TXN_STATE is fatal.
pub(crate) fn abortable(code: ErrorCode, knows: bool) -> ErrorCode {
    match code {
        ErrorCode::InvalidTxnState if knows => ErrorCode::TransactionAbortable,
        code => code,
    }
}
