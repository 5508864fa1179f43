//! What Kafka keeps beside a partition's stream: its idempotent producers and its transactions.
//! [`producers`], [`fence`] and [`crate::isolation`] decide. This file loads their state, consults it under the same lock
//! under which a batch gets its offsets, and saves it from time to time.
//!
//! The state is what was saved in metadata (docs/formats/producer-snapshot.md, docs/formats/kafka.md)
//! and a replay of the batches behind it, done at the first append or read after a start.

mod compaction;
mod copy;
pub mod fence;
mod first_batches;
mod loader;
mod markers;
mod memory;
pub mod producers;
mod registry;
mod saved_producers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use thetis_catalog::AdmittedAppend;
use thetis_catalog::producers::{Admission, PRODUCERS_MAX, TooManyProducers};
use thetis_isolation::kafka::walk;
use thetis_meta::keyspace::{COORDINATOR_EPOCHS, KAFKA_PRODUCERS, OPEN_TRANSACTIONS};
use thetis_meta::{Key, MetaError, MetaStore, Write, write_all};
use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Lifecycle, Medium, Stream};
use thetis_types::account::{Account, Charge, Full, Purpose};
use thetis_types::sync::Mutex;
use thetis_types::{Offset, StreamId, planted};
use tokio::task::block_in_place;

use crate::isolation::{Confirmation, Ends, Isolation, Saved};
use crate::partition::fence::{Fence, Fences};
use crate::partition::first_batches::FirstBatches;
use crate::partition::producers::{BatchFacts, Producers, Refusal, Settings, Verdict};
use crate::partition::saved_producers::SavedProducers;
use crate::records::{BatchError, BatchHeader};

pub use copy::Writers;
pub(crate) use markers::ActiveProducer;
pub use markers::{End, Producer};
pub(crate) use registry::Registry;

/// Batches after which the state is saved: the most that a load has to walk, about.
const SNAPSHOT_AFTER_BATCHES: u64 = 10_000;

/// Bytes of batches after which the state is saved, likewise.
const SNAPSHOT_AFTER_BYTES: u64 = 256 << 20;

/// Bytes of a log that is read instead of its snapshot.
const SHORT_BYTES_MAX: u64 = 64 << 10;

/// How long a batch waits for the one in flight that it may repeat.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a batch waits for the state on its thread: longer than others hold it who need no disk for it.
const STATE_WAIT_MAX: Duration = Duration::from_millis(1);

/// Time between two lines of the log about records that arrive too old to be kept.
const OUTDATED_TOLD_EVERY_MS: i64 = 60 * 60 * 1000;

/// A partition as the broker sees it.
pub struct Partition {
    stream: Stream,
    meta: Arc<dyn MetaStore>,
    /// Whether producers may have sent batches to another leader.
    leader_can_change: bool,
    /// The state is known, and has no transactions. Readers need nothing else then.
    is_plain: AtomicBool,
    /// Whether there is a state. Its lock cannot tell: that is held during a load.
    is_loaded: AtomicBool,
    /// Whether it was given to the [`loader`].
    is_queued: AtomicBool,
    /// When the log was told last of records that arrived too old, milliseconds since 1970.
    outdated_told_ms: AtomicI64,
    settings: Settings,
    account: Account,
    /// Absent until the first append or read after a start.
    state: Mutex<Option<State>>,
}

struct State {
    producers: Producers,
    first_batches: FirstBatches,
    /// For those two.
    charge: Charge,
    admission: Admission,
    /// The most parts after the first that the snapshot of the producers has had.
    further_parts: usize,
    isolation: Isolation,
    saved: Saved,
    ends: Ends,
    fences: Fences,
    /// Batches and markers of producers that have their offsets and are not known to be committed.
    in_flight: VecDeque<(i64, Offset)>,
    /// Batches that a link has placed, and that are not known to be committed.
    copied: VecDeque<copy::Copied>,
    batches_since_snapshot: u64,
    bytes_since_snapshot: u64,
    /// Where a replay would begin. Other protocols append without being counted above.
    covered: Offset,
    /// The last snapshot, if a checkpoint took it and has not written it yet.
    unwritten: Option<Box<Snapshot>>,
    /// When it was loaded or saved, in milliseconds since 1970.
    snapshot_ms: i64,
}

/// What became of a batch.
pub enum Placed {
    /// It has its place.
    New(Appending),
    /// It is stored already.
    Duplicate {
        /// Where.
        base_offset: Offset,
        /// Its largest timestamp.
        timestamp_ms: i64,
    },
    /// It has none before somebody has made sure that the partition is in its producer's transaction. Then it is to be
    /// brought again, with this number.
    Unverified {
        /// How many transactions have ended here.
        ends: u64,
    },
}

