//! Packed lists of pieces and of shares (docs/formats/object-index.md#packed-records). Each number is written as its difference
//! from what the previous item predicts, and most of these are zero or small.

use bytes::{Buf, BufMut, BytesMut};
use thetis_types::limits::OFFSET_MAX;
use thetis_types::{Epoch, Head, HeadVersion, Offset, OffsetRange};

use super::{RecordError, Share, damaged, put_count, take_count};
use crate::LogId;
use crate::object::format::varint;
use crate::object::piece::{ObjectId, Piece};

/// The numbers of a piece, by the indexes below.
type Numbers = [u64; 15];

const LOG: usize = 0;
const RUN: usize = 1;
const SEQUENCE: usize = 2;
const START: usize = 3;
const RECORDS: usize = 4;
const AT: usize = 5;
const PAYLOAD_BYTES: usize = 6;
const FRAMES_BYTES: usize = 7;
const INDEX_BYTES: usize = 8;
const VERSION: usize = 9;
const EPOCH: usize = 10;
const HEAD_BYTES: usize = 11;
const TIME: usize = 12;
const TIME_OFFSET: usize = 13;
/// How many epochs are listed; 0 if the piece has only that of its head.
const EPOCHS: usize = 14;

/// The checksum and the mask.
const PIECE_BYTES_MIN: usize = 6;
const SHARE_BYTES_MIN: usize = 3;

fn numbers_of(piece: &Piece) -> Numbers {
    let is_one_epoch = piece.epochs == [(piece.head.epoch, piece.range.start)];
    [
        piece.log.0,
        piece.object.run,
        piece.object.sequence,
        piece.range.start.0,
        piece.range.count(),
        piece.at,
        piece.payload_bytes,
        piece.frames_bytes,
        piece.index_bytes.into(),
        piece.head.version.0,
        piece.head.epoch.0.into(),
        piece.head.bytes,
        piece.max_time.0.cast_unsigned(),
        piece.max_time.1.0,
        if is_one_epoch { 0 } else { piece.epochs.len() as u64 },
    ]
}

/// The number at `index`, as the piece `before` and the earlier numbers of `own` predict it.
fn predicted(index: usize, own: &Numbers, before: &Numbers) -> u64 {
    let is_same_log = own[LOG] == before[LOG];
    let is_same_object = own[RUN..=SEQUENCE] == before[RUN..=SEQUENCE];
    let step = match index {
        TIME_OFFSET => return own[START],
        EPOCHS => return 0,
        START if is_same_log => before[RECORDS],
        AT if is_same_object => before[FRAMES_BYTES].wrapping_add(before[INDEX_BYTES]),
        FRAMES_BYTES => own[PAYLOAD_BYTES].wrapping_sub(before[PAYLOAD_BYTES]),
        HEAD_BYTES if is_same_log => own[PAYLOAD_BYTES],
        _ => 0,
    };
    before[index].wrapping_add(step)
}

fn put_difference(out: &mut BytesMut, number: u64, predicted: u64) {
    varint::put(out, varint::zigzag(number.wrapping_sub(predicted).cast_signed()));
}

fn take_difference(bytes: &mut &[u8], predicted: u64) -> Result<u64, RecordError> {
    let number =
        varint::take(bytes).map_err(|_| damaged("has a number that is cut off or malformed"))?;
    Ok(predicted.wrapping_add_signed(varint::unzigzag(number)))
}

/// Writes the pieces of one list, without their count.
#[derive(Default)]
pub(super) struct Packer {
    before: Numbers,
}

impl Packer {
    pub(super) fn put(&mut self, out: &mut BytesMut, piece: &Piece) {
        let own = numbers_of(piece);
        let predictions: Numbers =
            std::array::from_fn(|index| predicted(index, &own, &self.before));
        let differing = (0..own.len()).filter(|index| own[*index] != predictions[*index]);
        out.put_u32_le(piece.index_crc);
        out.put_u16_le(differing.clone().fold(0, |mask, index| mask | 1 << index));
        differing.for_each(|index| put_difference(out, own[index], predictions[index]));
        for (epoch, first) in piece.epochs.iter().filter(|_| own[EPOCHS] > 0) {
            put_difference(out, epoch.0.into(), own[EPOCH]);
            put_difference(out, first.0, own[START]);
        }
        self.before = own;
    }
}

