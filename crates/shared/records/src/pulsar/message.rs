//! A message, or a batch of them, as producers send it and as it is stored: metadata and payload.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{self, DecodeContext};

use crate::limits::HEADERS_MAX;

/// What a checksum is announced by.
const CHECKSUM_MAGIC: [u8; 2] = [0x0e, 0x01];

/// The repeated fields of [`Metadata`] and of [`SingleMetadata`].
const REPEATED: [u32; 2] = [4, 13];
pub(super) const SINGLE_REPEATED: [u32; 1] = [1];

/// The number of [`Metadata::txnid_least_bits`].
const TRANSACTION_FIELD: u32 = 22;

thetis_types::protobuf_messages! {
    /// A property.
    KeyValue {
        /// Its name.
        required string key = 1;
        /// Its value.
        required string value = 2;
    }

    /// What is said of a message or a batch. Only what this server looks at.
    Metadata {
        required string producer_name = 1;
        required uint64 sequence_id = 2;
        required uint64 publish_time = 3;
        repeated message KeyValue properties = 4;
        optional string partition_key = 6;
        optional int32 compression = 8;
        optional uint32 uncompressed_size = 9;
        optional int32 num_messages_in_batch = 11;
        optional uint64 event_time = 12;
        repeated bytes encryption_keys = 13;
        optional bool partition_key_b64_encoded = 17;
        optional bytes ordering_key = 18;
        optional int64 deliver_at_time = 19;
        optional uint64 txnid_least_bits = 22;
        optional uint64 highest_sequence_id = 24;
        optional bool null_value = 25;
        optional int32 num_chunks_from_msg = 27;
        optional int32 chunk_id = 29;
    }

    /// What is said of one message within a batch.
    SingleMetadata {
        repeated message KeyValue properties = 1;
        optional string partition_key = 2;
        required int32 payload_size = 3;
        optional bool compacted_out = 4;
        optional uint64 event_time = 5;
        optional bool partition_key_b64_encoded = 6;
        optional bytes ordering_key = 7;
        optional uint64 sequence_id = 8;
        optional bool null_value = 9;
        optional bool null_partition_key = 10;
    }
}

/// A message taken apart.
#[derive(Clone, PartialEq, Debug)]
pub struct Parsed {
    /// What is said of it.
    pub metadata: Metadata,
    /// Its value, perhaps compressed; of a batch, each message with its own metadata.
    pub payload: Bytes,
}

/// Why bytes are no message.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    /// They changed on the way.
    #[error("the checksum of the message does not match")]
    Checksum,
    /// Lengths do not add up.
    #[error("the lengths of the message do not add up")]
    Lengths,
    /// The metadata cannot be read.
    #[error("the metadata of the message cannot be read: {0}")]
    Metadata(#[from] prost::DecodeError),
}

/// Takes a message apart, and looks whether it is whole if it has a checksum.
///
/// # Errors
/// The bytes are no message.
pub fn parse(message: &Bytes) -> Result<Parsed, MessageError> {
    let (metadata, payload) = split_slice(message, true)?;
    Ok(Parsed {
        metadata: decode_bounded(metadata, &REPEATED)?,
        payload: message.slice_ref(payload),
    })
}

/// The metadata of a stored message. Its checksum was verified when it arrived, and is not computed again.
///
/// # Errors
/// The bytes are no message.
pub fn metadata_of(message: &Bytes) -> Result<Metadata, MessageError> {
    Ok(decode_bounded(split_slice(message, false)?.0, &REPEATED)?)
}

/// The transaction of a stored message, if it has one. Most have none, and their metadata is not decoded.
#[must_use]
pub fn transaction_of(message: &Bytes) -> Option<u64> {
    let (mut rest, _) = split_slice(message, false).ok()?;
    while !rest.is_empty() {
        if next_field(&mut rest).ok()?.0 == TRANSACTION_FIELD {
            return metadata_of(message).ok()?.txnid_least_bits;
        }
    }
    None
}

/// Decodes at most one value more than [`HEADERS_MAX`] of the `repeated` fields, whose values take 24 times the bytes of
/// an empty one. That one tells that the limit is passed.
pub(super) fn decode_bounded<M: prost::Message + Default>(
    bytes: impl Buf + AsRef<[u8]>,
    repeated: &[u32],
) -> Result<M, prost::DecodeError> {
    if bytes.remaining() <= 2 * HEADERS_MAX {
        return M::decode(bytes);
    }
    let mut message = M::default();
    let mut values = 0;
    let mut rest = bytes.as_ref();
    while !rest.is_empty() {
        let (number, field) = next_field(&mut rest)?;
        let is_repeated = repeated.contains(&number);
        if !is_repeated || values <= HEADERS_MAX {
            message.merge(field)?;
        }
        values += usize::from(is_repeated);
    }
    Ok(message)
}

/// Takes the first field off encoded metadata: its number, and all its bytes.
pub(crate) fn next_field<'a>(
    metadata: &mut &'a [u8],
) -> Result<(u32, &'a [u8]), prost::DecodeError> {
    let mut rest = *metadata;
    let (number, wire_type) = encoding::decode_key(&mut rest)?;
    encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
    let field = &metadata[..metadata.len() - rest.len()];
    *metadata = rest;
    Ok((number, field))
}

/// The same message, marked as part of a transaction of coordinator 0.
///
/// # Errors
/// The bytes are no message.
pub fn in_transaction(message: &Bytes, id: u64) -> Result<Bytes, MessageError> {
    let (metadata, payload) = split(message, false)?;
    // Appended, so that fields unknown here stay. In protobuf the last value of a field counts.
    let mut metadata = metadata.to_vec();
    encoding::uint64::encode(TRANSACTION_FIELD, &id, &mut metadata);
    encoding::uint64::encode(23, &0, &mut metadata);
    Ok(join(&metadata, &payload))
}

