//! Lists of pieces and of shares in fields of a fixed size (docs/formats/object-index.md#layout).

use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use thetis_types::{Epoch, Offset, OffsetRange};

use super::{
    RecordError, Share, damaged, put_count, put_head, put_object, take_count, take_head,
    take_object,
};
use crate::LogId;
use crate::object::piece::Piece;

/// Bytes of a piece without its epochs.
pub(super) const PIECE_BYTES: usize = 104;

pub(crate) fn put_pieces(out: &mut BytesMut, pieces: &[Arc<Piece>]) {
    put_count(out, pieces.len());
    for piece in pieces {
        put_object(out, piece.object);
        out.put_u64_le(piece.range.start.0);
        out.put_u64_le(piece.at);
        out.put_u64_le(piece.frames_bytes);
        out.put_u32_le(piece.index_bytes);
        out.put_u32_le(piece.index_crc);
        out.put_u64_le(piece.payload_bytes);
        put_head(out, &piece.head);
        out.put_i64_le(piece.max_time.0);
        out.put_u64_le(piece.max_time.1.0);
        put_count(out, piece.epochs.len());
        for (epoch, first) in &piece.epochs {
            out.put_u32_le(epoch.0);
            out.put_u64_le(first.0);
        }
    }
}

pub(crate) fn take_pieces(bytes: &mut &[u8], log: LogId) -> Result<Vec<Arc<Piece>>, RecordError> {
    let mut pieces: Vec<Arc<Piece>> = Vec::new();
    for _ in 0..take_count(bytes, PIECE_BYTES)? {
        let piece = take_piece(bytes, log)?;
        if pieces.last().is_some_and(|last| last.range.end > piece.range.start) {
            return Err(damaged("has pieces out of order"));
        }
        pieces.push(Arc::new(piece));
    }
    Ok(pieces)
}

fn take_piece(bytes: &mut &[u8], log: LogId) -> Result<Piece, RecordError> {
    let object = take_object(bytes)?;
    let start = Offset(bytes.try_get_u64_le()?);
    let at = bytes.try_get_u64_le()?;
    let frames_bytes = bytes.try_get_u64_le()?;
    let index_bytes = bytes.try_get_u32_le()?;
    let index_crc = bytes.try_get_u32_le()?;
    let payload_bytes = bytes.try_get_u64_le()?;
    let head = take_head(bytes)?;
    let max_time = (bytes.try_get_i64_le()?, Offset(bytes.try_get_u64_le()?));
    let mut epochs = Vec::new();
    for _ in 0..take_count(bytes, 12)? {
        let epoch = Epoch(bytes.try_get_u32_le()?);
        epochs.push((epoch, Offset(bytes.try_get_u64_le()?)));
    }
    if start >= head.end || epochs.is_empty() {
        return Err(damaged("has an empty piece"));
    }
    Ok(Piece {
        log,
        object,
        range: OffsetRange::new(start, head.end),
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

pub(super) fn put_shares(out: &mut BytesMut, shares: &[Share]) {
    put_count(out, shares.len());
    for share in shares {
        out.put_u64_le(share.log.0);
        out.put_u64_le(share.from.0);
        out.put_u64_le(share.bytes);
    }
}

/// With `bytes_of_each`, the list has no sizes.
pub(super) fn take_shares(
    bytes: &mut &[u8],
    bytes_of_each: Option<u64>,
) -> Result<Vec<Share>, RecordError> {
    let mut shares = Vec::new();
    for _ in 0..take_count(bytes, if bytes_of_each.is_some() { 16 } else { 24 })? {
        let (log, from) = (LogId(bytes.try_get_u64_le()?), Offset(bytes.try_get_u64_le()?));
        let bytes = bytes_of_each.map_or_else(|| bytes.try_get_u64_le(), Ok)?;
        shares.push(Share { log, from, bytes });
    }
    Ok(shares)
}
