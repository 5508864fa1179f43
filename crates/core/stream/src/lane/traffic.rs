//! Counts what is appended to a stream and read from it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use thetis_types::{Head, Offset, StoredEntry};

use crate::state::StreamState;

/// What was appended to a stream and read from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Offsets committed.
    pub records_in: u64,
    /// Their payload bytes.
    pub bytes_in: u64,
    /// Offsets that [`crate::Stream::read`] has returned.
    pub records_out: u64,
    /// The payload bytes of their entries.
    pub bytes_out: u64,
}

/// The [`Traffic`] that has not been taken yet.
#[derive(Default)]
pub(super) struct TrafficCounters {
    pub(super) records_in: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) records_out: AtomicU64,
    pub(super) bytes_out: AtomicU64,
}

/// PERF: the caller holds the lane's lock, so this needs no atomic addition.
#[inline]
fn add(sum: &AtomicU64, more: u64) {
    sum.store(sum.load(Relaxed).wrapping_add(more), Relaxed);
}

impl TrafficCounters {
    /// The caller holds the lane's lock.
    #[inline]
    pub(super) fn committed(&self, before: Head, after: Head) {
        add(&self.records_in, after.end.0 - before.end.0);
        add(&self.bytes_in, after.bytes - before.bytes);
    }

    /// `bytes` are those of the payloads.
    pub(super) fn read(
        &self,
        _locked: &StreamState,
        from: Offset,
        entries: &[StoredEntry],
        bytes: u64,
    ) {
        let end = entries.last().map_or(from, |last| last.range().end);
        add(&self.records_out, end.0.saturating_sub(from.0));
        add(&self.bytes_out, bytes);
    }
}

pub(super) fn payload_bytes(entries: &[StoredEntry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64).sum()
}
