//! The single messages of an entry: decompresses a batch and takes it apart.

use std::io::Read as _;

use bytes::{Buf, Bytes};
use prost::Message as _;

use super::message::{SINGLE_REPEATED, decode_bounded};
use super::{KeyValue, Parsed, SingleMetadata, split};
use crate::limits::{EXPANDED_BYTES_MAX, HEADERS_MAX, Large, NEW_EXPANDED_BYTES_MAX, RECORDS_MAX};

/// One message.
#[derive(Clone, PartialEq, Debug)]
pub struct Single {
    /// Its key.
    pub key: Option<Bytes>,
    /// None if it says that the key has no value any more.
    pub value: Option<Bytes>,
    /// What else is said of it.
    pub properties: Vec<KeyValue>,
    /// In milliseconds since 1970, if the producer said it.
    pub event_time: Option<u64>,
}

/// Why an entry does not come apart.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// It is damaged or too large.
    #[error("it cannot be decompressed: {0}")]
    Compression(String),
    /// Nobody here knows this way of compressing.
    #[error("compression {0} is not known")]
    Codec(i32),
    /// It is more than a new entry may be.
    #[error("it has {found} {what}, which is over the limit of {max}; send less at a time")]
    Limit {
        /// What is counted.
        what: &'static str,
        /// How many it has.
        found: usize,
        /// How many it may have.
        max: usize,
    },
    /// Lengths and bytes do not agree.
    #[error("its lengths do not add up")]
    Lengths,
    /// What is said of a message makes no sense.
    #[error("the metadata of a message cannot be read: {0}")]
    Metadata(#[from] prost::DecodeError),
}

/// The messages of an entry, in order and all at once: for small entries.
///
/// # Errors
/// The entry does not come apart: it is damaged, or encrypted.
pub fn singles(parsed: &Parsed) -> Result<Vec<Single>, ContentError> {
    let metadata = &parsed.metadata;
    let payload = payload(parsed)?;
    let single = |(single, value): (SingleMetadata, Bytes)| Single {
        key: single.key_bytes(),
        value: (!single.null_value.unwrap_or(false)).then_some(value),
        properties: single.properties,
        event_time: single.event_time.filter(|ms| *ms > 0),
    };
    match metadata.num_messages_in_batch {
        Some(count) => unbatched(payload, count).map(|it| it.map(single)).collect(),
        None => Ok(vec![single((metadata.as_single(), payload))]),
    }
}

/// The metadata and the value of each message in the decompressed payload of a batch. The caller stops at an error.
pub(crate) fn unbatched(
    mut payload: Bytes,
    count: i32,
) -> impl Iterator<Item = Result<(SingleMetadata, Bytes), ContentError>> {
    (0..count).map(move |_| next_single(&mut payload))
}

/// Takes the first message off the decompressed payload of a batch.
pub(crate) fn next_single(payload: &mut Bytes) -> Result<(SingleMetadata, Bytes), ContentError> {
    let length = payload.try_get_u32().map_err(|_| ContentError::Lengths)? as usize;
    if payload.len() < length {
        return Err(ContentError::Lengths);
    }
    let mut single: SingleMetadata = decode_bounded(payload.split_to(length), &SINGLE_REPEATED)?;
    single.properties.truncate(HEADERS_MAX);
    let size = usize::try_from(single.payload_size).map_err(|_| ContentError::Lengths)?;
    if payload.len() < size {
        return Err(ContentError::Lengths);
    }
    Ok((single, payload.split_to(size)))
}

