//! Concurrent reads from one thread, using io_uring. `cold` decides what is read this way.
//!
//! The reads are direct. By bypassing the page cache, a cold reader evicts nothing that writers and other readers need,
//! and fills a huge page in a quarter of the time. Measurements: `docs/design/journal-io.md#cold-reads`.
#![expect(unsafe_code, reason = "the kernel writes to memory that it is given the address of")]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;

use io_uring::{IoUring, opcode, types};
use rustix::io::Errno;
use thetis_os::system::reopen_direct;
use thetis_types::sync::Mutex;

use super::ReadBuffer;
use crate::format::{block_ceil, block_floor, mem};

/// Maximum number of rings, and so of threads that read this way at once. Four keep a device busy.
const RINGS_MAX: usize = 4;
/// Maximum number of reads in flight on one ring.
pub(super) const READS_MAX: usize = 64;

/// The rings of one or several disks, made when they are needed.
#[derive(Default)]
pub(super) struct Rings(Mutex<Idle>);

#[derive(Default)]
struct Idle {
    rings: Vec<IoUring>,
    in_use: usize,
}

/// One read of whole blocks.
struct Read {
    from: u64,
    bytes: usize,
    /// Where its bytes go in the buffer.
    place: usize,
}

impl Rings {
    /// Creates the rings, after a trial read of the first block of `file` has shown that io_uring works.
    ///
    /// # Errors
    /// The kernel does not allow io_uring, or the trial read failed.
    pub(super) fn tried_on(file: &File) -> io::Result<Rings> {
        let (reads, _) = plan(std::slice::from_ref(&(0..1)));
        let into = &mut ReadBuffer::default();
        match read_all(&mut new_ring()?, &reopen_direct(file)?, &reads, 1, into)? {
            true => Ok(Rings::default()),
            false => Err(io::Error::other("a read through a ring failed")),
        }
    }

    /// Reads `ranges` of `file` into `into`, with `at_once` reads in flight. The file must be open for direct reads. Returns
    /// where each range begins in `into`. Returns `None` if the ranges do not fit, if every ring is in use, or if a read fails.
    pub(super) fn read(
        &self,
        file: &File,
        ranges: &[Range<u64>],
        at_once: usize,
        into: &mut ReadBuffer,
    ) -> Option<Vec<usize>> {
        let (reads, places) = plan(ranges);
        let last = reads.last()?;
        if last.place + last.bytes > into.len() {
            return None;
        }
        let mut ring = self.take()?;
        let outcome = read_all(&mut ring, file, &reads, at_once, into);
        let mut idle = self.0.lock();
        idle.in_use -= 1;
        let is_whole = outcome.ok()?;
        idle.rings.push(ring);
        is_whole.then_some(places)
    }

    fn take(&self) -> Option<IoUring> {
        let mut idle = self.0.lock();
        let ring = match idle.rings.pop() {
            None if idle.in_use < RINGS_MAX => new_ring().ok(),
            ring => ring,
        };
        idle.in_use += usize::from(ring.is_some());
        ring
    }
}

fn new_ring() -> io::Result<IoUring> {
    // The kernel need not interrupt the waiting thread, which collects completions when it wakes.
    IoUring::builder()
        .setup_coop_taskrun()
        .build(u32::try_from(READS_MAX).map_err(io::Error::other)?)
}

/// Plans the reads for `ranges`, merging ranges whose blocks touch. Also returns where each range begins in the buffer.
fn plan(ranges: &[Range<u64>]) -> (Vec<Read>, Vec<usize>) {
    let mut reads: Vec<Read> = Vec::with_capacity(ranges.len());
    let mut places = Vec::with_capacity(ranges.len());
    for range in ranges {
        let (from, end) = (block_floor(range.start), block_ceil(range.end));
        let free = reads.last().map_or(0, |last| last.place + last.bytes);
        let touched = reads.last_mut().filter(|last| last.from + last.bytes as u64 >= from);
        let read = match touched {
            Some(last) => {
                last.bytes = last.bytes.max(mem(end - last.from));
                last
            }
            None => reads.push_mut(Read { from, bytes: mem(end - from), place: free }),
        };
        places.push(read.place + mem(range.start - read.from));
    }
    (reads, places)
}

/// Runs `reads` into their places in `into`. Returns whether all bytes were read.
///
/// # Errors
/// The ring has failed. Reads may still be in flight, so the old buffer is leaked and `into` gets a new one.
fn read_all(
    ring: &mut IoUring,
    file: &File,
    reads: &[Read],
    at_once: usize,
    into: &mut ReadBuffer,
) -> io::Result<bool> {
    let outcome = wait_for_all(ring, file, reads, at_once, into);
    if outcome.is_err() {
        std::mem::forget(std::mem::take(into));
    }
    outcome
}

