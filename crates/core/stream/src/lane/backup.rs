//! Backs a local stream up to objects. This is for the logs of offsets, transactions and subscriptions, in which entries
//! about local topics lie beside entries that must survive the loss of all disks.
//!
//! Such a stream is copied as under `WAL_ASYNC_OBJECT`, but it never depends on the copy: the journal keeps all entries, and
//! no lag refuses an append. Only a writer that asks for it waits for the object store.

use std::time::Duration;

use thetis_types::{Home, Offset, Profile, StreamId};

use super::appending::block_on;
use super::copy::PUBLISH_WAIT_MAX;
use super::{Lane, Open, Stream};
use crate::error::StreamError;
use crate::record::Lifecycle;
use crate::store::Shared;

impl Shared {
    /// Whether the journal keeps what is copied of `part`.
    pub(crate) fn keeps_copied(&self, part: StreamId, profile: Profile) -> bool {
        profile.needs_objects() && !profile.awaits_objects() && self.backed_up.has(part)
    }
}

impl Lane {
    pub(super) fn is_backed_up(&self) -> bool {
        self.shared.keeps_copied(self.id, self.profile())
    }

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
}

impl Stream {
    /// Whether the bucket gets new entries, or there is no bucket. If not, see [`Stream::back_up`].
    #[must_use]
    pub fn is_backed_up(&self) -> bool {
        self.profile().awaits_objects() || self.lane.is_backed_up() || !self.has_object_store()
    }

    /// Whether the stream's shard has an object store.
    #[must_use]
    pub fn has_object_store(&self) -> bool {
        self.lane.shared.engines.has(Home::Object)
    }

    /// Has later entries and rewrites copied to objects, for as long as the stream is in this shard. Blocks.
    ///
    /// # Errors
    /// As [`Stream::set_profile`].
    pub fn back_up(&self) -> Result<(), StreamError> {
        let lane = &self.lane;
        let _act = lane.acts.lock();
        if self.is_backed_up() {
            return Ok(());
        }
        let added = lane.shared.backed_up.add(&*lane.shared.meta, lane.id);
        added.map_err(|source| StreamError::Meta { stream: lane.id, source })?;
        self.change(lane.with_backup(self.profile()), false)
    }

    /// Waits without a timeout until objects have the committed entries before `end`, if the stream is copied. Returns false
    /// if the stream ends first. Cancel safe.
    pub async fn backed_up(&self, end: Offset) -> bool {
        self.wait_for(|| self.request_copy(end)).await
    }

    /// [`Stream::backed_up`] for threads. Also false after the time for which an append waits for objects.
    #[must_use]
    pub fn wait_backed_up(&self, end: Offset) -> bool {
        self.is_copied_within(end, self.lane.shared.limits.materializing.publish_timeout)
    }

    /// Waits briefly until objects have all committed entries, if the stream is backed up. The next part could not wait for them.
    pub(super) fn is_backed_up_soon(&self) -> bool {
        !self.lane.is_backed_up() || self.is_copied_within(self.committed_end(), PUBLISH_WAIT_MAX)
    }

    fn is_copied_within(&self, end: Offset, wait: Duration) -> bool {
        let clock = &self.lane.shared.clock;
        let deadline = clock.monotonic().saturating_add(wait);
        loop {
            let listener = self.listen();
            let left = deadline.saturating_sub(clock.monotonic());
            match self.request_copy(end) {
                None if !left.is_zero() => block_on(listener, Some(left)),
                outcome => return outcome == Some(true),
            };
        }
    }

    /// Has the entries before `end` copied without delay. Returns whether they were copied, or `None` while that goes on.
    fn request_copy(&self, end: Offset) -> Option<bool> {
        let lane = &self.lane;
        let Open { state, copies: Some(copies), .. } = &mut *lane.open.lock() else {
            return Some(true);
        };
        let is_copied = self.profile().needs_objects() && self.has_object_store();
        if !is_copied || copies.uploads(state.head).all(|(copy, _)| copy.published.offset >= end) {
            return Some(true);
        }
        copies.copy.iter_mut().for_each(|copy| copy.awaited = copy.awaited.max(end));
        lane.put_on_agenda(copies, state.head);
        (lane.shared.is_ended() || state.lifecycle == Lifecycle::Deleting).then_some(false)
    }
}
