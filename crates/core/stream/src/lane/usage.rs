//! Storage and traffic statistics of a stream. They are for operators and affect no decision.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use thetis_types::{ColdSort, Head, Home, Offset, OffsetRange, StoredEntry};
use thetis_wal::Log;

use super::{Open, Stream};
use crate::error::ReadError;

/// What was appended to a stream and read from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Offsets committed.
    pub records_in: u64,
    /// Their payload bytes.
    pub bytes_in: u64,
    /// Offsets that [`Stream::read`] has returned.
    pub records_out: u64,
    /// The payload bytes of their entries.
    pub bytes_out: u64,
}

/// The [`Traffic`] that has not been taken yet.
#[derive(Default)]
pub(super) struct Counters {
    records_in: AtomicU64,
    bytes_in: AtomicU64,
    records_out: AtomicU64,
    bytes_out: AtomicU64,
}

/// PERF: the caller holds the lane's lock, so this needs no atomic addition.
#[inline]
fn add(sum: &AtomicU64, more: u64) {
    sum.store(sum.load(Relaxed).wrapping_add(more), Relaxed);
}

impl Counters {
    /// The caller holds the lane's lock.
    #[inline]
    pub(super) fn committed(&self, before: Head, after: Head) {
        add(&self.records_in, after.end.0 - before.end.0);
        add(&self.bytes_in, after.bytes - before.bytes);
    }

    /// `bytes` are those of the payloads.
    pub(super) fn read(&self, _locked: &Open, from: Offset, entries: &[StoredEntry], bytes: u64) {
        let end = entries.last().map_or(from, |last| last.range().end);
        add(&self.records_out, end.0.saturating_sub(from.0));
        add(&self.bytes_out, bytes);
    }
}

pub(super) fn payload_bytes(entries: &[StoredEntry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64).sum()
}

/// A range of readable offsets in one log.
pub struct Extent {
    /// The engine; `None` if the range is stored in a shard that the stream has left.
    pub home: Option<Home>,
    /// Never empty.
    pub range: OffsetRange,
    log: Arc<dyn Log>,
}

impl Extent {
    /// The payload bytes of its entries. Blocks, and may use the network unless the extent is in
    /// [`Home::Journal`].
    ///
    /// # Errors
    /// As [`Stream::read`], or the extent has been trimmed meanwhile.
    pub fn bytes(&self) -> Result<u64, ReadError> {
        self.log.bytes_between(self.range.start, self.range.end)
    }
}

impl Stream {
    /// Takes the traffic since the last call, if there was any. Meant for a single caller. Does not
    /// lock an idle stream.
    #[must_use]
    pub fn take_traffic(&self) -> Option<Traffic> {
        let Counters { records_in, bytes_in, records_out, bytes_out } = &self.lane.traffic;
        if [records_in, records_out, bytes_out].iter().all(|it| it.load(Relaxed) == 0) {
            return None;
        }
        let _appends = self.lane.open.lock();
        Some(Traffic {
            records_in: records_in.swap(0, Relaxed),
            bytes_in: bytes_in.swap(0, Relaxed),
            records_out: records_out.swap(0, Relaxed),
            bytes_out: bytes_out.swap(0, Relaxed),
        })
    }

    /// Where the readable offsets are stored, by first offset. Extents overlap where records are stored twice.
    #[must_use]
    pub fn extents(&self) -> Vec<Extent> {
        let view = self.view();
        let mut extents = Vec::from_iter(view.copies().filter_map(|stored| {
            let held = stored.held.range;
            let (start, end) = (held.start.max(view.trim), held.end.min(view.end));
            (start < end).then(|| Extent {
                home: stored.part.is_none().then_some(stored.held.home),
                range: OffsetRange::new(start, end),
                log: stored.log.clone(),
            })
        }));
        extents.cold_sort_by_key(|it| it.range.start);
        extents
    }
}
