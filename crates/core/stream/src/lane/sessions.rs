//! Sessions: taking, renewing and releasing the exclusive right to append. `crate::state` checks it at each append.

use std::time::Duration;

use thetis_types::invariant;

use super::record_lock::Pause;
use super::{RecordLock, Stream};
use crate::error::{Refusal, StreamError};
use crate::record::Lifecycle;
use crate::state::{Held, Session};

/// The exclusive right to append to a stream.
#[derive(Clone, Copy)]
pub struct Sessions<'a> {
    stream: &'a Stream,
}

impl Stream {
    /// Its exclusive writer.
    #[must_use]
    pub fn sessions(&self) -> Sessions<'_> {
        Sessions { stream: self }
    }
}

impl Sessions<'_> {
    /// Acquires the exclusive right to append. It expires after `lease` unless renewed. Any
    /// existing session is taken over, and its holder can no longer append (invariant FENCE).
    ///
    /// # Errors
    /// The stream takes no appends, or metadata or the WAL failed; call again.
    pub fn acquire(self, lease: Duration) -> Result<Session, StreamError> {
        let lane = &self.stream.lane;
        let lock = RecordLock::of(self.stream);
        match self.stream.lifecycle() {
            Lifecycle::Active => {}
            Lifecycle::Sealed => {
                let why = Refusal::Sealed { end: self.stream.head().end };
                return Err(StreamError::Refused { stream: lane.id, why });
            }
            Lifecycle::Deleting => return Err(StreamError::NotFound { stream: lane.id }),
        }
        let paused = Pause::of(lane)?;
        lane.await_in_flight()?;
        // If metadata was restored from a backup, the WAL or the checkpoint may have a higher epoch
        // than metadata. The new session's epoch must be above that one too (invariant FENCE).
        let least = lane.shared.takeovers_beyond(self.stream.epoch());
        let record = lock.update(|record| {
            record.takeovers = record.takeovers.saturating_add(1).max(least);
        })?;
        let session = Session {
            epoch: lane.shared.epoch(record.takeovers),
            token: lane.shared.entropy.next_u64(),
        };
        let (stream, old, new) = (lane.id, self.stream.epoch(), session.epoch);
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
    pub fn renew(self, session: Session, lease: Duration) -> Result<(), StreamError> {
        let now = self.stream.lane.shared.clock.monotonic();
        self.with_session(session, |held| held.lapses_at = now.saturating_add(lease))
    }

    /// Releases `session`, so that any caller may append again.
    ///
    /// # Errors
    /// The session was taken over, was released or has expired.
    pub fn release(self, session: Session) -> Result<(), StreamError> {
        self.with_session(session, |held| held.lapses_at = Duration::ZERO)
    }

    /// Whether a session keeps other writers out now.
    #[must_use]
    pub fn is_held(self) -> bool {
        let now = self.stream.lane.shared.clock.monotonic();
        self.stream.lane.open.lock().state.held.as_ref().is_some_and(|it| now < it.lapses_at)
    }

    fn with_session(self, session: Session, act: impl Fn(&mut Held)) -> Result<(), StreamError> {
        let now = self.stream.lane.shared.clock.monotonic();
        let state = &mut self.stream.lane.open.lock().state;
        let current = state.epoch;
        match &mut state.held {
            Some(held) if held.session == session && now < held.lapses_at => {
                act(held);
                Ok(())
            }
            _ => {
                let why = Refusal::Fenced { epoch: session.epoch, current };
                Err(StreamError::Refused { stream: self.stream.lane.id, why })
            }
        }
    }
}
