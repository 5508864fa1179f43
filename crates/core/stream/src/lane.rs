//! A lane is the I/O and locking around one stream's [`StreamState`], which makes all decisions.
//! The lane consults the state and passes the entry to the WAL under one lock, so the WAL's order
//! is the stream's order. It also wakes the tasks that wait for the head. A process locks its
//! directory and a stream has one lane, so only one place advances the head (invariant
//! ONE-AUTHORITY).

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_types::sync::Mutex;
use thetis_types::{
    AttemptId, Durability, Entry, Head, Offset, Profile, StreamId, invariant, planted,
};
use thetis_wal::{Append as WalAppend, EntrySummary, FlushError, Log, Position, Priority};

use crate::error::{AppendError, Refusal, StreamError};
use crate::follower::Changes;
use crate::invariants;
use crate::record::Lifecycle;
use crate::signal::Listener;
use crate::state::{Presence, Refused, Session, StreamState};
use crate::store::Shared;

mod acts;
mod age;
mod appending;
mod backoff;
mod backup;
mod bill;
mod calls;
mod copy;
mod drain;
mod explain;
mod hidden;
mod leaving;
mod locate;
mod read;
mod recent;
mod rewrite;
mod roll;
mod status;
mod stored_copies;
mod trims;
mod usage;

pub use appending::Appending;
pub use backoff::AppendBackoff;
use calls::Calls;
pub(crate) use drain::earlier_copies;
pub use explain::Explained;
pub(crate) use hidden::add_hidden;
pub use leaving::{Departure, Hold, MOVE_WAIT_MAX};
pub use read::{Fate, Read};
pub use rewrite::Rewriting;
pub(crate) use stored_copies::{StoredCopies, StoredCopy, Unfinished};
pub use usage::{Extent, Traffic};

/// How long an append waits for another operation on its stream, such as a change of profile,
/// before it is refused with a retryable error. Long enough for a few metadata writes.
pub const PAUSE_WAIT_MAX: Duration = Duration::from_millis(100);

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

/// A stream. Clones are the same stream.
#[derive(Clone)]
pub struct Stream {
    lane: Arc<Lane>,
    /// How often the lane's handles had been [revoked](crate::Store::revoke) when this one was given out.
    revocations: u32,
    /// See [`Stream::with_hidden`].
    sees_hidden: bool,
}

/// What a lane's lock guards.
pub(crate) struct Open {
    pub(crate) state: StreamState,
    /// The log of the open segment. The positions in `state` refer to this log.
    pub(crate) log: Arc<dyn Log>,
    /// The stream's logs other than `log`. Boxed, because most streams have none.
    pub(crate) copies: Option<Box<StoredCopies>>,
}

/// A position to wait for, together with its log. Positions of different logs cannot be compared.
#[derive(Clone)]
struct Mark {
    log: Arc<dyn Log>,
    at: Position,
    level: Durability,
}

impl Mark {
    fn wait(&self) -> Result<(), FlushError> {
        self.log.wait(self.at, self.level)
    }
}

pub(crate) struct Lane {
    /// See [`Stream::id`].
    stream: StreamId,
    /// See [`Stream::part`].
    id: StreamId,
    shared: Arc<Shared>,
    open: Mutex<Open>,
    /// `state.head.end`, for readers that only want to know whether to wait.
    committed: AtomicU64,
    status: status::Status,
    durability: AtomicU8,
    profile: AtomicU8,
    /// Notified when the head advances or the lifecycle changes. It is an `Arc` so that the
    /// notifier can drop the lane first.
    changes: Arc<Changes>,
    /// Serialises the operations that write the stream's metadata record, such as trim and seal.
    acts: Mutex<()>,
    /// Tracks appends that wait for a callback. Created on first use, since most streams are idle.
    calls: OnceLock<Arc<Calls>>,
    /// How many [`Hold`]s there are.
    holds: AtomicU32,
    /// A write of the stream's metadata record had an unknown outcome, and may still happen.
    is_unsure: AtomicBool,
    bytes_read: AtomicU64,
    traffic: usage::Counters,
    /// See [`Stream::rewrites`].
    rewrites: AtomicU64,
    /// The cached result of [`Stream::oldest`], with the trim offset and the rewrite count for
    /// which it is valid.
    oldest: Mutex<Option<((Offset, u64), EntrySummary)>>,
    /// The offset up to which [`Stream::aged_until`] has searched for future timestamps.
    timestamps_checked: AtomicU64,
}

