//! The write path. Workers build objects from gathered appends, upload several at a time, and
//! commit them in order. This module has the waits between these steps and the retries while a
//! store is unavailable. `gather` decides when an object is due, `uploads` how many are uploaded at
//! once, and `commit` what a commit writes.
//!
//! ```text
//!  take --> prepare --> create --> wait for the turn --> commit --> advance
//!           (record)    (object)                         (metadata) (waiters)
//! ```
//!
//! An append is never written to a log twice. After a lost response, the writer recognises its
//! object by key and content, and its head writes by their tokens.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thetis_meta::{Change, Condition, MetaError, Refusal, Version, Write};
use thetis_object::metered::Purpose;
use thetis_object::{ObjectError, ObjectKey, ObjectStore};
use thetis_types::sync::MutexGuard;
use thetis_types::{Durability, Fault, FaultCode};

use super::commit::Made;
use super::format::{self, Slice};
use super::gather::{Gather, Gathered, Next, held_bytes};
use super::piece::ObjectId;
use super::record::{self, ObjectRecord, ObjectState, RunRecord};
use super::resend::{self, ResolvedWrite};
use super::{Cached, Queue, Shared};
use crate::{AppendError, FlushError, LogId, Position, Then};

/// Bytes compared at a time when verifying an object whose create request got no response.
const COMPARED_BYTES: u64 = 8 << 20;

/// The number of tries for an unavailable store while the engine closes.
const CLOSING_TRIES_MAX: u32 = 5;

impl Shared {
    /// Takes an append into memory.
    pub(crate) fn take(
        &self,
        log: LogId,
        slice: Gathered,
        goes_on: bool,
    ) -> Result<Position, AppendError> {
        let bytes = held_bytes(&slice.entries);
        let now = self.clock.monotonic();
        let mut queue = self.queue.lock();
        if queue.is_closing || queue.stopped.is_some() {
            return Err(AppendError::Closed);
        }
        let was_idle = queue.waiting.is_idle();
        let due = self.due(&queue);
        let at = queue.waiting.add(log, slice, goes_on, due, now);
        self.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        let is_sooner =
            queue.watched_until.is_some_and(|until| queue.waiting.closes_at(due) < until);
        if was_idle || is_sooner || queue.waiting.full() > 0 {
            self.work.notify_one();
        }
        Ok(at)
    }

    /// Uploads and commits objects until the engine stops. An object is stored completely before
    /// any log's index references it (invariant OBJECT-FIRST).
    pub(crate) fn work(self: &Arc<Self>) {
        while let Some((turn, gather)) = self.next_gather() {
            if gather.is_full {
                self.add_worker_if_busy();
            }
            let made = self.make(&gather);
            if !self.await_turn(turn) {
                return;
            }
            if made.and_then(|made| self.commit(made, gather.last)).is_none() {
                return;
            }
            self.advance(gather);
            self.checkpoint_if_due();
        }
    }

    /// Waits until the next object is due. Sleeps without a timeout while no append is pending.
    fn next_gather(&self) -> Option<(u64, Gather)> {
        let mut queue = self.queue.lock();
        loop {
            if queue.stopped.is_some() {
                return None;
            }
            let at_once = queue.is_closing;
            let (due, now) = (self.due(&queue), self.clock.monotonic());
            match queue.waiting.next(due, now, at_once) {
                Next::Make(gather) => {
                    let turn = queue.taken;
                    queue.taken += 1;
                    // Wake another worker to handle the appends that arrived meanwhile.
                    self.work.notify_one();
                    return Some((turn, gather));
                }
                // One worker sleeps until the linger ends. A finished upload may move that deadline
                // earlier.
                Next::In(left) if queue.watched_until.is_none_or(|until| now + left < until) => {
                    let until = Some(now + left);
                    queue.watched_until = until;
                    let _ = self.work.wait_for(&mut queue, left);
                    if queue.watched_until == until {
                        queue.watched_until = None;
                    }
                }
                Next::In(_) | Next::Idle => self.work.wait(&mut queue),
            }
        }
    }

