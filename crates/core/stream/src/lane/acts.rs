//! Acts on a stream that go through its record in metadata: trim, seal, delete, durability, and
//! sessions; a change of profile is in `super::roll`. One at a time for each stream; each is durable before anyone is told of it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_meta::MetaError;
use thetis_types::sync::MutexGuard;
use thetis_types::{Durability, Offset, planted};

use super::{Lane, Stream};
use crate::error::{Refusal, StreamError};
use crate::record::{Lifecycle, StreamRecord};
use crate::state::{Held, Session};

impl Stream {
    /// Everything below `before` may no longer be read, for ever. Durable when it returns;
    /// idempotent; never moves back. Returns the trim offset.
    ///
    /// # Errors
    /// Past the committed end, or metadata failed; after a lost answer, simply call again.
    pub fn trim(&self, before: Offset) -> Result<Offset, StreamError> {
        let lane = &self.lane;
        let _act = lane.acts.lock();
        let (trim, head) = {
            let state = &lane.open.lock().state;
            (state.trim_for_clients(), state.head)
        };
        if before > head.end {
            return Err(StreamError::TrimPastEnd { stream: lane.id, at: before, end: head.end });
        }
        if before <= trim {
            return Ok(trim);
        }
        let record = self.update(|record| {
            record.trim = record.trim.max(before);
            record.checkpoint = head;
        })?;
        self.follow_trim(record.trim);
        Ok(record.trim)
    }

    /// Metadata says that everything below `trim` is trimmed.
    pub(super) fn follow_trim(&self, trim: Offset) {
        let (log, forms) = {
            let mut open = self.lane.open.lock();
            open.state.trimmed(trim);
            (open.log.clone(), open.forms.as_mut().map(|forms| forms.bury(trim)))
        };
        log.trim(trim);
        let (dead, live) = forms.unwrap_or_default();
        dead.iter().for_each(|form| form.log.discard());
        // Not beyond its end: what goes on there begins with a whole entry, perhaps below the trim.
        live.iter().for_each(|form| form.log.trim(trim.min(form.held.range.end)));
        self.skip_copying(trim);
        self.tell();
    }

    /// The stream takes no more, for ever; what is in flight commits first, and is made safe at `disk`, so
    /// that the final end stays what it is. Returns that end. Idempotent.
    ///
    /// # Errors
    /// Metadata or the WAL failed; the stream is as it was, call again.
    pub fn seal(&self) -> Result<Offset, StreamError> {
        let _act = self.lane.acts.lock();
        if self.lifecycle() == Lifecycle::Sealed {
            return Ok(self.head().end);
        }
        self.move_to(Lifecycle::Sealed)?;
        Ok(self.head().end)
    }

    /// Deletes the stream: durable when it returns; its bytes are given back later.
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
        self.lane.open.lock().state.moved_to(Lifecycle::Deleting);
        self.tell();
    }

    /// Keeps other acts on the stream away; `None` when one does not end within `wait`.
    pub(crate) fn begin_act(&self, wait: Duration) -> Option<MutexGuard<'_, ()>> {
        self.lane.acts.try_lock_for(wait)
    }

    /// `record` of a stream that has ended, once nothing is in flight.
    pub(crate) fn deleted(&self, record: StreamRecord) -> StreamRecord {
        // A broken WAL must not keep a stream from being deleted.
        let _ = self.drain();
        StreamRecord { lifecycle: Lifecycle::Deleting, checkpoint: self.head(), ..record }
    }

    /// The engines give back what they hold of the stream: its record says that it is deleted.
    pub(crate) fn discard(&self) {
        let open = self.lane.open.lock();
        open.log.discard();
        open.forms.iter().flat_map(|forms| forms.all()).for_each(|form| form.log.discard());
    }

    /// Pauses appends, lets what is in flight settle, and makes `next` durable before anyone is
    /// refused on account of it (invariant REFUSE-DURABLE).
    fn move_to(&self, next: Lifecycle) -> Result<(), StreamError> {
        let lane = &self.lane;
        let paused = Pause::of(lane)?;
        match self.drain() {
            // A broken WAL must not keep a stream from being deleted.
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
        lane.open.lock().state.moved_to(next);
        drop(paused);
        lane.moved.raise();
        Ok(())
    }

    /// From now on an acknowledged record survives what `durability` says; `None` takes the
    /// store's default.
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

    /// Takes the exclusive right to append, for `lease` unless renewed. A session held by someone
    /// else is taken over: its holder appends nothing more (invariant FENCE).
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
        // The WAL or the checkpoint may know a higher epoch than metadata counts, when metadata was
        // restored from an older copy; a new session must be above that, too (invariant FENCE).
        let least = lane.shared.takeovers_beyond(self.epoch());
        let record = self.update(|record| {
            record.takeovers = record.takeovers.saturating_add(1).max(least);
        })?;
        let session = Session {
            epoch: lane.shared.epoch(record.takeovers),
            token: lane.shared.entropy.next_u64(),
        };
        let lapses_at = lane.shared.clock.monotonic().saturating_add(lease);
        lane.open.lock().state.taken_over(session.epoch, Some(Held { session, lapses_at }));
        drop(paused);
        Ok(session)
    }

    /// Holds `session` for `lease` from now.
    ///
    /// # Errors
    /// It was taken over, released or has lapsed.
    pub fn renew(&self, session: Session, lease: Duration) -> Result<(), StreamError> {
        let now = self.lane.shared.clock.monotonic();
        self.with_session(session, |held| held.lapses_at = now.saturating_add(lease))
    }

    /// Lets go of `session`: anyone may append again.
    ///
    /// # Errors
    /// It was taken over, released or has lapsed.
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

    /// A write of the record has failed. If it may still happen, [`Stream::settle`] has work to do.
    pub(super) fn doubt(&self, error: &MetaError) {
        if matches!(error, MetaError::Unknown { .. }) {
            self.lane.is_unsure.store(true, Ordering::Release);
        }
    }
}

/// While it lives, appends to the lane are told to come back.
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
