//! Memory that large reads share: used again when nobody holds what was read into it, because fresh memory costs
//! the kernel as much time as the copy.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thetis_types::sync::Mutex;

use crate::disk::{File, ReadBuffer};
use crate::format::{BLOCK, mem};
use crate::huge_page::HUGE_PAGE;

/// Bytes that a buffer takes, wherever in a block they begin.
pub(crate) const BUFFER_BYTES: u64 = HUGE_PAGE as u64 - BLOCK;
/// Reads of fewer bytes get memory of their own: they would each keep a buffer from others.
const LARGE_READ_BYTES_MIN: u64 = 512 << 10;
/// Buffers kept.
const BUFFERS_MAX: usize = 16;

/// The buffers.
#[derive(Default)]
pub(crate) struct Buffers(Mutex<Vec<Arc<ReadBuffer>>>);

/// What was read, which keeps its buffer.
struct Held(Arc<ReadBuffer>);

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Buffers {
    /// `bytes` bytes of `file` from byte `at`.
    pub(crate) fn read(&self, file: &dyn File, at: u64, bytes: usize) -> io::Result<Bytes> {
        let Some(mut buffer) = self.take_for(bytes) else {
            return file.read_bytes(at, bytes);
        };
        let into = Arc::get_mut(&mut buffer).expect("nobody else has it");
        let range = at..at + bytes as u64;
        let cold = file.read_cold(std::slice::from_ref(&range), into);
        let (place, outcome) = match cold.as_deref() {
            Some([place, ..]) => (*place, Ok(())),
            // PERF: source and target at the same place within their pages are copied fastest.
            _ => {
                let place = mem(at % BLOCK);
                (place, file.read_at(&mut into[place..place + bytes], at))
            }
        };
        self.give_back(&buffer);
        outcome.map(|()| Bytes::from_owner(Held(buffer)).slice(place..place + bytes))
    }

    /// What only a device has of `file`: `ranges`, which lie apart, and where each begins in the bytes returned.
    /// `None` where they are better read in another way.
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
            self.give_back(&buffer);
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

    /// Memory of `bytes` bytes that `fill` writes to; `None` if that gives up.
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
        self.give_back(&buffer);
        filled.map(|()| Bytes::from_owner(Held(buffer)).slice(..bytes))
    }

    /// [`Buffers::take`], if so many bytes fit and are worth it.
    fn take_for(&self, bytes: usize) -> Option<Arc<ReadBuffer>> {
        (LARGE_READ_BYTES_MIN..=BUFFER_BYTES).contains(&(bytes as u64)).then(|| self.take())?
    }

    /// A buffer that nobody else has; `None` when all are in use.
    fn take(&self) -> Option<Arc<ReadBuffer>> {
        let mut buffers = self.0.lock();
        let free = buffers.iter_mut().position(|buffer| Arc::get_mut(buffer).is_some());
        match free {
            Some(free) => Some(buffers.swap_remove(free)),
            None if buffers.len() >= BUFFERS_MAX => None,
            None => Some(Arc::new(ReadBuffer::default())),
        }
    }

    /// Lets others take the buffer once nobody holds it.
    fn give_back(&self, buffer: &Arc<ReadBuffer>) {
        let mut buffers = self.0.lock();
        // Several reads may have made a new buffer at the same time.
        if buffers.len() < BUFFERS_MAX {
            buffers.push(Arc::clone(buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk as _;
    use crate::sim::SimDisk;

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
        assert_eq!(buffers.0.lock().len(), 2);
    }
}
