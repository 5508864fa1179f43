//! Merging: everything is there once more, whatever the store answers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use thetis_object::{Cause, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page};
use thetis_types::{Epoch, Offset, StoredEntry, StreamId};

use super::{CREATE_TRIES_MAX, Download, MergeError, Run, build};
use crate::object::fetch::tests::Counting;
use crate::object::fetch::{FetchError, Fetcher};
use crate::object::format::encode;
use crate::object::format::tests::{record, slice};
use crate::object::piece::{ObjectId, Piece};

const INTO: ObjectId = ObjectId { run: 2, sequence: 1 };

/// Slices of log 1, between those of its neighbours, in objects of their own.
fn sources(store: &dyn ObjectStore, objects: u64, records: u64) -> (Vec<Piece>, Vec<StoredEntry>) {
    let size = |index: u64| usize::try_from(index * 37 % 9000).unwrap();
    let all: Vec<StoredEntry> = (0..objects * records)
        .map(|index| StoredEntry {
            epoch: Epoch(u32::try_from(index / 100).unwrap()),
            ..record(0, index, vec![index.to_le_bytes()[0]; size(index)])
        })
        .collect();
    let mut bytes_before = 0;
    let pieces =
        (1..).zip(all.chunks(usize::try_from(records).unwrap())).map(|(sequence, entries)| {
            let object = ObjectId { run: 1, sequence };
            let other = [record(0, 0, b"a neighbour".to_vec())];
            let mine = super::super::format::Slice { bytes_before, ..slice(1, entries) };
            let (parts, mut pieces) = encode(object, &[slice(0, &other), mine, slice(2, &other)]);
            store.create(&object.key(), &parts).unwrap();
            bytes_before = pieces[1].head.bytes;
            pieces.remove(1)
        });
    (pieces.collect(), all)
}

fn built(
    store: &Counting,
    sources: &[Piece],
    from: u64,
) -> Result<(Vec<Bytes>, Vec<Piece>), FetchError> {
    let (from, end) = (Offset(from), sources.last().unwrap().range.end);
    let pieces = sources.iter().cloned().map(Arc::new).collect();
    let run = Run { from, end, pieces, bytes: 0, generation: 0, level: 0 };
    build(&Download::new(store, sources.iter())?, INTO, [(StreamId(1), &run)].into_iter())
}

fn merged(
    store: &Counting,
    objects: &dyn ObjectStore,
    sources: &[Piece],
) -> Result<Piece, MergeError> {
    let (parts, mut pieces) = built(store, sources, 0).unwrap();
    super::store(objects, &parts, &pieces).map(|()| pieces.remove(0))
}

#[test]
fn neighbours_become_one_slice() {
    let store = Counting::new();
    let (sources, entries) = sources(&store, 8, 250);
    let piece = merged(&store, &store, &sources).unwrap();
    // One request for each source, one to look at the result.
    assert_eq!(store.reads().len(), 9);
    assert_eq!(piece.range.count(), 2000);
    assert_eq!(piece.head, sources[7].head);
    assert_eq!(piece.epochs.len(), 20);
    assert_eq!(piece.max_time, sources[7].max_time);
    let fetcher = Fetcher::new(Arc::new(store), 1 << 20);
    let read = fetcher.entries(&piece, Offset(0), piece.range.end, usize::MAX).unwrap();
    assert!(read == entries);
}

#[test]
fn trimmed_entries_are_left_out_and_the_head_stays() {
    let store = Counting::new();
    let (sources, _) = sources(&store, 2, 10);
    let (_, pieces) = built(&store, &sources, 7).unwrap();
    assert_eq!((pieces[0].range.start, pieces[0].head), (Offset(7), sources[1].head));
}

#[test]
fn a_damaged_source_is_not_copied() {
    let store = Counting::new();
    let (sources, _) = sources(&store, 3, 10);
    let at = usize::try_from(sources[1].at + sources[1].frames_bytes - 1).unwrap();
    store.objects.damage(&sources[1].object.key(), |bytes| bytes[at] ^= 1);
    assert!(matches!(built(&store, &sources, 0), Err(FetchError::Damaged { .. })));
}

/// A store that loses the answers to the first few creations; some had an effect.
struct Lossy {
    store: Counting,
    created: Vec<bool>,
    tries: AtomicUsize,
}

impl ObjectStore for Lossy {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        match self.created.get(self.tries.fetch_add(1, Ordering::Relaxed)) {
            None => return self.store.create(key, parts),
            Some(true) => self.store.create(key, parts)?,
            Some(false) => {}
        }
        let (what, detail) = ("create", "made to be lost".to_owned());
        Err(ObjectError::Unknown { what, key: key.clone(), cause: Cause::Unreachable, detail })
    }
    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.store.read(key, range)
    }
    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.store.head(key)
    }
    fn list(&self, _: &ObjectKey, _: Option<&ObjectKey>, _: usize) -> Result<Page, ObjectError> {
        unreachable!("a merge lists nothing")
    }
    fn delete(&self, _: &ObjectKey) -> Result<(), ObjectError> {
        unreachable!("a merge deletes nothing")
    }
}

#[test]
fn a_lost_answer_is_resolved_by_looking() {
    for (created, tries) in [(vec![true], 1), (vec![false], 2), (vec![false, true], 2)] {
        let store = Counting::new();
        let (sources, _) = sources(&store, 2, 10);
        let lossy = Lossy { store: store.clone(), created, tries: AtomicUsize::new(0) };
        let piece = merged(&store, &lossy, &sources).unwrap();
        assert_eq!(piece.range.count(), 20);
        assert_eq!(lossy.tries.into_inner(), tries);
    }
    let store = Counting::new();
    let (sources, _) = sources(&store, 2, 10);
    let created = vec![false; CREATE_TRIES_MAX];
    let lossy = Lossy { store: store.clone(), created, tries: AtomicUsize::new(0) };
    assert!(matches!(merged(&store, &lossy, &sources), Err(MergeError::Store(_))));
}

#[test]
fn what_is_there_and_not_ours_is_not_adopted() {
    let store = Counting::new();
    let (sources, _) = sources(&store, 2, 10);
    let (parts, _) = encode(INTO, &[slice(1, &[record(0, 0, vec![0; 100_000])])]);
    store.create(&INTO.key(), &parts).unwrap();
    assert!(matches!(merged(&store, &store, &sources), Err(MergeError::Stored(_))));
}
