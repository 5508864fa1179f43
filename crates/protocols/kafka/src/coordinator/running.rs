//! One coordinator at work: performs its effects on the partition, keeps its timers, and brings each response to who
//! asked. Decides nothing.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use thetis_catalog::{Catalog, CatalogError};
use thetis_stream::{
    Append, AppendBackoff, AppendError, Appending, ReadError, Stream, StreamError, replay_entries,
};
use thetis_types::clock::Clock;
use thetis_types::{Durability, Entry, EntryFormat, Offset, Outcome, boxed};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, oneshot};

use super::Machine;
use super::backup::{self, Waits};
use super::machine::{Effect, Event, Now, Record, ReplyTo, Token, Written};
use super::memory::CoordinatorMemory;
use crate::records::{Attributes, BatchBuilder, BatchError, Batches, Codec};

/// Bytes of one read while a partition is loaded.
const LOAD_READ_BYTES: usize = 4 << 20;

/// Bytes the records of one batch may expand to.
const LOAD_EXPANDED_BYTES_MAX: usize = 64 << 20;

/// How long a request waits for a machine on its thread: longer than others need it who wait for no disk.
const INNER_WAIT_MAX: Duration = Duration::from_millis(1);

/// How long a response waits for the bucket: Kafka's `offsets.commit.timeout.ms`.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Longest sleep of a machine's timer.
const SLEEP_MAX: Duration = Duration::from_secs(3_600);

/// Coordinator epochs for each epoch of the log's stream, which rises whenever the stream is opened or moves.
const EPOCHS_PER_OPENING: i32 = 1 << 10;

/// Work that a machine has asked for, and that machine.
pub(crate) type Task<M> = (Weak<Running<M>>, <M as Machine>::Task);

/// One partition of the topic and its machine.
pub(crate) struct Running<M: Machine> {
    stream: Stream,
    /// The machine takes all that it has replayed for safe, so it gets no event until the bucket has the log up to here.
    starts_after: Option<Offset>,
    catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    tasks: UnboundedSender<Task<M>>,
    /// Above 0, and lower than that of every later coordinator of the partition.
    epoch: AtomicI32,
    next_reply: AtomicU64,
    /// Batches that were handed to the log.
    appended: AtomicU64,
    /// The number of the last one whose commit no successor would have allowed.
    committed: AtomicU64,
    inner: Mutex<Inner<M>>,
    /// The machine's next deadline has come nearer.
    deadline_moved: Arc<Notify>,
}

struct Inner<M: Machine> {
    /// Gone when the log has failed under it, or has left this node: only a replay knows its state.
    machine: Option<M>,
    waiting: HashMap<ReplyTo, oneshot::Sender<M::Response>>,
    memory: Arc<CoordinatorMemory>,
    /// What `memory` has counted of this machine.
    counted_bytes: usize,
    /// The end of the last batch that needs a backup.
    backup_end: Option<Offset>,
}

impl<M: Machine> Running<M> {
    /// Reads the partition, and starts its machine. Blocks.
    pub(super) fn load(
        stream: Stream,
        mut loading: M::Loading,
        catalog: Arc<Catalog>,
        tasks: UnboundedSender<Task<M>>,
        memory: Arc<CoordinatorMemory>,
    ) -> Result<Arc<Running<M>>, CatalogError> {
        let mut backup_end = None;
        let lost_before_ms = replay::<M>(&stream, |record, end| {
            if backup::is_needed::<M>(&catalog, &stream, M::topics_of(record).into_iter()) {
                backup_end = Some(end);
            }
            M::replay(&mut loading, record)
        })?;
        if let Some(before_ms) = lost_before_ms {
            M::note_loss(&mut loading, before_ms);
        }
        // After a move or a recovery, the next compaction would take the records out of the bucket.
        if backup_end.is_some() || backup::may_have_had_one(&catalog, &stream) {
            stream.uploads().back_up()?;
        }
        let starts_after = backup_end.filter(|_| M::WAITS_FOR_BACKUP == Waits::Machine);
        let clock = catalog.environment().clock.clone();
        let machine = Some(M::start(loading, now(&*clock, &stream)));
        let mut inner =
            Inner { machine, waiting: HashMap::new(), memory, counted_bytes: 0, backup_end };
        inner.count();
        let opening = i32::try_from(stream.epoch().0).unwrap_or(i32::MAX);
        let running = Arc::new(Running {
            epoch: AtomicI32::new(opening.saturating_mul(EPOCHS_PER_OPENING).max(1)),
            stream,
            starts_after,
            catalog,
            clock,
            tasks,
            next_reply: AtomicU64::new(0),
            appended: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            inner: Mutex::new(inner),
            deadline_moved: Arc::new(Notify::new()),
        });
        tokio::spawn(boxed(keep_time(Arc::downgrade(&running), running.deadline_moved.clone())));
        Ok(running)
    }