/// What came of a try to place a batch.
pub enum Tried {
    /// It needs no further try.
    Placed(Placed),
    /// It is to be tried again after a pause.
    Later,
    /// What it is hangs on the batch in flight at this offset.
    InFlight(Offset),
}

/// Why a batch was not taken. It certainly was not.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// By its sequence number.
    #[error(transparent)]
    Sequence(#[from] Refusal),
    /// It would be the first of its producer here, and an earlier one may be in flight.
    #[error(
        "the producer is not known here and does not begin at sequence number 0; send all unacknowledged batches again"
    )]
    MayHavePredecessor,
    /// The node has no memory for another producer.
    #[error(transparent)]
    Memory(#[from] Full),
    /// The partition has no room for another producer.
    #[error(transparent)]
    Crowded(#[from] TooManyProducers),
    /// By the stream.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The producer's transaction is open, and the batch does not belong to it.
    #[error("the producer has a transaction open here, and the batch is outside of it")]
    OutsideTransaction,
    /// Its sequence numbers are those of stored records that may belong to an earlier transaction.
    #[error("these sequence numbers were used before; abort the transaction, and write it again")]
    UsedSequence,
    /// A later coordinator, or a later attempt of the same one, has written a marker of this producer.
    #[error("a marker with a later coordinator epoch is written already; stop")]
    CoordinatorFenced,
    /// The end of a transaction that makes no batch.
    #[error(transparent)]
    Marker(#[from] BatchError),
    /// The state of producers cannot be loaded.
    #[error("the state of the partition's producers cannot be loaded: {0}")]
    Load(String),
    /// The batch in flight that it may repeat does not settle.
    #[error(
        "an earlier batch of the producer is still in flight after {IN_FLIGHT_WAIT_MAX:?}; retry"
    )]
    InFlight,
}

impl Partition {
    /// The partition of a stream. It forgets producers that are silent for `expiration`.
    pub fn new(stream: Stream, meta: Arc<dyn MetaStore>, expiration: Duration) -> Partition {
        Partition {
            stream,
            meta,
            leader_can_change: false,
            is_plain: AtomicBool::new(false),
            is_loaded: AtomicBool::new(false),
            is_queued: AtomicBool::new(false),
            outdated_told_ms: AtomicI64::new(i64::MIN),
            settings: Settings { expiration, producers_max: PRODUCERS_MAX },
            account: Account::default(),
            state: Mutex::new(None),
        }
    }

    /// Where its batches are.
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Whether it was made for this very stream, and not for one that has left this node since.
    pub(crate) fn is_of(&self, stream: &Stream) -> bool {
        self.stream.is_same(stream)
    }

    /// Whether its state can be used without a load.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    /// Whether using its state may have to wait for the object store.
    pub(crate) fn loads_from_objects(&self) -> bool {
        !self.is_loaded() && self.stream.medium() == Medium::Bucket
    }

