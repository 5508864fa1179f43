//! Reads the slices of objects with few and small requests, a bounded block cache, and readahead
//! for sequential readers. The caller chooses the piece and handles damage.
//!
//! ```text
//!  offset --> index of the slice --> block --> frames, from the first one on --> entries
//!             one request, once      one request, also for the following blocks
//! ```
//!
//! A small slice is fetched whole, with its index, or with its neighbours (`chunks`).
//! Frames are verified as they are returned.

mod ahead;
mod cache;
mod chunks;
mod disk;
mod download;
mod source;
mod store;

use std::ops::Range;
use std::sync::Arc;

use thetis_object::{ObjectError, ObjectStore};
use thetis_types::measure::Samples;
use thetis_types::{Offset, StoredEntry};

use self::ahead::{Ahead, Read};
pub use self::disk::{DiskCache, empty_disk_cache};
pub(crate) use self::download::Download;
use self::store::{Store, Walk};
use super::format::Flaw;
use super::format::frame::Frame;
use super::piece::{ObjectId, Piece};
use super::spending::Ledger;
use crate::EntryHeader;

/// Maximum bytes of one request, unless a single entry is larger. A reader waits for the whole
/// response.
const REQUEST_BYTES_MAX: u64 = 4 << 20;

/// Returns the piece that a reader will read at an offset, if it will read that far.
pub(crate) type Later<'a> = &'a dyn Fn(Offset) -> Option<&'a Piece>;

/// Why part of a piece cannot be read. Another object may hold the same range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FetchError {
    /// The bytes exist but are corrupt.
    #[error("{key} is damaged at byte {at}: {why}", key = object.key())]
    Damaged { object: ObjectId, at: u64, why: String },
    /// There is no such object.
    #[error("{key} is missing", key = object.key())]
    Missing { object: ObjectId },
    /// The store did not return the bytes, or their format is unknown to this build.
    #[error("{key} could not be read at byte {at}: {why}", key = object.key())]
    Unavailable { object: ObjectId, at: u64, why: String },
}

impl FetchError {
    fn of_store(error: &ObjectError, (object, at): (ObjectId, u64)) -> FetchError {
        match error {
            ObjectError::Missing { .. } => FetchError::Missing { object },
            ObjectError::Range { .. } => FetchError::Damaged { object, at, why: error.to_string() },
            _ => FetchError::Unavailable { object, at, why: error.to_string() },
        }
    }

    fn of(flaw: Flaw, (object, at): (ObjectId, u64)) -> FetchError {
        match flaw {
            Flaw::Unsupported { .. } => {
                FetchError::Unavailable { object, at, why: flaw.to_string() }
            }
            Flaw::Corrupt { at, why } => FetchError::Damaged { object, at, why: why.to_owned() },
            Flaw::Incomplete { .. } => FetchError::Damaged { object, at, why: flaw.to_string() },
        }
    }
}

/// Reads pieces. Shared by all logs of an engine.
pub(crate) struct Fetcher {
    store: Arc<Store>,
    ahead: Ahead,
}

impl Fetcher {
    /// Reads from `objects` and keeps up to `cache_bytes_max` bytes in memory.
    pub(crate) fn new(objects: Arc<dyn ObjectStore>, cache_bytes_max: u64) -> Fetcher {
        Fetcher::with(objects, cache_bytes_max, None, Arc::default())
    }

    /// Bytes in the memory cache.
    pub(crate) fn cache_bytes(&self) -> usize {
        usize::try_from(self.store.cache.bytes()).unwrap_or(usize::MAX)
    }

    /// Empties the cache in memory.
    pub(crate) fn drop_cache(&self) {
        self.store.cache.clear();
    }

    /// The objects of which the disk cache has something.
    pub(crate) fn objects_on_disk(&self) -> Vec<ObjectId> {
        self.store.disk.iter().flat_map(disk::Disk::objects).collect()
    }

    /// Removes an object from the disk cache, which must not outlast it.
    pub(crate) fn remove_from_disk(&self, object: ObjectId) {
        self.store.disk.iter().for_each(|disk| disk.forget_object(object));
    }

