//! Batches on their way through a link (docs/formats/links.md): entries of other protocols wrapped as batches, the entry that
//! a fetched batch becomes, and the rest of a batch whose beginning is copied already.

use bytes::{BufMut as _, Bytes, BytesMut};
use thetis_types::{Entry, EntryFormat, StoredEntry};

use super::{
    Attributes, BATCH_HEADER_BYTES, Batch, BatchBuilder, BatchError, BatchHeader, LENGTH_AT,
    LENGTH_END, PATCHED_PREFIX_BYTES, set_max_timestamp,
};

/// No producer can send a control batch, so none can forge a wrapped entry.
const WRAPPER: Attributes = Attributes(Attributes::CONTROL | Attributes::WRAPPED);

/// A batch that carries an entry of another protocol unchanged.
///
/// # Errors
/// The entry is too large for a batch.
pub fn wrap(entry: &StoredEntry) -> Result<Bytes, BatchError> {
    let too_large = |_| BatchError::TooLarge { limit: i32::MAX as usize };
    let last = i32::try_from(entry.record_count).map_err(too_large)? - 1;
    let mut batch = BytesMut::from(&BatchBuilder::new(WRAPPER).until(last).build()?[..]);
    batch.put_u8(entry.format as u8);
    batch.put_slice(&entry.payload);
    let length = i32::try_from(batch.len() - LENGTH_END).map_err(too_large)?;
    batch[LENGTH_AT..LENGTH_END].copy_from_slice(&length.to_be_bytes());
    set_max_timestamp(&mut batch, entry.max_timestamp)?;
    Ok(batch.freeze())
}

/// The entry that stores a fetched batch: the batch itself, or the entry that it wraps.
///
/// # Errors
/// It stands for no offsets, or has an unknown codec or format.
pub fn entry_of(Batch { header, bytes }: &Batch) -> Result<Entry, BatchError> {
    let BatchHeader { record_count: count, last_offset_delta, max_timestamp, .. } = *header;
    let offsets = last_offset_delta.checked_add(1).and_then(|it| u32::try_from(it).ok());
    let record_count =
        offsets.filter(|it| *it > 0).ok_or(BatchError::Count { count, last_offset_delta })?;
    header.attributes.codec()?;
    if header.attributes != WRAPPER {
        let format = EntryFormat::KafkaBatch;
        return Ok(Entry { record_count, max_timestamp, format, payload: bytes.clone() });
    }
    let format = bytes.get(BATCH_HEADER_BYTES).copied().and_then(EntryFormat::from_ordinal);
    let format = format.filter(|it| *it != EntryFormat::KafkaBatch);
    let what = "it wraps an entry of an unknown format";
    let format = format.ok_or(BatchError::Record { index: 0, at: 0, what })?;
    Ok(Entry {
        record_count,
        max_timestamp,
        format,
        payload: bytes.slice(BATCH_HEADER_BYTES + 1..),
    })
}

/// The batch without its first `skipped` offsets, which are fewer than it has.
///
/// # Errors
/// Its records cannot be read.
pub fn without_first(batch: &Batch, skipped: i32) -> Result<Batch, BatchError> {
    let header = &batch.header;
    let base_offset = header.base_offset + i64::from(skipped);
    let sequence = match header.base_sequence {
        ..0 => -1,
        // Sequence numbers go round from `i32::MAX` to zero.
        first => first.wrapping_add(skipped) & i32::MAX,
    };
    let mut rest = BatchBuilder::new(header.attributes)
        .producer(header.producer_id, header.producer_epoch, sequence)
        .base_timestamp(header.base_timestamp);
    let (records, _large) = batch.stored_records()?;
    for record in records.raw() {
        let record = record?;
        if let Ok(delta @ 0..) = i32::try_from(record.offset - base_offset) {
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            rest.push_raw(delta, record.timestamp, key, value, &record.headers)?;
        }
    }
    let mut bytes = BytesMut::from(&rest.until(header.last_offset_delta - skipped).build()?[..]);
    let prefix = BatchHeader::read(&bytes)?.patched_prefix(base_offset, header.leader_epoch);
    bytes[..PATCHED_PREFIX_BYTES].copy_from_slice(&prefix);
    Ok(Batch { header: BatchHeader::read(&bytes)?, bytes: bytes.freeze() })
}

#[cfg(test)]
mod tests {
    use thetis_types::{AttemptId, Epoch, HeadVersion, Offset};

    use super::super::{Batches, Codec, validate};
    use super::*;

    fn batch_of(bytes: Bytes) -> Batch {
        let batch = Batches::new(bytes).next().unwrap().unwrap();
        batch.verify().unwrap();
        batch
    }

    #[test]
    fn a_wrapped_entry_is_the_golden_one_and_no_producer_can_send_it() {
        let payload = Bytes::from_static(b"message");
        let format = EntryFormat::PulsarMessage;
        let stored = StoredEntry {
            base_offset: Offset(9),
            record_count: 3,
            epoch: Epoch(1),
            version: HeadVersion::default(),
            max_timestamp: 1_000,
            attempt: AttemptId::NONE,
            format,
            payload: payload.clone(),
        };
        let wrapped = wrap(&stored).unwrap();
        assert_eq!(wrapped[..], std::fs::read("golden/wrapped-entry-v1.bin").unwrap()[..]);
        assert!(validate(&wrapped).is_err());
        let entry = Entry { record_count: 3, max_timestamp: 1_000, format, payload };
        assert_eq!(entry_of(&batch_of(wrapped)).unwrap(), entry);
    }

    #[test]
    fn the_rest_of_a_batch_has_the_same_records_at_the_same_offsets() {
        for codec in Codec::ALL {
            let attributes = Attributes::new(codec).transactional();
            let mut builder = BatchBuilder::new(attributes).producer(7, 1, i32::MAX);
            for delta in [0, 2, 3] {
                builder.push_at(delta, 50 - i64::from(delta), None, Some(b"v"), &[]).unwrap();
            }
            let whole = batch_of(builder.until(5).build().unwrap());
            let rest = without_first(&whole, 1).unwrap();
            let records = |it: &Batch| Vec::from_iter(it.records(1 << 10).unwrap().flatten());
            assert_eq!(records(&batch_of(rest.bytes.clone())), records(&whole)[1..]);
            let BatchHeader { base_offset, base_sequence, attributes: kept, .. } = rest.header;
            assert_eq!((base_offset, rest.header.last_offset(), base_sequence), (1, 5, 0));
            assert_eq!(kept, attributes);
        }
    }
}
