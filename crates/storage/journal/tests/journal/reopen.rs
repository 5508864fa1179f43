//! The power fails again while a crashed journal is being opened, at every call of the open: what
//! the second open finds is a beginning of what was appended, never one with a hole.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::{Call, Fault, SimDisk};
use thetis_journal::verify::verify;
use thetis_journal::{Append, Journal, Log, Options, Position, Recovery};
use thetis_types::{
    AttemptId, Durability, Entry, EntryFormat, Epoch, HeadVersion, Offset, StreamId,
};

use crate::payloads::counting;

const STREAMS: u64 = 3;

fn options() -> Options {
    // Nothing is flushed unless a test asks for it: whole files are at stake in a crash.
    let os_flush_interval = Duration::from_secs(3600);
    Options { file_bytes: 16 << 10, os_flush_interval, ..Options::default() }
}

fn open(disk: &SimDisk) -> (Journal, Recovery) {
    Journal::open(Arc::new(disk.clone()), options()).unwrap()
}

fn payload(n: u64) -> Bytes {
    counting(1..=250, n * 7, 900)
}

fn append(log: &Log, n: u64) -> Position {
    append_bytes(log, n, payload(n))
}

fn append_bytes(log: &Log, n: u64, payload: Bytes) -> Position {
    let entry = Entry { record_count: 1, max_timestamp: 0, format: EntryFormat::Record, payload };
    log.append(&[Append {
        epoch: Epoch(1),
        version: HeadVersion(n + 1),
        base_offset: Offset(n),
        attempt: AttemptId::NONE,
        entry: &entry,
    }])
    .unwrap()
}

/// Entries of all streams, in turn: what survives must be the first so many of this order.
fn check(journal: &Journal, context: &str) -> u64 {
    let mut ends = Vec::new();
    for id in 0..STREAMS {
        let log = journal.log(StreamId(id));
        let end = log.head().map_or(0, |head| head.end.0);
        for n in 0..end {
            let read = log.read(Offset(n), Offset(n + 1), 1);
            let read = read.unwrap_or_else(|error| panic!("{context} s{id}: {error}"));
            assert!(read[0].payload == payload(n), "{context} s{id}: other bytes at {n}");
        }
        ends.push(end);
    }
    let all: u64 = ends.iter().sum();
    for (id, end) in (0..STREAMS).zip(&ends) {
        assert_eq!(*end, (all + STREAMS - 1 - id) / STREAMS, "{context}: a hole before {ends:?}");
    }
    all
}

#[test]
#[ignore = "ci: slow"]
fn a_crash_within_an_open_leaves_no_hole() {
    for seed in 0..16 {
        let disk = SimDisk::new(seed);
        let (journal, _) = open(&disk);
        let logs: Vec<Log> = (0..STREAMS).map(|id| journal.log(StreamId(id))).collect();
        let mut durable = 0;
        for n in 0..120 {
            let at = append(&logs[usize::try_from(n % STREAMS).unwrap()], n / STREAMS);
            // Asked for, so that files are mapped ones.
            let _ = journal.reached(at, Durability::Os);
            if seed % 2 == 0 && n == 20 {
                journal.wait(at, Durability::Disk).unwrap();
                durable = n + 1;
            }
        }
        let image = disk.crash();
        drop(journal);
        for calls in 0.. {
            let context = format!("seed {seed}, crash in call {calls} of the open");
            // An image has nothing that could be lost: its image is the same.
            let first = image.crash();
            first.crash_after(calls);
            let opened = Journal::open(Arc::new(first.clone()), options());
            let done = opened.is_ok() && !first.crashed();
            let second = first.crash();
            drop(opened);
            let report = verify(&second, |_| {}).unwrap();
            assert!(report.is_sound(), "{context}: {:#?}", report.findings);
            let (journal, found) = open(&second);
            assert!(found.damage.is_empty(), "{context}: {:#?}", found.damage);
            let all = check(&journal, &context);
            assert!(all >= durable, "{context}: {all} of {durable}");
            drop(journal);
            if done {
                break;
            }
        }
    }
}

/// A flush that others wait behind ends on a block. Where too little of one is left for a frame, that little is
/// zeros, and a file may end with them.
#[test]
fn a_file_that_ends_with_filler_has_lost_nothing() {
    const ENTRIES: u64 = 40;
    // 48 bytes less than a block with its header, which is less than another header.
    let payload = Bytes::from(vec![1; 4096 - 96 - 48]);
    for seed in 0..10 {
        let disk = SimDisk::new(seed);
        // Files are neither mapped nor sealed, so that the next open has to judge each by the one behind it.
        disk.set_may_map(false);
        disk.fail(Some(Fault { call: Call::Truncate, after: 0, sticky: true }));
        let options = Options { file_bytes: 64 << 10, ..options() };
        let (journal, _) = Journal::open(Arc::new(disk.clone()), options).unwrap();
        std::thread::scope(|scope| {
            for id in 0..STREAMS {
                let log = journal.log(StreamId(id));
                let payload = payload.clone();
                let append_durably = move |n| {
                    let at = append_bytes(&log, n, payload.clone());
                    log.journal().wait(at, Durability::Disk).unwrap();
                };
                scope.spawn(move || (0..ENTRIES).for_each(append_durably));
            }
        });
        let image = disk.crash();
        drop(journal);
        let (journal, found) = open(&image);
        assert_eq!((&found.damage[..], &found.cut), (&[][..], &None), "seed {seed}");
        for id in 0..STREAMS {
            assert_eq!(journal.log(StreamId(id)).head().unwrap().end, Offset(ENTRIES));
        }
    }
}