    /// [`Fetcher::new`] with an optional disk cache below the memory cache, and a `ledger` that
    /// counts reads for each log.
    pub(crate) fn with(
        objects: Arc<dyn ObjectStore>,
        cache_bytes_max: u64,
        disk: Option<DiskCache>,
        ledger: Arc<Ledger>,
    ) -> Fetcher {
        let store = Arc::new(Store::new(objects, cache_bytes_max, disk, ledger));
        let ahead = Ahead::new({
            let store = Arc::clone(&store);
            move |job| store.fetch_ahead(job)
        });
        Fetcher { store, ahead }
    }

    /// Adds the fetcher's metrics.
    pub(crate) fn measure(&self, into: &mut Samples) {
        self.store.measure(into);
    }

    /// Like [`crate::Log::read`], limited to `piece`.
    #[cfg(test)]
    pub(crate) fn entries(
        &self,
        piece: &Piece,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, FetchError> {
        self.entries_and_ahead(piece, from..until, bytes_max, &|_| None)
    }

    /// Like [`crate::Log::read`], limited to `piece`. Prefetches from the `later` pieces.
    pub(crate) fn entries_and_ahead<'a>(
        &self,
        piece: &'a Piece,
        Range { start: from, end: until }: Range<Offset>,
        bytes_max: usize,
        later: Later<'a>,
    ) -> Result<Vec<StoredEntry>, FetchError> {
        let mut entries: Vec<StoredEntry> = Vec::new();
        let Some(Range { start: from, end: until }) = inside(piece, from, until) else {
            return Ok(entries);
        };
        let trail = self.ahead.follow(piece.log, from);
        let was_shared = self.is_shared(piece);
        let previous = piece.range.start.0.checked_sub(1).and_then(|at| later(Offset(at)));
        if !was_shared && previous.is_some_and(|it| self.is_shared(it)) {
            // The logs that have shared the last object will want this one too.
            self.store.fetch_chunk(piece)?;
        }
        let index = self.store.index(piece)?;
        let enough = index.block_after_payload(from, bytes_max as u64);
        let walk = Walk { index: &index, from, until, enough, goes_on: trail.is_some() };
        let mut left = bytes_max;
        let walked = self.store.walk(&walk, &mut |frame, block| {
            let bytes = frame.header.payload_bytes as usize;
            if !entries.is_empty() && bytes > left {
                return Ok(false);
            }
            entries.push(frame.entry(block)?);
            left = left.saturating_sub(bytes);
            Ok(true)
        });
        let Some(last) = entries.last() else {
            return walked.map(|()| entries);
        };
        if let Some(count) = self.store.chunks_ahead(piece) {
            // Only a reader that had to wait prefetches. If all did, each log would run ahead of the last.
            if !was_shared {
                self.ahead.fetch_chunks(piece, count, later);
            }
            return Ok(entries);
        }
        // If the walk failed after these entries, the next read will hit the error.
        let next = last.range().end;
        let read = Read {
            piece,
            range: from..next,
            payload_bytes: entries.iter().map(|entry| entry.payload.len() as u64).sum(),
            fetched_bytes: index.bytes(0..index.block_of(Offset(next.0 - 1)) + 1),
        };
        self.ahead.leave(&read, trail, self.store.room_ahead(), later);
        Ok(entries)
    }

    /// Whether `piece` is served from a cached chunk, which the readers of several logs share.
    pub(crate) fn is_shared(&self, piece: &Piece) -> bool {
        self.store.chunks_ahead(piece).is_some()
    }

    /// Whether a read of `piece` is likely to need no request.
    pub(crate) fn is_cached(&self, piece: &Piece) -> bool {
        self.is_shared(piece) || self.store.cache.peek(&(piece.object, piece.at)).is_some()
    }

