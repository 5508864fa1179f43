//! Batches as compaction leaves them (docs/formats/compaction.md). Decides nothing.

use bytes::{Bytes, BytesMut};

use super::{
    ATTRIBUTES_AT, Attributes, Batch, BatchBuilder, BatchError, BatchHeader, Codec, RawRecord,
    set_crc,
};

/// When the tombstones of a batch go, or the batch itself if it is a marker, in milliseconds since 1970.
#[must_use]
pub fn horizon(header: &BatchHeader) -> Option<i64> {
    header.attributes.has_horizon().then_some(header.base_timestamp)
}

/// The records of a committed transaction need its marker no longer. A marker keeps its flag.
fn committed_attributes(header: &BatchHeader) -> i16 {
    match header.attributes.is_control() {
        true => header.attributes.0,
        false => header.attributes.0 & !Attributes::TRANSACTIONAL,
    }
}

/// The same batch outside of its transaction, which is committed.
#[must_use]
pub fn committed(batch: &Batch) -> Bytes {
    let attributes = committed_attributes(&batch.header);
    if attributes == batch.header.attributes.0 {
        return batch.bytes.clone();
    }
    let mut bytes = BytesMut::from(&batch.bytes[..]);
    bytes[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    set_crc(&mut bytes);
    bytes.freeze()
}

/// The [`committed`] batch with only these of its records, and with this [`horizon`].
///
/// # Errors
/// Those of the codec.
pub fn with_records(
    header: &BatchHeader,
    records: impl Iterator<Item = RawRecord>,
    horizon_ms: Option<i64>,
) -> Result<Bytes, BatchError> {
    let attributes = committed_attributes(header) & !Attributes::DELETE_HORIZON;
    let mut builder = match horizon_ms {
        Some(ms) => {
            builder(header, Attributes(attributes | Attributes::DELETE_HORIZON)).base_timestamp(ms)
        }
        None => builder(header, Attributes(attributes)),
    };
    for record in records {
        let delta = record.offset.wrapping_sub(header.base_offset);
        let delta = i32::try_from(delta).unwrap_or(i32::MAX);
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        builder.push_raw(delta, record.timestamp, key, value, &record.headers)?;
    }
    builder.until(header.last_offset_delta).build()
}

/// A batch without records that still tells the epoch and the sequence numbers of its producer.
///
/// # Errors
/// The header stands for no offsets.
pub fn without_records(header: &BatchHeader) -> Result<Bytes, BatchError> {
    builder(header, Attributes::new(Codec::None)).until(header.last_offset_delta).build()
}

fn builder(header: &BatchHeader, attributes: Attributes) -> BatchBuilder {
    let BatchHeader { producer_id, producer_epoch, base_sequence, .. } = *header;
    BatchBuilder::new(attributes).producer(producer_id, producer_epoch, base_sequence)
}
