//! Histories of one node or of a cluster whose journals regroup their files all the time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::{SimDisk, append_next};
use thetis_journal::verify::verify;
use thetis_journal::{Journal, Options, Regrouping};
use thetis_types::{Durability, Offset, StreamId, schedule};

use crate::chance::{Tally, below, once_in, one_of};
use crate::{Outcome, Setting, cluster, history, run};

const STREAMS: u64 = 4;
const ENTRIES: u64 = 30;
/// More calls of the disk than it takes to regroup those, and to remove the old files.
const CALLS_MAX: u64 = 90;

/// Faults in `crates/storage/journal`, which [`play_cut_regrouping`] finds.
pub const REGROUP_FAULTS: [&str; 3] = [
    "regroup: the new files are not flushed",
    "regroup: the new files stand behind an open one",
    "regroup: the new names are not flushed",
];

/// Plays a history of one node with an odd seed, and of a cluster with an even one.
#[must_use]
pub fn play_regrouping(setting: Setting) -> Outcome {
    match setting.seed % 2 {
        1 => run(setting, history::play_regrouping),
        _ => cluster::play_regrouping(setting),
    }
}

/// What a node does at each interval of maintenance.
pub(crate) fn regroup(journal: &Journal, tally: &Tally) {
    let how = Regrouping { after: Duration::ZERO, bytes_per_second: one_of(&[64 << 10, 64 << 20]) };
    match journal.regroup(how) {
        Ok(None) => {}
        Ok(Some(report)) => {
            schedule::note(format_args!("{report:?}"));
            tally.count("regrouped");
            if !once_in(3) {
                // One that fails leaves its work to the next.
                let _ = journal.reclaim();
            }
        }
        Err(error) => {
            schedule::note(format_args!("regroup: {error}"));
            tally.count("regrouping failed");
        }
    }
}

/// Plays one regrouping of a journal, during which the power fails at any call of the disk.
#[must_use]
pub fn play_cut_regrouping(setting: Setting) -> Outcome {
    run(setting, |tally| {
        let disk = SimDisk::new(schedule::draw());
        let journal = open(&disk);
        append(&journal, ENTRIES, Durability::Disk);
        append(&journal, 3, Durability::Os);
        disk.crash_after(below(CALLS_MAX));
        regroup(&journal, &tally);
        let left = if once_in(4) { disk.kill() } else { disk.crash() };
        drop(journal);

        let journal = open(&left);
        check(&journal);
        regroup(&journal, &tally);
        journal.reclaim().expect("the disk works");
        check(&journal);
        journal.close().expect("the disk works");
        let findings = verify(&left, |_| {}).expect("the disk works").findings;
        assert!(findings.is_empty(), "{findings:?}");
    })
}

fn open(disk: &SimDisk) -> Journal {
    let (file_bytes, os_flush_interval) = (32 << 10, Duration::from_secs(60));
    let options = Options {
        file_bytes,
        first_file_bytes: file_bytes,
        os_flush_interval,
        ..Options::default()
    };
    let (journal, found) = Journal::open(Arc::new(disk.clone()), options).expect("it opens");
    assert!(found.damage.is_empty(), "ACK-DURABLE: a crash left damage: {:?}", found.damage);
    journal
}

fn payload(stream: u64, offset: u64) -> Bytes {
    [stream, offset].map(u64::to_le_bytes).concat().repeat(31).into()
}

/// So many entries for each stream, in turn.
fn append(journal: &Journal, entries: u64, level: Durability) {
    let append = |id| append_next(&journal.log(StreamId(id)), |offset| payload(id, offset));
    let all = (0..entries).flat_map(|_| 1..=STREAMS).map(|id| append(id).expect("the disk works"));
    journal.wait(all.max().expect("there are some"), level).expect("the disk works");
}

fn check(journal: &Journal) {
    for (stream, offset) in (1..=STREAMS).flat_map(|id| (0..ENTRIES).map(move |at| (id, at))) {
        let read = journal.log(StreamId(stream)).read(Offset(offset), Offset(offset + 1), 1);
        let read = read.map(|entries| Vec::from_iter(entries.into_iter().map(|it| it.payload)));
        let is_there = read.is_ok_and(|it| it == [payload(stream, offset)]);
        assert!(is_there, "ACK-DURABLE: offset {offset} of stream {stream} is lost");
    }
}
