//! Errors of the WAL interface. Each says whether the operation took effect.

use thetis_types::{ErrorKind, Offset, Outcome, StreamId};

/// An append that was not taken into the log.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// The device has only its reserve left, or no room for another file.
    #[error("could not append: the device of the WAL is full ({detail}); free space, then retry")]
    Full {
        /// The device's error message.
        detail: String,
    },
    /// The device did not catch up within the time that an append may wait.
    #[error("could not append: {detail}")]
    Behind {
        /// A description of the backlog.
        detail: String,
    },
    /// An entry is larger than the engine takes.
    #[error("could not append: an entry of {bytes} bytes is over the limit of {max} bytes")]
    TooLarge {
        /// The entry's size.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// An earlier flush failed. Its data may or may not be stored, so no append may follow it.
    #[error("could not append: the WAL stopped ({detail}); restart to recover")]
    Poisoned {
        /// What failed.
        detail: String,
    },
    /// The WAL was closed.
    #[error("could not append: the WAL is closed")]
    Closed,
    /// Another writer has taken over the log.
    #[error("could not append: {detail}; reopen it to see its state")]
    Fenced {
        /// What is known about that writer.
        detail: String,
    },
    /// The append does not continue the log, or its entries are invalid.
    #[error("could not append: {detail}")]
    Invalid {
        /// What is wrong.
        detail: String,
    },
    /// The device reported an error.
    #[error("could not append: {detail}")]
    Io {
        /// The device's error message.
        detail: String,
    },
}

impl AppendError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            AppendError::TooLarge { .. } | AppendError::Invalid { .. } => ErrorKind::Invalid,
            AppendError::Fenced { .. } => ErrorKind::Fenced,
            AppendError::Behind { .. } => ErrorKind::Throttled,
            AppendError::Full { .. }
            | AppendError::Poisoned { .. }
            | AppendError::Closed
            | AppendError::Io { .. } => ErrorKind::Unavailable,
        }
    }

    /// The append was not committed.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        Outcome::NotCommitted
    }
}

/// A flush failed. Its data may or may not survive a restart, because the device may have stored
/// part of it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a flush of the WAL failed ({detail}); what it covered may have been kept; restart to recover"
)]
pub struct FlushError {
    /// What failed.
    pub detail: String,
}

impl FlushError {
    /// The append may have committed.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        Outcome::MayHaveCommitted
    }
}

/// A failed read. Never means "end of stream".
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The bytes exist but are corrupt.
    #[error("stored bytes of {stream} at {offset} are damaged: {detail}")]
    Damaged {
        /// The stream.
        stream: StreamId,
        /// First offset that cannot be read.
        offset: Offset,
        /// Where reading may continue, as far as is known.
        next: Offset,
        /// Where the damage is, and what is wrong.
        detail: String,
    },
    /// The bytes should be there and are not.
    #[error("stored bytes of {stream} at {offset} are missing")]
    Missing {
        /// The stream.
        stream: StreamId,
        /// First offset that cannot be read.
        offset: Offset,
        /// Where reading may continue, as far as is known.
        next: Offset,
    },
    /// The device reported an error.
    #[error("could not read {stream} at {offset}: {detail}")]
    Io {
        /// The stream.
        stream: StreamId,
        /// First offset asked for.
        offset: Offset,
        /// The device's error message.
        detail: String,
    },
}

impl ReadError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            ReadError::Damaged { .. } | ReadError::Missing { .. } => ErrorKind::Corrupt,
            ReadError::Io { .. } => ErrorKind::Unavailable,
        }
    }

    /// The first offset that was not read.
    #[must_use]
    pub fn offset(&self) -> Offset {
        let (ReadError::Damaged { offset, .. }
        | ReadError::Missing { offset, .. }
        | ReadError::Io { offset, .. }) = self;
        *offset
    }

    /// The offset at which a reader that accepts the loss can continue. `None` if nothing is lost
    /// and the same read may succeed later.
    #[must_use]
    pub fn behind(&self) -> Option<Offset> {
        match self {
            ReadError::Damaged { next, .. } | ReadError::Missing { next, .. } => Some(*next),
            ReadError::Io { .. } => None,
        }
    }

    /// The error for an `offset` whose location is unknown.
    #[must_use]
    pub fn missing(stream: StreamId, offset: Offset) -> ReadError {
        let next = Offset(offset.0.saturating_add(1));
        ReadError::Missing { stream, offset, next }
    }
}

/// The error of an append whose store failed.
pub(crate) fn refused(error: impl std::fmt::Display) -> AppendError {
    AppendError::Io { detail: error.to_string() }
}
