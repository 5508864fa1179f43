//! The encoding of a commit record (docs/formats/object-index.md): the pieces of one object, one
//! for each log. A commit record is written for every object, so it uses varints to stay small.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thetis_meta::{VALUE_BYTES_MAX, keyspace};
use thetis_types::limits::OFFSET_MAX;
use thetis_types::{Epoch, Head, HeadVersion, Offset, OffsetRange};

use super::packed::{self, Packer};
use super::{
    Form, RecordError, check_end, damaged, put_count, put_object, take_count, take_object,
};
use crate::LogId;
use crate::object::format::varint;
use crate::object::piece::{ObjectId, Piece};

/// Bytes of pieces after which a record ends and another one begins: some 20 000 logs.
const PIECES_BYTES_MAX: usize = VALUE_BYTES_MAX / 4 * 3;

/// The schema of a record that is not packed.
pub(super) const PLAIN_SCHEMA: u16 = 2;

/// Bytes of the smallest piece.
const PIECE_BYTES_MIN: usize = 19;

/// The fields of the previous piece that are written as differences.
#[derive(Clone, Copy, Default)]
struct Previous {
    log: u64,
    time: i64,
}

/// The commit records for the pieces of one object; empty if there are no pieces.
pub(crate) fn encode<'a>(pieces: impl Iterator<Item = &'a Piece>, form: Form) -> Vec<Bytes> {
    let mut pieces = pieces.peekable();
    let mut records = Vec::new();
    while let Some(object) = pieces.peek().map(|piece| piece.object) {
        let mut list = BytesMut::new();
        let mut count = 0;
        let (mut previous, mut packer) = (Previous::default(), Packer::default());
        while list.len() < PIECES_BYTES_MAX
            && let Some(piece) = pieces.next()
        {
            assert_eq!(piece.object, object, "a commit record is about one object");
            match form {
                Form::Plain => put_piece(&mut list, piece, &mut previous),
                Form::Packed => packer.put(&mut list, piece),
            }
            count += 1;
        }
        let mut out = BytesMut::with_capacity(20 + list.len());
        if form == Form::Plain {
            put_object(&mut out, object);
        }
        put_count(&mut out, count);
        out.put_slice(&list);
        records.push(form.seal(&keyspace::OBJECT_COMMITS, PLAIN_SCHEMA, &out));
    }
    records
}

pub(crate) fn decode(value: &Bytes) -> Result<Vec<Piece>, RecordError> {
    let (schema, payload) = keyspace::OBJECT_COMMITS.envelope.open(value)?;
    let mut bytes = &payload[..];
    if Form::of(&keyspace::OBJECT_COMMITS, schema) == Form::Packed {
        let pieces = packed::take_pieces(&mut bytes)?;
        return check_end(bytes).map(|()| pieces);
    }
    if schema != PLAIN_SCHEMA {
        return Err(damaged("is an index head"));
    }
    let object = take_object(&mut bytes)?;
    let mut previous = Previous::default();
    let mut pieces = Vec::new();
    for _ in 0..take_count(&mut bytes, PIECE_BYTES_MIN)? {
        pieces.push(take_piece(&mut bytes, object, &mut previous)?);
    }
    check_end(bytes)?;
    Ok(pieces)
}

fn put_piece(out: &mut BytesMut, piece: &Piece, previous: &mut Previous) {
    let start = piece.range.start;
    let (time, time_offset) = piece.max_time;
    out.put_u32_le(piece.index_crc);
    for number in [
        piece.log.0.wrapping_sub(previous.log),
        start.0,
        piece.range.end.since(start),
        piece.at,
        piece.frames_bytes,
        u64::from(piece.index_bytes),
        piece.payload_bytes,
        piece.head.version.0,
        u64::from(piece.head.epoch.0),
        piece.head.bytes,
        varint::zigzag(time.wrapping_sub(previous.time)),
        time_offset.since(start),
        piece.epochs.len() as u64,
    ] {
        varint::put(out, number);
    }
    for (epoch, first) in &piece.epochs {
        varint::put(out, u64::from(epoch.0));
        varint::put(out, first.since(start));
    }
    *previous = Previous { log: piece.log.0, time };
}

fn take_piece(
    bytes: &mut &[u8],
    object: ObjectId,
    previous: &mut Previous,
) -> Result<Piece, RecordError> {
    let index_crc = bytes.try_get_u32_le()?;
    let log = previous.log.wrapping_add(take(bytes)?);
    let start = take_offset(bytes, Offset(0))?;
    let end = take_offset(bytes, start)?;
    let at = take(bytes)?;
    let frames_bytes = take(bytes)?;
    let index_bytes = take_u32(bytes)?;
    let payload_bytes = take(bytes)?;
    let head = Head {
        version: HeadVersion(take_bounded(bytes)?),
        epoch: Epoch(take_u32(bytes)?),
        end,
        bytes: take_bounded(bytes)?,
    };
    let time = previous.time.wrapping_add(varint::unzigzag(take(bytes)?));
    let max_time = (time, take_offset(bytes, start)?);
    let mut epochs = Vec::new();
    for _ in 0..take(bytes)? {
        epochs.push((Epoch(take_u32(bytes)?), take_offset(bytes, start)?));
    }
    if start == end || epochs.is_empty() {
        return Err(damaged("has an empty piece"));
    }
    *previous = Previous { log, time };
    Ok(Piece {
        log: LogId(log),
        object,
        range: OffsetRange::new(start, end),
        at,
        frames_bytes,
        index_bytes,
        index_crc,
        payload_bytes,
        head,
        max_time,
        epochs,
    })
}

fn take(bytes: &mut &[u8]) -> Result<u64, RecordError> {
    varint::take(bytes).map_err(|_| damaged("has a number that is cut off or malformed"))
}

fn take_u32(bytes: &mut &[u8]) -> Result<u32, RecordError> {
    u32::try_from(take(bytes)?).map_err(|_| damaged("has a number beyond its field"))
}

fn take_bounded(bytes: &mut &[u8]) -> Result<u64, RecordError> {
    take_offset(bytes, Offset(0)).map(|count| count.0)
}

/// An offset that is written as its distance from `base`.
fn take_offset(bytes: &mut &[u8], base: Offset) -> Result<Offset, RecordError> {
    let offset = base.0.checked_add(take(bytes)?).filter(|offset| *offset <= OFFSET_MAX);
    offset.map(Offset).ok_or(damaged("has a piece beyond what a stream reaches"))
}
