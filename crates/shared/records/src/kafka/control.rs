//! Batches of which consumers see nothing: the end of a transaction, and one that stands for records that are gone.

use bytes::{Buf, BufMut, Bytes};
use thetis_types::limits::ENTRY_RECORDS_MAX;
use thetis_types::{Entry, EntryFormat, Offset, OffsetRange};

use super::{Attributes, Batch, BatchBuilder, BatchError, BatchHeader, Codec};

/// Version of the record's key and value.
const VERSION: i16 = 0;
/// The type in the key of an aborted transaction's end.
const ABORT: i16 = 0;
/// The type in the key of a committed transaction's end.
const COMMIT: i16 = 1;

/// The base timestamp that marks the batches of [`gap_before_start`] (docs/formats/links.md).
const BEFORE_START: i64 = -2;

/// Bytes that the record may expand to.
const RECORD_BYTES_MAX: usize = 1 << 10;

/// The end of a transaction of this producer, by a coordinator of this epoch.
///
/// # Errors
/// None in practice: the record is small.
pub fn end_marker(
    (producer_id, producer_epoch): (i64, i16),
    coordinator_epoch: i32,
    commits: bool,
    now_ms: i64,
) -> Result<Bytes, BatchError> {
    let attributes = Attributes::new(Codec::None).transactional().control();
    let mut batch = BatchBuilder::new(attributes).producer(producer_id, producer_epoch, -1);
    let (mut key, mut value) = (Vec::new(), Vec::new());
    key.put_i16(VERSION);
    key.put_i16(if commits { COMMIT } else { ABORT });
    value.put_i16(VERSION);
    value.put_i32(coordinator_epoch);
    batch.push(now_ms, Some(&key), Some(&value), &[])?;
    batch.build()
}

/// A batch without records that stands for this many offsets.
///
/// # Errors
/// For none.
pub fn empty(offsets: u32) -> Result<Bytes, BatchError> {
    builder_of_empty(offsets).build()
}

fn builder_of_empty(offsets: u32) -> BatchBuilder {
    let last = i32::try_from(offsets).unwrap_or(i32::MAX) - 1;
    BatchBuilder::new(Attributes::new(Codec::None)).until(last)
}

/// The entries that stand for offsets whose records are gone, each with its base offset. They have no time.
pub fn gap(offsets: OffsetRange) -> impl Iterator<Item = (Offset, Entry)> {
    entries_of_gap(offsets, empty)
}

/// The same for the offsets of a copy that its source had already deleted when the copy began.
pub fn gap_before_start(offsets: OffsetRange) -> impl Iterator<Item = (Offset, Entry)> {
    entries_of_gap(offsets, |count| builder_of_empty(count).base_timestamp(BEFORE_START).build())
}

fn entries_of_gap(
    offsets: OffsetRange,
    batch: fn(u32) -> Result<Bytes, BatchError>,
) -> impl Iterator<Item = (Offset, Entry)> {
    let starts = (offsets.start.0..offsets.end.0).step_by(ENTRY_RECORDS_MAX as usize);
    starts.map(move |start| {
        let left = u32::try_from(offsets.end.0 - start).unwrap_or(u32::MAX);
        let record_count = left.min(ENTRY_RECORDS_MAX);
        let payload = batch(record_count).expect("it stands for an offset at least");
        let format = EntryFormat::KafkaBatch;
        (Offset(start), Entry { record_count, max_timestamp: -1, format, payload })
    })
}

impl BatchHeader {
    /// Whether [`gap_before_start`] has made it.
    #[must_use]
    pub fn is_before_start(&self) -> bool {
        self.record_count == 0 && self.base_timestamp == BEFORE_START
    }
}

impl Batch {
    /// Whether this is the end of a transaction, and if so, whether of a committed one.
    #[must_use]
    pub fn ends_transaction(&self) -> Option<bool> {
        if !self.header.attributes.is_control() {
            return None;
        }
        let record = self.records(RECORD_BYTES_MAX).ok()?.next()?.ok()?;
        let mut key = record.key?;
        let _version = key.try_get_i16().ok()?;
        match key.try_get_i16().ok()? {
            ABORT => Some(false),
            COMMIT => Some(true),
            _ => None,
        }
    }

    /// The epoch of the coordinator that sent it, if this is the end of a transaction.
    #[must_use]
    pub fn coordinator_epoch(&self) -> Option<i32> {
        if !self.header.attributes.is_control() {
            return None;
        }
        let mut value = self.records(RECORD_BYTES_MAX).ok()?.next()?.ok()?.value?;
        let _version = value.try_get_i16().ok()?;
        value.try_get_i32().ok()
    }
}
