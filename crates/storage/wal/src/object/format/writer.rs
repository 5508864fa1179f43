//! Lays out entries as an object, and returns its bytes as a list of buffers, and a piece for each
//! slice.

use bytes::{BufMut, Bytes, BytesMut};
use thetis_types::{Head, Offset, OffsetRange, StoredEntry, StreamId};

use super::directory::{self, Listed};
use super::frame::{self, HEADER_MAX};
use super::index::{self, Row};
use super::{BLOCK_BYTES, MAGIC};
use crate::LogId;
use crate::object::piece::{ObjectId, Piece};

/// Payloads up to this size are copied after their headers, because sending a separate buffer costs
/// more than the copy.
const COPIED_MAX: usize = 4 << 10;
/// The allocation size of the buffer for headers and copied payloads.
const PART_BYTES: usize = 64 << 10;

/// An object being built. For each slice, call `begin`, `push` and `end`.
pub(crate) struct ObjectWriter {
    object: ObjectId,
    /// Finished parts and their bytes.
    parts: Vec<Bytes>,
    parts_bytes: u64,
    /// The part being written.
    open: BytesMut,
    slices: Vec<Listed>,
    /// The index rows of the current slice, and the last timestamp in its current block.
    rows: Vec<Row>,
    time: i64,
}

impl ObjectWriter {
    pub(crate) fn new(object: ObjectId) -> ObjectWriter {
        let mut open = BytesMut::with_capacity(PART_BYTES);
        open.put_slice(&MAGIC);
        ObjectWriter {
            object,
            parts: Vec::new(),
            parts_bytes: 0,
            open,
            slices: Vec::new(),
            rows: Vec::new(),
            time: 0,
        }
    }

    /// Bytes so far.
    fn at(&self) -> u64 {
        self.parts_bytes + self.open.len() as u64
    }

    /// Starts a slice of `log` at the offset `start`. `bytes_before` is the stream's byte count
    /// before it.
    pub(crate) fn begin(&mut self, log: LogId, stream: StreamId, start: Offset, bytes_before: u64) {
        let piece = Piece {
            log,
            object: self.object,
            range: OffsetRange { start, end: start },
            at: self.at(),
            frames_bytes: 0,
            index_bytes: 0,
            index_crc: 0,
            payload_bytes: 0,
            head: Head { end: start, bytes: bytes_before, ..Head::default() },
            max_time: (i64::MIN, start),
            epochs: Vec::new(),
        };
        self.slices.push(Listed { stream, piece });
    }

    /// Adds `entry`, which follows on the one before.
    pub(crate) fn push(&mut self, entry: &StoredEntry) {
        let at = self.at();
        let piece = &mut self.slices.last_mut().expect("a slice was begun").piece;
        assert_eq!(entry.base_offset, piece.range.end, "entries of a slice are dense");
        let payload_bytes = entry.payload.len() as u64;
        let in_slice = at - piece.at;
        let fits = self.rows.last().is_some_and(|row| {
            let bytes = in_slice - row.at + HEADER_MAX as u64 + payload_bytes;
            bytes <= BLOCK_BYTES as u64 && entry.version == piece.head.version.next()
        });
        if !fits {
            self.rows.push(Row {
                base: entry.base_offset,
                version: entry.version,
                at: in_slice,
                payload_before: piece.payload_bytes,
                max_timestamp: i64::MIN,
            });
            self.time = 0;
        }
        let row = self.rows.last_mut().expect("a block was begun");
        row.max_timestamp = row.max_timestamp.max(entry.max_timestamp);
        if piece.epochs.last().is_none_or(|(epoch, _)| *epoch != entry.epoch) {
            piece.epochs.push((entry.epoch, entry.base_offset));
        }
        if entry.max_timestamp > piece.max_time.0 {
            piece.max_time = (entry.max_timestamp, entry.base_offset);
        }
        piece.range.end = entry.range().end;
        piece.payload_bytes += payload_bytes;
        piece.head = Head {
            version: entry.version,
            epoch: entry.epoch,
            end: piece.range.end,
            bytes: piece.head.bytes + payload_bytes,
        };
        self.frame(entry, at);
    }

    fn frame(&mut self, entry: &StoredEntry, at: u64) {
        let is_copied = entry.payload.len() <= COPIED_MAX;
        let room = HEADER_MAX + if is_copied { entry.payload.len() } else { 0 };
        if self.open.capacity() - self.open.len() < room {
            self.close_part();
            self.open.reserve(PART_BYTES);
        }
        frame::encode(entry, self.object, at, self.time, &mut self.open);
        self.time = entry.max_timestamp;
        if is_copied {
            self.open.put_slice(&entry.payload);
        } else {
            self.close_part();
            self.part(entry.payload.clone());
        }
    }

    /// Ends the slice: its index follows.
    pub(crate) fn end(&mut self) {
        let at = self.at();
        let piece = &mut self.slices.last_mut().expect("a slice was begun").piece;
        assert!(!self.rows.is_empty(), "a slice has entries");
        let mut index = Vec::with_capacity(index::HEAD + index::ROW * self.rows.len());
        index::encode(&self.rows, &mut index);
        piece.frames_bytes = at - piece.at;
        piece.index_bytes = u32::try_from(index.len()).expect("an object has at most 1 GiB");
        piece.index_crc = crc32c::crc32c(&index);
        self.rows.clear();
        self.open.extend_from_slice(&index);
    }

    /// The object's parts, and a piece for each slice.
    pub(crate) fn finish(mut self) -> (Vec<Bytes>, Vec<Piece>) {
        let mut directory = Vec::new();
        directory::encode(self.object, self.at(), &self.slices, &mut directory);
        self.close_part();
        self.part(directory.into());
        (self.parts, self.slices.into_iter().map(|slice| slice.piece).collect())
    }

    fn close_part(&mut self) {
        if !self.open.is_empty() {
            let part = self.open.split().freeze();
            self.part(part);
        }
    }

    fn part(&mut self, part: Bytes) {
        self.parts_bytes += part.len() as u64;
        self.parts.push(part);
    }
}
