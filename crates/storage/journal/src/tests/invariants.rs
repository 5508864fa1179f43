//! A broken invariant halts the journal, and what it guards is not done. Each test breaks the state as a bug would.

use std::sync::Arc;

use bytes::Bytes;
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset, StreamId};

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
