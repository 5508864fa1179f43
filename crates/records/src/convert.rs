//! From a batch of Kafka to a batch of Pulsar and back, with the same offsets, keys, values, headers and times.
//!
//! | Kafka | Pulsar |
//! |---|---|
//! | timestamp | event time; the time of publishing where there is none |
//! | headers | properties; of several with one name, the last |
//! | a key that is no text | the key in base64, marked so |
//! | no value | null value |
//!
//! A plain record, as the library and the text protocol write it, is a value with a time. No value becomes an empty one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use thetis_types::limits::ENTRY_RECORDS_MAX;
use thetis_types::{Entry, EntryFormat, StoredEntry};

use crate::kafka::{
    Attributes, Batch, BatchBuilder, BatchError, BatchHeader, Codec, Header, Record,
};
use crate::pulsar::{self, KeyValue, MessageError, Metadata, Parsed, SingleMetadata};

/// Bytes that the records of one entry may expand to.
const EXPANDED_BYTES_MAX: usize = 256 << 20;

/// What producers are called that have no name.
const KAFKA_PRODUCER: &str = "kafka";
const PLAIN_PRODUCER: &str = "plain";

/// An entry that cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    /// The batch cannot be read or made.
    #[error("the record batch: {0}")]
    Batch(#[from] BatchError),
    /// The message cannot be read.
    #[error("the message: {0}")]
    Message(#[from] MessageError),
    /// The message would lose more than its key and properties as a plain record.
    #[error(
        "a topic of plain records takes no transactions, chunks, delays, encrypted or damaged messages"
    )]
    NotPlain,
    /// The producer has numbered the records of its batch wrongly.
    #[error("the offsets of the records do not ascend within their batch")]
    Offsets,
    /// The entry does not come apart into plain records.
    #[error("an entry of {0:?} has no form for other protocols")]
    Foreign(EntryFormat),
}

/// The record batch that an entry is for Kafka clients. Its base offset is to be set, as that of any stored batch.
///
/// # Errors
/// The entry cannot be read.
pub fn to_kafka(entry: &StoredEntry) -> Result<Bytes, ConvertError> {
    match entry.format {
        EntryFormat::KafkaBatch => Ok(entry.payload.clone()),
        EntryFormat::PulsarMessage => batch_of(&entry.payload, entry.record_count),
        EntryFormat::Record | EntryFormat::Records => {
            let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
            for value in values(entry)? {
                batch.push(entry.max_timestamp.max(-1), None, Some(&value), &[])?;
            }
            Ok(batch.build()?)
        }
    }
}

fn values(entry: &StoredEntry) -> Result<impl Iterator<Item = Bytes>, ConvertError> {
    let records = entry.clone().into_records().map_err(|_| ConvertError::Foreign(entry.format))?;
    Ok(records.map(|(_, value)| value))
}

/// The records of an entry for readers of values: one plain entry for each, with its own offset and time. The end of a
/// transaction has none, and a compacted batch has fewer than offsets.
///
/// # Errors
/// The entry cannot be read.
pub fn to_values(entry: &StoredEntry) -> Result<Vec<StoredEntry>, ConvertError> {
    let bytes = to_kafka(entry)?;
    let header = BatchHeader::read(&bytes)?;
    if header.attributes.is_control() {
        return Ok(Vec::new());
    }
    let mut left = 0..u64::from(entry.record_count);
    let value = |record: Result<Record, BatchError>| {
        let record = record?;
        // The batch counts from the base offset that its producer gave it.
        let index = record.offset.wrapping_sub(header.base_offset).cast_unsigned();
        if !left.contains(&index) {
            return Err(ConvertError::Offsets);
        }
        left.start = index + 1;
        Ok(StoredEntry {
            base_offset: entry.base_offset.plus(index),
            record_count: 1,
            max_timestamp: record.timestamp,
            format: EntryFormat::Record,
            payload: record.value.unwrap_or_default(),
            ..*entry
        })
    };
    Batch { header, bytes }.records(EXPANDED_BYTES_MAX)?.map(value).collect()
}

