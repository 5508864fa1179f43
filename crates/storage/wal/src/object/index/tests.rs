//! Which piece serves an offset, and which pieces are merged.

use thetis_types::{Head, HeadVersion, OffsetRange, StreamId};

use super::*;
use crate::LogId;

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

fn empty_index() -> Index {
    Index::new(None, IndexHead::empty(StreamId(1)), Vec::new())
}

fn object_at(index: &Index, offset: u64) -> Option<u64> {
    index.at(Offset(offset)).map(|piece| piece.object.sequence)
}

#[test]
fn the_newest_generation_answers_and_the_next_when_it_fails() {
    let parts = vec![piece(1, 0, 10, 1), piece(2, 10, 20, 1)];
    let index = empty_index()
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
    let index = empty_index().filed(sources).filed(half);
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
fn runs_begin_at_the_trim_offset_and_end_at_gaps_and_at_the_limit() {
    let pieces = (0..7).map(|at| piece(at, at * 10, at * 10 + 10, 1)).collect();
    let mut index = empty_index().filed(filed(1, 0, pieces));
    index.head.start = Offset(15);
    let objects = [0, 1, 2, 3, 5].map(|sequence| ObjectId { run: 1, sequence }).into();
    let runs = index.runs(&objects, Offset(0), 2).into_iter().map(|run| (run.from.0, run.end.0));
    assert_eq!(Vec::from_iter(runs), [(15, 30), (30, 40), (50, 60)]);
    let neighbours =
        index.neighbours(&objects, 0).into_iter().map(|it| (it.generation, it.range().start.0));
    assert_eq!(Vec::from_iter(neighbours), [(4, 40), (4, 60)]);
}