impl Lane {
    pub(crate) fn start(
        stream: StreamId,
        id: StreamId,
        shared: Arc<Shared>,
        open: Open,
        durability: Durability,
        profile: Profile,
    ) -> Stream {
        let lane = Lane {
            stream,
            id,
            shared,
            committed: AtomicU64::new(open.state.head.end.0),
            status: status::Status::of(&open.state),
            open: Mutex::new(open),
            durability: AtomicU8::new(durability as u8),
            profile: AtomicU8::new(profile as u8),
            changes: Arc::default(),
            acts: Mutex::new(()),
            calls: OnceLock::new(),
            holds: AtomicU32::new(0),
            is_unsure: AtomicBool::new(false),
            bytes_read: AtomicU64::new(0),
            traffic: usage::Counters::default(),
            rewrites: AtomicU64::new(0),
            oldest: Mutex::default(),
            timestamps_checked: AtomicU64::new(0),
        };
        lane.begin_copying();
        Stream { lane: Arc::new(lane), revocations: 0, sees_hidden: false }
    }

    fn profile(&self) -> Profile {
        let ordinal = self.profile.load(Ordering::Relaxed);
        Profile::from_ordinal(ordinal).expect("stored from a profile")
    }

    /// Refuses an entry before the WAL gets it, if the store has stopped or the head must not advance from `last` to `next`.
    #[inline]
    fn check_step(&self, last: &Head, next: &Head) -> Result<(), Refusal> {
        let follows = next.version == last.version.next() && invariants::one_head(last, next);
        let follows = invariant!("ONE-HEAD", follows, "{next:?} follows {last:?} in {}", self.id);
        if self.shared.check(follows).is_err() || self.shared.is_broken() {
            return Err(Refusal::Broken);
        }
        Ok(())
    }

    /// Advances the head, given that everything up to `at` is safe at `level`. Returns whether the
    /// head moved; if so, the caller must wake the waiters.
    #[inline]
    fn advance(&self, open: &mut Open, at: Position, level: Durability) -> bool {
        let Open { state, copies, .. } = open;
        let before = state.head;
        let advances = state.safe(at, level);
        if advances {
            self.committed.store(state.head.end.0, Ordering::Release);
            self.shared.remove_in_flight(state.head.bytes - before.bytes);
            self.traffic.committed(before, state.head);
            if let Some(copies) = copies {
                self.copy_later(copies, before, state.head);
            }
        }
        advances
    }

    /// Applies the WAL's result for `mark`: advances the head and wakes the waiters, or stops the
    /// stream on an error.
    fn settle(&self, mark: &Mark, result: Result<&(), &FlushError>) {
        let (_, advances) = self.settle_quietly(mark, result);
        if advances {
            self.changes.raise();
        }
    }

    /// [`Lane::settle`] without waking the waiters. Returns the head, and whether they must be woken.
    fn settle_quietly(&self, mark: &Mark, result: Result<&(), &FlushError>) -> (Head, bool) {
        let mut open = self.open.lock();
        let is_open = Arc::ptr_eq(&open.log, &mark.log);
        let mut advances = false;
        match result {
            // The mark belongs to a sealed segment. Its appends ended before it was sealed, and its
            // positions are meaningless in the current log.
            _ if !is_open => {}
            Ok(&()) => advances = self.advance(&mut open, mark.at, mark.level),
            Err(error) => {
                if !open.state.is_broken() {
                    self.shared.outcomes.lose(open.state.in_flight().count());
                    open.state.wal_failed();
                    tracing::error!(stream = %self.id, %error, "the stream stops: its WAL failed");
                }
            }
        }
        (open.state.head, advances)
    }
}

impl Stream {
    /// The stream's id, which does not change when the stream moves.
    #[must_use]
    #[expect(clippy::misnamed_getters, reason = "the lane is that of one part")]
    pub fn id(&self) -> StreamId {
        self.lane.stream
    }

