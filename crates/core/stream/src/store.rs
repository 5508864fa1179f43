//! All streams of one process. This module has opening (combining the WAL with metadata), lookup,
//! and the state that lanes share. `create` and `delete` create and delete streams; `crate::lane`
//! operates on a single stream.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use thetis_meta::{
    BATCH_WRITES_MAX, Condition, Key, KeyRange, MetaError, MetaStore, Resolved, Version, Write,
    WriteOutcome, pages, resolve,
};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::{Mutex, RwLock};
use thetis_types::thread::{self, JoinHandle};
use thetis_types::{
    BrokenInvariant, Durability, Epoch, Fault, Home, IdHashes, Profile, ShardId, StreamId, planted,
};
use thetis_wal::ownership::Note;
use thetis_wal::{FlushError, LogId};

use crate::earlier::SharedCalls;
use crate::engines::Engines;
use crate::error::{Refusal, StreamError};
use crate::lane::{Stream, Uploader};
use crate::materialize::{Agenda, Materializing};
use crate::record::{INCARNATION, Segment, StreamRecord};
use crate::recover::{self, FoundLogs};

pub(crate) mod arrivals;
mod backed_up;
mod broken;
mod calendar;
mod catch_up;
mod cover;
mod create;
mod delete;
mod erase;
mod load;
pub(crate) mod log_list;
mod metrics;
mod older_journal;
mod outcomes;
mod own;
mod parts;
mod restore_hold;
mod rewritten;
mod space;
mod tombstones;
mod views;
mod waits;
mod without_journal;

use calendar::Calendar;
pub use catch_up::was_opened;
pub use create::{NewStream, StreamSpec, plan_elsewhere};
pub use erase::{erase_streams, has_streams};
use load::Unloaded;
pub use metrics::measure_lag_records;
use outcomes::Outcomes;
pub use parts::{NextPart, earlier_parts, part_record, reserve_parts};
pub use restore_hold::RestoreHold;
pub(crate) use views::view_key;
pub use waits::Medium;

/// Maximum tries to update a record that another writer keeps changing.
const UPDATE_TRIES_MAX: u32 = 16;

/// The settings and limits of a store.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The shard whose streams these are.
    pub shard: ShardId,
    /// Durability of streams that do not choose their own.
    pub durability: Durability,
    /// Bytes of all streams that may wait for the WAL at once. A single append is always admitted,
    /// even if it is larger.
    pub in_flight_bytes_max: u64,
    /// How streams are copied to objects.
    pub materializing: Materializing,
    /// Whether metadata is in etcd or Oxia. It is then never rebuilt from a bucket, but may be from
    /// a backup.
    pub has_external_metadata: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            shard: ShardId(0),
            durability: Durability::Disk,
            in_flight_bytes_max: 256 << 20,
            materializing: Materializing::default(),
            has_external_metadata: false,
        }
    }
}

/// What opening a store found.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// Streams that are not deleted.
    pub streams: usize,
    /// How often the store was opened before.
    pub incarnation: u32,
    /// Logs that no stream references. They are kept but not served.
    pub unknown: Vec<LogId>,
    /// Deleted streams whose bytes an engine still holds.
    pub deleting: usize,
}

/// All streams of one process; in a cluster, of one shard. It knows a stream by the number of its [part](Stream::part).
pub struct Store {
    shared: Arc<Shared>,
    streams: Arc<Streams>,
    /// The state of loading; `None` once all streams are loaded.
    unloaded: Mutex<Option<Unloaded>>,
    /// Streams that are deleted in memory but not yet in their records; see `delete`.
    abandoned: Mutex<Vec<Stream>>,
    /// The ids of abandoned streams, so that [`Store::find`] does not load them again. The flag
    /// says whether the deletion has been written.
    unfindable: Mutex<HashMap<StreamId, bool>>,
    tombstones: Mutex<tombstones::Tombstones>,
    /// See [`Store::withheld`]. They are not in `streams`.
    withheld: Mutex<BTreeMap<StreamId, (Stream, String)>>,
    materializers: Vec<JoinHandle<()>>,
}

