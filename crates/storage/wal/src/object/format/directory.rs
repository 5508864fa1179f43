//! The directory at the end of an object: its slices, their logs, and the object's own id.

use bytes::{Buf, BufMut};
use thetis_types::limits::OFFSET_MAX;
use thetis_types::{Epoch, Head, HeadVersion, Offset, OffsetRange, StreamId};

use super::{Flaw, MAGIC, corrupt, index};
use crate::LogId;
use crate::object::piece::{ObjectId, Piece};

const TRAILER_MAGIC: [u8; 8] = *b"ThObject";
/// The format version that this build writes, and the newest that it reads.
const VERSION: u16 = 1;
/// Bytes of the trailer, which ends the object.
pub(crate) const TRAILER: usize = 48;
/// Bytes of a slice in the directory, without its epochs.
pub(crate) const FIXED: usize = 100;
pub(crate) const EPOCH: usize = 12;

/// A slice as listed in the object's directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Listed {
    pub(crate) stream: StreamId,
    pub(crate) piece: Piece,
}

/// The decoded directory of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Directory {
    pub(crate) object: ObjectId,
    /// In the order of their byte positions.
    pub(crate) slices: Vec<Listed>,
}

/// Writes the directory and the trailer of an object. The directory begins at byte `at`.
pub(crate) fn encode(object: ObjectId, at: u64, slices: &[Listed], out: &mut Vec<u8>) {
    for slice in slices {
        encode_slice(slice, out);
    }
    let crc = crc32c::crc32c(out);
    let trailer = out.len();
    out.put_slice(&TRAILER_MAGIC);
    out.put_u16_le(VERSION);
    out.put_u16_le(0);
    out.put_u32_le(u32::try_from(slices.len()).expect("an object has under 2^32 slices"));
    out.put_u64_le(object.run);
    out.put_u64_le(object.sequence);
    out.put_u64_le(at);
    out.put_u32_le(crc);
    out.put_u32_le(crc32c::crc32c(&out[trailer..]));
}

fn encode_slice(Listed { stream, piece }: &Listed, out: &mut Vec<u8>) {
    out.put_u64_le(piece.log.0);
    out.put_u64_le(stream.0);
    out.put_u64_le(piece.at);
    out.put_u64_le(piece.frames_bytes);
    out.put_u32_le(piece.index_bytes);
    out.put_u32_le(piece.index_crc);
    out.put_u64_le(piece.payload_bytes);
    out.put_u64_le(piece.range.start.0);
    out.put_u64_le(piece.range.end.0);
    out.put_u64_le(piece.head.version.0);
    out.put_u64_le(piece.head.bytes);
    out.put_i64_le(piece.max_time.0);
    out.put_u64_le(piece.max_time.1.0);
    out.put_u32_le(u32::try_from(piece.epochs.len()).expect("epochs have 32 bits"));
    for (epoch, first) in &piece.epochs {
        out.put_u32_le(epoch.0);
        out.put_u64_le(first.0);
    }
}

