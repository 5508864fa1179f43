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
mod outage;
pub mod ownership;
pub mod reference;
mod space;
pub mod staging;

use std::sync::Arc;

use bytes::Bytes;
use thetis_types::measure::Samples;
use thetis_types::{
    Durability, Entry, Epoch, Fault, Head, Offset, OffsetRange, StoredEntry, StreamId,
};

pub use error::{AppendError, FlushError, ReadError};
pub use outage::EngineOutage;
use ownership::{Identity, Lineage, Note, OwnershipError};
pub use space::{Bill, Candidate, Hold, Spending};
pub use thetis_journal::{Append, Backoff, EntryHeader, EntrySummary, Position, Priority};
pub use thetis_object::{Request, billing, metered::Purpose};

/// A callback that runs when a position is safe, or when it can no longer become safe.
pub type Then = Box<dyn FnOnce(Result<(), FlushError>) + Send>;

/// Opens an engine that keeps its own records in the given metadata store, for that opening of the store. If its servers are
/// unavailable, the error is an [`EngineOutage`].
pub type OpenWal = Arc<
    dyn Fn(Arc<dyn thetis_meta::MetaStore>, &Arc<Identity>) -> std::io::Result<Arc<dyn Wal>>
        + Send
        + Sync,
>;

/// The id of a log in a WAL. A log holds the bytes of one segment. The log of a stream's first
/// segment has the stream's number. Later logs take fresh numbers from the same sequence, so a
/// stream whose appends leave an engine and later return has two logs in that engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId(pub u64);

impl std::fmt::Display for LogId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "log {}", self.0)
    }
}

/// The state of one log, as an engine found it at open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The log.
    pub log: LogId,
    /// First offset the engine still holds.
    pub start: Offset,
    /// The head after the last whole entry, as recovered from the engine's own writes.
    pub head: Head,
}

/// A write-ahead log for many streams. Operations on a single log are in [`Log`].
pub trait Wal: Send + Sync {
    /// The logs found at open, each with its head. MUST contain every entry for which [`Log::wait`]
    /// returned at a durability that survives the failures since that wait. The store calls this
    /// once, when it opens, so an engine need not keep the list afterwards.
    fn recovered(&self) -> Vec<RecoveredLog>;

    /// The highest log id in use at open, if that can be above those of [`Wal::recovered`]. A deleted
    /// log may leave a trim mark, which would delete the first records of a new log with its id.
    fn last_log(&self) -> Option<LogId> {
        None
    }

    /// Whether the next open may find `log`. After [`Log::discard`], it stays true until
    /// [`Wal::reclaim`] has made the deletion durable. Does no I/O.
    fn may_have(&self, log: LogId) -> bool {
        let _ = log;
        true
    }

    /// The log `log`, which holds a segment of `stream`. Cheap; it need not exist yet.
    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log>;

    /// Stores `note` before the appends that follow, if that is possible at once, and otherwise soon. MUST NOT block.
    fn note(&self, note: Note) {
        let _ = note;
    }

    /// What the engine knows about its logs, for metadata that has to catch up.
    fn lineage(&self) -> Lineage {
        Lineage::default()
    }

    /// The last [`ownership::NAMES_MAX`] names of [`Note::Name`], oldest first.
    fn names(&self) -> Vec<ownership::NameBinding> {
        Vec::new()
    }

    /// Stamps the engine's journal, if it has one, so that all earlier copies of the metadata are known to be older. Blocks.
    ///
    /// # Errors
    /// The journal or the metadata failed, so those copies may still look current. Call again.
    fn advance_stamp(&self) -> Result<(), OwnershipError> {
        Ok(())
    }

    /// The same for the claim on a part that copies of the store can reach: a bucket or BookKeeper.
    ///
    /// # Errors
    /// As [`Wal::advance_stamp`], or the part is not this store's.
    fn advance_claim(&self) -> Result<(), OwnershipError> {
        Ok(())
    }

