//! Which files are worth regrouping, and when (`docs/design/regrouping.md`). Decides and remembers; does no I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use thetis_types::sync::Mutex;
use thetis_types::{Offset, StreamId, within_reach};

use crate::format::file::FRAMES_AT;
use crate::format::footer::RunRecord;
use crate::format::frame::HEADER;

/// Size from which a device reads contiguous records of one stream at full speed.
pub(crate) const LARGE_PIECE_BYTES: u64 = 256 << 10;
/// A batch takes no more files once its streams have this many bytes on average.
const PIECE_BYTES_WANTED: u64 = 4 << 20;
/// The average bytes per stream that are enough for a batch if no more files are about to be due.
const PIECE_BYTES_MIN: u64 = 2 * LARGE_PIECE_BYTES;
/// Maximum files in a batch. Regrouping needs their disk space a second time, and a descriptor for each.
pub(crate) const BATCH_FILES_MAX: usize = 64;
/// Maximum runs in a batch. Each takes about 250 bytes of memory during the regrouping.
const BATCH_RUNS_MAX: usize = 1 << 17;
/// A batch that stays small is regrouped anyway once its oldest file has waited this multiple of [`Regrouping::after`].
pub(crate) const WAITS_MAX: u32 = 24;
/// If the streams of a batch have fewer entries than this on average, regrouping saves too few requests.
const ENTRIES_PER_STREAM_MIN: u64 = 4;

/// When a journal regroups, and how fast.
#[derive(Clone, Copy, Debug)]
pub struct Regrouping {
    /// How long a full file waits before it is regrouped. Records that are trimmed within this time are never copied.
    pub after: Duration,
    /// Bytes read and written each second, by all replicas together.
    pub bytes_per_second: u64,
}

/// What a journal keeps for regrouping.
#[derive(Default)]
pub(crate) struct State {
    /// Held by the one regrouping that runs.
    pub(crate) seen: Mutex<Seen>,
    /// Held while new files get their names. The directory is not unlocked in the meantime.
    pub(crate) publishing: Mutex<()>,
    /// Bytes of the files written since the open.
    pub(crate) written_bytes: AtomicU64,
    /// Live bytes in the files that were due at the last check.
    pub(crate) due_bytes: AtomicU64,
}

/// State from earlier checks.
#[derive(Default)]
pub(crate) struct Seen {
    /// Since when each full file has been waiting, by sequence number. `None`: it will not be regrouped.
    pub(crate) since: BTreeMap<u64, Option<Duration>>,
    /// The streams' trim offsets at two earlier times, the older set first, and the time at which the newer set was recorded.
    trims: [HashMap<StreamId, Offset>; 2],
    trims_at: Option<Duration>,
}

impl Seen {
    /// Notes the trim offsets once in each `period`.
    pub(crate) fn note_trims(
        &mut self,
        now: Duration,
        period: Duration,
        trims: impl FnOnce() -> HashMap<StreamId, Offset>,
    ) {
        match self.trims_at {
            Some(at) if now.saturating_sub(at) < period => return,
            Some(_) => self.trims = [std::mem::take(&mut self.trims[1]), trims()],
            None => {
                let trims = trims();
                self.trims = [trims.clone(), trims];
            }
        }
        self.trims_at = Some(now);
    }

    /// Predicts a stream's trim offset one to two periods from now, assuming that it advances at its recent rate.
    pub(crate) fn expected_trim(&self, stream: StreamId, trim: Offset) -> Offset {
        let before = self.trims[0].get(&stream).copied().unwrap_or_default();
        Offset(trim.0.saturating_add(trim.0.saturating_sub(before.0)))
    }
}

/// The live bytes of a file.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Live {
    pub(crate) bytes: u64,
    /// Bytes in small entries that are interleaved with other streams.
    pub(crate) scattered_bytes: u64,
    /// Bytes that are about to be trimmed.
    expiring_bytes: u64,
}

impl Live {
    /// Adds `bytes` of a run in a file whose frames take `file_bytes`.
    pub(crate) fn add(&mut self, run: &RunRecord, bytes: u64, file_bytes: u64, expires: bool) {
        // If a run fills two thirds of the file, reading the rest along with it costs little.
        let own_bytes = FRAMES_AT + run.bytes + u64::from(run.rows) * HEADER as u64;
        let has_neighbours = 3 * own_bytes < within_reach(2, 4) * file_bytes;
        let is_small = run.bytes < LARGE_PIECE_BYTES * u64::from(run.rows);
        self.bytes += bytes;
        if expires {
            self.expiring_bytes += bytes;
        } else if has_neighbours && is_small && !run.relocated {
            self.scattered_bytes += bytes;
        }
    }

    /// Whether to regroup the file, which copies all its live bytes so that it can be removed. That is worthwhile if
    /// more than an eighth of those bytes are scattered, and at most a quarter are about to be trimmed.
    pub(crate) fn is_worth_regrouping(&self) -> bool {
        self.scattered_bytes > self.bytes / 8 && self.expiring_bytes <= self.bytes / 4
    }

