//! A frame is an entry in an object. Its header omits the fields that follow from its position.

use bytes::{BufMut, Bytes, BytesMut};
use thetis_types::limits::{ENTRY_BYTES_MAX, ENTRY_RECORDS_MAX};
use thetis_types::{AttemptId, EntryFormat, Epoch, HeadVersion, Offset, StoredEntry};

use super::varint::{self, VARINT_MAX, unzigzag, zigzag};
use super::{Flaw, corrupt};
use crate::EntryHeader;
use crate::object::piece::ObjectId;

/// Most bytes a frame has before its payload.
pub(crate) const HEADER_MAX: usize = FIXED + 4 * VARINT_MAX + 8;
/// Bytes of a header's checksums and of its byte of flags.
const FIXED: usize = 9;
/// Bytes of the implicit fields that the checksum covers in addition to the header.
const PLACE: usize = 52;

const FORMAT_BITS: u8 = 0x0f;
const HAS_RECORD_COUNT: u8 = 0x10;
const HAS_ATTEMPT: u8 = 0x20;

/// The fields that a frame does not store, but that its checksum covers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) object: ObjectId,
    /// First byte of the frame in the object.
    pub(crate) at: u64,
    pub(crate) offset: Offset,
    pub(crate) version: HeadVersion,
    pub(crate) epoch: Epoch,
    /// Timestamp of the frame before it in the block; zero before the first.
    pub(crate) time: i64,
}

/// Aligned, because checksums are computed by words.
#[repr(align(8))]
struct Covered([u8; PLACE + HEADER_MAX]);

impl Place {
    fn crc(&self, header: &[u8]) -> u32 {
        let mut covered = Covered([0; PLACE + HEADER_MAX]);
        let mut out = &mut covered.0[..];
        out.put_u64_le(self.object.run);
        out.put_u64_le(self.object.sequence);
        out.put_u64_le(self.at);
        out.put_u64_le(self.offset.0);
        out.put_u64_le(self.version.0);
        out.put_i64_le(self.time);
        out.put_u32_le(self.epoch.0);
        out.put_slice(header);
        thetis_types::crc::crc32c(&covered.0[..PLACE + header.len()])
    }
}

/// Writes the frame header of `entry`, which will start at byte `at` of the object. `time` is the
/// timestamp of the previous frame in the block.
pub(crate) fn encode(
    entry: &StoredEntry,
    object: ObjectId,
    at: u64,
    time: i64,
    out: &mut BytesMut,
) {
    let StoredEntry { base_offset: offset, version, epoch, .. } = *entry;
    let start = out.len();
    out.put_u32_le(0);
    out.put_u32_le(thetis_types::crc::crc32c(&entry.payload));
    let has_count = entry.record_count != 1;
    let has_attempt = entry.attempt != AttemptId::NONE;
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    out.put_u8(
        entry.format as u8 | flag(has_count, HAS_RECORD_COUNT) | flag(has_attempt, HAS_ATTEMPT),
    );
    varint::put(out, entry.payload.len() as u64);
    varint::put(out, zigzag(entry.max_timestamp.wrapping_sub(time)));
    if has_count {
        varint::put(out, entry.record_count.into());
    }
    if has_attempt {
        varint::put(out, offset.0.wrapping_sub(entry.attempt.since.0));
        out.put_u64_le(entry.attempt.nonce);
    }
    let crc = Place { object, at, offset, version, epoch, time }.crc(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// A frame, decoded and checked; its payload lies in the block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Frame {
    pub(crate) header: EntryHeader,
    pub(crate) format: EntryFormat,
    payload_crc: u32,
    /// First byte of the payload in the object.
    payload_at: u64,
    /// First byte of the payload in the block.
    payload_in_block: usize,
}

impl Frame {
    /// First offset after the entry.
    pub(crate) fn end(&self) -> Offset {
        self.header.base_offset.plus(self.header.record_count.into())
    }

    /// The whole entry: its payload is a slice of `block`, in which the frame was found.
    ///
    /// # Errors
    /// `Corrupt` when the payload's checksum differs.
    pub(crate) fn entry(&self, block: &Bytes) -> Result<StoredEntry, Flaw> {
        let header = &self.header;
        let end = self.payload_in_block + header.payload_bytes as usize;
        let payload = block.slice(self.payload_in_block..end);
        if thetis_types::crc::crc32c(&payload) != self.payload_crc {
            return corrupt(self.payload_at, "payload checksum of an entry differs");
        }
        Ok(StoredEntry {
            base_offset: header.base_offset,
            record_count: header.record_count,
            epoch: header.epoch,
            version: header.version,
            max_timestamp: header.max_timestamp,
            attempt: header.attempt,
            format: self.format,
            payload,
        })
    }
}

/// A parsed header that is not verified yet.
struct Header {
    shape: u8,
    payload_bytes: u32,
    payload_crc: u32,
    record_count: u32,
    /// The timestamp, as a difference from the previous frame's.
    time: i64,
    /// The attempt id: the base offset minus the id's `since`, and the id's nonce.
    attempt: Option<(u64, u64)>,
    length: usize,
}

impl Header {
    /// Takes a header off the start of `bytes`, which may be longer.
    fn parse(bytes: &[u8]) -> Result<Header, Flaw> {
        let Some((fixed, mut rest)) = bytes.split_first_chunk::<FIXED>() else {
            return Err(Flaw::Incomplete { missing: (FIXED - bytes.len()) as u64 });
        };
        let shape = fixed[8];
        let has = |flag| shape & flag != 0;
        let payload_bytes = varint::take(&mut rest)?;
        let time = unzigzag(varint::take(&mut rest)?);
        let record_count = if has(HAS_RECORD_COUNT) { varint::take(&mut rest)? } else { 1 };
        let mut attempt = None;
        if has(HAS_ATTEMPT) {
            let since = varint::take(&mut rest)?;
            let Some((nonce, behind)) = rest.split_first_chunk() else {
                return Err(Flaw::Incomplete { missing: (8 - rest.len()) as u64 });
            };
            attempt = Some((since, u64::from_le_bytes(*nonce)));
            rest = behind;
        }
        let limited = |value: u64, max: u64| u32::try_from(value).ok().filter(|_| value <= max);
        let (Some(payload_bytes), Some(record_count @ 1..)) = (
            limited(payload_bytes, ENTRY_BYTES_MAX as u64),
            limited(record_count, ENTRY_RECORDS_MAX.into()),
        ) else {
            return corrupt(0, "an entry larger than one may be");
        };
        let payload_crc = u32::from_le_bytes([fixed[4], fixed[5], fixed[6], fixed[7]]);
        let length = bytes.len() - rest.len();
        Ok(Header { shape, payload_bytes, payload_crc, record_count, time, attempt, length })
    }
}

/// Iterates over the frames of a block that end after `from`. Stops after the first error.
///
/// Earlier frames are skipped without verifying their checksums. If a skipped header is corrupt,
/// the next verified checksum fails, because that checksum covers the position that was computed
/// from the skipped headers.
pub(crate) struct Frames<'a> {
    pub(crate) block: &'a [u8],
    /// First byte not walked over, in the block.
    pub(crate) at: usize,
    /// The position of the next frame. Its epoch is looked up when the frame is verified.
    pub(crate) place: Place,
    pub(crate) from: Offset,
    /// The offset at which the block ends.
    pub(crate) end: Offset,
    /// Epochs with the offsets they begin at.
    pub(crate) epochs: &'a [(Epoch, Offset)],
}

