//! The collector reclaims space: the slices that a log has released, and objects that no log
//! references any more. It proves that an object is safe to delete (invariant COLLECT-SAFE). Only
//! trims and discards by the stream's owner make data dead.
//!
//! ```text
//!  log     trim, discard --> the index drops a slice --> no reader holds it --> its record forgets the log
//!  object  prepared --> named by n logs --> ... by none: going --> deleted --> its record goes
//!             \--> abandoned: its creation may be in flight; found to be named, or deleted twice
//! ```
//!
//! Each arrow is one conditional write that can be repeated, so the next call finds whatever a
//! crash has left. No step depends on listing the object store; `orphans` handles listings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::{Condition, KeyRange, PAGE_ITEMS_MAX, Version, Write};
use thetis_object::ObjectStore;
use thetis_object::metered::Purpose;
use thetis_types::{Offset, jobs};

use super::Shared;
use super::commit::{taken_over, untouched};
use super::hollow::Hollow;
use super::index::{Filed, Index};
use super::log::{self, LogState};
use super::orphans::Listing;
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexHead, ObjectRecord, ObjectState, Share};
use super::regroup::Round;
use super::resend::ResolvedWrite;
use super::trims::WrittenTrims;
use crate::error::refused;
use crate::{AppendError, LogId, Reclaimed};

/// How long the index head of a discarded log is kept, in milliseconds. The head fences a former
/// writer that has not noticed the discard. Afterwards, a bit in a `gone` record fences such
/// writers.
const TOMBSTONE_KEPT_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// A round gives up after this many failed deletions, because the store is probably unavailable.
const FAILURES_MAX: usize = 8;

/// Logs whose heads are written in one batch.
const LOGS_AT_ONCE: usize = 256;

/// The collector's state between rounds.
#[derive(Default)]
pub(crate) struct Collector {
    /// Pieces and index records that were removed from an index. A reader may still hold them.
    pub(crate) retired: Vec<Retired>,
    /// Heads of discarded logs, and when each may be deleted.
    pub(crate) tombstones: Vec<(i64, LogId, Version)>,
    /// Logs with merged pieces, and when the sources of the merge may be deleted.
    pub(crate) merged: Vec<(i64, LogId)>,
    /// The trim offsets of logs that were last written to the bucket.
    told: WrittenTrims,
    /// The trim offsets of streams that were last written to the bucket.
    pub(crate) told_starts: WrittenTrims,
    /// Whether the object records were scanned for the unfinished work of earlier runs.
    has_looked: bool,
    /// The logs that released each object last. They are charged for its deletion.
    last: BTreeMap<ObjectId, Vec<(LogId, u64)>>,
    /// Objects that are mostly dead.
    pub(crate) hollow: Hollow,
    listing: Listing,
}

/// A log's pending release of pieces and index records.
struct Leaving {
    before: Arc<Index>,
    after: Index,
    /// The position of the head write in its batch, if the head must be written.
    place: Option<usize>,
    retired: Retired,
}

/// The pieces and index records that one log has released.
pub(crate) struct Retired {
    pub(crate) log: Arc<LogState>,
    pieces: Vec<Arc<Piece>>,
    records: Vec<Arc<Filed>>,
    /// Objects released by an earlier run, whose metadata records may still list the log.
    left: Vec<ObjectId>,
}

impl Retired {
    /// Whether all readers that started before the release have finished.
    fn is_free(&self) -> bool {
        self.readers() == 0
    }

    /// The approximate number of readers that still hold the released pieces.
    pub(crate) fn readers(&self) -> usize {
        let pieces = self.pieces.iter().map(Arc::strong_count);
        let records = self.records.iter().map(Arc::strong_count);
        pieces.chain(records).max().unwrap_or(1) - 1
    }

    pub(crate) fn objects(&self) -> BTreeSet<ObjectId> {
        let records = self.records.iter().flat_map(|filed| &filed.record.pieces);
        let pieces = self.pieces.iter().chain(records).map(|piece| piece.object);
        pieces.chain(self.left.iter().copied()).collect()
    }
}

impl Shared {
    /// Marks the log for the collector's next round.
    pub(crate) fn wants_collecting(&self, log: &Arc<LogState>) {
        self.wanted.lock().insert(log.id);
    }

