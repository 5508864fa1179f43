//! The object log: an engine that stores entries in an object store and their index in a metadata
//! store. The index is also the authority for each log's head (docs/design/object-log.md).
//!
//! This module has [`ObjectWal`], its limits and its shared state. The object format is in `format`
//! and `fetch`; the index format is in `record`.
//!
//! | part | owns |
//! |---|---|
//! | `open` | opening the engine |
//! | `close` | closing it |
//! | `gather` | pending appends, and when an object is due |
//! | `pace` | when an object need not linger |
//! | `writer` | uploading and committing in order; retries while a store is unavailable |
//! | `uploads` | how large objects are, and how many are uploaded at once |
//! | `commit` | the metadata write that adds an object's slices to their logs |
//! | `checkpoint` | moving commit records into the indexes of their logs |
//! | `log`, `access` | one log: its state, appending and reading |
//! | `index` | which piece serves an offset |
//! | `by_reference` | reading on a node that does not lead the shard |
//! | `collect` | what may be deleted |
//! | `unfinished` | deleting objects, and what earlier runs have left |
//! | `erasure` | which objects are emptied so that they can be deleted |
//! | `orphans` | unreferenced objects that a listing finds |
//! | `missing` | referenced objects that a listing lacks |
//! | `tombstones` | deleted logs that must never be recreated |
//! | `holds` | reporting what prevents reclaiming |
//! | `spending` | which log caused what requests |
//! | `backlog` | which objects are merged |
//! | `regroup`, `merge` | merging them in steps, and publishing the result |
//! | `repair` | replacing a damaged slice from another engine |
//! | `damage` | remembering such slices across restarts |
//! | `marker` | whether this is the store that has the objects |
//! | `claims`, `owned` | whether this store may change the bucket |
//! | `trims` | the trim offsets stored in the bucket |
//! | `erase` | deleting all logs of a retired shard |
//! | `rebuild` | rebuilding the metadata from the bucket alone |
//!
//! Lock order: collector, checkpointing, publishing, a log, the queue.

mod access;
mod backlog;
mod by_reference;
mod checkpoint;
pub(crate) mod claims;
mod close;
mod collect;
mod commit;
mod damage;
pub mod erase;
mod erasure;
mod fetch;
mod format;
mod gather;
mod holds;
mod index;
pub mod inspect;
mod log;
pub mod marker;
mod merge;
mod missing;
mod open;
mod options;
mod orphans;
pub mod owned;
mod pace;
mod piece;
pub mod rebuild;
mod record;
mod regroup;
mod repair;
mod resend;
mod spending;
mod tombstones;
mod trims;
mod unfinished;
mod uploads;
pub mod verify;
mod writer;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_meta::{Key, MetaStore, Write};
use thetis_object::metered::MeteredObjects;
use thetis_types::clock::{Clock, Entropy, FixedHasher};
use thetis_types::measure::{Figure, Latency, Samples};
use thetis_types::sync::{Condvar, Mutex, RwLock};
use thetis_types::thread::JoinHandle;
use thetis_types::{Fault, FaultCode, Head, Offset, StreamId, map_of};

use crate::ownership::{Lineage, OwnershipError};
use crate::{
    AppendError, Bill, Candidate, FlushError, Log, LogId, Position, ReadError, Reclaimed,
    RecoveredLog, Then, Wal,
};
use access::ObjectLog;
pub(crate) use by_reference::PieceReader;
use collect::Collector;
use fetch::Fetcher;
pub use fetch::{DiskCache, empty_disk_cache};
pub(crate) use format::varint;
use gather::Waiting;
use log::LogState;
pub use open::OpenError;
pub use options::Options;
use owned::OwnedBucket;
use piece::ObjectId;
use spending::Ledger;

/// Maximum payload bytes of one append. It must fit in one object, together with its framing.
pub const APPEND_BYTES_MAX: u64 = thetis_object::OBJECT_BYTES_MAX / 2;

