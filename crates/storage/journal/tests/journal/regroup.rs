//! Regrouping: what it makes cheaper, what it leaves alone, and that no fault or damage during it loses an entry. Crashes are
//! in the simulation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::disk::Disk as _;
use thetis_journal::sim::{Call, Fault, SimDisk, append_next};
use thetis_journal::verify::verify;
use thetis_journal::{
    Journal, Log, Options, RegroupError, Regrouping, SealedFile, is_being_regrouped,
};
use thetis_types::{Offset, StreamId};

use crate::hooked_disk::HookedDisk;

const AT_ONCE: Regrouping = Regrouping { after: Duration::ZERO, bytes_per_second: u64::MAX };

/// Streams whose entries were appended in turn.
#[derive(Clone, Copy)]
struct Data {
    file_bytes: u64,
    streams: u64,
    entries: u64,
    entry_bytes: u64,
}

const SMALL: Data = Data { file_bytes: 32 << 10, streams: 4, entries: 50, entry_bytes: 500 };

impl Data {
    fn open(self, disk: &SimDisk) -> Journal {
        let (file_bytes, first_file_bytes) = (self.file_bytes, self.file_bytes);
        let options =
            Options { file_bytes, first_file_bytes, tail_cache_bytes: 0, ..Options::default() };
        let (journal, recovery) = Journal::open(Arc::new(disk.clone()), options).unwrap();
        assert!(recovery.damage.is_empty(), "{:?}", recovery.damage);
        journal
    }

    fn payload(self, stream: u64, offset: u64) -> Bytes {
        let bytes = usize::try_from(self.entry_bytes + offset % 13).unwrap();
        let mut payload = vec![1; bytes];
        payload[..16].copy_from_slice(&[stream, offset].map(u64::to_le_bytes).concat());
        payload.into()
    }

    fn written_in(self, order: impl Iterator<Item = u64>) -> SimDisk {
        let disk = SimDisk::new(1);
        disk.set_may_map(false);
        let journal = self.open(&disk);
        for stream in order {
            append_next(&journal.log(StreamId(stream)), |at| self.payload(stream, at)).unwrap();
        }
        journal.close().unwrap();
        disk
    }

    fn written(self) -> SimDisk {
        self.written_in((0..self.entries).flat_map(|_| 1..=self.streams))
    }

    fn check_from(self, journal: &Journal, stream: u64, mut next: u64) {
        let log = journal.log(StreamId(stream));
        assert_eq!(log.head().unwrap().end.0, self.entries);
        while next < self.entries {
            let read = log.read(Offset(next), Offset(self.entries), 1 << 20).unwrap();
            assert!(!read.is_empty());
            for entry in read {
                assert_eq!(
                    (entry.base_offset.0, entry.payload),
                    (next, self.payload(stream, next))
                );
                next += 1;
            }
        }
    }

    fn check(self, journal: &Journal) {
        (1..=self.streams).for_each(|stream| self.check_from(journal, stream, 0));
    }
}

/// Returns the bytes written.
fn regroup_all(journal: &Journal) -> u64 {
    let mut written = 0;
    // A look that passes files over does nothing else.
    for _ in 0..10 {
        written += journal.regroup(AT_ONCE).unwrap().map_or(0, |it| it.written_bytes);
        journal.reclaim().unwrap();
    }
    written
}

fn assert_tidy(disk: &SimDisk) {
    let names = disk.list().unwrap();
    assert!(!names.iter().any(|name| is_being_regrouped(name)), "{names:?}");
    let findings = verify(disk, |_| {}).unwrap().findings;
    assert!(findings.is_empty(), "{findings:?}");
}

#[test]
fn one_stream_of_many_is_read_in_large_requests_and_each_entry_is_copied_once() {
    let data = Data { file_bytes: 4 << 20, streams: 16, entries: 1_500, entry_bytes: 1_000 };
    let (disk, needed) = (data.written(), data.entries * data.entry_bytes);
    let (journal, used) = (data.open(&disk), disk.used());
    let written = regroup_all(&journal);
    assert!((data.streams * needed..=used).contains(&written), "{written} of {used} bytes");
    data.check(&journal);
    journal.close().unwrap();
    assert!(disk.used() <= used, "the old files are gone");
    assert_tidy(&disk);

    let journal = data.open(&disk);
    let _ = disk.take_reads();
    data.check_from(&journal, 7, 0);
    let read = disk.take_reads();
    assert!(2 * read.bytes <= 3 * needed && read.count <= 6, "{read:?} for {needed} bytes");
    assert_eq!(regroup_all(&journal), 0);
}

#[test]
fn what_is_young_or_in_large_pieces_stays() {
    let journal = SMALL.open(&SMALL.written());
    let later = Regrouping { after: Duration::from_secs(1), ..AT_ONCE };
    assert_eq!(journal.regroup(later).unwrap(), None);

    let alone = Data { streams: 1, entries: 200, ..SMALL };
    let large = Data { file_bytes: 4 << 20, streams: 2, entries: 20, entry_bytes: 300_000 };
    for data in [alone, large] {
        assert_eq!(regroup_all(&data.open(&data.written())), 0);
    }
    let sorted = Data { file_bytes: 4 << 20, streams: 4, entries: 600, entry_bytes: 1_000 };
    let order = (1..=sorted.streams).flat_map(|stream| (0..sorted.entries).map(move |_| stream));
    assert_eq!(regroup_all(&sorted.open(&sorted.written_in(order))), 0);
}

