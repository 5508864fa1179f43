//! Takes the place of `ring.rs` where there is no io_uring.

use std::fs::File;
use std::io;
use std::ops::Range;

use super::ReadBuffer;

/// Maximum number of reads in flight.
pub(super) const READS_MAX: usize = 64;

/// Reads nothing.
#[derive(Default)]
pub(super) struct Rings(());

impl Rings {
    pub(super) fn tried_on(_file: &File) -> io::Result<Rings> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn read(
        &self,
        _file: &File,
        _ranges: &[Range<u64>],
        _at_once: usize,
        _into: &mut ReadBuffer,
    ) -> Option<Vec<usize>> {
        None
    }
}
