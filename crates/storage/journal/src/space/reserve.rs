//! The reserve: free disk space that producers may not use (`docs/design/full-disks.md`). This module only computes;
//! `append` refuses.

use std::fmt;

use thetis_types::planted;

use crate::format::block_ceil;

/// Smallest file: the header block, a pad and a block of frames.
pub(crate) const FILE_BYTES_MIN: u64 = 16 << 10;

/// The reserve in journal files: one for the copies that a reclaim makes, and one for bookkeeping.
const RESERVE_FILES: u64 = 2;
/// The metadata needs room however small the journal's files are.
const RESERVE_BYTES_MIN: u64 = 8 << 20;
/// The reserve is at most `1 / RESERVE_SHARE` of a small disk.
const RESERVE_SHARE: u64 = 8;
/// New files take at most `1 / FILE_SHARE` of the free space, because several journals may create theirs at once.
const FILE_SHARE: u64 = 16;
/// With fewer reserves than this free, reclaiming copies more in order to free more.
const LOW_RESERVES: u64 = 4;

/// How much of the reserve an append may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    /// None of it: the records of producers.
    Records,
    /// A quarter: the output of a compaction, which frees space when it ends.
    Compaction,
    /// Half: committed offsets, acknowledgements, and the state and markers of transactions.
    Bookkeeping,
}

/// The free space of one disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Bytes that could still be allocated.
    pub free_bytes: u64,
    /// Free bytes below which producers are refused.
    pub reserve_bytes: u64,
    /// The node that has the disk, in a cluster.
    pub node: Option<u64>,
}

impl Space {
    /// A disk that needs no reserve.
    pub const UNLIMITED: Space = Space { free_bytes: u64::MAX, reserve_bytes: 0, node: None };

    /// The space of a disk of `total_bytes`, for a journal with files of `file_bytes`.
    #[must_use]
    pub fn new(free_bytes: u64, total_bytes: Option<u64>, file_bytes: u64) -> Space {
        let files = file_bytes.saturating_mul(RESERVE_FILES);
        let reserve_bytes = match total_bytes {
            _ if planted("journal: there is no reserve") => 0,
            Some(total) => files.max(RESERVE_BYTES_MIN).min(total / RESERVE_SHARE),
            None => files,
        };
        Space { free_bytes, reserve_bytes, node: None }
    }

    /// Whether the free space is at least `count` times the reserve.
    #[must_use]
    pub fn has_reserves(self, count: u64) -> bool {
        self.free_bytes >= self.reserve_bytes.saturating_mul(count)
    }

    /// Whether the reserve is nearly gone: another program, or a release without a reserve, has filled the disk.
    pub(crate) fn is_exhausted(self) -> bool {
        self.free_bytes < self.reserve_bytes / 4
    }

    pub(crate) fn is_low(self) -> bool {
        !self.has_reserves(LOW_RESERVES)
    }

    /// Whether producers are refused. They resume an eighth above the reserve, so that the answer does not change with
    /// each file that bookkeeping fills and a reclaim removes.
    pub(crate) fn is_full(self, was_full: bool) -> bool {
        let margin = if was_full { self.reserve_bytes / 8 } else { 0 };
        self.free_bytes < self.reserve_bytes.saturating_add(margin)
    }

    /// The bytes that a journal may allocate for its next files.
    pub(crate) fn file_bytes_max(self) -> u64 {
        block_ceil(self.free_bytes / FILE_SHARE).max(FILE_BYTES_MIN)
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "the disk of node {node}")?,
            None => write!(f, "the disk of the data directory")?,
        }
        let [free, reserve] =
            [self.free_bytes, self.reserve_bytes].map(|it| it as f64 / f64::from(1 << 20));
        write!(f, " has {free:.1} MiB free, and keeps a reserve of {reserve:.1} MiB")
    }
}
