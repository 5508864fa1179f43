//! Converts fetched messages of Kafka's formats 0 and 1 to batches of format 2, with the same offsets, timestamps, keys, values
//! and codecs. Knows nothing of partitions.
//!
//! ```text
//! offset | length | CRC-32 | magic | attributes | timestamp, in format 1 | key length | key | value length | value
//!   i64     i32      u32      i8       i8           i64                      i32                i32
//! ```
//!
//! A compressed message is a wrapper: its value expands to further messages, and it has the offset of the last one.

use bytes::{Buf as _, Bytes, BytesMut};
use thetis_kafka::wire::Records;
use thetis_records::kafka::{Attributes, BatchBuilder, BatchError, BatchHeader, Codec, decompress};
use thetis_records::limits::{Large, NEW_EXPANDED_BYTES_MAX, USUAL_BYTES_MAX};
use thetis_report::links::LinkStop;
use twox_hash::XxHash32;

use crate::follow::Obstacle;

/// Bytes of records after which the next batch begins.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Expanded bytes after which the other messages are left to the next fetch.
const CONVERTED_BYTES_MAX: usize = 64 << 20;

/// These places are the same in all formats.
const LENGTH_AT: usize = 8;
const LENGTH_END: usize = 12;
const MAGIC_AT: usize = 16;

/// The codec and the kind of timestamp, which have the same bits in format 2. Format 0 has only the codec.
const ATTRIBUTES_BY_MAGIC: [u8; 2] = [0b111, 0b1111];
const NO_TIMESTAMP: i64 = -1;

