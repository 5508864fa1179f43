//! A change of profile, which may seal the open segment and open the next one in another engine; a new segment without one.
//! Readers notice nothing; producers are asked to come back for as long as one write of metadata
//! takes. What each crash leaves is in docs/formats/stream-record.md.

use std::sync::atomic::Ordering;

use thetis_meta::MetaError;
use thetis_types::{Durability, Home, Offset, Profile};

use super::acts::Pause;
use super::{Forms, Mark, Open, Stream};
use crate::error::{Refusal, StreamError};
use crate::materialize::{Copying, is_copied};
use crate::record::{SEGMENTS_MAX, Segment};
use crate::store::log_list::UNCOPIED;

impl Stream {
    /// From now on bytes live, and producers are answered, as `profile` says. Durable when it
    /// returns; moves no byte that is there. Idempotent.
    ///
    /// # Errors
    /// The profile needs an engine that is not configured, or metadata or the WAL failed: call
    /// again. After a lost answer of metadata the stream takes no appends until that was done or an
    /// append has done it.
    pub fn set_profile(&self, profile: Profile) -> Result<(), StreamError> {
        let _act = self.lane.acts.lock();
        self.change(profile, false)
    }

    /// [`Stream::set_profile`] for a caller that keeps other acts away. It may ask for a new segment whatever the profile.
    pub(super) fn change(&self, profile: Profile, begins_segment: bool) -> Result<(), StreamError> {
        let lane = &self.lane;
        let refuse = |why| StreamError::Refused { stream: lane.id, why };
        let before = self.profile();
        // Of the profile before, too: without its engine nobody knows where the stream ends.
        lane.shared.engines.admit(profile).map_err(refuse)?;
        lane.shared.engines.admit(before).map_err(refuse)?;
        let is_lost = lane.open.lock().state.is_lost();
        if profile == before && !is_lost && !begins_segment {
            return Ok(());
        }
        let paused = Pause::of(lane)?;
        self.drain()?;
        self.flush()?;
        if begins_segment && !self.is_published_soon() {
            return Err(refuse(Refusal::Paused));
        }
        let head = self.head();
        let uncopied = self.uncopied_log();
        let mut next = None;
        // A copy reaches from the start of its segment to the end. So copying begins with a segment, and ends with one if it
        // is behind: bytes that were never to be copied stay where they are.
        let begins_to_copy = is_copied(profile) && !is_copied(before);
        let ends_early = uncopied.is_some() && !is_copied(profile);
        if profile.home() != before.home()
            || begins_to_copy
            || ends_early
            || is_lost
            || begins_segment
        {
            if lane.shared.record(lane.id)?.0.segments.len() >= SEGMENTS_MAX {
                return Err(refuse(Refusal::Segments));
            }
            if let Some(log) = uncopied {
                UNCOPIED.add(&*lane.shared.meta, lane.id, [log])?;
            }
            let log = lane.shared.new_log();
            let log = log.map_err(|source| StreamError::Meta { stream: lane.id, source })?;
            next = Some(Segment { log, home: profile.home(), start: head.end, bytes: head.bytes });
        }
        let written = self.update(|record| {
            // First: the home of an only segment is that of the profile until now.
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
        self.follow(profile, next);
        drop(paused);
        Ok(())
    }

    /// Metadata says that the profile is another, and `next` perhaps the open segment.
    fn follow(&self, profile: Profile, next: Option<Segment>) {
        let lane = &self.lane;
        let before = self.profile();
        let mut guard = lane.open.lock();
        let Open { state, log, forms } = &mut *guard;
        if let Some(next) = next {
            let engines = &lane.shared.engines;
            let sealed = std::mem::replace(log, engines.log(next.home, next.log, lane.id));
            let forms = forms.get_or_insert_with(|| Box::new(Forms::from(Offset(0))));
            forms.roll_over(before, sealed, state.head);
            if is_copied(profile) {
                let log = engines.log(Home::Object, next.log, lane.id);
                forms.copy =
                    Some(Copying::new(next.log, log, next.start, next.start, state.head.into()));
            }
            state.rolled_over();
        }
        lane.profile.store(profile as u8, Ordering::Relaxed);
        if let Some(forms) = forms {
            lane.put_on_agenda(forms, state.head);
        }
        drop(guard);
        // Who waits for a publication may have nothing to wait for now.
        self.tell();
    }

    /// Makes what is committed to the open segment safe at `disk`: behind a sealed end nothing can
    /// be appended again, so nothing before it may be lost. Blocks.
    ///
    /// # Errors
    /// The WAL failed.
    pub fn flush(&self) -> Result<(), StreamError> {
        let mark = {
            let open = self.lane.open.lock();
            let at = open.state.last_settled();
            Mark { log: open.log.clone(), at, level: Durability::Disk }
        };
        mark.wait().map_err(|source| StreamError::Flush { stream: self.lane.id, source })
    }

    /// After a change of profile whose outcome is unknown, finds out which segment is open, by
    /// opening another.
    pub(super) fn find_open_segment(&self) {
        if self.lane.open.lock().state.is_lost()
            && let Err(error) = self.set_profile(self.profile())
        {
            tracing::warn!(stream = %self.lane.id, %error, "the open segment is not known yet");
        }
    }
}
