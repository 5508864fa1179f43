//! Errors of the stream core. Each has a kind and says whether the operation took effect.

use thetis_meta::{MetaError, UnreadableRecord};
use thetis_types::limits::{ENTRY_BYTES_MAX, ENTRY_RECORDS_MAX};
use thetis_types::{Epoch, ErrorKind, Offset, OffsetRange, Outcome, Profile, StreamId};

use crate::materialize::Lag;
use crate::record::{EARLIER_MAX, SEGMENTS_MAX};

/// Why a stream refused an append. The append was certainly not committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The end of the stream is not where the caller expected it.
    #[error("the stream ends at {actual}, not at the expected {expected}")]
    ExpectedOffset {
        /// What the caller expected.
        expected: Offset,
        /// Where the next record goes.
        actual: Offset,
    },
    /// The session was taken over, was released or has expired.
    #[error("the session of {epoch} is fenced; the stream is at {current}: take a new session")]
    Fenced {
        /// Epoch of the caller's session.
        epoch: Epoch,
        /// Epoch of the stream.
        current: Epoch,
    },
    /// Someone holds the stream exclusively.
    #[error("a session taken at {epoch} holds the stream; only its holder may append")]
    SessionHeld {
        /// Epoch of the session.
        epoch: Epoch,
    },
    /// The stream is sealed.
    #[error("the stream is sealed at {end}")]
    Sealed {
        /// Its final end.
        end: Offset,
    },
    /// The stream is deleted.
    #[error("the stream is deleted")]
    Deleted,
    /// A flush failed while an earlier append of this stream was in flight, or an invariant of its store is broken.
    #[error(
        "the WAL failed under an earlier append, or the log names a broken invariant; restart to recover the stream"
    )]
    Broken,
    /// A seal, a deletion, a takeover or a change of profile is in progress.
    #[error("the stream is being sealed, deleted, taken over or moved; retry")]
    Paused,
    /// The stream has moved to another shard.
    #[error("the stream has moved; look its leader up again")]
    Moved,
    /// The stream has moved too often since it was last drained.
    #[error("the stream still reads from {EARLIER_MAX} earlier parts; wait until they are drained")]
    EarlierParts,
    /// The entry has no records, or too many.
    #[error("an entry cannot have {count} records; use 1 to {ENTRY_RECORDS_MAX}")]
    RecordCount {
        /// Its count.
        count: u32,
    },
    /// The entry is too large.
    #[error("an entry of {bytes} bytes is over the limit of {ENTRY_BYTES_MAX} bytes")]
    EntryTooLarge {
        /// Its size.
        bytes: usize,
    },
    /// Too many appends of this stream wait for the WAL.
    #[error("{max} appends of the stream are in flight; wait for some, then retry")]
    InFlight {
        /// The limit.
        max: usize,
    },
    /// Too many bytes of all streams wait for the WAL.
    #[error("{bytes} bytes are in flight, over the limit of {max}; wait for some, then retry")]
    InFlightBytes {
        /// Bytes in flight with this append.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The profile needs an engine that is not configured.
    #[error(
        "profile {profile} needs an object store, and this server has none; configure one, or use \
         WAL_ONLY"
    )]
    NoObjects {
        /// The profile.
        profile: Profile,
    },
    /// The profile needs BookKeeper, which is not configured.
    #[error(
        "profile {profile} needs BookKeeper; set bookkeeper.url and start its bookies, or use the profile without BOOKKEEPER_ in its name"
    )]
    NoBookKeeper {
        /// The profile.
        profile: Profile,
    },
    /// The stream may have records in a journal that is out of reach.
    #[error(
        "the stream waits for disks that were lost, or for BookKeeper; `thetis health` says how to continue"
    )]
    Withheld,
    /// The copy in objects is too far behind.
    #[error(
        "objects are behind by {lag}; the bound is {max}; wait until they catch up, then retry"
    )]
    Behind {
        /// How far.
        lag: Lag,
        /// The limit.
        max: Lag,
    },
    /// The stream has too many segments, because its appends have changed engines too often.
    #[error(
        "the stream has {SEGMENTS_MAX} segments; trim what is old and restart before it moves again"
    )]
    Segments,
    /// The stream has used up its offsets.
    #[error("the stream ends at {end}; there are no offsets left")]
    StreamFull {
        /// Its end.
        end: Offset,
    },
}

impl Refusal {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Refusal::ExpectedOffset { .. } => ErrorKind::Conflict,
            Refusal::Fenced { .. } | Refusal::SessionHeld { .. } => ErrorKind::Fenced,
            Refusal::Sealed { .. } => ErrorKind::Sealed,
            Refusal::Deleted => ErrorKind::NotFound,
            Refusal::Broken
            | Refusal::Moved
            | Refusal::Withheld
            | Refusal::NoObjects { .. }
            | Refusal::NoBookKeeper { .. } => ErrorKind::Unavailable,
            Refusal::RecordCount { .. }
            | Refusal::EntryTooLarge { .. }
            | Refusal::StreamFull { .. } => ErrorKind::Invalid,
            Refusal::Paused
            | Refusal::Behind { .. }
            | Refusal::Segments
            | Refusal::EarlierParts
            | Refusal::InFlight { .. }
            | Refusal::InFlightBytes { .. } => ErrorKind::Throttled,
        }
    }
}

