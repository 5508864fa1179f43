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
    AttemptId, Durability, Epoch, Head, Home, Offset, Profile, StreamId, invariant,
};
use thetis_wal::{EntrySummary, FlushError, Log, Position};

use crate::context::StoreContext;
use crate::context::waits::Medium;
use crate::error::{Refusal, StreamError};
use crate::follower::{Changes, Follower, Following};
use crate::invariants;
use crate::materialize::is_copied;
use crate::record::Lifecycle;
use crate::signal::Listener;
use crate::state::{Presence, StreamState};
use calls::{Calls, FlushTarget};

mod append;
mod appending;
mod backoff;
mod calls;
mod drain;
mod explain;
mod hidden;
mod leaving;
mod read;
mod record_lock;
mod rewrite;
mod roll;
mod serve_earlier;
mod sessions;
mod status;
mod stored_copies;
mod times;
mod traffic;
mod trims;
mod uploader;
mod uploads;
mod usage;

pub use append::Append;
pub use appending::Appending;
pub use backoff::AppendBackoff;
pub use drain::Draining;
pub use explain::Explained;
pub use hidden::HiddenTrims;
pub use leaving::{Departure, Hold};
pub use read::{Fate, Read};
pub(crate) use record_lock::RecordLock;
pub use rewrite::{Rewriting, Segments};
pub use serve_earlier::answer_earlier;
pub use sessions::Sessions;
pub(crate) use stored_copies::{StoredCopies, StoredCopy, Unfinished, earlier_copies};
pub use times::RecordTimes;
pub use traffic::Traffic;
pub(crate) use uploader::Uploader;
pub use uploads::Uploads;
pub use usage::{Extent, StreamUsage};

/// How long an append waits for another operation on its stream, such as a change of profile,
/// before it is refused with a retryable error. Long enough for a few metadata writes.
pub const PAUSE_WAIT_MAX: Duration = Duration::from_millis(100);

