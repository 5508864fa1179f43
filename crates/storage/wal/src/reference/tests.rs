//! References made by both engines, read as another node would.

use thetis_journal::Options;
use thetis_journal::disk::Promise;
use thetis_journal::sim::SimDisk;
use thetis_meta::MemoryStore;
use thetis_object::memory::MemoryObjects;
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{AttemptId, Durability, Entry, EntryFormat, Epoch, HeadVersion};

use super::*;
use crate::journal::JournalWal;
use crate::object::{self, ObjectWal};
use crate::{Append, Log, Wal};

const SHARD: ShardId = ShardId(3);
const END: Offset = Offset(40);

/// Twenty entries of two offsets and growing sizes, between those of another log.
fn fill(wal: &dyn Wal) -> Arc<dyn Log> {
    let logs = [1, 2].map(|id| wal.log(LogId(id), StreamId(id)));
    for number in 0..20_u8 {
        let payload = vec![number; 1 + 30 * usize::from(number)].into();
        let entry =
            Entry { record_count: 2, max_timestamp: 0, format: EntryFormat::Record, payload };
        let append = Append {
            epoch: Epoch(1),
            version: HeadVersion(u64::from(number) + 1),
            base_offset: Offset(2 * u64::from(number)),
            attempt: AttemptId::NONE,
            entry: &entry,
        };
        for log in &logs {
            log.wait(log.append(&[append]).unwrap(), Durability::Disk).unwrap();
        }
    }
    Arc::clone(&logs[0])
}

fn assert_reads_alike(log: &dyn Log, resolver: &Resolver, origin: Origin) {
    for from in [0, 7, 39].map(Offset) {
        let reference = log.locate(from, END, usize::MAX).unwrap();
        assert_eq!(reference.end, END);
        assert!(!resolver.is_behind(SHARD, &reference.bytes));
        for bytes_max in [0, 700, usize::MAX] {
            let read = resolver.read(SHARD, &reference.bytes, from, bytes_max).unwrap();
            assert_eq!(read, (log.read(from, END, bytes_max).unwrap(), origin));
        }
        // No part of a reference makes its reader panic.
        for length in 0..reference.bytes.len() {
            let _ = resolver.read(SHARD, &reference.bytes[..length], from, 1);
        }
    }
}

fn on(disk: &Arc<SimDisk>) -> Resolver {
    let disk = Arc::clone(disk);
    Resolver::new(Box::new(move |_| Some(disk.clone())), None)
}

fn journal(seed: u64) -> (Arc<SimDisk>, JournalWal) {
    let disk = Arc::new(SimDisk::new(seed));
    let options = Options { file_bytes: 1 << 20, ..Options::default() };
    (Arc::clone(&disk), JournalWal::open(disk, options).unwrap().0)
}

#[test]
fn a_replica_gives_the_leaders_entries_or_none() {
    let (disk, wal) = journal(1);
    let log = fill(&wal);
    assert_reads_alike(&*log, &on(&disk), Origin::Replica);

    // The same entries at the same places of another journal.
    let (other_disk, other) = journal(2);
    fill(&other);
    let last = log.locate(Offset(38), END, 1).unwrap().bytes;
    assert!(on(&other_disk).is_behind(SHARD, &last));
    assert!(on(&other_disk).read(SHARD, &last, Offset(38), 1).is_err());

    let form = log.copies(Offset(38)).remove(0);
    let damage = [io::IoSlice::new(b"x")];
    disk.open(&form.place).unwrap().write_at(&damage, form.bytes.end - 1, Promise::Handed).unwrap();
    assert!(on(&disk).read(SHARD, &last, Offset(38), 1).is_err());
}

#[test]
fn objects_are_read_without_their_index() {
    let clock = Arc::new(ManualClock::default());
    let store = Arc::new(MemoryObjects::new(clock.clone()));
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let options = object::Options { linger: std::time::Duration::ZERO, ..Default::default() };
    let entropy = Arc::new(SeededEntropy::new(1));
    let wal = ObjectWal::open(store.clone(), meta, clock, entropy, options).unwrap();
    let resolver = Resolver::new(Box::new(|_| None), Some(Box::new(move |_| Ok(store.clone()))));
    assert_reads_alike(&*fill(&wal), &resolver, Origin::Objects);
    for count in [1, 0] {
        resolver.forget_idle();
        assert_eq!(resolver.readers.lock().len(), count);
    }
}
