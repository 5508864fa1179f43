//! The library's error type.

use thetis_catalog::{AppendRefusal, CatalogError};
use thetis_meta::{MetaError, MetaSnapshot};
use thetis_object::ObjectError;
use thetis_os::Forked;
use thetis_stream::{AppendError, OpenError, ReadError, StreamError};
use thetis_types::{BatchError, ErrorKind, Offset, Outcome, SplitError};

/// What went wrong. [`Error::kind`] says what to do; for an append, [`Error::outcome`] says whether it happened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory cannot be created or used.
    #[error("cannot use the directory {path}: {source}")]
    Directory {
        /// The directory.
        path: String,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// The directory has no store, and none was created.
    #[error("{path} has no store; check the path, or create one with Thetis::open")]
    NoStore {
        /// The directory.
        path: String,
    },
    /// The handle is from [`Thetis::open_read_only`](crate::Thetis::open_read_only). The call did nothing.
    #[error("nothing was changed: the store is opened read-only; use Thetis::open")]
    ReadOnly,
    /// The store has a bucket or BookKeeper, so it can be neither opened read-only nor backed up by the library.
    #[error(
        "{path} uses a bucket or BookKeeper, so it cannot be opened read-only or backed up while in use; close it and copy \
         the directory, or use `thetis recover`"
    )]
    RemoteRecords {
        /// The directory.
        path: String,
    },
    /// The writer changed the store during every attempt to read one state of it.
    #[error(
        "the writer of {path} changed it during each of {attempts} attempts to read it; try again"
    )]
    KeptChanging {
        /// The directory.
        path: String,
        /// The limit.
        attempts: usize,
    },
    /// The directory cannot take a backup, and was not changed.
    #[error("no backup was made: {path} {fault}; name a new or empty directory outside the store")]
    BackupTarget {
        /// The directory.
        path: String,
        /// Why not.
        fault: &'static str,
    },
    /// A backup could not be written.
    #[error("no backup was made in {path}: {source}; delete what it has left there, and try again")]
    Backup {
        /// The target.
        path: String,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// A reader would wait for ever.
    #[error(
        "no more records will come: the stream is sealed or deleted, or its directory is closed or read-only"
    )]
    Ended,
    /// Space was not reclaimed; a later call tries again.
    #[error("could not reclaim space: {detail}")]
    Space {
        /// What failed.
        detail: String,
    },
    /// The last flush before closing failed, or a file was lost while the directory was open.
    #[error("{detail}")]
    Flush {
        /// What failed.
        detail: String,
    },
    /// The directory is new, but the bucket has objects of another one.
    #[error(
        "{path} is new, but the bucket has objects of another directory; if this one is on a file system \
         that is not mounted, mount it; to continue with the objects alone, run `thetis recover`; to start \
         again, name another prefix"
    )]
    BucketInUse {
        /// The new directory.
        path: String,
    },
    /// The bucket has records, but nothing says which topics they belong to.
    #[error(
        "the bucket has records but does not say which topics they belong to, so nothing was recovered. A cluster of \
         0.2.0 writes no topics to its bucket: start it once with this release if one of its data directories \
         is left. Otherwise the objects under metadata/ and topics/ are lost, or all topics were deleted"
    )]
    NoTopics,
    /// A cluster writes to the bucket that was to be recovered.
    #[error(
        "a node of the cluster still writes to this bucket, so nothing was recovered; stop all its nodes"
    )]
    ClusterRuns,
    /// The directory was recovered from the bucket of a cluster.
    #[error(
        "{path} was recovered from a cluster's bucket, and only a node of a cluster can serve it; run `thetis serve \
         --data {path} --objects URL --cluster HOST:PORT`"
    )]
    RecoveredCluster {
        /// The directory.
        path: String,
    },
    /// The object store does not answer whether the bucket is empty, which a new directory must know.
    #[error("cannot look into the bucket, which a new directory must do once: {source}")]
    Bucket {
        /// What the store said.
        #[source]
        source: ObjectError,
    },
    /// The journal does not open: it is in use, a newer release wrote it, or the disk failed.
    #[error(transparent)]
    Journal(#[from] thetis_journal::OpenError),
    /// The metadata store does not open or has failed.
    #[error(transparent)]
    Meta(MetaError),
    /// The object store is another than the one with this directory's objects, or unsuitable.
    #[error(transparent)]
    Store(#[from] thetis_wal::object::marker::StoreError),
    /// The journal or the metadata is missing, an older copy or another store's. Where the message names the setting
    /// `data.restored`, a program calls [`Thetis::open_restored`](crate::Thetis::open_restored).
    #[error(transparent)]
    Mismatch(#[from] thetis_wal::ownership::OwnershipError),
    /// The index of the object store cannot be read.
    #[error(transparent)]
    Objects(#[from] thetis_wal::object::OpenError),
    /// Journal and metadata do not fit together.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A change to a topic was not made.
    #[error(transparent)]
    Catalog(CatalogError),
    /// An append failed; see [`Error::outcome`].
    #[error(transparent)]
    Append(#[from] AppendError),
    /// Stored records cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Another operation on a stream failed.
    #[error(transparent)]
    Stream(StreamError),
    /// A batch has at least one record.
    #[error("a batch of no records; append at least one")]
    EmptyBatch,
    /// A record exceeds 1 GiB.
    #[error("a record of {bytes} bytes is over the limit of 1 GiB")]
    RecordTooLarge {
        /// Its size.
        bytes: usize,
    },
    /// A batch has too many records.
    #[error("a batch of more than 2^31 - 1 records; append several")]
    TooManyRecords,
    /// The offset was trimmed.
    #[error("{at} is trimmed; the stream begins at {start}")]
    Trimmed {
        /// The requested offset.
        at: Offset,
        /// The first offset that can be read.
        start: Offset,
    },
    /// An entry was not written by this library.
    #[error(
        "the records of the entry at {offset} do not add up: it was not written by this library"
    )]
    Framing {
        /// The entry.
        offset: Offset,
    },
    /// A Kafka client wrote the entry, and the feature `convert` is off.
    #[error(
        "the entry at {offset} is a Kafka record batch; read it with a Kafka client or the feature `convert`"
    )]
    Foreign {
        /// The entry.
        offset: Offset,
    },
    /// Records of a Kafka or Pulsar client are malformed, or the state of their transaction cannot be loaded.
    #[error("{detail}")]
    Convert {
        /// What to do.
        kind: ErrorKind,
        /// What failed.
        detail: String,
    },
    /// The stream belongs to a compacted topic.
    #[error(
        "the topic is compacted, and accepts only records with keys; use a Kafka or Pulsar client"
    )]
    NeedsKeys,
    /// The stream belongs to a topic whose records must fit a schema, which only a server checks.
    #[error(
        "nothing was stored: the topic has thetis.schema.validation, and the library checks no schemas; write through a server, or set it to off"
    )]
    NeedsValidation,
    /// The name belongs to a topic of the server's own; or to one of Kafka or Pulsar clients, which needs the feature
    /// `convert` and is not for [`crate::walrus`].
    #[error("{name:?} is a topic of Kafka or Pulsar clients; use one")]
    NotPlain {
        /// The name.
        name: String,
    },
    /// The name belongs to a topic with several partitions.
    #[error("{name:?} has {partitions} partitions or segments, so it is not one stream")]
    Partitioned {
        /// The name.
        name: String,
        /// Its partitions.
        partitions: u32,
    },
    /// There is no reader of this name, or it was dropped.
    #[error("there is no reader {name:?}; it was dropped, or its stream deleted")]
    NoReader {
        /// The name.
        name: String,
    },
    /// No reader can have this name.
    #[error("{name:?} cannot be the name of a reader: {fault}")]
    ReaderName {
        /// The name.
        name: String,
        /// Why not.
        fault: &'static str,
    },
    /// The stream has too many readers.
    #[error("the stream has {max} readers, which is the limit; drop some")]
    TooManyReaders {
        /// The limit.
        max: usize,
    },
    /// A reader cannot move past the end of its stream, or commit past its own position.
    #[error("{at} is past the end of the stream or of what the reader has returned, {end}")]
    PastEnd {
        /// The requested offset.
        at: Offset,
        /// The end.
        end: Offset,
    },
    /// The stored position of a reader or of a [`crate::walrus::WalIndex`] is damaged.
    #[error("the record {key} cannot be read: {detail}")]
    ReaderRecord {
        /// Its key in metadata.
        key: String,
        /// Why.
        detail: String,
    },
    /// The thread that saves reader positions, or backs up metadata, did not start.
    #[error("cannot start a thread: {source}")]
    Thread {
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// The directory was opened before a fork, and this process is the child. The call did nothing.
    #[error("{}", Forked)]
    Forked,
    /// The key is too long for a directory name.
    #[error("the directory of key {key:?} would have a name of over {max} bytes; shorten the key")]
    Key {
        /// The key.
        key: String,
        /// The limit, bytes.
        max: usize,
    },
}

