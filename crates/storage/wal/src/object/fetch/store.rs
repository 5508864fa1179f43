//! The object store with its caches: reads indexes and blocks, and walks over their entries.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use thetis_object::ObjectStore;
use thetis_types::Offset;
use thetis_types::measure::Samples;

use super::ahead::Job;
use super::cache::{Block, Cache, Claim, Found, Key};
use super::chunks::Chunks;
use super::disk::{Disk, DiskCache};
use super::source::Source;
use super::{FetchError, REQUEST_BYTES_MAX};
use crate::LogId;
use crate::object::format::Flaw;
use crate::object::format::frame::Frame;
use crate::object::format::index::Index;
use crate::object::piece::{ObjectId, Piece};
use crate::object::spending::Ledger;

/// Slices up to so many bytes are fetched whole, with their index.
const SMALL_BYTES: u64 = 256 << 10;

pub(super) struct Store {
    pub(super) source: Source,
    pub(super) chunks: Chunks,
    pub(super) disk: Option<Disk>,
    pub(super) cache: Cache,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// The range that a walk over entries visits.
pub(super) struct Walk<'a> {
    pub(super) index: &'a Index,
    /// Not empty, and within the slice.
    pub(super) from: Offset,
    pub(super) until: Offset,
    /// The number of the first block that is not worth fetching together with the earlier ones.
    pub(super) enough: usize,
    /// Whether this walk continues a read that ended at `from`.
    pub(super) goes_on: bool,
}

/// The callback for each entry, whose payload lies in the block. Returns whether to continue.
type Visit<'a> = &'a mut dyn FnMut(&Frame, &Bytes) -> Result<bool, Flaw>;

