//! The in-memory state of one log: its newest entries, and its index once that is loaded. `access`
//! implements the operations, `writer` commits appends, and `collect` reclaims space.

use std::collections::VecDeque;
use std::sync::Arc;

use thetis_meta::{KeyRange, MetaError, MetaStore, pages};
use thetis_types::sync::{Mutex, MutexGuard};
use thetis_types::{ColdSort, Head, Offset, StoredEntry, StreamId};

use super::index::{Filed, Index};
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexHead, IndexRecord, RecordError};
use crate::{FlushError, LogId, Position, RecoveredLog};

/// One log. An idle log must stay small, because there may be very many.
pub(crate) struct LogState {
    pub(crate) id: LogId,
    pub(crate) stream: StreamId,
    inner: Mutex<Inner>,
}

pub(crate) struct Inner {
    /// The committed head, as loaded at open and advanced since.
    pub(crate) committed: Head,
    /// The head including uncommitted appends; `None` if nothing was ever appended.
    pub(crate) appended: Option<Head>,
    /// The newest entries: all that are not committed, and some that are.
    pub(crate) tail: VecDeque<StoredEntry>,
    /// The trim offset; everything below it is dead.
    pub(crate) trim: Offset,
    /// The whole log is dead.
    pub(crate) discarded: bool,
    /// Appends up to this position are safe.
    pub(crate) safe: Position,
    /// Set if another writer has taken over the log. No append after `safe` will become safe.
    pub(crate) fenced: Option<Box<str>>,
    /// The index, loaded on first use. Kept in step with the metadata writes made under
    /// `Shared::publishing`.
    pub(crate) index: Option<Arc<Index>>,
    /// Committed pieces that so far exist only in commit records, in order. The stored index head
    /// ends before them.
    pub(crate) unsaved: Vec<Arc<Piece>>,
    /// The index was used since the collector's last round.
    is_index_used: bool,
    /// The pieces that were found damaged or missing.
    quarantined: Vec<(Piece, Repair)>,
}

/// What became of a damaged piece.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repair {
    /// No other engine was asked for its entries yet.
    Awaited,
    /// A new piece has all its live entries.
    Done,
    /// Some of its entries were not replaced, and will not be.
    Left,
}

/// There may be a hundred thousand idle logs and more.
const _: () = assert!(size_of::<LogState>() <= 232);

/// Why an index could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("the index of {log} cannot be read: {source}")]
    Meta { log: LogId, source: MetaError },
    #[error("the index of {log} is damaged: {source}")]
    Record { log: LogId, source: RecordError },
}

impl LogState {
    /// A log with the stored index head `found`, if it has one.
    pub(crate) fn new(id: LogId, stream: StreamId, found: Option<&IndexHead>) -> LogState {
        let inner = Inner {
            committed: found.map(|found| found.head).unwrap_or_default(),
            appended: found.map(|found| found.head),
            tail: VecDeque::new(),
            trim: found.map(|found| found.start).unwrap_or_default(),
            discarded: found.is_some_and(|found| found.discarded_ms != 0),
            safe: Position::default(),
            fenced: None,
            index: None,
            unsaved: Vec::new(),
            is_index_used: false,
            quarantined: Vec::new(),
        };
        LogState { id, stream, inner: Mutex::new(inner) }
    }

    /// The log's state for recovery; `None` if it is discarded.
    pub(crate) fn recovered(&self) -> Option<RecoveredLog> {
        let inner = self.lock();
        let found = RecoveredLog { log: self.id, start: inner.trim, head: inner.committed };
        (!inner.discarded).then_some(found)
    }