    /// Whether it may be worth regrouping later.
    pub(crate) fn may_become_worth_it(&self) -> bool {
        self.scattered_bytes + self.expiring_bytes > 0
    }
}

/// A file that is due, and worth regrouping.
pub(crate) struct Due {
    pub(crate) live_bytes: u64,
    pub(crate) entries: u64,
    /// The stream of each run.
    pub(crate) streams: Vec<StreamId>,
}

/// What a batch that is not full may wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outlook {
    /// Younger files will be due.
    MoreFiles,
    /// The journal may get more records.
    MoreRecords,
    /// It has waited long enough.
    Nothing,
}

/// What to do with the first files. The variants hold the number of files.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Batch {
    Regroup(usize),
    /// Their streams have too few entries each.
    PassOver(usize),
    Wait,
}

/// The next batch of `files`, with at most `bytes_max`. A record is regrouped only once, so a batch waits until its pieces
/// are large.
pub(crate) fn next_batch(files: &[Due], bytes_max: u64, outlook: Outlook) -> Batch {
    let (mut count, mut bytes, mut entries, mut runs) = (0, 0, 0, 0);
    let mut streams = HashSet::<StreamId>::new();
    let mut is_full = false;
    for file in files {
        runs += file.streams.len();
        is_full = bytes + file.live_bytes > bytes_max || (count > 0 && runs > BATCH_RUNS_MAX);
        if is_full {
            break;
        }
        (count, bytes, entries) = (count + 1, bytes + file.live_bytes, entries + file.entries);
        streams.extend(&file.streams);
        is_full = count == BATCH_FILES_MAX || bytes >= PIECE_BYTES_WANTED * streams.len() as u64;
        if is_full {
            break;
        }
    }
    let streams = streams.len() as u64;
    let is_ready = match outlook {
        Outlook::MoreFiles => is_full,
        Outlook::MoreRecords => is_full || bytes >= PIECE_BYTES_MIN * streams,
        Outlook::Nothing => true,
    };
    if count == 0 || !is_ready {
        return Batch::Wait;
    }
    let saves_requests = entries >= within_reach(ENTRIES_PER_STREAM_MIN, 1) * streams;
    match saves_requests && files[0].streams.len() <= BATCH_RUNS_MAX {
        true => Batch::Regroup(count),
        false => Batch::PassOver(count),
    }
}

/// The newest `count` of the due files, given their journal `positions`; `None` unless two such batches are due. Regrouping
/// is behind then, and the newest files will be read longest.
///
/// A batch spans no large gap, because its oldest records keep their space until its newest expire.
pub(crate) fn newest_batch(positions: &[Range<u64>], count: usize) -> Option<Range<usize>> {
    let are_close = |files: &[Range<u64>]| {
        let bytes: u64 = files.iter().map(|file| file.end - file.start).sum();
        files[count - 1].end <= files[0].start + 2 * bytes
    };
    let start = positions.windows(count).rposition(are_close)?;
    (positions.len() >= 2 * count).then_some(start..start + count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: u64 = 64 << 20;

    fn batch(files: usize, streams: u64, bytes_max: u64, outlook: Outlook) -> Batch {
        let due = |_| Due {
            live_bytes: FILE,
            entries: 60_000,
            streams: (0..streams).map(StreamId).collect(),
        };
        next_batch(&Vec::from_iter((0..files).map(due)), bytes_max, outlook)
    }

    #[test]
    fn a_backlog_begins_with_the_newest_files_of_similar_age() {
        let newest = |files: &[u64]| {
            newest_batch(&Vec::from_iter(files.iter().map(|it| it * FILE..(it + 1) * FILE)), 2)
        };
        assert_eq!(newest(&[1, 2, 3]), None, "not behind");
        assert_eq!(newest(&[1, 2, 3, 5]), Some(2..4));
        assert_eq!(newest(&[1, 2, 3, 90]), Some(1..3));
        assert_eq!(newest(&[10, 20, 30, 40]), None);
    }

    #[test]
    fn a_batch_waits_until_its_pieces_are_large() {
        use Outlook::{MoreFiles, MoreRecords, Nothing};
        const ANY: u64 = u64::MAX;
        assert_eq!(batch(64, 10, ANY, MoreFiles), Batch::Regroup(1));
        assert_eq!(batch(64, 200, ANY, MoreFiles), Batch::Regroup(13));
        assert_eq!(batch(64, 2_000, ANY, MoreFiles), Batch::Regroup(64));
        assert_eq!(batch(32, 2_000, ANY, MoreFiles), Batch::Wait);
        assert_eq!(batch(32, 2_000, ANY, MoreRecords), Batch::Regroup(32));
        assert_eq!(batch(2, 2_000, ANY, MoreRecords), Batch::Wait);
        assert_eq!(batch(2, 2_000, ANY, Nothing), Batch::Regroup(2));
        assert_eq!(batch(1, 20_000, ANY, Nothing), Batch::PassOver(1));
        assert_eq!(batch(64, 2_000, 10 * FILE, MoreFiles), Batch::Regroup(10));
        assert_eq!(batch(64, 2_000, FILE - 1, Nothing), Batch::Wait, "no room");
    }
}
