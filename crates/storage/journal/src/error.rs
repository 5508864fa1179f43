//! The journal's errors. Each has a kind, and the errors of mutations also say whether the mutation happened.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_os::Forked;
use thetis_types::{ErrorKind, HeadVersion, Offset, Outcome, StreamId};

use crate::format::Flaw;

/// Why the journal could not be opened. The failed open changed nothing that the next open needs.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the directory.
    #[error(
        "the journal directory is in use by another process; stop it or choose another directory"
    )]
    Locked,
    /// Another journal of this process holds the directory, perhaps only until its pending writes are durable.
    #[error("the journal directory is in use by this process; close it there first")]
    Held,
    /// A file was written by a newer release.
    #[error("journal file {file} has {flaw}; open it with the release that wrote it")]
    Unsupported {
        /// The file.
        file: String,
        /// Versions found and known.
        flaw: Flaw,
    },
    /// The disk failed.
    #[error("could not open the journal: {doing}: {source}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// The failure.
        #[source]
        source: io::Error,
    },
}

impl OpenError {
    pub(crate) fn io(doing: &'static str) -> impl FnOnce(io::Error) -> OpenError {
        move |source| OpenError::Io { doing, source }
    }

    /// The kind of the error, which tells the caller how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            OpenError::Locked | OpenError::Held => ErrorKind::Conflict,
            OpenError::Unsupported { .. } => ErrorKind::Invalid,
            OpenError::Io { .. } => ErrorKind::Unavailable,
        }
    }
}

/// Why an append was refused. It certainly did not happen.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// No entries, an entry without records, or one past the largest offset.
    #[error("could not append to {stream}: {why}")]
    Invalid {
        /// The stream.
        stream: StreamId,
        /// What is wrong with the request.
        why: &'static str,
    },
    /// The entries are larger than an entry may be.
    #[error("could not append {bytes} bytes to {stream}: at most {max} are allowed")]
    TooLarge {
        /// The stream.
        stream: StreamId,
        /// Payload bytes asked for.
        bytes: u64,
        /// Payload bytes allowed.
        max: u64,
    },
    /// The entry does not continue the stream: a fault of the caller.
    #[error("could not append to {stream} at {offset}, {version}: it continues at {end}, {next}")]
    OutOfOrder {
        /// The stream.
        stream: StreamId,
        /// Offset asked for.
        offset: Offset,
        /// Version asked for.
        version: HeadVersion,
        /// Where the stream ends.
        end: Offset,
        /// The version that the stream's next entry must have.
        next: HeadVersion,
    },
    /// The disk has only its reserve left, or no room for another file. Appends succeed again once space is free.
    #[error("the disk is full: {reason}; free space or trim streams, then retry")]
    Full {
        /// What the disk said.
        reason: Arc<str>,
    },
    /// Another file could not be created, although there is room. Appends succeed again once creating a file does.
    #[error(
        "no journal file could be created: {reason}; check that the directory exists and is writable, \
         then retry"
    )]
    NoFile {
        /// What the disk said.
        reason: Arc<str>,
    },
    /// The device did not catch up with the appended data before the append timed out.
    #[error(
        "the device is behind: {unflushed_bytes} bytes wait for their flush (at most \
         {unflushed_bytes_max}) and {unsealed_files} full files for their footer (at most \
         {unsealed_files_max}), after {waited:?}; retry later"
    )]
    Behind {
        /// Bytes appended that are not durable.
        unflushed_bytes: u64,
        /// The limit on `unflushed_bytes`.
        unflushed_bytes_max: u64,
        /// Files that are full and have no footer.
        unsealed_files: usize,
        /// The limit on `unsealed_files`.
        unsealed_files_max: usize,
        /// How long the append waited.
        waited: Duration,
    },
    /// An earlier write or flush failed, a file was lost, or an invariant is broken. The journal accepts no appends until
    /// it is reopened.
    #[error("the journal stopped: {reason}; reopen it")]
    Poisoned {
        /// The first failure.
        reason: Arc<str>,
    },
    /// The journal is closed.
    #[error("the journal is closed")]
    Closed,
}