    /// The coordinator epoch; `None` once this node knows that it is no longer the coordinator.
    pub(crate) fn epoch(&self) -> Option<i32> {
        self.catalog.serves(&self.stream).then(|| self.epoch.load(Ordering::SeqCst))
    }

    /// Moves on from an epoch under which a message may still be under way, unless this opening has no epoch left.
    pub(crate) fn supersede(&self, epoch: i32) {
        if epoch % EPOCHS_PER_OPENING < EPOCHS_PER_OPENING - 1 {
            self.epoch.fetch_max(epoch + 1, Ordering::SeqCst);
        }
    }

    /// How many batches were handed to the log.
    pub(super) fn appended(&self) -> u64 {
        self.appended.load(Ordering::SeqCst)
    }

    /// Whether a later batch than the first `appended` has committed. Then there was no successor when that was counted.
    pub(super) fn has_committed_beyond(&self, appended: u64) -> bool {
        self.committed.load(Ordering::SeqCst) > appended
    }

    /// Shows the machine, if it is there.
    pub(super) fn show(&self, show: impl FnOnce(&M)) {
        if let Some(machine) = &self.inner.lock().machine {
            show(machine);
        }
    }

    /// The partition has left this node.
    pub(super) async fn end(&self) {
        self.inner().await.end();
    }

