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
//! crash has left. No step depends on listing the object store; `orphans` handles listings, and
//! `unfinished` the last steps of an object.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::Write;
use thetis_types::{Offset, jobs, set_of};

use super::Shared;
use super::commit::{taken_over, untouched};
use super::erasure::Erasure;
use super::index::{Filed, Index};
use super::log::{LoadError, LogState};
use super::orphans::Listing;
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexHead, ObjectState, Share};
use super::regroup::Passes;
use super::resend::ResolvedWrite;
use super::tombstones::Tombstone;
use super::trims::WrittenTrims;
use crate::error::refused;
use crate::{AppendError, LogId, Reclaimed};

/// How long the index head of a discarded log is kept, in milliseconds. The head fences a former
/// writer that has not noticed the discard. Afterwards, a bit in a `gone` record fences such
/// writers.
const TOMBSTONE_KEPT_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// Logs whose heads are written in one batch.
const LOGS_AT_ONCE: usize = 256;

/// The collector's state between rounds.
#[derive(Default)]
pub(crate) struct Collector {
    /// Pieces and index records that were removed from an index. A reader may still hold them.
    pub(crate) retired: Vec<Retired>,
    pub(crate) tombstones: Vec<Tombstone>,
    /// Logs with merged pieces, and when the sources of the merge may be deleted.
    pub(crate) merged: Vec<(i64, LogId)>,
    /// The trim offsets of logs that were last written to the bucket.
    told: WrittenTrims,
    /// The trim offsets of streams that were last written to the bucket.
    pub(crate) told_starts: WrittenTrims,
    /// The logs of deleted streams that were last written to the bucket.
    pub(crate) told_deleted: WrittenTrims,
    /// Whether the object records were scanned for the unfinished work of earlier runs.
    has_looked: bool,
    /// The logs that released each object last. They are charged for its deletion.
    pub(crate) last: BTreeMap<ObjectId, Vec<(LogId, u64)>>,
    pub(crate) erasure: Erasure,
    pub(crate) passes: Passes,
    /// Which of the passes takes the next step.
    pub(crate) turn: u32,
    listing: Listing,
}

/// The logs that the records of objects in use list.
type NamedLogs = BTreeMap<ObjectId, BTreeSet<LogId>>;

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
        self.forget_dead_damage();
        if let Some(away) = self.fault() {
            return Err(AppendError::Io { detail: away.what });
        }
        let mut collector = self.collector.lock();
        self.write_settled()?;
        // SUBTLE: checkpoint first. `still_naming` reads the stored indexes, so it would treat an
        // object as abandoned if only a commit record of an earlier run references it.
        self.checkpoint()?;
        if !collector.has_looked {
            collector.erasure.look_for_unfinished(self)?;
            self.uncache_deleted()?;
            collector.has_looked = true;
        }
        let now = self.clock.wall_ms();
        let (due, left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut collector.merged).into_iter().partition(|(at, _)| *at <= now);
        collector.merged = left;
        let mut wanted = std::mem::take(&mut *self.wanted.lock());
        wanted.extend(due.into_iter().map(|(_, log)| log));
        let retry = |_: &AppendError| self.wanted.lock().extend(&wanted);
        let logs = self
            .with_indexes(wanted.iter().filter_map(|log| self.known(*log)))
            .inspect_err(retry)?;
        for logs in logs.chunks(LOGS_AT_ONCE) {
            collector.retire(self, logs).inspect_err(retry)?;
            logs.iter()
                .try_for_each(|log| collector.erasure.note_trimmed(self, log))
                .inspect_err(retry)?;
        }
        self.tell_starts(&mut collector.told_starts)?;
        collector.tell_deleted(self)?;
        if !collector.retired.is_empty() {
            self.tell_trims(&mut collector.told)?;
        }
        collector.release(self)?;
        collector.erasure.look_at_unclaimed(self)?;
        collector.erasure.knows_earlier = true;
        collector.drop_tombstones(self)?;
        let mut reclaimed = Reclaimed::default();
        let finished = collector.finish_due(self, now, &mut reclaimed);
        let listed = collector.listing.list_some(self, &mut reclaimed);
        self.figures.deleted.fetch_add(reclaimed.files, Ordering::Relaxed);
        // Last, so that no deletion waits for it.
        collector.erasure.schedule_erasure(self);
        let merging = collector.merge_due(self);
        collector.forget_idle(self);
        merging.and(finished).and(listed).map(|()| reclaimed)
    }

    /// Loads the indexes of `logs`. A log with a damaged index is reported and left out, so that it
    /// holds up no other.
    pub(crate) fn with_indexes(
        &self,
        logs: impl Iterator<Item = Arc<LogState>>,
    ) -> Result<Vec<Arc<LogState>>, AppendError> {
        let mut sound = Vec::new();
        for log in logs {
            jobs::advance();
            match log.index(&*self.meta) {
                Ok(_) => sound.push(log),
                Err(error @ LoadError::Meta { .. }) => return Err(refused(error)),
                Err(error @ LoadError::Record { .. }) => {
                    jobs::failed(log.stream, error);
                    self.wants_collecting(&log);
                }
            }
        }
        Ok(sound)
    }

    /// Writes the pending updates of object records.
    pub(crate) fn write_settled(&self) -> Result<(), AppendError> {
        let settled = std::mem::take(&mut *self.settled.lock());
        self.write(settled).map(drop).ok_or(AppendError::Closed)
    }

    /// The index records of a log that are no longer needed: their merged replacements are old
    /// enough and are known to exist.
    fn unneeded(
        &self,
        log: LogId,
        index: &Index,
        named: &mut NamedLogs,
    ) -> Result<Vec<Arc<Filed>>, AppendError> {
        let since_ms = self.clock.expiry_ms().saturating_sub(self.options.sources_kept_ms());
        let mut unneeded = Vec::new();
        for (filed, better) in index.superseded(since_ms) {
            // SUBTLE: an owner that was stalled for a long time may have referenced an object that
            // was already deleted as abandoned. The object's own record shows that.
            let mut is_there = true;
            for object in better {
                if let Entry::Vacant(unknown) = named.entry(object) {
                    let record = self.object_record(object)?.map(|(record, _)| record);
                    let record = record.filter(|record| record.state == ObjectState::Named);
                    unknown.insert(set_of(record.iter().flat_map(|it| &it.logs).map(|it| it.log)));
                }
                is_there &= named[&object].contains(&log);
            }
            if is_there {
                unneeded.push(filed);
            }
        }
        Ok(unneeded)
    }
}

