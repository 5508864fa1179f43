//! Why a round ends early.

use thetis_catalog::HookError;
use thetis_meta::MetaError;
use thetis_records::kafka::BatchError;
use thetis_records::pulsar::compacted::RewriteError;
use thetis_stream::{AppendError, ReadError, StreamError};

/// Why a partition was not compacted. It is as it was.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// The caller did not want to go on.
    #[error("the node stops")]
    Stopped,
    /// The partition has left this node, or was deleted.
    #[error("this node does not serve the partition")]
    Elsewhere,
    /// A protocol cannot tell what it needs, or cannot save it.
    #[error("{0}")]
    Protocol(#[from] HookError),
    /// Metadata failed.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The new form was not written.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The compacted view took no records.
    #[error("its compacted view cannot be written: {0}")]
    Append(#[from] AppendError),
    /// The old form was not read.
    #[error("it cannot be read: {0}")]
    Read(#[from] ReadError),
    /// The rest of a batch of Kafka was not encoded.
    #[error("a batch cannot be written: {0}")]
    Batch(#[from] BatchError),
    /// The rest of a batch of Pulsar was not encoded.
    #[error("a message cannot be written: {0}")]
    Message(#[from] RewriteError),
}