/// A failed append.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// The stream refused the append.
    #[error("could not append to {stream}: {why}")]
    Refused {
        /// The stream.
        stream: StreamId,
        /// The reason.
        why: Refusal,
    },
    /// The WAL did not accept the append.
    #[error("could not append to {stream}: {source}")]
    Wal {
        /// The stream.
        stream: StreamId,
        /// The reason.
        source: thetis_wal::AppendError,
    },
    /// The append is committed, but was not published in objects in time, as its profile requires.
    /// It will be copied later; do not append it again.
    #[error(
        "{range} of {stream} is committed and safe, but was not published in objects in time (they \
         are behind by {lag}); it will be, so do not append it again"
    )]
    Unpublished {
        /// The stream.
        stream: StreamId,
        /// The offsets of the append.
        range: OffsetRange,
        /// How far objects are behind.
        lag: Lag,
    },
    /// The WAL accepted the append but could not make it safe.
    #[error("an append to {stream} may or may not have been kept: {source}")]
    Unknown {
        /// The stream.
        stream: StreamId,
        /// The reason.
        source: thetis_wal::FlushError,
    },
}

impl AppendError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            AppendError::Refused { why, .. } => why.kind(),
            AppendError::Wal { source, .. } => source.kind(),
            AppendError::Unpublished { .. } | AppendError::Unknown { .. } => ErrorKind::Unavailable,
        }
    }

    /// Whether the append was committed.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            AppendError::Refused { .. } => Outcome::NotCommitted,
            AppendError::Wal { source, .. } => source.outcome(),
            AppendError::Unpublished { .. } => Outcome::Committed,
            AppendError::Unknown { source, .. } => source.outcome(),
        }
    }
}

pub use thetis_wal::ReadError;

/// Why a record's location cannot be reported.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExplainError {
    /// The record is trimmed.
    #[error("it is trimmed; what is left begins at offset {}", trim.0)]
    Trimmed {
        /// The first offset that may be read.
        trim: Offset,
    },
    /// There is no such record yet.
    #[error("it is not written yet; the stream ends before offset {}", end.0)]
    End {
        /// The first offset that is not committed.
        end: Offset,
    },
    /// The stream's metadata record cannot be read.
    #[error(transparent)]
    Record(#[from] StreamError),
}

/// A failed operation other than append and read: create, trim, seal, delete, sessions, recovery.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StreamError {
    /// No such stream, or it is deleted.
    #[error("{stream} does not exist")]
    NotFound {
        /// The stream.
        stream: StreamId,
    },
    /// A trim beyond the committed end.
    #[error("cannot trim {stream} at {at}: it ends at {end}")]
    TrimPastEnd {
        /// The stream.
        stream: StreamId,
        /// What was asked.
        at: Offset,
        /// Its committed end.
        end: Offset,
    },
    /// The stream does not allow the operation.
    #[error("{stream}: {why}")]
    Refused {
        /// The stream.
        stream: StreamId,
        /// The reason.
        why: Refusal,
    },
    /// The metadata write failed, or its response was lost.
    #[error("metadata of {stream}: {source}")]
    Meta {
        /// The stream.
        stream: StreamId,
        /// The reason.
        source: MetaError,
    },
    /// Another writer keeps changing the stream's record.
    #[error("the record of {stream} changed {tries} times during an update; retry")]
    Contended {
        /// The stream.
        stream: StreamId,
        /// Tries made.
        tries: u32,
    },
    /// The stream's record cannot be understood.
    #[error("the record of {stream} is damaged: {detail}")]
    Record {
        /// The stream.
        stream: StreamId,
        /// What is wrong with it.
        detail: String,
    },
    /// The WAL failed.
    #[error("{stream}: {source}")]
    Flush {
        /// The stream.
        stream: StreamId,
        /// The reason.
        source: thetis_wal::FlushError,
    },
    /// The WAL refused an entry of a rewrite.
    #[error("{stream} was not rewritten, and keeps its records: {source}")]
    Rewrite {
        /// The stream.
        stream: StreamId,
        /// The reason.
        source: thetis_wal::AppendError,
    },
    /// The WAL cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl StreamError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            StreamError::NotFound { .. } => ErrorKind::NotFound,
            StreamError::TrimPastEnd { .. } => ErrorKind::Invalid,
            StreamError::Refused { why, .. } => why.kind(),
            StreamError::Meta { .. } | StreamError::Flush { .. } | StreamError::Rewrite { .. } => {
                ErrorKind::Unavailable
            }
            StreamError::Contended { .. } => ErrorKind::Conflict,
            StreamError::Record { .. } => ErrorKind::Corrupt,
            StreamError::Read(source) => source.kind(),
        }
    }
}

/// Why a store did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Metadata failed.
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    /// A record cannot be understood.
    #[error("the record of {what} cannot be read: {detail}")]
    Record {
        /// The stream or store that the record belongs to.
        what: String,
        /// Why.
        detail: String,
    },
}

impl From<UnreadableRecord> for OpenError {
    fn from(UnreadableRecord { key, detail }: UnreadableRecord) -> OpenError {
        OpenError::Record { what: key.to_string(), detail }
    }
}
