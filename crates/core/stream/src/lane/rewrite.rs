//! Rewrites the sealed segments of a stream as one segment that covers the same offsets with fewer
//! bytes. Compaction uses this to drop records that were overwritten.
//!
//! ```text
//! before    | segment 1 | segment 2 | open segment ->
//! rewriting | segment 1 | segment 2 | segment 3 | open ->      new log: |=======...
//! finished  |======= new log =======|===========| open ->
//! ```
//!
//! Readers see the old entries or the new ones, never a mix, because a single write of the stream's
//! record replaces the old logs with the new one (invariant PUBLISH). A crash can leave logs that
//! no stream references. The next start recognises these logs from a list that was written before
//! the rewrite.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::MetaError;
use thetis_types::{
    AttemptId, Durability, Entry, Epoch, HeadVersion, Home, Offset, OffsetRange, StoredEntry,
    planted, thread,
};
use thetis_wal::{Append as WalAppend, Log, LogId, Position, Priority};

use super::{RecordLock, StoredCopy, Stream, uploader};
use crate::error::StreamError;
use crate::record::{Segment, StreamRecord};

/// A stream with this many segments counts as fragmented.
const FRAGMENTED_SEGMENTS_MIN: usize = 8;

/// A rewrite in progress, which covers the records that the stream had when the rewrite began.
/// Dropping an unfinished rewrite changes nothing.
pub struct Rewriting {
    stream: Stream,
    log: Arc<dyn Log>,
    /// The same entries in objects, if the stream is [backed up](crate::Uploads::back_up), and the position of the last one.
    backup: Option<(Arc<dyn Log>, Option<Position>)>,
    segment: Segment,
    /// The logs that it replaces.
    replaced: Vec<LogId>,
    /// The segments that begin below this offset stay as they are.
    kept_below: Offset,
    /// Where the next entry begins.
    next: Offset,
    until: Offset,
    version: HeadVersion,
    at: Option<Position>,
    /// The stream's record may reference the new log, so a drop must not discard it.
    may_be_named: bool,
}

/// Opens and rewrites the segments of a stream.
#[derive(Clone, Copy)]
pub struct Segments<'a> {
    stream: &'a Stream,
}

impl Stream {
    /// Its segments, for compaction.
    #[must_use]
    pub fn segments(&self) -> Segments<'_> {
        Segments { stream: self }
    }
}