type Streams = RwLock<HashMap<StreamId, Stream, IdHashes>>;

/// What lanes share.
pub(crate) struct Shared {
    pub(crate) engines: Engines,
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) limits: Limits,
    /// When the materializer copies each lagging stream to objects.
    pub(crate) agenda: Arc<Agenda>,
    pub(crate) outcomes: Outcomes,
    pub(crate) waits: waits::Waits,
    pub(crate) backed_up: backed_up::BackedUp,
    pub(crate) restore_hold: RestoreHold,
    /// How earlier parts of streams are reached.
    pub(crate) calls: SharedCalls,
    calendar: Mutex<Calendar>,
    /// The calendar's time when it was last read. A clock that is behind it was set back.
    stamp_floor_ms: AtomicI64,
    arrivals: Mutex<arrivals::Arrivals>,
    /// Set if the journal is out of reach: the parts that needed it when the store opened.
    waiting: OnceLock<BTreeSet<StreamId>>,
    /// See [`Store::watch_replicas`].
    has_stale_replica: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    incarnation: u32,
    /// Ids that are reserved and not yet assigned.
    free_ids: Mutex<Range<u64>>,
    /// The smallest number above all logs that were found.
    above_logs: u64,
    in_flight_bytes: AtomicU64,
    /// The store has closed, so waits for further commits must end.
    is_ended: AtomicBool,
    /// See [`Store::check`].
    broken: OnceLock<BrokenInvariant>,
}

impl Shared {
    /// The epoch of a stream after `takeovers` takeovers by sessions.
    pub(crate) fn epoch(&self, takeovers: u32) -> Epoch {
        Epoch(self.incarnation.saturating_add(takeovers))
    }

    /// The least number of takeovers whose epoch is above `epoch`.
    pub(crate) fn takeovers_beyond(&self, epoch: Epoch) -> u32 {
        epoch.0.saturating_add(1).saturating_sub(self.incarnation)
    }

    /// Whether nothing more will be committed.
    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Acquire)
    }

    /// Counts `bytes` as in flight (invariant BOUNDED).
    pub(crate) fn add_in_flight(&self, bytes: u64) -> Result<(), Refusal> {
        let max = self.limits.in_flight_bytes_max;
        let before = self.in_flight_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before > 0 && before + bytes > max && !planted("bytes in flight have no limit") {
            self.remove_in_flight(bytes);
            return Err(Refusal::InFlightBytes { bytes: before + bytes, max });
        }
        Ok(())
    }

    /// Removes `bytes` from the count in flight; the opposite of [`Shared::add_in_flight`].
    pub(crate) fn remove_in_flight(&self, bytes: u64) {
        self.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Durably applies `change` to the record of `stream`, retrying on concurrent changes.
    pub(crate) fn update_record(
        &self,
        stream: StreamId,
        change: impl Fn(&mut StreamRecord),
    ) -> Result<StreamRecord, StreamError> {
        if self.is_broken() {
            return Err(StreamError::Refused { stream, why: Refusal::Broken });
        }
        for _ in 0..UPDATE_TRIES_MAX {
            let (mut record, version) = self.record(stream)?;
            change(&mut record);
            let write = Write::put(stream_key(stream), record.encode())
                .only_if(Condition::Version(version))
                .with_token(self.entropy.next_u64() | 1);
            if self.write(write).map_err(|source| StreamError::Meta { stream, source })? {
                return Ok(record);
            }
        }
        Err(StreamError::Contended { stream, tries: UPDATE_TRIES_MAX })
    }

    pub(crate) fn record(&self, stream: StreamId) -> Result<(StreamRecord, Version), StreamError> {
        let stored = self
            .meta
            .get(&stream_key(stream))
            .map_err(|source| StreamError::Meta { stream, source })?
            .ok_or(StreamError::NotFound { stream })?;
        let record = StreamRecord::decode(&stored.value)
            .map_err(|error| StreamError::Record { stream, detail: error.to_string() })?;
        Ok((record, stored.version))
    }

    /// A number for the log of a segment that is not the first of its stream.
    pub(crate) fn new_log(&self, stream: StreamId, home: Home) -> Result<LogId, MetaError> {
        let log = LogId(self.reserve_ids(1)?);
        self.engines.get(home).inspect(|engine| engine.note(Note::Log(log, stream)));
        Ok(log)
    }

    /// Whether `write` happened.
    fn write(&self, write: Write) -> Result<bool, MetaError> {
        is_done(&*self.meta, None, write)
    }

    /// Whether the journal keeps what is copied of `part`.
    pub(crate) fn keeps_copied(&self, part: StreamId, profile: Profile) -> bool {
        profile.needs_objects() && !profile.awaits_objects() && self.backed_up.has(part)
    }
}