impl From<Forked> for Error {
    fn from(Forked: Forked) -> Error {
        Error::Forked
    }
}

impl From<MetaError> for Error {
    fn from(error: MetaError) -> Error {
        if MetaSnapshot::has_refused(&error) { Error::ReadOnly } else { Error::Meta(error) }
    }
}

impl From<StreamError> for Error {
    fn from(error: StreamError) -> Error {
        match &error {
            StreamError::Meta { source, .. } if MetaSnapshot::has_refused(source) => {
                Error::ReadOnly
            }
            _ => Error::Stream(error),
        }
    }
}

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Error {
        match &error {
            CatalogError::Meta(source) | CatalogError::Stream(StreamError::Meta { source, .. })
                if MetaSnapshot::has_refused(source) =>
            {
                Error::ReadOnly
            }
            _ => Error::Catalog(error),
        }
    }
}

impl From<AppendRefusal> for Error {
    fn from(refusal: AppendRefusal) -> Error {
        match refusal {
            AppendRefusal::NeedsKeys(_) => Error::NeedsKeys,
            AppendRefusal::NeedsValidation => Error::NeedsValidation,
            AppendRefusal::Topic(error) => error.into(),
            other => CatalogError::Forbidden { why: other.to_string() }.into(),
        }
    }
}