    /// The logs, with their streams, that were begun too shortly before the last crash for the metadata's generation to
    /// cover them. If the metadata lacks one that has records, it is from a backup.
    fn unstamped(&self) -> Vec<(LogId, StreamId)> {
        Vec::new()
    }

    /// Records in the engine and in the metadata that the store is being closed in order, and that no other node takes
    /// it over now. Call it just before [`Wal::close`]. A failure loses nothing.
    fn release(&self) {}

    /// Throttles an append that must reach `level`. Blocks for a limited time if the device is far
    /// behind, or if appends at a stronger level have priority. A caller that appends under a
    /// shared lock calls this before it takes the lock.
    ///
    /// # Errors
    /// The device did not catch up in time. The error says how far behind it is.
    fn keep_pace(&self, level: Durability) -> Result<(), AppendError> {
        let _ = level;
        Ok(())
    }

    /// Reclaims only the space that was released by [`Log::trim`] and [`Log::discard`] (invariant
    /// COLLECT-SAFE).
    ///
    /// # Errors
    /// The device failed. No live data was touched, and a later call continues the work.
    fn reclaim(&self) -> Result<Reclaimed, AppendError>;

    /// One step towards all the replicas that the engine's data should have, if it looks after them itself. Call it every
    /// few seconds.
    ///
    /// # Errors
    /// The medium did not respond. A later call goes on.
    fn restore_replicas(&self) -> std::io::Result<()> {
        Ok(())
    }

    /// Whether the medium proves that no other node had opened the engine when this was called (invariant CONFIRM). Needs no
    /// metadata of the store. Blocks for a limited time.
    fn confirm(&self) -> bool {
        false
    }

    /// Has the next [`Wal::reclaim`] begin to remove all released records, even where that means
    /// copying many live ones.
    fn hasten_erasure(&self) {}

    /// Reports all trimmed streams, each with a head that ends at its trim offset. An engine whose
    /// data can outlive the metadata stores these heads at the next [`Wal::reclaim`] or
    /// [`Wal::close`].
    fn note_starts(&self, starts: &[(StreamId, Head)]) {
        let _ = starts;
    }

    /// Lists up to `candidates_max` files or objects that [`Wal::reclaim`] could free, and what
    /// still holds each. The result is a snapshot for operators. MAY wait for a running round of
    /// reclaiming.
    ///
    /// # Errors
    /// The metadata store did not respond.
    fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError>;

    /// Reads and checks every file or object; `None` for an engine that has neither. Takes long.
    ///
    /// # Errors
    /// The medium could not be read. This does not imply damage.
    fn check_files(&self) -> std::io::Result<Option<thetis_journal::Checked>> {
        Ok(None)
    }

    /// The offsets at which the engine's own work has met damage since the last call.
    fn take_suspects(&self) -> Vec<(LogId, Offset)> {
        Vec::new()
    }

    /// The files or objects in use that are known to be damaged, and what is wrong. Does no I/O.
    fn damaged_files(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// The cost of a log. Empty for an engine whose requests are free.
    ///
    /// # Errors
    /// The log's stored size cannot be read at the moment.
    fn bill(&self, log: LogId) -> Result<Bill, ReadError> {
        let _ = log;
        Ok(Bill::default())
    }

    /// The free space of the engine's fullest disk.
    fn space(&self) -> thetis_journal::Space {
        thetis_journal::Space::UNLIMITED
    }

    /// Bytes of memory in the read caches.
    fn cache_bytes(&self) -> usize {
        0
    }

    /// Empties the read caches.
    fn drop_caches(&self) {}

    /// Adds the engine's metrics. May visit every log, so do not call it on the append path.
    fn measure(&self, into: &mut Samples);

    /// The fault that prevents appends from becoming safe, if there is one.
    fn fault(&self) -> Option<Fault>;

    /// Makes all entries safe at `disk` and releases the medium. Later appends are refused.
    ///
    /// # Errors
    /// A failed flush, as in [`Log::wait`].
    fn close(&self) -> Result<(), FlushError>;
}

/// The space that one [`Wal::reclaim`] freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Files deleted.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A stored copy of a range of a log, described for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyInfo {
    /// The engine that has it.
    pub engine: &'static str,
    /// Its role in reads.
    pub state: CopyState,
    /// How many times the data was rewritten from earlier stored copies.
    pub generation: u32,
    /// Name of the file or object that holds it; empty in memory.
    pub place: String,
    /// Its bytes there.
    pub bytes: std::ops::Range<u64>,
    /// The offsets it covers.
    pub range: OffsetRange,
    /// The checksum, if a single one covers all of its bytes.
    pub checksum: Option<u32>,
    /// The approximate number of readers that hold it now.
    pub readers: usize,
}

