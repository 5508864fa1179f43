//! The sparse index of a slice: the position and a summary of each block.

use std::ops::Range;

use bytes::{Buf, BufMut};
use thetis_types::{Epoch, HeadVersion, Offset};

use super::frame::{Frames, Place};
use super::{Flaw, corrupt};
use crate::LogId;
use crate::object::piece::{ObjectId, Piece};

const MAGIC: [u8; 4] = *b"ThIx";
const VERSION: u16 = 1;
pub(crate) const HEAD: usize = 8;
pub(crate) const ROW: usize = 40;

/// A block: frames that are fetched together and decoded from the first one on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    /// Offset and head version of its first entry.
    pub(crate) base: Offset,
    pub(crate) version: HeadVersion,
    /// Its first byte, from the beginning of the slice.
    pub(crate) at: u64,
    /// Payload bytes of the slice before this block.
    pub(crate) payload_before: u64,
    /// Largest timestamp of its entries.
    pub(crate) max_timestamp: i64,
}

/// The index of one slice, with what is needed to decode its frames.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    /// The log that owns the slice.
    pub(crate) log: LogId,
    object: ObjectId,
    /// First byte of the slice in the object.
    at: u64,
    epochs: Vec<(Epoch, Offset)>,
    /// One for each block, and one more that says where the last one ends.
    rows: Vec<Row>,
}

pub(crate) fn encode(rows: &[Row], out: &mut impl BufMut) {
    out.put_slice(&MAGIC);
    out.put_u16_le(VERSION);
    out.put_u16_le(0);
    for row in rows {
        out.put_u64_le(row.base.0);
        out.put_u64_le(row.version.0);
        out.put_u64_le(row.at);
        out.put_u64_le(row.payload_before);
        out.put_i64_le(row.max_timestamp);
    }
}

impl Index {
    /// Decodes the index of `piece`.
    ///
    /// # Errors
    /// `Incomplete` if the piece gives a larger size; `Corrupt` if the index does not match the
    /// piece.
    pub(crate) fn decode(mut bytes: &[u8], piece: &Piece) -> Result<Index, Flaw> {
        let place = piece.at + piece.frames_bytes;
        let missing = u64::from(piece.index_bytes).saturating_sub(bytes.len() as u64);
        if missing > 0 {
            return Err(Flaw::Incomplete { missing });
        }
        if crc32c::crc32c(bytes) != piece.index_crc {
            return corrupt(place, "checksum of an index differs");
        }
        if bytes.len() < HEAD || bytes[..4] != MAGIC {
            return corrupt(place, "no magic of an index");
        }
        bytes.advance(MAGIC.len());
        let version = bytes.get_u16_le();
        if version != VERSION {
            return Err(Flaw::Unsupported { found: version, max: VERSION });
        }
        if bytes.get_u16_le() != 0 || !bytes.len().is_multiple_of(ROW) {
            return corrupt(place, "an index has extra bytes");
        }
        let mut rows: Vec<Row> =
            bytes.as_chunks::<ROW>().0.iter().map(|row| decode_row(row)).collect();
        rows.push(Row {
            base: piece.range.end,
            version: HeadVersion(piece.head.version.0.saturating_add(1)),
            at: piece.frames_bytes,
            payload_before: piece.payload_bytes,
            max_timestamp: piece.max_time.0,
        });
        let first = &rows[0];
        let rises = |two: &[Row]| {
            let (one, next) = (&two[0], &two[1]);
            one.base < next.base
                && one.version < next.version
                && one.at < next.at
                && one.payload_before <= next.payload_before
        };
        if rows.len() < 2
            || (first.base, first.at, first.payload_before) != (piece.range.start, 0, 0)
            || !rows.windows(2).all(rises)
        {
            return corrupt(place, "the rows of an index do not fit its slice");
        }
        let Piece { log, object, at, .. } = *piece;
        Ok(Index { log, object, at, epochs: piece.epochs.clone(), rows })
    }

    /// How many blocks the slice has.
    pub(crate) fn blocks(&self) -> usize {
        self.rows.len() - 1
    }

    /// The row of a block. The row after the last block gives the end of the slice.
    pub(crate) fn row(&self, block: usize) -> &Row {
        &self.rows[block]
    }

    /// The object, and the block's first byte in it.
    pub(crate) fn place(&self, block: usize) -> (ObjectId, u64) {
        (self.object, self.at + self.rows[block].at)
    }

    /// The block whose entries contain `offset`. For the end offset, one past the last block.
    pub(crate) fn block_of(&self, offset: Offset) -> usize {
        self.rows.partition_point(|row| row.base <= offset).saturating_sub(1)
    }

    /// Bytes of the frames of `blocks`.
    pub(crate) fn bytes(&self, blocks: Range<usize>) -> u64 {
        self.rows[blocks.end].at - self.rows[blocks.start].at
    }

    /// The exclusive end of the longest run of blocks from `first` that fits in `bytes`.
    pub(crate) fn within(&self, first: usize, bytes: u64) -> usize {
        let end = self.rows[first].at.saturating_add(bytes);
        self.rows.partition_point(|row| row.at <= end) - 1
    }

    /// The estimated exclusive end of the blocks needed to read `bytes` of payload at `from`.
    pub(crate) fn block_after_payload(&self, from: Offset, bytes: u64) -> usize {
        let block = self.block_of(from);
        let (row, next) = (&self.rows[block], &self.rows[block + 1]);
        // Assume that all records in the block have the same size.
        let skipped = u128::from(next.payload_before - row.payload_before)
            * u128::from(from.since(row.base))
            / u128::from(next.base.since(row.base));
        let end = u128::from(row.payload_before) + skipped + u128::from(bytes);
        self.rows.partition_point(|row| u128::from(row.payload_before) < end)
    }

    /// The exclusive end of the blocks that hold `count` entries, counted from the start of the
    /// block of `from`.
    pub(crate) fn block_after_entries(&self, from: Offset, count: u64) -> usize {
        let end = self.rows[self.block_of(from)].version.0.saturating_add(count);
        self.rows.partition_point(|row| row.version.0 < end)
    }

    /// The frames of `block` that end after `from`. `bytes` is the content of the block.
    pub(crate) fn frames<'a>(&'a self, block: usize, bytes: &'a [u8], from: Offset) -> Frames<'a> {
        let row = &self.rows[block];
        let (object, at) = self.place(block);
        let (offset, version, epoch) = (row.base, row.version, Epoch::default());
        Frames {
            block: bytes,
            at: 0,
            place: Place { object, at, offset, version, epoch, time: 0 },
            from,
            end: self.rows[block + 1].base,
            epochs: &self.epochs,
        }
    }
}

fn decode_row(mut bytes: &[u8]) -> Row {
    Row {
        base: Offset(bytes.get_u64_le()),
        version: HeadVersion(bytes.get_u64_le()),
        at: bytes.get_u64_le(),
        payload_before: bytes.get_u64_le(),
        max_timestamp: bytes.get_i64_le(),
    }
}
