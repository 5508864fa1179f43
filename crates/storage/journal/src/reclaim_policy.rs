//! What giving space back is worth: when a reclaim is, and which files are worth copying live entries out of.
//!
//! Decides and remembers; `reclaim` copies and removes. What may go is the owner's word (`Log::trim`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_types::sync::Mutex;

use crate::disk::Disk;
use crate::files::JournalFile;
use crate::index::{Run, Stream};

/// Files that fill between two reclaims. Whatever stays live moves with each reclaim, so fewer reclaims write less;
/// more files between them take more of the disk.
const FILES_BETWEEN: u64 = 2;
/// With less room on the disk than for so many files, each file that fills is worth a reclaim.
pub(crate) const FREE_FILES_MIN: u64 = 8;

/// At most one in so many bytes of a file that is evacuated is live, so each byte copied frees two at least.
const EVACUATE_SHARE: u64 = 3;
/// With only one live byte in so many a file is always evacuated. With more only where space is short of the bound
/// in [`worth_evacuating`]: most of what was written lately dies by itself soon.
const EVACUATE_SHARE_ALWAYS: u64 = 16;
/// The same for a regrouped file. It spans a long time, so a round would often find it about to die.
const EVACUATE_SHARE_REGROUPED: u64 = 256;
/// Files' worth of dead bytes that may stay in files with live ones, besides as many as are live.
const DEAD_FILES_MAX: u64 = 2;
/// Live bytes copied out of files in one call when little was written since the one before.
const EVACUATE_BYTES_MIN: u64 = 64 << 20;

type Listener = Arc<dyn Fn() + Send + Sync>;

/// Runs with their streams.
pub(crate) type Runs = Vec<(Arc<Stream>, Run)>;
/// Runs by the sequence number of their file.
pub(crate) type FileRuns = BTreeMap<u64, Runs>;
/// A file to remove, and the runs in it.
pub(crate) type Victim = (Arc<JournalFile>, Runs);

/// What a reclaim leaves to the next one.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// Removed, but perhaps not durably.
    pub(crate) going: Vec<Victim>,
    /// Runs of files that were evacuated and are still there. The index no longer tells of them:
    ///
    /// 1. A file is evacuated. It holds dead entries of another stream, too, between those of other files.
    /// 2. The disk is too full for the mark that explains their absence, so it stays.
    /// 3. Taken for a file of no stream, it is removed without the mark, and an open finds a hole.
    pub(crate) evacuated: FileRuns,
    /// Files that are being regrouped. They stay, so that marks are written for the holes behind their entries.
    pub(crate) held: BTreeSet<u64>,
}

/// What became full since the last reclaim began, and who is to be told when that is much.
pub(crate) struct Garbage {
    file_bytes: u64,
    sealed_bytes: AtomicU64,
    listener: Mutex<Option<Listener>>,
    /// Held by the one reclaim that runs.
    pub(crate) unfinished: Mutex<Unfinished>,
}

impl Garbage {
    pub(crate) fn new(file_bytes: u64) -> Garbage {
        Garbage {
            file_bytes,
            sealed_bytes: AtomicU64::new(0),
            listener: Mutex::default(),
            unfinished: Mutex::default(),
        }
    }

    /// A file is full and has its footer: from now on a reclaim can remove it.
    pub(crate) fn sealed(&self, file: &JournalFile, disk: &dyn Disk) {
        let bytes = file.disk_bytes();
        let sealed_bytes = self.sealed_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if sealed_bytes >= FILES_BETWEEN * self.file_bytes || self.is_short(disk) {
            self.tell();
        }
    }

    fn is_short(&self, disk: &dyn Disk) -> bool {
        disk.free_bytes().is_ok_and(|free| free < FREE_FILES_MIN * self.file_bytes)
    }

    /// The next file could not be made for want of room.
    pub(crate) fn lacks_room(&self) {
        self.tell();
    }

    /// A reclaim begins. Returns how many live bytes it may copy: half of what was written since the last one, so
    /// that it keeps pace with writing and copying stays a fixed share of it.
    pub(crate) fn begin_reclaim(&self) -> u64 {
        (self.sealed_bytes.swap(0, Ordering::Relaxed) / 2).max(EVACUATE_BYTES_MIN)
    }