/// The role of a stored copy in reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// It waits in memory to be made safe.
    Waiting,
    /// Reads are served from it.
    Read,
    /// A fallback for when a preferred stored copy fails. It is deleted after a while.
    Spare,
    /// It was found damaged or missing.
    Quarantined,
}

/// The log of one segment. It has one writer at a time: its stream's lane.
///
/// Entries of one log become safe in append order: if a position is safe at a level, so is every
/// smaller position of that log. Positions of different logs cannot be compared.
pub trait Log: Send + Sync {
    /// Checks that the medium has room for `bytes` at `priority`. Call it before an append, which
    /// does not protect the medium's reserve by itself.
    ///
    /// # Errors
    /// [`AppendError::Full`].
    fn check_space(&self, priority: Priority, bytes: u64) -> Result<(), AppendError> {
        let _ = (priority, bytes);
        Ok(())
    }

    /// Appends `entries` to the log, contiguously and in order. They are safe once [`Log::wait`]
    /// succeeds for the returned position.
    ///
    /// # Errors
    /// The entries were not taken (outcome `NotCommitted`): too large, device full, closed, or the
    /// engine is poisoned by a failed flush.
    fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError>;

    /// A non-blocking [`Log::append`] for a caller that will wait for `level`. The caller need not
    /// call [`Wal::keep_pace`] first. Returns `None`, and appends nothing, if the entries would
    /// have to wait for the medium. The caller then backs off and retries with the same `backoff`.
    ///
    /// # Errors
    /// As [`Log::append`].
    fn try_append(
        &self,
        entries: &[Append<'_>],
        level: Durability,
        backoff: &mut Backoff,
    ) -> Result<Option<Position>, AppendError> {
        let _ = (level, backoff);
        self.append(entries).map(Some)
    }

    /// Blocks until an entry of `bytes` may fit. An engine whose [`Log::try_append`] can return `None` MUST implement it.
    ///
    /// # Errors
    /// As [`Log::append`].
    fn await_room(&self, bytes: u64) -> Result<(), AppendError> {
        let _ = bytes;
        Ok(())
    }

    /// The offset below which the log's entries are safe at `disk`, if the engine knows it. MUST NOT flush.
    fn durable_end(&self) -> Option<Offset> {
        None
    }

    /// Blocks until everything up to `at` is safe at `level`. The calling thread may perform the
    /// flush itself, also on behalf of other waiters.
    ///
    /// # Errors
    /// A failed flush: whether the entries are safe is unknown, and the log accepts no more
    /// until the engine is opened again.
    fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError>;

    /// Whether everything up to `at` is already safe at `level`. MUST NOT block. MAY return false
    /// for a position that is safe; [`Log::wait`] gives the definite result.
    fn reached(&self, at: Position, level: Durability) -> bool;

    /// Runs `then` once everything up to `at` is safe at `level`, or can no longer become safe.
    /// `then` MUST run exactly once. It may run inside this call if there is nothing to wait for.
    fn when(&self, at: Position, level: Durability, then: Then);

    /// Reads whole entries covering `[from, until)` in offset order, starting with the one that
    /// contains `from`. Returns at most `bytes_max` bytes of payload, unless the first entry alone
    /// is larger. The stream core guarantees that offsets below `until` are committed; entries at
    /// or above `until` are not returned.
    ///
    /// # Errors
    /// Bytes are damaged or missing; the error gives their location. Such a loss is never reported
    /// as the end of the log.
    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError>;

    /// What [`Log::read`] would return, or its first entries, if they are in the write buffer. MUST NOT block, and MAY always
    /// return `None`.
    fn read_recent(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Option<Vec<StoredEntry>> {
        let _ = (from, until, bytes_max);
        None
    }

    /// Equal for logs whose positions become safe in one order, so that a wait for the last covers all.
    fn journal_identity(&self) -> Option<usize> {
        None
    }

    /// Whether [`Log::read`] at `from` would return without waiting. MUST NOT block, and MAY return
    /// false for data that is in memory.
    fn is_in_memory(&self, from: Offset) -> bool {
        let _ = from;
        false
    }

    /// A hint: [`Log::read`] is about to be called from `from` on. MAY block to read an index.
    fn will_read(&self, from: Offset) {
        let _ = from;
    }

    /// The approximate location of the entries that [`Log::read`] would return, so that another
    /// node can read them directly. `None` if the location is unknown or only this node can read
    /// them.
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

    /// The fields of [`Log::headers`] that an index stores. An engine with such an index serves
    /// this without reading entries.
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

    /// A time by which all entries of the [span](Log::span) at `at` had been stored, in milliseconds since 1970. Only an engine
    /// whose reads cost money tells this, so that its entries can expire unread.
    fn span_stored_ms(&self, at: Offset) -> Option<i64> {
        let _ = at;
        None
    }

    /// The end and the largest timestamp of the entries that are stored together with the one at `at`. MUST NOT read them,
    /// so that damaged and missing entries can expire. `None` if that is not known.
    fn span(&self, at: Offset) -> Option<(Offset, i64)> {
        let _ = at;
        None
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

    /// The largest epoch not above `epoch` that has entries, and the offset after that epoch's last
    /// entry.
    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)>;

    /// Bytes of payload in `[from, until)`, counted in whole entries.
    ///
    /// # Errors
    /// As [`Log::read`].
    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError>;

    /// The stored copies in this engine that hold the entry covering `offset`, in the order in
    /// which a read tries them. The result is a snapshot for operators, and MAY omit copies that
    /// are slow to find.
    fn copies(&self, offset: Offset) -> Vec<CopyInfo>;

    /// The first offset, from `from` on, of entries that this engine has found damaged and that [`Log::repair`] may still
    /// replace. The engine from which they were copied MUST keep them. Does no I/O.
    fn awaits_repair(&self, from: Offset) -> Option<Offset> {
        let _ = from;
        None
    }

    /// Replaces the entries that are known to be damaged with those of `source`, which has the range `held`. Blocks. If that
    /// fails for now, the log is among the next [`Wal::take_suspects`].
    fn repair(&self, source: &dyn Log, held: OffsetRange) {
        let _ = (source, held);
    }

    /// Releases all offsets below `before`. The stream core calls this only after it has recorded
    /// the trim in metadata. If the log ends below `before`, the next append starts at `before`,
    /// with any head version above the log's last version.
    fn trim(&self, before: Offset);

    /// Releases the whole log, because its segment was deleted.
    fn discard(&self);
}

/// The entry of `append` as it is read back. Its payload is copied: a slice would keep its whole source buffer alive.
fn stored_copy(append: &Append<'_>) -> StoredEntry {
    let Append { epoch, version, base_offset, attempt, entry } = *append;
    let copy = Entry { payload: Bytes::copy_from_slice(&entry.payload), ..*entry };
    StoredEntry { epoch, version, attempt, ..copy.stored_at(base_offset) }
}