    /// Runs one round of collection. The next round retries any failures.
    pub(crate) fn collect(&self) -> Result<Reclaimed, AppendError> {
        if let Some(away) = self.fault() {
            return Err(AppendError::Io { detail: away.what });
        }
        let mut collector = self.collector.lock();
        let stopped = || AppendError::Closed;
        let settled = std::mem::take(&mut *self.settled.lock());
        self.write(settled).ok_or_else(stopped)?;
        // SUBTLE: checkpoint first. `still_naming` reads the stored indexes, so it would treat an
        // object as abandoned if only a commit record of an earlier run references it.
        self.checkpoint()?;
        if !collector.has_looked {
            self.look_for_unfinished(&mut collector.hollow)?;
            collector.has_looked = true;
        }
        self.look_at_unclaimed(&mut collector.hollow)?;
        let now = self.clock.wall_ms();
        let (due, left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut collector.merged).into_iter().partition(|(at, _)| *at <= now);
        collector.merged = left;
        let mut wanted = std::mem::take(&mut *self.wanted.lock());
        wanted.extend(due.into_iter().map(|(_, log)| log));
        let logs = Vec::from_iter(wanted.iter().filter_map(|log| self.known(*log)));
        let retry = |_: &AppendError| self.wanted.lock().extend(&wanted);
        for logs in logs.chunks(LOGS_AT_ONCE) {
            self.retire(logs, &mut collector).inspect_err(retry)?;
        }
        // What is due is deleted although merging fails.
        let mut merged = Vec::new();
        let merging = self.merge_all(&logs, &mut collector, &mut merged).inspect_err(retry);
        let until = now.saturating_add(self.sources_kept_ms());
        collector.merged.extend(merged.into_iter().map(|log| (until, log)));
        self.tell_starts(&mut collector.told_starts)?;
        if !collector.retired.is_empty() {
            self.tell_trims(&mut collector.told)?;
        }
        self.release(&mut collector)?;
        self.drop_tombstones(&mut collector)?;
        self.forget_idle(&collector);
        let mut reclaimed = Reclaimed::default();
        let finished = self.finish_due(now, &mut collector, &mut reclaimed);
        let listed = self.list_some(&mut collector.listing, &mut reclaimed);
        self.figures.deleted.fetch_add(reclaimed.files, Ordering::Relaxed);
        merging.and(finished).and(listed).map(|()| reclaimed)
    }

    /// Checks objects that contain a slice of a log that was discarded or fenced before the
    /// object's commit. No log will ever release such a slice.
    fn look_at_unclaimed(&self, hollow: &mut Hollow) -> Result<(), AppendError> {
        let unclaimed = self.unclaimed.lock().clone();
        for object in unclaimed {
            match self.object_record(object)? {
                // The outcome of its commit is not written yet.
                Some((record, _)) if record.state == ObjectState::Prepared => continue,
                Some((record, _)) if record.state == ObjectState::Named => {
                    hollow.see(object, &record)
                }
                Some(_) => drop(self.unfinished.lock().insert(object, 0)),
                None => {}
            }
            self.unclaimed.lock().remove(&object);
        }
        Ok(())
    }

