//! Reading objects: the same answers as the model, in few requests.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier};

use bytes::Bytes;
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page};
use thetis_types::clock::ManualClock;
use thetis_types::measure::{Figure, Samples};
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::{Offset, StoredEntry};

use super::store::mem;
use super::{DiskCache, FetchError, Fetcher};
use crate::EntryHeader;
use crate::object::format::encode;
use crate::object::format::tests::{OBJECT, record, slice};
use crate::object::piece::{ObjectId, Piece};

const MIB: u64 = 1 << 20;
const CACHE_BYTES: u64 = 64 * MIB;

/// A store that remembers what was asked of it.
#[derive(Clone)]
pub(crate) struct Counting {
    pub(crate) objects: MemoryObjects,
    reads: Arc<(Mutex<Vec<Range<u64>>>, Condvar)>,
}

impl Counting {
    pub(crate) fn new() -> Counting {
        let objects = MemoryObjects::new(Arc::new(ManualClock::default()));
        Counting { objects, reads: Arc::default() }
    }

    /// What was read since the last time.
    pub(crate) fn reads(&self) -> Vec<Range<u64>> {
        std::mem::take(&mut *self.reads.0.lock())
    }

    /// Returns once so many bytes were read since the last time.
    fn await_bytes(&self, bytes: u64) {
        let lacks = |reads: &mut Vec<Range<u64>>| {
            reads.iter().map(|range| range.end - range.start).sum::<u64>() < bytes
        };
        self.reads.1.wait_while(&mut self.reads.0.lock(), lacks);
    }
}

impl ObjectStore for Counting {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.objects.create(key, parts)
    }
    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let bytes = self.objects.read(key, range.clone());
        self.reads.0.lock().push(range);
        self.reads.1.notify_all();
        bytes
    }
    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.objects.head(key)
    }
    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.objects.list(prefix, after, keys_max)
    }
    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.objects.delete(key)
    }
}

fn counted(fetcher: &Fetcher, family: &str) -> u64 {
    let mut samples = Samples::default();
    fetcher.measure(&mut samples);
    let sample = samples.0.into_iter().find(|sample| sample.family == family).unwrap();
    let Figure::Counter(count) = sample.figure else { panic!("{family} is no counter") };
    count
}

fn stored(store: &Counting, entries: &[StoredEntry]) -> Piece {
    let (parts, mut pieces) = encode(OBJECT, &[slice(1, entries)]);
    store.create(&OBJECT.key(), &parts).unwrap();
    pieces.remove(0)
}

fn records(count: u64, bytes: usize) -> Vec<StoredEntry> {
    (0..count).map(|index| record(0, index, vec![index.to_le_bytes()[0]; bytes])).collect()
}

#[test]
fn one_record_of_a_large_slice_takes_two_small_requests_and_then_none() {
    let store = Counting::new();
    let entries = records(65_536, 1024);
    let piece = stored(&store, &entries);
    let fetcher = Fetcher::new(Arc::new(store.clone()), CACHE_BYTES);
    let middle = Offset(40_000);
    let read = || fetcher.entries(&piece, middle, piece.range.end, 1).unwrap();
    assert_eq!(read(), entries[40_000..40_001]);
    let reads = store.reads();
    assert_eq!(reads.len(), 2, "{reads:?}");
    assert!(reads.iter().all(|range| range.end - range.start <= 64 << 10), "{reads:?}");
    assert_eq!(read(), entries[40_000..40_001]);
    assert_eq!(fetcher.headers(&piece, middle, piece.range.end, 1).unwrap().len(), 1);
    assert_eq!(store.reads(), []);
    // More of it comes in one piece.
    let next = fetcher.entries(&piece, Offset(20_000), piece.range.end, 1 << 20).unwrap();
    assert_eq!(next, entries[20_000..21_024]);
    let reads = store.reads();
    assert_eq!(reads.len(), 1, "{reads:?}");
}

#[test]
fn a_small_slice_comes_with_its_index() {
    let store = Counting::new();
    let entries = records(100, 1000);
    let piece = stored(&store, &entries);
    let fetcher = Fetcher::new(Arc::new(store.clone()), CACHE_BYTES);
    let all = fetcher.entries(&piece, Offset(0), Offset(u64::MAX), usize::MAX).unwrap();
    assert_eq!(all, entries);
    assert_eq!(store.reads().len(), 1);
}

