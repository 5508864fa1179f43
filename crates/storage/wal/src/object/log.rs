//! One log as the engine knows it: what was appended and is still in memory, and the index once it was
//! asked for. What its user may do with it is `access`'s affair, what makes appends safe the writer's,
//! what gives space back the collector's.

use std::collections::VecDeque;
use std::sync::Arc;

use thetis_meta::{KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX};
use thetis_types::sync::{Mutex, MutexGuard};
use thetis_types::{Head, Offset, StoredEntry, StreamId};

use super::index::{Filed, Index};
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexHead, IndexRecord, RecordError};
use crate::{FlushError, LogId, Position, RecoveredLog};

/// One log. What an idle one holds is small: there may be very many.
pub(crate) struct LogState {
    pub(crate) id: LogId,
    pub(crate) stream: StreamId,
    inner: Mutex<Inner>,
}

pub(crate) struct Inner {
    /// The head of what is committed, as this opening found and moved it.
    pub(crate) committed: Head,
    /// The head of all that was appended; `None` when nothing ever was.
    pub(crate) appended: Option<Head>,
    /// The newest entries: all that are not committed, and some that are.
    pub(crate) tail: VecDeque<StoredEntry>,
    /// Everything below is dead by the owner's word.
    pub(crate) trim: Offset,
    /// All of it is.
    pub(crate) discarded: bool,
    /// What was appended up to here is safe.
    pub(crate) safe: Position,
    /// Why nothing behind that will be: somebody else goes on with the log.
    pub(crate) fenced: Option<Box<str>>,
    /// What metadata says, once it was asked for. Follows what is published under
    /// `Shared::publishing`.
    pub(crate) index: Option<Arc<Index>>,
    /// Committed pieces that only commit records have, in order: the stored head ends before them.
    pub(crate) unsaved: Vec<Arc<Piece>>,
    /// Somebody asked for the index since the last round of the collector.
    is_index_used: bool,
    /// Objects whose slice of this log was found damaged or missing.
    quarantined: Vec<ObjectId>,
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
    /// A log whose index head, if it has one, says `found`.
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

    /// What the log was found with.
    pub(crate) fn recovered(&self) -> Option<RecoveredLog> {
        let inner = self.lock();
        let found = RecoveredLog { log: self.id, start: inner.trim, head: inner.committed };
        (!inner.discarded).then_some(found)
    }

    /// Everything below is dead by the owner's word.
    pub(crate) fn dead_before(&self) -> Offset {
        let inner = self.lock();
        if inner.discarded { Offset(u64::MAX) } else { inner.trim }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Whether the log was lost to another owner.
    pub(crate) fn is_fenced(&self) -> bool {
        self.lock().fenced.is_some()
    }

    /// Readers that hold the index at this moment.
    pub(crate) fn pins(&self) -> usize {
        self.lock().index.as_ref().map_or(0, |index| Arc::strong_count(index) - 1)
    }

    /// What is not committed never will be: somebody else goes on.
    pub(crate) fn fence(&self, detail: String) {
        tracing::error!(log = %self.id, stream = %self.stream, %detail, "a log stops");
        let mut inner = self.lock();
        let end = inner.committed.end;
        inner.tail.retain(|entry| entry.range().end <= end);
        inner.fenced.get_or_insert(detail.into());
    }

    /// The head of `index` was stored: what was appended up to `at` is committed.
    pub(crate) fn committed(&self, index: Index, at: Position) {
        let mut inner = self.lock();
        inner.committed = index.head.head;
        inner.safe = at;
        inner.saved(index);
    }

    /// A commit record has `piece`: what was appended up to `at` is committed.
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

    /// Whether a checkpoint must write the head: it lacks pieces, or has more than `pieces_max`.
    pub(crate) fn needs_saving(&self, pieces_max: usize) -> bool {
        let inner = self.lock();
        let is_long = |index: &Arc<Index>| index.head.pieces.len() > pieces_max;
        !inner.unsaved.is_empty() || inner.index.as_ref().is_some_and(is_long)
    }

    /// What became of an append whose object had its turn.
    pub(crate) fn verdict(&self, at: Position) -> Result<(), FlushError> {
        let inner = self.lock();
        match &inner.fenced {
            Some(detail) if at > inner.safe => Err(FlushError { detail: detail.to_string() }),
            _ => Ok(()),
        }
    }

    /// What metadata says of the log, asked for only the first time.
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

    /// What metadata says of the log now. It is not kept.
    pub(crate) fn load(&self, meta: &dyn MetaStore) -> Result<Index, LoadError> {
        // First, because a checkpoint may move them to a head that is newer than the one read.
        let unsaved = self.lock().unsaved.clone();
        let mut index = load(meta, self.id, self.stream)?;
        index.head.catch_up(&unsaved);
        Ok(index)
    }

    /// Nobody asks for the log's slice of `object` any more.
    pub(crate) fn quarantine(&self, object: ObjectId) -> bool {
        let mut inner = self.lock();
        let is_new = !inner.quarantined.contains(&object);
        if is_new {
            inner.quarantined.push(object);
            if let Some(index) = &inner.index {
                inner.index = Some(Arc::new(index.without(object)));
            }
        }
        is_new
    }

    /// Lets go of committed entries that end at or below `before`.
    pub(crate) fn forget_tail(&self, before: Offset) {
        let mut inner = self.lock();
        inner.forget_tail(before);
    }
}

impl Inner {
    /// From now on metadata says `index`.
    pub(crate) fn install(&mut self, index: Index) -> Arc<Index> {
        let index = self.quarantined.iter().fold(index, |index, object| index.without(*object));
        let index = Arc::new(index);
        self.index = Some(Arc::clone(&index));
        index
    }