#[test]
fn trimmed_entries_are_left_behind_and_each_head_is_kept() {
    let disk = SMALL.written();
    let (journal, used) = (SMALL.open(&disk), disk.used());
    let trim = |journal: &Journal| {
        journal.log(StreamId(1)).trim(Offset(21));
        journal.log(StreamId(2)).trim(Offset(SMALL.entries));
        journal.log(StreamId(3)).discard();
    };
    trim(&journal);
    let written = regroup_all(&journal);
    assert!(written > 0 && written < used / 2, "{written} of {used} bytes");
    journal.close().unwrap();
    let journal = SMALL.open(&disk);
    trim(&journal);
    for (stream, from) in [(1, 21), (2, SMALL.entries), (4, 0)] {
        SMALL.check_from(&journal, stream, from);
    }
    let log = journal.log(StreamId(1));
    let bytes: usize = (30..40).map(|offset| SMALL.payload(1, offset).len()).sum();
    assert_eq!(log.bytes_between(Offset(30), Offset(40)).unwrap(), bytes as u64);
    append_next(&log, |offset| SMALL.payload(1, offset)).unwrap();
    Data { entries: SMALL.entries + 1, ..SMALL }.check_from(&journal, 1, 21);
}

#[test]
fn a_failed_call_loses_nothing() {
    let written = SMALL.written();
    for call in [Call::Create, Call::Write, Call::Sync, Call::Rename, Call::SyncDir, Call::Read] {
        for after in 0.. {
            let disk = written.crash();
            let journal = SMALL.open(&disk);
            disk.fail(Some(Fault { call, after, sticky: false }));
            let outcome = journal.regroup(AT_ONCE);
            disk.fail(None);
            let _ = journal.reclaim();
            SMALL.check(&journal);
            SMALL.check(&SMALL.open(&disk.crash()));
            if disk.failures() == 0 {
                assert!(after > 0 && outcome.unwrap().is_some(), "{call:?}");
                break;
            }
        }
    }
}

#[test]
fn a_damaged_entry_is_not_copied_and_its_file_is_named() {
    let disk = SMALL.written();
    let journal = SMALL.open(&disk);
    let place = journal.log(StreamId(2)).place(Offset(20)).unwrap();
    let flip = || disk.flip(&place.file, place.bytes.end - 9, 0).unwrap();
    flip();
    let outcome = journal.regroup(AT_ONCE);
    assert!(matches!(&outcome, Err(RegroupError::Damaged { file, .. }) if *file == place.file));
    flip();
    assert!(regroup_all(&journal) > 0);
    SMALL.check(&journal);
}

#[test]
fn a_disk_that_is_nearly_full_keeps_its_room_for_appends() {
    let disk = SMALL.written();
    let journal = SMALL.open(&disk);
    disk.set_capacity(disk.used() + 8 * SMALL.file_bytes);
    assert_eq!(regroup_all(&journal), 0);
    disk.set_capacity(u64::MAX);
    assert!(regroup_all(&journal) > 0);
}

#[test]
fn times_are_looked_up_without_reading_entries() {
    let disk = SMALL.written();
    let journal = SMALL.open(&disk);
    let (log, end) = (journal.log(StreamId(1)), Offset(SMALL.entries));
    let _ = disk.take_reads();
    assert_eq!(log.first_at_time(Offset(0), end, 6).unwrap(), None);
    assert_eq!(disk.take_reads().count, 0);
    assert_eq!(log.first_at_time(Offset(3), end, 5).unwrap(), Some(Offset(3)));
    assert!(disk.take_reads().count <= 1, "only the rows of one run");
}

#[test]
fn every_kind_of_read_survives_the_removal_of_its_file() {
    const FROM: Offset = Offset(3);
    const UNTIL: Offset = Offset(9);
    let reads: [fn(&Log) -> bool; 8] = [
        |log| log.read(FROM, UNTIL, 10_000).unwrap().len() == 6,
        |log| log.headers(FROM, UNTIL, 9).unwrap().len() == 6,
        |log| log.summaries(FROM, UNTIL, 9).unwrap().len() == 6,
        |log| log.first_at_time(FROM, UNTIL, 5).unwrap() == Some(FROM),
        |log| log.max_time(FROM, UNTIL).unwrap() == Some((FROM, 5)),
        |log| log.bytes_between(FROM, Offset(4)).unwrap() == 503,
        |log| log.locate(FROM, UNTIL, 10_000).unwrap().1 == UNTIL,
        |log| log.place(FROM).unwrap().sound.is_some(),
    ];
    let written = SMALL.written();
    for (number, is_right) in reads.into_iter().enumerate() {
        let files = written.crash();
        let disk = HookedDisk::new(files.clone());
        let options = Options { file_bytes: SMALL.file_bytes, ..Options::default() };
        let journal = Journal::open(disk.clone(), options).unwrap().0;
        let log = journal.log(StreamId(1));
        *disk.before_open.lock().unwrap() = Some(Box::new(move || {
            journal.regroup(AT_ONCE).unwrap().unwrap();
            // This closes the old file. An open descriptor would hide its removal.
            journal.close().unwrap();
            files.remove(&SealedFile::name_of(1)).unwrap();
        }));
        assert!(is_right(&log), "read {number}");
        assert!(disk.before_open.lock().unwrap().is_none());
    }
}

#[test]
fn regrouping_that_is_behind_begins_with_the_newest_files() {
    let data = Data { entries: 200, ..SMALL };
    let disk = data.written();
    let journal = data.open(&disk);
    // Room for a batch of a few files.
    disk.set_capacity(disk.used() + 20 * data.file_bytes);
    journal.regroup(AT_ONCE).unwrap().unwrap();
    let is_copy = |offset| journal.log(StreamId(1)).place(Offset(offset)).unwrap().sound.unwrap().1;
    assert!(is_copy(190) && !is_copy(0));
    regroup_all(&journal);
    assert!(is_copy(0));
    data.check(&data.open(&disk.crash()));
}
