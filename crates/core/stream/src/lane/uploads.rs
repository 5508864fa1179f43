//! How far a stream's records are in objects, and the waits for that. `uploader` does the copying.
//!
//! A local stream can be *backed up*. This is for the logs of offsets, transactions and subscriptions, in which entries
//! about local topics lie beside entries that must survive the loss of all disks.
//!
//! Such a stream is copied as under `WAL_ASYNC_OBJECT`, but it never depends on the copy: the journal keeps all entries, and
//! no lag refuses an append. Only a writer that asks for it waits for the object store.

use std::time::Duration;

use thetis_types::{Head, Home, Offset, Profile, Receipt};
use thetis_wal::LogId;

use super::{Lane, Open, RecordLock, Stream};
use crate::error::{AppendError, StreamError};
use crate::materialize::{Copying, Lag, is_copied};
use crate::record::Lifecycle;
use crate::signal::block_on;

/// How long a new segment waits for the previous one to be published in objects, under a profile
/// whose appends wait for publication.
const PUBLISH_WAIT_MAX: Duration = Duration::from_secs(2);

impl Lane {
    /// The profile that this part gets for `wanted`.
    pub(super) fn with_backup(&self, wanted: Profile) -> Profile {
        let can_copy = self.shared.engines.has(Home::Object);
        match wanted {
            _ if !can_copy || !self.shared.backed_up.has(self.id) => wanted,
            Profile::WalOnly => Profile::WalAsyncObject,
            Profile::BookKeeperWalOnly => Profile::BookKeeperWalAsyncObject,
            _ => wanted,
        }
    }

    /// The copy that must still reach `end` before those records may be acknowledged, if any.
    fn unpublished<'a>(&self, open: &'a Open, end: Offset) -> Option<&'a Copying> {
        let copy = open.copies.as_ref()?.copy.as_ref();
        // Stop waiting if the profile has changed, or if the stream is deleted and so no longer
        // copied.
        let awaits = self.awaits_objects() && open.state.lifecycle != Lifecycle::Deleting;
        copy.filter(|copy| awaits && copy.published.offset < end)
    }

    /// Whether the records before `end` may be acknowledged; `None` while they still wait for objects.
    fn is_published(&self, end: Offset) -> Option<bool> {
        let is_published = self.unpublished(&self.open.lock(), end).is_none();
        (is_published || self.shared.is_ended()).then_some(is_published)
    }

    /// The result of waiting for the publication of `receipt`; `None` while the wait continues.
    fn settled_in_objects(&self, receipt: &Receipt) -> Option<Result<(), AppendError>> {
        let open = self.open.lock();
        let end = receipt.range.end;
        let Some(copy) = self.unpublished(&open, end) else { return Some(Ok(())) };
        (copy.late >= end || self.shared.is_ended()).then(|| {
            let lag = copy.lag(open.state.head, self.shared.clock.monotonic());
            Err(AppendError::Unpublished { stream: self.id, range: receipt.range, lag })
        })
    }

    /// Whether a committed append waits for its publication, too.
    pub(super) fn awaits_objects(&self) -> bool {
        self.profile().awaits_copy()
    }

    /// Blocks until a committed append is published in objects, or that wait fails.
    #[cold]
    pub(super) fn wait_published(&self, receipt: Receipt) -> Result<Receipt, AppendError> {
        let settled =
            self.changes.block_for(&*self.shared.clock, None, || self.settled_in_objects(&receipt));
        settled.expect("there is no timeout").map(|()| receipt)
    }

    /// [`Lane::wait_published`] for tasks.
    pub(super) async fn published(&self, receipt: Receipt) -> Result<Receipt, AppendError> {
        self.changes.wait_for(|| self.settled_in_objects(&receipt)).await.map(|()| receipt)
    }
}

/// The progress of a stream's copy in objects.
#[derive(Clone, Copy)]
pub struct Uploads<'a> {
    stream: &'a Stream,
}

impl Stream {
    /// Its copy in objects.
    #[must_use]
    pub fn uploads(&self) -> Uploads<'_> {
        Uploads { stream: self }
    }

    /// The end of what consumers may see: the committed end, or under `WAL_SYNC_OBJECT`, the end of
    /// what objects have. Later offsets are given out again if the disks are lost.
    #[must_use]
    #[inline]
    pub fn visible_end(&self) -> Offset {
        let end = self.committed_end();
        if self.lane.awaits_objects() { self.uploads().uploaded_end(end) } else { end }
    }
}