    /// The same, where the head of `index` was just stored.
    pub(crate) fn saved(&mut self, index: Index) {
        self.unsaved = Vec::new();
        self.install(index);
    }

    /// Lets go of the index if nobody asked for it since the last call, nor holds it.
    pub(crate) fn forget_index(&mut self) {
        let was_used = std::mem::replace(&mut self.is_index_used, false);
        if !was_used && self.index.as_ref().is_some_and(|index| Arc::strong_count(index) == 1) {
            self.index = None;
        }
    }

    pub(crate) fn forget_tail(&mut self, before: Offset) {
        while self.tail.front().is_some_and(|entry| entry.range().end <= before) {
            self.tail.pop_front();
        }
        if self.tail.is_empty() {
            self.tail = VecDeque::new();
        }
    }

    /// Places in the tail of the entries that overlap `[from, until)`, if it covers `from`.
    pub(crate) fn places(&self, from: Offset, until: Offset) -> Option<std::ops::Range<usize>> {
        let first = self.tail.partition_point(|entry| entry.range().end <= from);
        self.tail.get(first).filter(|entry| entry.base_offset <= from)?;
        let last = self.tail.partition_point(|entry| entry.base_offset < until);
        Some(first..last.max(first))
    }
}

/// Reads the head and the index records of a log. Commit records may have newer pieces.
///
/// SUBTLE: the head first. Pieces that it forgets stand in a record before it does, so what is read
/// later can only say a thing twice.
pub(crate) fn load(meta: &dyn MetaStore, log: LogId, stream: StreamId) -> Result<Index, LoadError> {
    let failed = |source| LoadError::Meta { log, source };
    let damaged = |source| LoadError::Record { log, source };
    let (version, head) = match meta.get(&record::head_key(log)).map_err(failed)? {
        Some(stored) => {
            let head = IndexHead::decode(&stored.value, log).map_err(damaged)?;
            // A head that only fences does not know whose log it is.
            let stream = if head.stream == StreamId(0) { stream } else { head.stream };
            (Some(stored.version), IndexHead { stream, ..head })
        }
        None => (None, Index::absent(stream).head),
    };
    let mut records = Vec::new();
    let mut range = Some(KeyRange::under(record::records_of(log)));
    while let Some(part) = range {
        let page = meta.range(&part, PAGE_ITEMS_MAX).map_err(failed)?;
        for item in page.items {
            let (_, number) = record::numbers_in(&item.key).map_err(damaged)?;
            let record = IndexRecord::decode(&item.stored.value, log).map_err(damaged)?;
            records.push(Filed { number, record });
        }
        range = page.next;
    }
    records.sort_by_key(|filed| filed.record.range().start);
    Ok(Index::new(version, head, records))
}
