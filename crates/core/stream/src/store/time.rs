//! The trusted time of a store, and its upkeep. `context::calendar` decides when the clock is trusted.

use thetis_meta::MetaError;
use thetis_types::Offset;

use super::Store;
use crate::context::StoreContext;
use crate::context::calendar::DOUBTED_MAX_MS;

impl Store {
    /// The trusted time for expiry by age, in milliseconds since 1970. It follows the system clock
    /// while the clock is trusted, and is never ahead of the clock. If no earlier process saved a
    /// time, the result is in the distant past until the first call of [`Timekeeper::keep`].
    #[must_use]
    pub fn believed_ms(&self) -> i64 {
        self.shared.time.believed_ms()
    }

    /// See [`crate::Stream::stamp_ms`].
    #[must_use]
    pub fn stamp_ms(&self) -> i64 {
        self.shared.time.stamp_ms()
    }

    /// The upkeep of the trusted time.
    #[must_use]
    pub fn timekeeper(&self) -> Timekeeper<'_> {
        Timekeeper { store: self }
    }
}

/// Saves the trusted time of a store, and deletes the arrival marks that it outdates.
pub struct Timekeeper<'a> {
    store: &'a Store,
}

impl Timekeeper<'_> {
    /// Returns [`Store::believed_ms`], and occasionally saves it for the next process to compare
    /// its clock with. Call this periodically.
    pub fn keep(&self) -> i64 {
        let now = self
            .store
            .shared
            .time
            .keep(&*self.store.shared.meta, &|now| self.newest_record_ms(now));
        if let Err(error) = self.forget_arrivals() {
            tracing::debug!(%error, "old arrival times stay for now");
        }
        now
    }

    /// Saves the trusted time if there is one and none is saved yet. A store that was created before the nodes agreed on the time
    /// has none, so a restart with a clock that is behind would stamp records as expired. Reads no record.
    pub fn save_first(&self) {
        self.store.shared.time.save_first(&*self.store.shared.meta);
    }

    /// The timestamp of the newest record, or of the first one found that is recent enough to make
    /// `now` plausible.
    fn newest_record_ms(&self, now: i64) -> Option<i64> {
        let mut newest = None;
        for stream in self.store.parts() {
            let end = stream.committed_end();
            if end <= stream.trim_offset() {
                continue;
            }
            let last = stream.summaries(Offset(end.0 - 1), 1).unwrap_or_default().pop();
            let date =
                last.map(|header| header.max_timestamp).filter(|date| (0..=now).contains(date));
            newest = newest.max(date);
            if newest.is_some_and(|date| now - date <= DOUBTED_MAX_MS) {
                break;
            }
        }
        newest
    }

    /// Deletes the arrival marks of streams that are gone or trimmed beyond them. After the clock has jumped ahead it deletes
    /// all marks, because the clock may have been behind when they were made.
    fn forget_arrivals(&self) -> Result<(), MetaError> {
        let StoreContext { arrivals, meta, time, .. } = &*self.store.shared;
        for (part, marks) in arrivals.all(&**meta)? {
            let stream = self.store.get(part);
            let until = marks.last().map_or(Offset(0), |mark| mark.until);
            let is_needed = stream.as_ref().is_some_and(|stream| stream.trim_offset() < until);
            if !is_needed || time.has_jumped_ahead() {
                arrivals.remove(&**meta, part)?;
                stream.inspect(|stream| stream.times().recheck_timestamps());
            }
        }
        Ok(())
    }
}