impl From<Forked> for AppendError {
    fn from(forked: Forked) -> AppendError {
        AppendError::Poisoned { reason: forked.to_string().into() }
    }
}

impl AppendError {
    /// The kind of the error, which tells the caller how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            AppendError::Invalid { .. } | AppendError::TooLarge { .. } => ErrorKind::Invalid,
            AppendError::OutOfOrder { .. } => ErrorKind::Internal,
            AppendError::Behind { .. } => ErrorKind::Throttled,
            AppendError::Full { .. }
            | AppendError::NoFile { .. }
            | AppendError::Poisoned { .. }
            | AppendError::Closed => ErrorKind::Unavailable,
        }
    }

    /// Always `NotCommitted`: an append is refused before a byte of it is in the buffer.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        Outcome::NotCommitted
    }
}

/// Why a durability was not reached.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FlushError {
    /// A write or flush failed. Only the next open will show whether the bytes are on disk.
    #[error("could not flush the journal: {reason}; reopen it")]
    Poisoned {
        /// The first failure.
        reason: Arc<str>,
    },
    /// The journal was closed or dropped before the durability was reached.
    #[error("the journal was closed before the flush")]
    Closed,
}

impl From<Forked> for FlushError {
    fn from(forked: Forked) -> FlushError {
        FlushError::Poisoned { reason: forked.to_string().into() }
    }
}

impl FlushError {
    /// The kind of the error, which tells the caller how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::Unavailable
    }

    /// Always `MayHaveCommitted`.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        Outcome::MayHaveCommitted
    }
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The bytes of an entry are damaged. They are kept; they are never served.
    #[error("{stream} is damaged at {offset}: {why} (file {file}, byte {at})")]
    Damaged {
        /// The stream.
        stream: StreamId,
        /// First offset of the damaged entry.
        offset: Offset,
        /// First offset after it.
        end: Offset,
        /// The file.
        file: String,
        /// Byte of the file.
        at: u64,
        /// The inconsistency that was found.
        why: String,
    },
    /// No frame holds the offset, although the caller says it is committed.
    #[error("{stream} has nothing at {offset}; the next entry is at {next:?}")]
    Missing {
        /// The stream.
        stream: StreamId,
        /// The offset asked for.
        offset: Offset,
        /// The next offset that has an entry, if any.
        next: Option<Offset>,
    },
    /// The disk failed.
    #[error("could not read {stream} from file {file}")]
    Io {
        /// The stream.
        stream: StreamId,
        /// The file.
        file: String,
        /// The failure.
        #[source]
        source: io::Error,
    },
}

impl ReadError {
    /// The kind of the error, which tells the caller how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            ReadError::Damaged { .. } | ReadError::Missing { .. } => ErrorKind::Corrupt,
            ReadError::Io { .. } => ErrorKind::Unavailable,
        }
    }
}

/// Why space was not reclaimed. Nothing live was lost; what was deleted before stays deleted.
#[derive(Debug, thiserror::Error)]
pub enum ReclaimError {
    /// Live entries could not be copied.
    #[error("could not copy live entries out of file {file}")]
    Append {
        /// The file being evacuated.
        file: String,
        /// The refusal.
        #[source]
        source: AppendError,
    },
    /// The copies could not be made durable.
    #[error("could not make relocated entries durable")]
    Flush(#[source] FlushError),
    /// The file could not be removed.
    #[error("could not remove file {file}")]
    Remove {
        /// The file.
        file: String,
        /// The failure.
        #[source]
        source: io::Error,
    },
}

impl ReclaimError {
    /// The kind of the error, which tells the caller how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            ReclaimError::Append { source, .. } => source.kind(),
            ReclaimError::Flush(source) => source.kind(),
            ReclaimError::Remove { .. } => ErrorKind::Unavailable,
        }
    }
}

/// Why a regrouping (rewriting old files stream by stream) was aborted. Its source files stay in use.
#[derive(Debug, thiserror::Error)]
pub enum RegroupError {
    /// A source cannot be read whole.
    #[error("{file} is damaged: {why}")]
    Damaged {
        /// The source.
        file: String,
        /// What is wrong.
        why: String,
    },
    /// A disk or a replica failed, or has no room.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
