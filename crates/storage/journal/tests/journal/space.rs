//! Space is given back as fast as it is written, whatever lies between what is dead.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use thetis_journal::sim::append_next;
use thetis_journal::{Journal, Log, Options, OsDisk};
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset, StreamId};

const FILE: u64 = 1 << 20;
const ENTRY: usize = 16 << 10;
const ENTRIES_A_FILE: u64 = FILE / ENTRY as u64;

fn open(path: &Path) -> Journal {
    let options = Options { file_bytes: FILE, tail_cache_bytes: FILE, ..Options::default() };
    Journal::open(Arc::new(OsDisk::new(path).unwrap()), options).unwrap().0
}

fn append(journal: &Journal, log: &Log, bytes: usize) {
    let at = append_next(log, |offset| Bytes::from(vec![offset.to_le_bytes()[0]; bytes])).unwrap();
    journal.wait(at, Durability::Os).unwrap();
}

/// Bytes on the disk under `path`, and how many files there have no name any more but are open or mapped.
fn taken(path: &Path) -> (u64, usize) {
    let files = std::fs::read_dir(path).unwrap().flatten();
    let bytes = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let open =
        open.filter_map(|it| Some(std::fs::read_link(it.path()).ok()?.display().to_string()));
    let mapped = std::fs::read_to_string("/proc/self/maps").unwrap();
    let names = open.chain(mapped.lines().map(str::to_owned));
    let is_gone =
        |name: &String| name.contains(path.to_str().unwrap()) && name.ends_with("(deleted)");
    (bytes, names.filter(is_gone).count())
}

/// A busy stream keeps its last entries, another one gets an entry now and then and keeps all.
#[test]
fn the_journal_takes_a_few_files_more_than_what_is_kept() {
    const FILES: u64 = 60;
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path());
    let is_worth_it = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&is_worth_it);
    journal.when_worth_reclaiming(move || told.store(true, Ordering::Release));
    let (busy, kept) = (journal.log(StreamId(1)), journal.log(StreamId(2)));
    let mut reclaims = 0;
    for entry in 0..FILES * ENTRIES_A_FILE {
        append(&journal, &busy, ENTRY);
        busy.trim(Offset(entry.saturating_sub(ENTRIES_A_FILE / 3)));
        if entry % (ENTRIES_A_FILE / 3) == 0 {
            append(&journal, &kept, 100);
        }
        if entry % ENTRIES_A_FILE == 0 {
            eventually("full files are sealed", || journal.stats().unsealed_files == 0);
        }
        if is_worth_it.swap(false, Ordering::AcqRel) {
            journal.reclaim().unwrap();
            reclaims += 1;
            let (bytes, removed_and_open) = taken(directory.path());
            let live_bytes = journal.stats().live_bytes;
            assert!(
                bytes <= 3 * live_bytes + 10 * FILE,
                "{bytes} bytes for {live_bytes} live ones"
            );
            assert_eq!(removed_and_open, 0, "they keep their space");
        }
    }
    assert!((FILES / 4..=FILES).contains(&reclaims), "{reclaims} reclaims of {FILES} files");
    let last = kept.head().unwrap().end;
    assert_eq!(kept.read(Offset(0), last, usize::MAX).unwrap().len() as u64, last.0);
}

/// Nobody reclaimed for long. One call makes up for it.
#[test]
fn one_reclaim_empties_all_files_in_which_little_lives() {
    const FILES: u64 = 30;
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path());
    let (busy, kept) = (journal.log(StreamId(1)), journal.log(StreamId(2)));
    for entry in 0..FILES * ENTRIES_A_FILE {
        append(&journal, &busy, ENTRY);
        if entry % ENTRIES_A_FILE == 0 {
            append(&journal, &kept, 100);
        }
    }
    journal.close().unwrap();
    let journal = open(directory.path());
    journal.log(StreamId(1)).discard();
    let before = journal.stats().files;
    journal.reclaim().unwrap();
    let after = journal.stats().files;
    assert!(before as u64 >= FILES && after <= 3, "{after} of {before} files are left");
    let read = journal.log(StreamId(2)).read(Offset(0), Offset(FILES), usize::MAX).unwrap();
    assert_eq!(read.len() as u64, FILES);
}

/// Until then, the owner must remember that the stream is deleted.
#[test]
fn a_discarded_stream_is_forgotten_with_its_last_file() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path());
    append(&journal, &journal.log(StreamId(1)), ENTRY);
    journal.log(StreamId(1)).discard();
    journal.reclaim().unwrap();
    assert!(journal.may_have(StreamId(1)), "its file is still open");
    (0..2 * ENTRIES_A_FILE).for_each(|_| append(&journal, &journal.log(StreamId(2)), ENTRY));
    journal.close().unwrap();
    let journal = open(directory.path());
    journal.log(StreamId(1)).discard();
    journal.log(StreamId(2)).discard();
    journal.reclaim().unwrap();
    assert!(!journal.may_have(StreamId(1)));
}

/// Operators compare the two.
#[test]
fn no_file_has_more_live_bytes_than_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path());
    let log = journal.log(StreamId(1));
    for _ in 0..10 {
        append_next(&log, |_| Bytes::from(vec![0; ENTRY])).unwrap();
        let files = journal.holders();
        assert!(files.iter().any(|file| file.is_open && file.live_bytes > 0), "{files:?}");
        assert!(files.iter().all(|file| file.live_bytes <= file.bytes), "{files:?}");
    }
}

/// In a cluster, the next leader removes the files while handles on the former leader's journal still exist.
#[test]
fn a_closed_journal_holds_no_removed_file() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path());
    let at = append_next(&journal.log(StreamId(1)), |_| Bytes::from_static(b"entry")).unwrap();
    journal.wait(at, Durability::Disk).unwrap();
    journal.close().unwrap();
    for file in std::fs::read_dir(directory.path()).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert_eq!(taken(directory.path()), (0, 0));
}

#[test]
fn a_reclaim_that_fails_halfway_holds_no_removed_file() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path());
    append_next(&journal.log(StreamId(1)), |_| Bytes::from_static(b"entry")).unwrap();
    journal.close().unwrap();
    let journal = open(directory.path());
    let log = journal.log(StreamId(1));
    log.read(Offset(0), Offset(1), 100).unwrap();
    let spare = directory.path().join("0000000000000001.spare");
    std::fs::remove_file(&spare).unwrap();
    std::fs::create_dir(&spare).unwrap();
    log.discard();
    journal.reclaim().unwrap_err();
    assert_eq!(taken(directory.path()).1, 0);
}
