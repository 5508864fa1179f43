//! The bytes of an object: round trips, the golden object, and everything that can be wrong with one.

use bytes::Bytes;
use thetis_types::{AttemptId, EntryFormat, Epoch, HeadVersion, Offset, StoredEntry, StreamId};

use super::directory::{Directory, TRAILER};
use super::index::Index;
use super::{BLOCK_BYTES, Flaw, Slice, encode};
use crate::LogId;
use crate::object::inspect::describe;
use crate::object::piece::{ObjectId, Piece};

pub(crate) const OBJECT: ObjectId = ObjectId { run: 0xfeed, sequence: 7 };

/// Entry number `index` of a log that began at `start`: one record, a second after the one before.
pub(crate) fn record(start: u64, index: u64, payload: Vec<u8>) -> StoredEntry {
    StoredEntry {
        base_offset: Offset(start + index),
        record_count: 1,
        epoch: Epoch(3),
        version: HeadVersion(start + index + 1),
        max_timestamp: 1_700_000_000_000 + 1000 * i64::try_from(index).unwrap(),
        attempt: AttemptId::NONE,
        format: EntryFormat::Record,
        payload: payload.into(),
    }
}

pub(crate) fn slice(log: u64, entries: &[StoredEntry]) -> Slice<'_> {
    Slice { log: LogId(log), stream: StreamId(log), entries, bytes_before: 1000 }
}

/// Entries of every shape: three epochs, all formats, many records, no payload, no time, an attempt.
fn mixed() -> Vec<StoredEntry> {
    let mut entries: Vec<StoredEntry> =
        (0..9_u8).map(|index| record(40, index.into(), vec![index; usize::from(index)])).collect();
    entries[3].attempt = AttemptId { since: Offset(12), nonce: 0xfeed };
    entries[4].format = EntryFormat::KafkaBatch;
    entries[4].record_count = 1000;
    entries[5].max_timestamp = -1;
    entries[5].format = EntryFormat::Records;
    entries[7].max_timestamp = i64::MAX;
    entries[8].max_timestamp = i64::MIN;
    for entry in &mut entries[5..] {
        entry.base_offset = entry.base_offset.plus(999);
        entry.epoch = Epoch(4);
    }
    entries[8].epoch = Epoch(9);
    entries
}

fn golden() -> (Bytes, Vec<Piece>) {
    let (one, two) = (mixed(), [record(0, 0, b"first".to_vec()), record(0, 1, b"second".to_vec())]);
    let (parts, pieces) = encode(OBJECT, &[slice(1, &one), slice(2, &two)]);
    (parts.concat().into(), pieces)
}

#[test]
fn the_golden_object_is_read_and_written() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/object-v1.tho");
    let bytes = Bytes::from(std::fs::read(path).unwrap());
    assert_eq!(golden().0, bytes, "the format changed without a new version");
    let report = describe(&bytes).unwrap();
    assert_eq!((report.run, report.sequence), (0xfeed, 7));
    assert_eq!(report.slices.iter().map(|slice| slice.entries.len()).collect::<Vec<_>>(), [9, 2]);
    assert!(report.slices.iter().all(|slice| slice.flaws.is_empty()));
}

#[test]
fn an_object_tells_what_went_in() {
    let entries = mixed();
    let (bytes, pieces) = golden();
    let directory = Directory::decode(&bytes, bytes.len() as u64).unwrap();
    assert_eq!(directory.object, OBJECT);
    let listed: Vec<&Piece> = directory.slices.iter().map(|slice| &slice.piece).collect();
    assert_eq!(listed, pieces.iter().collect::<Vec<_>>());
    assert_eq!(directory.slices[1].piece.log, LogId(2));
    let piece = &pieces[0];
    assert_eq!((piece.range.start, piece.range.end), (Offset(40), Offset(1048)));
    assert_eq!((piece.head.version, piece.head.epoch), (HeadVersion(49), Epoch(9)));
    assert_eq!((piece.payload_bytes, piece.head.bytes), (36, 1036));
    assert_eq!(piece.max_time, (i64::MAX, Offset(1046)));
    let epochs = [(Epoch(3), Offset(40)), (Epoch(4), Offset(1044)), (Epoch(9), Offset(1047))];
    assert_eq!(piece.epochs, epochs);
    assert_eq!(read(&bytes, piece), Ok(entries));
}