    /// The state. Another task may hold it while it waits for the device, so the lock is tried again and again.
    async fn inner(&self) -> MutexGuard<'_, Inner<M>> {
        loop {
            if let Some(inner) = self.inner.try_lock_for(INNER_WAIT_MAX) {
                return inner;
            }
            tokio::time::sleep(INNER_WAIT_MAX).await;
        }
    }

    /// Waits a limited time for [`Running::starts_after`].
    async fn may_start(&self) -> bool {
        let Some(end) = self.starts_after else { return true };
        tokio::time::timeout(BACKUP_WAIT_MAX, self.stream.uploads().backed_up(end)).await
            == Ok(true)
    }

    /// The response to come; an error when the machine is gone.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        request: M::Request,
    ) -> oneshot::Receiver<M::Response> {
        let (send, receive) = oneshot::channel();
        if !self.may_start().await {
            return receive;
        }
        let reply_to = ReplyTo(self.next_reply.fetch_add(1, Ordering::Relaxed));
        let mut inner = self.inner().await;
        if inner.machine.is_some() {
            let request = M::without_outdated(&self.catalog, request);
            let may_repeat = M::may_repeat_write(&request);
            let (appended, backup_end) = (self.appended(), inner.backup_end);
            // The machine knows an earlier write as done before the bucket has it.
            let may_rely_on_backup = backup_end.is_some() && {
                let topics = M::topics_of_repeat(&request).into_iter();
                backup::is_needed::<M>(&self.catalog, &self.stream, topics)
            };
            inner.waiting.insert(reply_to, send);
            self.apply(&mut inner, Event::Request { reply_to, request });
            let waits = inner.backup_end > backup_end
                || may_rely_on_backup
                || (may_repeat && self.appended() == appended);
            if let Some(end) =
                inner.backup_end.filter(|_| waits && M::WAITS_FOR_BACKUP == Waits::Response)
            {
                return self.after_backup(receive, end);
            }
        }
        receive
    }

    /// Tells the machine of an event and performs what it wants, in order.
    fn apply(self: &Arc<Self>, inner: &mut Inner<M>, event: Event<M::Request>) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let Some(machine) = &mut inner.machine else { return };
            let before = machine.next_deadline();
            machine.set_room(inner.memory.room());
            let effects = machine.apply(now(&*self.clock, &self.stream), event);
            if machine.next_deadline() < before {
                self.deadline_moved.notify_one();
            }
            inner.count();
            for effect in effects {
                match effect {
                    Effect::Reply { to, response } => {
                        if let Some(waiting) = inner.waiting.remove(&to) {
                            // The requester may be gone.
                            let _ = waiting.send(response);
                        }
                    }
                    // Who would do it is gone when the node stops.
                    Effect::Do(task) => drop(self.tasks.send((Arc::downgrade(self), task))),
                    Effect::Persist { token, records } => {
                        match self.persist(inner, token, &records) {
                            Ok(()) => {}
                            // The next leader replays the log, and takes the request again.
                            Err(_) if self.stream.has_left() => return inner.end(),
                            Err(outcome) => match outcome {
                                Outcome::NotCommitted => {
                                    events.push(Event::Persisted { token, written: Written::Not });
                                }
                                Outcome::MayHaveCommitted | Outcome::Committed => {
                                    return inner.give_up(&self.stream);
                                }
                            },
                        }
                    }
                }
            }
        }
    }

    /// Writes a batch, and has its outcome reported.
    fn persist(
        self: &Arc<Self>,
        inner: &mut Inner<M>,
        token: Token,
        records: &[Record],
    ) -> Result<(), Outcome> {
        let topics = records.iter().flat_map(M::topics_of);
        let needs_backup = backup::is_needed::<M>(&self.catalog, &self.stream, topics);
        if needs_backup && !self.stream.uploads().is_backed_up() {
            tokio::task::block_in_place(|| self.stream.uploads().back_up()).map_err(|error| {
                tracing::warn!(topic = M::TOPIC, %error, "records were not accepted: their backup cannot begin");
                Outcome::NotCommitted
            })?;
        }
        let (number, appending) = self.append(records)?;
        if needs_backup {
            inner.backup_end = Some(appending.range().end);
        }
        self.report(
            token,
            number,
            appending,
            needs_backup && M::WAITS_FOR_BACKUP == Waits::Machine,
        );
        Ok(())
    }

    /// Delays `response` until the bucket has the log up to `end`. If that takes too long, the request fails.
    fn after_backup(
        &self,
        response: oneshot::Receiver<M::Response>,
        end: Offset,
    ) -> oneshot::Receiver<M::Response> {
        let ((late, delayed), stream) = (oneshot::channel(), self.stream.clone());
        tokio::spawn(boxed(async move {
            if let Ok(response) = response.await
                && tokio::time::timeout(BACKUP_WAIT_MAX, stream.uploads().backed_up(end)).await
                    == Ok(true)
            {
                let _ = late.send(response);
            }
        }));
        delayed
    }

    /// Hands a batch to the log; returns it with its number.
    fn append(&self, records: &[Record]) -> Result<(u64, Appending), Outcome> {
        let number = self.appended.fetch_add(1, Ordering::SeqCst) + 1;
        let entry = batch_of(records, self.clock.wall_ms()).map_err(|error| {
            tracing::error!(topic = M::TOPIC, stream = %self.stream.id(), %error, "could not encode the records as a batch");
            Outcome::NotCommitted
        })?;
        let mut appending = self.place(&Append::bookkeeping(entry)).map_err(|error| {
            if !self.stream.has_left() {
                tracing::warn!(topic = M::TOPIC, stream = %self.stream.id(), %error, "records were not accepted");
            }
            error.outcome()
        })?;
        appending.start();
        Ok((number, appending))
    }

    /// Hands an entry to the stream, and waits for room where there is none: the records of a machine keep the
    /// order of its events.
    fn place(&self, append: &Append) -> Result<Appending, AppendError> {
        let mut backoff = AppendBackoff::default();
        if let Some(appending) = self.stream.try_append(append, &mut backoff)? {
            return Ok(appending);
        }
        tokio::task::block_in_place(|| {
            loop {
                std::thread::sleep(backoff.pause());
                if let Some(appending) = self.stream.try_append(append, &mut backoff)? {
                    return Ok(appending);
                }
            }
        })
    }

    /// Tells the machine what becomes of a batch.
    fn report(
        self: &Arc<Self>,
        token: Token,
        number: u64,
        appending: Appending,
        awaits_backup: bool,
    ) {
        // At a weaker level a commit need not have reached a quorum.
        let is_proof = self.stream.durability() == Durability::Disk;
        let running = self.clone();
        tokio::spawn(boxed(async move {
            let end = appending.range().end;
            let outcome =
                appending.await.map_or_else(|error| error.outcome(), |_| Outcome::Committed);
            // The append's own wait for objects has a timeout.
            let is_safe = async {
                let stream = &running.stream;
                if awaits_backup {
                    stream.uploads().backed_up(end).await
                } else {
                    stream.uploads().published(end).await
                }
            };
            if outcome == Outcome::Committed && !is_safe.await {
                return running.end().await;
            }
            if is_proof && outcome == Outcome::Committed {
                running.committed.fetch_max(number, Ordering::SeqCst);
            }
            let mut inner = running.inner().await;
            let written = match outcome {
                Outcome::Committed => Written::Durable,
                Outcome::NotCommitted => Written::Not,
                Outcome::MayHaveCommitted => return inner.give_up(&running.stream),
            };
            running.apply(&mut inner, Event::Persisted { token, written });
        }));
    }
}

