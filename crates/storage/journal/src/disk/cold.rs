//! Cold reads: direct reads of data that is not in the page cache. Many pieces are read concurrently through io_uring.
//! This module chooses between a cold read and the page cache.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::OFlags;
use thetis_os::{Directory, system};
use thetis_types::turn;

use super::ReadBuffer;
use super::device::Device;
use super::ring::{READS_MAX, Rings};
use crate::format::{BLOCK, block_ceil, block_floor, mem};

/// Once cold reads have read this multiple of a file's size, further reads use the page cache. That many cold reads
/// take about as long as reading the file once into the page cache, where later readers find it.
const PASSES_MAX: u64 = 4;

/// Limits on the bytes and reads in flight while the device is flushing, because a flush queues behind them.
const BESIDE_FLUSHES_BYTES_MAX: usize = 512 << 10;
const BESIDE_FLUSHES_READS_MAX: usize = 16;

/// The state of cold reads for one file.
pub(super) struct Cold {
    /// Whether the file system supports direct I/O.
    is_direct: bool,
    rings: Option<Arc<Rings>>,
    pub(super) device: Arc<Device>,
    /// Bytes read past the page cache.
    bytes: AtomicU64,
}

impl Cold {
    pub(super) fn new(is_direct: bool, rings: Option<Arc<Rings>>, device: Arc<Device>) -> Cold {
        Cold { is_direct, rings, device, bytes: AtomicU64::new(0) }
    }

    /// Reads `ranges` of `file`, as [`super::File::read_cold`] does.
    pub(super) fn read(
        &self,
        file: &fs::File,
        ranges: &[Range<u64>],
        into: &mut ReadBuffer,
    ) -> Option<Vec<usize>> {
        let samples = [ranges.first()?, &ranges[ranges.len() / 2], ranges.last()?];
        let is_cached = |range| is_cached(file, range).unwrap_or(true);
        if !self.is_direct || samples.into_iter().all(is_cached) {
            return None;
        }
        turn::end_if(|| true);
        let size = file.metadata().ok()?.len();
        let bytes: u64 = ranges.iter().map(|range| range.end - range.start).sum();
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) > size.saturating_mul(PASSES_MAX) {
            return None;
        }
        let file = system::reopen_direct(file).ok()?;
        let turn = self.device.turn_beside_flushes();
        let (bytes_max, reads_max) = match turn {
            Some(_) => (BESIDE_FLUSHES_BYTES_MAX, BESIDE_FLUSHES_READS_MAX),
            None => (ReadBuffer::BYTES, READS_MAX),
        };
        match ranges {
            [one] => {
                let (from, end) = (block_floor(one.start), block_ceil(one.end));
                let pieces = into.get_mut(..mem(end - from))?.chunks_mut(bytes_max);
                for (piece, at) in pieces.zip((from..).step_by(bytes_max)) {
                    file.read_exact_at(piece, at).ok()?;
                }
                Some(vec![mem(one.start - from)])
            }
            many => {
                let at_once = (bytes_max * many.len() / mem(bytes).max(1)).clamp(1, reads_max);
                self.rings.as_ref()?.read(&file, many, at_once, into)
            }
        }
    }
}

/// Whether the page cache holds all blocks of `range`.
///
/// # Errors
/// The system cannot tell.
pub(super) fn is_cached(file: &fs::File, range: &Range<u64>) -> io::Result<bool> {
    system::is_cached(file, block_floor(range.start)..block_ceil(range.end))
}

/// Creates the rings for the files in `directory`, after a trial read of a file there.
///
/// # Errors
/// The kernel does not allow io_uring, as is usual in containers.
pub(super) fn try_rings(directory: &Directory) -> io::Result<Rings> {
    const NAME: &str = "probe.prepare";
    let outcome = (|| {
        let file = directory.open(NAME, OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC, 0o600)?;
        file.write_all_at(&vec![0; mem(BLOCK)], 0)?;
        is_cached(&file, &(0..BLOCK))?;
        Rings::tried_on(&file)
    })();
    let _ = directory.remove(NAME);
    outcome
}
