//! Operations that change a stream's record in metadata: trim, seal, delete, durability and
//! sessions. A change of profile is in `super::roll`. They run one at a time for each stream, and
//! each is durable before its effect is reported.

use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_meta::MetaError;
use thetis_types::sync::MutexGuard;
use thetis_types::{Durability, Head, Offset, invariant, planted};

use super::{Lane, Stream};
use crate::error::{Refusal, StreamError};
use crate::record::{Hidden, Lifecycle, StreamRecord};
use crate::state::{Held, Session};

impl Stream {
    /// Permanently trims all offsets below `before` and returns the trim offset. Durable when it
    /// returns, and idempotent.
    ///
    /// # Errors
    /// `before` is past the committed end, or metadata failed. After a lost response, call again.
    pub fn trim(&self, before: Offset) -> Result<Offset, StreamError> {
        self.trim_until(before, None)
    }

    /// [`Stream::trim`]. With a time, the records are only hidden, and can be [restored](Stream::restore) until then.
    ///
    /// # Errors
    /// As [`Stream::trim`].
    pub fn trim_until(&self, before: Offset, until_ms: Option<i64>) -> Result<Offset, StreamError> {
        let lane = &self.lane;
        let _act = lane.acts.lock();
        let (trim, head) = {
            let state = &lane.open.lock().state;
            (self.trim_offset(), state.head)
        };
        if self.is_revoked() {
            return Err(StreamError::NotFound { stream: lane.id });
        }
        if before > head.end {
            return Err(StreamError::TrimPastEnd { stream: lane.id, at: before, end: head.end });
        }
        if before <= trim {
            return Ok(trim);
        }
        if until_ms.is_some() && self.durability() < Durability::Disk {
            self.flush()?;
        }
        let record = self.update(|record| self.note_trim(record, before, until_ms))?;
        self.follow_trim(&record);
        Ok(self.trim_offset())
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
            Some(until_ms) => super::add_hidden(&mut record.hidden, Hidden { before, until_ms }),
            None => record.trim = record.trim.max(before),
        }
        record.hidden.retain(|it| it.before > record.trim);
        let start = record.hidden.last().map_or(record.trim, |it| it.before);
        let head = self.head();
        let end = self.visible_end().max(record.checkpoint.end).min(head.end).max(start);
        record.checkpoint = Head { end, ..head };
    }

    /// Applies a trim to the in-memory state and the logs. Metadata has already recorded the trim.
    pub(super) fn follow_trim(&self, record: &StreamRecord) {
        let trim = record.trim;
        let (log, copies) = {
            let mut open = self.lane.open.lock();
            let (id, end) = (self.lane.id, open.state.head.end);
            let is_within = invariant!(
                "COLLECT-SAFE",
                trim <= end,
                "{id} ends at {end}, before its trim {trim}"
            );
            if self.lane.shared.check(is_within).is_err() {
                return;
            }
            open.state.trimmed(trim);
            open.state.hidden = record.hidden[..].into();
            self.lane.status.publish(&open.state);
            (open.log.clone(), open.copies.as_mut().map(|copies| copies.bury(trim)))
        };
        log.trim(trim);
        let (dead, live) = copies.unwrap_or_default();
        dead.iter().for_each(|stored| stored.log.discard());
        // Do not trim a log past its end: its next entry is copied whole and may start below
        // `trim`.
        live.iter().for_each(|stored| stored.log.trim(trim.min(stored.held.range.end)));
        self.skip_copying(trim);
        self.tell();
    }

    /// Permanently closes the stream for appends and returns its final end. Appends in flight are
    /// first committed and made safe at `disk`, so that the end cannot change. Idempotent.
    ///
    /// # Errors
    /// Metadata or the WAL failed; the stream is as it was, call again.
    pub fn seal(&self) -> Result<Offset, StreamError> {
        let _act = self.lane.acts.lock();
        if self.lifecycle() == Lifecycle::Sealed {
            self.lane.shared.check_not_overtaken(self.part())?;
            return Ok(self.head().end);
        }
        self.move_to(Lifecycle::Sealed)?;
        self.lane.shared.engines.note(crate::Note::Sealed(self.part()));
        Ok(self.head().end)
    }

    /// Deletes the stream. Durable when it returns; the space is reclaimed later.
    ///
    /// # Errors
    /// Metadata failed; the stream is as it was, call again.
    pub(crate) fn delete(&self) -> Result<(), StreamError> {
        let _act = self.lane.acts.lock();
        self.move_to(Lifecycle::Deleting)?;
        self.discard();
        Ok(())
    }

    /// Ends the stream: it refuses appends from now on, and waiting readers are woken. Writes nothing, because the
    /// caller has already made the deletion durable (invariant REFUSE-DURABLE).
    pub(crate) fn end(&self) {
        self.lane.apply(|state| state.moved_to(Lifecycle::Deleting));
        self.tell();
    }

    /// Locks out other operations on the stream. `None` if a running operation does not finish
    /// within `wait`.
    pub(crate) fn begin_act(&self, wait: Duration) -> Option<MutexGuard<'_, ()>> {
        self.lane.acts.try_lock_for(wait)
    }

    /// Waits for the appends in flight of an ended stream, then returns `record` marked as deleted.
    pub(crate) fn deleted(&self, record: StreamRecord) -> StreamRecord {
        // A broken WAL must not prevent the deletion of a stream.
        let _ = self.drain();
        StreamRecord { lifecycle: Lifecycle::Deleting, checkpoint: self.head(), ..record }
    }

    /// Discards the stream's logs in all engines. Its record must already say that it is deleted.
    pub(crate) fn discard(&self) {
        let open = self.lane.open.lock();
        open.log.discard();
        open.copies.iter().flat_map(|copies| copies.all()).for_each(|stored| stored.log.discard());
    }

    /// Pauses appends, waits for the appends in flight, and makes the lifecycle state `next`
    /// durable before any append is refused because of that state (invariant REFUSE-DURABLE).
    fn move_to(&self, next: Lifecycle) -> Result<(), StreamError> {
        let lane = &self.lane;
        let paused = Pause::of(lane)?;
        match self.drain() {
            // A broken WAL must not prevent the deletion of a stream.
            Err(_) if next == Lifecycle::Deleting => {}
            settled => settled?,
        }
        if next == Lifecycle::Sealed {
            self.flush()?;
        }
        let head = self.head();
        self.update(|record| {
            record.lifecycle = next;
            record.checkpoint = head;
        })?;
        lane.apply(|state| state.moved_to(next));
        drop(paused);
        lane.changes.raise();
        Ok(())
    }

    /// Sets the durability of future appends. `None` selects the store's default.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn set_durability(&self, durability: Option<Durability>) -> Result<(), StreamError> {
        let _act = self.lane.acts.lock();
        self.update(|record| record.durability = durability)?;
        let level = durability.unwrap_or(self.lane.shared.limits.durability);
        self.lane.durability.store(level as u8, Ordering::Relaxed);
        Ok(())
    }

    /// Acquires the exclusive right to append. It expires after `lease` unless renewed. Any
    /// existing session is taken over, and its holder can no longer append (invariant FENCE).
    ///
    /// # Errors
    /// The stream takes no appends, or metadata or the WAL failed; call again.
    pub fn acquire(&self, lease: Duration) -> Result<Session, StreamError> {
        let lane = &self.lane;
        let _act = lane.acts.lock();
        match self.lifecycle() {
            Lifecycle::Active => {}
            Lifecycle::Sealed => {
                let why = Refusal::Sealed { end: self.head().end };
                return Err(StreamError::Refused { stream: lane.id, why });
            }
            Lifecycle::Deleting => return Err(StreamError::NotFound { stream: lane.id }),
        }
        let paused = Pause::of(lane)?;
        self.drain()?;
        // If metadata was restored from a backup, the WAL or the checkpoint may have a higher epoch
        // than metadata. The new session's epoch must be above that one too (invariant FENCE).
        let least = lane.shared.takeovers_beyond(self.epoch());
        let record = self.update(|record| {
            record.takeovers = record.takeovers.saturating_add(1).max(least);
        })?;
        let session = Session {
            epoch: lane.shared.epoch(record.takeovers),
            token: lane.shared.entropy.next_u64(),
        };
        let (stream, old, new) = (lane.id, self.epoch(), session.epoch);
        let rises = invariant!("FENCE", new >= old, "{stream} would go back from {old} to {new}");
        let stopped = |_| StreamError::Refused { stream, why: Refusal::Broken };
        lane.shared.check(rises).map_err(stopped)?;
        let lapses_at = lane.shared.clock.monotonic().saturating_add(lease);
        lane.apply(|state| state.taken_over(session.epoch, Some(Held { session, lapses_at })));
        drop(paused);
        Ok(session)
    }

    /// Extends `session` until `lease` from now.
    ///
    /// # Errors
    /// The session was taken over, was released or has expired.
    pub fn renew(&self, session: Session, lease: Duration) -> Result<(), StreamError> {
        let now = self.lane.shared.clock.monotonic();
        self.with_session(session, |held| held.lapses_at = now.saturating_add(lease))
    }

    /// Releases `session`, so that any caller may append again.
    ///
    /// # Errors
    /// The session was taken over, was released or has expired.
    pub fn release(&self, session: Session) -> Result<(), StreamError> {
        self.with_session(session, |held| held.lapses_at = Duration::ZERO)
    }

    fn with_session(&self, session: Session, act: impl Fn(&mut Held)) -> Result<(), StreamError> {
        let now = self.lane.shared.clock.monotonic();
        let state = &mut self.lane.open.lock().state;
        let current = state.epoch;
        match &mut state.held {
            Some(held) if held.session == session && now < held.lapses_at => {
                act(held);
                Ok(())
            }
            _ => {
                let why = Refusal::Fenced { epoch: session.epoch, current };
                Err(StreamError::Refused { stream: self.lane.id, why })
            }
        }
    }

    pub(super) fn update(
        &self,
        change: impl Fn(&mut StreamRecord),
    ) -> Result<StreamRecord, StreamError> {
        if !planted("move: the record of a closed stream changes") {
            self.check_present()?;
        }
        self.lane.shared.update_record(self.lane.id, change).inspect_err(|error| {
            if let StreamError::Meta { source, .. } = error {
                self.doubt(source);
            }
        })
    }

    /// Handles a failed write of the stream's metadata record. If the write may still take effect,
    /// marks the stream for [`Stream::settle`].
    pub(super) fn doubt(&self, error: &MetaError) {
        if matches!(error, MetaError::Unknown { .. }) {
            self.lane.is_unsure.store(true, Ordering::Release);
        }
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
