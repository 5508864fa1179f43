//! An entry of any format, expanded: its records one by one, with their offsets. Never holds more than one of them decoded.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use thetis_types::{EntryFormat, Offset, StoredEntry};

use super::ConvertError;
use super::headers::properties_of;
use crate::kafka::{Batch, BatchHeader, RawRecord, RecordReader};
use crate::limits::Large;
use crate::pulsar::{self, Metadata, Parsed, SingleMetadata};

/// What producers are called that have no name.
const KAFKA_PRODUCER: &str = "kafka";
const PLAIN_PRODUCER: &str = "plain";

/// The records that readers get of an entry, in the order of their offsets. The caller stops at an error.
pub(super) struct Unpacked {
    /// Producer, first sequence id and time of publishing.
    pub(super) origin: Metadata,
    /// Bytes that slices of its records keep in memory.
    pub(super) expanded_bytes: usize,
    records: Box<dyn Iterator<Item = Result<(Offset, Content), ConvertError>>>,
    /// The time of records that have none of their own.
    published_ms: i64,
    large: Option<Large>,
}

/// One record, in the terms of its own protocol.
pub(super) enum Content {
    Kafka(RawRecord),
    Pulsar(SingleMetadata, Bytes),
    Plain(Bytes),
}

impl Iterator for Unpacked {
    type Item = Result<(Offset, Content), ConvertError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.records.next()
    }
}

impl Unpacked {
    /// Blocks while another thread has a large entry expanded, if this one is large.
    pub(super) fn of(entry: &StoredEntry) -> Result<Unpacked, ConvertError> {
        match entry.format {
            EntryFormat::KafkaBatch => Unpacked::of_kafka(entry),
            EntryFormat::PulsarMessage => Unpacked::of_pulsar(entry),
            EntryFormat::Record | EntryFormat::Records => {
                let records = entry.clone().into_records();
                let records = records.map_err(|_| ConvertError::Foreign(entry.format))?;
                Ok(Unpacked {
                    origin: origin(PLAIN_PRODUCER, entry.base_offset.0, entry.max_timestamp),
                    expanded_bytes: entry.payload.len(),
                    records: Box::new(records.map(|(at, value)| Ok((at, Content::Plain(value))))),
                    published_ms: entry.max_timestamp.max(-1),
                    large: None,
                })
            }
        }
    }

    /// The end of a transaction has no records.
    fn of_kafka(entry: &StoredEntry) -> Result<Unpacked, ConvertError> {
        let header = BatchHeader::read(&entry.payload)?;
        let batch = Batch { header, bytes: entry.payload.clone() };
        let has_records = !header.attributes.is_control() && header.record_count != 0;
        let (reader, large) = has_records.then(|| batch.stored_records()).transpose()?.unzip();
        let expanded_bytes = reader.as_ref().map_or(0, RecordReader::len_bytes);
        let base = entry.base_offset;
        let mut left = 0..u64::from(entry.record_count);
        let records = reader.into_iter().flat_map(RecordReader::raw).map(move |record| {
            let record = record?;
            // The batch counts from the base offset that its producer gave it.
            let index = record.offset.wrapping_sub(header.base_offset).cast_unsigned();
            if !left.contains(&index) {
                return Err(ConvertError::Offsets);
            }
            left.start = index + 1;
            Ok((base.plus(index), Content::Kafka(record)))
        });
        let sequence_id = u64::try_from(header.base_sequence).unwrap_or(0);
        Ok(Unpacked {
            origin: origin(KAFKA_PRODUCER, sequence_id, header.max_timestamp),
            expanded_bytes,
            records: Box::new(records),
            published_ms: header.max_timestamp,
            large: large.flatten(),
        })
    }