impl<M: Machine> Inner<M> {
    /// The log has failed and may or may not hold a batch: nobody may be answered from this state.
    fn give_up(&mut self, stream: &Stream) {
        tracing::error!(topic = M::TOPIC, stream = %stream.id(), "a coordinator stops: its log failed");
        self.end();
    }

    /// Fails all requests that wait.
    fn end(&mut self) {
        self.machine = None;
        self.waiting.clear();
        self.count();
    }

    fn count(&mut self) {
        let bytes = self.machine.as_ref().map_or(0, M::bytes);
        self.memory.change(std::mem::replace(&mut self.counted_bytes, bytes), bytes);
    }
}

impl<M: Machine> Drop for Inner<M> {
    fn drop(&mut self) {
        self.end();
    }
}

fn now(clock: &dyn Clock, stream: &Stream) -> Now {
    let (wall_ms, believed_ms) = (stream.stamp_ms(), stream.believed_ms());
    Now { wall_ms, believed_ms, monotonic: clock.monotonic() }
}

/// Ticks when the machine wants it, until the machine is gone.
async fn keep_time<M: Machine>(running: Weak<Running<M>>, moved: Arc<Notify>) {
    let start = running.upgrade().and_then(|it| Some((it.stream.clone(), it.starts_after?)));
    if let Some((stream, end)) = start
        && !stream.uploads().backed_up(end).await
    {
        return;
    }
    loop {
        let wait = {
            let Some(running) = running.upgrade() else { return };
            let mut inner = running.inner().await;
            let Some(machine) = &inner.machine else { return };
            let wait = machine.next_deadline().saturating_sub(running.clock.monotonic());
            if wait.is_zero() {
                running.apply(&mut inner, Event::Tick);
            }
            wait
        };
        if !wait.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(wait.clamp(Duration::from_millis(1), SLEEP_MAX)) => {}
                () = moved.notified() => {}
            }
        }
    }
}

/// Reads a partition from its start. What is damaged for good is passed over: its keys
/// are as they were before, all others are whole. Returns a time after the last such loss.
fn replay<M: Machine>(
    stream: &Stream,
    mut take: impl FnMut(&Record, Offset) -> Result<(), String>,
) -> Result<Option<i64>, CatalogError> {
    let lost_before_ms = Cell::new(None);
    let warn = |error: &ReadError| {
        lost_before_ms.set(Some(i64::MAX));
        tracing::warn!(topic = M::TOPIC, stream = %stream.id(), %error, "loaded without a lost record");
    };
    for entry in replay_entries(stream, stream.trim_offset(), None, LOAD_READ_BYTES, &warn) {
        let entry = entry.map_err(StreamError::from)?;
        lost_before_ms.update(|it| it.map(|ms| ms.min(entry.max_timestamp)));
        let at = entry.range().end;
        for record in records_of(entry.payload) {
            let replayed =
                record.map_err(|error| error.to_string()).and_then(|record| take(&record, at));
            if let Err(error) = replayed {
                tracing::warn!(topic = M::TOPIC, stream = %stream.id(), before = %at, error, "a record was skipped");
            }
        }
    }
    Ok(lost_before_ms.get())
}

fn records_of(payload: Bytes) -> Vec<Result<Record, BatchError>> {
    let mut found = Vec::new();
    for batch in Batches::new(payload) {
        match batch.and_then(|batch| batch.records(LOAD_EXPANDED_BYTES_MAX)) {
            Ok(records) => found.extend(records.map(|record| {
                record.map(|record| Record {
                    key: record.key.unwrap_or_default(),
                    value: record.value,
                })
            })),
            Err(error) => found.push(Err(error)),
        }
    }
    found
}

fn batch_of(records: &[Record], wall_ms: i64) -> Result<Entry, BatchError> {
    let mut builder = BatchBuilder::new(Attributes::new(Codec::None));
    for record in records {
        builder.push(wall_ms, Some(&record.key), record.value.as_deref(), &[])?;
    }
    Ok(Entry {
        record_count: u32::try_from(records.len()).expect("machines bound their batches"),
        max_timestamp: wall_ms,
        format: EntryFormat::KafkaBatch,
        payload: builder.build()?,
    })
}
