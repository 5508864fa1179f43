//! A file prepared ahead is told from a used one by a look, and a used one is never taken for it.

use std::sync::Arc;
use std::time::Duration;

use thetis_journal::sim::{SimDisk, append_next};
use thetis_journal::{CrashRow, Disk as _, Journal, Options, Recovery};
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset, StreamId};

const FILE: u64 = 4 << 20;
const SMALL: usize = 20_000;

fn open(disk: &SimDisk) -> (Journal, Recovery) {
    let options = Options { file_bytes: FILE, ..Options::default() };
    Journal::open(Arc::new(disk.clone()), options).unwrap()
}

fn append(journal: &Journal, bytes: usize) {
    let log = journal.log(StreamId(1));
    let at = append_next(&log, |_| vec![7; bytes].into()).unwrap();
    journal.wait(at, Durability::Disk).unwrap();
}

fn files(disk: &SimDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.ends_with(".journal"));
    names
}

/// What a crash leaves of a journal with ten entries in its first file, and a second one, prepared.
fn crashed(then: impl FnOnce(&Journal)) -> SimDisk {
    let disk = SimDisk::new(1);
    let (journal, _) = open(&disk);
    (0..10).for_each(|_| append(&journal, SMALL));
    eventually("the next file is prepared", || files(&disk).len() >= 2);
    then(&journal);
    disk.sync_dir().unwrap();
    disk.crash()
}

#[test]
fn a_prepared_file_is_not_read_whole() {
    let (_, found) = open(&crashed(|_| {}));
    assert!(found.rows.contains(&CrashRow::H), "{found:?}");
    assert_eq!((found.scanned_files, found.scanned_bytes), (1, FILE));
    assert_eq!(found.streams[0].head.end, Offset(10));
}

/// What a crash leaves with three more entries in the last file, and that file's name. `None` if the journal went on to
/// another file between them: it may then have sealed the one before, and an open does not scan a sealed file.
fn crashed_in_second_file() -> Option<(SimDisk, String)> {
    let mut second = None;
    let disk = crashed(|journal| {
        // Does not fit into the first file, which is left with room.
        append(journal, 4_000_000);
        append(journal, SMALL);
        append(journal, SMALL);
        // Of the files that are prepared by then, any may have been taken.
        let file_of = |offset| journal.log(StreamId(1)).place(Offset(offset)).unwrap().file;
        second = Some(file_of(10)).filter(|file| *file == file_of(12));
    });
    Some((disk, second?))
}

#[test]
fn a_used_file_whose_beginning_is_lost_is_damage() {
    for lost in [4096, 1 << 20] {
        let (disk, second) =
            std::iter::repeat_with(crashed_in_second_file).flatten().next().unwrap();
        (4096..4096 + lost).for_each(|at| disk.set_byte(&second, at, 0).unwrap());
        let (journal, found) = open(&disk);
        assert!(found.rows.contains(&CrashRow::D), "{lost}: {found:?}");
        assert_eq!(found.streams[0].head.end, Offset(13));
        let log = journal.log(StreamId(1));
        assert!(log.read(Offset(10), Offset(13), 1).is_err());
        assert_eq!(log.read(Offset(11), Offset(13), usize::MAX).unwrap().len(), 2);
    }
}

#[test]
fn a_journal_that_winds_down_has_no_unused_files_and_takes_appends() {
    let disk = SimDisk::new(1);
    let (journal, _) = open(&disk);
    append(&journal, SMALL);
    eventually("the next file is prepared", || files(&disk).len() >= 2);
    journal.wind_down(Duration::from_secs(60));
    assert_eq!(files(&disk).len(), 1);
    (0..10).for_each(|_| append(&journal, SMALL));
    // Does not fit into the first file.
    append(&journal, 4_000_000);
    journal.close().unwrap();
    let (_, found) = open(&disk);
    assert_eq!((found.files, found.streams[0].head.end), (2, Offset(12)));
}

#[test]
fn a_file_that_is_reclaimed_while_it_is_sealed_leaves_no_spare() {
    let disk = SimDisk::new(1);
    disk.shake(true);
    let options = Options { file_bytes: 1 << 16, ..Options::default() };
    let (journal, _) = Journal::open(Arc::new(disk.clone()), options).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for end in 1..=300 {
                append(&journal, SMALL);
                journal.log(StreamId(1)).trim(Offset(end));
            }
        });
        while !writer.is_finished() {
            journal.reclaim().unwrap();
        }
    });
    journal.close().unwrap();
    let files = files(&disk);
    let mut alone = disk.list().unwrap();
    alone.retain(|it| it.ends_with(".spare") && !files.contains(&it.replace("spare", "journal")));
    assert_eq!(alone, [""; 0]);
}