impl Erasure {
    /// Checks objects with a slice that its log has released, or has never referred to.
    fn look_at_unclaimed(&mut self, shared: &Shared) -> Result<(), AppendError> {
        let unclaimed = shared.unclaimed.lock().clone();
        for object in unclaimed {
            match shared.object_record(object)? {
                // The outcome of its commit is not written yet.
                Some((record, _)) if record.state == ObjectState::Prepared => continue,
                Some((record, _)) if record.state == ObjectState::Named => {
                    self.note_released(shared, object, &record)?;
                }
                Some(_) => drop(shared.unfinished.lock().insert(object, 0)),
                None => {}
            }
            shared.unclaimed.lock().remove(&object);
        }
        Ok(())
    }
}

impl Collector {
    /// Removes from the indexes of `logs` the data that is trimmed, discarded or replaced by a
    /// merge.
    fn retire(&mut self, shared: &Shared, logs: &[Arc<LogState>]) -> Result<(), AppendError> {
        let (mut unneeded, mut named) = (Vec::new(), NamedLogs::new());
        for log in logs {
            jobs::advance();
            let index = log.index(&*shared.meta).map_err(refused)?;
            let its = shared.unneeded(log.id, &index, &mut named)?;
            if its.iter().flat_map(|it| &it.record.pieces).any(|it| index.is_shunned(it.object)) {
                // A merged slice is damaged, so its sources must be found and merged again.
                self.has_looked = false;
            }
            if index.superseded(i64::MAX).len() > its.len() {
                // Some replacements are too recent or not yet known to exist, so check again later.
                let later = shared.clock.wall_ms().saturating_add(shared.options.sources_kept_ms());
                self.merged.push((later, log.id));
            }
            unneeded.push(its);
        }
        let _publishing = shared.publishing.lock();
        let mut writes = Vec::new();
        let mut steps = Vec::new();
        for (log, unneeded) in logs.iter().zip(unneeded) {
            steps.extend(self.leave(shared, log, unneeded, &mut writes)?);
        }
        let fates = shared.write(writes).ok_or(AppendError::Closed)?;
        for Leaving { before, mut after, place, retired } in steps {
            let log = &retired.log;
            match place.map(|place| &fates[place]) {
                None => {}
                Some(ResolvedWrite::Done(version)) => {
                    after = after.stored(*version);
                    log.lock().unsaved = Vec::new();
                }
                Some(ResolvedWrite::Lost { current, .. }) => {
                    match untouched(log, &before, current.as_ref()) {
                        Some(same) => {
                            log.lock().install(same);
                            shared.wants_collecting(log);
                        }
                        None => log.fence(taken_over(log, current.as_ref())),
                    }
                    continue;
                }
            }
            if let (true, Some(version)) = (after.head.discarded_ms != 0, after.version) {
                let until_ms = after.head.discarded_ms.saturating_add(TOMBSTONE_KEPT_MS);
                self.tombstones.push(Tombstone {
                    until_ms,
                    log: log.id,
                    stream: log.stream,
                    version,
                });
                shared.logs.write().remove(&log.id);
                shared.ledger.forget(log.id);
            }
            drop(before);
            log.lock().install(after);
            if !retired.objects().is_empty() {
                self.retired.push(retired);
            }
        }
        Ok(())
    }