    /// Creates the object of `gather`, however long that takes; `None` when the engine stops.
    fn make(&self, gather: &Gather) -> Option<Made> {
        loop {
            let object = self.next_object();
            let slices: Vec<Slice<'_>> = gather
                .slices
                .iter()
                .map(|(log, slice)| Slice {
                    log: *log,
                    stream: slice.stream,
                    entries: &slice.entries,
                    bytes_before: slice.bytes_before,
                })
                .collect();
            let (parts, pieces) = format::encode(object, &slices);
            let mut record = ObjectRecord::prepared(&parts, &pieces, self.clock.wall_ms());
            let Some(version) = self.prepare(object, &record)? else { continue };
            let act = self.metered.for_act(Purpose::Wal);
            let is_ours =
                self.create(&*act.store, &object.key(), &parts, &mut record.may_come_late)?;
            record.may_come_late |= act.has_repeated_create();
            let bytes = record.logs.iter().map(|share| (share.log, share.bytes));
            self.ledger.share(Purpose::Wal, &act.asked(), &bytes.collect::<Vec<_>>());
            if is_ours {
                let pieces = pieces.into_iter().map(Arc::new).collect();
                return Some(Made { object, version, record, pieces });
            }
            tracing::error!(key = %object.key(), "an object of this name holds other bytes");
        }
    }

    /// Writes the metadata record of an object that is about to be created, with the pending
    /// updates for earlier objects. Returns the record's version, or `Some(None)` if the random
    /// name is taken.
    ///
    /// SUBTLE: the run record is written last. So if the run record counts an object that has no
    /// record, that object's record existed and was deleted.
    pub(crate) fn prepare(
        &self,
        object: ObjectId,
        record: &ObjectRecord,
    ) -> Option<Option<Version>> {
        let mut writes = std::mem::take(&mut *self.settled.lock());
        let new = Write::put(record::object_key(object), record.encode(self.form()));
        writes.push(self.with_token(new.only_if(Condition::Absent)));
        let sequence = self.prepared_up_to(object);
        let run = RunRecord { sequence, since_ms: self.clock.wall_ms() };
        writes.push(Write::put(record::run_key(object.run), run.encode()));
        let mut fates = self.write(writes)?;
        self.unprepared.lock().remove(&object.sequence);
        fates.pop();
        Some(match fates.pop() {
            Some(ResolvedWrite::Done(version)) => Some(version),
            _ => None,
        })
    }

    /// Creates an object, retrying without limit. Returns false if the key holds different bytes.
    /// Sets `may_come_late` if a try got no response.
    pub(crate) fn create(
        &self,
        objects: &dyn ObjectStore,
        key: &ObjectKey,
        parts: &[Bytes],
        may_come_late: &mut bool,
    ) -> Option<bool> {
        let mut tries = 0;
        loop {
            let error = match objects.create(key, parts) {
                Ok(()) => break,
                Err(error) => error,
            };
            *may_come_late |= matches!(error, ObjectError::Unknown { .. });
            // A try whose response was lost may have succeeded. Adopt the object if its bytes are
            // ours.
            if matches!(error, ObjectError::Exists { .. } | ObjectError::Unknown { .. }) {
                match is_there(objects, key, parts) {
                    Ok(Some(is_ours)) => {
                        self.figures.adopted.fetch_add(u64::from(is_ours), Ordering::Relaxed);
                        self.is_back();
                        return Some(is_ours);
                    }
                    Ok(None) => {}
                    Err(error) => tracing::debug!(%error, "could not look at an object"),
                }
            }
            let code = match error.is_retryable() {
                true => FaultCode::BucketUnavailable,
                false => FaultCode::BucketRefusing,
            };
            if !self.pause_as(&mut tries, &error, code) {
                return None;
            }
        }
        self.is_back();
        Some(true)
    }

    fn await_turn(&self, turn: u64) -> bool {
        let mut queue = self.queue.lock();
        while queue.done != turn && queue.stopped.is_none() {
            self.turn.wait(&mut queue);
        }
        queue.stopped.is_none()
    }

    /// Queues the update that records which logs reference an object. The update is written with
    /// the next object's metadata record, or by the collector.
    pub(crate) fn settle(&self, object: ObjectId, version: Version, record: ObjectRecord) {
        let logs = record.logs.clone();
        let named = ObjectRecord { state: ObjectState::Named, ..record };
        let record = named.left_to(logs, self.clock.wall_ms());
        if record.state != ObjectState::Named || record.live_bytes() < record.bytes {
            self.unclaimed.lock().insert(object);
        }
        self.settled.lock().push(self.object_write(object, version, &record));
    }