    /// Whether it is time to tell of records that arrive too old; then it is not for an hour.
    pub(crate) fn may_tell_of_outdated(&self, now_ms: i64) -> bool {
        let is_due =
            |told: i64| (now_ms.saturating_sub(told) >= OUTDATED_TOLD_EVERY_MS).then_some(now_ms);
        self.outdated_told_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, is_due).is_ok()
    }

    /// Repeats [`Partition::try_append`] while there is no room for the batch, and while a batch in flight decides. A
    /// producer's batches keep their order if each is waited for before the next.
    ///
    /// Cancel safety: the batch is placed or not, and commits if it is.
    pub(crate) async fn append_later(
        &self,
        header: &BatchHeader,
        admitted: AdmittedAppend<'_>,
        verified: Option<u64>,
        now_ms: i64,
        (mut tried, mut backoff): (Tried, AppendBackoff),
    ) -> Result<Placed, Refused> {
        loop {
            match tried {
                Tried::Placed(placed) => return Ok(placed),
                Tried::Later => tokio::time::sleep(backoff.pause()).await,
                Tried::InFlight(until) => {
                    let settled = self.stream.wait_committed(until);
                    match tokio::time::timeout(IN_FLIGHT_WAIT_MAX, settled).await {
                        Ok(end) if end > until => {}
                        _ => return Err(Refused::InFlight),
                    }
                }
            }
            tried = self.try_append(header, admitted, verified, &mut backoff, now_ms)?;
        }
    }

    /// Hands a batch to the stream if that can be done at once, unless it is a repeat or out of order. Nothing is held when it
    /// returns. `verified` is the number of [`Placed::Unverified`], once that is done.
    ///
    /// # Errors
    /// Why it was not taken.
    pub fn try_append(
        &self,
        header: &BatchHeader,
        admitted: AdmittedAppend<'_>,
        verified: Option<u64>,
        backoff: &mut AppendBackoff,
        now_ms: i64,
    ) -> Result<Tried, Refused> {
        // A task that loads the state holds the lock while it waits for a disk.
        let Some(mut slot) = self.state.try_lock_for(STATE_WAIT_MAX) else {
            backoff.wait_longer();
            return Ok(Tried::Later);
        };
        let state = self.loaded(&mut slot, now_ms)?;
        let append = admitted.append();
        let facts = &facts(header, append.entry.max_timestamp);
        let producer_id = facts.producer_id;
        let is_transactional = header.attributes.is_transactional();
        match state.check_sequence(facts, is_transactional)? {
            Verdict::Refuse(refusal) => return Err(refusal.into()),
            Verdict::Duplicate { base_offset, timestamp_ms } => {
                return Ok(Tried::Placed(Placed::Duplicate { base_offset, timestamp_ms }));
            }
            Verdict::Wait { until } => return Ok(Tried::InFlight(until)),
            Verdict::Append => {}
        }
        // Under a later epoch it belongs to the next transaction, which begins when the open one has its marker.
        let epoch = state.producers.epoch(producer_id);
        let is_next = is_transactional && epoch.is_some_and(|it| it < header.producer_epoch);
        let is_first = producer_id >= 0 && epoch.is_none();
        if is_first {
            state.admit_producer(&self.stream, facts)?;
        }
        match (is_transactional, state.isolation.has_open(producer_id) && !is_next) {
            (false, true) => return Err(Refused::OutsideTransaction),
            (true, false) if planted("transactions: batches are not verified") => {}
            (true, false) if !verified.is_some_and(|at| state.ends.has_none(producer_id, at)) => {
                if is_first {
                    state.first_batches.see(facts);
                }
                return Ok(Tried::Placed(Placed::Unverified { ends: state.ends.count() }));
            }
            _ => {}
        }
        if let Some(epoch) = epoch.filter(|_| is_next && state.isolation.has_open(producer_id)) {
            return self.abort_hanging(state, Producer { id: producer_id, epoch }, backoff, now_ms);
        }
        if is_first {
            state.first_batches.check(facts, self.leader_can_change)?;
        }
        if is_transactional {
            // Before there is an end that covers the batch: readers look at this after they have looked at the end.
            self.is_plain.store(false, Ordering::Release);
        }
        let appending = admitted.try_place(backoff);
        if is_first && !matches!(appending, Ok(None)) {
            state.first_batches.forget(facts);
        }
        let appending = appending.inspect_err(|_refused| state.producers.refused(facts, now_ms))?;
        let Some(appending) = appending else { return Ok(Tried::Later) };
        let base_offset = appending.range().start;
        state.producers.appended(facts, base_offset, now_ms);
        if producer_id >= 0 {
            state.in_flight.push_back((producer_id, base_offset));
        }
        if is_transactional {
            state.isolation.wrote(producer_id, base_offset);
        }
        state.count_producers();
        self.count(state, append);
        Ok(Tried::Placed(Placed::New(appending)))
    }

    /// The state, up to date.
    fn loaded<'a>(
        &self,
        slot: &'a mut Option<State>,
        now_ms: i64,
    ) -> Result<&'a mut State, Refused> {
        let state = match slot {
            Some(state) => state,
            None => {
                let state = slot.insert(block_in_place(|| self.load(now_ms))?);
                self.is_loaded.store(true, Ordering::Release);
                state
            }
        };
        state.confirm(self.stream.committed_end());
        state.count_producers();
        let is_plain = state.isolation.is_empty() && state.copied.is_empty();
        if self.is_plain.load(Ordering::Relaxed) != is_plain {
            self.is_plain.store(is_plain, Ordering::Release);
        }
        Ok(state)
    }

    /// One more append; saves the state if there were many.
    fn count(&self, state: &mut State, append: &Append) {
        state.batches_since_snapshot += 1;
        state.bytes_since_snapshot += append.entry.payload.len() as u64;
        // PERF: a snapshot after a storm of producers takes megabytes.
        if state.batches_since_snapshot
            >= SNAPSHOT_AFTER_BATCHES.max(state.producers.count() as u64)
            || state.bytes_since_snapshot >= SNAPSHOT_AFTER_BYTES
        {
            save(self.meta.clone(), state.snapshot(&self.stream));
        }
    }

    /// Whether to read the log instead of what was saved.
    ///
    /// A log that was never trimmed or compacted says as much as what was saved. A short one costs less to read: in a cluster
    /// a look into metadata asks other nodes, and very many partitions may be loaded at once.
    fn is_short(&self) -> bool {
        self.stream.trim_offset().max(self.stream.segments().open_from()) == Offset(0)
            && self.stream.head().bytes <= SHORT_BYTES_MAX
            && !self.stream.profile().needs_objects()
    }

    /// The state as it was saved, and as the batches behind that say.
    fn load(&self, now_ms: i64) -> Result<State, Refused> {
        let fault = |fault: &dyn std::fmt::Display| Refused::Load(fault.to_string());
        self.await_end()?;
        let whole = self.stream.with_hidden();
        let (stream, trim) = (whole.id(), whole.trim_offset());
        let known = trim..=self.stream.committed_end();
        let sealed_until = self.stream.segments().open_from();
        let is_short = self.is_short();
        let mut stale = Vec::new();
        let SavedProducers { mut producers, covered: from, further_parts } = match is_short {
            true => self.no_producers(),
            false => self.load_producers(&mut stale)?,
        };
        let loaded = match is_short {
            true => None,
            false => Saved::load(&*self.meta, stream).map_err(|error| fault(&error))?,
        };
        let (saved, mut isolation, covered) = match loaded {
            // There were none yet when the producers were saved.
            None => (Saved::default(), Isolation::default(), from),
            Some(found) if known.contains(&found.2) => found,
            Some((saved, ..)) => {
                stale.extend(saved.removal(stream));
                (Saved::default(), Isolation::default(), Offset(0))
            }
        };
        if !stale.is_empty() {
            write_all(&*self.meta, stale).map_err(|error| fault(&error))?;
        }
        let mut fences = if is_short { Fences::default() } else { self.load_fences()? };
        let covered = isolation.resume(covered, sealed_until);
        let mut walked = Walked::default();
        walk(&whole, from.min(covered).max(trim), |batch, entry| {
            let (header, offset) = (&batch.header, entry.base_offset);
            if offset >= from && header.attributes.is_control() {
                producers.replay_marker(header.producer_id, header.producer_epoch, offset, now_ms);
            } else if offset >= from {
                producers.replay(&facts(header, entry.max_timestamp), offset, now_ms);
            }
            if offset >= covered {
                isolation.replay(batch, entry.range());
            }
            if let Some(coordinator_epoch) = batch.coordinator_epoch()
                && !planted("markers: coordinator epochs are not replayed")
            {
                fences.raise(header.producer_id, Fence { coordinator_epoch, written_ms: now_ms });
            }
            walked.batches += 1;
            walked.bytes += entry.payload.len() as u64;
        })
        .map_err(|error| fault(&error))?;
        Ok(State {
            producers,
            first_batches: FirstBatches::default(),
            charge: self.account.count(Purpose::Producers, 0),
            admission: Admission::default(),
            further_parts,
            isolation,
            saved,
            ends: Ends::default(),
            fences,
            in_flight: VecDeque::new(),
            copied: VecDeque::new(),
            batches_since_snapshot: walked.batches,
            bytes_since_snapshot: walked.bytes,
            covered: from,
            unwritten: None,
            snapshot_ms: self.stream.believed_ms(),
        })
    }

    /// Waits until the end of the stream is known, and no earlier writer can move it.
    fn await_end(&self) -> Result<(), Refused> {
        if !self.stream.is_end_known() {
            // Reading there tells what is missing.
            let read = self.stream.read(self.stream.committed_end(), 1);
            read.map_err(|error| Refused::Load(error.to_string()))?;
        }
        self.stream.await_revoked();
        Ok(())
    }

    /// The coordinator epochs as they were saved.
    fn load_fences(&self) -> Result<Fences, Refused> {
        let fault = |fault: &dyn std::fmt::Display| Refused::Load(fault.to_string());
        let stored = self.meta.get(&fences_key(self.stream.id())).map_err(|error| fault(&error))?;
        let Some(stored) = stored else { return Ok(Fences::default()) };
        let (_, payload) =
            COORDINATOR_EPOCHS.envelope.open(&stored.value).map_err(|error| fault(&error))?;
        Ok(Fences::decode(&payload).unwrap_or_else(|| {
            tracing::warn!(stream = %self.stream.id(), "damaged coordinator epochs are ignored");
            Fences::default()
        }))
    }

    /// What saves the state, if anything has changed since it was last saved.
    pub(crate) fn snapshot(&self) -> Vec<Write> {
        let mut slot = self.state.lock();
        let state =
            slot.as_mut().filter(|it| it.batches_since_snapshot > 0 || it.unwritten.is_some());
        state.map_or_else(Vec::new, |state| state.snapshot(&self.stream).writes)
    }

    /// Saves the state now, if it is loaded. Blocks.
    ///
    /// # Errors
    /// Metadata failed; the next snapshot makes up for it.
    pub fn save(&self) -> Result<(), MetaError> {
        let snapshot = self.state.lock().as_mut().map(|state| state.snapshot(&self.stream));
        snapshot.map_or(Ok(()), |snapshot| snapshot.write(&*self.meta))
    }
}