/// Every question about every range, against the entries themselves.
#[test]
fn answers_are_those_of_the_entries() {
    let store = Counting::new();
    // About three blocks, with times that go back and forth, and entries of several records.
    let mut entries = records(24, 7000);
    let mut next = Offset(100);
    for (index, entry) in (0..).zip(&mut entries) {
        entry.base_offset = next;
        entry.record_count = 1 + index % 3;
        entry.max_timestamp = i64::from((index * 7) % 11);
        next = entry.range().end;
    }
    let piece = stored(&store, &entries);
    let fetcher = Fetcher::new(Arc::new(store), CACHE_BYTES);
    for from in 99..=next.0 {
        for until in from..=next.0 + 1 {
            let (from, until) = (Offset(from), Offset(until));
            let inside =
                |entry: &&StoredEntry| entry.range().end > from && entry.base_offset < until;
            let inside: Vec<&StoredEntry> =
                entries.iter().filter(inside).filter(|_| from < until).collect();
            let read = fetcher.entries(&piece, from, until, 15_000).unwrap();
            assert!(read.iter().eq(inside.iter().take(2).copied()), "{from} {until}");
            let headers = fetcher.headers(&piece, from, until, 5).unwrap();
            let expected = inside.iter().take(5).map(|entry| header(entry));
            assert!(headers.into_iter().eq(expected), "{from} {until}");
            let bytes = inside.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
            assert_eq!(fetcher.bytes_between(&piece, from, until), Ok(bytes), "{from} {until}");
            let mut latest: Option<(Offset, i64)> = None;
            for entry in &inside {
                if latest.is_none_or(|(_, time)| entry.max_timestamp > time) {
                    latest = Some((entry.base_offset, entry.max_timestamp));
                }
            }
            assert_eq!(fetcher.max_time(&piece, from, until), Ok(latest), "{from} {until}");
            for time in [0, 5, 10, 11] {
                let first = inside.iter().find(|entry| entry.max_timestamp >= time);
                let found = fetcher.first_at_time(&piece, from, until, time);
                assert_eq!(
                    found,
                    Ok(first.map(|entry| entry.base_offset)),
                    "{from} {until} {time}"
                );
            }
        }
    }
}

fn header(entry: &StoredEntry) -> EntryHeader {
    EntryHeader {
        base_offset: entry.base_offset,
        record_count: entry.record_count,
        epoch: entry.epoch,
        version: entry.version,
        attempt: entry.attempt,
        max_timestamp: entry.max_timestamp,
        payload_bytes: u32::try_from(entry.payload.len()).unwrap(),
    }
}

#[test]
fn equal_times_are_not_all_looked_at() {
    let store = Counting::new();
    let mut entries = records(1000, 4000);
    entries.iter_mut().for_each(|entry| entry.max_timestamp = -1);
    let piece = stored(&store, &entries);
    let fetcher = Fetcher::new(Arc::new(store.clone()), CACHE_BYTES);
    let found = fetcher.max_time(&piece, Offset(500), piece.range.end);
    assert_eq!(found, Ok(Some((Offset(500), -1))));
    assert_eq!(store.reads().len(), 2);
}

#[test]
fn many_readers_of_one_block_make_one_request() {
    let store = Counting::new();
    let piece = stored(&store, &records(10_000, 1000));
    let fetcher = Fetcher::new(Arc::new(store.clone()), CACHE_BYTES);
    let together = Barrier::new(8);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                together.wait();
                fetcher.entries(&piece, Offset(5000), Offset(5001), 1).unwrap()
            });
        }
    });
    assert_eq!(store.reads().len(), 2);
}

#[test]
fn who_goes_on_finds_the_next_blocks_in_memory() {
    let store = Counting::new();
    let entries = records(8192, 1024);
    let piece = stored(&store, &entries);
    let fetcher = Fetcher::new(Arc::new(store.clone()), CACHE_BYTES);
    let read = |at: Offset| fetcher.entries(&piece, at, piece.range.end, 64 << 10).unwrap();
    let goes_on = |read: Vec<StoredEntry>| read.last().unwrap().range().end;
    // Somebody who reads here and there gets what was asked for, also when looking for more.
    let first = goes_on(read(Offset(4000)));
    let mut next = goes_on(read(first));
    let asked: u64 = store.reads().iter().map(|range| range.end - range.start).sum();
    assert!(asked < 300 << 10, "{asked}");
    assert_eq!(store.reads(), []);
    // Now it is seen that somebody goes on, and what follows is fetched without being asked for.
    next = goes_on(read(next));
    store.await_bytes(250 << 10);
    let before = counted(&fetcher, "object_cache_misses");
    for _ in 0..3 {
        next = goes_on(read(next));
    }
    assert_eq!(counted(&fetcher, "object_cache_misses"), before);
    while next < piece.range.end {
        let read = read(next);
        assert!(read.iter().eq(&entries[mem(next.0)..][..read.len()]));
        next = read.last().unwrap().range().end;
    }
}