/// The field of the metadata that names the schema.
#[derive(prost::Message)]
struct SchemaVersion {
    #[prost(bytes = "bytes", tag = "16")]
    bytes: Bytes,
}

/// The version of the schema that a message or batch was written with, if it names one.
#[must_use]
pub fn schema_version(message: &Bytes) -> Option<u64> {
    let SchemaVersion { bytes } = SchemaVersion::decode(split(message, false).ok()?.0).ok()?;
    Some(u64::from_be_bytes(bytes[..].try_into().ok()?))
}

/// The same message with this [`schema_version`].
///
/// # Errors
/// The bytes are no message.
pub fn with_schema_version(message: &Bytes, version: u64) -> Result<Bytes, MessageError> {
    let (metadata, payload) = split(message, false)?;
    let mut metadata = metadata.to_vec();
    put_schema_version(&mut metadata, version);
    Ok(join(&metadata, &payload))
}

/// Appends it to encoded metadata.
pub(crate) fn put_schema_version(metadata: &mut Vec<u8>, version: u64) {
    let field = SchemaVersion { bytes: Bytes::copy_from_slice(&version.to_be_bytes()) };
    field.encode(metadata).expect("the buffer grows");
}

/// The bytes of the metadata, and the payload.
pub(crate) fn split(message: &Bytes, verifies: bool) -> Result<(Bytes, Bytes), MessageError> {
    let (metadata, payload) = split_slice(message, verifies)?;
    Ok((message.slice_ref(metadata), message.slice_ref(payload)))
}

fn split_slice(message: &[u8], verifies: bool) -> Result<(&[u8], &[u8]), MessageError> {
    let mut rest = message;
    if rest.starts_with(&CHECKSUM_MAGIC) {
        rest.advance(CHECKSUM_MAGIC.len());
        let sum = rest.try_get_u32().map_err(|_| MessageError::Lengths)?;
        if verifies && thetis_types::crc::crc32c(rest) != sum {
            return Err(MessageError::Checksum);
        }
    }
    let metadata_bytes = rest.try_get_u32().map_err(|_| MessageError::Lengths)? as usize;
    rest.split_at_checked(metadata_bytes).ok_or(MessageError::Lengths)
}

impl Metadata {
    /// How many messages there are.
    #[must_use]
    pub fn count(&self) -> u32 {
        let count = self.num_messages_in_batch.unwrap_or(1);
        u32::try_from(count).unwrap_or(1).max(1)
    }

    /// The key itself.
    #[must_use]
    pub fn key_bytes(&self) -> Option<Bytes> {
        key_bytes(self.partition_key.as_deref(), self.partition_key_b64_encoded)
    }

    /// The metadata of a message that is not a batch, in the form that it would have within one.
    pub(super) fn as_single(&self) -> SingleMetadata {
        SingleMetadata {
            properties: self.properties.clone(),
            partition_key: self.partition_key.clone(),
            partition_key_b64_encoded: self.partition_key_b64_encoded,
            ordering_key: self.ordering_key.clone(),
            event_time: self.event_time,
            null_value: self.null_value,
            ..SingleMetadata::default()
        }
    }
}

impl SingleMetadata {
    /// The key itself.
    pub(crate) fn key_bytes(&self) -> Option<Bytes> {
        key_bytes(self.partition_key.as_deref(), self.partition_key_b64_encoded)
    }
}

/// A key, which is text unless it is said to be encoded.
pub(crate) fn key_bytes(key: Option<&str>, is_encoded: Option<bool>) -> Option<Bytes> {
    let key = key?;
    let decoded = is_encoded.unwrap_or(false).then(|| STANDARD.decode(key).ok()).flatten();
    Some(decoded.map_or_else(|| Bytes::copy_from_slice(key.as_bytes()), Bytes::from))
}

/// A batch of messages, not compressed.
#[must_use]
pub fn build(mut metadata: Metadata, singles: &[(SingleMetadata, Bytes)]) -> Bytes {
    let payload = batched(singles.iter().map(|(single, value)| (single, value)));
    metadata.uncompressed_size = Some(length(payload.len()));
    join(&metadata.encode_to_vec(), &payload)
}

/// The payload of a batch.
pub(crate) fn batched<'a>(singles: impl Iterator<Item = (&'a SingleMetadata, &'a Bytes)>) -> Bytes {
    let mut payload = BytesMut::new();
    for (single, value) in singles {
        put_single(&mut payload, single, value);
    }
    payload.freeze()
}

/// Appends one message to the payload of a batch.
pub(crate) fn put_single(payload: &mut BytesMut, single: &SingleMetadata, value: &[u8]) {
    payload.put_u32(length(single.encoded_len()));
    single.encode(payload).expect("the buffer grows");
    payload.put_slice(value);
}

/// What stands for a removed message, since clients number the messages of a batch.
pub(crate) fn placeholder() -> SingleMetadata {
    SingleMetadata { compacted_out: Some(true), ..SingleMetadata::default() }
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("entries are below 1 GiB")
}

/// A message with its checksum.
pub(crate) fn join(metadata: &[u8], payload: &[u8]) -> Bytes {
    let length = length(metadata.len()).to_be_bytes();
    let sum = [&length, metadata, payload].into_iter().fold(0, thetis_types::crc::crc32c_append);
    [&CHECKSUM_MAGIC[..], &sum.to_be_bytes(), &length, metadata, payload].concat().into()
}
