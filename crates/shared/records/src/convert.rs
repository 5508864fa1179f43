//! From a batch of Kafka to a batch of Pulsar and back, with the same offsets, keys, values, headers and times.
//!
//! | Kafka | Pulsar |
//! |---|---|
//! | timestamp | event time; the time of publishing where there is none |
//! | headers | properties; of several with one name, the last |
//! | a header's value that is no text | the value in base64, marked by a second property |
//! | a key that is no text | the key in base64, marked so |
//! | no value | null value |
//!
//! A plain record, as the library and the text protocol write it, is a value with a time. No value becomes an empty one.
//!
//! An entry may expand to far more than a reader asks for. It is then converted in pieces ([`crate::limits`]).

mod headers;
mod parts;
pub mod schemas;
pub mod shared;
#[cfg(test)]
mod tests;
mod unpacked;
mod visit;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use thetis_types::limits::ENTRY_RECORDS_MAX;
use thetis_types::{Entry, EntryFormat, Offset, StoredEntry};

use self::headers::headers_of;
pub use self::parts::{Parts, is_compacted};
use self::schemas::Prefixes;
use self::unpacked::{Content, Unpacked};
pub use self::visit::{Visited, visit_readable, visit_records};
use crate::kafka::{Attributes, BatchBuilder, BatchError, BatchHeader, Codec};
use crate::limits::{EXPANDED_BYTES_MAX, Large, USUAL_BYTES_MAX};
use crate::pulsar::{self, ContentError, MessageError, Metadata, Parsed};

/// Bytes above which a batch of Pulsar is compressed for Kafka's clients, which limit the size of a response. Only a
/// message that was compressed can be this large. Gzip is the codec that every client has.
const UNCOMPRESSED_BYTES_MAX: usize = 8 << 20;

/// The work on one record, in bytes that take as long.
const RECORD_WORK_BYTES: usize = 64;

/// How far a compressed batch of Kafka is taken to expand: its header does not tell.
const USUAL_EXPANSION: usize = 4;

/// An entry that cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    /// The batch cannot be read or made.
    #[error("the record batch: {0}")]
    Batch(#[from] BatchError),
    /// The message cannot be read.
    #[error("the message: {0}")]
    Message(#[from] MessageError),
    /// The batch does not come apart.
    #[error("the batch of messages: {0}")]
    Content(#[from] ContentError),
    /// The batch can be taken apart only with its key.
    #[error("the batch is encrypted")]
    Encrypted,
    /// The message would lose more than its key and properties as a plain record.
    #[error(
        "a topic of plain records accepts no transactions, chunks, delays, encrypted or damaged messages"
    )]
    NotPlain,
    /// The producer has numbered the records of its batch wrongly.
    #[error("the offsets of the records do not ascend within their batch")]
    Offsets,
    /// The entry does not come apart into plain records.
    #[error("an entry of {0:?} has no form for other protocols")]
    Foreign(EntryFormat),
}

/// About how much memory and work it takes to convert an entry, in bytes. Expands nothing, so of a compressed batch of Kafka it
/// is a guess.
#[must_use]
pub fn work_bytes(entry: &StoredEntry) -> usize {
    let (bytes, count) = match entry.format {
        EntryFormat::PulsarMessage => (pulsar::expanded_bytes(&entry.payload), entry.record_count),
        EntryFormat::Record | EntryFormat::Records => (entry.payload.len(), entry.record_count),
        EntryFormat::KafkaBatch => {
            let Ok(header) = BatchHeader::read(&entry.payload) else { return 0 };
            let is_compressed = !matches!(header.attributes.codec(), Ok(Codec::None));
            let factor = if is_compressed { USUAL_EXPANSION } else { 1 };
            (factor * entry.payload.len(), header.record_count.unsigned_abs())
        }
    };
    (2 * bytes + RECORD_WORK_BYTES * count as usize).min(2 * EXPANDED_BYTES_MAX)
}