    /// The id of the stream's part in this shard, by which the store looks it up. It equals the
    /// stream's id until the stream moves.
    #[must_use]
    pub fn part(&self) -> StreamId {
        self.lane.id
    }

    /// The committed head.
    #[must_use]
    pub fn head(&self) -> Head {
        self.lane.open.lock().state.head
    }

    /// First offset not committed.
    #[must_use]
    pub fn committed_end(&self) -> Offset {
        Offset(self.lane.committed.load(Ordering::Acquire))
    }

    /// The trusted time for expiry by age; see [`crate::Store::believed_ms`].
    #[must_use]
    pub fn believed_ms(&self) -> i64 {
        self.lane.shared.believed_ms()
    }

    /// What an acknowledged record survives.
    #[must_use]
    pub fn durability(&self) -> Durability {
        let ordinal = self.lane.durability.load(Ordering::Relaxed);
        Durability::ALL[usize::from(ordinal)]
    }

    /// Where the stream's records are stored and when appends are acknowledged.
    #[must_use]
    pub fn profile(&self) -> Profile {
        self.lane.profile()
    }

    /// Creates an id for an append, so that [`Stream::recover_append`] can find its outcome later,
    /// even after a crash.
    #[must_use]
    pub fn attempt(&self) -> AttemptId {
        let nonce = self.lane.shared.entropy.next_u64() | 1;
        AttemptId { since: self.committed_end(), nonce }
    }