    /// The offset below which everything is trimmed or discarded.
    pub(crate) fn dead_before(&self) -> Offset {
        let inner = self.lock();
        if inner.discarded { Offset(u64::MAX) } else { inner.trim }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Whether the entry at `offset` is in memory. Never waits: the lock is held while the index loads.
    pub(crate) fn has_in_tail(&self, offset: Offset) -> bool {
        self.inner.try_lock().is_some_and(|inner| inner.places(offset, offset).is_some())
    }

    /// Whether the log was taken over by another writer.
    pub(crate) fn is_fenced(&self) -> bool {
        self.lock().fenced.is_some()
    }

    /// Readers that hold the index at this moment.
    pub(crate) fn pins(&self) -> usize {
        self.lock().index.as_ref().map_or(0, |index| Arc::strong_count(index) - 1)
    }

    /// Stops the log because another writer has taken it over. Drops the uncommitted entries.
    pub(crate) fn fence(&self, detail: String) {
        tracing::error!(log = %self.id, stream = %self.stream, %detail, "a log stops");
        let mut inner = self.lock();
        let end = inner.committed.end;
        inner.tail.retain(|entry| entry.range().end <= end);
        inner.fenced.get_or_insert(detail.into());
    }

    /// Event: the head of `index` was stored, which commits the appends up to `at`.
    pub(crate) fn committed(&self, index: Index, at: Position) {
        let mut inner = self.lock();
        inner.committed = index.head.head;
        inner.safe = at;
        inner.saved(index);
    }

    /// Event: a commit record with `piece` was stored, which commits the appends up to `at`.
    pub(crate) fn recorded(&self, piece: &Arc<Piece>, at: Position) {
        let mut inner = self.lock();
        inner.committed = piece.head;
        inner.safe = at;
        inner.unsaved.push(Arc::clone(piece));
        if let Some(index) = &mut inner.index {
            // Copies the index only if a reader holds it.
            Arc::make_mut(index).head.append(Arc::clone(piece));
        }
    }

    /// Whether a checkpoint must write the index head, because the head lacks pieces or has more
    /// than `pieces_max`.
    pub(crate) fn needs_saving(&self, pieces_max: usize) -> bool {
        let inner = self.lock();
        let is_long = |index: &Arc<Index>| index.head.pieces.len() > pieces_max;
        !inner.unsaved.is_empty() || inner.index.as_ref().is_some_and(is_long)
    }

    /// The outcome of an append whose object has finished its commit.
    pub(crate) fn verdict(&self, at: Position) -> Result<(), FlushError> {
        let inner = self.lock();
        match &inner.fenced {
            Some(detail) if at > inner.safe => Err(FlushError { detail: detail.to_string() }),
            _ => Ok(()),
        }
    }

    /// The log's index, loaded from metadata on first use.
    pub(crate) fn index(&self, meta: &dyn MetaStore) -> Result<Arc<Index>, LoadError> {
        let mut inner = self.lock();
        inner.is_index_used = true;
        if let Some(index) = &inner.index {
            return Ok(Arc::clone(index));
        }
        let mut index = load(meta, self.id, self.stream)?;
        index.head.catch_up(&inner.unsaved);
        Ok(inner.install(index))
    }

    /// Loads the log's current index from metadata, without caching it.
    pub(crate) fn load(&self, meta: &dyn MetaStore) -> Result<Index, LoadError> {
        // Copy these first: a concurrent checkpoint may move them to a newer head than the one we
        // read.
        let unsaved = self.lock().unsaved.clone();
        let mut index = load(meta, self.id, self.stream)?;
        index.head.catch_up(&unsaved);
        Ok(index)
    }

    /// Marks `piece` as damaged or missing. Returns whether it was not marked before.
    pub(crate) fn quarantine(&self, piece: &Piece) -> bool {
        let mut inner = self.lock();
        let is_new = inner.quarantined.iter().all(|(known, _)| known.object != piece.object);
        if is_new {
            // A copy, because the collector takes every holder of the index's piece for a reader.
            inner.quarantined.push((piece.clone(), Repair::Awaited));
            if let Some(index) = &inner.index {
                inner.index = Some(Arc::new(index.without(piece.object)));
            }
        }
        is_new
    }

    /// The damaged pieces for which no other engine was asked yet.
    pub(crate) fn awaiting_repair(&self) -> Vec<Piece> {
        let inner = self.lock();
        let awaiting = inner.quarantined.iter().filter(|(_, repair)| *repair == Repair::Awaited);
        awaiting.map(|(piece, _)| piece.clone()).collect()
    }

    pub(crate) fn end_repair(&self, object: ObjectId, outcome: Repair) {
        let mut inner = self.lock();
        let known = inner.quarantined.iter_mut().filter(|(piece, _)| piece.object == object);
        known.for_each(|(_, repair)| *repair = outcome);
    }

    /// Whether the log's slice of `object` was damaged, and another has replaced it.
    pub(crate) fn is_repaired(&self, object: ObjectId) -> bool {
        let inner = self.lock();
        inner.quarantined.iter().any(|(it, repair)| it.object == object && *repair == Repair::Done)
    }
}

impl Inner {
    /// Replaces the cached index, keeping the quarantine marks.
    pub(crate) fn install(&mut self, index: Index) -> Arc<Index> {
        let index = self.quarantined.iter().fold(index, |index, (it, _)| index.without(it.object));
        let index = Arc::new(index);
        self.index = Some(Arc::clone(&index));
        index
    }

