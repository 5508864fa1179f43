//! Frames of the Pulsar protocol: a command, and behind some commands a message. Owns how they are laid out; what they mean
//! is the session's business.
//!
//! ```text
//! u32 length of all that follows | u32 length | command | message
//!                                                         0x0e01 | u32 CRC-32C of what follows | u32 length | metadata | payload
//! ```

mod command;
mod fields;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

pub use command::*;

/// Bytes of a message, its metadata included. Clients are told, and cut larger ones into chunks.
pub const MESSAGE_BYTES_MAX: usize = 5 << 20;

/// Bytes of a frame: a message and its command.
pub const FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (10 << 10);

/// Ids, properties, ranges and names in one command.
const COMMAND_PARTS_MAX: usize = 100_000;

/// Bytes of memory for one of them while the command is done, and for a byte of a command, which may be a number in a list.
const PART_BYTES: usize = 320;
const BYTE_BYTES: usize = 16;

/// Bytes of a length.
const LENGTH_BYTES: usize = 4;

/// Why bytes are no frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// It is too large.
    #[error("a frame of {bytes} bytes; the limit is {bytes_max}")]
    TooLarge {
        /// What it says.
        bytes: usize,
        /// The limit, which is lower before the login.
        bytes_max: usize,
    },
    /// Its command would be too large in memory.
    #[error("a command exceeds the limit of {COMMAND_PARTS_MAX} ids, properties, ranges and names")]
    TooManyParts,
    /// Its lengths do not add up.
    #[error("the lengths of a frame do not add up")]
    Lengths,
    /// The command cannot be read.
    #[error("a command cannot be read: {0}")]
    Command(#[from] prost::DecodeError),
}

/// A frame.
#[derive(Debug)]
pub struct Frame {
    /// The number of the command's type.
    pub r#type: i32,
    /// The command; none of a type that is not known here.
    pub command: Option<Command>,
    /// The message behind it, or nothing.
    pub message: Bytes,
}

/// A frame whose command is not decoded yet.
pub(crate) struct RawFrame {
    /// The command, and the message behind it.
    body: Bytes,
    command_bytes: usize,
}

impl RawFrame {
    pub(crate) fn bytes(&self) -> usize {
        self.body.len()
    }

    pub(crate) fn command_bytes(&self) -> usize {
        self.command_bytes
    }

    fn command(&self) -> &[u8] {
        &self.body[..self.command_bytes]
    }

    /// Whether its command has at most so many texts and messages.
    pub(crate) fn has_parts_within(&self, max: usize) -> bool {
        fields::count_parts(self.command(), max) <= max
    }

    /// The most memory that its command may take.
    pub(crate) fn decoded_bytes(&self) -> Result<usize, FrameError> {
        match fields::count_parts(self.command(), COMMAND_PARTS_MAX) {
            parts @ ..=COMMAND_PARTS_MAX => {
                Ok(parts * PART_BYTES + self.command_bytes * BYTE_BYTES)
            }
            _ => Err(FrameError::TooManyParts),
        }
    }

