//! The [`Partition`] of each stream that this node serves, made on first use. Also the source from which the filter of
//! transactions (`thetis_isolation`) learns how Kafka's transactions stand.
//!
//! What partitions save is outside their shard's part of metadata. This file puts the guard of the shard's term on those
//! writes, so that a deposed leader neither replaces nor removes what its successor has saved. The same holds after a move.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use thetis_catalog::producers::{Checkpoints, IDLE_AFTER_MS, Unsaved};
use thetis_catalog::{Catalog, Format, HookError, Topic};
use thetis_isolation::CommittedError;
use thetis_isolation::kafka::Transactions;
use thetis_meta::{
    Guard, Key, MetaError, MetaStore, Refusal, ScopedStore, Version, Write, WriteOutcome, batches,
    write_all,
};
use thetis_stream::{Lifecycle, Stream};
use thetis_types::account::{Account, Purpose};
use thetis_types::{IdHashes, Offset, OffsetRange, ShardId, StreamId};

use super::loader::Loader;
use super::memory::{IDLE_PRODUCERS_MAX, PRODUCER_BYTES};
use super::{Partition, Refused, Snapshot, State};
use crate::isolation::Aborted;

/// How long a checkpoint waits for other snapshots before it is left to the next step.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_millis(100);

/// Producers that a checkpoint saves for each batch that it spares a replay.
const PRODUCERS_PER_BATCH_MAX: u64 = 100;

/// All partitions of this node.
pub(crate) struct Registry {
    pub(super) catalog: Arc<Catalog>,
    /// How long an idle producer is remembered.
    producer_expiration: Duration,
    account: Account,
    partitions: RwLock<ById>,
    /// See [`Registry::removals`].
    removals: AtomicU64,
    pub(super) loader: Arc<Mutex<Loader>>,
    checkpoints: Mutex<Checkpoints>,
    /// A checkpoint holds it alone. Its snapshot must not replace a later one after which records were removed.
    pub(super) saving: RwLock<()>,
}

type ById = HashMap<StreamId, Arc<Partition>, IdHashes>;

impl Registry {
    pub(crate) fn new(
        catalog: Arc<Catalog>,
        producer_expiration: Duration,
        account: &Account,
    ) -> Registry {
        Registry {
            catalog,
            producer_expiration,
            account: account.clone(),
            partitions: RwLock::default(),
            removals: AtomicU64::new(0),
            loader: Arc::default(),
            checkpoints: Mutex::default(),
            saving: RwLock::default(),
        }
    }

    /// The partition of a stream.
    pub(crate) fn of(&self, stream: &Stream) -> Arc<Partition> {
        // One of the same id may be of a stream that was away since, and to which another leader has written.
        let known = |all: &ById| all.get(&stream.id()).filter(|it| it.is_of(stream)).cloned();
        if let Some(known) = known(&self.partitions.read()) {
            return known;
        }
        let mut partitions = self.partitions.write();
        if let Some(known) = known(&partitions) {
            return known;
        }
        let mut made =
            Partition::new(stream.without_hidden(), self.meta_of(stream), self.producer_expiration);
        made.leader_can_change = self.catalog.leadership.may_have_other_leaders();
        made.account = self.account.clone();
        let made = Arc::new(made);
        // A request that a deletion or a move has overtaken must leave nothing behind. Above all it must not displace the
        // partition of the stream that is served now: two of those would not know each other's batches.
        let is_displacing =
            partitions.get(&stream.id()).is_some_and(|it| self.catalog.serves(it.stream()));
        let is_kept =
            stream.lifecycle() != Lifecycle::Deleting && !stream.has_left() && !is_displacing;
        if !is_kept || partitions.insert(stream.id(), made.clone()).is_some() {
            self.invalidate_lookups();
        }
        made
    }

    /// While this stays the same, [`Registry::of`] would return the same partitions again.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    /// Changes [`Registry::removals`].
    pub(crate) fn invalidate_lookups(&self) {
        self.removals.fetch_add(1, Ordering::AcqRel);
    }

