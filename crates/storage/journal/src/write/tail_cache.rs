//! The newest chunks of the journal, which stay in memory for readers, and the reuse of their memory.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::files::JournalFile;
use crate::format::mem;
use crate::memory::chunk::{CHUNK, Chunk, Pen};

/// Chunks kept for reuse; the rest goes back to the allocator.
const POOL_CHUNKS_MAX: usize = 8;

/// The chunks in memory, oldest first. The writer's lock guards it.
#[derive(Default)]
pub(crate) struct TailCache {
    cached: VecDeque<(Arc<JournalFile>, usize)>,
    cached_bytes_max: u64,
    pool: Vec<Arc<Chunk>>,
    /// Windows of mapped files evicted from the tail cache, each with its offset in the file. The sealer releases them,
    /// outside the lock.
    pub(crate) evicted: Vec<(Arc<JournalFile>, u64, Arc<Chunk>)>,
}

impl TailCache {
    pub(crate) fn new(cached_bytes_max: u64) -> TailCache {
        TailCache { cached_bytes_max, ..TailCache::default() }
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.cached_bytes_max
    }

    /// Takes effect at the next [`TailCache::evict`].
    pub(crate) fn set_bytes_max(&mut self, bytes: u64) {
        self.cached_bytes_max = bytes;
        self.pool.truncate(self.pool_chunks_max());
    }

    fn pool_chunks_max(&self) -> usize {
        POOL_CHUNKS_MAX.min(mem(self.cached_bytes_max) / CHUNK / 4).max(1)
    }

    /// Keeps the chunk that `pen` writes, as chunk `number` of `file`.
    pub(crate) fn keep(&mut self, file: &Arc<JournalFile>, number: usize, pen: &Pen) {
        file.keep_chunk(number, Arc::clone(pen.chunk()));
        self.cached.push_back((Arc::clone(file), number));
    }

    /// When the tail cache is full, evicts the oldest chunks whose bytes have reached the operating system, which has
    /// everything before `handed`.
    pub(crate) fn evict(&mut self, active: Option<&Arc<JournalFile>>, handed: u64) {
        let full = |cached: usize| (cached as u64 + 1) * CHUNK as u64 > self.cached_bytes_max;
        while full(self.cached.len()) {
            let Some((file, number)) = self.cached.front() else { break };
            let end = file.header.base + (*number as u64 + 1) * CHUNK as u64;
            let is_active = active.is_some_and(|active| Arc::ptr_eq(active, file));
            let gone = if is_active { end } else { file.header.base + file.data_end() };
            if gone > handed {
                break;
            }
            match file.evict_chunk(*number) {
                Some(chunk) if chunk.is_mapped() => {
                    let at = *number as u64 * CHUNK as u64;
                    self.evicted.push((Arc::clone(file), at, chunk));
                }
                // The chunk of a small file is no huge page.
                Some(_) if file.header.bytes < CHUNK as u64 => {}
                Some(chunk) if self.pool.len() < self.pool_chunks_max() => self.pool.push(chunk),
                _ => {}
            }
            self.cached.pop_front();
        }
    }

    /// A pen on recycled memory when there is some.
    pub(crate) fn fresh_pen(&mut self) -> Pen {
        let mut held = Vec::new();
        let mut found = None;
        while found.is_none()
            && let Some(chunk) = self.pool.pop()
        {
            match Arc::strong_count(&chunk) {
                1 => found = Pen::reuse(chunk),
                _ => held.push(chunk),
            }
        }
        self.pool.append(&mut held);
        found.unwrap_or_else(Pen::new)
    }

    /// Evicts the chunks of a file that is being deleted. Returns them, so that the caller can drop them outside the
    /// lock.
    pub(crate) fn forget_chunks(&mut self, file: &Arc<JournalFile>) -> Vec<Arc<Chunk>> {
        let is_its = |other: &Arc<JournalFile>| Arc::ptr_eq(other, file);
        let cached = self.cached.iter().filter(|(other, _)| is_its(other));
        let mut chunks: Vec<_> = cached.filter_map(|(_, chunk)| file.evict_chunk(*chunk)).collect();
        self.cached.retain(|(other, _)| !is_its(other));
        let evicted = self.evicted.extract_if(.., |(other, ..)| is_its(other));
        chunks.extend(evicted.map(|(_, _, chunk)| chunk));
        chunks
    }
}