    fn of_pulsar(entry: &StoredEntry) -> Result<Unpacked, ConvertError> {
        let parsed = pulsar::parse(&entry.payload)?;
        if !parsed.metadata.encryption_keys.is_empty() {
            return Err(ConvertError::Encrypted);
        }
        let (payload, large) = pulsar::stored_payload(&parsed)?;
        let count = parsed.metadata.num_messages_in_batch;
        let mut unpacked = Unpacked {
            large,
            ..Unpacked::lone(entry, Parsed { payload: payload.clone(), ..parsed })
        };
        if let Some(count) = count {
            let all =
                (entry.base_offset.0..entry.range().end.0).zip(pulsar::unbatched(payload, count));
            let left = all.filter(|(_, it)| !it.as_ref().is_ok_and(|it| it.0.compacted_out()));
            unpacked.records = Box::new(left.map(|(at, single)| {
                let (single, value) = single?;
                Ok((Offset(at), Content::Pulsar(single, value)))
            }));
        }
        Ok(unpacked)
    }

    /// A message of Pulsar as one record, whose value is the payload as it is.
    pub(super) fn lone(entry: &StoredEntry, Parsed { metadata, payload }: Parsed) -> Unpacked {
        let Metadata { producer_name, sequence_id, publish_time, .. } = metadata;
        let single = SingleMetadata {
            properties: metadata.properties,
            partition_key: metadata.partition_key,
            partition_key_b64_encoded: metadata.partition_key_b64_encoded,
            payload_size: size_of_value(&payload),
            event_time: metadata.event_time,
            null_value: metadata.null_value,
            ..SingleMetadata::default()
        };
        Unpacked {
            origin: Metadata { producer_name, sequence_id, publish_time, ..Metadata::default() },
            expanded_bytes: payload.len(),
            records: Box::new(std::iter::once(Ok((
                entry.base_offset,
                Content::Pulsar(single, payload),
            )))),
            published_ms: i64::try_from(publish_time).unwrap_or(i64::MAX),
            large: None,
        }
    }

    /// Whether what outlives this has to be copied, and not sliced.
    pub(super) fn is_large(&self) -> bool {
        self.large.is_some()
    }

    /// Frees the expanded records. What is made of them is still under the returned right.
    pub(super) fn finish(self) -> Option<Large> {
        self.large
    }

    /// The timestamp that readers of Kafka and of values get.
    pub(super) fn timestamp_of(&self, content: &Content) -> i64 {
        match content {
            Content::Kafka(record) => record.timestamp,
            Content::Pulsar(single, _) => {
                let event_time = single.event_time.and_then(|ms| i64::try_from(ms).ok());
                event_time.filter(|ms| *ms > 0).unwrap_or(self.published_ms)
            }
            Content::Plain(_) => self.published_ms,
        }
    }
}

impl Content {
    pub(super) fn value(&self) -> Option<&Bytes> {
        match self {
            Content::Kafka(record) => record.value.as_ref(),
            Content::Pulsar(single, value) => (!single.null_value()).then_some(value),
            Content::Plain(value) => Some(value),
        }
    }

    pub(super) fn into_single(self) -> (SingleMetadata, Bytes) {
        match self {
            Content::Kafka(record) => single_of(record),
            Content::Pulsar(single, value) => (single, value),
            Content::Plain(value) => (
                SingleMetadata { payload_size: size_of_value(&value), ..SingleMetadata::default() },
                value,
            ),
        }
    }
}

fn origin(producer_name: &str, sequence_id: u64, published_ms: i64) -> Metadata {
    Metadata {
        producer_name: producer_name.to_owned(),
        sequence_id,
        publish_time: u64::try_from(published_ms).unwrap_or(0),
        ..Metadata::default()
    }
}

pub(super) fn size_of_value(value: &Bytes) -> i32 {
    i32::try_from(value.len()).unwrap_or(i32::MAX)
}

fn single_of(record: RawRecord) -> (SingleMetadata, Bytes) {
    let text = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
    let key_text = record.key.as_ref().and_then(text);
    let is_encoded = record.key.is_some() && key_text.is_none();
    let value = record.value.clone().unwrap_or_default();
    let single = SingleMetadata {
        properties: properties_of(record.headers),
        partition_key: key_text.or_else(|| record.key.map(|key| STANDARD.encode(key))),
        partition_key_b64_encoded: is_encoded.then_some(true),
        payload_size: size_of_value(&value),
        event_time: u64::try_from(record.timestamp).ok(),
        null_value: record.value.is_none().then_some(true),
        ..SingleMetadata::default()
    };
    (single, value)
}
