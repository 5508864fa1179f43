//! Objects that are not known to be in use: finds those that earlier runs have left, decides whether
//! a log refers to them, and deletes the others (invariant COLLECT-SAFE).

use std::collections::BTreeMap;

use thetis_meta::{
    Condition, Item, Key, KeyRange, PAGE_ITEMS_MAX, UPDATE_ATTEMPTS_MAX, Version, Write, contended,
    keyspace,
};
use thetis_object::ObjectStore;
use thetis_object::metered::Purpose;
use thetis_types::jobs;
use thetis_types::thread::each;

use super::backlog::{Source, level_of};
use super::collect::Collector;
use super::erasure::Erasure;
use super::options::millis;
use super::piece::ObjectId;
use super::record::{self, IndexRecord, ObjectRecord, ObjectState, Share};
use super::resend::ResolvedWrite;
use super::{Shared, log};
use crate::error::refused;
use crate::{AppendError, LogId, Reclaimed};

/// A round gives up after this many failed deletions, because the store is probably unavailable.
const FAILURES_MAX: usize = 8;

const DELETIONS_AT_ONCE: usize = 8;

const CACHED_OBJECTS_AT_ONCE: usize = 100;

impl Shared {
    /// Visits the records under `prefix`, each with the last two numbers of its key.
    fn scan(
        &self,
        prefix: Key,
        mut visit: impl FnMut((u64, u64), Item) -> Result<(), AppendError>,
    ) -> Result<(), AppendError> {
        let mut range = Some(KeyRange::under(prefix));
        while let Some(part) = range {
            jobs::advance();
            let page = self.meta.range(&part, PAGE_ITEMS_MAX).map_err(refused)?;
            for item in page.items {
                visit(record::numbers_in(&item.key).map_err(refused)?, item)?;
            }
            range = page.next;
        }
        Ok(())
    }

    /// Performs the next step for an object that is not known to be in use and is not deleted yet.
    /// Returns when to check the object again, if at all.
    fn finish(
        &self,
        object: ObjectId,
        now: i64,
        objects: &dyn ObjectStore,
        reclaimed: &mut Reclaimed,
    ) -> Result<Option<i64>, AppendError> {
        let Some((mut record, mut version)) = self.object_record(object)? else { return Ok(None) };
        let wait = millis(self.options.abandoned_after);
        // An interrupted merge leaves copies of records that may be deleted at any time.
        let over = record.since_ms.saturating_add(wait.min(self.erasure_delay_ms() / 2));
        if record.state == ObjectState::Prepared {
            if self.clock.expiry_ms() < over {
                return Ok(Some(over));
            }
            record = ObjectRecord { state: ObjectState::Abandoned, since_ms: now, ..record };
            match self.replace(object, version, &record)? {
                Some(next) => version = next,
                None => return Ok(Some(now)),
            }
        }
        if record.state == ObjectState::Abandoned && !record.logs.is_empty() {
            record.logs = self.still_naming(object, &record.logs)?;
            if !record.logs.is_empty() {
                record.state = ObjectState::Named;
                self.unclaimed.lock().insert(object);
            }
            // SUBTLE: also if no log is left. Nothing fences the index record of a merge. If it came
            // after the deletion and made the object named, the sources would be deleted too.
            match self.replace(object, version, &record)? {
                Some(next) => version = next,
                None => return Ok(Some(now)),
            }
        }
        if record.state == ObjectState::Named {
            return Ok(None);
        }
        self.fetcher.remove_from_disk(object);
        objects.delete(&object.key()).map_err(refused)?;
        let is_last = record.state == ObjectState::Going
            || self.clock.expiry_ms() >= record.since_ms.saturating_add(wait);
        if !is_last {
            reclaimed.files += 1;
            reclaimed.bytes += record.bytes;
            return Ok(Some(record.since_ms.saturating_add(wait)));
        }
        let gone = Write::delete(record::object_key(object)).only_if(Condition::Version(version));
        self.write(vec![gone]).ok_or(AppendError::Closed)?;
        if record.state == ObjectState::Going {
            reclaimed.files += 1;
            reclaimed.bytes += record.bytes;
        }
        Ok(None)
    }

    /// Returns the `logs` that reference an object whose writer is gone, and ensures that the other
    /// logs never will. Where a late commit could still succeed, rewrites the log's index head
    /// unchanged, so that the new version makes that commit fail.
    fn still_naming(&self, object: ObjectId, logs: &[Share]) -> Result<Vec<Share>, AppendError> {
        let mut naming = Vec::new();
        for share in logs {
            let Share { log: id, from, .. } = share;
            // If this engine is retrying a write whose response was lost, that write must still
            // find its token in the head.
            let _publishing = self.publishing.lock();
            for attempt in 1..=UPDATE_ATTEMPTS_MAX {
                let stream = thetis_types::StreamId(0);
                let index = log::load(&*self.meta, *id, stream).map_err(refused)?;
                if index.names(object) {
                    naming.push(*share);
                    break;
                }
                let is_new = index.version.is_none();
                let gone = self.gone_among(is_new.then_some(*id).into_iter());
                let is_gone = gone.ok_or(AppendError::Closed)?.contains(id);
                if index.head.head.end > *from || index.head.discarded_ms != 0 || is_gone {
                    break;
                }
                // If the log has no head, its stream is unknown, so the new head has stream 0.
                let same = self.head_write(*id, &index, &index.head);
                match self.write(vec![same]).and_then(|mut fates| fates.pop()) {
                    None => return Err(AppendError::Closed),
                    Some(ResolvedWrite::Done(_)) => break,
                    Some(ResolvedWrite::Lost { .. }) if attempt == UPDATE_ATTEMPTS_MAX => {
                        return Err(refused(contended(&record::head_key(*id))));
                    }
                    Some(ResolvedWrite::Lost { .. }) => {}
                }
            }
        }
        Ok(naming)
    }

