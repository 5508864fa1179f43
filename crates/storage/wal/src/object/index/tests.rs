//! Which piece answers, what is merged, and how many records that leaves.

use thetis_types::{HeadVersion, OffsetRange};

use super::*;
use crate::LogId;

const MIB: u64 = 1 << 20;
const SIZE: Merged = Merged { bytes_min: MIB, bytes_max: 64 * MIB };

fn piece(sequence: u64, start: u64, end: u64, bytes: u64) -> Arc<Piece> {
    let head = Head { version: HeadVersion(end), epoch: Epoch(1), end: Offset(end), bytes: 0 };
    Arc::new(Piece {
        log: LogId(1),
        object: ObjectId { run: 1, sequence },
        range: OffsetRange::new(Offset(start), Offset(end)),
        at: 0,
        frames_bytes: bytes,
        index_bytes: 0,
        index_crc: 0,
        payload_bytes: bytes,
        head,
        max_time: (0, Offset(start)),
        epochs: vec![(Epoch(1), Offset(start))],
    })
}

fn filed(number: u64, generation: u32, pieces: Vec<Arc<Piece>>) -> Arc<Filed> {
    let since_ms = i64::from(generation) * 100;
    Arc::new(Filed { number, record: IndexRecord { generation, since_ms, pieces } })
}

fn object_at(index: &Index, offset: u64) -> Option<u64> {
    index.at(Offset(offset)).map(|piece| piece.object.sequence)
}

#[test]
fn the_newest_generation_answers_and_the_next_when_it_fails() {
    let parts = vec![piece(1, 0, 10, 1), piece(2, 10, 20, 1)];
    let index = Index::absent(StreamId(1))
        .filed(filed(1, 0, parts))
        .filed(filed(2, 1, vec![piece(3, 0, 20, 2)]))
        .filed(filed(3, 0, vec![piece(4, 20, 30, 1)]));
    assert_eq!([0, 15, 29, 30].map(|at| object_at(&index, at)), [Some(3), Some(3), Some(4), None]);
    let damaged = index.without(ObjectId { run: 1, sequence: 3 });
    assert_eq!([0, 15, 29].map(|at| object_at(&damaged, at)), [Some(1), Some(2), Some(4)]);
    let worse = damaged.without(ObjectId { run: 1, sequence: 1 });
    assert_eq!([0, 15].map(|at| object_at(&worse, at)), [None, Some(2)]);
}

#[test]
fn sources_go_when_what_took_their_place_is_old_enough_and_whole() {
    let sources = filed(1, 0, vec![piece(1, 0, 10, 1), piece(2, 10, 20, 1)]);
    let half = filed(2, 1, vec![piece(3, 0, 15, 2)]);
    let rest = filed(3, 1, vec![piece(4, 15, 20, 2)]);
    let index = Index::absent(StreamId(1)).filed(sources).filed(half);
    assert_eq!(index.superseded(1_000), []);
    let index = index.filed(rest);
    assert_eq!(index.superseded(99), []);
    let better = [3, 4].map(|sequence| ObjectId { run: 1, sequence }).to_vec();
    assert_eq!(index.superseded(100)[0].1, better);
    // Damaged, it is itself what goes, once its sources were found to be there.
    let gone = index.without(better[0]).superseded(100);
    assert_eq!(gone.iter().map(|(filed, _)| filed.number).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn what_is_large_is_not_copied_and_a_whole_object_does_not_wait_for_sixteen() {
    let with = |sizes: &[u64]| {
        let pieces = sizes.iter().zip(0..).map(|(size, at)| piece(at, at, at + 1, size * MIB));
        Index::absent(StreamId(1)).filed(filed(1, 0, pieces.collect()))
    };
    let merged = |sizes: &[u64]| {
        let found = with(sizes).to_merge(SIZE);
        found.map(|(_, pieces)| pieces.iter().map(|piece| piece.range.start.0).collect::<Vec<_>>())
    };
    assert_eq!(merged(&[1; 15]), None);
    assert_eq!(merged(&[1; 16]), Some((0..16).collect()));
    assert_eq!(merged(&[40, 1, 1, 60, 1]), None);
    assert_eq!(merged(&[40, 15, 15, 15, 15, 15]), Some((1..5).collect()));
}

/// Appends one record after the other, each a piece of its own, and merges as the engine does.
fn appended(count: u64, bytes: u64, pieces_max: usize) -> (Index, u64) {
    let mut index = Index::absent(StreamId(1));
    let mut copied = 0;
    let mut number = 0;
    for at in 0..count {
        number += 1;
        let (next, spilled) = index.appended(piece(at, at, at + 1, bytes), pieces_max, number, 0);
        index = next;
        while spilled.is_some()
            && let Some((generation, sources)) = index.to_merge(SIZE)
        {
            let size = sources.iter().map(|piece| piece.frames_bytes).sum::<u64>();
            let (first, last) =
                (&sources[0].range.start.0, &sources[sources.len() - 1].range.end.0);
            number += 1;
            copied += size;
            let merged = piece(count + number, *first, *last, size);
            index = index.filed(filed(number, generation + 1, vec![merged]));
            let gone: Vec<_> =
                index.superseded(i64::MAX).into_iter().map(|(filed, _)| filed).collect();
            index = index.unfiled(&gone);
        }
    }
    (index, copied / (bytes * count))
}

#[test]
#[ignore = "ci: slow"]
fn records_grow_with_bytes_and_not_with_appends() {
    let (index, copied) = appended(1_000_000, 100, 16);
    // 100 MB in the end; the newest records hold sixteen pieces each.
    println!("{} records, each byte copied {copied} times", index.records.len());
    assert!(index.records.len() <= 100, "{} records", index.records.len());
    assert!(copied <= 4, "each byte was copied {copied} times");
    assert_eq!(index.head.head.end, Offset(1_000_000));
    let mut at = Offset(0);
    while let Some(piece) = index.at(at) {
        at = piece.range.end;
    }
    assert_eq!(at, index.head.head.end);
}