    /// The conditional write that replaces an object's metadata record.
    pub(crate) fn object_write(
        &self,
        object: ObjectId,
        version: Version,
        record: &ObjectRecord,
    ) -> Write {
        let put = Write::put(record::object_key(object), record.encode(self.form()));
        self.with_token(put.only_if(Condition::Version(version)))
    }

    /// Marks the commit of `gather` as finished and notifies its waiters.
    fn advance(&self, gather: Gather) {
        let ends = gather.slices.iter().filter_map(|(log, slice)| {
            let end = slice.entries.last()?.range().end;
            Some(Cached { log: *log, end, bytes: held_bytes(&slice.entries) })
        });
        let mut queue = self.queue.lock();
        queue.done += 1;
        queue.away = None;
        queue.past = gather.last;
        queue.cached_bytes += gather.held_bytes;
        queue.cached.extend(ends);
        let mut forgotten = Vec::new();
        while queue.cached_bytes > self.options.tail_bytes_max
            && let Some(oldest) = queue.cached.pop_front()
        {
            queue.cached_bytes -= oldest.bytes;
            forgotten.push(oldest);
        }
        self.past.store(gather.last.0, Ordering::Release);
        self.held_bytes.fetch_sub(gather.held_bytes, Ordering::Relaxed);
        self.turn.notify_all();
        self.progress.notify_all();
        self.tell(queue);
        for Cached { log, end, .. } in forgotten {
            if let Some(log) = self.known(log) {
                log.lock().forget_tail(end);
            }
        }
    }

