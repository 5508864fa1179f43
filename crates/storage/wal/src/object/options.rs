//! The settings of the object log, and their defaults.

use std::time::Duration;

use super::DiskCache;
use super::index::Merged;

/// What an [`ObjectWal`](super::ObjectWal) keeps to.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long the first entry of an object waits for others. Each object costs a request. With 250 ms or less, a
    /// lone writer does not wait.
    pub linger: Duration,
    /// Bytes of an object that end that wait; one append may have more.
    pub object_bytes: u64,
    /// Bytes up to which objects grow while many are waiting or being created.
    pub object_bytes_max: u64,
    /// Objects that are being created at once, each by a thread. Threads beyond four start when the load needs them.
    pub creates_in_flight_max: usize,
    /// Pieces in an index head, and in an index record. A checkpoint is due after four times as many commit records.
    pub head_pieces_max: usize,
    /// Bytes of the newest entries that are kept for readers after they were committed. While more
    /// than this waits to be committed, an append is not safe at `memory` either.
    pub tail_bytes_max: u64,
    /// Bytes of older entries that are kept for readers.
    pub cache_bytes_max: u64,
    /// More room for them on a local disk.
    pub disk_cache: Option<DiskCache>,
    /// How long to wait before a store that did not answer is asked again; doubled each time.
    pub retry_after: Duration,
    /// The longest such wait.
    pub retry_after_max: Duration,
    /// Bytes for which it pays to merge sixteen slices into an object; smaller ones wait for more.
    pub merged_bytes_min: u64,
    /// Bytes of an object that several were merged into.
    pub merged_bytes_max: u64,
    /// Bytes that one [`Wal::reclaim`](crate::Wal::reclaim) reads to merge them, about: it takes that long at most.
    pub round_bytes_max: u64,
    /// How long what was merged stays, for readers who find the result damaged or missing.
    pub sources_kept: Duration,
    /// After this time nobody is believed to go on with an object that is not named yet. An owner who
    /// does loses the append, never a committed one.
    pub abandoned_after: Duration,
    /// How often the objects are listed, to find those that nothing names. Costs a request for a
    /// thousand objects.
    pub listed_every: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            linger: Duration::from_millis(250),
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
            sources_kept: Duration::from_secs(10 * 60),
            abandoned_after: Duration::from_secs(24 * 60 * 60),
            listed_every: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl Options {
    pub(super) fn merged(&self) -> Merged {
        Merged { bytes_min: self.merged_bytes_min, bytes_max: self.merged_bytes_max }
    }
}