/// All entries of a piece, straight from the object's bytes.
fn read(object: &Bytes, piece: &Piece) -> Result<Vec<StoredEntry>, Flaw> {
    let at = |at: u64| usize::try_from(at).unwrap();
    let frames = object.slice(at(piece.at)..at(piece.at + piece.frames_bytes));
    let behind = &object[at(piece.at + piece.frames_bytes)..];
    let index = Index::decode(&behind[..piece.index_bytes as usize], piece)?;
    let mut entries = Vec::new();
    for number in 0..index.blocks() {
        let block = frames.slice(at(index.row(number).at)..at(index.row(number + 1).at));
        for frame in index.frames(number, &block, Offset(0)) {
            entries.push(frame?.entry(&block)?);
        }
    }
    Ok(entries)
}

#[test]
fn every_length_but_the_whole_is_refused() {
    let (bytes, _) = golden();
    for length in 0..bytes.len() {
        assert!(describe(&bytes.slice(..length)).is_err(), "{length} bytes");
    }
    // Of the end alone it is known how much is missing before it.
    let total = bytes.len() as u64;
    let tail = bytes.slice(bytes.len() - TRAILER..);
    let Err(Flaw::Incomplete { missing }) = Directory::decode(&tail, total) else { panic!() };
    let tail = bytes.slice(bytes.len() - TRAILER - usize::try_from(missing).unwrap()..);
    assert_eq!(Directory::decode(&tail, total), Directory::decode(&bytes, total));
}

#[test]
fn every_flipped_bit_is_seen() {
    let (bytes, _) = golden();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let report = describe(&flipped.into());
        let is_seen = report.map_or(true, |r| r.slices.iter().any(|s| !s.flaws.is_empty()));
        assert!(is_seen, "bit {bit}");
    }
}

#[test]
fn frames_pass_only_as_what_they_are() {
    let entries = mixed();
    let (parts, pieces) = encode(OBJECT, &[slice(1, &entries), slice(1, &entries)]);
    let bytes = Bytes::from(parts.concat());
    let piece = &pieces[0];
    assert!(read(&bytes, piece).is_ok());
    let is_refused = |bytes: &Bytes, piece: &Piece| {
        let why = "header checksum of a frame differs";
        matches!(read(bytes, piece), Err(Flaw::Corrupt { why: found, .. }) if found == why)
    };
    // Another object.
    let other = ObjectId { sequence: 8, ..OBJECT };
    assert!(is_refused(&bytes, &Piece { object: other, ..piece.clone() }));
    // The same entries at another place of the same object.
    let mut moved = bytes.to_vec();
    let (from, length) = (pieces[1].at, usize::try_from(piece.frames_bytes).unwrap());
    let (from, to) = (usize::try_from(from).unwrap(), usize::try_from(piece.at).unwrap());
    moved.copy_within(from..from + length, to);
    assert!(is_refused(&moved.into(), piece));
    // Another epoch.
    let epochs = vec![(Epoch(5), piece.range.start)];
    assert!(is_refused(&bytes, &Piece { epochs, ..piece.clone() }));
}