    pub(crate) fn decode(mut self) -> Result<Frame, FrameError> {
        let BaseCommand { r#type, command } = BaseCommand::decode(self.command())?;
        self.body.advance(self.command_bytes);
        Ok(Frame { r#type, command, message: self.body })
    }
}

/// The properties, keys and names in the metadata of a message, without decoding it; it stops counting behind `max`.
pub(crate) fn count_metadata_parts(message: &[u8], max: usize) -> usize {
    /// What announces a checksum, which has as many bytes as a length.
    const MAGIC: &[u8] = &[0x0e, 0x01];
    let rest = message.strip_prefix(MAGIC).and_then(|it| it.get(LENGTH_BYTES..)).unwrap_or(message);
    let metadata = rest
        .split_first_chunk()
        .and_then(|(length, rest)| rest.get(..u32::from_be_bytes(*length) as usize));
    metadata.map_or(0, |metadata| fields::count_outer_parts(metadata, max))
}

/// Takes the first frame out of `buffer`, if it is there whole.
///
/// # Errors
/// The bytes are no frame.
pub fn split(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    cut(buffer, FRAME_BYTES_MAX)?.map(RawFrame::decode).transpose()
}

/// As [`split`], but decodes nothing, and refuses a frame of more than `bytes_max` by its length.
pub(crate) fn cut(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<RawFrame>, FrameError> {
    let Some(length) = length(buffer) else { return Ok(None) };
    if length > bytes_max {
        return Err(FrameError::TooLarge { bytes: length, bytes_max });
    }
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    let mut frame = buffer.split_to(length).freeze();
    if frame.len() < LENGTH_BYTES {
        return Err(FrameError::Lengths);
    }
    let command_bytes = frame.get_u32() as usize;
    if frame.len() < command_bytes {
        return Err(FrameError::Lengths);
    }
    Ok(Some(RawFrame { body: frame, command_bytes }))
}

/// How many bytes are missing of the frame that `buffer` begins with; 0 if that cannot be told.
#[must_use]
pub fn missing(buffer: &BytesMut) -> usize {
    length(buffer).map_or(0, |length| (LENGTH_BYTES + length).saturating_sub(buffer.len()))
}

fn length(buffer: &BytesMut) -> Option<usize> {
    buffer.first_chunk().map(|bytes| u32::from_be_bytes(*bytes) as usize)
}

impl Command {
    /// The frame of this command, up to where a message of `message_bytes` follows.
    #[must_use]
    pub fn frame(&self, message_bytes: usize) -> Bytes {
        let mut frame = Vec::new();
        self.put_frame(message_bytes, &mut frame);
        frame.into()
    }

    /// Appends [`Command::frame`] to `frame`.
    pub(crate) fn put_frame(&self, message_bytes: usize, frame: &mut Vec<u8>) {
        // PERF: the lengths are filled in last, since measuring a command takes about as long as encoding it.
        let lengths = frame.len()..frame.len() + 2 * LENGTH_BYTES;
        frame.put_slice(&[0; 2 * LENGTH_BYTES]);
        // The key of the field that holds the type, and the type.
        frame.put_slice(&[1 << 3, 0]);
        let start = frame.len();
        self.encode(frame);
        // The number of the command's field is that of its type.
        let key = prost::encoding::decode_varint(&mut &frame[start..]).expect("written just now");
        frame[start - 1] = i8::try_from(key >> 3).expect("types are below 128").cast_unsigned();
        let length = |bytes: usize| u32::try_from(bytes).expect("frames are far below 4 GiB");
        let command_bytes = frame.len() - lengths.end;
        let mut lengths = &mut frame[lengths];
        lengths.put_u32(length(LENGTH_BYTES + command_bytes + message_bytes));
        lengths.put_u32(length(command_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_as_they_were_written() {
        let command = Command::Flow(Flow { consumer_id: 3, permits: 1000 });
        let mut bytes = BytesMut::from(&command.frame(2)[..]);
        let written = [0, 0, 0, 15, 0, 0, 0, 9, 8, 11, 0x5a, 5, 8, 3, 16, 0xe8, 7];
        assert_eq!(bytes[..], written);
        bytes.put_slice(b"x");
        assert_eq!(missing(&bytes), 1);
        assert!(split(&mut bytes).unwrap().is_none());
        bytes.put_slice(b"yz");
        let frame = split(&mut bytes).unwrap().unwrap();
        assert_eq!(
            (frame.r#type, frame.command, &frame.message[..]),
            (11, Some(command), &b"xy"[..])
        );
        assert_eq!(&bytes[..], b"z");
    }

    #[test]
    fn what_is_no_frame_is_refused() {
        let split = |bytes: &[u8]| split(&mut BytesMut::from(bytes));
        assert!(matches!(split(b"GET / HTTP/1.1"), Err(FrameError::TooLarge { .. })));
        assert!(matches!(split(&[0, 0, 0, 5, 0, 0, 0, 9, 1]), Err(FrameError::Lengths)));
        assert!(matches!(split(&[0, 0, 0, 1, 1]), Err(FrameError::Lengths)));
        assert!(matches!(split(&[0, 0, 0, 5, 0, 0, 0, 1, 9]), Err(FrameError::Command(_))));
    }
}