/// The entry of plain records that has the values of a message or batch.
///
/// # Errors
/// [`ConvertError::NotPlain`].
pub fn to_plain(parsed: &Parsed) -> Result<Entry, ConvertError> {
    let metadata = &parsed.metadata;
    if metadata.txnid_least_bits.is_some()
        || metadata.num_chunks_from_msg() > 1
        || metadata.deliver_at_time() > 0
        || !metadata.encryption_keys.is_empty()
    {
        return Err(ConvertError::NotPlain);
    }
    let singles = pulsar::singles(parsed).map_err(|_| ConvertError::NotPlain)?;
    let values = singles.into_iter().map(|single| single.value.unwrap_or_default());
    let published = i64::try_from(metadata.publish_time).unwrap_or(i64::MAX);
    Entry::of_records(values, published).map_err(|_| ConvertError::NotPlain)
}

fn batch_of(message: &Bytes, count: u32) -> Result<Bytes, ConvertError> {
    let parsed = pulsar::parse(message)?;
    let published = i64::try_from(parsed.metadata.publish_time).unwrap_or(i64::MAX);
    let last = i32::try_from(count.clamp(1, ENTRY_RECORDS_MAX) - 1).unwrap_or(i32::MAX);
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    // An encrypted message, or a part of a large one, stays as it is: only its reader can take it apart.
    let singles = pulsar::singles(&parsed).unwrap_or_else(|_| {
        vec![pulsar::Single {
            key: parsed.metadata.key_bytes(),
            value: Some(parsed.payload.clone()),
            properties: parsed.metadata.properties.clone(),
            event_time: parsed.metadata.event_time,
        }]
    });
    for (index, single) in (0..).zip(singles) {
        let headers: Vec<Header> = single
            .properties
            .into_iter()
            .map(|it| Header { key: it.key.into(), value: Some(it.value.into()) })
            .collect();
        let timestamp =
            single.event_time.and_then(|ms| i64::try_from(ms).ok()).unwrap_or(published);
        batch.push_at(
            index,
            timestamp,
            single.key.as_deref(),
            single.value.as_deref(),
            &headers,
        )?;
    }
    Ok(batch.until(last).build()?)
}

/// The message that an entry is for Pulsar clients; none if it holds nothing for them, as the end of a transaction does.
///
/// # Errors
/// The entry cannot be read.
pub fn to_pulsar(entry: &StoredEntry) -> Result<Option<Bytes>, ConvertError> {
    match entry.format {
        EntryFormat::PulsarMessage => Ok(Some(entry.payload.clone())),
        EntryFormat::KafkaBatch => message_of(&entry.payload, entry.record_count),
        EntryFormat::Record | EntryFormat::Records => {
            let single = |value: Bytes| {
                let payload_size = i32::try_from(value.len()).unwrap_or(i32::MAX);
                (SingleMetadata { payload_size, ..SingleMetadata::default() }, value)
            };
            let metadata = Metadata {
                producer_name: PLAIN_PRODUCER.to_owned(),
                sequence_id: entry.base_offset.0,
                publish_time: u64::try_from(entry.max_timestamp).unwrap_or(0),
                num_messages_in_batch: Some(i32::try_from(entry.record_count).unwrap_or(i32::MAX)),
                ..Metadata::default()
            };
            Ok(Some(pulsar::build(metadata, &Vec::from_iter(values(entry)?.map(single)))))
        }
    }
}

fn message_of(bytes: &Bytes, count: u32) -> Result<Option<Bytes>, ConvertError> {
    let header = BatchHeader::read(bytes)?;
    // One without records stands for those that compaction has taken away, perhaps for very many.
    if header.attributes.is_control() || header.record_count == 0 {
        return Ok(None);
    }
    let batch = Batch { header, bytes: bytes.clone() };
    let mut records =
        batch.records(EXPANDED_BYTES_MAX)?.collect::<Result<Vec<_>, _>>()?.into_iter().peekable();
    let mut singles = Vec::new();
    // A record that compaction has taken away keeps its place: clients number the messages.
    for index in 0..i64::from(count) {
        let offset = header.base_offset + index;
        singles.push(match records.next_if(|record| record.offset == offset) {
            Some(record) => single_of(record),
            None => (
                SingleMetadata { compacted_out: Some(true), ..SingleMetadata::default() },
                Bytes::new(),
            ),
        });
    }
    let metadata = Metadata {
        producer_name: KAFKA_PRODUCER.to_owned(),
        sequence_id: u64::try_from(header.base_sequence).unwrap_or(0),
        publish_time: u64::try_from(header.max_timestamp).unwrap_or(0),
        num_messages_in_batch: Some(i32::try_from(count).unwrap_or(i32::MAX)),
        ..Metadata::default()
    };
    Ok(Some(pulsar::build(metadata, &singles)))
}