impl From<BatchError> for Error {
    fn from(error: BatchError) -> Error {
        match error {
            BatchError::Empty => Error::EmptyBatch,
            BatchError::TooManyRecords => Error::TooManyRecords,
            BatchError::RecordTooLarge { bytes } => Error::RecordTooLarge { bytes },
        }
    }
}

impl From<SplitError> for Error {
    fn from(error: SplitError) -> Error {
        match error {
            SplitError::Framing { offset } => Error::Framing { offset },
            SplitError::Foreign { offset } => Error::Foreign { offset },
        }
    }
}

impl Error {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Directory { .. }
            | Error::Backup { .. }
            | Error::KeptChanging { .. }
            | Error::Space { .. }
            | Error::Flush { .. }
            | Error::Thread { .. } => ErrorKind::Unavailable,
            Error::Journal(error) => error.kind(),
            Error::Bucket { source } => source.kind(),
            Error::Meta(error) => error.kind(),
            Error::Open(OpenError::Meta(error)) => error.kind(),
            Error::Objects(error) => error.kind(),
            Error::Store(error) => error.kind(),
            Error::Mismatch(error) => error.kind(),
            Error::Open(OpenError::Record { .. })
            | Error::Framing { .. }
            | Error::ReaderRecord { .. } => ErrorKind::Corrupt,
            Error::NoReader { .. } | Error::NoStore { .. } => ErrorKind::NotFound,
            Error::Ended => ErrorKind::Sealed,
            Error::TooManyReaders { .. } => ErrorKind::Throttled,
            Error::Catalog(error) => error.kind(),
            Error::Append(error) => error.kind(),
            Error::Read(error) => error.kind(),
            Error::Stream(error) => error.kind(),
            Error::Convert { kind, .. } => *kind,
            Error::EmptyBatch
            | Error::ReadOnly
            | Error::RemoteRecords { .. }
            | Error::BackupTarget { .. }
            | Error::Forked
            | Error::NeedsKeys
            | Error::NeedsValidation
            | Error::RecordTooLarge { .. }
            | Error::TooManyRecords
            | Error::Foreign { .. }
            | Error::ReaderName { .. }
            | Error::PastEnd { .. }
            | Error::Key { .. }
            | Error::NotPlain { .. }
            | Error::BucketInUse { .. }
            | Error::NoTopics
            | Error::RecoveredCluster { .. }
            | Error::Partitioned { .. } => ErrorKind::Invalid,
            Error::ClusterRuns => ErrorKind::Conflict,
            Error::Trimmed { .. } => ErrorKind::Trimmed,
        }
    }

    /// Whether a failed append happened. `NotCommitted` for all errors that are not of an append.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Append(error) => error.outcome(),
            _ => Outcome::NotCommitted,
        }
    }
}