    /// Performs the next step for each object that is due. A failure to delete one object does not
    /// stop the others.
    fn finish_due(
        &self,
        now: i64,
        collector: &mut Collector,
        reclaimed: &mut Reclaimed,
    ) -> Result<(), AppendError> {
        let mut due: Vec<ObjectId> = Vec::new();
        due.extend(self.unfinished.lock().iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
        let mut failures = Vec::new();
        for object in due.into_iter().take_while(|_| jobs::advance()) {
            let act = self.metered.for_act(Purpose::Collect);
            let step = self.finish(object, now, &*act.store, reclaimed);
            let last = collector.last.remove(&object).unwrap_or_default();
            self.ledger.share(Purpose::Collect, &act.asked(), &last);
            match step {
                Ok(Some(later)) => drop(self.unfinished.lock().insert(object, later)),
                Ok(None) => drop(self.unfinished.lock().remove(&object)),
                Err(error) => failures.push(error),
            }
            if failures.len() >= FAILURES_MAX {
                break;
            }
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// Merges the pieces of `logs`, and adds the logs that have changed to `merged`.
    fn merge_all(
        &self,
        logs: &[Arc<LogState>],
        collector: &mut Collector,
        merged: &mut Vec<LogId>,
    ) -> Result<(), AppendError> {
        let mut round = Round::default();
        let merging: Result<(), AppendError> = logs.iter().try_for_each(|log| {
            if self.merge_some(log, &mut round)? {
                merged.push(log.id);
            }
            Ok(())
        });
        let merging =
            merging.and_then(|()| self.empty_some(&mut collector.hollow, &mut round, merged));
        self.account(&round);
        merging
    }

    fn sources_kept_ms(&self) -> i64 {
        i64::try_from(self.options.sources_kept.as_millis()).unwrap_or(i64::MAX)
    }

    /// Finds three things: objects that an earlier run left unfinished, hollow objects, and logs
    /// that may contain merged pieces.
    fn look_for_unfinished(&self, hollow: &mut Hollow) -> Result<(), AppendError> {
        let mut range = Some(KeyRange::under(record::objects()));
        while let Some(part) = range {
            let page = self.meta.range(&part, PAGE_ITEMS_MAX).map_err(|error| refused(&error))?;
            for item in page.items {
                let record = ObjectRecord::decode(&item.stored.value).map_err(|e| refused(&e))?;
                let (run, sequence) = record::numbers_in(&item.key).map_err(|e| refused(&e))?;
                let object = ObjectId { run, sequence };
                if record.state != ObjectState::Named && run != self.run {
                    self.unfinished.lock().insert(object, 0);
                }
                hollow.see(object, &record);
            }
            range = page.next;
        }
        let mut range = Some(KeyRange::under(record::records()));
        let mut last = None;
        while let Some(part) = range {
            let page = self.meta.range(&part, PAGE_ITEMS_MAX).map_err(|error| refused(&error))?;
            for item in page.items {
                let (log, _) = record::numbers_in(&item.key).map_err(|e| refused(&e))?;
                if last.replace(log) == Some(log) {
                    self.wanted.lock().insert(LogId(log));
                }
            }
            range = page.next;
        }
        Ok(())
    }

    /// The index records of a log that are no longer needed: their merged replacements are old
    /// enough and are known to exist.
    fn unneeded(&self, log: LogId, index: &Index) -> Result<Vec<Arc<Filed>>, AppendError> {
        let since_ms = self.clock.expiry_ms().saturating_sub(self.sources_kept_ms());
        let mut unneeded = Vec::new();
        for (filed, better) in index.superseded(since_ms) {
            // SUBTLE: an owner that was stalled for a long time may have referenced an object that
            // was already deleted as abandoned. The object's own record shows that.
            let mut is_there = true;
            for object in better {
                let record = self.object_record(object)?;
                is_there &= record.is_some_and(|(record, _)| {
                    record.state == ObjectState::Named
                        && record.logs.iter().any(|share| share.log == log)
                });
            }
            if is_there {
                unneeded.push(filed);
            }
        }
        Ok(unneeded)
    }

    /// Removes from the indexes of `logs` the data that is trimmed, discarded or replaced by a
    /// merge.
    fn retire(&self, logs: &[Arc<LogState>], collector: &mut Collector) -> Result<(), AppendError> {
        let mut unneeded = Vec::new();
        for log in logs {
            let index = log.index(&*self.meta).map_err(|error| refused(&error))?;
            let its = self.unneeded(log.id, &index)?;
            if index.superseded(i64::MAX).len() > its.len() {
                // Some replacements are too recent or not yet known to exist, so check again later.
                let later = self.clock.wall_ms().saturating_add(self.sources_kept_ms());
                collector.merged.push((later, log.id));
            }
            unneeded.push(its);
        }
        let _publishing = self.publishing.lock();
        let mut writes = Vec::new();
        let mut steps = Vec::new();
        for (log, unneeded) in logs.iter().zip(unneeded) {
            steps.extend(self.leave(log, unneeded, collector, &mut writes)?);
        }
        let mut fates: Vec<Option<ResolvedWrite>> =
            self.write(writes).ok_or(AppendError::Closed)?.into_iter().map(Some).collect();
        for Leaving { before, mut after, place, retired } in steps {
            let log = &retired.log;
            match place.and_then(|place| fates[place].take()) {
                None => {}
                Some(ResolvedWrite::Done(version)) => {
                    after = after.stored(version);
                    log.lock().unsaved = Vec::new();
                }
                Some(ResolvedWrite::Lost { current, .. }) => {
                    match untouched(log, &before, current.as_ref()) {
                        Some(same) => {
                            log.lock().install(same);
                            self.wants_collecting(log);
                        }
                        None => log.fence(taken_over(log, current.as_ref())),
                    }
                    continue;
                }
            }
            if let (true, Some(version)) = (after.head.discarded_ms != 0, after.version) {
                let until = after.head.discarded_ms.saturating_add(TOMBSTONE_KEPT_MS);
                collector.tombstones.push((until, log.id, version));
                self.logs.write().remove(&log.id);
                self.ledger.forget(log.id);
            }
            drop(before);
            log.lock().install(after);
            if !retired.objects().is_empty() {
                collector.retired.push(retired);
            }
        }
        Ok(())
    }

    /// Computes what one log releases, and adds a write of its head if one is needed.
    fn leave(
        &self,
        log: &Arc<LogState>,
        unneeded: Vec<Arc<Filed>>,
        collector: &Collector,
        writes: &mut Vec<Write>,
    ) -> Result<Option<Leaving>, AppendError> {
        let index = log.index(&*self.meta).map_err(|error| refused(&error))?;
        let (trim, is_discarded, is_ours) = {
            let inner = log.lock();
            (inner.trim, inner.discarded, inner.committed == index.head.head)
        };
        if log.is_fenced() || !is_ours {
            return Ok(None);
        }
        let before = if is_discarded { Offset(u64::MAX) } else { trim };
        let (pieces, mut records) = index.dead(before);
        let is_new_tombstone = is_discarded && index.head.discarded_ms == 0;
        let is_trimmed = !records.is_empty() && !is_discarded;
        // This run's releases are already tracked with their readers. The rest are from an earlier
        // run.
        let known = collector.retired.iter().filter(|retired| retired.log.id == log.id);
        let known: BTreeSet<ObjectId> = known.flat_map(Retired::objects).collect();
        let left =
            index.head.left.iter().filter(|object| !known.contains(object)).copied().collect();
        records.extend(unneeded.into_iter().filter(|filed| filed.record.range().end > before));
        let mut after = index.unfiled(&records);
        let mut place = None;
        if is_new_tombstone || !pieces.is_empty() || is_trimmed {
            let is_kept = |piece: &Arc<Piece>| piece.range.end > before;
            let leaves = pieces.iter().map(|piece| piece.object);
            after.head = IndexHead {
                start: index.head.start.max(trim),
                discarded_ms: if is_discarded { self.clock.wall_ms().max(1) } else { 0 },
                left: index.head.left.iter().copied().chain(leaves).collect(),
                pieces: index.head.pieces.iter().filter(|piece| is_kept(piece)).cloned().collect(),
                ..index.head.clone()
            };
            place = Some(writes.len());
            writes.push(self.head_write(log.id, &index, &after.head));
        }
        let retired = Retired { log: Arc::clone(log), pieces, records, left };
        Ok(Some(Leaving { before: index, after, place, retired }))
    }

    /// Updates the metadata records of released objects, so that they no longer list the logs that
    /// released them. Skips pieces that a reader still holds.
    fn release(&self, collector: &mut Collector) -> Result<(), AppendError> {
        let retired = std::mem::take(&mut collector.retired);
        let (free, held): (Vec<_>, Vec<_>) = retired.into_iter().partition(Retired::is_free);
        collector.retired = held;
        let kept = match self.strike_off(&free, collector) {
            Ok(kept) => kept,
            Err(error) => {
                collector.retired.extend(free);
                return Err(error);
            }
        };
        let is_kept = |retired: &Retired| !retired.objects().is_disjoint(&kept);
        let (again, done): (Vec<_>, Vec<_>) = free.into_iter().partition(is_kept);
        collector.retired.extend(again);
        let keys = done.iter().flat_map(|retired| {
            retired.records.iter().map(|filed| record::record_key(retired.log.id, filed.number))
        });
        let deletes: Vec<Write> = keys.map(Write::delete).collect();
        let count = deletes.len() as u64;
        self.write(deletes).ok_or(AppendError::Closed)?;
        self.figures.unfiled.fetch_add(count, Ordering::Relaxed);
        let _publishing = self.publishing.lock();
        for retired in done {
            let mut inner = retired.log.lock();
            if let Some(index) = inner.index.clone().filter(|index| !index.head.left.is_empty()) {
                // The next write of the head saves this change. A crash before then only repeats
                // the release.
                let objects = retired.objects();
                let mut next = Index::clone(&index);
                next.head.left.retain(|object| !objects.contains(object));
                inner.install(next);
            }
        }
        Ok(())
    }

    /// Removes logs from the metadata records of the objects that they released. Returns the
    /// objects whose records were changed concurrently.
    fn strike_off(
        &self,
        free: &[Retired],
        collector: &mut Collector,
    ) -> Result<BTreeSet<ObjectId>, AppendError> {
        let mut leaving: BTreeMap<ObjectId, BTreeSet<LogId>> = BTreeMap::new();
        for retired in free {
            let index = retired.log.index(&*self.meta).map_err(|error| refused(&error))?;
            // SUBTLE: a reader may have reloaded the index, and the retired records are still in
            // metadata.
            let index = index.unfiled(&retired.records);
            // A crash can leave a piece in two places.
            for object in retired.objects().into_iter().filter(|object| !index.names(*object)) {
                leaving.entry(object).or_default().insert(retired.log.id);
            }
        }
        let mut writes = Vec::new();
        let mut struck = Vec::new();
        for (object, logs) in leaving {
            let Some((record, version)) = self.object_record(object)? else { continue };
            let stays = |share: &&Share| !logs.contains(&share.log);
            let left = record.logs.iter().filter(stays).copied().collect();
            let record = record.left_to(left, self.clock.wall_ms());
            writes.push(self.object_write(object, version, &record));
            struck.push((object, record, logs));
        }
        let fates = self.write(writes).ok_or(AppendError::Closed)?;
        let mut kept = BTreeSet::new();
        for ((object, record, logs), fate) in struck.into_iter().zip(fates) {
            collector.hollow.leave(object, &logs);
            match fate {
                ResolvedWrite::Lost { .. } => drop(kept.insert(object)),
                ResolvedWrite::Done(_) if record.logs.is_empty() => {
                    self.unfinished.lock().insert(object, 0);
                    // A deleted log needs no cost accounting.
                    let alive = logs.into_iter().filter(|log| self.known(*log).is_some());
                    collector.last.insert(object, alive.map(|log| (log, 1)).collect());
                }
                ResolvedWrite::Done(_) => collector.hollow.see(object, &record),
            }
        }
        Ok(kept)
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
        let wait = i64::try_from(self.options.abandoned_after.as_millis()).unwrap_or(i64::MAX);
        let over = record.since_ms.saturating_add(wait);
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
        if record.state == ObjectState::Abandoned {
            record.logs = self.still_naming(object, &record.logs)?;
            if !record.logs.is_empty() {
                record.state = ObjectState::Named;
                self.replace(object, version, &record)?;
            }
        }
        if record.state == ObjectState::Named {
            return Ok(None);
        }
        objects.delete(&object.key()).map_err(|error| refused(&error))?;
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
            loop {
                let stream = thetis_types::StreamId(0);
                let index = log::load(&*self.meta, *id, stream).map_err(|error| refused(&error))?;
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
        let stored = self.meta.get(&record::object_key(object)).map_err(|error| refused(&error))?;
        let Some(stored) = stored else { return Ok(None) };
        let record = ObjectRecord::decode(&stored.value).map_err(|error| refused(&error))?;
        Ok(Some((record, stored.version)))
    }

    /// Replaces an object's metadata record. Returns `None` if another writer changed it first.
    fn replace(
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

    /// Drops from memory each index that was not used since the last round.
    fn forget_idle(&self, collector: &Collector) {
        let _publishing = self.publishing.lock();
        let busy: BTreeSet<LogId> =
            collector.retired.iter().map(|retired| retired.log.id).collect();
        for log in self.logs.read().values().filter(|log| !busy.contains(&log.id)) {
            log.lock().forget_index();
        }
    }
}
