//! A pool of buffers for large reads. Buffers are reused because the kernel needs as long to provide fresh memory as to copy the
//! data. A buffer can be reused once no reader holds it. Until it is reused, it caches data that was read for several readers.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use thetis_types::sync::{Mutex, MutexGuard};
use thetis_types::turn;

use crate::disk::{File, ReadBuffer};
use crate::format::{BLOCK, mem};
use crate::memory::huge_page::HUGE_PAGE;

/// Largest read that fits into a buffer, at any alignment within a block.
pub(crate) const BUFFER_BYTES: u64 = HUGE_PAGE as u64 - BLOCK;
/// Smaller reads allocate their own memory, so that they do not each occupy a whole buffer.
const LARGE_READ_BYTES_MIN: u64 = 512 << 10;
/// Reads below this size go through the page cache, because they benefit from the kernel's readahead.
const MEDIUM_READ_BYTES_MIN: u64 = 32 << 10;
/// Maximum number of pooled buffers: enough for a response of 16 partitions that is being sent, and for the next one.
pub(crate) const BUFFERS_MAX: usize = 32;
/// Buffers kept when the pool is shrunk.
const SPARE_BUFFERS_MAX: usize = 4;
/// Large reads of a journal at once. A prime, so that places at equal distances use all locks.
const READS_MAX: usize = 61;

/// The buffers.
pub(crate) struct Buffers {
    count_max: AtomicUsize,
    /// Ordered from least to most recently used.
    all: Mutex<Vec<Buffer>>,
    /// Held during a read whose result will be cached, so that the data is read only once.
    keeping: Mutex<()>,
    /// One is held during a large read, chosen by its place, so that readers in step read it once.
    reading: [Mutex<()>; READS_MAX],
    /// For how many more reads offered frames count as cached, because a reader has found some.
    shared_reads: AtomicUsize,
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers {
            count_max: BUFFERS_MAX.into(),
            all: Mutex::default(),
            keeping: Mutex::default(),
            reading: std::array::from_fn(|_| Mutex::default()),
            shared_reads: AtomicUsize::new(0),
        }
    }
}

struct Buffer {
    memory: Arc<ReadBuffer>,
    /// The journal position of the cached bytes, and their range in the buffer.
    kept: Option<(u64, Range<usize>)>,
    frames: Option<Frames>,
}

/// The whole frames that a read has left in a buffer. They delay its reuse only while readers share frames: a single
/// reader is faster with the few buffers that are in the CPU cache.
struct Frames {
    /// The id of their file.
    file: u64,
    /// Where each begins in the file and in the buffer, in order.
    starts: Vec<(u64, usize)>,
}

impl Buffer {
    fn begins_in(&self, positions: &Range<u64>) -> bool {
        self.kept.as_ref().is_some_and(|(position, _)| positions.contains(position))
    }
}

/// A reference to the result of a read. It prevents reuse of the buffer.
struct Held(Arc<ReadBuffer>);

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn lock_for_read(lock: &Mutex<()>) -> MutexGuard<'_, ()> {
    lock.try_lock().unwrap_or_else(|| {
        turn::end_if(|| true);
        lock.lock()
    })
}

