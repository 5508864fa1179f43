//! Write-ahead logs: the trait between the stream core and the storage engines.
//!
//! A WAL gets entries with their offsets, stores them in order, reports when they are durable, and reads them
//! back. It does not know protocols or which appends a stream allows.
//!
//! | engine | stores entries in |
//! |---|---|
//! | [`journal`] | one log on the local disk for all streams |
//! | [`object`] | an object store, with an index in the metadata store |
//! | [`memory`] | memory, for tests and simulation |

pub mod conformance;
mod error;
pub mod journal;
pub mod memory;
pub mod object;
pub mod reference;
mod space;
pub mod staging;

use std::sync::Arc;

use thetis_types::measure::Samples;
use thetis_types::{Durability, Epoch, Fault, Head, Offset, OffsetRange, StoredEntry, StreamId};

pub use error::{AppendError, FlushError, ReadError};
pub use space::{Bill, Candidate, Hold, Spending};
pub use thetis_journal::{Append, EntryHeader, EntrySummary, Patience, Position};
pub use thetis_object::{Request, metered::Purpose};

/// What to run when a position is safe, or when it is known that it never will be.
pub type Then = Box<dyn FnOnce(Result<(), FlushError>) + Send>;

/// Opens an engine that keeps records of its own in the metadata of its store.
pub type OpenWal =
    Arc<dyn Fn(Arc<dyn thetis_meta::MetaStore>) -> std::io::Result<Arc<dyn Wal>> + Send + Sync>;

/// Names one log of a WAL: the bytes of one segment. The log of a stream's first segment has the
/// number of the stream; later ones take fresh numbers from the same sequence, so that a stream which
/// leaves an engine and comes back to it has two logs there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId(pub u64);

impl std::fmt::Display for LogId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "log {}", self.0)
    }
}

/// What an engine found of one log when it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The log.
    pub log: LogId,
    /// First offset the engine still holds.
    pub start: Offset,
    /// Head after the last whole entry: what was fused into the engine's own writes.
    pub head: Head,
}

/// A write-ahead log for many streams. What is said of one log is in [`Log`].
pub trait Wal: Send + Sync {
    /// The logs found at open, each with its head. MUST contain every entry for which
    /// [`Log::wait`] returned at a level that survives what happened since. Asked once, by the store
    /// that opens: an engine need not remember it afterwards.
    fn recovered(&self) -> Vec<RecoveredLog>;

    /// The log `log`, which holds a segment of `stream`. Cheap; it need not exist yet.
    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log>;

    /// Before an append that is to reach `level`: returns at once unless appends run far ahead of the
    /// medium, or those who wait for more are to go first; then waits, a while. Whoever holds a lock that
    /// others need while it appends asks before it takes the lock.
    ///
    /// # Errors
    /// The medium did not come after: a refusal that says how far it is behind.
    fn keep_pace(&self, level: Durability) -> Result<(), AppendError> {
        let _ = level;
        Ok(())
    }

    /// Gives back space that the owners of streams have declared dead by [`Log::trim`] and
    /// [`Log::discard`], and nothing else (invariant COLLECT-SAFE).
    ///
    /// # Errors
    /// Refused by the device; nothing that lives was touched, a later call goes on.
    fn reclaim(&self) -> Result<Reclaimed, AppendError>;

    /// All trimmed streams, each with a head that ends at its trim offset. An engine that outlives the metadata stores them
    /// with the next [`Wal::reclaim`] or [`Wal::close`].
    fn note_starts(&self, starts: &[(StreamId, Head)]) {
        let _ = starts;
    }

    /// What [`Wal::reclaim`] could give back, and what each waits for; at most `candidates_max`. For people:
    /// it MAY wait for a round that is under way, and is true for a moment only.
    ///
    /// # Errors
    /// Metadata did not answer.
    fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError>;

    /// Reads and checks every file of an engine that keeps a journal; `None` for other engines. Takes long.
    ///
    /// # Errors
    /// The medium could not be read, which says nothing about damage.
    fn check_files(&self) -> std::io::Result<Option<thetis_journal::Checked>> {
        Ok(None)
    }

    /// What a log costs. An engine whose requests cost nothing says nothing.
    ///
    /// # Errors
    /// What the log has cannot be told for now.
    fn bill(&self, log: LogId) -> Result<Bill, ReadError> {
        let _ = log;
        Ok(Bill::default())
    }

    /// The memory that it keeps for later reads.
    fn cache_bytes(&self) -> usize {
        0
    }

    /// Gives that back.
    fn drop_caches(&self) {}

    /// Adds what the engine counts. May walk all logs; for whoever looks, not for every append.
    fn measure(&self, into: &mut Samples);

    /// What keeps the engine from making appends safe, if anything does.
    fn fault(&self) -> Option<Fault>;

    /// Makes all entries safe at `disk` and lets go of the medium. Later appends are refused.
    ///
    /// # Errors
    /// A failed flush, as in [`Log::wait`].
    fn close(&self) -> Result<(), FlushError>;
}

