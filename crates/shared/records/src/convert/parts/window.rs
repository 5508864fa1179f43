//! Records of an entry in the form in which a batch of Pulsar has them. Decoded, a small record would take twenty times as much.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use thetis_types::{Offset, OffsetRange};

use crate::pulsar::{self, SingleMetadata};

/// Collects records in the order of their offsets.
#[derive(Default)]
pub(super) struct Filling {
    payload: BytesMut,
    starts: Vec<(Offset, usize)>,
}

/// The records that an entry has within some offsets.
pub(super) struct Window {
    pub(super) offsets: OffsetRange,
    payload: Bytes,
    /// Of each record: its offset, and where it begins in `payload`.
    starts: Vec<(Offset, usize)>,
}

impl Filling {
    pub(super) fn push(&mut self, offset: Offset, single: &SingleMetadata, value: &[u8]) {
        self.starts.push((offset, self.payload.len()));
        pulsar::put_single(&mut self.payload, single, value);
    }

    pub(super) fn bytes(&self) -> usize {
        self.payload.len() + size_of_val(&self.starts[..])
    }

    pub(super) fn finish(self, offsets: OffsetRange) -> Window {
        Window { offsets, payload: self.payload.freeze(), starts: self.starts }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> usize {
        self.payload.len() + size_of_val(&self.starts[..])
    }

    pub(super) fn indexes(&self, range: OffsetRange) -> Range<usize> {
        let index = |at| self.starts.partition_point(|(offset, _)| *offset < at);
        index(range.start)..index(range.end)
    }

    /// The payload of a batch of these records.
    pub(super) fn payload(&self, indexes: Range<usize>) -> Bytes {
        let start = |index: usize| self.starts.get(index).map_or(self.payload.len(), |it| it.1);
        self.payload.slice(start(indexes.start)..start(indexes.end))
    }

    pub(super) fn record(&self, index: usize) -> (SingleMetadata, Bytes) {
        pulsar::next_single(&mut self.payload(index..index + 1)).expect("it was encoded here")
    }
}