    fn lock_for_removal(&self) -> RwLockWriteGuard<'_, ById> {
        let partitions = self.partitions.write();
        self.invalidate_lookups();
        partitions
    }

    /// Metadata that takes writes only during the term in which `stream` was opened, and until it moves.
    fn meta_of(&self, stream: &Stream) -> Arc<dyn MetaStore> {
        self.catalog.leadership.fenced_meta(stream).unwrap_or_else(|_not_leader| {
            let meta = self.catalog.environment().meta.clone();
            Arc::new(ScopedStore::new(meta, Key::root(), Some(never_holds())))
        })
    }

    /// Drops the partitions that this node no longer serves.
    pub(crate) fn retain_served(&self) {
        self.loader.lock().follow_shards();
        self.lock_for_removal().retain(|_, partition| self.catalog.serves(partition.stream()));
    }

    /// [`Registry::retain_served`] among these.
    pub(crate) fn remove_left(&self, streams: &[StreamId]) {
        let mut partitions = self.lock_for_removal();
        for id in streams {
            if partitions.get(id).is_some_and(|it| !self.catalog.serves(it.stream())) {
                partitions.remove(id);
            }
        }
    }

    /// Loads those that have moved here with a snapshot, while their producers back off. Blocks.
    pub(crate) fn load_arrived(&self, streams: &[StreamId]) {
        let meta = &self.catalog.environment().meta;
        for stream in streams.iter().filter_map(|id| self.catalog.stream(*id)) {
            if matches!(meta.get(&super::key(stream.id())), Ok(Some(_))) {
                // A failure is left to the first request.
                let _ = self.of(&stream).stable_end();
            }
        }
    }

    /// The producers of a partition that is loaded; with `only_open`, those that have an open transaction there. Blocks.
    pub(crate) fn loaded_producers(
        &self,
        stream: &Stream,
        only_open: bool,
    ) -> Vec<super::ActiveProducer> {
        let known = self.partitions.read().get(&stream.id()).cloned();
        let has_any = |state: &State| !only_open || state.isolation.open().len() > 0;
        let loaded =
            known.filter(|it| it.is_of(stream) && it.state.lock().as_ref().is_some_and(has_any));
        let mut active = loaded.and_then(|it| it.active_producers().ok()).unwrap_or_default();
        active.retain(|it| !only_open || it.transaction_from.is_some());
        active
    }

    /// Drops the partitions of deleted streams.
    pub(crate) fn remove(&self, streams: impl Iterator<Item = StreamId>) {
        let mut partitions = self.lock_for_removal();
        streams.for_each(|id| drop(partitions.remove(&id)));
    }

    /// Forgets idle producers, in the partitions that are not in use at this moment. It forgets them early while the node has
    /// no room for new ones.
    pub(crate) fn expire_producers(&self) {
        let is_short =
            self.account.free_bytes(Purpose::Producers) < PRODUCER_BYTES * IDLE_PRODUCERS_MAX;
        let all: Vec<Arc<Partition>> = self.partitions.read().values().cloned().collect();
        for partition in all {
            if let Some(mut slot) = partition.state.try_lock()
                && let Some(state) = slot.as_mut()
            {
                state.confirm(partition.stream.committed_end());
                let usual_ms = state.producers.expiration_ms();
                let expiration_ms = if is_short { usual_ms.min(IDLE_AFTER_MS) } else { usual_ms };
                state.expire_producers(partition.stream.believed_ms(), expiration_ms);
            }
        }
    }

    /// Saves the producers of a partition whose batches are about to be trimmed, and so cannot be replayed after a crash. Also
    /// called before a move, and again in its pause. Blocks.
    pub(crate) fn save_before_trim(&self, topic: &Topic, stream: &Stream) -> Result<(), HookError> {
        let _saving = self.saving.read();
        let Some(partition) = self.unsaved(topic, stream)? else { return Ok(()) };
        Ok(partition.save().inspect_err(|_| note_unsaved(&partition))?)
    }

    /// The same for many partitions, whose snapshots share batches.
    pub(crate) fn save_before_trims(&self, all: &[(&Topic, &Stream)]) -> Result<(), HookError> {
        let _saving = self.saving.read();
        let mut unsaved = Vec::new();
        for (topic, stream) in all {
            unsaved.extend(self.unsaved(topic, stream)?);
        }
        // The guards still hold after a move.
        let _holds: Vec<_> =
            unsaved.iter().map(|it| it.stream.try_hold()).collect::<Result<_, _>>()?;
        self.save_held(&unsaved, |state, stream| Some(state.snapshot(stream)))
    }

    /// Saves the partitions in objects whose turn it is; see [`Checkpoints`]. Blocks.
    pub(crate) fn checkpoint(&self) -> Result<(), HookError> {
        let counts = |it: &&Arc<Partition>| it.is_loaded() && it.stream.profile().needs_objects();
        let all: Vec<_> = self.partitions.read().values().filter(counts).cloned().collect();
        let unsaved = all.iter().cloned().filter_map(for_checkpoint).collect();
        let Some(_saving) = self.saving.try_write_for(CHECKPOINT_WAIT_MAX) else { return Ok(()) };
        let due =
            self.checkpoints.lock().due(unsaved, self.catalog.environment().clock.monotonic());
        for partition in due {
            if let Some(state) = partition.state.lock().as_mut() {
                state.unwritten = Some(Box::new(state.snapshot(&partition.stream)));
            }
        }
        // A snapshot that is ahead of the bucket would be of no use once the disks are lost.
        let is_ready = |it: &Arc<Partition>| {
            let is_uploaded = |state: &State| {
                it.stream.uploads().materialized().is_none_or(|end| end >= state.covered)
            };
            it.state.lock().as_ref().is_some_and(|it| it.unwritten.is_some() && is_uploaded(it))
        };
        // One that is moving saves its own.
        let hold = |it: Arc<Partition>| Some((it.stream.try_hold().ok()?, it));
        let (_holds, held): (Vec<_>, Vec<_>) =
            all.into_iter().filter(is_ready).filter_map(hold).unzip();
        self.save_held(&held, |state, stream| {
            state
                .unwritten
                .take()
                .filter(|_| stream.lifecycle() != Lifecycle::Deleting)
                .map(|it| *it)
        })
    }

    /// Waits until no checkpoint is being written. Blocks.
    pub(crate) fn await_checkpoint(&self) {
        drop(self.saving.read());
    }

    /// Saves partitions that cannot move meanwhile.
    fn save_held(
        &self,
        unsaved: &[Arc<Partition>],
        snapshot: fn(&mut State, &Stream) -> Option<Snapshot>,
    ) -> Result<(), HookError> {
        let (mut writes, mut confirmations) = (Vec::new(), Vec::new());
        for partition in unsaved {
            let stream = partition.stream();
            let guard = self.catalog.leadership.term_guard(stream);
            let guard = guard.unwrap_or_else(|_not_leader| Some(never_holds()));
            let snapshot =
                partition.state.lock().as_mut().and_then(|state| snapshot(state, stream));
            let Some(snapshot) = snapshot else { continue };
            writes
                .extend(snapshot.writes.into_iter().map(|it| Write { guard: guard.clone(), ..it }));
            confirmations.push(snapshot.confirmation);
        }
        let write = |batch| match self.catalog.environment().meta.batch(batch)? {
            outcomes if outcomes.contains(&WriteOutcome::Fenced) => Err(Refusal::Fenced.into()),
            _ => Ok::<(), MetaError>(()),
        };
        let saved = batches(writes).into_iter().try_for_each(write);
        saved.inspect_err(|_| unsaved.iter().for_each(|it| note_unsaved(it)))?;
        confirmations.into_iter().for_each(|it| it.confirm());
        Ok(())
    }

    /// The partition of `stream`, if it has producers that a trim could lose, or is about to move.
    fn unsaved(&self, topic: &Topic, stream: &Stream) -> Result<Option<Arc<Partition>>, HookError> {
        // Loading the state of another protocol's topic could read all of it, for nothing. But an old snapshot must not stay:
        // with it, the next batch of a producer would be out of order.
        if topic.format != Format::Kafka
            && !self.is_cheap(stream)
            && self.catalog.environment().meta.get(&super::key(stream.id()))?.is_none()
        {
            return Ok(None);
        }
        let partition = self.of(stream);
        // Batches that were in flight at the last snapshot are not in it, and not counted since.
        let has_producers = partition.with_state(|state| {
            let is_behind =
                state.batches_since_snapshot > 0 || state.covered < stream.committed_end();
            (is_behind || state.unwritten.is_some()) && state.producers.count() > 0
        })?;
        // Producers or not, the next leader would read all records behind the snapshot before it takes a batch.
        let is_moving = stream.is_leaving() && stream.committed_end() > Offset(0);
        Ok((has_producers || is_moving).then_some(partition))
    }

    /// Saves what the next start would otherwise have to replay. Blocks.
    pub(crate) fn save(&self) -> Result<(), MetaError> {
        self.loader.lock().clear();
        self.retain_served();
        let mut shards: HashMap<ShardId, Vec<Arc<Partition>>> = HashMap::new();
        // No partition may move before its snapshot is written. One that is moving has saved its own.
        let mut holds = Vec::new();
        for partition in self.partitions.read().values() {
            let Ok(hold) = partition.stream.try_hold() else { continue };
            holds.push(hold);
            shards.entry(partition.stream.part().shard()).or_default().push(partition.clone());
        }
        // The partitions of a shard have the same guard, and so can share batches.
        shards.into_values().try_for_each(|partitions| {
            let writes = partitions.iter().flat_map(|it| it.snapshot()).collect();
            write_all(&*partitions[0].meta, writes)
        })
    }
}