    /// Calls `listener` from now on, and at once where room is short.
    pub(crate) fn listen(&self, listener: Listener, disk: &dyn Disk) {
        *self.listener.lock() = Some(listener);
        if self.is_short(disk) {
            self.tell();
        }
    }

    fn tell(&self) {
        // Not under the lock: the listener may set another one.
        let listener = self.listener.lock().clone();
        if let Some(listener) = listener {
            listener();
        }
    }
}

/// A sealed file without damage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filling {
    pub(crate) sequence: u64,
    pub(crate) bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) is_regrouped: bool,
}

impl Filling {
    pub(crate) fn of(file: &JournalFile, live_bytes: u64) -> Filling {
        let (bytes, is_regrouped) = (file.disk_bytes(), file.is_regrouped());
        Filling { sequence: file.header.sequence, bytes, live_bytes, is_regrouped }
    }
}

/// Which of `files` to evacuate, by their sequence numbers, copying about `copied_bytes_max` at most.
///
/// What stays of them takes at most twice its live bytes and two files of `file_bytes`; or three times, where live
/// and dead bytes are spread so evenly that copying more would cost more than it frees.
pub(crate) fn worth_evacuating(
    files: impl Iterator<Item = Filling>,
    file_bytes: u64,
    copied_bytes_max: u64,
) -> BTreeSet<u64> {
    let mut files: Vec<_> = files.filter(|file| file.live_bytes > 0).collect();
    files.sort_by_key(|file| {
        (file.live_bytes.saturating_mul(1 << 20) / file.bytes.max(1), file.sequence)
    });
    let live_bytes: u64 = files.iter().map(|file| file.live_bytes).sum();
    let mut bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let bytes_max = 2 * live_bytes + DEAD_FILES_MAX * file_bytes;
    let mut copied_bytes = 0;
    let mut worth_it = BTreeSet::new();
    for file in files {
        let has_at_most = |share| file.live_bytes.saturating_mul(share) <= file.bytes;
        let is_needed = bytes > bytes_max && has_at_most(EVACUATE_SHARE);
        let share =
            if file.is_regrouped { EVACUATE_SHARE_REGROUPED } else { EVACUATE_SHARE_ALWAYS };
        if !is_needed && !has_at_most(share) {
            continue;
        }
        copied_bytes += file.live_bytes;
        if copied_bytes > copied_bytes_max && !worth_it.is_empty() {
            break;
        }
        bytes -= file.bytes;
        worth_it.insert(file.sequence);
    }
    worth_it
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: u64 = 64 << 20;

    fn chosen(live_bytes: &[u64], copied_bytes_max: u64) -> Vec<u64> {
        let files = (0..).zip(live_bytes);
        let files = files.map(|(sequence, live)| Filling {
            sequence,
            bytes: FILE,
            live_bytes: *live,
            is_regrouped: false,
        });
        worth_evacuating(files, FILE, copied_bytes_max).into_iter().collect()
    }

    #[test]
    fn a_few_records_keep_no_file() {
        assert_eq!(chosen(&[1000, FILE, 0, 1000, FILE, FILE / 16], u64::MAX), [0, 3, 5]);
        let many = vec![1000; 100];
        assert_eq!(chosen(&many, u64::MAX).len(), 100);
    }

    #[test]
    fn what_dies_by_itself_is_not_copied() {
        // A topic that keeps so much: its oldest file dies bit by bit.
        assert!(chosen(&[FILE / 4, FILE, FILE, FILE], u64::MAX).is_empty());
        assert!(chosen(&[FILE / 4], u64::MAX).is_empty());
    }

    #[test]
    fn the_files_take_a_bounded_share_more_than_what_is_live() {
        for share in 3..=16 {
            let files = vec![FILE / share; 60];
            let stays = 60 - chosen(&files, u64::MAX).len() as u64;
            let bytes_max = 2 * (60 * FILE / share) + DEAD_FILES_MAX * FILE;
            assert!(stays * FILE <= bytes_max, "{stays} files of 1/{share} live bytes stay");
        }
        assert!(
            chosen(&[FILE / 2; 60], u64::MAX).is_empty(),
            "copying frees no more than it takes"
        );
    }

    #[test]
    fn one_call_copies_about_what_it_may() {
        assert_eq!(chosen(&[FILE / 4; 40], FILE), [0, 1, 2, 3]);
        assert_eq!(chosen(&[FILE / 4; 40], 1), [0], "always one, so it comes to an end");
    }
}