impl Directory {
    /// Decodes the directory from `bytes`, the tail of an object that has `object_bytes` bytes in
    /// all.
    ///
    /// # Errors
    /// `Incomplete` if the directory begins before `bytes`.
    pub(crate) fn decode(bytes: &[u8], object_bytes: u64) -> Result<Directory, Flaw> {
        let Some((before, mut trailer)) =
            bytes.split_last_chunk::<TRAILER>().map(|(a, b)| (a, &b[..]))
        else {
            return Err(Flaw::Incomplete { missing: (TRAILER - bytes.len()) as u64 });
        };
        let trailer_at = object_bytes.saturating_sub(TRAILER as u64);
        let crc = crc32c::crc32c(&trailer[..TRAILER - 4]);
        if trailer[..8] != TRAILER_MAGIC {
            return corrupt(trailer_at, "no magic of a trailer");
        }
        trailer.advance(TRAILER_MAGIC.len());
        let (version, reserved) = (trailer.get_u16_le(), trailer.get_u16_le());
        let slices = trailer.get_u32_le();
        let object = ObjectId { run: trailer.get_u64_le(), sequence: trailer.get_u64_le() };
        let at = trailer.get_u64_le();
        let directory_crc = trailer.get_u32_le();
        if crc != trailer.get_u32_le() {
            return corrupt(trailer_at, "checksum of the trailer differs");
        }
        if version != VERSION {
            return Err(Flaw::Unsupported { found: version, max: VERSION });
        }
        if reserved != 0 || at < MAGIC.len() as u64 || at > trailer_at {
            return corrupt(trailer_at, "the trailer does not fit the object");
        }
        let missing = (trailer_at - at).saturating_sub(before.len() as u64);
        if missing > 0 {
            return Err(Flaw::Incomplete { missing });
        }
        let length = usize::try_from(trailer_at - at).expect("no longer than the bytes given");
        let mut directory = &before[before.len() - length..];
        if crc32c::crc32c(directory) != directory_crc {
            return corrupt(at, "checksum of the directory differs");
        }
        let mut found = Vec::new();
        let mut end = MAGIC.len() as u64;
        for _ in 0..slices {
            let Some(slice) = take_slice(&mut directory, object, end, at) else {
                return corrupt(at, "a slice in the directory does not fit the object");
            };
            end = end_of(&slice.piece).expect("checked");
            found.push(slice);
        }
        if !directory.is_empty() {
            return corrupt(at, "the directory has more than its slices");
        }
        Ok(Directory { object, slices: found })
    }
}

/// The first byte after a slice and its index.
fn end_of(piece: &Piece) -> Option<u64> {
    piece.at.checked_add(piece.frames_bytes)?.checked_add(piece.index_bytes.into())
}

/// Decodes the next slice of the directory, if it is valid and lies between the bytes `from` and
/// `until`.
fn take_slice(bytes: &mut &[u8], object: ObjectId, from: u64, until: u64) -> Option<Listed> {
    let mut fixed = bytes.split_off(..FIXED)?;
    let (log, stream) = (LogId(fixed.get_u64_le()), StreamId(fixed.get_u64_le()));
    let (at, frames_bytes) = (fixed.get_u64_le(), fixed.get_u64_le());
    let (index_bytes, index_crc) = (fixed.get_u32_le(), fixed.get_u32_le());
    let payload_bytes = fixed.get_u64_le();
    let (start, end) = (Offset(fixed.get_u64_le()), Offset(fixed.get_u64_le()));
    let (version, bytes_ever) = (HeadVersion(fixed.get_u64_le()), fixed.get_u64_le());
    let max_time = (fixed.get_i64_le(), Offset(fixed.get_u64_le()));
    let count = usize::try_from(fixed.get_u32_le()).ok()?;
    let mut epochs_bytes = bytes.split_off(..count.checked_mul(EPOCH)?)?;
    let mut epochs = Vec::with_capacity(count);
    for _ in 0..count {
        epochs.push((Epoch(epochs_bytes.get_u32_le()), Offset(epochs_bytes.get_u64_le())));
    }
    if start >= end || end.0 > OFFSET_MAX {
        return None;
    }
    let piece = Piece {
        log,
        object,
        range: OffsetRange { start, end },
        at,
        frames_bytes,
        index_bytes,
        index_crc,
        payload_bytes,
        head: Head { version, epoch: epochs.last()?.0, end, bytes: bytes_ever },
        max_time,
        epochs,
    };
    let epochs = &piece.epochs;
    let rises = epochs.windows(2).all(|two| two[0].0 < two[1].0 && two[0].1 < two[1].1);
    let fits = epochs.first()?.1 == start
        && epochs.last()?.1 < end
        && rises
        && piece.range.contains(max_time.1)
        && payload_bytes <= frames_bytes
        && payload_bytes <= bytes_ever
        && index_bytes as usize >= index::HEAD + index::ROW
        && from <= at
        && end_of(&piece)? <= until;
    fits.then_some(Listed { stream, piece })
}