/// Checks what a new message claims, without expanding it: it is within the limits, and the number of messages in a batch
/// can be true, since each takes an offset.
///
/// # Errors
/// It is over a limit, or there are not as many bytes.
pub fn check_count(parsed: &Parsed) -> Result<(), ContentError> {
    /// A length, and metadata that says the size of the value.
    const MESSAGE_BYTES_MIN: usize = 6;
    let metadata = &parsed.metadata;
    let claimed = metadata.uncompressed_size() as usize;
    let bytes = parsed.payload.len().max(claimed.min(EXPANDED_BYTES_MAX));
    let count = metadata.count() as usize;
    // A chunk has the size of its whole message, and is never expanded here.
    let is_expanded = metadata.compression() != 0 && metadata.num_chunks_from_msg() <= 1;
    let expanded = if is_expanded { claimed } else { 0 };
    for (what, found, max) in [
        ("messages", count, RECORDS_MAX as usize),
        ("bytes when expanded", expanded, NEW_EXPANDED_BYTES_MAX.max(parsed.payload.len())),
        (
            "or more properties",
            metadata.properties.len() + metadata.encryption_keys.len(),
            HEADERS_MAX,
        ),
    ] {
        if found > max {
            return Err(ContentError::Limit { what, found, max });
        }
    }
    match count == 1 || count <= bytes / MESSAGE_BYTES_MIN {
        true => Ok(()),
        false => Err(ContentError::Lengths),
    }
}

/// The fields of the metadata that tell how far the payload expands.
#[derive(prost::Message)]
struct Size {
    #[prost(int32, optional, tag = "8")]
    compression: Option<i32>,
    #[prost(uint32, optional, tag = "9")]
    uncompressed_size: Option<u32>,
}

/// Bytes that a message has at most when it is expanded.
pub(crate) fn expanded_bytes(message: &Bytes) -> usize {
    let size = split(message, false).ok().and_then(|(metadata, _)| Size::decode(metadata).ok());
    let claimed = size.filter(|it| it.compression() != 0).map_or(0, |it| it.uncompressed_size());
    message.len().max((claimed as usize).min(EXPANDED_BYTES_MAX))
}

/// The [`payload`], and the right to have it if it is large. Blocks while another thread has that right.
pub(crate) fn stored_payload(parsed: &Parsed) -> Result<(Bytes, Option<Large>), ContentError> {
    let is_compressed = parsed.metadata.compression() != 0;
    let large =
        is_compressed.then(|| Large::for_bytes(parsed.metadata.uncompressed_size() as usize));
    Ok((payload(parsed)?, large.flatten()))
}

/// The payload, decompressed; of a batch, each message with its own metadata. Blocks while another thread expands a large
/// entry, if this one is large.
///
/// # Errors
/// It is damaged, or larger than it may be.
pub fn payload(parsed: &Parsed) -> Result<Bytes, ContentError> {
    let size = parsed.metadata.uncompressed_size() as usize;
    let failed = |error: &dyn std::fmt::Display| ContentError::Compression(error.to_string());
    if size > EXPANDED_BYTES_MAX {
        return Err(failed(&format_args!("{size} bytes; {EXPANDED_BYTES_MAX} are allowed")));
    }
    let codec = match parsed.metadata.compression() {
        0 => return Ok(parsed.payload.clone()),
        codec => codec,
    };
    let _large = Large::for_bytes(size);
    let payload = &parsed.payload[..];
    let bytes = match codec {
        1 => lz4_flex::block::decompress(payload, size).map_err(|error| failed(&error))?,
        2 => {
            let mut bytes = Vec::with_capacity(size);
            let mut reader = flate2::read::ZlibDecoder::new(payload).take(size as u64);
            reader.read_to_end(&mut bytes).map_err(|error| failed(&error))?;
            bytes
        }
        // In one step, which needs no window besides the result.
        3 => zstd::bulk::decompress(payload, size).map_err(|error| failed(&error))?,
        // The block has a length of its own, for which the library would allocate.
        4 if snap::raw::decompress_len(payload).ok() != Some(size) => {
            return Err(ContentError::Lengths);
        }
        4 => snap::raw::Decoder::new().decompress_vec(payload).map_err(|error| failed(&error))?,
        other => return Err(ContentError::Codec(other)),
    };
    match bytes.len() == size {
        true => Ok(bytes.into()),
        false => Err(ContentError::Lengths),
    }
}