    /// Appends an entry. On return the entry has its offsets, but the caller must wait for the
    /// [`Appending`] to know that it is committed. Appends to one stream commit in the order of
    /// these calls. Blocks only if the WAL throttles appends or must open a new file, a refusal
    /// must wait (REFUSE-DURABLE), or another operation has paused the stream ([`PAUSE_WAIT_MAX`]).
    ///
    /// # Errors
    /// Refused by the stream or by the WAL: certainly not committed.
    pub fn append(&self, append: &Append) -> Result<Appending, AppendError> {
        let appending = self.append_uncounted(append);
        appending.inspect_err(|error| self.lane.shared.outcomes.refuse(error.kind()))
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

    fn append_uncounted(&self, append: &Append) -> Result<Appending, AppendError> {
        let lane = &self.lane;
        // Throttle before taking the lock, so that a slow engine does not block readers.
        let pace = lane.shared.engines.keep_pace(self.profile().home(), self.durability());
        pace.map_err(|source| AppendError::Wal { stream: lane.id, source })?;
        let placed = self.place(append, None);
        let placed = match placed {
            Err(AppendError::Refused { why: Refusal::Paused, .. }) if self.pause_ends() => {
                self.place(append, None)
            }
            placed => placed,
        };
        Ok(placed?.expect("it has waited for its place"))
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
        let placement = match state.place(&append.entry, append.expected, append.session, now) {
            Ok(placement) => placement,
            Err(Refused { why, after }) => {
                if let Some(backoff) = backoff {
                    backoff.has_met_move |= state.presence != Presence::Here;
                    return backoff.refused(why, after.map(|_| state.accepted.end)).map_err(refuse);
                }
                let after = after.map(|(at, level)| Mark { log: log.clone(), at, level });
                drop(guard);
                return Err(refuse(self.refused(why, after)));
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
        let level = state.placed(placement, at, asked);
        if !log.reached(at, level) {
            let mark = Mark { log: log.clone(), at, level };
            drop(guard);
            return Ok(Some(Appending::placed(lane.clone(), placement, mark, asked)));
        }
        // The entry is already safe, so commit it while we still hold the lock.
        let advances = lane.advance(&mut guard, at, level);
        drop(guard);
        if advances {
            lane.changes.raise();
        }
        Ok(Some(Appending::safe(lane.clone(), placement, level, asked)))
    }

    /// Delays a refusal until the state that it reports is safe (invariant REFUSE-DURABLE).
    #[cold]
    fn refused(&self, why: Refusal, after: Option<Mark>) -> Refusal {
        if let Some(mark) = after.filter(|_| !planted("a refusal does not wait")) {
            // If the flush fails, the reported state may be lost. The stream is then broken, and
            // that refusal needs no wait.
            let safe = mark.wait();
            // Advance the head first: a caller that learns an end offset may read up to it.
            self.lane.settle(&mark, safe.as_ref());
            if safe.is_err() {
                return Refusal::Broken;
            }
        }
        why
    }

    /// Waits briefly for the operation that paused the stream. Returns whether to try again.
    fn pause_ends(&self) -> bool {
        self.find_open_segment();
        self.await_move() || self.lane.acts.try_lock_for(PAUSE_WAIT_MAX).is_some()
    }

    /// Whether both handles refer to the same opening of a stream. In a cluster, a stream is
    /// reopened after each move.
    #[must_use]
    pub fn is_same(&self, other: &Stream) -> bool {
        Arc::ptr_eq(&self.lane, &other.lane) && self.revocations == other.revocations
    }

    /// A listener that fires when the stream changes after this call: more is committed, or the
    /// stream is trimmed, sealed, deleted or moved. Create the listener, check
    /// [`Stream::committed_end`], then await the listener. Cancel safe.
    pub fn listen(&self) -> Listener {
        self.lane.changes.listen()
    }

    /// Waits until a record at or above `offset` is committed, the stream stops accepting appends,
    /// or the store closes ([`crate::Store::close`]). Returns the committed end. Cancel safe.
    pub async fn wait_committed(&self, offset: Offset) -> Offset {
        self.wait_for(|| self.settled_beyond(offset)).await
    }

    /// [`Stream::wait_committed`] for readers: the record must be [visible](Stream::visible_end). Returns the visible end.
    pub async fn wait_beyond(&self, offset: Offset) -> Offset {
        self.wait_for(|| self.visible_beyond(offset)).await
    }

    /// The first result of `check`, which is called after each change of the stream.
    async fn wait_for<T>(&self, check: impl Fn() -> Option<T>) -> T {
        loop {
            let listener = self.listen();
            match check() {
                Some(found) => return found,
                None => listener.await,
            }
        }
    }

    /// [`Stream::wait_beyond`] for threads, with an optional limit on the wait.
    #[must_use]
    pub fn block_beyond(&self, offset: Offset, timeout: Option<Duration>) -> Offset {
        let deadline =
            timeout.map(|timeout| self.lane.shared.clock.monotonic().saturating_add(timeout));
        loop {
            let listener = self.listen();
            if let Some(end) = self.visible_beyond(offset) {
                return end;
            }
            let Some(deadline) = deadline else {
                appending::block_on(listener, None);
                continue;
            };
            let left = deadline.saturating_sub(self.lane.shared.clock.monotonic());
            if left.is_zero() || !appending::block_on(listener, Some(left)) {
                return self.visible_end();
            }
        }
    }

    pub(crate) fn changes(&self) -> &Arc<Changes> {
        &self.lane.changes
    }

    /// Wakes the stream's listeners.
    pub(crate) fn tell(&self) {
        self.lane.changes.raise();
    }

    fn visible_beyond(&self, offset: Offset) -> Option<Offset> {
        let (committed, visible) = (self.settled_beyond(offset)?, self.visible_end());
        let is_final = || visible >= committed || self.has_left() || self.lane.shared.is_ended();
        (visible > offset || is_final()).then_some(visible)
    }

    fn settled_beyond(&self, offset: Offset) -> Option<Offset> {
        let state = &self.lane.open.lock().state;
        let ended = state.lifecycle != Lifecycle::Active
            || self.is_revoked()
            || state.presence == Presence::Gone
            || self.lane.shared.is_ended();
        let done = state.head.end > offset || ended;
        done.then_some(state.head.end)
    }

    /// Waits until all appends that were passed to the WAL before this call have finished.
    fn drain(&self) -> Result<(), StreamError> {
        let lane = &self.lane;
        let mark = {
            let open = lane.open.lock();
            if open.state.is_broken() {
                return Err(StreamError::Refused { stream: lane.id, why: Refusal::Broken });
            }
            let last = open.state.last_in_flight();
            last.map(|(at, level)| Mark { log: open.log.clone(), at, level })
        };
        let Some(mark) = mark else { return Ok(()) };
        let result = mark.wait();
        lane.settle(&mark, result.as_ref());
        result.map_err(|source| StreamError::Flush { stream: lane.id, source })
    }
}