/// Frames before the one that is wanted are not verified, and yet it is itself or an error.
#[test]
fn rot_before_an_entry_does_not_change_it() {
    let entries = mixed();
    let (bytes, pieces) = golden();
    let piece = &pieces[0];
    let at = |at: u64| usize::try_from(at).unwrap();
    let frames = at(piece.at)..at(piece.at + piece.frames_bytes);
    let index = &bytes[frames.end..frames.end + piece.index_bytes as usize];
    let index = Index::decode(index, piece).unwrap();
    let mut unharmed = 0;
    for bit in 0..frames.len() * 8 {
        let mut block = bytes[frames.clone()].to_vec();
        block[bit / 8] ^= 1 << (bit % 8);
        let block = Bytes::from(block);
        for wanted in &entries {
            let found = index.frames(0, &block, wanted.base_offset).next().unwrap();
            if let Ok(found) = found.and_then(|frame| frame.entry(&block)) {
                assert_eq!(found, *wanted, "bit {bit}");
                unharmed += 1;
            }
        }
    }
    assert!(unharmed > 0);
}

#[test]
fn a_newer_version_is_not_damage() {
    let (bytes, pieces) = golden();
    let newer = Err(Flaw::Unsupported { found: 2, max: 1 });
    let mut object = bytes.to_vec();
    let trailer = object.len() - TRAILER;
    object[trailer + 8] = 2;
    let crc = crc32c::crc32c(&object[trailer..trailer + TRAILER - 4]);
    object[trailer + TRAILER - 4..].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(Directory::decode(&object, object.len() as u64), newer);
    let mut piece = pieces[0].clone();
    let at = usize::try_from(piece.at + piece.frames_bytes).unwrap();
    let mut index = bytes[at..at + piece.index_bytes as usize].to_vec();
    index[4] = 2;
    piece.index_crc = crc32c::crc32c(&index);
    assert_eq!(Index::decode(&index, &piece).map(|_| ()), newer.map(|_: Directory| ()));
}

#[test]
fn a_record_costs_little_more_than_its_bytes() {
    let entries: Vec<StoredEntry> =
        (0..100_000).map(|index| record(0, index, vec![7; 100])).collect();
    let (parts, pieces) = encode(OBJECT, &[slice(1, &entries)]);
    let bytes: usize = parts.iter().map(Bytes::len).sum();
    let around = bytes - 100 * entries.len();
    assert!(around < 13 * entries.len(), "{around} bytes around {} records", entries.len());
    assert!(parts.len() < bytes / BLOCK_BYTES + 10, "{} parts", parts.len());
    assert_eq!(read(&parts.concat().into(), &pieces[0]), Ok(entries));
}

#[test]
fn blocks_are_small_unless_an_entry_is_not() {
    let sizes = [10, 65_000, 600, 200_000, 10, 10, BLOCK_BYTES, 1];
    let entries: Vec<StoredEntry> =
        (0..).zip(sizes).map(|(index, size)| record(0, index, vec![1; size])).collect();
    let (parts, pieces) = encode(OBJECT, &[slice(1, &entries)]);
    // What is large is not copied.
    let large = entries[3].payload.as_ptr();
    assert!(parts.iter().any(|part| part.as_ptr() == large));
    let bytes = Bytes::from(parts.concat());
    let at = usize::try_from(pieces[0].at + pieces[0].frames_bytes).unwrap();
    let index = &bytes[at..at + pieces[0].index_bytes as usize];
    let index = Index::decode(index, &pieces[0]).unwrap();
    let bases: Vec<u64> = (0..index.blocks()).map(|block| index.row(block).base.0).collect();
    assert_eq!(bases, [0, 2, 3, 4, 6, 7]);
    assert_eq!(read(&bytes, &pieces[0]), Ok(entries));
}

#[test]
fn a_jump_of_the_version_begins_a_block() {
    let mut entries: Vec<StoredEntry> = (0..4).map(|index| record(0, index, vec![1])).collect();
    entries[2].version = HeadVersion(50);
    entries[3].version = HeadVersion(51);
    let (parts, pieces) = encode(OBJECT, &[slice(1, &entries)]);
    assert_eq!(read(&parts.concat().into(), &pieces[0]), Ok(entries));
}