/// Why a message cannot be converted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LegacyError {
    #[error("a message of an old format has a wrong checksum")]
    Checksum,
    #[error("a message of an old format is invalid: {0}")]
    Invalid(&'static str),
    #[error("a message of an old format cannot be converted: {0}")]
    Batch(#[from] BatchError),
}

impl From<LegacyError> for Obstacle {
    fn from(error: LegacyError) -> Obstacle {
        match error {
            // Another replica may be intact.
            LegacyError::Checksum => Obstacle::passing(error),
            _ => Obstacle::stopping(LinkStop::Unsupported, error.to_string()),
        }
    }
}

/// Whether any of these records have an old format. Reads only headers.
pub(crate) fn is_in(records: &Records) -> bool {
    records.parts.iter().any(|part| {
        let mut rest = &part[..];
        while let Some(batch) =
            BatchHeader::read(rest).ok().and_then(|it| rest.get(..it.total_bytes()))
        {
            rest = &rest[batch.len()..];
        }
        is_old(rest)
    })
}

/// Leaves only batches of format 2 in the records of a fetched partition. It may leave out some at the end, as a broker does.
/// After an error, `records` has those before the faulty message.
pub(crate) fn convert(records: &mut Records) -> Result<(), LegacyError> {
    if !is_in(records) {
        return Ok(());
    }
    let mut output = Output::default();
    let added = output.add_all(&std::mem::take(&mut records.parts).concat());
    let closed = output.close();
    records.parts = output.batches;
    added.and(closed)
}

fn is_old(frame: &[u8]) -> bool {
    matches!(frame.get(MAGIC_AT), Some(0 | 1))
}

/// Takes the first message or batch, if it is whole.
fn take_frame<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, LegacyError> {
    let Some(mut length) = rest.get(LENGTH_AT..LENGTH_END) else { return Ok(None) };
    let bytes = usize::try_from(length.get_i32()).map(|it| it + LENGTH_END);
    let bytes = bytes.ok().filter(|it| *it > MAGIC_AT);
    Ok(rest.split_off(..bytes.ok_or(LegacyError::Invalid("its length is too small"))?))
}

#[derive(Clone, Copy)]
struct Message<'a> {
    offset: i64,
    magic: u8,
    attributes: Attributes,
    timestamp: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    fn read(frame: &'a [u8]) -> Result<Message<'a>, LegacyError> {
        let (mut head, body) = frame.split_at(MAGIC_AT);
        let mut crc = flate2::Crc::new();
        crc.update(body);
        if head[LENGTH_END..] != crc.sum().to_be_bytes() {
            return Err(LegacyError::Checksum);
        }
        Message::of_body(head.get_i64(), body)
            .ok_or(LegacyError::Invalid("its fields do not fit its length"))
    }

    fn of_body(offset: i64, mut body: &'a [u8]) -> Option<Message<'a>> {
        let magic = body.try_get_u8().ok()?;
        let attributes = body.try_get_u8().ok()? & ATTRIBUTES_BY_MAGIC.get(usize::from(magic))?;
        let timestamp = if magic == 0 { NO_TIMESTAMP } else { body.try_get_i64().ok()? };
        let mut nullable = || match usize::try_from(body.try_get_i32().ok()?) {
            Ok(length) => body.split_off(..length).map(Some),
            Err(_negative) => Some(None),
        };
        let key = nullable()?;
        let value = nullable()?;
        Some(Message {
            offset,
            magic,
            attributes: Attributes(attributes.into()),
            timestamp,
            key,
            value,
        })
    }

    /// The messages in a wrapper.
    fn expand(&self) -> Result<(Bytes, Option<Large>), BatchError> {
        let codec = self.attributes.codec()?;
        let mut value = BytesMut::from(self.value.unwrap_or_default());
        if self.magic == 0 && codec == Codec::Lz4 {
            correct_lz4_checksum(&mut value);
        }
        let value = value.freeze();
        match decompress(codec, value.clone(), USUAL_BYTES_MAX) {
            Err(BatchError::TooLarge { .. }) => {
                let large = Large::for_bytes(NEW_EXPANDED_BYTES_MAX);
                Ok((decompress(codec, value, NEW_EXPANDED_BYTES_MAX)?, large))
            }
            usual => Ok((usual?, None)),
        }
    }
}

/// In format 0, Kafka computes the checksum of an LZ4 frame's header over the wrong bytes. The message's CRC covers that header.
fn correct_lz4_checksum(frame: &mut [u8]) {
    const FLAGS_AT: usize = 4;
    const HAS_CONTENT_SIZE: u8 = 1 << 3;
    let has_size = frame.get(FLAGS_AT).is_some_and(|flags| flags & HAS_CONTENT_SIZE != 0);
    let checksum_at = FLAGS_AT + 2 + if has_size { size_of::<u64>() } else { 0 };
    if let Some([descriptor @ .., checksum]) = frame.get_mut(FLAGS_AT..=checksum_at) {
        *checksum = XxHash32::oneshot(0, descriptor).to_le_bytes()[1];
    }
}

fn inner_messages(mut rest: &[u8]) -> impl Iterator<Item = Result<Message<'_>, LegacyError>> {
    std::iter::from_fn(move || {
        (!rest.is_empty()).then(|| {
            let frame = take_frame(&mut rest)?;
            let message =
                Message::read(frame.ok_or(LegacyError::Invalid("it wraps half a message"))?)?;
            match message.attributes.codec()? {
                Codec::None => Ok(message),
                _ => Err(LegacyError::Invalid("it is compressed twice")),
            }
        })
    })
}

/// The batch that is being filled.
struct OpenBatch {
    base_offset: i64,
    /// What its records have in common: the attributes, and the timestamp if that is the broker's or missing.
    shared: (Attributes, Option<i64>),
    builder: BatchBuilder,
}

#[derive(Default)]
struct Output {
    batches: Vec<Bytes>,
    open: Option<OpenBatch>,
    next_offset: i64,
    expanded_bytes: usize,
}

impl Output {
    fn add_all(&mut self, mut rest: &[u8]) -> Result<(), LegacyError> {
        while self.expanded_bytes < CONVERTED_BYTES_MAX
            && let Some(frame) = take_frame(&mut rest)?
        {
            self.expanded_bytes += frame.len();
            if !is_old(frame) {
                self.close()?;
                self.batches.push(Bytes::copy_from_slice(frame));
                continue;
            }
            let message = Message::read(frame)?;
            match message.attributes.codec()? {
                Codec::None => self.add(message)?,
                _ => self.add_wrapped(message)?,
            }
        }
        Ok(())
    }

    fn add_wrapped(&mut self, wrapper: Message<'_>) -> Result<(), LegacyError> {
        let (expanded, _large) = wrapper.expand()?;
        self.expanded_bytes += expanded.len();
        let last =
            inner_messages(&expanded).try_fold(None, |_, it| it.map(|it| Some(it.offset)))?;
        let last = last.ok_or(LegacyError::Invalid("it wraps no message"))?;
        // Format 1 has relative offsets, of which compaction may have removed any.
        let base = if wrapper.magic == 0 { 0 } else { wrapper.offset.saturating_sub(last) };
        let Message { attributes, .. } = wrapper;
        for inner in inner_messages(&expanded) {
            let inner = inner?;
            let timestamp =
                if attributes.is_log_append_time() { wrapper.timestamp } else { inner.timestamp };
            self.add(Message {
                offset: base.saturating_add(inner.offset),
                attributes,
                timestamp,
                ..inner
            })?;
        }
        Ok(())
    }

    fn add(&mut self, message: Message<'_>) -> Result<(), LegacyError> {
        let Message { offset, attributes, timestamp, key, value, .. } = message;
        if !(self.next_offset..i64::MAX).contains(&offset) {
            return Err(LegacyError::Invalid("its offset is out of order"));
        }
        self.next_offset = offset + 1;
        let is_time_shared = attributes.is_log_append_time() || timestamp == NO_TIMESTAMP;
        let shared = (attributes, is_time_shared.then_some(timestamp));
        let fitting = self
            .open
            .as_ref()
            .filter(|it| it.shared == shared && it.builder.len_bytes() < BATCH_BYTES_MAX);
        let delta = fitting
            .and_then(|it| i32::try_from(offset - it.base_offset).ok())
            .filter(|it| *it < i32::MAX);
        if delta.is_none() {
            self.close()?;
        }
        let new =
            || OpenBatch { base_offset: offset, shared, builder: BatchBuilder::new(attributes) };
        let builder = &mut self.open.get_or_insert_with(new).builder;
        Ok(builder.push_at(delta.unwrap_or(0), timestamp, key, value, &[])?)
    }

    fn close(&mut self) -> Result<(), LegacyError> {
        if let Some(OpenBatch { base_offset, builder, .. }) = self.open.take() {
            let mut batch = BytesMut::from(builder.build()?);
            batch[..LENGTH_AT].copy_from_slice(&base_offset.to_be_bytes());
            self.batches.push(batch.freeze());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