    /// Like `install`, for an index whose head was just stored.
    pub(crate) fn saved(&mut self, index: Index) {
        self.unsaved = Vec::new();
        self.install(index);
    }

    /// Drops the index if it was not used since the last call and no reader holds it.
    pub(crate) fn forget_index(&mut self) {
        let was_used = std::mem::replace(&mut self.is_index_used, false);
        if !was_used && self.index.as_ref().is_some_and(|index| Arc::strong_count(index) == 1) {
            self.index = None;
        }
    }

    /// Drops the cached entries that end at or below `before`.
    pub(crate) fn forget_tail(&mut self, before: Offset) {
        while self.tail.front().is_some_and(|entry| entry.range().end <= before) {
            self.tail.pop_front();
        }
        if self.tail.is_empty() {
            self.tail = VecDeque::new();
        }
    }

    /// The indices in the tail of the entries that overlap `[from, until)`, if the tail covers
    /// `from`.
    pub(crate) fn places(&self, from: Offset, until: Offset) -> Option<std::ops::Range<usize>> {
        let first = self.tail.partition_point(|entry| entry.range().end <= from);
        self.tail.get(first).filter(|entry| entry.base_offset <= from)?;
        let last = self.tail.partition_point(|entry| entry.base_offset < until);
        Some(first..last.max(first))
    }
}

/// Reads the head and the index records of a log. Commit records may have newer pieces.
///
/// SUBTLE: read the head first. A piece is written to an index record before it leaves the head, so
/// this order may see a piece twice but never misses one.
pub(crate) fn load(meta: &dyn MetaStore, log: LogId, stream: StreamId) -> Result<Index, LoadError> {
    let failed = |source| LoadError::Meta { log, source };
    let damaged = |source| LoadError::Record { log, source };
    let (version, head) = match meta.get(&record::head_key(log)).map_err(failed)? {
        Some(stored) => {
            let head = IndexHead::decode(&stored.value, log).map_err(damaged)?;
            // A head that was written only for fencing has no stream id.
            let stream = if head.stream == StreamId(0) { stream } else { head.stream };
            (Some(stored.version), IndexHead { stream, ..head })
        }
        None => (None, IndexHead::empty(stream)),
    };
    let mut records = Vec::new();
    for page in pages(meta, KeyRange::under(record::records_of(log))) {
        for item in page.map_err(failed)? {
            let (_, number) = record::numbers_in(&item.key).map_err(damaged)?;
            let record = IndexRecord::decode(&item.stored.value, log).map_err(damaged)?;
            records.push(Filed { number, record });
        }
    }
    records.cold_sort_by_key(|filed| filed.record.range().start);
    Ok(Index::new(version, head, records))
}
