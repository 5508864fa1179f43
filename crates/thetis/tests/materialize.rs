//! A real journal whose streams are copied to objects: it gives files back for what they hold, and a
//! loss of power leaves every acknowledged record readable, wherever it lies by then.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::sync::Arc;

use thetis_journal::Options;
use thetis_journal::sim::SimDisk;
use thetis_meta::MemoryStore;
use thetis_stream::{Append, Engines, Limits, Materializing, Read, Store, Stream, StreamSpec};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{Durability, Entry, EntryFormat, Offset, Profile};
use thetis_wal::journal::JournalWal;
use thetis_wal::memory::MemoryWal;

const ENTRY_BYTES: usize = 10_000;

struct Place {
    objects: MemoryWal,
    clock: Arc<ManualClock>,
    meta: Arc<MemoryStore>,
}

impl Place {
    fn open(&self, disk: &SimDisk) -> Store {
        let options =
            Options { file_bytes: 1 << 20, tail_cache_bytes: 1 << 20, ..Default::default() };
        let journal = JournalWal::open(Arc::new(disk.clone()), options).unwrap().0;
        let engines = Engines::new(Arc::new(journal), Some(Arc::new(self.objects.clone())));
        let materializing = Materializing { threads: 0, step_bytes: 200_000, ..Default::default() };
        let limits = Limits { materializing, ..Limits::default() };
        let entropy = Arc::new(SeededEntropy::new(1));
        Store::open(engines, self.meta.clone(), self.clock.clone(), entropy, limits).unwrap().0
    }
}

fn append(stream: &Stream, entries: u64) {
    for _ in 0..entries {
        let mut payload = vec![b'.'; ENTRY_BYTES];
        payload[..8].copy_from_slice(&stream.committed_end().0.to_le_bytes());
        let format = EntryFormat::Record;
        let entry = Entry { record_count: 1, max_timestamp: 5, format, payload: payload.into() };
        stream.append(&Append::of(entry)).unwrap().wait().unwrap();
    }
}

/// Reads everything, from offset 0 on.
fn check(stream: &Stream) {
    let end = stream.committed_end().0;
    let mut at = 0;
    while let Read::Entries(entries) = stream.read(Offset(at), 50_000).unwrap() {
        for entry in entries {
            assert_eq!(entry.base_offset, Offset(at));
            assert_eq!(entry.payload[..8], at.to_le_bytes());
            at += 1;
        }
    }
    assert_eq!(at, end);
    let bytes = u64::try_from(ENTRY_BYTES).unwrap() * end;
    assert_eq!((stream.readable_bytes().unwrap(), stream.head().bytes), (bytes, bytes));
}

#[test]
fn the_journal_gives_back_what_objects_have() {
    let clock = Arc::new(ManualClock::default());
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let place = Place { objects: MemoryWal::default(), clock, meta };
    for durability in [Durability::Disk, Durability::Os] {
        let mut disk = SimDisk::new(7);
        let mut store = place.open(&disk);
        let profile = Profile::WalAsyncObject;
        let spec = StreamSpec { profile, durability: Some(durability), ..Default::default() };
        let mut stream = store.create(&[spec]).unwrap().remove(0);
        for _ in 0..3 {
            append(&stream, 500);
            check(&stream);
            store.materialize();
            store.reclaim().unwrap();
            check(&stream);
            // Some of it is in the journal alone.
            append(&stream, 5);
            let (copied, sent) = (stream.uploads().materialized().unwrap(), stream.committed_end());
            assert!(copied < sent);
            let id = stream.id();
            place.objects.crash(Durability::Disk);
            disk = disk.crash();
            drop((stream, store));
            store = place.open(&disk);
            stream = store.get(id).unwrap();
            let least = if durability == Durability::Disk { sent } else { copied };
            assert!(stream.committed_end() >= least, "an acknowledged record was lost");
            // All files are sealed now, so all that is dead can go: 5 MB, but for the last step.
            store.reclaim().unwrap();
            assert!(disk.used() < 3 << 20, "{} bytes of files are left", disk.used());
            check(&stream);
        }
    }
}