impl Segments<'_> {
    /// The first offset of the open segment. Earlier records were rewritten, or were written before
    /// appends last changed engines.
    #[must_use]
    pub fn open_from(self) -> Offset {
        self.stream.lane.open.lock().copies.as_ref().map_or(Offset(0), |copies| copies.start)
    }

    /// Starts a rewrite of all committed records, and opens a new segment for later appends.
    /// Appends are paused for one metadata write. `None` if there is nothing to rewrite.
    ///
    /// # Errors
    /// Metadata or the WAL failed, or objects are too far behind: try again later.
    pub fn rewrite(self) -> Result<Option<Rewriting>, StreamError> {
        self.open_segment()?;
        self.rewrite_sealed(Offset(0))
    }

    /// Opens a new segment for later appends, unless the open one is empty.
    ///
    /// # Errors
    /// As [`Segments::rewrite`].
    pub fn open_segment(self) -> Result<(), StreamError> {
        let lock = RecordLock::of(self.stream);
        lock.change_profile(self.stream.profile(), true)
    }

    /// Where the first segment after the committed offset `at` begins. Opens one if there is none.
    ///
    /// # Errors
    /// As [`Segments::rewrite`].
    pub fn segment_after(self, at: Offset) -> Result<Offset, StreamError> {
        if self.open_from() <= at {
            self.open_segment()?;
        }
        let (record, _) = self.stream.lane.shared.record(self.stream.lane.id)?;
        let start = record.segments.iter().map(|it| it.start).find(|start| *start > at);
        Ok(start.unwrap_or_else(|| self.open_from()))
    }

    /// Whether failed rewrites have left many segments from `from` on. The number of segments is limited, so the
    /// next try should use [`Segments::rewrite_sealed`].
    ///
    /// # Errors
    /// Metadata failed.
    pub fn is_fragmented(self, from: Offset) -> Result<bool, StreamError> {
        let (record, _) = self.stream.lane.shared.record(self.stream.lane.id)?;
        let count = record.segments.iter().filter(|it| it.start >= from).count();
        Ok(count >= FRAGMENTED_SEGMENTS_MIN && record.trim < self.open_from())
    }

    /// Starts a rewrite of the records before [`Segments::open_from`], without adding a segment. `kept_below`
    /// is 0, or the start of a segment: the records before it stay as they are.
    ///
    /// # Errors
    /// Metadata failed: try again later.
    pub fn rewrite_sealed(self, kept_below: Offset) -> Result<Option<Rewriting>, StreamError> {
        let lane = &self.stream.lane;
        let _lock = RecordLock::of(self.stream);
        let (record, _) = lane.shared.record(lane.id)?;
        let chain = record.chain(lane.id);
        let (open, sealed) = chain.split_last().expect("a chain has an open segment");
        let from = record.earlier_range().map_or(record.trim.max(chain[0].start), |it| it.start);
        let from = from.max(kept_below);
        let is_boundary = kept_below == Offset(0) || chain.iter().any(|it| it.start == kept_below);
        if from >= open.start || !is_boundary {
            return Ok(None);
        }
        let replaced = sealed.iter().filter(|it| it.start >= kept_below).map(|it| it.log).collect();
        let mut rewriting =
            self.begin_rewriting(&record, OffsetRange::new(from, open.start), replaced)?;
        rewriting.kept_below = kept_below;
        Ok(Some(rewriting))
    }

    /// Starts a rewrite of `range`, which is stored in earlier parts and in the `replaced` logs.
    pub(super) fn begin_rewriting(
        self,
        record: &StreamRecord,
        range: OffsetRange,
        replaced: Vec<LogId>,
    ) -> Result<Rewriting, StreamError> {
        let (lane, profile) = (&self.stream.lane, self.stream.profile());
        let has_backup = lane.is_backed_up();
        let home =
            if profile.needs_objects() && !has_backup { Home::Object } else { profile.home() };
        let log = lane.shared.new_log(lane.id, home);
        let log = log.map_err(|source| StreamError::Meta { stream: lane.id, source })?;
        let listed = lane.shared.list_rewritten(lane.id, replaced.iter().copied().chain([log]));
        listed.map_err(|source| StreamError::Meta { stream: lane.id, source })?;
        Ok(Rewriting {
            stream: self.stream.clone(),
            log: lane.shared.engines.log(home, log, lane.id),
            backup: has_backup.then(|| (lane.shared.engines.log(Home::Object, log, lane.id), None)),
            segment: Segment { log, home, ..record.chain(lane.id)[0] },
            replaced,
            kept_below: Offset(0),
            next: range.start,
            until: range.end,
            version: HeadVersion(1),
            at: None,
            may_be_named: false,
        })
    }

    /// After a change of profile with an unknown outcome, it is not known which segment is open.
    /// This function ends the doubt by opening a new segment.
    pub(super) fn find_open_segment(self) {
        if self.stream.lane.open.lock().state.is_lost()
            && let Err(error) = self.stream.set_profile(self.stream.profile())
        {
            tracing::warn!(stream = %self.stream.lane.id, %error, "the open segment is not known yet");
        }
    }

    /// [`Segments::find_open_segment`], which may write metadata, on a thread of its own.
    pub(super) fn find_open_segment_soon(self) {
        if self.stream.lane.open.lock().state.is_lost() {
            let stream = self.stream.clone();
            let finds = thread::Builder::new().name("find-segment".into());
            // If the thread cannot be started, the next append tries again.
            let _ = finds.spawn(move || stream.segments().find_open_segment());
        }
    }
}

impl Rewriting {
    /// The offsets that are still to be covered.
    #[must_use]
    pub fn left(&self) -> OffsetRange {
        OffsetRange::new(self.next, self.until)
    }

    /// Adds the next entry, whose offsets must directly follow those of the previous one.
    ///
    /// # Errors
    /// The WAL refused the entry.
    pub fn append(&mut self, epoch: Epoch, base: Offset, entry: &Entry) -> Result<(), StreamError> {
        self.append_as(Priority::Compaction, AttemptId::NONE, epoch, base, entry)
    }

    /// Adds the next entry unchanged, so that the outcome of its attempt can still be looked up.
    pub(super) fn append_stored(&mut self, stored: &StoredEntry) -> Result<(), StreamError> {
        let entry = uploader::entry(stored);
        self.append_as(Priority::Records, stored.attempt, stored.epoch, stored.base_offset, &entry)
    }

    /// Whether the next entry may begin at `base`.
    pub(super) fn is_next(&self, base: Offset) -> bool {
        self.at.is_none() || base == self.next
    }

    /// Waits until what was added is safe.
    ///
    /// # Errors
    /// The WAL failed.
    pub fn flush(&self) -> Result<(), StreamError> {
        let mut safe = self.at.map_or(Ok(()), |at| self.log.wait(at, Durability::Disk));
        if let Some((log, Some(at))) = &self.backup {
            safe = safe.and_then(|()| log.wait(*at, Durability::Disk));
        }
        safe.map_err(|source| StreamError::Flush { stream: self.stream.id(), source })
    }