    /// Computes what one log releases, and adds a write of its head if one is needed.
    fn leave(
        &self,
        shared: &Shared,
        log: &Arc<LogState>,
        unneeded: Vec<Arc<Filed>>,
        writes: &mut Vec<Write>,
    ) -> Result<Option<Leaving>, AppendError> {
        let index = log.index(&*shared.meta).map_err(refused)?;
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
        let retired = if index.head.left.is_empty() { &[][..] } else { &self.retired };
        let known = retired.iter().filter(|retired| retired.log.id == log.id);
        let known: BTreeSet<ObjectId> = set_of(known.flat_map(Retired::objects));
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
                discarded_ms: if is_discarded { shared.clock.wall_ms().max(1) } else { 0 },
                left: index.head.left.iter().copied().chain(leaves).collect(),
                pieces: index.head.pieces.iter().filter(|piece| is_kept(piece)).cloned().collect(),
                ..index.head.clone()
            };
            place = Some(writes.len());
            writes.push(shared.head_write(log.id, &index, &after.head));
        }
        let retired = Retired { log: Arc::clone(log), pieces, records, left };
        Ok(Some(Leaving { before: index, after, place, retired }))
    }

    /// Updates the metadata records of released objects, so that they no longer list the logs that
    /// released them. Skips pieces that a reader still holds.
    fn release(&mut self, shared: &Shared) -> Result<(), AppendError> {
        let retired = std::mem::take(&mut self.retired);
        let (free, held): (Vec<_>, Vec<_>) = retired.into_iter().partition(Retired::is_free);
        self.retired = held;
        let kept = match self.strike_off(shared, &free) {
            Ok(kept) => kept,
            Err(error) => {
                self.retired.extend(free);
                return Err(error);
            }
        };
        let is_kept = |retired: &Retired| !retired.objects().is_disjoint(&kept);
        let (again, done): (Vec<_>, Vec<_>) = free.into_iter().partition(is_kept);
        self.retired.extend(again);
        let keys = done.iter().flat_map(|retired| {
            retired.records.iter().map(|filed| record::record_key(retired.log.id, filed.number))
        });
        let deletes: Vec<Write> = keys.map(Write::delete).collect();
        let count = deletes.len() as u64;
        shared.write(deletes).ok_or(AppendError::Closed)?;
        shared.figures.unfiled.fetch_add(count, Ordering::Relaxed);
        let _publishing = shared.publishing.lock();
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
        &mut self,
        shared: &Shared,
        free: &[Retired],
    ) -> Result<BTreeSet<ObjectId>, AppendError> {
        let mut leaving: BTreeMap<ObjectId, BTreeSet<LogId>> = BTreeMap::new();
        for retired in free {
            let index = retired.log.index(&*shared.meta).map_err(refused)?;
            // SUBTLE: a reader may have reloaded the index, and the retired records are still in
            // metadata.
            let index = index.unfiled(&retired.records);
            // A crash can leave a piece in two places.
            let named: BTreeSet<ObjectId> = set_of(index.pieces().map(|piece| piece.object));
            for object in &retired.objects() - &named {
                leaving.entry(object).or_default().insert(retired.log.id);
            }
        }
        let mut writes = Vec::new();
        let mut struck = Vec::new();
        for (object, logs) in leaving {
            let Some((record, version)) = shared.object_record(object)? else { continue };
            let stays = |share: &&Share| !logs.contains(&share.log);
            let left = record.logs.iter().filter(stays).copied().collect();
            let record = record.left_to(left, shared.clock.wall_ms());
            writes.push(shared.object_write(object, version, &record));
            struck.push((object, record, logs));
        }
        let fates = shared.write(writes).ok_or(AppendError::Closed)?;
        let (mut kept, mut gone) = (BTreeSet::new(), BTreeSet::new());
        for ((object, record, logs), fate) in struck.into_iter().zip(fates) {
            match fate {
                ResolvedWrite::Lost { .. } => drop(kept.insert(object)),
                ResolvedWrite::Done(_) if record.logs.is_empty() => {
                    shared.unfinished.lock().insert(object, 0);
                    self.erasure.forget(object);
                    gone.insert(object);
                    // A deleted log needs no cost accounting.
                    let alive = logs.into_iter().filter(|log| shared.known(*log).is_some());
                    self.last.insert(object, alive.map(|log| (log, 1)).collect());
                }
                ResolvedWrite::Done(_) => drop(shared.unclaimed.lock().insert(object)),
            }
        }
        shared.backlog.lock().remove(&gone);
        Ok(kept)
    }

    /// Drops from memory each index that was not used since the last round.
    fn forget_idle(&self, shared: &Shared) {
        let _publishing = shared.publishing.lock();
        let busy: BTreeSet<LogId> = set_of(self.retired.iter().map(|retired| retired.log.id));
        for log in shared.logs.read().values().filter(|log| !busy.contains(&log.id)) {
            log.lock().forget_index();
        }
    }
}