fn wait_for_all(
    ring: &mut IoUring,
    file: &File,
    reads: &[Read],
    at_once: usize,
    into: &mut ReadBuffer,
) -> io::Result<bool> {
    let memory = into.as_mut_ptr();
    let (mut next, mut under_way, mut is_whole) = (0, 0_usize, true);
    while next < reads.len() || under_way > 0 {
        for read in reads[next..].iter().take(at_once - under_way) {
            assert!(read.place + read.bytes <= into.len(), "a read has its place in the buffer");
            let bytes = u32::try_from(read.bytes).map_err(io::Error::other)?;
            // SAFETY: inside the buffer.
            let start = unsafe { memory.add(read.place) };
            let entry = opcode::Read::new(types::Fd(file.as_raw_fd()), start, bytes);
            let entry = entry.offset(read.from).build().user_data(next as u64);
            // SAFETY: the file and the memory stay valid until every read has completed. This function returns earlier
            // only with an error, and then the memory is never freed.
            unsafe { ring.submission().push(&entry) }.map_err(io::Error::other)?;
            (next, under_way) = (next + 1, under_way + 1);
        }
        // While more reads are queued, wait for only half of those in flight, to make room.
        let awaited = if next < reads.len() { under_way.div_ceil(2) } else { under_way };
        match ring.submit_and_wait(awaited) {
            Err(error) if !is_passing(&error) => return Err(error),
            _ => {}
        }
        for done in ring.completion() {
            under_way -= 1;
            let wanted = reads.get(mem(done.user_data())).map(|read| read.bytes);
            is_whole &= usize::try_from(done.result()).ok() == wanted;
        }
    }
    Ok(is_whole)
}

/// Whether the error is transient, so that the call should be retried.
fn is_passing(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::INTR | Errno::AGAIN | Errno::BUSY))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// 5 MiB in which no two blocks are alike.
    fn file() -> (File, Vec<u8>) {
        let contents: Vec<u8> = (0..5_u32 << 18).flat_map(|word| word.to_le_bytes()).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&contents).unwrap();
        file.sync_all().unwrap();
        (file, contents)
    }

    /// `None` where the kernel forbids rings, or the directory for temporary files takes no direct reads.
    fn rings(file: &File) -> Option<Rings> {
        const FORBIDDEN: [i32; 3] = [libc::EPERM, libc::ENOSYS, libc::EINVAL];
        match Rings::tried_on(file) {
            Err(error) if error.raw_os_error().is_some_and(|it| FORBIDDEN.contains(&it)) => None,
            rings => Some(rings.unwrap()),
        }
    }

    /// Whether all of `wanted` came at once, as it is in the file.
    fn comes(rings: &Rings, file: &File, contents: &[u8], wanted: &[Range<usize>]) -> bool {
        let ranges: Vec<_> =
            wanted.iter().map(|range| range.start as u64..range.end as u64).collect();
        let mut buffer = ReadBuffer::default();
        let file = reopen_direct(file).unwrap();
        for at_once in [1, READS_MAX] {
            buffer.fill(0);
            let Some(places) = rings.read(&file, &ranges, at_once, &mut buffer) else {
                return false;
            };
            for (range, place) in wanted.iter().zip(places) {
                assert!(buffer[place..][..range.len()] == contents[range.clone()], "{range:?}");
            }
        }
        true
    }

    #[test]
    fn ranges_of_any_shape_come_whole_or_none_does() {
        let (file, contents) = file();
        let Some(rings) = rings(&file) else { return };
        let comes = |wanted: &[Range<usize>]| comes(&rings, &file, &contents, wanted);
        // Neighbours in one block, over a border, whole blocks, and the last byte.
        let end = contents.len();
        assert!(comes(&[1..10, 10..100, 4_000..4_200, 8_192..12_288, end - 1..end]));
        // More than are under way at once.
        let many: Vec<_> = (0..200).map(|n| n * 20_001..n * 20_001 + 3_000).collect();
        assert!(comes(&many));
        assert!(comes(&[7..1_000_007, 2 << 20..3_000_000]));
        // More than the buffer holds, and behind the end.
        assert!(!comes(&[5..15, 100..3 << 20]));
        assert!(!comes(&[5..15, end - 5..end + 5_000]));
        assert!(comes(&[5..15, 20..30]), "the ring goes on");
    }

    #[test]
    fn when_all_rings_are_in_use_nothing_comes() {
        let (file, contents) = file();
        let Some(rings) = rings(&file) else { return };
        let taken: Vec<_> = std::iter::from_fn(|| rings.take()).collect();
        assert_eq!(taken.len(), RINGS_MAX);
        assert!(!comes(&rings, &file, &contents, &[5..15, 20..30]));
    }
}
