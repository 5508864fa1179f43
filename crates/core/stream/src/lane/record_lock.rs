//! Changing a stream's record in metadata, and the changes of its lifecycle and durability. Changes run one at a time for
//! each stream, and each is durable before its effect is reported.

use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_meta::MetaError;
use thetis_types::sync::MutexGuard;
use thetis_types::{Durability, Head, Offset, invariant, planted};

use super::{Lane, StoredCopy, Stream, Uploader, earlier_copies};
use crate::error::StreamError;
use crate::record::{Hidden, Lifecycle, StreamRecord, add_hidden};

/// The exclusive right to change a stream's metadata record, and to apply the change in memory.
pub(crate) struct RecordLock<'a> {
    pub(super) stream: &'a Stream,
    _guard: MutexGuard<'a, ()>,
}

impl Stream {
    /// Resolves a write of the stream's metadata record whose outcome is unknown. Ensures that the
    /// write cannot take effect later, then updates the in-memory state from the stored record.
    /// Does nothing if there was no such write.
    ///
    /// # Errors
    /// Metadata failed: call again.
    pub fn settle(&self) -> Result<(), StreamError> {
        if !self.lane.is_unsure.load(Ordering::Acquire) {
            return Ok(());
        }
        RecordLock::of(self).settle()
    }

    /// Permanently closes the stream for appends and returns its final end. Appends in flight are
    /// first committed and made safe at `disk`, so that the end cannot change. Idempotent.
    ///
    /// # Errors
    /// Metadata or the WAL failed; the stream is as it was, call again.
    pub fn seal(&self) -> Result<Offset, StreamError> {
        let lock = RecordLock::of(self);
        if self.lifecycle() == Lifecycle::Sealed {
            self.lane.shared.check_not_overtaken(self.part())?;
            return Ok(self.head().end);
        }
        lock.move_to(Lifecycle::Sealed)?;
        self.lane.shared.engines.note(crate::Note::Sealed(self.part()));
        Ok(self.head().end)
    }

    /// Sets the durability of future appends. `None` selects the store's default.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn set_durability(&self, durability: Option<Durability>) -> Result<(), StreamError> {
        let lock = RecordLock::of(self);
        lock.update(|record| record.durability = durability)?;
        let level = durability.unwrap_or(self.lane.shared.limits.durability);
        self.lane.durability.store(level as u8, Ordering::Relaxed);
        Ok(())
    }
}