    /// Runs the callbacks for positions whose commit has finished, in order and on one thread at a
    /// time.
    fn tell<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) {
        if queue.is_telling {
            return;
        }
        queue.is_telling = true;
        loop {
            let (past, stopped) = (queue.past, queue.stopped.clone());
            let is_ready = |(at, _): &(Position, Then)| *at <= past || stopped.is_some();
            let calls = std::mem::take(&mut queue.calls);
            let (ready, left): (Vec<_>, Vec<_>) = calls.into_iter().partition(is_ready);
            queue.calls = left;
            if ready.is_empty() {
                break;
            }
            drop(queue);
            for (at, then) in ready {
                let result = match &stopped {
                    Some(stopped) if at > past => Err(stopped.clone()),
                    _ => Ok(()),
                };
                // A panic in one callback must not prevent the others from running.
                if catch_unwind(AssertUnwindSafe(|| then(result))).is_err() {
                    tracing::error!("a callback panicked; the engine goes on");
                }
            }
            queue = self.queue.lock();
        }
        queue.is_telling = false;
    }

    /// Blocks until the commits up to `at` have finished, successfully or not.
    pub(crate) fn await_turn_of(&self, at: Position) -> Result<(), FlushError> {
        if self.is_past(at) {
            return Ok(());
        }
        let mut queue = self.queue.lock();
        loop {
            match &queue.stopped {
                _ if queue.past >= at => return Ok(()),
                Some(stopped) => return Err(stopped.clone()),
                None => self.progress.wait(&mut queue),
            }
        }
    }

    /// Runs `then` once the commits up to `at` have finished, or the engine has stopped.
    pub(crate) fn call_after(&self, at: Position, then: Then) {
        let mut queue = self.queue.lock();
        queue.calls.push((at, then));
        if queue.past >= at || queue.stopped.is_some() {
            self.tell(queue);
        }
    }

    /// Whether the commits up to `at` have finished. Takes no lock.
    pub(crate) fn is_past(&self, at: Position) -> bool {
        self.past.load(Ordering::Acquire) >= at.0
    }

    /// Whether an append that is only in memory already meets the durability `level`. False while
    /// too many bytes are uncommitted, so that the caller's limit on appends in flight also bounds
    /// this memory.
    pub(crate) fn is_held(&self, at: Position, level: Durability) -> bool {
        let is_held = level == Durability::Memory
            && self.held_bytes.load(Ordering::Relaxed) <= self.options.tail_bytes_max;
        if is_held {
            self.promised.fetch_max(at.0, Ordering::Relaxed);
        }
        is_held
    }

    /// Writes metadata, retrying without limit. Returns `None` when the engine stops. The engine
    /// stops if another node has taken over, because this node's writes are then fenced.
    pub(crate) fn write(&self, writes: Vec<Write>) -> Option<Vec<ResolvedWrite>> {
        let bytes = writes.iter().map(|write| match &write.change {
            Change::Put { value, .. } => write.key.as_bytes().len() + value.len(),
            Change::Delete => write.key.as_bytes().len(),
        });
        self.figures.meta_bytes.fetch_add(bytes.sum::<usize>() as u64, Ordering::Relaxed);
        self.figures.meta_writes.fetch_add(writes.len() as u64, Ordering::Relaxed);
        let mut tries = 0;
        let fates = resend::write(&*self.meta, writes, &mut |error| match error {
            MetaError::Refused(Refusal::Fenced) => {
                self.stop(self.queue.lock(), FlushError { detail: error.to_string() });
                false
            }
            error => self.pause(&mut tries, error),
        });
        if tries > 0 && fates.is_some() {
            self.is_back();
        }
        fates
    }

    pub(crate) fn with_token(&self, write: Write) -> Write {
        write.with_token(self.entropy.next_u64() | 1)
    }

    /// Backs off exponentially after the metadata has failed. Returns false if the engine has stopped,
    /// or is closing and has used up its tries.
    pub(crate) fn pause(&self, tries: &mut u32, error: &dyn std::fmt::Display) -> bool {
        self.pause_as(tries, error, FaultCode::MetadataUnavailable)
    }

    /// Repeats `read` with backoff until it succeeds; `None` when the engine stops.
    pub(crate) fn until_read<T, E: std::fmt::Display>(
        &self,
        read: impl Fn() -> Result<T, E>,
    ) -> Option<T> {
        let mut tries = 0;
        loop {
            match read() {
                Ok(found) => return Some(found),
                Err(error) if !self.pause(&mut tries, &error) => return None,
                Err(_) => {}
            }
        }
    }

    /// Like `pause`, for the store and the kind of failure that `code` names.
    fn pause_as(&self, tries: &mut u32, error: &dyn std::fmt::Display, code: FaultCode) -> bool {
        let is_transient = code != FaultCode::BucketRefusing;
        let options = &self.options;
        let factor = 1_u32 << (*tries).min(16);
        let delay = options.retry_after.saturating_mul(factor).min(options.retry_after_max);
        *tries = tries.saturating_add(1);
        let mut queue = self.queue.lock();
        let was_logged = queue.away.as_ref().is_some_and(|it| it.is_transient() == is_transient);
        // Single requests fail now and then, as at each change of the metadata's leader.
        let is_fault = *tries > 1 || delay >= options.retry_after_max || !is_transient;
        match is_transient {
            _ if was_logged || !is_fault => {}
            true => tracing::warn!(%error, "a store is unavailable; appends wait in memory"),
            false => tracing::error!(%error, "appends wait in memory until this is repaired"),
        }
        let what = format!("appends to objects wait in memory: {error}");
        let subject = if code == FaultCode::MetadataUnavailable { "metadata" } else { "bucket" };
        if is_fault {
            queue.away = Some(Fault::new(code, subject, what));
        }
        if queue.is_closing && *tries >= CLOSING_TRIES_MAX && queue.stopped.is_none() {
            let detail = format!("closed while a store was unavailable: {error}");
            self.stop(queue, FlushError { detail });
            return false;
        }
        if queue.stopped.is_none() && delay > Duration::ZERO {
            let _ = self.retry.wait_for(&mut queue, delay);
        }
        queue.stopped.is_none()
    }

    pub(crate) fn is_back(&self) {
        self.queue.lock().away = None;
    }

    /// Stops the engine: no further append becomes safe.
    pub(crate) fn stop<'a>(&'a self, mut queue: MutexGuard<'a, Queue>, why: FlushError) {
        queue.stopped.get_or_insert(why);
        for waiting in [&self.work, &self.turn, &self.progress, &self.retry] {
            waiting.notify_all();
        }
        self.tell(queue);
    }
}

/// Whether the object holds exactly `parts`; `None` when the object does not exist.
fn is_there(
    objects: &dyn ObjectStore,
    key: &ObjectKey,
    parts: &[Bytes],
) -> Result<Option<bool>, ObjectError> {
    let Some(info) = objects.head(key)? else { return Ok(None) };
    if info.size != parts.iter().map(|part| part.len() as u64).sum::<u64>() {
        return Ok(Some(false));
    }
    let mut at = 0;
    for part in parts {
        for expected in part.chunks(usize::try_from(COMPARED_BYTES).unwrap_or(usize::MAX)) {
            let end = at + expected.len() as u64;
            if objects.read(key, at..end)? != expected {
                return Ok(Some(false));
            }
            at = end;
        }
    }
    Ok(Some(true))
}