impl Store {
    pub(super) fn new(
        objects: Arc<dyn ObjectStore>,
        cache_bytes_max: u64,
        disk: Option<DiskCache>,
        ledger: Arc<Ledger>,
    ) -> Store {
        Store {
            source: Source::new(objects, ledger),
            disk: disk.map(Disk::open),
            cache: Cache::new(cache_bytes_max),
            chunks: Chunks::new(cache_bytes_max),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    pub(super) fn measure(&self, into: &mut Samples) {
        let Store { source, disk, cache, hits, misses, .. } = self;
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let help = "Blocks of objects that readers found in memory";
        into.counter("object_cache_hits", help, count(hits));
        let help = "Blocks of objects that readers had to wait for";
        into.counter("object_cache_misses", help, count(misses));
        into.gauge("object_cache_bytes", "Bytes of objects kept in memory", cache.bytes());
        let help = "Requests for parts of objects, readahead included";
        into.counter("object_reads", help, count(&source.requests));
        into.counter("object_read_bytes", "Bytes read from objects", count(&source.bytes));
        if let Some(disk) = disk {
            disk.measure(into);
        }
    }

    /// Visits the entries of a walk in order, until `visit` returns false.
    pub(super) fn walk(&self, walk: &Walk<'_>, visit: Visit<'_>) -> Result<(), FetchError> {
        let Walk { index, mut from, until, enough, goes_on } = *walk;
        let mut number = index.block_of(from);
        let end = index.block_of(Offset(until.0 - 1)) + 1;
        let mut again = None;
        while number < end {
            let is_use = !goes_on || from <= index.row(number).base;
            for block in self.blocks(index, number..enough.clamp(number + 1, end), is_use)? {
                match visit_block(index, number, &block, &mut from, until, visit) {
                    Ok(true) => number += 1,
                    Ok(false) => return Ok(()),
                    Err(flaw) => {
                        let place = index.place(number);
                        self.forget(place, block.len() as u64);
                        // The bytes may have been corrupted in the cache or in transit, so fetch
                        // them once more.
                        if again.replace(number) == Some(number) {
                            return Err(FetchError::of(flaw, place));
                        }
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Visits the entries of one block that overlap `range`.
    pub(super) fn walk_block(
        &self,
        index: &Index,
        block: usize,
        range: Range<Offset>,
        mut visit: impl FnMut(&Frame),
    ) -> Result<(), FetchError> {
        let from = range.start.max(index.row(block).base);
        let until = range.end.min(index.row(block + 1).base);
        let walk = Walk { index, from, until, enough: 0, goes_on: false };
        self.walk(&walk, &mut |frame, _| {
            visit(frame);
            Ok(true)
        })
    }

    /// The index of a slice.
    pub(super) fn index(&self, piece: &Piece) -> Result<Arc<Index>, FetchError> {
        self.index_as_found(piece, self.find(&[index_place(piece)], true), SMALL_BYTES)
    }

    /// Returns the index from `found`, or fetches it. Fetches the frames too if the index and the
    /// frames together have at most `whole_max` bytes.
    fn index_as_found(
        &self,
        piece: &Piece,
        found: Found<'_>,
        whole_max: u64,
    ) -> Result<Arc<Index>, FetchError> {
        let place = index_place(piece);
        let claim = match found {
            Found::Held(Block::Index(index, _)) => return Ok(index),
            Found::Held(_) => return Err(confused(place)),
            Found::Missing(claim) => claim,
        };
        let read = |range| self.read(piece.log, piece.object, range);
        let fetched = match fetch_index(piece, whole_max, read) {
            Err(FetchError::Damaged { .. }) => {
                self.forget(place, piece.index_bytes.into());
                fetch_index(piece, whole_max, read)
            }
            fetched => fetched,
        };
        let (index, frames) = fetched?;
        let index = Arc::new(index);
        if self.chunks_ahead(piece).is_some() {
            // A second copy would only evict chunks.
            return Ok(index);
        }
        // Cache the frames first, so that a reader that finds the index does not fetch them again.
        if let Some(frames) = frames {
            self.keep(&index, 0..index.blocks(), &frames, false);
        }
        self.cache.keep(place, Block::Index(Arc::clone(&index), piece.index_bytes), true);
        drop(claim);
        Ok(index)
    }

    /// Returns the first of `blocks`, and any others that were fetched with it.
    fn blocks(
        &self,
        index: &Index,
        blocks: Range<usize>,
        is_use: bool,
    ) -> Result<Vec<Bytes>, FetchError> {
        let keys = keys(index, blocks.clone());
        match self.find(&keys, is_use) {
            Found::Held(Block::Frames(block)) => Ok(vec![block]),
            Found::Held(_) => Err(confused(keys[0])),
            Found::Missing(claim) => self.fetch(index, blocks.start, &claim, is_use),
        }
    }

    /// [`Cache::find`], counting hits and misses.
    fn find<'a>(&'a self, keys: &'a [Key], is_use: bool) -> Found<'a> {
        let found = self.cache.find(keys, is_use);
        match &found {
            Found::Held(_) => self.hits.fetch_add(1, Ordering::Relaxed),
            Found::Missing(claim) => self.misses.fetch_add(claim.count() as u64, Ordering::Relaxed),
        };
        found
    }

    /// The prefetch budget of all readers together. The other half of the cache's space for new
    /// blocks is for blocks that are fetched on demand.
    pub(super) fn room_ahead(&self) -> u64 {
        self.cache.room_for_new() / 2
    }

    /// Prefetches a range. Errors are left to the actual read.
    pub(super) fn fetch_ahead(&self, job: &Job) {
        let Job { piece, bytes: Some(bytes) } = job else {
            return drop(self.fetch_chunk(&job.piece));
        };
        let whole_max = if *bytes == (0..piece.frames_bytes) { u64::MAX } else { SMALL_BYTES };
        let places = [index_place(piece)];
        let Ok(index) = self.index_as_found(piece, self.cache.find(&places, false), whole_max)
        else {
            return;
        };
        let mut blocks = index.within(0, bytes.start)..index.within(0, bytes.end);
        while !blocks.is_empty() {
            let keys: Vec<Key> = blocks.clone().map(|block| index.place(block)).collect();
            blocks.start += match self.cache.find(&keys, false) {
                Found::Held(_) => 1,
                Found::Missing(claim) => match self.fetch(&index, blocks.start, &claim, false) {
                    Ok(fetched) => fetched.len(),
                    Err(_) => return,
                },
            };
        }
    }

    /// Fetches the claimed blocks, starting at `first`. If the disk cache has only the leading
    /// ones, returns just those.
    fn fetch(
        &self,
        index: &Index,
        first: usize,
        claim: &Claim<'_>,
        is_use: bool,
    ) -> Result<Vec<Bytes>, FetchError> {
        let (object, at) = index.place(first);
        let on_disk = self.disk.as_ref().map_or(at, |disk| disk.end((object, at)));
        let until = match index.within(first, on_disk - at) {
            none if none == first => first + claim.count(),
            until => until.min(first + claim.count()),
        };
        let bytes = self.read(index.log, object, at..at + index.bytes(first..until))?;
        Ok(self.keep(index, first..until, &bytes, is_use))
    }

    /// Splits `bytes` into `blocks` and caches each in its own buffer, so that they can be evicted
    /// separately.
    fn keep(&self, index: &Index, blocks: Range<usize>, bytes: &Bytes, is_use: bool) -> Vec<Bytes> {
        let (first, is_one) = (blocks.start, blocks.len() == 1);
        let is_in_chunk = |block| self.cache.peek(&self.chunks.key(index.place(block))).is_some();
        let is_new = !is_in_chunk(first) || !is_in_chunk(blocks.end);
        let keep = |number| {
            let block = &bytes[within(index, first, number)];
            let block = if is_one { bytes.clone() } else { Bytes::copy_from_slice(block) };
            if is_new {
                self.cache.keep(index.place(number), Block::Frames(block.clone()), is_use);
            }
            block
        };
        blocks.map(keep).collect()
    }

    /// Reads from the disk cache or a chunk. Otherwise reads from the store and fills the disk cache.
    fn read(&self, log: LogId, object: ObjectId, range: Range<u64>) -> Result<Bytes, FetchError> {
        if let Some(bytes) = self.disk.as_ref().and_then(|disk| disk.read(object, range.clone())) {
            return Ok(bytes);
        }
        if let Some(bytes) = self.read_shared(log, object, &range)? {
            return Ok(bytes);
        }
        let bytes = self.source.read(log, object, range.clone())?;
        if let Some(disk) = &self.disk {
            disk.keep((object, range.start), &bytes);
        }
        Ok(bytes)
    }

    /// Evicts damaged bytes from both caches, so that they are fetched from the store again.
    fn forget(&self, place @ (object, at): Key, bytes: u64) {
        for key in [place, self.chunks.key(place), self.chunks.key((object, at + bytes))] {
            self.cache.forget(&key);
        }
        if let Some(disk) = &self.disk {
            disk.forget(place);
        }
    }
}

fn index_place(piece: &Piece) -> Key {
    (piece.object, piece.at + piece.frames_bytes)
}

/// The index of a slice, with the frames if the index and the frames together have at most
/// `whole_max` bytes.
pub(super) fn fetch_index(
    piece: &Piece,
    whole_max: u64,
    read: impl Fn(Range<u64>) -> Result<Bytes, FetchError>,
) -> Result<(Index, Option<Bytes>), FetchError> {
    let index_at = piece.at + piece.frames_bytes;
    let end = index_at + u64::from(piece.index_bytes);
    let is_whole = end - piece.at <= whole_max;
    let mut bytes = read(if is_whole { piece.at } else { index_at }..end)?;
    let frames = is_whole.then(|| bytes.split_to(mem(piece.frames_bytes)));
    match Index::decode(&bytes, piece) {
        Ok(index) => Ok((index, frames)),
        Err(flaw) => Err(FetchError::of(flaw, (piece.object, index_at))),
    }
}

/// Where block `number` lies in bytes that begin with the block `first`.
pub(super) fn within(index: &Index, first: usize, number: usize) -> Range<usize> {
    mem(index.bytes(first..number))..mem(index.bytes(first..number + 1))
}

/// The cache keys of as many leading `blocks` as fit in one request.
fn keys(index: &Index, blocks: Range<usize>) -> Vec<Key> {
    let end = index.within(blocks.start, REQUEST_BYTES_MAX).clamp(blocks.start + 1, blocks.end);
    (blocks.start..end).map(|block| index.place(block)).collect()
}

/// The error for two pieces that disagree about the same bytes.
fn confused((object, at): Key) -> FetchError {
    let why = "one piece has frames where another has its index".to_owned();
    FetchError::Damaged { object, at, why }
}

/// Visits the entries of a block that overlap `[from, until)`, and advances `from` past them.
/// Returns whether to continue.
fn visit_block(
    index: &Index,
    number: usize,
    block: &Bytes,
    from: &mut Offset,
    until: Offset,
    visit: Visit<'_>,
) -> Result<bool, Flaw> {
    for frame in index.frames(number, block, *from) {
        let frame = frame?;
        if frame.header.base_offset >= until || !visit(&frame, block)? {
            return Ok(false);
        }
        *from = frame.end();
    }
    Ok(true)
}

/// A count of bytes as an index into memory.
pub(super) fn mem(bytes: u64) -> usize {
    usize::try_from(bytes).expect("within bytes that are in memory")
}
