//! A size-limited cache of blocks in memory, which also tracks the fetches in progress. It knows
//! neither streams nor stores.
//!
//! The cache is scan-resistant. Blocks that were used once are evicted first. Blocks that were used
//! again are evicted only when new blocks occupy at most a quarter of the cache. So a single pass
//! over a long log does not evict popular blocks.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use thetis_types::sync::{Condvar, Mutex};

use crate::LogId;
use crate::object::format::index::Index;
use crate::object::piece::ObjectId;

/// The key of a block: its object and its first byte there.
pub(super) type Key = (ObjectId, u64);

/// A cached block.
#[derive(Clone)]
pub(super) enum Block {
    Frames(Bytes),
    /// A decoded index, and its encoded size.
    Index(Arc<Index>, u32),
    /// A part of an object with the slices of several logs, and the log for which it was fetched.
    Chunk(Bytes, LogId),
    /// The first log that was read in a chunk.
    Reader(LogId),
}

impl Block {
    fn bytes(&self) -> u64 {
        /// The bookkeeping overhead of a block.
        const AROUND: u64 = 160;
        let bytes = match self {
            Block::Frames(bytes) | Block::Chunk(bytes, _) => bytes.len() as u64,
            Block::Reader(_) => 0,
            Block::Index(_, bytes) => u64::from(*bytes),
        };
        AROUND + bytes
    }
}

pub(super) struct Cache {
    bytes_max: u64,
    state: Mutex<State>,
    /// Notified when a fetch ends.
    fetched: Condvar,
}

#[derive(Default)]
struct State {
    blocks: HashMap<Key, Held>,
    fetching: HashSet<Key>,
    new: Queue,
    kept: Queue,
}

/// Blocks in insertion order.
#[derive(Default)]
struct Queue {
    keys: VecDeque<Key>,
    bytes: u64,
}

struct Held {
    block: Block,
    /// The number of uses since it entered its queue, at most [`USES_MAX`].
    uses: u8,
    is_kept: bool,
}

const USES_MAX: u8 = 3;

/// The result of looking up a run of blocks.
pub(super) enum Found<'a> {
    /// The first block is cached.
    Held(Block),
    /// The first few blocks are not cached, and the caller must fetch them.
    Missing(Claim<'a>),
}

/// The exclusive right to fetch some blocks. A lookup that starts at one of them waits until the
/// claim is dropped.
pub(super) struct Claim<'a> {
    cache: &'a Cache,
    keys: &'a [Key],
}

impl Cache {
    pub(super) fn new(bytes_max: u64) -> Cache {
        Cache { bytes_max, state: Mutex::default(), fetched: Condvar::new() }
    }

    /// Bytes held.
    pub(super) fn bytes(&self) -> u64 {
        let state = self.state.lock();
        state.new.bytes + state.kept.bytes
    }

    /// Bytes that can be inserted before an unused new block is evicted.
    pub(super) fn room_for_new(&self) -> u64 {
        let kept_bytes = self.state.lock().kept.bytes;
        self.bytes_max.saturating_sub(kept_bytes).max(self.bytes_max / 4)
    }

    /// Returns the first block of `keys`, if it is cached. Otherwise returns a claim on that block
    /// and on the missing blocks directly after it. Waits while another thread fetches the first
    /// block. `is_use` is false if the lookup should not count as a use, as when the caller has
    /// just read the block.
    pub(super) fn find<'a>(&'a self, keys: &'a [Key], is_use: bool) -> Found<'a> {
        let mut state = self.state.lock();
        loop {
            if let Some(held) = state.blocks.get_mut(&keys[0]) {
                held.uses = (held.uses + u8::from(is_use)).min(USES_MAX);
                return Found::Held(held.block.clone());
            }
            if !state.fetching.contains(&keys[0]) {
                break;
            }
            self.fetched.wait(&mut state);
        }
        let is_missing =
            |key: &&Key| !state.blocks.contains_key(*key) && !state.fetching.contains(*key);
        let count = keys.iter().take_while(is_missing).count();
        let keys = &keys[..count];
        state.fetching.extend(keys);
        Found::Missing(Claim { cache: self, keys })
    }

    /// The block, if it is cached. Neither waits nor counts as a use.
    pub(super) fn peek(&self, key: &Key) -> Option<Block> {
        self.state.lock().blocks.get(key).map(|held| held.block.clone())
    }

    /// Whether the block is cached or is being fetched.
    pub(super) fn has_or_awaits(&self, key: &Key) -> bool {
        let state = self.state.lock();
        state.blocks.contains_key(key) || state.fetching.contains(key)
    }

    /// Keeps a block.
    pub(super) fn keep(&self, key: Key, block: Block, is_use: bool) {
        self.state.lock().insert(key, block, is_use, self.bytes_max);
    }