/// One object for each `count` of the entries.
fn stored_in_pieces(store: &Counting, entries: &[StoredEntry], count: usize) -> Vec<Piece> {
    let store_one = |(sequence, entries)| {
        let object = ObjectId { sequence, ..OBJECT };
        let (parts, mut pieces) = encode(object, &[slice(1, entries)]);
        store.create(&object.key(), &parts).unwrap();
        pieces.remove(0)
    };
    (0..).zip(entries.chunks(count)).map(store_one).collect()
}

#[test]
fn readahead_goes_on_into_later_pieces_with_one_request_for_each() {
    for count in [10, 1000] {
        let store = Counting::new();
        let entries = records(20 * count, 1024);
        let pieces = stored_in_pieces(&store, &entries, mem(count));
        let fetcher = Fetcher::new(Arc::new(store.clone()), CACHE_BYTES);
        let later = |at| pieces.iter().find(|piece| piece.range.contains(at));
        let read = |number: usize| {
            let piece = &pieces[number];
            let all = piece.range.start..piece.range.end;
            fetcher.entries_and_ahead(piece, all, usize::MAX, &later).unwrap()
        };
        let mut found: Vec<StoredEntry> = (0..2).flat_map(read).collect();
        let bytes = |pieces: &[Piece]| pieces.iter().map(Piece::bytes).sum::<u64>();
        let asked: u64 = store.reads().iter().map(|range| range.end - range.start).sum();
        assert_eq!(asked, bytes(&pieces[..2]), "two reads are not yet a reader who goes on");
        found.extend(read(2));
        store.await_bytes(bytes(&pieces[2..12]));
        found.extend((3..20).flat_map(read));
        assert!(found == entries);
        let reads = store.reads();
        let asked: u64 = reads.iter().map(|range| range.end - range.start).sum();
        assert_eq!(asked, bytes(&pieces[2..]), "nothing is fetched twice");
        let is_whole = |range: &&Range<u64>| range.end - range.start >= pieces[0].bytes();
        assert!(reads.iter().filter(is_whole).count() >= 9, "{reads:?}");
    }
}

#[test]
fn damage_is_told_with_its_place_and_may_heal() {
    let store = Counting::new();
    let entries = records(1000, 1000);
    let piece = stored(&store, &entries);
    // Too little memory to read ahead, which would keep what is damaged here at any time.
    let fetcher = Fetcher::new(Arc::new(store.clone()), 200 << 10);
    let flip = || store.objects.damage(&OBJECT.key(), |bytes| bytes[500_000] ^= 1);
    flip();
    // Up to the damage all is well; from there on it is an error and never silence.
    let good = fetcher.entries(&piece, Offset(0), piece.range.end, usize::MAX).unwrap();
    let next = good.last().unwrap().range().end;
    assert_eq!(good, entries[..good.len()]);
    let error = fetcher.entries(&piece, next, piece.range.end, usize::MAX).unwrap_err();
    let FetchError::Damaged { object, at, .. } = error else { panic!("{error}") };
    assert_eq!(object, OBJECT);
    assert!((498_000..=500_000).contains(&at), "{at}");
    assert!(fetcher.entries(&piece, next.plus(1), piece.range.end, 1).is_ok());
    flip();
    assert_eq!(fetcher.entries(&piece, next, piece.range.end, 1).unwrap().len(), 1);
    store.delete(&OBJECT.key()).unwrap();
    let other = Piece { object: ObjectId { run: 1, sequence: 1 }, ..piece };
    let error = fetcher.entries(&other, next, other.range.end, 1);
    assert_eq!(error, Err(FetchError::Missing { object: other.object }));
}