impl Buffers {
    /// Waits for another read of `bytes` from byte `at` of a file, if that is large enough to be offered.
    pub(crate) fn begin_read(&self, at: u64, bytes: u64) -> Option<MutexGuard<'_, ()>> {
        let lock = &self.reading[mem(at % READS_MAX as u64)];
        (bytes >= LARGE_READ_BYTES_MIN).then(|| lock_for_read(lock))
    }

    /// `bytes` bytes of `file` from byte `at`.
    pub(crate) fn read(&self, file: &dyn File, at: u64, bytes: usize) -> io::Result<Bytes> {
        match self.take_for(bytes) {
            Some(buffer) => self.read_into(buffer, file, at..at + bytes as u64, None),
            None => file.read_bytes(at, bytes),
        }
    }

    /// Like [`Buffers::read`], but bypasses the page cache for medium reads too. Otherwise the kernel would read ahead
    /// into the frames of other streams.
    pub(crate) fn read_past_cache(&self, file: &dyn File, range: Range<u64>) -> io::Result<Bytes> {
        let bytes = range.end - range.start;
        let is_medium = (MEDIUM_READ_BYTES_MIN..LARGE_READ_BYTES_MIN).contains(&bytes);
        match is_medium.then(|| self.read_cold(file, std::slice::from_ref(&range))).flatten() {
            Some((read, places)) => Ok(read.slice(places[0]..places[0] + mem(bytes))),
            None => self.read(file, range.start, mem(bytes)),
        }
    }

    /// Whether a cached range begins at one of these journal `positions`.
    pub(crate) fn has_any(&self, positions: &Range<u64>) -> bool {
        self.all.lock().iter().any(|buffer| buffer.begins_in(positions))
    }

    /// The bytes that [`Buffers::keep`] cached from `position` on; `None` if their buffer has been reused since.
    pub(crate) fn find(&self, position: u64) -> Option<Bytes> {
        let mut all = self.all.lock();
        let index = all.iter().position(|buffer| buffer.begins_in(&(position..position + 1)))?;
        all[index..].rotate_left(1);
        let Buffer { memory, kept, .. } = all.last()?;
        Some(Bytes::from_owner(Held(Arc::clone(memory))).slice(kept.as_ref()?.1.clone()))
    }

    /// Returns `range` of a file that starts at journal position `base`; the range must be immutable. Unless another
    /// thread has cached it in the meantime, reads and caches it and calls `was_read`. `None` if no buffer is free or
    /// the read fails.
    pub(crate) fn keep(
        &self,
        file: &dyn File,
        base: u64,
        range: Range<u64>,
        was_read: impl FnOnce(),
    ) -> Option<Bytes> {
        let _keeping = lock_for_read(&self.keeping);
        let position = base + range.start;
        self.find(position).or_else(|| {
            let read = self.read_into(self.take()?, file, range, Some(position));
            was_read();
            read.ok()
        })
    }

    /// Lets other readers find the frames of `file` in `bytes`, if those are in a buffer. `starts` says where each frame
    /// begins in the file and in `bytes`.
    pub(crate) fn offer(
        &self,
        file: u64,
        bytes: &[u8],
        starts: impl Iterator<Item = (u64, usize)>,
    ) {
        let mut all = self.all.lock();
        let holds = |it: &&mut Buffer| it.memory.as_ptr_range().contains(&bytes.as_ptr());
        let Some(buffer) = all.iter_mut().find(holds) else { return };
        let shift = bytes.as_ptr().addr() - buffer.memory.as_ptr().addr();
        let starts = starts.map(|(at, place)| (at, shift + place)).collect();
        buffer.frames = Some(Frames { file, starts });
    }

    /// A buffer with the first of the `wanted` frames of `file`, and where those that it has in a row begin in it.
    pub(crate) fn find_frames(
        &self,
        file: u64,
        wanted: impl Iterator<Item = u64> + Clone,
    ) -> Option<(Bytes, Vec<usize>)> {
        let first = wanted.clone().next()?;
        self.all.lock().iter().rev().find_map(|buffer| {
            let starts = &buffer.frames.as_ref().filter(|it| it.file == file)?.starts;
            let from = starts.binary_search_by_key(&first, |(at, _)| *at).ok()?;
            self.shared_reads.store(8 * BUFFERS_MAX, Ordering::Relaxed);
            let same = starts[from..].iter().zip(wanted.clone());
            let places = same.map_while(|((at, place), wanted)| (*at == wanted).then_some(*place));
            Some((Bytes::from_owner(Held(Arc::clone(&buffer.memory))), places.collect()))
        })
    }

    /// Drops the cached data at these journal `positions`, and all offered frames.
    pub(crate) fn forget(&self, positions: &Range<u64>) {
        for buffer in self.all.lock().iter_mut() {
            buffer.frames = None;
            if buffer.begins_in(positions) {
                buffer.kept = None;
            }
        }
    }

    /// Frees the unused buffers, except for the most recently used ones.
    pub(crate) fn shrink(&self) {
        self.shrink_to(SPARE_BUFFERS_MAX);
    }

    /// Keeps at most `count` buffers from now on.
    pub(crate) fn set_count_max(&self, count: usize) {
        self.count_max.store(count, Ordering::Relaxed);
        self.shrink_to(count);
    }

    /// The memory of all buffers.
    pub(crate) fn bytes(&self) -> usize {
        self.all.lock().len() * HUGE_PAGE
    }

    /// Like [`Buffers::shrink`], but keeps only `count` buffers.
    pub(crate) fn shrink_to(&self, count: usize) {
        let mut all = self.all.lock();
        let older = ..all.len().saturating_sub(count);
        let free: Vec<_> = all.extract_if(older, |it| Arc::strong_count(&it.memory) == 1).collect();
        // Unmapping takes a while.
        drop(all);
        drop(free);
    }

    fn read_into(
        &self,
        mut buffer: Arc<ReadBuffer>,
        file: &dyn File,
        range: Range<u64>,
        kept_as: Option<u64>,
    ) -> io::Result<Bytes> {
        let into = Arc::get_mut(&mut buffer).expect("nobody else has it");
        let bytes = mem(range.end - range.start);
        let cold = file.read_cold(std::slice::from_ref(&range), into);
        let (place, outcome) = match cold.as_deref() {
            Some([place, ..]) => (*place, Ok(())),
            // PERF: a copy is fastest if source and target have the same offset within their pages.
            _ => {
                let place = mem(range.start % BLOCK);
                (place, file.read_at(&mut into[place..place + bytes], range.start))
            }
        };
        let filled = place..place + bytes;
        self.give_back(&buffer, kept_as.filter(|_| outcome.is_ok()).zip(Some(filled.clone())));
        outcome.map(|()| Bytes::from_owner(Held(buffer)).slice(filled))
    }

    /// Reads scattered `ranges` of `file` that are not in the page cache. Returns the bytes and the start of each range
    /// in them; `None` if another way of reading is better.
    pub(crate) fn read_cold(
        &self,
        file: &dyn File,
        ranges: &[Range<u64>],
    ) -> Option<(Bytes, Vec<usize>)> {
        let shared = self.take();
        let is_shared = shared.is_some();
        let mut buffer = shared.unwrap_or_default();
        let into = Arc::get_mut(&mut buffer).expect("nobody else has it");
        let places = file.read_cold(ranges, into);
        if is_shared {
            self.give_back(&buffer, None);
        }
        let places = places?;
        let bytes: u64 = ranges.iter().map(|range| range.end - range.start).sum();
        if is_shared && bytes >= LARGE_READ_BYTES_MIN {
            return Some((Bytes::from_owner(Held(buffer)), places));
        }
        let mut copy = Vec::with_capacity(mem(bytes));
        let copied = ranges.iter().zip(places).map(|(range, place)| {
            copy.extend_from_slice(&buffer[place..place + mem(range.end - range.start)]);
            copy.len() - mem(range.end - range.start)
        });
        let places = copied.collect();
        Some((copy.into(), places))
    }

    /// Provides `bytes` bytes of memory and lets `fill` write to them. Returns `None` if `fill` gives up.
    pub(crate) fn fill(
        &self,
        bytes: usize,
        fill: impl FnOnce(&mut [u8]) -> Option<()>,
    ) -> Option<Bytes> {
        let Some(mut buffer) = self.take_for(bytes) else {
            let mut own = vec![0; bytes];
            return fill(&mut own).map(|()| own.into());
        };
        let filled = fill(&mut Arc::get_mut(&mut buffer).expect("nobody else has it")[..bytes]);
        self.give_back(&buffer, None);
        filled.map(|()| Bytes::from_owner(Held(buffer)).slice(..bytes))
    }

    /// [`Buffers::take`], if `bytes` fits into a buffer and is large enough to justify one.
    fn take_for(&self, bytes: usize) -> Option<Arc<ReadBuffer>> {
        (LARGE_READ_BYTES_MIN..=BUFFER_BYTES).contains(&(bytes as u64)).then(|| self.take())?
    }

    /// Takes an unused buffer; `None` when all are in use. Cached data may occupy up to half of the buffers.
    fn take(&self) -> Option<Arc<ReadBuffer>> {
        let mut all = self.all.lock();
        let count_max = self.count_max.load(Ordering::Relaxed);
        let is_full = all.len() >= count_max;
        let count_down = |left: usize| left.checked_sub(1);
        let is_shared =
            self.shared_reads.try_update(Ordering::Relaxed, Ordering::Relaxed, count_down).is_ok();
        let is_cached = |it: &Buffer| it.kept.is_some() || (is_shared && it.frames.is_some());
        let keeps_much = all.iter().filter(|it| is_cached(it)).count() >= count_max / 2;
        let mut free = |may_keep: bool| {
            all.iter_mut().position(|buffer| {
                (may_keep || !is_cached(buffer)) && Arc::get_mut(&mut buffer.memory).is_some()
            })
        };
        match free(false).or_else(|| (is_full || keeps_much).then(|| free(true))?) {
            Some(free) => Some(all.remove(free).memory),
            None => (!is_full).then(Arc::default),
        }
    }

    /// Returns the buffer to the pool. It can be taken again once no reader holds it.
    fn give_back(&self, memory: &Arc<ReadBuffer>, kept: Option<(u64, Range<usize>)>) {
        let mut all = self.all.lock();
        // Several reads may have made a new buffer at the same time.
        if all.len() < self.count_max.load(Ordering::Relaxed) {
            all.push(Buffer { memory: Arc::clone(memory), kept, frames: None });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk as _;
    use crate::sim::SimDisk;

    #[test]
    fn a_second_reader_finds_frames_until_their_buffer_is_used_again() {
        let disk = SimDisk::new(1);
        let file = disk.create("file", 2 << 20).unwrap();
        file.write_at(&[io::IoSlice::new(&[7; 3])], 5_000, crate::disk::Promise::Handed).unwrap();
        let buffers = Buffers::default();
        let find = |file, wanted: &[u64]| {
            let (bytes, places) = buffers.find_frames(file, wanted.iter().copied())?;
            Some(places.iter().map(|at| bytes[*at]).collect::<Vec<_>>())
        };
        let read = buffers.read(&*file, 100, 600_000).unwrap();
        buffers.offer(1, &read, [(100, 0), (5_000, 4_900), (9_000, 8_900)].into_iter());
        drop(read);
        assert_eq!(find(1, &[5_000, 9_000, 700_000]), Some(vec![7, 0]));
        assert_eq!(find(1, &[100, 9_000]), Some(vec![0]));
        assert_eq!((find(2, &[100]), find(1, &[101])), (None, None));
        drop(buffers.read(&*file, 1 << 20, 600_000));
        assert!(find(1, &[100]).is_some(), "another buffer is used while readers share");
        (0..=8 * BUFFERS_MAX).for_each(|_| drop(buffers.read(&*file, 1 << 20, 600_000)));
        assert_eq!(find(1, &[100]), None);
    }

    #[test]
    fn memory_is_used_again_only_when_nobody_holds_it() {
        let disk = SimDisk::new(1);
        let file = disk.create("file", 2 << 20).unwrap();
        let contents: Vec<u8> = (0..2 << 20).map(|at: u32| (at >> 12).to_le_bytes()[0]).collect();
        file.write_at(&[io::IoSlice::new(&contents)], 0, crate::disk::Promise::Handed).unwrap();
        let buffers = Buffers::default();
        let read = |at: usize| {
            let read = buffers.read(&*file, at as u64, 600_000).unwrap();
            assert_eq!(read, contents[at..at + 600_000]);
            read
        };
        let held = read(5);
        let other = read(4_100);
        assert_ne!(held.as_ptr() as usize >> 21, other.as_ptr() as usize >> 21);
        let place = other.as_ptr() as usize - 4_100 % 4_096;
        drop(other);
        assert_eq!(read(8_199).as_ptr() as usize, place + 7, "the free one");
        assert_eq!(held, contents[5..600_005]);
        assert_eq!(buffers.all.lock().len(), 2);
        drop([0; 10].map(read));
        buffers.shrink();
        assert_eq!(buffers.all.lock().len(), 1 + SPARE_BUFFERS_MAX);
    }
}
