//! Messages as compaction leaves them (docs/formats/compaction.md): a batch without some of its messages, and the time at
//! which tombstones go. Decides nothing.

use std::io::Write as _;

use bytes::{Bytes, BytesMut};
use prost::encoding;

use super::{
    ContentError, MessageError, Parsed, join, next_field, next_single, parse, placeholder,
    put_single, split, stored_payload, unbatched,
};
use crate::limits::RECORDS_MAX;

/// Fields of the metadata. The last one is this server's own, and clients skip it.
const UNCOMPRESSED_SIZE: u32 = 9;
const COMPACTED_BATCH_INDEXES: u32 = 31;
const DELETE_HORIZON: u32 = 1_000;

/// What compaction has to know of a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyed {
    /// Its place in its batch.
    pub index: u32,
    /// Its key.
    pub key: Option<Bytes>,
    /// Whether its value is null or empty, which deletes the key.
    pub is_empty: bool,
}

/// Why a message cannot be written again.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// Its metadata is malformed.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// Its payload is.
    #[error(transparent)]
    Content(#[from] ContentError),
}

#[derive(prost::Message)]
struct Horizon {
    #[prost(int64, optional, tag = "1000")]
    ms: Option<i64>,
}

/// The messages that an entry still has; none if it is an encrypted or malformed batch, or one of more than [`RECORDS_MAX`].
#[must_use]
pub fn keyed(parsed: &Parsed) -> Option<Vec<Keyed>> {
    let metadata = &parsed.metadata;
    let is_encrypted = !metadata.encryption_keys.is_empty();
    let Some(count) = metadata.num_messages_in_batch else {
        let is_encoded = is_encrypted || metadata.compression() != 0;
        let has_no_bytes =
            parsed.payload.is_empty() || (is_encoded && metadata.uncompressed_size == Some(0));
        let is_empty = metadata.null_value() || has_no_bytes;
        return Some(vec![Keyed { index: 0, key: metadata.key_bytes(), is_empty }]);
    };
    if is_encrypted || count < 1 || metadata.count() > RECORDS_MAX {
        return None;
    }
    let (payload, _large) = stored_payload(parsed).ok()?;
    let mut keyed = Vec::new();
    for (index, single) in (0..).zip(unbatched(payload, count)) {
        let (single, value) = single.ok()?;
        if !single.compacted_out() {
            let key = single.key_bytes();
            keyed.push(Keyed { index, key, is_empty: single.null_value() || value.is_empty() });
        }
    }
    Some(keyed)
}

/// When the tombstones of a message or batch go, in milliseconds since 1970, if compaction has set that.
#[must_use]
pub fn horizon(message: &Bytes) -> Option<i64> {
    let (metadata, _) = split(message, false).ok()?;
    <Horizon as prost::Message>::decode(metadata).ok()?.ms
}

/// The same message or batch with another [`horizon`].
///
/// # Errors
/// The bytes are no message.
pub fn with_horizon(message: &Bytes, horizon_ms: Option<i64>) -> Result<Bytes, RewriteError> {
    let (metadata, payload) = split(message, false)?;
    let mut metadata = without_fields(&metadata, &[DELETE_HORIZON])?;
    if let Some(ms) = horizon_ms {
        encoding::int64::encode(DELETE_HORIZON, &ms, &mut metadata);
    }
    Ok(join(&metadata, &payload))
}

/// A batch with only the messages at these ascending indexes. The others leave placeholders, since clients number the
/// messages.
///
/// # Errors
/// The bytes are no readable batch.
pub fn with_messages(batch: &Bytes, indexes: &[u32]) -> Result<Bytes, RewriteError> {
    let parsed = parse(batch)?;
    let (mut rest, _large) = stored_payload(&parsed)?;
    let mut payload = BytesMut::new();
    for index in 0..parsed.metadata.count() {
        let before = rest.clone();
        next_single(&mut rest)?;
        match indexes.binary_search(&index) {
            Ok(_) => payload.extend_from_slice(&before[..before.len() - rest.len()]),
            Err(_) => put_single(&mut payload, &placeholder(), &[]),
        }
    }
    drop(rest);
    let size = u32::try_from(payload.len()).map_err(|_too_large| ContentError::Lengths)?;
    let replaced = [UNCOMPRESSED_SIZE, COMPACTED_BATCH_INDEXES];
    let mut metadata = without_fields(&split(batch, false)?.0, &replaced)?;
    encoding::uint32::encode(UNCOMPRESSED_SIZE, &size, &mut metadata);
    encoding::uint32::encode_repeated(COMPACTED_BATCH_INDEXES, indexes, &mut metadata);
    Ok(join(&metadata, &compress(parsed.metadata.compression(), &payload)?))
}

