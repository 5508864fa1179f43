//! The reserve: who may use it, and how space returns to a full disk.

use std::sync::Arc;

use thetis_journal::sim::{SimDisk, append_next};
use thetis_journal::verify::verify;
use thetis_journal::{AppendError, Disk as _, Journal, Options, Priority};
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset, StreamId};

const DISK: u64 = 4 << 20;
const RESERVE: u64 = DISK / 8;
const DELETED: StreamId = StreamId(1);
const KEPT: StreamId = StreamId(2);

fn open(disk: &SimDisk) -> Journal {
    let options = Options { file_bytes: 256 << 10, ..Options::default() };
    Journal::open(Arc::new(disk.clone()), options).unwrap().0
}

fn append(
    journal: &Journal,
    id: StreamId,
    priority: Priority,
    bytes: usize,
) -> Result<(), AppendError> {
    let log = journal.log(id);
    log.check_space(priority, bytes as u64)?;
    let at = append_next(&log, |_| vec![7; bytes].into())?;
    journal.wait(at, Durability::Disk).unwrap();
    Ok(())
}

/// Fills a disk with two streams, so that each file has records of both.
fn filled(deleted_bytes: usize, kept_bytes: usize) -> (SimDisk, Journal) {
    let disk = SimDisk::new(1);
    disk.set_size(DISK);
    let journal = open(&disk);
    while append(&journal, DELETED, Priority::Records, deleted_bytes).is_ok()
        && append(&journal, KEPT, Priority::Records, kept_bytes).is_ok()
    {}
    (disk, journal)
}

fn delete_and_check(disk: &SimDisk, journal: &Journal) {
    journal.log(DELETED).discard();
    eventually("the space returns", || {
        let _ = journal.reclaim();
        disk.free_bytes().unwrap() > 3 * RESERVE
    });
    append(journal, KEPT, Priority::Records, 100).unwrap();
    let kept = journal.log(KEPT);
    for offset in 0..kept.head().unwrap().end.0 {
        assert_eq!(kept.read(Offset(offset), Offset(offset + 1), 1).unwrap().len(), 1);
    }
    journal.close().unwrap();
    assert!(verify(disk, |_| {}).unwrap().is_sound());
}

#[test]
fn each_priority_leaves_room_for_the_next() {
    let (disk, journal) = filled(20_000, 20_000);
    for (priority, eighths) in
        [(Priority::Records, 6), (Priority::Compaction, 4), (Priority::Bookkeeping, 2)]
    {
        let error = (0..).find_map(|_| append(&journal, DELETED, priority, 4_000).err()).unwrap();
        assert!(error.to_string().contains("keeps a reserve of 0.5 MiB"), "{error}");
        let free = disk.free_bytes().unwrap() * 8 / RESERVE;
        assert!((eighths..eighths + 4).contains(&free), "{priority:?} leaves {free} eighths");
    }
    delete_and_check(&disk, &journal);
}

#[test]
fn a_large_append_does_not_take_the_reserve() {
    let disk = SimDisk::new(1);
    disk.set_size(DISK);
    let log = open(&disk).log(KEPT);
    log.check_space(Priority::Records, DISK - RESERVE / 2).unwrap_err();
    log.check_space(Priority::Records, DISK / 2).unwrap();
}

#[test]
fn space_returns_to_a_disk_without_a_free_byte() {
    // Small dead entries free no whole block, so the spares must make room. Without spares, large ones must.
    for (bytes, has_spares) in [(3_000, true), (40_000, false)] {
        let (disk, journal) = filled(bytes, 1_000);
        journal.close().unwrap();
        for name in disk.list().unwrap().iter().filter(|it| !has_spares && it.ends_with(".spare")) {
            disk.remove(name).unwrap();
        }
        let disk = disk.kill();
        disk.sync_dir().unwrap();
        disk.set_size(disk.used());
        delete_and_check(&disk, &open(&disk));
    }
}