    /// Forgets all blocks.
    pub(super) fn clear(&self) {
        let mut state = self.state.lock();
        *state = State { fetching: std::mem::take(&mut state.fetching), ..State::default() };
    }

    /// Evicts a damaged block, so that it is fetched from the store again.
    pub(super) fn forget(&self, key: &Key) {
        let mut state = self.state.lock();
        if let Some(held) = state.blocks.remove(key) {
            let queue = state.queue(held.is_kept);
            queue.bytes -= held.block.bytes();
            queue.keys.retain(|other| other != key);
        }
    }
}

impl Claim<'_> {
    /// How many blocks are to be fetched.
    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut state = self.cache.state.lock();
        for key in self.keys {
            state.fetching.remove(key);
        }
        self.cache.fetched.notify_all();
    }
}

impl State {
    fn queue(&mut self, is_kept: bool) -> &mut Queue {
        if is_kept { &mut self.kept } else { &mut self.new }
    }

    fn insert(&mut self, key: Key, block: Block, is_use: bool, bytes_max: u64) {
        if block.bytes() > bytes_max || self.blocks.contains_key(&key) {
            return;
        }
        self.new.bytes += block.bytes();
        self.new.keys.push_back(key);
        self.blocks.insert(key, Held { block, uses: is_use.into(), is_kept: false });
        while self.new.bytes + self.kept.bytes > bytes_max {
            self.make_room(bytes_max);
        }
    }

    /// Takes the oldest block of one queue, and evicts it or moves it to the end of the queue for
    /// reused blocks.
    fn make_room(&mut self, bytes_max: u64) {
        let is_kept = self.new.bytes <= bytes_max / 4;
        let queue = self.queue(is_kept);
        let key = queue.keys.pop_front().expect("one queue has more than its share");
        let held = self.blocks.get_mut(&key).expect("what is in a queue is held");
        let bytes = held.block.bytes();
        let stays = held.uses >= if is_kept { 1 } else { 2 };
        held.uses = if is_kept { held.uses.saturating_sub(1) } else { 0 };
        held.is_kept = true;
        self.queue(is_kept).bytes -= bytes;
        if stays {
            self.kept.bytes += bytes;
            self.kept.keys.push_back(key);
        } else {
            self.blocks.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(at: u64) -> Key {
        (ObjectId { run: 1, sequence: 1 }, at)
    }

    fn put(cache: &Cache, at: u64) {
        cache.keep(key(at), Block::Frames(Bytes::from(vec![0; 840])), true);
    }

    fn has(cache: &Cache, at: u64) -> bool {
        cache.state.lock().blocks.contains_key(&key(at))
    }

    #[test]
    fn what_is_read_once_does_not_push_out_what_is_read_again() {
        let cache = Cache::new(10_000);
        for at in 0..5 {
            put(&cache, at);
            assert!(matches!(cache.find(&[key(at)], true), Found::Held(_)));
        }
        (5..500).for_each(|at| put(&cache, at));
        assert!((0..5).all(|at| has(&cache, at)));
        assert!(!has(&cache, 5) && has(&cache, 499));
        assert!(cache.bytes() <= 10_000);
        // The kept ones go, too, once others are read again.
        for at in 500..520 {
            put(&cache, at);
            assert!(matches!(cache.find(&[key(at)], true), Found::Held(_)));
        }
        (520..530).for_each(|at| put(&cache, at));
        assert!(!(0..5).any(|at| has(&cache, at)));
        assert!(cache.bytes() <= 10_000);
    }

    #[test]
    fn a_claim_covers_what_is_missing_in_a_row() {
        let cache = Cache::new(10_000);
        put(&cache, 3);
        let keys: Vec<Key> = (0..5).map(key).collect();
        let Found::Missing(claim) = cache.find(&keys, true) else { panic!("held") };
        assert_eq!(claim.count(), 3);
        let Found::Missing(other) = cache.find(&keys[4..], true) else { panic!("held") };
        assert_eq!(other.count(), 1);
        drop(claim);
        assert!(matches!(cache.find(&keys, true), Found::Missing(_)));
    }

    #[test]
    fn forgotten_blocks_leave_nothing_behind() {
        let cache = Cache::new(10_000);
        for _ in 0..100 {
            put(&cache, 1);
            cache.forget(&key(1));
        }
        assert_eq!(cache.bytes(), 0);
        assert!(cache.state.lock().new.keys.is_empty());
        // One that is larger than all the room is not kept at all.
        cache.keep(key(2), Block::Frames(Bytes::from(vec![0; 10_000])), true);
        assert!(!has(&cache, 2));
    }
}