/// Works on the bytes, so that fields unknown here stay.
pub(super) fn without_fields(mut metadata: &[u8], tags: &[u32]) -> Result<Vec<u8>, MessageError> {
    let mut left = Vec::with_capacity(metadata.len());
    while !metadata.is_empty() {
        let (tag, field) = next_field(&mut metadata)?;
        if !tags.contains(&tag) {
            left.extend_from_slice(field);
        }
    }
    Ok(left)
}

/// The reverse of [`super::payload`].
pub(super) fn compress(codec: i32, bytes: &[u8]) -> Result<Vec<u8>, ContentError> {
    let compressed = match codec {
        0 => Ok(bytes.to_vec()),
        1 => Ok(lz4_flex::block::compress(bytes)),
        2 => {
            let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
            zlib.write_all(bytes).and_then(|()| zlib.finish())
        }
        3 => zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL),
        4 => snap::raw::Encoder::new().compress_vec(bytes).map_err(std::io::Error::from),
        other => return Err(ContentError::Codec(other)),
    };
    compressed.map_err(|error| ContentError::Compression(error.to_string()))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::pulsar::{Metadata, SingleMetadata, batched, singles};

    /// Two fields that [`Metadata`] does not have.
    #[derive(prost::Message)]
    struct Others {
        #[prost(bytes = "vec", optional, tag = "16")]
        schema_version: Option<Vec<u8>>,
        #[prost(int32, repeated, packed = "false", tag = "31")]
        compacted_batch_indexes: Vec<i32>,
    }

    fn batch(codec: i32) -> Bytes {
        let singles = ["a", "b", "c"].map(|key| {
            let single = SingleMetadata {
                partition_key: Some(key.to_owned()),
                payload_size: 3,
                ..SingleMetadata::default()
            };
            (single, Bytes::from(key.repeat(3)))
        });
        let payload = batched(singles.iter().map(|(single, value)| (single, value)));
        let metadata = Metadata {
            compression: Some(codec),
            uncompressed_size: payload.len().try_into().ok(),
            num_messages_in_batch: Some(3),
            ..Metadata::default()
        };
        let others = Others { schema_version: Some(vec![7]), ..Others::default() };
        let metadata = [metadata.encode_to_vec(), others.encode_to_vec()].concat();
        join(&metadata, &compress(codec, &payload).unwrap())
    }

    #[test]
    fn a_batch_keeps_its_places_its_codec_and_unknown_fields() {
        for codec in 0..=4 {
            let left = with_messages(&with_messages(&batch(codec), &[0, 2]).unwrap(), &[2]);
            let left = with_horizon(&left.unwrap(), Some(9)).unwrap();
            let parsed = parse(&left).unwrap();
            assert_eq!(parsed.metadata.compression(), codec);
            let values = singles(&parsed).unwrap().into_iter().map(|it| it.value.unwrap());
            assert_eq!(Vec::from_iter(values), ["", "", "ccc"]);
            let last = Keyed { index: 2, key: Some("c".into()), is_empty: false };
            assert_eq!(keyed(&parsed).unwrap(), [last]);
            let others = Others::decode(split(&left, true).unwrap().0).unwrap();
            assert_eq!(others.schema_version, Some(vec![7]));
            assert_eq!(others.compacted_batch_indexes, [2]);
            assert_eq!(horizon(&left), Some(9));
            assert_eq!(horizon(&with_horizon(&left, None).unwrap()), None);
        }
    }
}