/// How long an append or another operation waits for a move before it is refused with a retryable
/// error. Also how long a move waits for holds to be dropped.
pub const MOVE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A stream. Clones are the same stream.
#[derive(Clone)]
pub struct Stream {
    pub(crate) lane: Arc<Lane>,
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

pub(crate) struct Lane {
    /// See [`Stream::id`].
    stream: StreamId,
    /// See [`Stream::part`].
    id: StreamId,
    shared: Arc<StoreContext>,
    open: Mutex<Open>,
    /// `state.head.end`, for readers that only want to know whether to wait.
    committed: AtomicU64,
    status: status::Status,
    durability: AtomicU8,
    profile: AtomicU8,
    /// Notified when the head advances or the lifecycle changes. It is an `Arc` so that the
    /// notifier can drop the lane first.
    pub(crate) changes: Arc<Changes>,
    /// See [`RecordLock`].
    record_lock: Mutex<()>,
    /// Tracks appends that wait for a callback. Created on first use, since most streams are idle.
    calls: OnceLock<Arc<Calls>>,
    /// How many [`Hold`]s there are.
    holds: AtomicU32,
    /// A write of the stream's metadata record had an unknown outcome, and may still happen.
    is_unsure: AtomicBool,
    bytes_read: AtomicU64,
    traffic: traffic::TrafficCounters,
    /// See [`Stream::rewrites`].
    rewrites: AtomicU64,
    /// The cached result of [`Stream::oldest`], with the trim offset and the rewrite count for
    /// which it is valid.
    oldest: Mutex<Option<((Offset, u64), EntrySummary)>>,
    /// The offset up to which [`RecordTimes::aged_until`] has searched for future timestamps.
    timestamps_checked: AtomicU64,
}

impl Lane {
    pub(crate) fn start(
        stream: StreamId,
        id: StreamId,
        shared: Arc<StoreContext>,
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
            record_lock: Mutex::new(()),
            calls: OnceLock::new(),
            holds: AtomicU32::new(0),
            is_unsure: AtomicBool::new(false),
            bytes_read: AtomicU64::new(0),
            traffic: traffic::TrafficCounters::default(),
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

    /// Applies the WAL's result for `target`: advances the head and wakes the waiters, or stops the
    /// stream on an error.
    fn settle(&self, target: &FlushTarget, result: Result<&(), &FlushError>) {
        let (_, advances) = self.settle_quietly(target, result);
        if advances {
            self.changes.raise();
        }
    }

    /// [`Lane::settle`] without waking the waiters. Returns the head, and whether they must be woken.
    fn settle_quietly(
        &self,
        target: &FlushTarget,
        result: Result<&(), &FlushError>,
    ) -> (Head, bool) {
        let mut open = self.open.lock();
        let is_open = Arc::ptr_eq(&open.log, &target.log);
        let mut advances = false;
        match result {
            // The target is in a sealed segment. Its appends ended before it was sealed, and its
            // positions are meaningless in the current log.
            _ if !is_open => {}
            Ok(&()) => advances = self.advance(&mut open, target.at, target.level),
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

    /// Checks, before any I/O, that the profile's engines exist and that the copy is not too far
    /// behind.
    fn admit(&self, copies: &StoredCopies, head: Head) -> Result<(), Refusal> {
        let profile = self.profile();
        self.shared.engines.admit(profile)?;
        let Some(copy) = copies.copy.as_ref().filter(|_| is_copied(profile)) else { return Ok(()) };
        let max = self.shared.limits.materializing.lag_max;
        let lag = copy.lag(head, self.shared.clock.monotonic());
        let is_behind = lag.exceeds(&max) && !self.is_backed_up();
        if is_behind { Err(Refusal::Behind { lag, max }) } else { Ok(()) }
    }

    /// Schedules copying after the head has advanced from `before` to `head`.
    #[cold]
    fn copy_later(&self, copies: &mut StoredCopies, before: Head, head: Head) {
        let Some(copy) = copies.copy.as_mut().filter(|_| is_copied(self.profile())) else { return };
        let now = self.shared.clock.monotonic();
        copy.see(if copy.is_behind() { head.end } else { before.end }, now);
        self.put_on_agenda(copies, head);
    }

    /// Resumes the copying that was unfinished when the stream was last open.
    fn begin_copying(&self) {
        let Open { state, copies: Some(copies), .. } = &mut *self.open.lock() else { return };
        for (copy, head) in copies.uploads(state.head) {
            if copy.published.offset < head.end {
                copy.see(copy.published.offset, self.shared.clock.monotonic());
            }
        }
        self.put_on_agenda(copies, state.head);
    }

    fn put_on_agenda(&self, copies: &mut StoredCopies, head: Head) {
        let rules = &self.shared.limits.materializing;
        let open =
            copies.copy.as_ref().and_then(|copy| copy.next_look(head, self.profile(), rules));
        // Copy one sealed segment at a time, to bound the bytes in flight.
        let sealed =
            copies.unfinished.first().and_then(|it| it.copy.next_step_of_sealed(it.head, rules));
        let due = open.into_iter().chain(sealed).min();
        let due = due.filter(|_| self.shared.engines.has(Home::Object));
        self.shared.agenda.set(self.id, copies.due, due);
        copies.due = due;
    }

    fn is_backed_up(&self) -> bool {
        self.shared.keeps_copied(self.id, self.profile())
    }

    /// Applies an event that may change the [`status::Status`].
    fn apply(&self, event: impl FnOnce(&mut StreamState)) {
        let state = &mut self.open.lock().state;
        event(state);
        self.status.publish(state);
    }

    /// Waits until all appends that were passed to the WAL before this call have finished.
    fn await_in_flight(&self) -> Result<(), StreamError> {
        let target = {
            let open = self.open.lock();
            if open.state.is_broken() {
                return Err(StreamError::Refused { stream: self.id, why: Refusal::Broken });
            }
            let last = open.state.last_in_flight();
            last.map(|(at, level)| FlushTarget { log: open.log.clone(), at, level })
        };
        let Some(target) = target else { return Ok(()) };
        let result = target.wait();
        self.settle(&target, result.as_ref());
        result.map_err(|source| StreamError::Flush { stream: self.id, source })
    }

    #[inline]
    fn presence(&self) -> Presence {
        let all = [Presence::Here, Presence::Paused, Presence::Closed, Presence::Gone];
        all[usize::from(self.status.presence.load(Ordering::Acquire))]
    }

    fn set_presence(&self, presence: Presence) {
        self.apply(|state| state.present(presence));
        self.changes.raise();
    }

    /// Waits a limited time for the end of a move that is under way. Returns false if no move is
    /// under way.
    fn await_move(&self) -> bool {
        let is_leaving = self.presence().is_leaving();
        if is_leaving {
            let has_ended = || (!self.presence().is_leaving()).then_some(());
            self.changes.block_for(&*self.shared.clock, Some(MOVE_WAIT_MAX), has_ended);
        }
        is_leaving
    }

    /// Refuses an operation on a stream that has moved or is moving.
    fn check_present(&self) -> Result<(), StreamError> {
        self.await_move();
        let why = match self.presence() {
            Presence::Here => return Ok(()),
            Presence::Paused | Presence::Closed => Refusal::Paused,
            Presence::Gone => Refusal::Moved,
        };
        Err(StreamError::Refused { stream: self.stream, why })
    }

    /// Ends the stream: it refuses appends from now on, and waiting readers are woken. Writes nothing, because the
    /// caller has already made the deletion durable (invariant REFUSE-DURABLE).
    pub(crate) fn end(&self) {
        self.apply(|state| state.moved_to(Lifecycle::Deleting));
        self.changes.raise();
    }

    /// If an append is waiting: the part, the offset that has to advance, and the medium. Never blocks, so a lane that is
    /// locked counts as waiting.
    pub(crate) fn waiting_append(&self) -> Option<(StreamId, Offset, Medium)> {
        let end = Offset(self.committed.load(Ordering::Acquire));
        let profile = self.profile();
        let is_idle = |state: &StreamState| state.is_broken() || state.in_flight().next().is_none();
        let Some(open) = self.open.try_lock().filter(|open| is_idle(&open.state)) else {
            return Some((self.id, end, profile.home().into()));
        };
        let published = open.copies.as_ref()?.copy.as_ref()?.published.offset;
        (profile.awaits_copy() && published < end).then_some((self.id, published, Medium::Bucket))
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
        self.lane.shared.time.believed_ms()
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
        self.lane.changes.wait_for(|| self.settled_beyond(offset)).await
    }

    /// [`Stream::wait_committed`] for readers: the record must be [visible](Stream::visible_end). Returns the visible end.
    pub async fn wait_beyond(&self, offset: Offset) -> Offset {
        self.lane.changes.wait_for(|| self.visible_beyond(offset)).await
    }

    /// [`Stream::wait_beyond`] for threads, with an optional limit on the wait.
    #[must_use]
    pub fn block_beyond(&self, offset: Offset, timeout: Option<Duration>) -> Offset {
        let Lane { changes, shared, .. } = &*self.lane;
        let end = changes.block_for(&*shared.clock, timeout, || self.visible_beyond(offset));
        end.unwrap_or_else(|| self.visible_end())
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

    /// First offset that may be read.
    #[inline]
    #[must_use]
    pub fn trim_offset(&self) -> Offset {
        self.past_hidden(Offset(self.lane.status.trim.load(Ordering::Acquire)))
    }

    /// The first offset from `at` on that is not hidden from this handle.
    #[inline]
    fn past_hidden(&self, at: Offset) -> Offset {
        if self.sees_hidden {
            at
        } else {
            at.max(Offset(self.lane.status.hidden_end.load(Ordering::Acquire)))
        }
    }

    #[inline]
    fn is_revoked(&self) -> bool {
        self.lane.status.revocations.load(Ordering::Acquire) != self.revocations
    }

    /// Makes this the only handle that works. To all others the stream is deleted.
    pub(crate) fn revoke_others(&mut self) {
        let mut open = self.lane.open.lock();
        open.state.held = None;
        self.revocations = self.revocations.wrapping_add(1);
        self.lane.status.revocations.store(self.revocations, Ordering::Release);
    }

    /// Waits for the appends of revoked handles, before state is rebuilt from the records. If they fail, so do later ones.
    pub fn await_revoked(&self) {
        if self.revocations > 0 {
            let _ = self.lane.await_in_flight();
        }
    }

    /// The epoch appends are made under.
    #[inline]
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        Epoch(self.lane.status.epoch.load(Ordering::Acquire))
    }

    /// What the stream allows.
    #[inline]
    #[must_use]
    pub fn lifecycle(&self) -> Lifecycle {
        if self.is_revoked() {
            return Lifecycle::Deleting;
        }
        let ordinal = self.lane.status.lifecycle.load(Ordering::Acquire);
        let mut all = [Lifecycle::Active, Lifecycle::Sealed, Lifecycle::Deleting].into_iter();
        all.find(|it| *it as u8 == ordinal).expect("stored from a lifecycle")
    }

    /// Whether this handle will never see another change: the stream is deleted or has moved, or its store has closed.
    #[must_use]
    #[inline]
    pub fn is_gone(&self) -> bool {
        self.lifecycle() == Lifecycle::Deleting || self.has_left() || self.lane.shared.is_ended()
    }

    /// Whether the stream has moved to another part. If so, this handle accepts no appends and sees
    /// no new records.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.lane.presence() == Presence::Gone
    }

    /// Whether a move is under way, which may still fail.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.lane.presence().is_leaving()
    }

    /// False while the engine of the open segment is missing. [`Stream::committed_end`] may then be
    /// too small, so callers must not discard saved state that refers to later offsets.
    #[must_use]
    pub fn is_end_known(&self) -> bool {
        self.lane.shared.engines.has(self.profile().home())
    }

    /// Makes the committed entries of the open segment safe at `disk`. This must precede sealing,
    /// because entries lost from a sealed segment could not be appended again. Blocks.
    ///
    /// # Errors
    /// The WAL failed.
    pub fn flush(&self) -> Result<(), StreamError> {
        let target = {
            let open = self.lane.open.lock();
            let at = open.state.last_settled();
            FlushTarget { log: open.log.clone(), at, level: Durability::Disk }
        };
        target.wait().map_err(|source| StreamError::Flush { stream: self.lane.id, source })
    }

    /// The time to stamp on anything that expires by age, in milliseconds since 1970. While the
    /// clock is in doubt, it is the latest plausible time, and [`Stream::believed_ms`] the earliest.
    #[must_use]
    pub fn stamp_ms(&self) -> i64 {
        self.lane.shared.time.stamp_ms()
    }

    /// The first offset that this part still has, hidden or not. Above [`Stream::trim_offset`] after [`Draining::trim_left`].
    #[must_use]
    pub fn kept_from(&self) -> Offset {
        self.lane.open.lock().state.trim
    }

    /// See [`RestoreHold::allows_deletion`](crate::RestoreHold::allows_deletion).
    #[must_use]
    pub fn allows_expiry(&self) -> bool {
        self.lane.shared.restore_hold.allows_deletion()
    }
}

impl Follower {
    /// Has `slot` marked whenever more of `stream` is committed or uploaded, or it is trimmed, sealed, deleted, moved or closed.
    /// Check the stream after this call: earlier changes mark nothing.
    pub fn follow(&self, stream: &Stream, slot: usize) -> Following {
        self.follow_changes(&stream.lane.changes, slot)
    }
}