    pub(crate) fn object_record(
        &self,
        object: ObjectId,
    ) -> Result<Option<(ObjectRecord, Version)>, AppendError> {
        jobs::advance();
        let stored = self.meta.get(&record::object_key(object)).map_err(refused)?;
        let Some(stored) = stored else { return Ok(None) };
        let record = ObjectRecord::decode(&stored.value).map_err(refused)?;
        Ok(Some((record, stored.version)))
    }

    /// Removes from the disk cache the objects that another leader has deleted.
    pub(crate) fn uncache_deleted(&self) -> Result<(), AppendError> {
        for objects in self.fetcher.objects_on_disk().chunks(CACHED_OBJECTS_AT_ONCE) {
            jobs::advance();
            let keys = Vec::from_iter(objects.iter().map(|it| record::object_key(*it)));
            let records = self.meta.get_all(&keys).map_err(refused)?;
            let deleted = objects.iter().zip(records).filter(|(_, record)| record.is_none());
            deleted.for_each(|(object, _)| self.fetcher.remove_from_disk(*object));
        }
        Ok(())
    }

    /// Replaces an object's metadata record. Returns `None` if another writer changed it first.
    pub(crate) fn replace(
        &self,
        object: ObjectId,
        version: Version,
        record: &ObjectRecord,
    ) -> Result<Option<Version>, AppendError> {
        let put = self.object_write(object, version, record);
        match self.write(vec![put]).and_then(|mut fates| fates.pop()) {
            None => Err(AppendError::Closed),
            Some(ResolvedWrite::Done(version)) => Ok(Some(version)),
            Some(ResolvedWrite::Lost { .. }) => Ok(None),
        }
    }
}

impl Erasure {
    /// Finds the work that earlier runs have left: objects to finish, to merge and to erase, and
    /// logs that may have pieces to release.
    pub(crate) fn look_for_unfinished(&mut self, shared: &Shared) -> Result<(), AppendError> {
        let (mut levels, mut last) = (BTreeMap::new(), None);
        shared.scan(keyspace::INDEX_RECORDS.key(), |(log, _), item| {
            if last.replace(log) == Some(log) {
                shared.wanted.lock().insert(LogId(log));
            }
            // A damaged record is reported when its log is read.
            if let Ok(record) = IndexRecord::decode(&item.stored.value, LogId(log)) {
                levels.extend(
                    record.pieces.iter().map(|it| (it.object, level_of(record.generation))),
                );
            }
            Ok(())
        })?;
        let mut sources = BTreeMap::new();
        shared.scan(keyspace::OBJECTS.key(), |(run, sequence), item| {
            let record = ObjectRecord::decode(&item.stored.value).map_err(refused)?;
            let object = ObjectId { run, sequence };
            if record.state != ObjectState::Named {
                if run == shared.run {
                    return Ok(());
                }
                shared.unfinished.lock().insert(object, 0);
            }
            let (level, source) =
                (levels.remove(&object).unwrap_or(0), Source::new(object, &record));
            if source.is_small(level, &shared.options) {
                sources.insert((record.since_ms, object), (level, source));
            }
            self.note_released(shared, object, &record)
        })?;
        shared.backlog.lock().add_older(sources.into_values());
        Ok(())
    }
}

impl Collector {
    /// Performs the next step for each object that is due. A failure to delete one object does not
    /// stop the others.
    pub(crate) fn finish_due(
        &mut self,
        shared: &Shared,
        now: i64,
        reclaimed: &mut Reclaimed,
    ) -> Result<(), AppendError> {
        let mut due: Vec<ObjectId> = Vec::new();
        due.extend(
            shared.unfinished.lock().iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id),
        );
        let mut failures = Vec::new();
        for objects in due.chunks(DELETIONS_AT_ONCE).take_while(|_| jobs::advance()) {
            let steps = each(objects, DELETIONS_AT_ONCE, |object| {
                let (act, mut freed) =
                    (shared.metered.for_act(Purpose::Collect), Reclaimed::default());
                (shared.finish(*object, now, &*act.store, &mut freed), act.asked(), freed)
            });
            for (object, (step, asked, freed)) in objects.iter().zip(steps) {
                let last = self.last.remove(object).unwrap_or_default();
                shared.ledger.share(Purpose::Collect, &asked, &last);
                reclaimed.files += freed.files;
                reclaimed.bytes += freed.bytes;
                match step {
                    Ok(Some(later)) => drop(shared.unfinished.lock().insert(*object, later)),
                    Ok(None) => drop(shared.unfinished.lock().remove(object)),
                    Err(error) => failures.push(error),
                }
            }
            if failures.len() >= FAILURES_MAX {
                break;
            }
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }
}