impl Transactions for Registry {
    fn stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError> {
        self.of(stream).stable_end().map_err(|error| unknown(&error))
    }

    fn is_loaded(&self, stream: &Stream) -> bool {
        self.partitions
            .read()
            .get(&stream.id())
            .is_some_and(|it| it.is_of(stream) && it.is_loaded())
    }

    fn aborted_in(
        &self,
        stream: &Stream,
        range: OffsetRange,
    ) -> Result<Vec<Aborted>, CommittedError> {
        self.of(stream).aborted_in(range.start, range.end).map_err(|error| unknown(&error))
    }
}

/// The partition, if a snapshot would shorten its replay enough.
fn for_checkpoint(partition: Arc<Partition>) -> Option<Unsaved<Arc<Partition>>> {
    let slot = partition.state.lock();
    let state = slot.as_ref().filter(|it| it.unwritten.is_none())?;
    let has_grown = state.covered < partition.stream.committed_end();
    let batches = state.batches_since_snapshot + u64::from(has_grown);
    let is_worth_it = batches * PRODUCERS_PER_BATCH_MAX > state.producers.count() as u64;
    let (saved_ms, bytes) = (state.snapshot_ms, state.bytes_since_snapshot);
    drop(slot);
    is_worth_it.then_some(Unsaved { partition, saved_ms, bytes })
}

/// Its snapshot was not written, and the next trim must not take it for saved.
fn note_unsaved(partition: &Partition) {
    if let Some(state) = partition.state.lock().as_mut() {
        state.batches_since_snapshot += 1;
    }
}

fn never_holds() -> Guard {
    Guard { key: Key::of("kafka"), version: Version(u64::MAX) }
}

fn unknown(error: &Refused) -> CommittedError {
    CommittedError::Unknown(error.to_string())
}
