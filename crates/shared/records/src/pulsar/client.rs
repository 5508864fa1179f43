//! What a Pulsar client does with messages, for a server that acts as one: it builds and compresses them for a producer, and
//! takes them apart for a consumer.

use bytes::Bytes;
use prost::Message as _;

use super::compacted::compress;
use super::message::decode_bounded;
use super::{
    ContentError, KeyValue, MessageError, Metadata, Parsed, SingleMetadata, batched, join, payload,
    split, unbatched,
};

/// The field of [`Encryption::keys`].
const KEYS_FIELD: u32 = 13;

/// How a payload is compressed, with the numbers of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "names of the protocol")]
pub enum Compression {
    None = 0,
    Lz4 = 1,
    Zlib = 2,
    Zstd = 3,
    Snappy = 4,
}

/// The entry of some messages. It is a batch if `metadata` has their number; otherwise it holds only the first.
///
/// # Errors
/// They cannot be compressed.
pub fn pack(
    mut metadata: Metadata,
    messages: &[(SingleMetadata, Bytes)],
    compression: Compression,
) -> Result<Bytes, ContentError> {
    let (first, value) = messages.first().cloned().unwrap_or_default();
    metadata.partition_key = first.partition_key;
    metadata.partition_key_b64_encoded = first.partition_key_b64_encoded;
    metadata.ordering_key = first.ordering_key;
    let payload = if metadata.num_messages_in_batch.is_some() {
        batched(messages.iter().map(|(single, value)| (single, value)))
    } else {
        metadata.properties = first.properties;
        metadata.event_time = first.event_time;
        metadata.null_value = first.null_value;
        value
    };
    let size = u32::try_from(payload.len());
    metadata.uncompressed_size =
        Some(size.map_err(|it| ContentError::Compression(it.to_string()))?);
    metadata.compression = (compression != Compression::None).then_some(compression as i32);
    Ok(join(&metadata.encode_to_vec(), &compress(compression as i32, &payload)?))
}

/// All [`messages`] of an entry at once: for small entries.
///
/// # Errors
/// The entry is damaged.
pub fn unpack(parsed: &Parsed) -> Result<Vec<(SingleMetadata, Bytes)>, ContentError> {
    messages(parsed)?.collect()
}

/// The messages of an entry one by one, also those that compaction has removed. An encrypted entry is one message, as it
/// is. The caller stops at an error.
///
/// # Errors
/// The entry cannot be decompressed.
pub fn messages(
    parsed: &Parsed,
) -> Result<impl Iterator<Item = Result<(SingleMetadata, Bytes), ContentError>> + use<>, ContentError>
{
    let metadata = &parsed.metadata;
    let is_encrypted = !metadata.encryption_keys.is_empty();
    let payload = if is_encrypted { parsed.payload.clone() } else { payload(parsed)? };
    let count = metadata.num_messages_in_batch.filter(|_| !is_encrypted);
    let lone = count.is_none().then(|| Ok((metadata.as_single(), payload.clone())));
    Ok(lone.into_iter().chain(unbatched(payload, count.unwrap_or(0))))
}

thetis_types::protobuf_messages! {
    /// The part of a message's metadata that its reader needs to decrypt it.
    Encryption {
        repeated message EncryptionKey keys = 13;
        optional string algorithm = 14;
        optional bytes param = 15;
    }

    /// The key of a message, encrypted for one reader.
    EncryptionKey {
        required string name = 1;
        required bytes value = 2;
        repeated message KeyValue metadata = 3;
    }
}

impl Encryption {
    /// How a message is encrypted.
    ///
    /// # Errors
    /// The bytes are no message.
    pub fn of(message: &Bytes) -> Result<Encryption, MessageError> {
        Ok(decode_bounded(split(message, false)?.0, &[KEYS_FIELD])?)
    }
}
