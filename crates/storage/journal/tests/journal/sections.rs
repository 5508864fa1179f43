//! Small entries of many streams, read as a consumer of all of them does: a part of each in turn.

use std::sync::Arc;

use bytes::Bytes;
use thetis_journal::sim::{Call, Fault, SimDisk, append_next};
use thetis_journal::{Journal, Options, ReadError};
use thetis_types::{Offset, StreamId};

use crate::payloads::counting;

const STREAMS: u64 = 100;
const ENTRIES: u64 = 120;

fn open(disk: &SimDisk) -> Journal {
    let file_bytes = 10 << 20;
    let options = Options {
        file_bytes,
        first_file_bytes: file_bytes,
        tail_cache_bytes: 0,
        ..Options::default()
    };
    Journal::open(Arc::new(disk.clone()), options).unwrap().0
}

/// A few are too large for a section.
fn payload(stream: u64, n: u64) -> Bytes {
    let bytes = if (stream + n).is_multiple_of(97) { 9_000 } else { 900 + (stream + n) % 200 };
    counting(0..=250, 7 * stream + n, bytes)
}

fn written() -> (SimDisk, Journal) {
    let disk = SimDisk::new(1);
    // Or the journal would leave its file whenever a mapped one is ready. Each file costs some reads for each stream.
    disk.set_may_map(false);
    let journal = open(&disk);
    for stream in (0..ENTRIES).flat_map(|_| 1..=STREAMS) {
        append_next(&journal.log(StreamId(stream)), |n| payload(stream, n)).unwrap();
    }
    journal.close().unwrap();
    let journal = open(&disk);
    (disk, journal)
}

/// Reads so many streams to their ends, or to the first error of each. Returns those errors.
fn read_in_turn(journal: &Journal, streams: u64) -> Vec<ReadError> {
    let mut errors = Vec::new();
    let mut places: Vec<_> = (1..=streams).map(|stream| (stream, 0)).collect();
    places.iter().for_each(|(stream, _)| journal.log(StreamId(*stream)).will_read(Offset(0)));
    while !places.is_empty() {
        places.retain_mut(|(stream, next)| {
            let read = journal.log(StreamId(*stream)).read(Offset(*next), Offset(ENTRIES), 1 << 20);
            let Ok(entries) = read.map_err(|error| errors.push(error)) else { return false };
            assert!(!entries.is_empty());
            for entry in entries {
                assert_eq!((entry.base_offset.0, entry.payload), (*next, payload(*stream, *next)));
                *next += 1;
            }
            *next < ENTRIES
        });
    }
    errors
}

#[test]
fn a_consumer_of_all_streams_needs_far_fewer_reads_than_there_are_entries() {
    let (disk, journal) = written();
    // It takes about an eighth: the first streams read alone, and all read their indexes and their large entries.
    disk.fail(Some(Fault { call: Call::Read, after: STREAMS * ENTRIES / 5, sticky: true }));
    let errors = read_in_turn(&journal, STREAMS);
    assert!(errors.is_empty(), "{:?}", errors[0]);
}

#[test]
fn a_consumer_of_any_share_reads_at_most_six_times_its_bytes() {
    let (disk, journal) = written();
    drop(journal);
    for streams in [1, 5, 10, 20, 50] {
        let journal = open(&disk);
        let _ = disk.take_reads();
        assert!(read_in_turn(&journal, streams).is_empty());
        let (read, needed) = (disk.take_reads(), streams * ENTRIES * 1_100);
        assert!(read.bytes <= 6 * needed, "{streams} streams: {read:?} for {needed} bytes");
    }
}

#[test]
fn a_consumer_of_one_stream_does_not_pay_for_one_of_all_before_it() {
    let (disk, journal) = written();
    assert!(read_in_turn(&journal, STREAMS).is_empty());
    journal.drop_caches();
    let _ = disk.take_reads();
    assert!(read_in_turn(&journal, 1).is_empty());
    let read = disk.take_reads();
    assert!(read.bytes <= 6 * ENTRIES * 1_100, "{read:?}");
}

#[test]
fn damage_in_a_section_meets_only_its_entry_and_is_not_remembered() {
    let (disk, journal) = written();
    let (stream, offset) = (StreamId(STREAMS), Offset(ENTRIES - 1));
    let place = journal.log(stream).place(offset).unwrap();
    let flip = || disk.flip(&place.file, place.bytes.end - 1, 0).unwrap();
    flip();
    let errors = read_in_turn(&journal, STREAMS);
    let [ReadError::Damaged { stream: damaged, offset: at, .. }] = errors[..] else {
        panic!("{errors:?}");
    };
    assert_eq!((damaged, at), (stream, offset));
    flip();
    assert!(read_in_turn(&journal, STREAMS).is_empty());
}
