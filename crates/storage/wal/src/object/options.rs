//! The settings of the object log, and their defaults.

use std::time::Duration;

use super::DiskCache;

/// The settings of an [`ObjectWal`](super::ObjectWal).
#[derive(Clone, Debug)]
pub struct Options {
    /// How long the first entry of an object waits for more appends. Each object costs a request.
    /// If the linger is 250 ms or less, rare and blocked writers do not wait for it.
    pub linger: Duration,
    /// How long it waits at most, while the object has less than a quarter of `object_bytes` and appends keep arriving. Has no
    /// effect unless it is above `linger`.
    pub linger_max: Duration,
    /// The object size that ends the wait early. A single append may be larger.
    pub object_bytes: u64,
    /// The size up to which objects may grow while many objects are waiting or being created.
    pub object_bytes_max: u64,
    /// Maximum objects that are created at once, each by its own thread. Threads beyond the first
    /// four start only when the load needs them.
    pub creates_in_flight_max: usize,
    /// Maximum pieces in an index head, and in an index record. A checkpoint is due when there are
    /// four times this many commit records.
    pub head_pieces_max: usize,
    /// Bytes of the newest entries that stay in memory for readers after they are committed. While
    /// more bytes than this are uncommitted, even appends with `memory` durability must wait, which
    /// bounds the memory in use.
    pub tail_bytes_max: u64,
    /// The size of the read cache for older entries.
    pub cache_bytes_max: u64,
    /// An additional read cache on a local disk.
    pub disk_cache: Option<DiskCache>,
    /// The initial backoff after a store has failed. It doubles with each retry.
    pub retry_after: Duration,
    /// The maximum backoff.
    pub retry_after_max: Duration,
    /// The smallest total size at which sixteen objects are merged. Smaller objects wait until their
    /// total reaches this size.
    pub merged_bytes_min: u64,
    /// The maximum size of a merged object.
    pub merged_bytes_max: u64,
    /// The approximate bytes that one [`Wal::reclaim`](crate::Wal::reclaim) merges beyond what it
    /// needs to keep up with appends.
    pub round_bytes_max: u64,
    /// How long the sources of a merge are kept, as a fallback if the result is damaged or missing.
    /// Their pieces stay in the index for as long. At most a sixteenth of `erase_within` applies.
    pub sources_kept: Duration,
    /// The time within which trimmed and discarded records leave the store, even if that means
    /// copying the other records of their objects.
    pub erase_within: Duration,
    /// After this time, an uncommitted object counts as abandoned. A writer that resumes later
    /// loses the appends in that object, but never a committed append.
    pub abandoned_after: Duration,
    /// How often the bucket is listed to find unreferenced objects. Costs one request for each
    /// thousand objects.
    pub listed_every: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            linger: Duration::from_millis(250),
            linger_max: Duration::ZERO,
            object_bytes: 4 << 20,
            object_bytes_max: 16 << 20,
            creates_in_flight_max: 16,
            head_pieces_max: 16,
            tail_bytes_max: 64 << 20,
            cache_bytes_max: 64 << 20,
            disk_cache: None,
            retry_after: Duration::from_millis(100),
            retry_after_max: Duration::from_secs(10),
            merged_bytes_min: 1 << 20,
            merged_bytes_max: 64 << 20,
            round_bytes_max: 256 << 20,
            sources_kept: Duration::from_secs(20),
            erase_within: Duration::from_secs(7 * 24 * 60 * 60),
            abandoned_after: Duration::from_secs(24 * 60 * 60),
            listed_every: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl Options {
    /// The sources of an erasure must go well before its deadline.
    pub(super) fn sources_kept_ms(&self) -> i64 {
        millis(self.sources_kept.min(self.erase_within / 16))
    }
}

pub(super) fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