    fn append_as(
        &mut self,
        priority: Priority,
        attempt: AttemptId,
        epoch: Epoch,
        base: Offset,
        entry: &Entry,
    ) -> Result<(), StreamError> {
        assert!(self.is_next(base), "an entry leaves a gap or repeats offsets");
        let lane = &self.stream.lane;
        let failed = |source| StreamError::Rewrite { stream: lane.id, source };
        lane.shared.engines.keep_pace(self.segment.home, Durability::Disk).map_err(failed)?;
        self.log.check_space(priority, entry.payload.len() as u64).map_err(failed)?;
        if self.at.is_none() {
            self.segment.start = base;
        }
        let append = WalAppend { epoch, version: self.version, base_offset: base, attempt, entry };
        if let Some((log, at)) = &mut self.backup {
            lane.shared.engines.keep_pace(Home::Object, Durability::Disk).map_err(failed)?;
            *at = Some(log.append(std::slice::from_ref(&append)).map_err(failed)?);
        }
        self.at = Some(self.log.append(&[append]).map_err(failed)?);
        self.version = self.version.next();
        self.next = base.plus(entry.record_count.into());
        Ok(())
    }

    /// Flushes the new log and replaces the old logs with it. Returns false, and changes nothing,
    /// if the stream has changed too much since the rewrite began.
    ///
    /// # Errors
    /// Metadata or the WAL failed. Readers keep using the old logs.
    ///
    /// # Panics
    /// If the entries do not cover all offsets of the rewrite.
    pub fn finish(mut self) -> Result<bool, StreamError> {
        assert!(self.next == self.until, "{:?} are left", self.left());
        if self.at.is_none() {
            return Ok(false);
        }
        let stream = self.stream.clone();
        let lane = &stream.lane;
        if !planted("move: a drained copy is named before it is flushed") {
            self.flush()?;
        }
        let lock = RecordLock::of(&stream);
        let is_placed = Cell::new(false);
        let updated = lock.update(|record| is_placed.set(self.take_place(record)));
        let unknown =
            matches!(&updated, Err(StreamError::Meta { source: MetaError::Unknown { .. }, .. }));
        self.may_be_named = is_placed.get() && (updated.is_ok() || unknown);
        let record = updated?;
        if !is_placed.get() {
            return Ok(false);
        }
        let mut open = lane.open.lock();
        let copies = open.copies.as_mut().expect("a stream with sealed segments has copies");
        let is_kept = |stored: &StoredCopy| {
            self.kept_below > Offset(0) && stored.held.range.end <= self.kept_below
        };
        copies.unfinished.retain(|it| it.head.end > self.until || it.head.end <= self.kept_below);
        let old = copies.take_below(self.until, |stored| stored.part.is_none() && !is_kept(stored));
        let mut sealed = copies.sealed.to_vec();
        let start = self.segment.start.max(record.trim);
        sealed.splice(
            ..0,
            self.logs().map(|(home, log)| StoredCopy::new(home, start, self.until, log.clone())),
        );
        copies.sealed = sealed.into();
        lane.rewrites.fetch_add(1, Ordering::Release);
        drop(open);
        lock.follow_earlier(&record);
        self.logs().for_each(|(_, log)| log.trim(record.trim));
        old.iter().for_each(|stored| stored.log.discard());
        Ok(true)
    }

    fn logs(&self) -> impl Iterator<Item = (Home, &Arc<dyn Log>)> {
        let backup = self.backup.iter().map(|(log, _)| (Home::Object, log));
        [(self.segment.home, &self.log)].into_iter().chain(backup)
    }

    /// Puts the new log in `record` in place of the logs and earlier parts that it replaces.
    /// Returns false if those logs or parts have changed meanwhile.
    fn take_place(&self, record: &mut StreamRecord) -> bool {
        let (old, later): (Vec<_>, Vec<_>) =
            record.segments.iter().copied().partition(|segment| segment.start < self.until);
        let (kept, old) = old.split_at(old.partition_point(|it| it.start < self.kept_below));
        let is_known = old.iter().all(|segment| self.replaced.contains(&segment.log));
        let is_needed = !old.is_empty() || record.earlier_range().is_some();
        if !is_known || !is_needed || record.trim >= self.until {
            return false;
        }
        record.cut_earlier(self.segment.start);
        record.segments = [kept, &[self.segment], &later].concat();
        record.in_objects |= self.segment.home == Home::Object;
        true
    }
}

impl Drop for Rewriting {
    fn drop(&mut self) {
        if !self.may_be_named {
            self.logs().for_each(|(_, log)| log.discard());
        }
    }
}
