//! A device that does not keep up with what is appended: appends wait for it at a limit and are refused
//! after a time; nobody else is held up; all goes on when the device does (invariant BOUNDED).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::{Call, Fault, SimDisk, append_next};
use thetis_journal::{Append, AppendError, Backoff, Journal, Log, Options, Position};
use thetis_types::testing::eventually;
use thetis_types::{AttemptId, Durability, Entry, Epoch, ErrorKind, Offset, Outcome, StreamId};

const UNFLUSHED_BYTES_MAX: u64 = 32 << 10;
/// Bytes of an entry, and of its frame at most.
const ENTRY: usize = 1000;
const FRAME: u64 = 1200;

fn open(disk: &SimDisk, behind_wait_max: Duration) -> Journal {
    let options = Options {
        file_bytes: 1 << 20,
        unflushed_bytes_max: UNFLUSHED_BYTES_MAX,
        behind_wait_max,
        ..Options::default()
    };
    Journal::open(Arc::new(disk.clone()), options).unwrap().0
}

fn payload(n: u64) -> Bytes {
    vec![u8::try_from(n % 250).unwrap() + 1; ENTRY].into()
}

fn append(log: &Log) -> Result<Position, AppendError> {
    append_next(log, payload)
}

fn check(log: &Log, end: u64) {
    assert_eq!(log.head().unwrap().end, Offset(end));
    for n in 0..end {
        assert_eq!(log.read(Offset(n), Offset(end), 1).unwrap()[0].payload, payload(n));
    }
}

/// A journal whose active file is mapped, or never will be, with room for more than the limit.
fn journal(disk: &SimDisk, may_map: bool, wait: Duration) -> (Journal, Log, u64) {
    disk.set_may_map(may_map);
    let journal = open(disk, wait);
    let log = journal.log(StreamId(1));
    // The second file is made for what was asked for in the first.
    let end = 1100;
    for _ in 0..end {
        let at = append(&log).unwrap();
        journal.wait(at, Durability::Os).unwrap();
        journal.wait(at, Durability::Disk).unwrap();
    }
    (journal, log, end)
}

#[test]
fn appends_are_refused_at_the_limit_and_go_on_with_the_device() {
    for may_map in [false, true] {
        let disk = SimDisk::new(1);
        let (journal, log, mut end) = journal(&disk, may_map, Duration::ZERO);
        disk.stall(true);
        let error = loop {
            match append(&log) {
                Ok(_) => end += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(error, AppendError::Behind { .. }), "{error}");
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Throttled, Outcome::NotCommitted));
        let unflushed = journal.stats().unflushed_bytes;
        let limit = UNFLUSHED_BYTES_MAX..=UNFLUSHED_BYTES_MAX + FRAME;
        assert!(limit.contains(&unflushed), "{unflushed} bytes");
        assert!(append(&journal.log(StreamId(2))).is_err(), "one device for all streams");
        check(&log, end);
        disk.stall(false);
        eventually("appends are taken again", || append(&log));
        check(&log, end + 1);
        journal.close().unwrap();
    }
}

#[test]
fn an_append_that_waits_for_the_device_holds_nobody_up() {
    let disk = SimDisk::new(2);
    let (journal, log, end) = journal(&disk, true, Duration::from_secs(600));
    let flushes = AtomicBool::new(false);
    disk.stall(true);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for _ in 0..2 * UNFLUSHED_BYTES_MAX / ENTRY as u64 {
                append(&log).unwrap();
            }
            // More than may wait for a flush was taken, so there were some.
            assert!(flushes.load(Ordering::Acquire));
        });
        eventually("the writer reaches the limit", || {
            journal.stats().unflushed_bytes > UNFLUSHED_BYTES_MAX
        });
        // Its stream is read, and all that is asked of the journal is answered.
        let now = log.head().unwrap().end.0;
        check(&log, now);
        assert!(now > end && !writer.is_finished());
        flushes.store(true, Ordering::Release);
        disk.stall(false);
    });
    journal.close().unwrap();
}

#[test]
fn an_append_that_must_not_block_is_told_to_come_again() {
    for may_map in [false, true] {
        let disk = SimDisk::new(4);
        let (journal, log, mut end) = journal(&disk, may_map, Duration::from_secs(600));
        let try_one = |backoff: &mut Backoff| {
            let head = log.head().unwrap();
            let append = Append {
                epoch: Epoch(1),
                version: head.version.next(),
                base_offset: head.end,
                attempt: AttemptId::NONE,
                entry: &Entry::of_record(payload(head.end.0), 5),
            };
            log.try_append(&[append], Durability::Os, backoff).unwrap().is_some()
        };
        disk.stall(true);
        let mut backoff = Backoff::default();
        while try_one(&mut backoff) {
            end += 1;
            backoff = Backoff::default();
        }
        assert!(!try_one(&mut backoff) && !backoff.pause().is_zero());
        check(&log, end);
        disk.stall(false);
        eventually("appends are taken again", || try_one(&mut backoff));
        check(&log, end + 1);
        journal.close().unwrap();
    }
}

#[test]
fn an_append_that_must_not_block_is_refused_once_the_buffer_cannot_be_written() {
    let disk = SimDisk::new(5);
    disk.set_may_map(false);
    // Nothing is written before somebody waits for it.
    let os_flush_interval = Duration::from_secs(3_600);
    let options = Options { tail_cache_bytes: 0, os_flush_interval, ..Options::default() };
    let journal = Journal::open(Arc::new(disk.clone()), options).unwrap().0;
    let log = journal.log(StreamId(1));
    let end = append(&log).unwrap();
    disk.fail(Some(Fault { call: Call::Write, after: 0, sticky: true }));
    assert!(journal.wait(end, Durability::Disk).is_err());
    let head = log.head().unwrap();
    let next = Append {
        epoch: Epoch(1),
        version: head.version.next(),
        base_offset: head.end,
        attempt: AttemptId::NONE,
        entry: &Entry::of_record(payload(1), 5),
    };
    let tried = log.try_append(&[next], Durability::Disk, &mut Backoff::default());
    assert!(matches!(tried, Err(AppendError::Poisoned { .. })), "{tried:?}");
}

#[test]
fn files_that_cannot_be_sealed_are_limited_too() {
    let disk = SimDisk::new(3);
    let options = Options {
        file_bytes: 16 << 10,
        behind_wait_max: Duration::from_millis(1),
        ..Options::default()
    };
    let (journal, _) = Journal::open(Arc::new(disk.clone()), options).unwrap();
    let log = journal.log(StreamId(1));
    disk.fail(Some(Fault { call: Call::Truncate, after: 0, sticky: true }));
    let mut end = 0;
    let error = loop {
        match append(&log) {
            Ok(at) => journal.wait(at, Durability::Disk).unwrap(),
            Err(error) => break error,
        }
        end += 1;
        assert!(end < 10_000, "nothing is sealed and nobody says so");
    };
    let AppendError::Behind { unsealed_files, unsealed_files_max, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(unsealed_files, unsealed_files_max + 1);
    check(&log, end);
    disk.fail(None);
    eventually("appends are taken again", || append(&log));
    check(&log, end + 1);
    journal.close().unwrap();
}