/// A WAL on an object store.
pub struct ObjectWal {
    shared: Arc<Shared>,
    recovered: Vec<RecoveredLog>,
    bucket: Option<OwnedBucket>,
    /// See [`Lineage::starts`].
    starts: Vec<(StreamId, Head)>,
    /// See [`ObjectWal::with_closing_wait`].
    closing_wait: Option<Duration>,
}

/// What the parts of one engine share.
pub(crate) struct Shared {
    /// The object store, which counts requests by purpose.
    metered: MeteredObjects,
    /// Request counts for each log.
    ledger: Arc<Ledger>,
    /// When counting began, in milliseconds since 1970.
    opened_ms: i64,
    meta: Arc<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    options: Options,
    fetcher: Fetcher,
    /// The id of this run (one opening of the engine), used in object names.
    run: u64,
    sequence: AtomicU64,
    /// Objects that have a sequence number but no metadata record yet.
    unprepared: Mutex<BTreeSet<u64>>,
    logs: RwLock<Logs>,
    queue: Mutex<Queue>,
    workers: Mutex<Vec<JoinHandle<()>>>,
    /// Whether the bucket has this run's upload note: an empty object whose key gives the run's
    /// limit of concurrent uploads.
    has_note: Mutex<bool>,
    /// Notified when an object is due, or will be.
    work: Condvar,
    /// Notified when an object was committed, so that the next one can commit.
    turn: Condvar,
    /// Notified when an object was committed, for threads that wait for a position.
    progress: Condvar,
    /// Used for retry backoff. Notified only when the engine closes or stops.
    retry: Condvar,
    /// A copy of `Queue::past` that can be read without the lock.
    past: AtomicU64,
    /// Whether the opening has found logs.
    has_earlier_logs: bool,
    /// The last position that may have been acknowledged before its commit.
    promised: AtomicU64,
    /// Bytes of payload that were appended and are not committed yet.
    held_bytes: AtomicU64,
    /// Held while changing a log's metadata.
    publishing: Mutex<()>,
    /// Set by [`ObjectWal::with_commit_records`].
    may_write_commit_records: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Set by [`ObjectWal::with_packed_records`].
    may_pack_records: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The commit records in metadata, oldest first.
    commit_records: Mutex<Vec<Key>>,
    /// Held during a checkpoint.
    checkpointing: Mutex<()>,
    /// Pending updates of objects' metadata records. They are written together with the metadata
    /// record of the next object.
    settled: Mutex<Vec<Write>>,
    /// Objects that contain slices which no log references. Kept until the collector has seen their
    /// final state.
    unclaimed: Mutex<BTreeSet<ObjectId>>,
    collector: Mutex<Collector>,
    backlog: Mutex<backlog::Backlog>,
    /// Set by [`Wal::hasten_erasure`].
    is_erasure_ordered: AtomicBool,
    /// The trim offsets of streams, as the stream core last reported them.
    starts: Mutex<Option<Arc<trims::Trims>>>,
    /// Logs that the collector is to look at.
    wanted: Mutex<BTreeSet<LogId>>,
    /// Objects that are not known to be in use and are not deleted yet, each with the time of its
    /// next check in milliseconds since 1970.
    unfinished: Mutex<BTreeMap<ObjectId, i64>>,
    /// Where damage was met.
    suspects: Mutex<BTreeMap<LogId, Offset>>,
    damage: damage::DamageList,
    /// What the last check has found, in the order of each log's pieces.
    findings: Mutex<Vec<verify::Damaged>>,
    figures: Figures,
}

/// Appends that are not committed yet, and their waiters.
#[derive(Default)]
pub(crate) struct Queue {
    waiting: Waiting,
    /// The number of objects started, and the number whose commit has finished.
    taken: u64,
    done: u64,
    /// The number of worker threads.
    workers: usize,
    /// The commits of all appends up to here have finished, successfully or not.
    past: Position,
    /// When the worker that times the linger will wake up.
    watched_until: Option<Duration>,
    calls: Vec<(Position, Then)>,
    is_telling: bool,
    /// Committed entries that are still in memory, oldest first.
    cached: VecDeque<Cached>,
    cached_bytes: u64,
    /// The store outage that is delaying appends, if any.
    away: Option<Fault>,
    is_closing: bool,
    /// Set when the engine has stopped; no further append becomes safe.
    stopped: Option<FlushError>,
}