/// Performs `write` and returns whether it took effect. `first` precedes `write` in the same batch,
/// and takes effect if `write` does. A lost response is resolved by reading back the write's token
/// (invariant CERTAIN).
fn is_done(meta: &dyn MetaStore, first: Option<Write>, write: Write) -> Result<bool, MetaError> {
    let batch = first.into_iter().chain([write.clone()]).collect();
    let outcome = meta.batch(batch).map(|mut outcomes| outcomes.pop());
    match outcome.map(|last| last.expect("a batch answers every write")) {
        Ok(WriteOutcome::Done { .. }) => Ok(true),
        Ok(WriteOutcome::Lost { .. } | WriteOutcome::NoLease { .. } | WriteOutcome::Fenced) => {
            Ok(false)
        }
        Err(MetaError::Unknown { cause }) => match resolve(meta, &write) {
            Ok(Resolved::Done { .. } | Resolved::Gone) => Ok(true),
            Ok(Resolved::Overtaken { .. }) => Ok(false),
            // A failed read-back leaves the outcome of the write unknown.
            Ok(Resolved::NotDone { .. }) | Err(_) => Err(MetaError::Unknown { cause }),
        },
        Err(refused) => Err(refused),
    }
}

pub(crate) fn stream_key(stream: StreamId) -> Key {
    streams_key().number(stream.0)
}

/// The key prefix of all stream records.
fn streams_key() -> Key {
    Key::of("stream")
}