#[derive(Default)]
struct Walked {
    batches: u64,
    bytes: u64,
}

/// The state of one moment, on its way to metadata.
struct Snapshot {
    writes: Vec<Write>,
    confirmation: Confirmation,
}

impl Snapshot {
    fn write(self, meta: &dyn MetaStore) -> Result<(), MetaError> {
        let written = write_all(meta, self.writes);
        if written.is_ok() || planted("transactions: a failed snapshot counts as saved") {
            self.confirmation.confirm();
        }
        written
    }
}

impl State {
    /// Everything below `end` is committed: streams commit in order.
    fn confirm(&mut self, end: Offset) {
        while let Some((producer_id, base_offset)) = self.in_flight.front().copied() {
            if base_offset >= end {
                break;
            }
            self.in_flight.pop_front();
            let confirmed = self.producers.confirmed(producer_id, base_offset);
            assert!(
                !thetis_types::IS_DEV_BUILD || confirmed,
                "a batch in flight was not the producer's oldest"
            );
        }
        self.isolation.confirm(end);
        self.confirm_copied(end);
    }

    fn snapshot(&mut self, stream: &Stream) -> Snapshot {
        let covered = stream.committed_end();
        self.confirm(covered);
        self.snapshot_ms = stream.believed_ms();
        self.expire_producers(self.snapshot_ms, self.producers.expiration_ms());
        self.covered = covered;
        self.unwritten = None;
        self.batches_since_snapshot = 0;
        self.bytes_since_snapshot = 0;
        let (id, trim) = (stream.id(), stream.with_hidden().trim_offset());
        let mut writes = Vec::new();
        // First: once the other records are written, the markers below `covered` are not replayed.
        if self.fences.iter().next().is_some() {
            self.fences.expire(self.snapshot_ms.saturating_sub(self.producers.expiration_ms()));
            writes.push(Write::put(
                fences_key(id),
                COORDINATOR_EPOCHS.envelope.seal(&self.fences.encode()),
            ));
        }
        writes.extend(self.saved.update(id, &mut self.isolation, covered, trim));
        writes.extend(self.save_producers(id, covered));
        // The catalog may have removed the records already.
        if stream.lifecycle() == Lifecycle::Deleting {
            writes.clear();
        }
        Snapshot { writes, confirmation: self.saved.confirmation(covered) }
    }
}

/// All that is saved of a partition is under one of these keys, followed by the id of its stream.
pub(crate) fn saved_prefixes() -> [Key; 3] {
    [KAFKA_PRODUCERS.key(), COORDINATOR_EPOCHS.key(), OPEN_TRANSACTIONS.key()]
}

fn key(stream: StreamId) -> Key {
    KAFKA_PRODUCERS.key().number(stream.0)
}

fn fences_key(stream: StreamId) -> Key {
    COORDINATOR_EPOCHS.key().number(stream.0)
}

fn facts(header: &BatchHeader, timestamp_ms: i64) -> BatchFacts {
    BatchFacts {
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        // As many as were sent: compaction may have taken some away.
        record_count: u32::try_from(header.last_offset_delta).map_or(0, |last| last + 1),
        timestamp_ms,
    }
}

/// Saves a snapshot without making anybody wait. Losing one costs a longer walk.
fn save(meta: Arc<dyn MetaStore>, snapshot: Snapshot) {
    // The simulator has no runtime, and saves at times of its own.
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
    runtime.spawn_blocking(move || {
        if let Err(error) = snapshot.write(&*meta) {
            tracing::warn!(%error, "a snapshot of producers was not saved");
        }
    });
}