/// The cached entries of one log up to `end`.
struct Cached {
    log: LogId,
    end: Offset,
    bytes: u64,
}

#[derive(Default)]
struct Figures {
    commits: Latency,
    adopted: AtomicU64,
    /// Counts of slices by the outcome of their conditional write.
    committed: AtomicU64,
    repeated: AtomicU64,
    lost: AtomicU64,
    /// The number of commit records written. Also gives the next record its number.
    commit_records: AtomicU64,
    checkpoints: AtomicU64,
    /// All writes to metadata, and the bytes of their keys and values.
    meta_writes: AtomicU64,
    meta_bytes: AtomicU64,
    /// Index records written, and deleted.
    filed: AtomicU64,
    unfiled: AtomicU64,
    quarantined: AtomicU64,
    merges: AtomicU64,
    merged_pieces: AtomicU64,
    deleted: AtomicU64,
    strangers: AtomicU64,
}

type Logs = HashMap<LogId, Arc<LogState>, FixedHasher>;

impl Shared {
    fn next_object(&self) -> ObjectId {
        let mut unprepared = self.unprepared.lock();
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        unprepared.insert(sequence);
        ObjectId { run: self.run, sequence }
    }

    /// The highest sequence number up to which all objects of this run have metadata records,
    /// assuming that `object` has its record.
    fn prepared_up_to(&self, object: ObjectId) -> u64 {
        let unprepared = self.unprepared.lock();
        let first = unprepared.iter().find(|other| **other != object.sequence);
        first.map_or(object.sequence, |first| object.sequence.min(first - 1))
    }

    fn known(&self, log: LogId) -> Option<Arc<LogState>> {
        self.logs.read().get(&log).cloned()
    }

    fn fault(&self) -> Option<Fault> {
        let queue = self.queue.lock();
        if let Some(FlushError { detail }) = &queue.stopped {
            let what = format!("the object log stopped: {detail}; restart");
            return Some(Fault::new(FaultCode::StorageStopped, "bucket", what));
        }
        queue.away.clone()
    }
}

impl Wal for ObjectWal {
    fn recovered(&self) -> Vec<RecoveredLog> {
        self.recovered.clone()
    }

    fn may_have(&self, log: LogId) -> bool {
        self.shared.known(log).is_some()
    }

    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log> {
        let new = || Arc::new(LogState::new(log, stream, None));
        let state = Arc::clone(self.shared.logs.write().entry(log).or_insert_with(new));
        Arc::new(ObjectLog { shared: Arc::clone(&self.shared), state })
    }

    fn reclaim(&self) -> Result<Reclaimed, AppendError> {
        self.bucket.iter().flat_map(|it| &it.owner).for_each(|owner| owner.begin_round());
        self.shared.collect()
    }

    fn lineage(&self) -> Lineage {
        let streams = map_of(self.shared.logs.read().values().map(|log| (log.id, log.stream)));
        Lineage { streams, starts: self.starts.clone(), ..Lineage::default() }
    }

    fn advance_claim(&self) -> Result<(), OwnershipError> {
        self.bucket.iter().try_for_each(OwnedBucket::advance)
    }

    fn release(&self) {
        self.bucket.iter().for_each(OwnedBucket::release);
    }

    fn hasten_erasure(&self) {
        self.shared.is_erasure_ordered.store(true, Ordering::Relaxed);
    }

    fn note_starts(&self, starts: &[(StreamId, Head)]) {
        *self.shared.starts.lock() = Some(Arc::new(trims::of_streams(starts)));
    }

    fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError> {
        self.shared.candidates(candidates_max)
    }

    fn check_files(&self) -> std::io::Result<Option<thetis_journal::Checked>> {
        self.shared.check().map(Some).map_err(std::io::Error::other)
    }