#[test]
fn without_a_cache_everything_is_still_read() {
    let store = Counting::new();
    let entries = records(3000, 1000);
    let piece = stored(&store, &entries);
    let fetcher = Fetcher::new(Arc::new(store.clone()), 0);
    let read = fetcher.entries(&piece, Offset(0), piece.range.end, usize::MAX);
    assert_eq!(read.unwrap(), entries);
    assert_eq!(store.reads().len(), 2);
}

fn files(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect()
}

#[test]
fn the_disk_gives_back_what_was_read_before_a_restart() {
    let store = Counting::new();
    let entries = records(4096, 1024);
    let piece = stored(&store, &entries);
    let directory = tempfile::tempdir().unwrap();
    let open = |bytes_max| {
        let disk = DiskCache { directory: directory.path().join("objects"), bytes_max };
        Fetcher::with(Arc::new(store.clone()), 0, Some(disk), Arc::default())
    };
    let middle = Offset(2000);
    let read = |fetcher: &Fetcher| {
        fetcher.entries(&piece, middle, Offset(2500), usize::MAX).unwrap() == entries[2000..2500]
    };
    assert!(read(&open(8 * MIB)));
    assert_eq!(store.reads().len(), 2);
    let fetcher = open(8 * MIB);
    assert!(read(&fetcher));
    assert_eq!(store.reads(), []);
    assert_eq!(counted(&fetcher, "object_disk_cache_hits"), 2);
    // A part of it, and then more than is there.
    assert_eq!(fetcher.entries(&piece, Offset(2400), piece.range.end, 1).unwrap().len(), 1);
    assert_eq!(store.reads(), []);
    assert_eq!(fetcher.entries(&piece, Offset(2400), Offset(3000), usize::MAX).unwrap().len(), 600);
    assert_eq!(store.reads().len(), 1);

    // What rotted there, or was cut off, is fetched again.
    for file in files(&directory.path().join("objects")) {
        let mut bytes = std::fs::read(&file).unwrap();
        bytes.iter_mut().for_each(|byte| *byte ^= 1);
        std::fs::write(&file, bytes).unwrap();
    }
    assert!(read(&fetcher));
    assert!(!store.reads().is_empty());
    for file in files(&directory.path().join("objects")) {
        std::fs::write(&file, b"short").unwrap();
    }
    assert!(read(&open(8 * MIB)));
    assert_eq!(store.reads().len(), 2);
}

#[test]
fn the_disk_forgets_what_was_not_read_for_longest() {
    let store = Counting::new();
    let piece = stored(&store, &records(4096, 1024));
    let directory = tempfile::tempdir().unwrap();
    let disk = DiskCache { directory: directory.path().to_owned(), bytes_max: 300 << 10 };
    let fetcher = Fetcher::with(Arc::new(store.clone()), 0, Some(disk), Arc::default());
    let read = |at| fetcher.entries(&piece, Offset(at), Offset(at + 1), 1).unwrap();
    for at in [1000, 2000, 1000, 3000, 1000, 4000, 1000, 500, 1000, 1500, 1000] {
        read(at);
    }
    let kept = files(directory.path());
    let bytes: u64 = kept.iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!(kept.len() == 5 && bytes <= 300 << 10, "{kept:?}");
    store.reads();
    read(1000);
    assert_eq!(store.reads(), []);
    read(2000);
    assert_eq!(store.reads().len(), 1);
}

#[test]
fn a_disk_that_fails_is_left_alone() {
    let store = Counting::new();
    let entries = records(2000, 1000);
    let piece = stored(&store, &entries);
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("objects");
    let disk = DiskCache { directory: place.clone(), bytes_max: MIB };
    let fetcher = Fetcher::with(Arc::new(store.clone()), 0, Some(disk.clone()), Arc::default());
    std::fs::remove_dir(&place).unwrap();
    let read = |fetcher: &Fetcher| fetcher.entries(&piece, Offset(0), Offset(10), 1).unwrap().len();
    assert_eq!(read(&fetcher), 1);
    std::fs::create_dir(&place).unwrap();
    assert_eq!(read(&fetcher), 1);
    assert_eq!(files(&place), [] as [PathBuf; 0]);
    // A file stands where the directory should be.
    std::fs::remove_dir(&place).unwrap();
    std::fs::write(&place, b"").unwrap();
    assert_eq!(read(&Fetcher::with(Arc::new(store), 0, Some(disk), Arc::default())), 1);
}
