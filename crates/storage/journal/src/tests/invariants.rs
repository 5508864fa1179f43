//! A broken invariant halts the journal, and what it guards is not done. Each test breaks the state as a bug would.

use std::sync::Arc;

use bytes::Bytes;
use thetis_types::testing::eventually;
use thetis_types::{AttemptId, Durability, Entry, Epoch, HeadVersion, Offset, StreamId};

use crate::disk::Disk as _;
use crate::journal::{Journal, Log, Position, Refusal};
use crate::options::Options;
use crate::sim::{SimDisk, append_next};
use crate::write::flush::Leader;

fn open(disk: &SimDisk) -> Log {
    Journal::open(Arc::new(disk.clone()), Options::default()).unwrap().0.log(StreamId(1))
}

fn append(log: &Log, count: usize) {
    for _ in 0..count {
        let at = append_next(log, |_| Bytes::from(vec![7; 1_000])).unwrap();
        log.journal.wait(at, Durability::Disk).unwrap();
    }
}

fn assert_halted(log: &Log, id: &str) {
    let Some(Refusal::Poisoned { reason }) = log.journal.refusal() else { panic!("it runs") };
    assert!(reason.contains(&format!("invariant {id} is broken")), "{reason}");
    assert!(append_next(log, |_| Bytes::new()).is_err());
    assert!(log.journal.close().is_err());
}

fn records(disk: &SimDisk, from: u64) -> usize {
    let log = open(disk);
    log.read(Offset(from), log.head().unwrap().end, usize::MAX).unwrap().len()
}

#[test]
fn a_file_stays_if_its_live_entries_were_not_all_copied() {
    let disk = SimDisk::new(1);
    let log = open(&disk);
    append(&log, 100);
    log.journal.close().unwrap();
    let log = open(&disk);
    log.trim(Offset(99));
    // The index has one more entry than the cached rows, from which the copies are made.
    log.read(Offset(99), Offset(100), 1).unwrap();
    let name = {
        let run = &mut log.stream.index.lock().runs[0];
        run.record.end = Offset(101);
        run.file.name()
    };
    assert!(log.journal.reclaim().is_err());
    // Not even a file that is dead by now is removed.
    log.discard();
    assert!(log.journal.reclaim().is_err());
    assert_halted(&log, "COLLECT-SAFE");
    assert!(disk.list().unwrap().contains(&name));
    assert_eq!(records(&disk, 0), 100);
}

/// Compaction and links write such entries for the offsets that have no records.
#[test]
fn the_last_offset_of_a_small_entry_with_many_keeps_it_alive() {
    let disk = SimDisk::new(1);
    let log = open(&disk);
    let append = crate::Append {
        epoch: Epoch(1),
        version: HeadVersion(1),
        base_offset: Offset(0),
        attempt: AttemptId::NONE,
        entry: &Entry { record_count: 10_000, ..Entry::of_record(Bytes::from("gap"), 5) },
    };
    log.append(&[append]).unwrap();
    log.journal.close().unwrap();
    let log = open(&disk);
    log.trim(Offset(9_999));
    log.journal.reclaim().unwrap();
    log.journal.close().unwrap();
    assert_eq!(records(&disk, 9_999), 1);
}

#[test]
fn a_footer_does_not_cut_frames() {
    let disk = SimDisk::new(1);
    let log = open(&disk);
    append(&log, 10);
    let shared = &log.journal.shared;
    let mut writer = shared.writer.lock();
    writer.active.as_mut().unwrap().end -= 5_000;
    writer.retire_active();
    drop(writer);
    shared.seal.notify_one();
    eventually("the halt", || log.journal.refusal());
    assert_halted(&log, "COLLECT-SAFE");
    assert_eq!(records(&disk, 0), 10);
}

#[test]
fn a_flush_acknowledges_nothing_if_a_watermark_is_past_the_end() {
    let log = open(&SimDisk::new(1));
    append(&log, 1);
    let shared = &log.journal.shared;
    let mut writer = shared.writer.lock();
    writer.put_trim(StreamId(1), Offset(0));
    let end = writer.end;
    writer.handed = end + 1;
    drop(shared.flush(writer, Durability::Os, Leader::Serves));
    assert!(log.journal.wait(Position(end), Durability::Disk).is_err());
    assert_halted(&log, "ACK-DURABLE");
}
