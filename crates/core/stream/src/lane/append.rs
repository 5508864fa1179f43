//! Appending to a stream: admission, assigning offsets, and passing the entry to the WAL. `appending` waits for the commit.

use std::time::Duration;

use thetis_types::{AttemptId, Entry, Offset, planted};
use thetis_wal::{Append as WalAppend, Priority};

use super::calls::FlushTarget;
use super::{AppendBackoff, Appending, Lane, Open, PAUSE_WAIT_MAX, Stream};
use crate::error::{AppendError, Refusal};
use crate::state::{Presence, Refused, Session};

/// One append.
#[derive(Clone, Debug)]
pub struct Append {
    /// What to append: committed whole or not at all.
    pub entry: Entry,
    /// Append only if the stream ends here: the public compare-and-set.
    pub expected: Option<Offset>,
    /// The session of the caller; needed while any session holds the stream.
    pub session: Option<Session>,
    /// Names the attempt; see [`Stream::attempt`].
    pub attempt: AttemptId,
    /// How much of a full disk's reserve the append may use.
    pub priority: Priority,
}

impl Append {
    /// An append of `entry` at the current end, without a session or an attempt id.
    #[must_use]
    pub fn of(entry: Entry) -> Append {
        Append {
            entry,
            expected: None,
            session: None,
            attempt: AttemptId::NONE,
            priority: Priority::Records,
        }
    }

    /// [`Append::of`] for a small entry that consumers need even while the disk is full.
    #[must_use]
    pub fn bookkeeping(entry: Entry) -> Append {
        Append { priority: Priority::Bookkeeping, ..Append::of(entry) }
    }
}

impl Append {
    /// [`Stream::append`] for a thread that shares `stream` with async tasks. While it waits for room, it does not hold the
    /// stream's lock, so another append may overtake it.
    ///
    /// # Errors
    /// As [`Stream::append`].
    #[inline]
    pub fn place_beside_tasks(&self, stream: &Stream) -> Result<Appending, AppendError> {
        let place = || loop {
            if let Some(placed) =
                stream.append_uncounted(self, Some(&mut AppendBackoff::of_thread()))?
            {
                return Ok(placed);
            }
            let log = stream.lane.open.lock().log.clone();
            let room = log.await_room(self.entry.payload.len() as u64);
            room.map_err(|source| AppendError::Wal { stream: stream.lane.id, source })?;
        };
        place().inspect_err(|error| stream.note_refusal(error))
    }
}

impl Stream {
    /// Appends an entry. On return the entry has its offsets, but the caller must wait for the
    /// [`Appending`] to know that it is committed. Appends to one stream commit in the order of
    /// these calls. Blocks only if the WAL throttles appends or must open a new file, a refusal
    /// must wait (REFUSE-DURABLE), or another operation has paused the stream ([`PAUSE_WAIT_MAX`]).
    ///
    /// # Errors
    /// Refused by the stream or by the WAL: certainly not committed.
    pub fn append(&self, append: &Append) -> Result<Appending, AppendError> {
        let placed = self.append_uncounted(append, None);
        Ok(placed
            .inspect_err(|error| self.note_refusal(error))?
            .expect("it has waited for its place"))
    }

    /// Checks that the stream's disks have room for records.
    ///
    /// # Errors
    /// The error that an append would get from a full disk.
    pub fn check_space(&self) -> Result<(), AppendError> {
        let log = self.lane.open.lock().log.clone();
        let checked = log.check_space(Priority::Records, 0);
        checked.map_err(|source| AppendError::Wal { stream: self.lane.id, source })
    }