pub(crate) fn store_key(word: &'static str) -> Key {
    Key::of("store").word(word)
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

impl Store {
    /// Opens a store from its engines and its metadata. Appends nothing, but records the opening
    /// and its time, so that this opening gets new epochs. `engines` may be just a journal.
    ///
    /// # Errors
    /// Metadata failed or cannot be decoded. At most the record of the opening was written.
    pub fn open(
        engines: impl Into<Engines>,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Result<(Store, OpenReport), OpenError> {
        let store = Store::open_unloaded(engines, meta, clock, entropy, limits)?;
        let report = store.load()?;
        Ok((store, report))
    }

    /// [`Store::open`] without loading the streams, which may be very many. [`Store::load`] MUST be
    /// called next. Until it returns, [`Store::find`] works for every stream, but [`Store::get`]
    /// and operations on all streams see only the loaded ones.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_unloaded(
        engines: impl Into<Engines>,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Result<Store, OpenError> {
        let first = limits.shard.first_stream();
        let mut shared = Shared {
            engines: engines.into(),
            restore_hold: RestoreHold::load(Arc::clone(&meta))?,
            meta,
            clock,
            entropy,
            limits,
            agenda: Arc::default(),
            outcomes: Outcomes::default(),
            waits: waits::Waits::default(),
            backed_up: backed_up::BackedUp::default(),
            calls: SharedCalls::default(),
            calendar: Mutex::default(),
            stamp_floor_ms: AtomicI64::new(0),
            arrivals: Mutex::default(),
            waiting: OnceLock::new(),
            has_stale_replica: OnceLock::new(),
            incarnation: 0,
            free_ids: Mutex::default(),
            above_logs: first.0,
            in_flight_bytes: AtomicU64::new(0),
            is_ended: AtomicBool::new(false),
            broken: OnceLock::new(),
        };
        let logs = FoundLogs::of(&shared.engines);
        let is_behind = shared.is_behind(&logs)?;
        // What a recovery has just written is older than the journal, but not out of date.
        let is_restored = is_behind && was_opened(&*shared.meta)?;
        if is_restored {
            shared.restore_hold.begin()?;
        }
        let least = if is_behind { catch_up::last_epoch(&logs).0.saturating_add(1) } else { 0 };
        shared.incarnation = next_incarnation(&shared, least)?;
        shared.backed_up = backed_up::BackedUp::load(&*shared.meta)?;
        let last =
            shared.engines.all().filter_map(|(_, it)| it.last_log()).chain(logs.last()).max();
        shared.above_logs = first.0.max(last.map_or(0, |last| last.0.saturating_add(1)));
        if is_restored {
            shared.skip_forgotten_ids()?;
        }
        if is_behind {
            shared.catch_up(&logs)?;
        }
        let shared = Arc::new(shared);
        let streams = HashMap::with_capacity_and_hasher(logs.len(), IdHashes::default());
        let streams = Arc::new(RwLock::new(streams));
        let unloaded = Mutex::new(Some(Unloaded { logs, ..Unloaded::default() }));
        let materializers = start_materializers(&shared, &streams);
        Ok(Store {
            shared,
            streams,
            unloaded,
            abandoned: Mutex::default(),
            unfindable: Mutex::default(),
            tombstones: Mutex::default(),
            withheld: Mutex::default(),
            materializers,
        })
    }

    /// Whether streams of `profile` can be written here.
    ///
    /// # Errors
    /// The engine that is missing.
    pub fn admit(&self, profile: Profile) -> Result<(), Refusal> {
        self.shared.engines.admit(profile)
    }

    /// The stream, unless it does not exist or is deleted.
    #[must_use]
    pub fn get(&self, id: StreamId) -> Option<Stream> {
        self.streams.read().get(&id).cloned()
    }

    /// Every stream with its label, as metadata has it.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn labels(&self) -> Result<Vec<(StreamId, String)>, OpenError> {
        let mut labels = Vec::new();
        for page in pages(&*self.shared.meta, KeyRange::under(streams_key())) {
            for item in page? {
                let id = id_in(&item.key)?;
                if let (Ok(record), true) = (
                    StreamRecord::decode(&item.stored.value),
                    self.streams.read().contains_key(&id),
                ) {
                    labels.push((id, record.label));
                }
            }
        }
        Ok(labels)
    }

    /// Makes everything safe at `disk` and closes the engines. Later appends are refused, and all
    /// current and future waits for new records return. The next opening copies what is not in
    /// objects yet.
    ///
    /// # Errors
    /// The last flush failed: what was acknowledged at a weaker level may not survive.
    pub fn close(&self) -> Result<(), FlushError> {
        // Delay shutdown by at most one write. The next open finds any remaining abandoned streams.
        if self.abandoned.lock().len() <= BATCH_WRITES_MAX {
            self.delete_abandoned();
        }
        self.shared.agenda.close();
        self.note_starts();
        let closed: Vec<_> = self.shared.engines.all().map(|(_, engine)| engine.close()).collect();
        self.end_waits();
        closed.into_iter().collect()
    }

    /// Ends all waits for further commits.
    fn end_waits(&self) {
        self.shared.is_ended.store(true, Ordering::Release);
        // Wake the listeners that checked the flag before it was set.
        self.streams.read().values().for_each(|stream| stream.lane.changes.raise());
    }

    /// Performs the copies to objects that are due. For a store without materializer threads
    /// ([`Materializing::threads`]).
    pub fn materialize(&self) {
        while let Some(id) = self.shared.agenda.take(self.shared.clock.monotonic()) {
            if let Some(stream) = self.get(id) {
                Uploader::of(&stream).copy_some();
            }
        }
    }

    /// A broken invariant, and the current faults of the engines and the metadata file; empty when the store is healthy.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let engines = self.shared.engines.all().filter_map(|(_, engine)| engine.fault());
        let others = engines.chain(self.shared.meta.fault());
        self.broken_fault().into_iter().chain(others).collect()
    }

    /// Streams that are not deleted.
    #[must_use]
    pub fn len(&self) -> usize {
        self.streams.read().len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The store's settings and limits.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// The metadata store, for the layers that keep names and configurations there.
    #[must_use]
    pub fn meta(&self) -> &Arc<dyn MetaStore> {
        &self.shared.meta
    }

    /// Whether its metadata is from a backup, and that is not confirmed yet.
    #[must_use]
    pub fn restore_hold(&self) -> &RestoreHold {
        &self.shared.restore_hold
    }

    /// The clock.
    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.shared.clock
    }

    /// The source of randomness.
    #[must_use]
    pub fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.shared.entropy
    }
}