fn single_of(record: Record) -> (SingleMetadata, Bytes) {
    let text = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
    let property = |header: Header| {
        let value = header.value.unwrap_or_default();
        KeyValue {
            key: String::from_utf8_lossy(&header.key).into_owned(),
            value: String::from_utf8_lossy(&value).into_owned(),
        }
    };
    let key_text = record.key.as_ref().and_then(text);
    let is_encoded = record.key.is_some() && key_text.is_none();
    let value = record.value.clone().unwrap_or_default();
    let single = SingleMetadata {
        properties: record.headers.into_iter().map(property).collect(),
        partition_key: key_text.or_else(|| record.key.map(|key| STANDARD.encode(key))),
        partition_key_b64_encoded: is_encoded.then_some(true),
        payload_size: i32::try_from(value.len()).unwrap_or(i32::MAX),
        event_time: u64::try_from(record.timestamp).ok(),
        null_value: record.value.is_none().then_some(true),
        ..SingleMetadata::default()
    };
    (single, value)
}

#[cfg(test)]
mod tests {
    use thetis_types::{AttemptId, Epoch, HeadVersion, Offset};

    use super::*;

    fn stored(format: EntryFormat, record_count: u32, payload: Bytes) -> StoredEntry {
        StoredEntry {
            base_offset: Offset(7),
            record_count,
            epoch: Epoch(1),
            version: HeadVersion(1),
            max_timestamp: 9,
            attempt: AttemptId::NONE,
            format,
            payload,
        }
    }

    #[test]
    fn what_goes_there_and_back_is_the_same() {
        let header = Header { key: "h".into(), value: Some("1".into()) };
        for codec in Codec::ALL {
            let mut batch = BatchBuilder::new(Attributes::new(codec));
            batch.push(5, Some(b"k"), Some(b"v"), std::slice::from_ref(&header)).unwrap();
            batch.push(9, Some(&[0xff]), None, &[]).unwrap();
            batch.push(8, None, Some(b""), &[]).unwrap();
            let bytes = batch.build().unwrap();
            let kafka = stored(EntryFormat::KafkaBatch, 3, bytes.clone());
            let message = to_pulsar(&kafka).unwrap().unwrap();
            let back = to_kafka(&stored(EntryFormat::PulsarMessage, 3, message)).unwrap();
            let records = |bytes: &Bytes| {
                let batch =
                    Batch { header: BatchHeader::read(bytes).unwrap(), bytes: bytes.clone() };
                batch.verify().unwrap();
                Vec::from_iter(batch.records(1 << 20).unwrap().map(Result::unwrap))
            };
            assert_eq!(records(&back), records(&bytes), "{codec:?}");
        }
    }

    #[test]
    fn a_record_that_is_gone_keeps_its_place() {
        let mut batch = BatchBuilder::new(Attributes::new(Codec::None)).until(2);
        batch.push(5, Some(b"a"), Some(b"v"), &[]).unwrap();
        let entry = stored(EntryFormat::KafkaBatch, 3, batch.build().unwrap());
        let message = to_pulsar(&entry).unwrap().unwrap();
        let parsed = pulsar::parse(&message).unwrap();
        assert_eq!(parsed.metadata.count(), 3);
        assert_eq!(pulsar::singles(&parsed).unwrap().len(), 3);
        let nothing = BatchBuilder::new(Attributes::new(Codec::None)).until(i32::MAX - 1).build();
        let entry = stored(EntryFormat::KafkaBatch, i32::MAX.unsigned_abs(), nothing.unwrap());
        assert!(to_pulsar(&entry).unwrap().is_none());
    }
}
