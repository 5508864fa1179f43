//! A real process is killed at random moments while it opens its directory and appends.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use thetis::{Flush, Offset, Options, SystemEntropy, Thetis};
use thetis_types::clock::Entropy as _;

use crate::own_process::{again, given};

const KILLS: usize = 6;
/// The most records that are awaited before a kill. They fill a few files.
const RECORDS_MAX: u64 = 60;

fn open(dir: &Path, flush: Flush) -> Thetis {
    let mut options = Options::default().flush(flush);
    options.journal.file_bytes = 256 << 10;
    Thetis::open_with(dir, options).unwrap().0
}

/// Up to 32 kB that no other offset has.
fn value(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(usize::try_from(offset * 997 % 4_000 + 1).unwrap())
}

fn append_until_killed(dir: &Path, flush: Flush) {
    println!("\nacknowledged 0");
    let stream = open(dir, flush).stream("s").unwrap();
    for offset in stream.end().0..u64::MAX {
        println!("acknowledged {}", stream.append(value(offset)).unwrap().range.end.0);
    }
}

fn acknowledged_records_survive(test: &str, flush: Flush) {
    if let Some(dir) = given() {
        return append_until_killed(&dir, flush);
    }
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    for kill in 0..KILLS {
        let mut child = again(test, dir.path()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut ends = lines
            .filter_map(|line| line.unwrap().strip_prefix("acknowledged ")?.parse::<u64>().ok());
        // Every third kill hits the open that follows a crash.
        let records = if kill % 3 == 1 { 0 } else { 1 + SystemEntropy.next_u64() % RECORDS_MAX };
        let awaited = ends.nth(usize::try_from(records).unwrap()).expect("the writer failed");
        child.kill().unwrap();
        child.wait().unwrap();
        acknowledged = ends.fold(acknowledged.max(awaited), u64::max);
        if kill % 3 == 0 {
            continue;
        }
        let stream = open(dir.path(), flush).stream("s").unwrap();
        let mut end = 0;
        for record in stream.read(Offset(0)).unwrap() {
            let record = record.unwrap();
            assert!(record.offset.0 == end && record.value == value(end), "record {end}");
            end += 1;
        }
        assert!(end >= acknowledged, "{end} of {acknowledged} records after kill {kill}");
    }
}

#[test]
fn what_disk_acknowledged_survives_kills() {
    acknowledged_records_survive("killed::what_disk_acknowledged_survives_kills", Flush::Each);
}

#[test]
fn what_os_acknowledged_survives_kills() {
    acknowledged_records_survive("killed::what_os_acknowledged_survives_kills", Flush::Never);
}
