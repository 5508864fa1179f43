//! Changing a stream's profile, and starting a new segment. A change of profile may seal the open
//! segment and open the next one in another engine. Readers are not affected; appends are paused
//! for one metadata write. docs/formats/stream-record.md lists the state after each possible crash.

use std::sync::atomic::Ordering;

use thetis_meta::MetaError;
use thetis_types::{Home, Offset, Profile};

use super::record_lock::Pause;
use super::{Open, RecordLock, StoredCopies, Stream};
use crate::context::log_list::UNCOPIED;
use crate::error::{Refusal, StreamError};
use crate::materialize::{Copying, is_copied};
use crate::record::{SEGMENTS_MAX, Segment};

impl RecordLock<'_> {
    /// [`Stream::set_profile`] under the lock. `begins_segment` forces a new segment.
    pub(super) fn change_profile(
        &self,
        profile: Profile,
        begins_segment: bool,
    ) -> Result<(), StreamError> {
        let lane = &self.stream.lane;
        let refuse = |why| StreamError::Refused { stream: lane.id, why };
        let before = self.stream.profile();
        // The old profile's engine is needed too: without it the end of the stream is unknown.
        lane.shared.engines.admit(profile).map_err(refuse)?;
        if !(lane.is_backed_up() && self.stream.is_end_known()) {
            lane.shared.engines.admit(before).map_err(refuse)?;
        }
        let is_lost = lane.open.lock().state.is_lost();
        if profile == before && !is_lost && !begins_segment {
            return Ok(());
        }
        let paused = Pause::of(lane)?;
        lane.await_in_flight()?;
        self.stream.flush()?;
        if begins_segment && !self.stream.uploads().is_published_soon() {
            return Err(refuse(Refusal::Paused));
        }
        let head = self.stream.head();
        let uncopied = self.stream.uploads().uncopied_log();
        let mut next = None;
        // A copy always covers a whole segment. So start a new segment when copying starts, and
        // when it stops while the copy still lags. Records that were written without copying stay
        // where they are.
        let begins_to_copy = is_copied(profile) && !is_copied(before);
        let ends_early = uncopied.is_some() && !is_copied(profile);
        if profile.home() != before.home()
            || begins_to_copy
            || ends_early
            || is_lost
            || begins_segment
        {
            let segments = lane.shared.record(lane.id)?.0.segments;
            if segments.len() >= SEGMENTS_MAX {
                return Err(refuse(Refusal::Segments));
            }
            if let Some(log) = uncopied {
                UNCOPIED.add(&*lane.shared.meta, lane.id, log, &segments)?;
            }
            let log = lane.shared.new_log(lane.id, profile.home());
            let log = log.map_err(|source| StreamError::Meta { stream: lane.id, source })?;
            next = Some(Segment { log, home: profile.home(), start: head.end, bytes: head.bytes });
        }
        let written = self.update(|record| {
            // Roll over before changing the profile: a stream's only segment takes its home from
            // the old profile.
            if let Some(next) = next {
                record.roll_over(lane.id, next);
            }
            record.profile = profile;
            record.in_objects |= profile.needs_objects();
            record.checkpoint = head;
        });
        if let Err(error) = written {
            let is_unknown =
                matches!(&error, StreamError::Meta { source: MetaError::Unknown { .. }, .. });
            if is_unknown && next.is_some() {
                lane.open.lock().state.lost_track();
            }
            return Err(error);
        }
        self.follow_profile(profile, next);
        drop(paused);
        Ok(())
    }

    /// Applies a change that is already recorded in metadata: the new profile, and `next` as the
    /// open segment if there is one.
    fn follow_profile(&self, profile: Profile, next: Option<Segment>) {
        let lane = &self.stream.lane;
        let before = self.stream.profile();
        let mut guard = lane.open.lock();
        let Open { state, log, copies } = &mut *guard;
        if let Some(next) = next {
            let engines = &lane.shared.engines;
            let sealed = std::mem::replace(log, engines.log(next.home, next.log, lane.id));
            let copies = copies.get_or_insert_with(|| Box::new(StoredCopies::from(Offset(0))));
            copies.roll_over(before, sealed, state.head);
            if is_copied(profile) {
                let log = engines.log(Home::Object, next.log, lane.id);
                copies.copy =
                    Some(Copying::new(next.log, log, next.start, next.start, state.head.into()));
            }
            state.rolled_over();
        }
        lane.profile.store(profile as u8, Ordering::Relaxed);
        if let Some(copies) = copies {
            copies.copy.iter_mut().for_each(|copy| copy.acknowledged = state.head.end);
            lane.put_on_agenda(copies, state.head);
        }
        drop(guard);
        // Appends that wait for publication may not need it under the new profile.
        lane.changes.raise();
    }
}

impl Stream {
    /// Sets the profile, which decides where new records are stored and when they are acknowledged.
    /// Existing records are not moved. Durable when it returns, and idempotent.
    ///
    /// # Errors
    /// The profile needs an engine that is not configured, or metadata or the WAL failed: call
    /// again. If a metadata response was lost, the stream refuses appends until a retry succeeds.
    /// An append triggers such a retry too.
    pub fn set_profile(&self, profile: Profile) -> Result<(), StreamError> {
        let lock = RecordLock::of(self);
        lock.change_profile(self.lane.shared.usable(self.lane.with_backup(profile)), false)
    }
}
