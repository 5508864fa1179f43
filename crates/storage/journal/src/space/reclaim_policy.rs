//! The reclaim policy: when a reclaim is worthwhile, and which files are worth copying live entries out of.
//!
//! This module only decides; `reclaim` copies and removes. The stream's owner decides what is dead (`Log::trim`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_types::ColdSort;
use thetis_types::sync::{Mutex, quiet};

use crate::disk::Disk;
use crate::files::JournalFile;
use crate::format::BLOCK;
use crate::index::{Run, Stream};

/// Number of files that fill between two reclaims. Each reclaim moves the data that stays live, so fewer reclaims write
/// less, but need more disk space.
const FILES_BETWEEN: u64 = 2;
/// If the disk has room for fewer files than this, every file that fills triggers a reclaim.
pub(crate) const FREE_FILES_MIN: u64 = 8;

/// A file is evacuated only if at most `1 / EVACUATE_SHARE` of it is live, so each byte copied frees at least two.
const EVACUATE_SHARE: u64 = 3;
/// A file is always evacuated if at most `1 / EVACUATE_SHARE_ALWAYS` of it is live. Fuller files are evacuated only to
/// meet the space bound in [`worth_evacuating`], because most recently written data soon dies anyway.
const EVACUATE_SHARE_ALWAYS: u64 = 16;
/// A regrouped file is always evacuated if at most `1 / EVACUATE_SHARE_REGROUPED` of it is live. The share is small
/// because such a file spans a long time, so a reclaim would often copy its data just before that data is trimmed.
const EVACUATE_SHARE_REGROUPED: u64 = 256;
/// Dead bytes tolerated in files with live data: this many files' worth, plus one dead byte for each live byte.
const DEAD_FILES_MAX: u64 = 2;
/// Live bytes that one reclaim may copy even if little was written since the previous one.
const EVACUATE_BYTES_MIN: u64 = 64 << 20;
/// While space is low, a file is evacuated if `1 / DEAD_SHARE_LOW` of it is dead.
pub(crate) const DEAD_SHARE_LOW: u64 = 3;
/// The same while producers are refused. Copying is then the only way to take records again.
pub(crate) const DEAD_SHARE_FULL: u64 = 16;
/// Bytes of header and padding that the copies would take again. They do not count as dead.
const OVERHEAD_BYTES: u64 = 3 * BLOCK;

type Listener = Arc<dyn Fn() + Send + Sync>;

/// Runs with their streams.
pub(crate) type Runs = Vec<(Arc<Stream>, Run)>;
/// Runs by the sequence number of their file.
pub(crate) type FileRuns = BTreeMap<u64, Runs>;
/// A file to remove, and the runs in it.
pub(crate) type Victim = (Arc<JournalFile>, Runs);

/// Work that one reclaim leaves unfinished for the next one.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// Removed, but perhaps not durably.
    pub(crate) going: Vec<Victim>,
    /// Runs of files that were evacuated but not yet removed. The index no longer lists these runs. Without this field,
    /// the following could happen:
    ///
    /// 1. A file is evacuated. It holds dead entries of another stream, too, between those of other files.
    /// 2. The disk is too full for the trim mark that explains their absence, so the file stays.
    /// 3. The file seems to belong to no stream and is removed without the mark, so the next open finds a hole.
    pub(crate) evacuated: FileRuns,
    /// Files that are being regrouped. They are not removed, so trim marks are still written for the holes after their
    /// entries.
    pub(crate) held: BTreeSet<u64>,
}

/// Counts the bytes sealed since the last reclaim began, and notifies a listener when a reclaim is worthwhile.
pub(crate) struct Garbage {
    file_bytes: u64,
    sealed_bytes: AtomicU64,
    listener: Mutex<Option<Listener>>,
    /// Held by the one reclaim that runs.
    pub(crate) unfinished: Mutex<Unfinished>,
    /// Why the oldest full file cannot be sealed. Only sealed files are reclaimed.
    pub(crate) seal_failure: Mutex<Option<String>>,
    /// Whether there is a list of the files. Held while it is written, and while files are removed; no simulation keeps one.
    pub(crate) keeps_file_list: quiet::Mutex<bool>,
    /// What is wrong with damaged files that have live entries, by name.
    pub(crate) damaged: Mutex<BTreeMap<String, String>>,
}

impl Garbage {
    pub(crate) fn new(file_bytes: u64) -> Garbage {
        Garbage {
            file_bytes,
            sealed_bytes: AtomicU64::new(0),
            listener: Mutex::default(),
            unfinished: Mutex::default(),
            seal_failure: Mutex::default(),
            keeps_file_list: quiet::Mutex::default(),
            damaged: Mutex::default(),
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
        disk.space(self.file_bytes).free_bytes < FREE_FILES_MIN * self.file_bytes
    }

    /// An append or a new file was refused because the disk is full.
    pub(crate) fn lacks_room(&self) {
        self.tell();
    }

    /// Records the start of a reclaim, and returns how many live bytes it may copy: half of the bytes written since the
    /// last reclaim. Reclaiming thus keeps pace with appends, and copying stays a fixed share of all writes.
    pub(crate) fn begin_reclaim(&self) -> u64 {
        (self.sealed_bytes.swap(0, Ordering::Relaxed) / 2).max(EVACUATE_BYTES_MIN)
    }

    /// Sets the listener, and calls it at once if disk space is low.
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
    pub(crate) dead_bytes: u64,
    pub(crate) is_regrouped: bool,
}

impl Filling {
    pub(crate) fn of(file: &JournalFile, live_bytes: u64) -> Filling {
        let (bytes, is_regrouped) = (file.disk_bytes(), file.is_regrouped());
        let dead_bytes = file.data_end().saturating_sub(live_bytes + OVERHEAD_BYTES);
        Filling { sequence: file.header.sequence, bytes, live_bytes, dead_bytes, is_regrouped }
    }
}

/// Which of `files` to evacuate, by their sequence numbers, copying about `copied_bytes_max` at most.
///
/// The remaining files take at most twice their live bytes, plus two files of `file_bytes`. They may take three times
/// their live bytes if live and dead bytes are spread so evenly that more copying would cost more than it frees. With
/// `dead_share`, every file of which `1 / dead_share` is dead is evacuated too.
pub(crate) fn worth_evacuating(
    files: impl Iterator<Item = Filling>,
    file_bytes: u64,
    copied_bytes_max: u64,
    dead_share: Option<u64>,
) -> BTreeSet<u64> {
    let mut files: Vec<_> = files.filter(|file| file.live_bytes > 0).collect();
    files.cold_sort_by_key(|file| {
        // On a full disk, a file that is too large to copy now must not keep the smaller ones waiting.
        let excess = dead_share.map(|_| file.live_bytes.saturating_sub(copied_bytes_max));
        (excess, file.live_bytes.saturating_mul(1 << 20) / file.bytes.max(1), file.sequence)
    });
    let live_bytes: u64 = files.iter().map(|file| file.live_bytes).sum();
    let mut bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let bytes_max = 2 * live_bytes + DEAD_FILES_MAX * file_bytes;
    let mut copied_bytes = 0;
    let mut worth_it = BTreeSet::new();
    for file in files {
        let has_at_most = |share| file.live_bytes.saturating_mul(share) <= file.bytes;
        let is_needed = (bytes > bytes_max && has_at_most(EVACUATE_SHARE))
            || dead_share.is_some_and(|share| file.dead_bytes * share >= file.bytes);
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
            dead_bytes: FILE - live,
            is_regrouped: false,
        });
        worth_evacuating(files, FILE, copied_bytes_max, None).into_iter().collect()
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