    /// Like [`crate::Log::headers`], limited to `piece`.
    pub(crate) fn headers(
        &self,
        piece: &Piece,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, FetchError> {
        let mut headers = Vec::new();
        let Some(Range { start: from, end: until }) = inside(piece, from, until) else {
            return Ok(headers);
        };
        let index = self.store.index(piece)?;
        let enough = index.block_after_entries(from, entries_max as u64);
        let walk = Walk { index: &index, from, until, enough, goes_on: false };
        self.store.walk(&walk, &mut |frame, _| {
            if headers.len() < entries_max {
                headers.push(frame.header);
            }
            Ok(headers.len() < entries_max)
        })?;
        Ok(headers)
    }

    /// Like [`crate::Log::first_at_time`], limited to `piece`.
    pub(crate) fn first_at_time(
        &self,
        piece: &Piece,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, FetchError> {
        let Some(Range { start: from, end: until }) = inside(piece, from, until) else {
            return Ok(None);
        };
        if piece.max_time.0 < timestamp {
            return Ok(None);
        }
        let index = self.store.index(piece)?;
        let blocks = index.block_of(from)..=index.block_of(Offset(until.0 - 1));
        for block in blocks.filter(|block| index.row(*block).max_timestamp >= timestamp) {
            let mut found = None;
            self.store.walk_block(&index, block, from..until, |frame| {
                if frame.header.max_timestamp >= timestamp {
                    found.get_or_insert(frame.header.base_offset);
                }
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Like [`crate::Log::max_time`], limited to `piece`.
    pub(crate) fn max_time(
        &self,
        piece: &Piece,
        from: Offset,
        until: Offset,
    ) -> Result<Option<(Offset, i64)>, FetchError> {
        let Some(Range { start: from, end: until }) = inside(piece, from, until) else {
            return Ok(None);
        };
        let (largest, at) = piece.max_time;
        if from <= at && at < until {
            return Ok(Some((at, largest)));
        }
        let index = self.store.index(piece)?;
        let blocks = index.block_of(from)..=index.block_of(Offset(until.0 - 1));
        // Visit the blocks by descending timestamp. A row's maximum is exact, except for the first
        // and the last block, which may lie partly outside the range.
        let mut blocks: Vec<usize> = blocks.collect();
        blocks.sort_by_key(|block| std::cmp::Reverse(index.row(*block).max_timestamp));
        let mut best: Option<(Offset, i64)> = None;
        for block in blocks {
            let row = index.row(block);
            let is_beaten = |(at, time)| (time, row.base) > (row.max_timestamp, at);
            if best.is_some_and(is_beaten) {
                break;
            }
            self.store.walk_block(&index, block, from..until, |frame| {
                let (at, time) = (frame.header.base_offset, frame.header.max_timestamp);
                if best.is_none_or(|(first, best)| time > best || time == best && at < first) {
                    best = Some((at, time));
                }
            })?;
        }
        Ok(best)
    }

    /// Like [`crate::Log::bytes_between`], limited to `piece`.
    pub(crate) fn bytes_between(
        &self,
        piece: &Piece,
        from: Offset,
        until: Offset,
    ) -> Result<u64, FetchError> {
        let Some(Range { start: from, end: until }) = inside(piece, from, until) else {
            return Ok(0);
        };
        if from == piece.range.start && until == piece.range.end {
            return Ok(piece.payload_bytes);
        }
        let index = self.store.index(piece)?;
        let all = piece.range.start..piece.range.end;
        let before = |offset: Offset, is_before: &dyn Fn(&Frame) -> bool| {
            let block = index.block_of(offset);
            let mut bytes = index.row(block).payload_before;
            if index.row(block).base < offset {
                self.store.walk_block(&index, block, all.clone(), |frame| {
                    let payload_bytes = u64::from(frame.header.payload_bytes);
                    bytes += if is_before(frame) { payload_bytes } else { 0 };
                })?;
            }
            Ok(bytes)
        };
        let until = before(until, &|frame| frame.header.base_offset < until)?;
        Ok(until - before(from, &|frame| frame.end() <= from)?)
    }
}

/// The part of `[from, until)` that lies in `piece`, if there is any.
fn inside(piece: &Piece, from: Offset, until: Offset) -> Option<Range<Offset>> {
    let range = from.max(piece.range.start)..until.min(piece.range.end);
    (!range.is_empty()).then_some(range)
}

#[cfg(test)]
pub(crate) mod tests;