pub(super) fn put_pieces<'a>(out: &mut BytesMut, pieces: impl ExactSizeIterator<Item = &'a Piece>) {
    put_count(out, pieces.len());
    let mut packer = Packer::default();
    pieces.for_each(|piece| packer.put(out, piece));
}

pub(super) fn take_pieces(bytes: &mut &[u8]) -> Result<Vec<Piece>, RecordError> {
    let (mut before, mut pieces) = (Numbers::default(), Vec::new());
    for _ in 0..take_count(bytes, PIECE_BYTES_MIN)? {
        let (index_crc, mask) = (bytes.try_get_u32_le()?, bytes.try_get_u16_le()?);
        let mut own = Numbers::default();
        if mask >> own.len() != 0 {
            return Err(damaged("has a piece with an unknown field"));
        }
        for index in 0..own.len() {
            let predicted = predicted(index, &own, &before);
            let differs = mask & 1 << index != 0;
            own[index] = if differs { take_difference(bytes, predicted)? } else { predicted };
        }
        pieces.push(take_piece(bytes, &own, index_crc)?);
        before = own;
    }
    Ok(pieces)
}

/// Checks the numbers of a piece, and reads its epochs.
fn take_piece(bytes: &mut &[u8], own: &Numbers, index_crc: u32) -> Result<Piece, RecordError> {
    let narrow =
        |number| u32::try_from(number).map_err(|_| damaged("has a number beyond its field"));
    let (start, end) = (Offset(own[START]), Offset(own[START].saturating_add(own[RECORDS])));
    if [end.0, own[VERSION], own[HEAD_BYTES]].iter().any(|count| *count > OFFSET_MAX) {
        return Err(damaged("has a piece beyond what a stream reaches"));
    }
    if start == end {
        return Err(damaged("has an empty piece"));
    }
    let epoch = Epoch(narrow(own[EPOCH])?);
    let mut epochs = Vec::from_iter((own[EPOCHS] == 0).then_some((epoch, start)));
    for _ in 0..own[EPOCHS] {
        let epoch = Epoch(narrow(take_difference(bytes, own[EPOCH])?)?);
        epochs.push((epoch, Offset(take_difference(bytes, start.0)?)));
    }
    Ok(Piece {
        log: LogId(own[LOG]),
        object: ObjectId { run: own[RUN], sequence: own[SEQUENCE] },
        range: OffsetRange::new(start, end),
        at: own[AT],
        frames_bytes: own[FRAMES_BYTES],
        index_bytes: narrow(own[INDEX_BYTES])?,
        index_crc,
        payload_bytes: own[PAYLOAD_BYTES],
        head: Head { version: HeadVersion(own[VERSION]), epoch, end, bytes: own[HEAD_BYTES] },
        max_time: (own[TIME].cast_signed(), Offset(own[TIME_OFFSET])),
        epochs,
    })
}

pub(super) fn put_shares(out: &mut BytesMut, shares: &[Share]) {
    put_count(out, shares.len());
    let mut before = [0; 3];
    for share in shares {
        let own = [share.log.0, share.from.0, share.bytes];
        own.iter().zip(before).for_each(|(own, before)| put_difference(out, *own, before));
        before = own;
    }
}

pub(super) fn take_shares(bytes: &mut &[u8]) -> Result<Vec<Share>, RecordError> {
    let (mut numbers, mut shares) = ([0; 3], Vec::new());
    for _ in 0..take_count(bytes, SHARE_BYTES_MIN)? {
        for number in &mut numbers {
            *number = take_difference(bytes, *number)?;
        }
        let [log, from, bytes] = numbers;
        shares.push(Share { log: LogId(log), from: Offset(from), bytes });
    }
    Ok(shares)
}