/// What one [`Wal::reclaim`] gave back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Files deleted.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// One physical form of a range of a log, as a person wants to see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Form {
    /// The engine that has it.
    pub engine: &'static str,
    /// What it is there for.
    pub state: FormState,
    /// How often it was written anew from earlier forms.
    pub generation: u32,
    /// Name of the file or object that holds it; empty in memory.
    pub place: String,
    /// Its bytes there.
    pub bytes: std::ops::Range<u64>,
    /// The offsets it covers.
    pub range: OffsetRange,
    /// What its bytes are checked by, where one number is kept for all of them.
    pub checksum: Option<u32>,
    /// Readers that hold it at this moment, about.
    pub readers: usize,
}

/// What a form is there for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormState {
    /// It waits in memory to be made safe.
    Waiting,
    /// It is what readers get.
    Read,
    /// It is read when a better one fails, and goes after a while.
    Spare,
    /// It was found damaged or missing.
    Quarantined,
}

/// One segment's part of a WAL. Appends to it are made by one owner at a time, its stream's lane.
///
/// Order: entries of one log become safe in the order of their appends: if a position is safe at a
/// level, every smaller one of the same log is. Positions of different logs cannot be compared.
pub trait Log: Send + Sync {
    /// Takes `entries` into the log, in order, right after one another. They are safe once
    /// [`Log::wait`] says so for the returned position.
    ///
    /// # Errors
    /// The entries were not taken (outcome `NotCommitted`): too large, device full, closed, or the
    /// engine is poisoned by a failed flush.
    fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError>;

    /// [`Log::append`] for a caller that must not block and will wait for `level`, also in place of [`Wal::keep_pace`]:
    /// `None` when the entries would have to wait for the medium. They were not taken then; the caller tries again with
    /// the same `patience` after its pause.
    ///
    /// # Errors
    /// As [`Log::append`].
    fn try_append(
        &self,
        entries: &[Append<'_>],
        level: Durability,
        patience: &mut Patience,
    ) -> Result<Option<Position>, AppendError> {
        let _ = (level, patience);
        self.append(entries).map(Some)
    }

    /// Blocks until everything up to `at` is safe at `level`. The caller may be made to do the
    /// flush itself, for others too.
    ///
    /// # Errors
    /// A failed flush: whether the entries are safe is unknown, and the log accepts no more
    /// until the engine is opened again.
    fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError>;

    /// Whether everything up to `at` is safe at `level` already. MUST NOT block and MAY say false
    /// of what is safe: then [`Log::wait`] tells.
    fn reached(&self, at: Position, level: Durability) -> bool;

    /// Runs `then` once everything up to `at` is safe at `level`, or cannot be made so. It MUST
    /// run exactly once, perhaps on this call's own stack when nothing is to be waited for.
    fn when(&self, at: Position, level: Durability, then: Then);

    /// Whole entries covering `[from, until)` in offset order, the one containing `from` first:
    /// at most `bytes_max` bytes of payload, but never fewer than one entry. `until` is what the
    /// core vouches for as committed; entries at or above it are not returned.
    ///
    /// # Errors
    /// Damaged or missing bytes, with their place. Never an early end in their stead.
    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError>;

    /// Whether [`Log::read`] from `from` on would wait for nothing. MUST NOT block, and MAY say false of what is in memory.
    fn is_at_hand(&self, from: Offset) -> bool {
        let _ = from;
        false
    }

    /// A hint: [`Log::read`] is about to be called from `from` on. MAY block to read an index.
    fn will_read(&self, from: Offset) {
        let _ = from;
    }

    /// Where about the entries lie that [`Log::read`] would return, for another node that reads them itself. `None` if that
    /// is not known, or only this node can read them.
    fn locate(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Option<reference::Reference> {
        let _ = (from, until, bytes_max);
        None
    }

    /// Like [`Log::read`] without the payloads, at most `entries_max`.
    ///
    /// # Errors
    /// As [`Log::read`].
    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError>;

    /// The part of [`Log::headers`] that an index has. An engine with such an index reads no entry for it.
    ///
    /// # Errors
    /// As [`Log::read`].
    fn summaries(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntrySummary>, ReadError> {
        let summary =
            |EntryHeader { base_offset, record_count, max_timestamp, payload_bytes, .. }| {
                EntrySummary { base_offset, record_count, max_timestamp, payload_bytes }
            };
        Ok(self.headers(from, until, entries_max)?.into_iter().map(summary).collect())
    }

    /// Base offset of the first entry, in offset order, whose largest timestamp is at least
    /// `timestamp` (milliseconds since 1970).
    ///
    /// # Errors
    /// As [`Log::read`].
    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError>;

    /// Base offset and timestamp of the earliest entry with the largest timestamp.
    ///
    /// # Errors
    /// As [`Log::read`].
    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError>;

    /// The largest epoch not above `epoch` that has entries, and the offset after its last one.
    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)>;

    /// Bytes of payload in `[from, until)`, to the precision of whole entries.
    ///
    /// # Errors
    /// As [`Log::read`].
    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError>;

    /// Where the entry that covers `offset` lies in this engine, the form that is read first in front.
    /// For people: it MAY leave out what takes long to find, and is true for a moment only.
    fn forms(&self, offset: Offset) -> Vec<Form>;

    /// Everything below `before` is dead. The core says so only after its metadata does. Where the
    /// log ends below `before`, the next append begins there, with any version above the last.
    fn trim(&self, before: Offset);

    /// The segment is deleted: all of it is dead.
    fn discard(&self);
}