    fn damaged_files(&self) -> Vec<(String, String)> {
        self.shared.damaged_objects()
    }

    fn take_suspects(&self) -> Vec<(LogId, Offset)> {
        std::mem::take(&mut *self.shared.suspects.lock()).into_iter().collect()
    }

    fn bill(&self, log: LogId) -> Result<Bill, ReadError> {
        let spending = self.shared.ledger.of(log);
        let since_ms = Some(self.shared.opened_ms);
        let Some(state) = self.shared.known(log) else {
            return Ok(Bill { spending, stored_bytes: 0, since_ms });
        };
        let index = state.index(&*self.shared.meta).map_err(|error| ReadError::Io {
            stream: state.stream,
            offset: Offset(0),
            detail: error.to_string(),
        })?;
        // A piece that was just moved to an index record may still be in the head too.
        let stored = map_of(index.pieces().map(|piece| (piece.object, piece.bytes())));
        Ok(Bill { spending, stored_bytes: stored.values().sum(), since_ms })
    }

    fn cache_bytes(&self) -> usize {
        self.shared.fetcher.cache_bytes()
    }

    fn drop_caches(&self) {
        self.shared.fetcher.drop_cache();
    }

    fn measure(&self, into: &mut Samples) {
        let figures = &self.shared.figures;
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        into.gauge("object_logs", "Logs made of objects", self.shared.logs.read().len() as u64);
        let held = "Bytes that wait to be committed in an object";
        into.gauge("object_held_bytes", held, count(&self.shared.held_bytes));
        into.counter("object_deleted", "Objects deleted", count(&figures.deleted));
        let strangers = "Objects in the store that metadata never knew, at the last listing";
        into.gauge("object_strangers", strangers, count(&figures.strangers));
        let adopted = "Objects found to exist after a response was lost";
        into.counter("object_adopted", adopted, count(&figures.adopted));
        for (outcome, counter) in [
            ("committed", &figures.committed),
            ("repeated", &figures.repeated),
            ("lost", &figures.lost),
        ] {
            let help = "Slices by the outcome of their commit; lost: another leader took over";
            let labels = [("outcome", outcome)];
            into.add("object_slices", help, &labels, Figure::Counter(count(counter)));
        }
        let uploads = self.shared.queue.lock().in_flight() as u64;
        into.gauge("object_uploads", "Objects that are being created or committed", uploads);
        let writes = "Writes to metadata for objects and their indexes";
        into.counter("object_metadata_writes", writes, count(&figures.meta_writes));
        let bytes = "Bytes written to metadata for objects and their indexes";
        into.counter("object_metadata_bytes", bytes, count(&figures.meta_bytes));
        let checkpoints = "Times that commit records were moved into the indexes";
        into.counter("object_checkpoints", checkpoints, count(&figures.checkpoints));
        into.counter("object_index_records", "Index records written", count(&figures.filed));
        let deleted = "Index records deleted";
        into.counter("object_index_records_deleted", deleted, count(&figures.unfiled));
        let quarantined = "Slices found damaged or missing";
        into.counter("object_quarantined", quarantined, count(&figures.quarantined));
        into.counter("object_merges", "Objects made of several", count(&figures.merges));
        let merged = "Slices that were merged into larger objects";
        into.counter("object_merged_slices", merged, count(&figures.merged_pieces));
        let pins = self.shared.logs.read().values().map(|log| log.pins() as u64).sum();
        let help = "Readers that hold the index of a log, and with it the objects that it names";
        into.gauge("object_pins", help, pins);
        self.shared.fetcher.measure(into);
        self.shared.metered.measure(into);
        let commits = Figure::Latency(figures.commits.snapshot());
        into.add("object_commit_seconds", "Time to commit an object's logs", &[], commits);
    }

    fn fault(&self) -> Option<Fault> {
        self.shared.fault()
    }

    fn close(&self) -> Result<(), FlushError> {
        self.flush_and_stop()
    }
}

#[cfg(test)]
mod tests;