/// Whether converting an entry may take long or block, although its [`work_bytes`] are few: it is a compressed batch of Kafka
/// whose codec could make a large one of it.
#[must_use]
pub fn may_expand_far(entry: &StoredEntry) -> bool {
    let codec = BatchHeader::of_entry(entry).and_then(|header| header.attributes.codec().ok());
    let factor = match codec {
        None | Some(Codec::None) => 0,
        Some(Codec::Snappy) => 22,
        Some(Codec::Lz4) => 256,
        Some(Codec::Gzip) => 1_032,
        Some(Codec::Zstd) => 32_768,
    };
    entry.payload.len().saturating_mul(factor) > USUAL_BYTES_MAX
}

/// The record batch that an entry is for Kafka clients, or the first piece of a large one. See [`to_kafka_from`].
///
/// # Errors
/// The entry cannot be read.
pub fn to_kafka(entry: &StoredEntry) -> Result<Bytes, ConvertError> {
    to_kafka_from(entry, entry.base_offset)
}

/// The record batch for a Kafka client that reads from `from`. Its base offset is to be set to the entry's, as that of any
/// stored batch. Of a large entry of another protocol it is a piece: it has records from `from` on, and its last offset
/// tells the client where to go on.
///
/// # Errors
/// The entry cannot be read.
pub fn to_kafka_from(entry: &StoredEntry, from: Offset) -> Result<Bytes, ConvertError> {
    to_kafka_with(entry, from, None)
}

fn to_kafka_with(
    entry: &StoredEntry,
    from: Offset,
    prefixes: Option<&Prefixes>,
) -> Result<Bytes, ConvertError> {
    if entry.format == EntryFormat::KafkaBatch {
        return Ok(entry.payload.clone());
    }
    let is_whole = work_bytes(entry) <= USUAL_BYTES_MAX;
    let (from, bytes_max) =
        if is_whole { (Offset(0), usize::MAX) } else { (from, USUAL_BYTES_MAX) };
    // A message that does not come apart is no value of its schema.
    let prefixed =
        prefixes.map(|_| batch_of(entry, Unpacked::of(entry)?, from, bytes_max, prefixes));
    match prefixed {
        Some(Ok(batch)) => Ok(batch),
        _ => unpacked_or_lone(entry, |records| batch_of(entry, records, from, bytes_max, None)),
    }
}

/// An encrypted message, a part of a large one or a malformed batch stays as it is: only its reader can take it apart.
fn unpacked_or_lone<T>(
    entry: &StoredEntry,
    convert: impl Fn(Unpacked) -> Result<T, ConvertError>,
) -> Result<T, ConvertError> {
    match Unpacked::of(entry).and_then(&convert) {
        Err(ConvertError::Encrypted | ConvertError::Content(_)) => {
            convert(Unpacked::lone(entry, pulsar::parse(&entry.payload)?))
        }
        converted => converted,
    }
}

/// The records from `from` on: one at least, and no further one once there are `bytes_max`.
fn batch_of(
    entry: &StoredEntry,
    mut records: Unpacked,
    from: Offset,
    bytes_max: usize,
    prefixes: Option<&Prefixes>,
) -> Result<Bytes, ConvertError> {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    let mut last =
        i32::try_from(entry.record_count.clamp(1, ENTRY_RECORDS_MAX) - 1).unwrap_or(i32::MAX);
    while let Some((offset, content)) = records.next().transpose()? {
        if offset < from {
            continue;
        }
        let index = i32::try_from(offset.since(entry.base_offset)).unwrap_or(i32::MAX);
        if batch.len_bytes() >= bytes_max {
            last = index - 1;
            break;
        }
        let (mut key, mut headers) = match &content {
            Content::Pulsar(single, _) => (single.key_bytes(), headers_of(&single.properties)),
            Content::Kafka(_) | Content::Plain(_) => (None, Vec::new()),
        };
        let prefixed = prefixes.map(|prefixes| {
            let mut value = content.value().cloned();
            prefixes.apply(&mut key, &mut value, &mut headers);
            value
        });
        let value = prefixed.as_ref().map_or(content.value(), Option::as_ref).map(|it| &it[..]);
        batch.push_at(index, records.timestamp_of(&content), key.as_deref(), value, &headers)?;
    }
    let _large = records.finish();
    if entry.format == EntryFormat::PulsarMessage && batch.len_bytes() > UNCOMPRESSED_BYTES_MAX {
        batch = batch.codec(Codec::Gzip);
    }
    Ok(batch.until(last).build()?)
}