impl RecordLock<'_> {
    pub(crate) fn of(stream: &Stream) -> RecordLock<'_> {
        RecordLock { stream, _guard: stream.lane.record_lock.lock() }
    }

    /// `None` if another operation is running.
    pub(super) fn try_of(stream: &Stream) -> Option<RecordLock<'_>> {
        Some(RecordLock { stream, _guard: stream.lane.record_lock.try_lock()? })
    }

    /// `None` if a running operation does not finish within `wait`.
    pub(crate) fn within(stream: &Stream, wait: Duration) -> Option<RecordLock<'_>> {
        Some(RecordLock { stream, _guard: stream.lane.record_lock.try_lock_for(wait)? })
    }

    /// Changes the trims in the record, and then in memory and in the logs.
    pub(super) fn update_trims(
        &self,
        change: impl Fn(&mut StreamRecord),
    ) -> Result<(), StreamError> {
        self.update(change).map(|record| self.follow_trim(&record))
    }

    pub(super) fn update(
        &self,
        change: impl Fn(&mut StreamRecord),
    ) -> Result<StreamRecord, StreamError> {
        if !planted("move: the record of a closed stream changes") {
            self.stream.lane.check_present()?;
        }
        self.stream.lane.shared.update_record(self.stream.lane.id, change).inspect_err(|error| {
            if let StreamError::Meta { source, .. } = error {
                self.doubt(source);
            }
        })
    }

    /// Handles a failed write of the stream's metadata record. If the write may still take effect,
    /// marks the stream for [`Stream::settle`].
    pub(super) fn doubt(&self, error: &MetaError) {
        if matches!(error, MetaError::Unknown { .. }) {
            self.stream.lane.is_unsure.store(true, Ordering::Release);
        }
    }

    /// See [`Stream::settle`].
    pub(super) fn settle(&self) -> Result<(), StreamError> {
        if self.stream.lane.is_unsure.load(Ordering::Acquire) {
            let record = self.update(|_| {})?;
            self.stream.lane.is_unsure.store(false, Ordering::Release);
            self.follow_earlier(&record);
            self.follow_trim(&record);
        }
        Ok(())
    }

    /// Writes a trim into `record`. Its checkpoint advances only over records that may have been acknowledged, because a
    /// shard without its journal takes it as proof of that.
    pub(super) fn note_trim(
        &self,
        record: &mut StreamRecord,
        before: Offset,
        until_ms: Option<i64>,
    ) {
        match until_ms {
            Some(until_ms) => add_hidden(&mut record.hidden, Hidden { before, until_ms }),
            None => record.trim = record.trim.max(before),
        }
        record.hidden.retain(|it| it.before > record.trim);
        let start = record.hidden.last().map_or(record.trim, |it| it.before);
        let head = self.stream.head();
        let end = self.stream.visible_end().max(record.checkpoint.end).min(head.end).max(start);
        record.checkpoint = Head { end, ..head };
    }

    /// Applies a trim to the in-memory state and the logs. Metadata has already recorded the trim.
    pub(super) fn follow_trim(&self, record: &StreamRecord) {
        let trim = record.trim;
        let (log, copies) = {
            let mut open = self.stream.lane.open.lock();
            let (id, end) = (self.stream.lane.id, open.state.head.end);
            let is_within = invariant!(
                "COLLECT-SAFE",
                trim <= end,
                "{id} ends at {end}, before its trim {trim}"
            );
            if self.stream.lane.shared.check(is_within).is_err() {
                return;
            }
            open.state.trimmed(trim);
            open.state.hidden = record.hidden[..].into();
            self.stream.lane.status.publish(&open.state);
            (open.log.clone(), open.copies.as_mut().map(|copies| copies.bury(trim)))
        };
        log.trim(trim);
        let (dead, live) = copies.unwrap_or_default();
        dead.iter().for_each(|stored| stored.log.discard());
        // Do not trim a log past its end: its next entry is copied whole and may start below
        // `trim`.
        live.iter().for_each(|stored| stored.log.trim(trim.min(stored.held.range.end)));
        Uploader::of(self.stream).skip_to(trim);
        self.stream.lane.changes.raise();
    }

    /// Switches reads to this part for the ranges that `record` no longer assigns to earlier parts.
    pub(super) fn follow_earlier(&self, record: &StreamRecord) {
        let lane = &self.stream.lane;
        let mut open = lane.open.lock();
        let Some(copies) = open.copies.as_mut() else { return };
        let (before, mut own): (Vec<_>, Vec<_>) =
            copies.sealed.iter().cloned().partition(|stored| stored.part.is_some());
        let Some(until) = before.iter().map(|stored| stored.held.range.end).max() else { return };
        for (segment, next) in record.segments.iter().zip(record.segments.iter().skip(1)) {
            let start = segment.start.max(record.trim);
            let is_read = own.iter().any(|stored| stored.held.range.contains(start));
            if start < until.min(next.start) && !is_read {
                let log = lane.shared.engines.log(segment.home, segment.log, lane.id);
                own.push(StoredCopy::new(segment.home, start, next.start, log));
            }
        }
        copies.sealed =
            earlier_copies(&lane.shared, self.stream.id(), record).into_iter().chain(own).collect();
    }

    /// Pauses appends, waits for the appends in flight, and makes the lifecycle state `next`
    /// durable before any append is refused because of that state (invariant REFUSE-DURABLE).
    fn move_to(&self, next: Lifecycle) -> Result<(), StreamError> {
        let lane = &self.stream.lane;
        let paused = Pause::of(lane)?;
        match lane.await_in_flight() {
            // A broken WAL must not prevent the deletion of a stream.
            Err(_) if next == Lifecycle::Deleting => {}
            settled => settled?,
        }
        if next == Lifecycle::Sealed {
            self.stream.flush()?;
        }
        let head = self.stream.head();
        self.update(|record| {
            record.lifecycle = next;
            record.checkpoint = head;
        })?;
        lane.apply(|state| state.moved_to(next));
        drop(paused);
        lane.changes.raise();
        Ok(())
    }

    /// Deletes the stream. Durable when it returns; the space is reclaimed later.
    ///
    /// # Errors
    /// Metadata failed; the stream is as it was, call again.
    pub(crate) fn delete(&self) -> Result<(), StreamError> {
        self.move_to(Lifecycle::Deleting)?;
        self.discard();
        Ok(())
    }

    /// Waits for the appends in flight of an ended stream, then returns `record` marked as deleted.
    pub(crate) fn deleted(&self, record: StreamRecord) -> StreamRecord {
        // A broken WAL must not prevent the deletion of a stream.
        let _ = self.stream.lane.await_in_flight();
        StreamRecord { lifecycle: Lifecycle::Deleting, checkpoint: self.stream.head(), ..record }
    }

    /// Discards the stream's logs in all engines. Its record must already say that it is deleted.
    pub(crate) fn discard(&self) {
        let open = self.stream.lane.open.lock();
        open.log.discard();
        open.copies.iter().flat_map(|copies| copies.all()).for_each(|stored| stored.log.discard());
    }
}

/// While this guard exists, appends to the lane are refused as paused.
pub(super) struct Pause<'a>(&'a Lane);

impl Pause<'_> {
    pub(super) fn of(lane: &Lane) -> Result<Pause<'_>, StreamError> {
        let state = &mut lane.open.lock().state;
        if state.lifecycle == Lifecycle::Deleting {
            return Err(StreamError::NotFound { stream: lane.id });
        }
        state.pause(true);
        Ok(Pause(lane))
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.open.lock().state.pause(false);
    }
}