    /// Whether so many bytes of records would fit on the stream's disks.
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let log = self.lane.open.lock().log.clone();
        log.check_space(Priority::Records, bytes).is_ok()
    }

    fn append_uncounted(
        &self,
        append: &Append,
        mut backoff: Option<&mut AppendBackoff>,
    ) -> Result<Option<Appending>, AppendError> {
        let lane = &self.lane;
        // Throttle before taking the lock, so that a slow engine does not block readers.
        let pace = lane.shared.engines.keep_pace(self.profile().home(), self.durability());
        pace.map_err(|source| AppendError::Wal { stream: lane.id, source })?;
        match self.place(append, backoff.as_deref_mut()) {
            Err(AppendError::Refused { why: Refusal::Paused, .. }) if self.pause_ends() => {
                self.place(append, backoff)
            }
            placed => placed,
        }
    }

    /// Assigns offsets to an entry and passes it to the WAL. If `backoff` is given, returns `None`
    /// instead of blocking.
    fn place(
        &self,
        append: &Append,
        mut backoff: Option<&mut AppendBackoff>,
    ) -> Result<Option<Appending>, AppendError> {
        let lane = &self.lane;
        let bytes = append.entry.payload.len() as u64;
        let refuse = |why| AppendError::Refused { stream: lane.id, why };
        let mut guard = lane.open.lock();
        if self.is_revoked() {
            return Err(refuse(Refusal::Deleted));
        }
        let Open { state, log, copies } = &mut *guard;
        let now = match append.session.is_some() || state.held.is_some() {
            true => lane.shared.clock.monotonic(),
            false => Duration::ZERO,
        };
        // A repeat is refused like an append that expects the offset of the first.
        let expected = lane.shared.resolved.place_of(lane.id, append.attempt).or(append.expected);
        let placement = match state.place(&append.entry, expected, append.session, now) {
            Ok(placement) => placement,
            Err(Refused { why, after }) => {
                if let Some(backoff) = backoff.filter(|it| !it.is_blocking) {
                    backoff.has_met_move |= state.presence != Presence::Here;
                    return backoff.refused(why, after.map(|_| state.accepted.end)).map_err(refuse);
                }
                let after = after.map(|(at, level)| FlushTarget { log: log.clone(), at, level });
                drop(guard);
                return Err(refuse(self.lane.refused(why, after)));
            }
        };
        lane.check_step(&state.accepted, &placement.head).map_err(refuse)?;
        if let Some(copies) = copies {
            lane.admit(copies, state.head).map_err(refuse)?;
        }
        lane.shared.add_in_flight(bytes).map_err(refuse)?;
        let wal_append = WalAppend {
            epoch: placement.head.epoch,
            version: placement.head.version,
            base_offset: placement.base_offset,
            attempt: append.attempt,
            entry: &append.entry,
        };
        let asked = self.durability();
        let taken = log.check_space(append.priority, bytes).and_then(|()| match &mut backoff {
            None => log.append(&[wal_append]).map(Some),
            Some(backoff) => log.try_append(&[wal_append], asked, &mut backoff.medium),
        });
        let at = match taken {
            Ok(Some(at)) => at,
            not_taken => {
                lane.shared.remove_in_flight(bytes);
                let not_taken = not_taken.map(|_| None);
                return not_taken.map_err(|source| AppendError::Wal { stream: lane.id, source });
            }
        };
        lane.shared.resolved.note_place(lane.id, append.attempt, placement.base_offset);
        let level = state.placed(placement, at, asked);
        if !log.reached(at, level) {
            let target = FlushTarget { log: log.clone(), at, level };
            drop(guard);
            return Ok(Some(Appending::placed(lane.clone(), placement, target, asked)));
        }
        // The entry is already safe, so commit it while we still hold the lock.
        let advances = lane.advance(&mut guard, at, level);
        drop(guard);
        if advances {
            lane.changes.raise();
        }
        Ok(Some(Appending::safe(lane.clone(), placement, level, asked)))
    }

    /// Waits briefly for the operation that paused the stream. Returns whether to try again.
    fn pause_ends(&self) -> bool {
        self.segments().find_open_segment();
        self.lane.await_move() || self.lane.record_lock.try_lock_for(PAUSE_WAIT_MAX).is_some()
    }

    /// [`Stream::append`] for async tasks. Returns `None` if the append would have to wait for the
    /// device, the next file, another operation on the stream, or a delayed refusal (invariant
    /// REFUSE-DURABLE). The caller retries after [`AppendBackoff::pause`]. No lock or offset is reserved
    /// between tries, so appends that must stay in order must be tried one after the other. Start
    /// any earlier `Appending` before retrying.
    ///
    /// # Errors
    /// As [`Stream::append`].
    pub fn try_append(
        &self,
        append: &Append,
        backoff: &mut AppendBackoff,
    ) -> Result<Option<Appending>, AppendError> {
        let refuse = |why| AppendError::Refused { stream: self.lane.id, why };
        let tried = match backoff.refusal.take() {
            Some((why, until)) if self.committed_end() >= until => Err(refuse(why)),
            Some(_) if self.lane.open.lock().state.is_broken() => Err(refuse(Refusal::Broken)),
            Some(waits) => {
                backoff.refusal = Some(waits);
                backoff.wait_longer();
                Ok(None)
            }
            None => {
                let is_first_pause = backoff.paused_since.is_none();
                let tried = self.place(append, Some(backoff));
                if is_first_pause && backoff.paused_since.is_some() {
                    self.segments().find_open_segment_soon();
                }
                tried
            }
        };
        if let Ok(None) = tried {
            let (shared, medium) = (&self.lane.shared, self.profile().home().into());
            shared.waits.note_held_back(medium, backoff.medium.waited(), &*shared.clock);
        }
        tried.inspect_err(|error| self.note_refusal(error))
    }

    /// Counts a refusal. One that is no fault of the client is reported if it lasts.
    #[cold]
    fn note_refusal(&self, error: &AppendError) {
        let shared = &self.lane.shared;
        shared.outcomes.refuse(error.kind());
        let why = match error {
            AppendError::Refused { why: Refusal::Paused | Refusal::Broken, .. } => {
                "it waits for the metadata, or for its recovery"
            }
            _ if planted("health: failed appends are not reported") => return,
            AppendError::Wal { source: thetis_wal::AppendError::Io { detail }, .. } => detail,
            _ => return,
        };
        shared.waits.note_refusal(self.part(), self.committed_end(), why, shared.clock.monotonic());
    }
}

impl Lane {
    /// Delays a refusal until the state that it reports is safe (invariant REFUSE-DURABLE).
    #[cold]
    fn refused(&self, why: Refusal, after: Option<FlushTarget>) -> Refusal {
        if let Some(target) = after.filter(|_| !planted("a refusal does not wait")) {
            // If the flush fails, the reported state may be lost. The stream is then broken, and
            // that refusal needs no wait.
            let safe = target.wait();
            // Advance the head first: a caller that learns an end offset may read up to it.
            self.settle(&target, safe.as_ref());
            if safe.is_err() {
                return Refusal::Broken;
            }
        }
        why
    }
}
