//! Orphans: objects that exist but that metadata does not reference. This module finds them by
//! listing, and deletes one only with further proof, since a listing alone authorises nothing
//! (invariant COLLECT-SAFE).
//!
//! The metadata record of an object is written before the object and deleted after it. So an object
//! without a record is
//! - *late*: its creation took effect after its final deletion. The run record proves this, because
//!   it counts the objects that had records. A late object is deleted once it is a day old;
//! - or a *stranger*: it was created by another program, or under metadata that was lost or
//!   restored from a backup. It may hold the only copy of some data, so it is kept and reported.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_meta::{items, keyspace};
use thetis_object::metered::Purpose;
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, PAGE_KEYS_MAX};

use super::Shared;
use super::options::millis;
use super::piece::ObjectId;
use super::record::{self, RunRecord};
use super::uploads;
use crate::error::refused;
use crate::{AppendError, Reclaimed};

/// The longest delay between opening an engine and its first listing.
const FIRST_AFTER: Duration = Duration::from_secs(60 * 60);

/// Pages listed in one round, each of a thousand objects. The next round continues the listing.
const PAGES_AT_ONCE: usize = 100;

/// The progress of a listing, kept between rounds.
#[derive(Default)]
pub(crate) struct Listing {
    /// When the next listing begins, in milliseconds since 1970.
    due_ms: Option<i64>,
    /// The key after which the current listing continues.
    after: Option<ObjectKey>,
    /// The runs whose objects the current listing has seen.
    runs: BTreeSet<u64>,
    /// The number of unknown objects, and their bytes.
    strangers: (u64, u64),
}

impl Shared {
    /// Deletes the upload notes of `runs`.
    fn delete_notes(&self, runs: &BTreeSet<u64>) -> Result<(), ObjectError> {
        if runs.is_empty() {
            return Ok(());
        }
        let objects = self.metered.for_purpose(Purpose::Collect);
        let notes = uploads::notes(&*objects)?;
        let mut notes = notes.into_iter().filter(|(run, _)| runs.contains(run));
        notes.try_for_each(|(run, at_once)| objects.delete(&uploads::note_key(run, at_once)))
    }

    fn run_record(&self, run: u64) -> Result<Option<RunRecord>, AppendError> {
        let stored = self.meta.get(&record::run_key(run)).map_err(refused)?;
        let decoded = stored.map(|stored| RunRecord::decode(&stored.value)).transpose();
        decoded.map_err(refused)
    }
}

impl Listing {
    /// Continues the listing if it is due, and deletes late objects.
    pub(crate) fn list_some(
        &mut self,
        shared: &Shared,
        reclaimed: &mut Reclaimed,
    ) -> Result<(), AppendError> {
        let now = shared.clock.wall_ms();
        let every = shared.options.listed_every;
        let first = now.saturating_add(millis(every.min(FIRST_AFTER)));
        let objects = shared.metered.for_purpose(Purpose::Collect);
        // Much can have happened while no engine was open. One page is a sample that costs little.
        if self.due_ms.is_none() && shared.has_earlier_logs {
            let page = objects.list(&ObjectId::prefix(), None, PAGE_KEYS_MAX).map_err(refused)?;
            shared.suspect_unlisted(None, &page.objects, page.is_cut)?;
        }
        if now < *self.due_ms.get_or_insert(first) {
            return Ok(());
        }
        for _ in 0..PAGES_AT_ONCE {
            let page = objects.list(&ObjectId::prefix(), self.after.as_ref(), PAGE_KEYS_MAX);
            let page = page.map_err(refused)?;
            shared.suspect_unlisted(self.after.as_ref(), &page.objects, page.is_cut)?;
            for info in &page.objects {
                if self.is_late(shared, info, shared.clock.expiry_ms())? {
                    objects.delete(&info.key).map_err(refused)?;
                    tracing::info!(key = %info.key, "an object that came too late was deleted");
                    reclaimed.files += 1;
                    reclaimed.bytes += info.size;
                }
            }
            self.after = page.objects.last().map(|info| info.key.clone()).or(self.after.take());
            if !page.is_cut {
                return self.end_listing(shared, now.saturating_add(millis(every)));
            }
        }
        Ok(())
    }

    /// Whether an object was created after its final deletion, and is old enough to delete. Reads
    /// the object's metadata record after the listing. That record is written before the object, so
    /// a live object always has it by then.
    fn is_late(
        &mut self,
        shared: &Shared,
        info: &ObjectInfo,
        now: i64,
    ) -> Result<bool, AppendError> {
        let mut had_record = false;
        if let Some(object) = ObjectId::of(&info.key) {
            self.runs.insert(object.run);
            if shared.object_record(object)?.is_some() {
                return Ok(false);
            }
            had_record =
                shared.run_record(object.run)?.is_some_and(|run| object.sequence <= run.sequence);
        }
        if !had_record {
            self.strangers.0 += 1;
            self.strangers.1 += info.size;
        }
        let grace = millis(shared.options.abandoned_after);
        Ok(had_record && info.created_ms.saturating_add(grace) <= now)
    }

    /// Ends a listing, and deletes the run records of old runs that have no objects left.
    fn end_listing(&mut self, shared: &Shared, next_ms: i64) -> Result<(), AppendError> {
        let grace = millis(shared.options.abandoned_after).saturating_mul(2);
        let old = shared.clock.expiry_ms().saturating_sub(grace);
        let mut over = Vec::new();
        let mut runs = BTreeSet::new();
        for item in items(&*shared.meta, keyspace::OBJECT_RUNS.key()) {
            let item = item.map_err(refused)?;
            let (_, run) = record::numbers_in(&item.key).map_err(refused)?;
            let known = RunRecord::decode(&item.stored.value).map_err(refused)?;
            if run != shared.run && !self.runs.contains(&run) && known.since_ms < old {
                over.push(item.removal());
                runs.insert(run);
            }
        }
        shared.delete_notes(&runs).map_err(refused)?;
        shared.write(over).ok_or(AppendError::Closed)?;
        let (objects, bytes) = self.strangers;
        shared.figures.strangers.store(objects, Ordering::Relaxed);
        if objects > 0 {
            tracing::warn!(
                objects,
                bytes,
                "the object store has objects that metadata never knew; they are kept"
            );
        }
        *self = Listing { due_ms: Some(next_ms), ..Listing::default() };
        Ok(())
    }
}
