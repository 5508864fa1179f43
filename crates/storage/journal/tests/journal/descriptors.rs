//! A process that has no file descriptor left goes on writing its journal. The limit is the process's, so the test runs
//! itself again in a process of its own.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use rustix::process::{Resource, getrlimit, setrlimit};
use thetis_journal::sim::append_next;
use thetis_journal::{Journal, Options, OsDisk};
use thetis_types::{Durability, Offset, StreamId};

#[test]
fn the_journal_goes_on_when_others_took_all_descriptors() {
    const DESCRIPTORS: u64 = 100;
    const ENTRIES: u64 = 400;
    const TEST: &str = "descriptors::the_journal_goes_on_when_others_took_all_descriptors";
    const IS_ALONE: &str = "THETIS_TEST_IS_ALONE";
    if std::env::var_os(IS_ALONE).is_none() {
        let mut again = Command::new(std::env::current_exe().unwrap());
        let output = again.args(["--exact", TEST]).env(IS_ALONE, "1").output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
        return;
    }
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, rustix::process::Rlimit { current: Some(DESCRIPTORS), ..limit })
        .unwrap();
    let directory = tempfile::tempdir().unwrap();
    let options = Options { file_bytes: 256 << 10, tail_cache_bytes: 0, ..Options::default() };
    let disk = Arc::new(OsDisk::new(directory.path()).unwrap());
    let (journal, _) = Journal::open(disk, options).unwrap();
    let log = journal.log(StreamId(1));
    let taken: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    assert!((taken.len() as u64) < DESCRIPTORS);
    // Forty files, each with two descriptors: more than were held back.
    for entry in 0..ENTRIES {
        let at = append_next(&log, |_| Bytes::from(vec![7; 25_000])).unwrap();
        journal.wait(at, Durability::Disk).unwrap();
        let read = log.read(Offset(entry / 2), Offset(entry / 2 + 1), 1).unwrap();
        assert_eq!(read[0].payload, vec![7; 25_000]);
    }
    // Nothing is sealed any more, so the reads themselves must close files.
    for entry in 0..ENTRIES {
        let read = log.read(Offset(entry), Offset(entry + 1), 1).unwrap();
        assert_eq!(read[0].payload, vec![7; 25_000]);
    }
    drop(taken);
}