impl Uploads<'_> {
    /// How far the copy in objects lags. `None` if the stream is not being copied.
    #[must_use]
    pub fn lag(self) -> Option<Lag> {
        let open = self.stream.lane.open.lock();
        let copies = open.copies.as_ref()?;
        let now = self.stream.lane.shared.clock.monotonic();
        let copy = copies.copy.as_ref().filter(|_| is_copied(self.stream.profile()));
        let sealed = copies.unfinished.iter().map(|it| it.copy.lag(it.head, now));
        sealed.chain(copy.map(|copy| copy.lag(open.state.head, now))).reduce(Lag::and)
    }

    /// The `materialized` offset, below which everything is published in objects or trimmed. `None`
    /// for a stream that is not copied.
    #[must_use]
    pub fn materialized(self) -> Option<Offset> {
        let open = self.stream.lane.open.lock();
        let copies = open.copies.as_ref()?;
        let oldest = copies.unfinished.first().map(|it| &it.copy).or(copies.copy.as_ref())?;
        Some(oldest.published.offset)
    }

    /// Waits until the committed records before `end` may be acknowledged. Returns at once, except
    /// under `WAL_SYNC_OBJECT`, where it waits without a timeout until objects have them. Returns
    /// false if the store closes first. Cancel safe.
    pub async fn published(self, end: Offset) -> bool {
        self.stream.lane.changes.wait_for(|| self.stream.lane.is_published(end)).await
    }

    /// How far objects have the committed records, which end at `end`.
    fn uploaded_end(self, end: Offset) -> Offset {
        let lane = &self.stream.lane;
        let visible = |copy: &Copying| copy.published.offset.max(copy.acknowledged);
        let published = lane.unpublished(&lane.open.lock(), end).map(visible);
        published.map_or(end, |it| it.max(self.stream.trim_offset()))
    }

    /// The log of the open segment, if its copy is behind.
    pub(super) fn uncopied_log(self) -> Option<LogId> {
        let open = self.stream.lane.open.lock();
        let copy =
            open.copies.as_ref()?.copy.as_ref().filter(|_| is_copied(self.stream.profile()))?;
        (copy.published.offset < open.state.head.end).then_some(copy.id)
    }

    /// A head that ends at the trim offset, if this part is trimmed and may have records in objects.
    pub(crate) fn start_for_bucket(self) -> Option<Head> {
        let Open { state, copies, .. } = &*self.stream.lane.open.lock();
        // What a part has hidden before it was left may be restored since.
        let end =
            if self.stream.has_left() { state.trim } else { self.stream.past_hidden(state.trim) };
        (copies.is_some() && end > Offset(0)).then_some(Head { end, ..state.head })
    }

    /// Waits a limited time until all committed records are in objects, if the profile requires
    /// that before an acknowledgement. Returns false on a timeout or if the store has closed.
    pub(super) fn is_published_soon(self) -> bool {
        self.holds_within(PUBLISH_WAIT_MAX, &|| {
            self.stream.lane.is_published(self.stream.committed_end())
        })
    }

    /// Whether the bucket gets new entries, or there is no bucket. If not, see [`Uploads::back_up`].
    #[must_use]
    pub fn is_backed_up(self) -> bool {
        self.stream.profile().awaits_objects()
            || self.stream.lane.is_backed_up()
            || !self.has_object_store()
    }

    /// Whether the stream's shard has an object store.
    #[must_use]
    pub fn has_object_store(self) -> bool {
        self.stream.lane.shared.engines.has(Home::Object)
    }

    /// Has later entries and rewrites copied to objects, for as long as the stream is in this shard. Blocks.
    ///
    /// # Errors
    /// As [`Stream::set_profile`].
    pub fn back_up(self) -> Result<(), StreamError> {
        let lane = &self.stream.lane;
        let lock = RecordLock::of(self.stream);
        if self.is_backed_up() {
            return Ok(());
        }
        let added = lane.shared.backed_up.add(&*lane.shared.meta, lane.id);
        added.map_err(|source| StreamError::Meta { stream: lane.id, source })?;
        lock.change_profile(lane.with_backup(self.stream.profile()), false)
    }

    /// Waits without a timeout until objects have the committed entries before `end`, if the stream is copied. Returns false
    /// if the stream ends first. Cancel safe.
    pub async fn backed_up(self, end: Offset) -> bool {
        self.stream.lane.changes.wait_for(|| self.request_copy(end)).await
    }

    /// [`Uploads::backed_up`] for threads. Also false after the time for which an append waits for objects.
    #[must_use]
    pub fn wait_backed_up(self, end: Offset) -> bool {
        let timeout = self.stream.lane.shared.limits.materializing.publish_timeout;
        self.holds_within(timeout, &|| self.request_copy(end))
    }

    /// Waits briefly until objects have all committed entries, if the stream is backed up. The next part could not wait for them.
    pub(super) fn is_backed_up_soon(self) -> bool {
        let end = self.stream.committed_end();
        !self.stream.lane.is_backed_up()
            || self.holds_within(PUBLISH_WAIT_MAX, &|| self.request_copy(end))
    }

    /// The first result of `check`, or false once the store's clock has advanced by `wait`.
    fn holds_within(self, wait: Duration, check: &dyn Fn() -> Option<bool>) -> bool {
        let clock = &self.stream.lane.shared.clock;
        let deadline = clock.monotonic().saturating_add(wait);
        loop {
            let listener = self.stream.listen();
            let left = deadline.saturating_sub(clock.monotonic());
            match check() {
                None if !left.is_zero() => block_on(listener, Some(left)),
                outcome => return outcome == Some(true),
            };
        }
    }

    /// Has the entries before `end` copied without delay. Returns whether they were copied, or `None` while that goes on.
    fn request_copy(self, end: Offset) -> Option<bool> {
        let lane = &self.stream.lane;
        let Open { state, copies: Some(copies), .. } = &mut *lane.open.lock() else {
            return Some(true);
        };
        let is_copied = self.stream.profile().needs_objects() && self.has_object_store();
        if !is_copied || copies.uploads(state.head).all(|(copy, _)| copy.published.offset >= end) {
            return Some(true);
        }
        copies.copy.iter_mut().for_each(|copy| copy.awaited = copy.awaited.max(end));
        lane.put_on_agenda(copies, state.head);
        (lane.shared.is_ended() || state.lifecycle == Lifecycle::Deleting).then_some(false)
    }
}