/// Records of an entry for readers of values.
#[derive(Debug, Default)]
pub struct Values {
    /// One plain entry for each, with its own offset and time.
    pub entries: Vec<StoredEntry>,
    /// The memory that they take or took.
    pub bytes: usize,
}

/// The records of an entry from `from` on. The end of a transaction has none, and a compacted batch has fewer than offsets.
/// Of a large entry they may end early; then they have more than `bytes_max`.
///
/// # Errors
/// The entry cannot be read.
pub fn to_values(
    entry: &StoredEntry,
    from: Offset,
    bytes_max: usize,
) -> Result<Values, ConvertError> {
    unpacked_or_lone(entry, |mut records| {
        let mut values = Values::default();
        while let Some((base_offset, content)) = records.next().transpose()? {
            if base_offset < from {
                continue;
            }
            if values.bytes > bytes_max.max(USUAL_BYTES_MAX) {
                break;
            }
            let value = content.value().cloned().unwrap_or_default();
            // A slice would keep all of the expanded entry.
            let is_copied = records.is_large() && value.len() < records.expanded_bytes / 2;
            values.bytes += size_of::<StoredEntry>() + value.len();
            values.entries.push(StoredEntry {
                base_offset,
                record_count: 1,
                max_timestamp: records.timestamp_of(&content),
                format: EntryFormat::Record,
                payload: if is_copied { Bytes::copy_from_slice(&value) } else { value },
                ..*entry
            });
        }
        values.bytes = values.bytes.max(records.expanded_bytes);
        Ok(values)
    })
}

/// The entry of plain records that has the values of a new message or batch.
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
    let _large = Large::for_bytes(metadata.uncompressed_size() as usize);
    let messages = pulsar::client::messages(parsed).map_err(|_| ConvertError::NotPlain)?;
    let values = messages
        .map(|it| it.map(|(single, value)| if single.null_value() { Bytes::new() } else { value }));
    let values: Vec<Bytes> =
        values.collect::<Result<_, _>>().map_err(|_| ConvertError::NotPlain)?;
    let published = i64::try_from(metadata.publish_time).unwrap_or(i64::MAX);
    Entry::of_records(values, published).map_err(|_| ConvertError::NotPlain)
}

/// An entry as one batch of Pulsar, with placeholders for removed records; none if it holds nothing, as the end of a
/// transaction does. Consumers get its [`Parts`] instead.
///
/// # Errors
/// The entry cannot be read, or the batch would be larger than a stored one may expand to.
pub fn to_pulsar(entry: &StoredEntry) -> Result<Option<Bytes>, ConvertError> {
    if entry.format == EntryFormat::PulsarMessage {
        return Ok(Some(entry.payload.clone()));
    }
    let mut records = Unpacked::of(entry)?;
    let Some(first) = records.next().transpose()? else { return Ok(None) };
    let mut next = Some(first);
    let mut payload = BytesMut::new();
    for at in entry.base_offset.0..entry.range().end.0 {
        match next.take_if(|(offset, _)| offset.0 == at) {
            Some((_, content)) => {
                let (single, value) = content.into_single();
                pulsar::put_single(&mut payload, &single, &value);
                next = records.next().transpose()?;
            }
            None => pulsar::put_single(&mut payload, &pulsar::placeholder(), &[]),
        }
        if payload.len() > EXPANDED_BYTES_MAX {
            return Err(BatchError::TooLarge { limit: EXPANDED_BYTES_MAX }.into());
        }
    }
    let metadata = Metadata {
        num_messages_in_batch: i32::try_from(entry.record_count).ok(),
        uncompressed_size: u32::try_from(payload.len()).ok(),
        ..records.origin.clone()
    };
    let _large = records.finish();
    Ok(Some(pulsar::join(&metadata.encode_to_vec(), &payload)))
}