impl Frames<'_> {
    /// Advances by one frame, and returns it if it ends after `from`.
    fn step(&mut self) -> Result<Option<Frame>, Flaw> {
        let at = self.place.at;
        let bytes = &self.block[self.at..];
        let header = match Header::parse(bytes) {
            // We have the whole block, so a header that extends past it is corrupt.
            Err(Flaw::Incomplete { .. }) => return corrupt(at, "a frame outgrows its block"),
            Err(Flaw::Corrupt { why, .. }) => return corrupt(at, why),
            parsed => parsed?,
        };
        let total = header.length + header.payload_bytes as usize;
        let end = Offset(self.place.offset.0.saturating_add(header.record_count.into()));
        if total > bytes.len() || end > self.end {
            return corrupt(at, "a frame outgrows its block");
        }
        let frame = if end > self.from { Some(self.check(&header)?) } else { None };
        self.at += total;
        let place = &mut self.place;
        place.at += total as u64;
        place.offset = end;
        place.version = HeadVersion(place.version.0.saturating_add(1));
        place.time = place.time.wrapping_add(header.time);
        if self.at == self.block.len() && end != self.end {
            return corrupt(place.at, "a block ends before its last offset");
        }
        Ok(frame)
    }

    /// Verifies `header` against the current position, and returns the frame.
    fn check(&mut self, header: &Header) -> Result<Frame, Flaw> {
        let place = &mut self.place;
        let begun = self.epochs.partition_point(|(_, first)| *first <= place.offset);
        place.epoch = self.epochs[..begun].last().map_or(Epoch(0), |(epoch, _)| *epoch);
        let bytes = &self.block[self.at..self.at + header.length];
        let (crc, covered) = bytes.split_first_chunk().expect("longer than a checksum");
        if place.crc(covered) != u32::from_le_bytes(*crc) {
            return corrupt(place.at, "header checksum of a frame differs");
        }
        if header.shape & !(FORMAT_BITS | HAS_RECORD_COUNT | HAS_ATTEMPT) != 0 {
            return corrupt(place.at, "reserved bits of a frame are not zero");
        }
        let ordinal = header.shape & FORMAT_BITS;
        let Some(format) = EntryFormat::from_ordinal(ordinal) else {
            return Err(Flaw::Unsupported { found: ordinal.into(), max: 3 });
        };
        let attempt = header.attempt.map_or(AttemptId::NONE, |(since, nonce)| AttemptId {
            since: Offset(place.offset.0.wrapping_sub(since)),
            nonce,
        });
        Ok(Frame {
            header: EntryHeader {
                base_offset: place.offset,
                record_count: header.record_count,
                epoch: place.epoch,
                version: place.version,
                attempt,
                max_timestamp: place.time.wrapping_add(header.time),
                payload_bytes: header.payload_bytes,
            },
            format,
            payload_crc: header.payload_crc,
            payload_at: place.at + header.length as u64,
            payload_in_block: self.at + header.length,
        })
    }
}

impl Iterator for Frames<'_> {
    type Item = Result<Frame, Flaw>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.at < self.block.len() {
            match self.step() {
                Ok(None) => {}
                Ok(Some(frame)) => return Some(Ok(frame)),
                Err(flaw) => {
                    self.at = self.block.len();
                    return Some(Err(flaw));
                }
            }
        }
        None
    }
}
