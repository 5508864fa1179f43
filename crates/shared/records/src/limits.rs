//! How much may be in one entry once it is expanded. A few kilobytes can expand to hundreds of megabytes and millions of
//! records, so new entries have limits, and large stored ones are expanded one at a time and converted in pieces.

use parking_lot::{ReentrantMutex, ReentrantMutexGuard};
use thetis_os::PerProcess;
use thetis_types::turn;

/// Bytes that the records of a stored entry may expand to.
pub const EXPANDED_BYTES_MAX: usize = 256 << 20;

/// Bytes that the records of a new entry may expand to, unless it may be larger as it is sent.
pub const NEW_EXPANDED_BYTES_MAX: usize = 64 << 20;

/// Bytes of memory with which an entry is expanded or converted whole and at once. Also the size of a piece of a larger one.
pub const USUAL_BYTES_MAX: usize = 4 << 20;

/// Records of a new batch of Pulsar, or of a batch that is to be compacted.
pub const RECORDS_MAX: u32 = 1 << 20;

/// Headers or properties of a new record. Of a stored one with more, conversions keep the first so many.
pub const HEADERS_MAX: usize = 1 << 16;

/// Reentrant, because compaction reads an entry again while it has it expanded.
static LARGE: PerProcess<ReentrantMutex<()>> = PerProcess::new(ReentrantMutex::default);

/// The right to have more than [`USUAL_BYTES_MAX`] of stored records expanded or decoded. One thread of the process has it at
/// a time, whichever protocol, library call or compaction it serves.
#[derive(Debug)]
pub struct Large {
    _guard: ReentrantMutexGuard<'static, ()>,
}

impl Large {
    /// Blocks until the right is free, if `bytes` need it.
    #[must_use]
    pub fn for_bytes(bytes: usize) -> Option<Large> {
        (bytes > USUAL_BYTES_MAX).then(|| {
            // Usual readers do not wait for this one.
            turn::end_if(|| true);
            Large { _guard: LARGE.get().lock() }
        })
    }
}
