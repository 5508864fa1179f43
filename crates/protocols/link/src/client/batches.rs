//! Records to batches and back, on top of the codec. Owns the limit on what one batch may expand to
//! and the rule that every checksum is compared before a record is shown.

use std::collections::BTreeSet;

use bytes::Bytes;
use thetis_kafka::records::{Attributes, BatchBuilder, BatchError, Batches, Codec, Header, Record};
use thetis_kafka::wire::{AbortedTransaction, Records};
use thetis_types::set_of;

use super::ClientError;

/// Bytes one batch may expand to; what is larger is refused rather than held.
const EXPANDED_BYTES_MAX: usize = 256 << 20;

/// About the bytes of a record's lengths, offset and timestamp.
const FRAMING_BYTES: usize = 10;

/// A record to be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    /// Null and empty are different things.
    pub key: Option<Bytes>,
    /// The record itself; none for a tombstone.
    pub value: Option<Bytes>,
    /// In their order.
    pub headers: Vec<Header>,
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// Where it goes; none leaves that to the producer.
    pub partition: Option<i32>,
}

impl NewRecord {
    /// Bytes of key and value.
    pub(super) fn content_bytes(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// About the bytes that it takes in a batch.
    pub(super) fn batch_bytes(&self) -> usize {
        let header = |it: &Header| it.key.len() + it.value.as_ref().map_or(0, Bytes::len) + 2;
        self.content_bytes() + self.headers.iter().map(header).sum::<usize>() + FRAMING_BYTES
    }
}

/// Who writes a batch, so that the server knows it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stamp {
    /// The producer.
    pub(super) id: i64,
    /// Its epoch.
    pub(super) epoch: i16,
    /// Sequence of the first record.
    pub(super) sequence: i32,
}

/// One batch of these records.
pub(super) fn seal(
    records: &[NewRecord],
    stamp: Option<Stamp>,
    codec: Codec,
) -> Result<Bytes, BatchError> {
    let mut builder = BatchBuilder::new(Attributes::new(codec));
    if let Some(Stamp { id, epoch, sequence }) = stamp {
        builder = builder.producer(id, epoch, sequence);
    }
    for record in records {
        let NewRecord { key, value, headers, timestamp, .. } = record;
        builder.push(*timestamp, key.as_deref(), value.as_deref(), headers)?;
    }
    builder.build()
}

/// What a partition's share of an answer holds.
#[derive(Debug, Default)]
pub(super) struct Opened {
    /// Its records, markers of transactions left out.
    pub(super) records: Vec<Record>,
    /// Offset after its last whole batch; `None` when there is none.
    pub(super) next_offset: Option<i64>,
}

/// Takes the batches of an answer apart. A last batch that the server cut short is left for the
/// next request. Records of the `aborted` transactions are left out. `unreadable` makes the
/// error for the batch at an offset, which is -1 if it cannot be read either.
pub(super) fn open(
    records: &Records,
    aborted: &[AbortedTransaction],
    unreadable: impl Fn(i64, BatchError) -> ClientError,
) -> Result<Opened, ClientError> {
    let blob = match records.parts.as_slice() {
        [] => return Ok(Opened::default()),
        [one] => one.clone(),
        many => many.concat().into(),
    };
    let mut opened = Opened::default();
    let mut ahead: BTreeSet<(i64, i64)> =
        set_of(aborted.iter().map(|it| (it.first_offset, it.producer_id)));
    // Producers between the first record of an aborted transaction and its marker.
    let mut aborting = BTreeSet::new();
    for batch in Batches::new(blob) {
        let batch = match batch {
            Ok(batch) => batch,
            Err(BatchError::Truncated { .. }) if opened.next_offset.is_some() => break,
            Err(error) => return Err(unreadable(opened.next_offset.unwrap_or(-1), error)),
        };
        let unreadable = |error| unreadable(batch.header.base_offset, error);
        batch.verify().map_err(unreadable)?;
        let begun = ahead.extract_if(..=(batch.header.last_offset(), i64::MAX), |_| true);
        aborting.extend(begun.map(|(_, producer_id)| producer_id));
        let (attributes, producer_id) = (batch.header.attributes, batch.header.producer_id);
        if attributes.is_control() {
            aborting.remove(&producer_id);
        } else if !(attributes.is_transactional() && aborting.contains(&producer_id)) {
            for record in batch.records(EXPANDED_BYTES_MAX).map_err(unreadable)? {
                opened.records.push(record.map_err(unreadable)?);
            }
        }
        opened.next_offset = Some(batch.header.last_offset().saturating_add(1));
    }
    Ok(opened)
}