/// Stops and joins the store's threads.
impl Drop for Store {
    fn drop(&mut self) {
        self.shared.agenda.close();
        for thread in self.materializers.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a materializer panicked");
            }
        }
    }
}

/// Starts the threads that copy to objects, if there is an object store. They hold a stream only
/// while they copy it.
fn start_materializers(shared: &Shared, streams: &Arc<Streams>) -> Vec<JoinHandle<()>> {
    let threads = match shared.engines.objects {
        Some(_) => shared.limits.materializing.threads,
        None => 0,
    };
    let start = |_| {
        let (agenda, clock) = (shared.agenda.clone(), shared.clock.clone());
        let streams = Arc::downgrade(streams);
        let work = move || {
            while let Some(id) = agenda.wait(&*clock) {
                let stream = streams.upgrade().and_then(|streams| streams.read().get(&id).cloned());
                if let Some(stream) = stream {
                    Uploader::of(&stream).copy_some();
                }
            }
        };
        let thread = thread::Builder::new().name("thetis-objects".into()).spawn(work);
        // Without these threads, streams lag and eventually refuse appends.
        thread.inspect_err(|error| tracing::error!(%error, "cannot copy to objects")).ok()
    };
    (0..threads).filter_map(start).collect()
}

/// Durably increments the count of openings, and returns its previous value, or `least` if that is more.
fn next_incarnation(shared: &Shared, least: u32) -> Result<u32, OpenError> {
    let key = store_key("incarnation");
    let before = match shared.meta.get(&key)? {
        None => 0,
        Some(stored) => {
            let broken = |detail: String| OpenError::Record { what: "the store".into(), detail };
            let (_, payload) =
                INCARNATION.open(&stored.value).map_err(|error| broken(error.to_string()))?;
            let bytes = payload[..].try_into().map_err(|_| broken("not a number".into()))?;
            u32::from_le_bytes(bytes)
        }
    };
    let before = before.max(least);
    let value = INCARNATION.seal(&before.saturating_add(1).to_le_bytes());
    let write = Write::put(key, value).with_token(shared.entropy.next_u64() | 1);
    let streams = KeyRange::under(streams_key());
    let is_new = before == 0 && shared.meta.range(&streams, 1)?.items.is_empty();
    is_done(&*shared.meta, shared.open_calendar(is_new)?, write)?;
    Ok(before)
}

fn id_in(key: &Key) -> Result<StreamId, OpenError> {
    let id = key.number_under(&streams_key()).map(StreamId);
    id.ok_or_else(|| OpenError::Record {
        what: format!("{key:?}"),
        detail: "a stream's key ends with its number".into(),
    })
}

/// Removes fully trimmed segments from the stream's metadata record once no engine holds them.
fn forget_trimmed(shared: &Shared, id: StreamId, record: &StreamRecord, found: &mut FoundLogs) {
    if record.segments.is_empty() {
        return;
    }
    let dead = recover::trimmed_whole(id, record);
    let held = recover::discard(shared, id, record, &dead, found);
    if held.len() == dead.len() {
        return;
    }
    let is_gone = |segment: &Segment| dead.contains(segment) && !held.contains(&segment.log);
    let forgotten = shared.update_record(id, |record| record.segments.retain(|it| !is_gone(it)));
    if let Err(error) = forgotten {
        tracing::debug!(stream = %id, %error, "trimmed segments stay in the record for now");
    }
}
