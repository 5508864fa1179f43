//! Shares requests between the readers of different logs. Once two logs are read in the same chunk
//! of an object, the chunk is fetched whole, and serves all its logs from the cache.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::cache::{Block, Found, Key};
use super::store::{Store, mem};
use super::{FetchError, REQUEST_BYTES_MAX};
use crate::LogId;
use crate::object::piece::{ObjectId, Piece};

/// A cache has room for at least so many chunks.
const CHUNKS_MIN: u64 = 4;
/// Cache keys of a chunk, and of the note of its first reader, lie beyond the end of any object.
const CHUNK_KEY: u64 = 1 << 62;
const READER_KEY: u64 = 1 << 63;
/// The credit in bytes for a read from a chunk that another log has fetched, and for one from the store.
const SHARED_CREDIT: u64 = 512 << 10;
const UNSHARED_CREDIT: u64 = 64 << 10;

pub(super) struct Chunks {
    bytes: u64,
    /// Bytes that may still be fetched in chunks. Readers that are too far apart to share a chunk before
    /// it is evicted use this up, and then fetch only their own slices.
    credit: AtomicU64,
    credit_max: u64,
}

impl Chunks {
    pub(super) fn new(cache_bytes_max: u64) -> Chunks {
        let bytes = (cache_bytes_max / CHUNKS_MIN).clamp(1, REQUEST_BYTES_MAX);
        Chunks { bytes, credit: AtomicU64::new(cache_bytes_max), credit_max: cache_bytes_max }
    }

    /// The cache key of the chunk that has a byte.
    pub(super) fn key(&self, (object, at): Key) -> Key {
        (object, CHUNK_KEY + at / self.bytes)
    }

    fn numbers(&self, range: &Range<u64>) -> RangeInclusive<u64> {
        range.start / self.bytes..=range.end.saturating_sub(1) / self.bytes
    }

    fn has_credit(&self) -> bool {
        self.credit.load(Ordering::Relaxed) >= self.bytes
    }

    fn book(&self, earned: u64, spent: u64) {
        let next = |credit: u64| {
            Some(credit.saturating_add(earned).saturating_sub(spent).min(self.credit_max))
        };
        let _ = self.credit.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }
}

impl Store {
    /// The bytes `range` of an object, if they are in a chunk that is cached or worth fetching.
    pub(super) fn read_shared(
        &self,
        log: LogId,
        object: ObjectId,
        range: &Range<u64>,
    ) -> Result<Option<Bytes>, FetchError> {
        let (chunks, length) = (&self.chunks, range.end - range.start);
        let is_cached = |number| self.cache.has_or_awaits(&(object, CHUNK_KEY + number));
        let is_popular =
            |number| is_cached(number) || self.first_reader(log, object, number) != log;
        let may_fetch = length <= chunks.bytes / 2 && chunks.has_credit();
        let is_shared = chunks.numbers(range).all(is_cached)
            || (may_fetch && chunks.numbers(range).any(is_popular));
        if !is_shared {
            chunks.book(UNSHARED_CREDIT, 0);
            return Ok(None);
        }
        // A copy, so that a reader's entries do not keep whole chunks in memory.
        let mut bytes = Vec::with_capacity(mem(length));
        for number in chunks.numbers(range) {
            let (chunk, at) = (self.chunk(log, object, number)?, number * chunks.bytes);
            let part = mem(range.start.max(at) - at)..mem((range.end - at).min(chunks.bytes));
            // The object is too short. A read of the range itself says so.
            let Some(part) = chunk.get(part) else { return Ok(None) };
            bytes.extend_from_slice(part);
        }
        Ok(Some(bytes.into()))
    }

    /// Fetches the chunk in which a small piece begins, without waiting for a second reader.
    pub(super) fn fetch_chunk(&self, piece: &Piece) -> Result<(), FetchError> {
        let (chunks, place) = (&self.chunks, (piece.object, piece.at));
        let is_there = self.cache.has_or_awaits(&chunks.key(place))
            || self.disk.as_ref().is_some_and(|disk| disk.end(place) > piece.at);
        if !is_there && chunks.has_credit() && piece.bytes() <= chunks.bytes / 2 {
            self.chunk(piece.log, piece.object, piece.at / chunks.bytes)?;
        }
        Ok(())
    }

    /// If a small piece begins in a cached chunk, how many later pieces to prefetch in chunks.
    pub(super) fn chunks_ahead(&self, piece: &Piece) -> Option<u64> {
        let chunks = &self.chunks;
        let cached = self.cache.peek(&chunks.key((piece.object, piece.at)));
        let Some(Block::Chunk(chunk, _)) = cached.filter(|_| piece.bytes() <= chunks.bytes / 2)
        else {
            return None;
        };
        // Other logs prefetch the other chunks of the same objects, and all must fit in the cache.
        let object_bytes_min = piece.at - piece.at % chunks.bytes + chunk.len() as u64;
        Some(chunks.credit_max / CHUNKS_MIN / object_bytes_min.max(1))
    }

    fn first_reader(&self, log: LogId, object: ObjectId, number: u64) -> LogId {
        let key = (object, READER_KEY + number);
        self.cache.keep(key, Block::Reader(log), false);
        if let Some(Block::Reader(first)) = self.cache.peek(&key) { first } else { log }
    }

    fn chunk(&self, log: LogId, object: ObjectId, number: u64) -> Result<Bytes, FetchError> {
        let keys = [(object, CHUNK_KEY + number)];
        // Not a use: each log reads its part once, which does not make the chunk worth keeping.
        let claim = self.cache.find(&keys, false);
        if let Found::Held(Block::Chunk(chunk, fetcher)) = claim {
            self.chunks.book(if fetcher == log { 0 } else { SHARED_CREDIT }, 0);
            return Ok(chunk);
        }
        let at = number * self.chunks.bytes;
        let chunk = self.source.read_up_to(log, object, at..at + self.chunks.bytes)?;
        self.chunks.book(0, chunk.len() as u64);
        self.cache.keep(keys[0], Block::Chunk(chunk.clone(), log), false);
        if let Some(disk) = self.disk.as_ref().filter(|_| !chunk.is_empty()) {
            disk.keep((object, at), &chunk);
        }
        Ok(chunk)
    }
}
