//! The files that are prepared ahead of the appends: how many there should be, their numbers, and which is used next.
//! `prepare` creates them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::Durability;

use crate::files::JournalFile;
use crate::format::file::{FRAMES_AT, FileHeader};
use crate::format::frame::HEADER;
use crate::format::{BLOCK, mem};

/// If a file fills in less than this time, [`BUSY_AHEAD`] files are prepared ahead. One is normally enough, but the
/// device or the processor is sometimes busy, and the extra files cover those delays. An idle journal uses the space of
/// only one prepared file.
const BUSY_FILE_TIME: Duration = Duration::from_secs(2);

/// Number of files prepared ahead in a busy journal. If files fill faster than one is made, they are made in parallel.
const BUSY_AHEAD: usize = 3;

/// A file for direct writes, or of a journal that grows with its load, is at most this many times as large as the active file...
const GROWTH_MAX: u64 = 4;
/// ...but a small file that fills fast is followed by one this many times as large.
const BUSY_GROWTH_MAX: u64 = 16;
const SMALL_FILE_BYTES_MAX: u64 = 1 << 20;

/// The state of the request for a new file, shared by appends and the preparer.
#[derive(Default)]
pub(crate) enum FileRequest {
    /// No append is waiting.
    #[default]
    Idle,
    /// An append waits for a file with room for this many bytes of frames.
    Wanted(u64),
    /// The file could not be created; `full` says whether the disk was out of space.
    Failed { full: bool, reason: Arc<str> },
}

/// The next files of a journal. The writer's lock guards it.
#[derive(Default)]
pub(crate) struct FileSupply {
    /// Whether the preparer has nothing to do.
    pub(crate) is_preparer_idle: bool,
    /// Prepared files that turned out too small, to be removed.
    pub(crate) unwanted: Vec<Arc<JournalFile>>,
    /// Files prepared ahead, and how many there should be.
    pub(crate) prepared: VecDeque<Arc<JournalFile>>,
    pub(crate) ahead: usize,
    /// The size that files reach.
    pub(crate) file_bytes: u64,
    /// Whether the files stay small, and none is prepared ahead, while little is written.
    pub(crate) grows_with_load: bool,
    /// Whether the last file was prepared for direct writes.
    pub(crate) was_direct: bool,
    /// The position from which a file is prepared ahead, if none is yet.
    ahead_from: Option<u64>,
    /// When the active file became active.
    since: Duration,
    pub(crate) request: FileRequest,
    /// The error, if preparing the last file failed because the disk was full.
    pub(crate) full: Option<Arc<str>>,
    pub(crate) next_sequence: u64,
    pub(crate) next_base: u64,
}

impl FileSupply {
    pub(crate) fn new(next_sequence: u64, next_base: u64, file_bytes: u64) -> FileSupply {
        FileSupply { next_sequence, next_base, file_bytes, ..FileSupply::default() }
    }

    /// Decides when the file after the `first` one is prepared.
    pub(crate) fn plan_second(&mut self, first: &FileHeader) {
        match self.grows_with_load {
            true => self.defer(first),
            false => self.ahead = 1,
        }
    }

    /// Decides how many files to keep prepared. Called at time `now`, when the active file is left with `filled` bytes for `next`.
    pub(crate) fn plan_ahead(&mut self, filled: u64, next: &FileHeader, now: Duration) {
        let took = now.saturating_sub(std::mem::replace(&mut self.since, now));
        // A file that was small, or was left early, is no sign of a busy journal.
        let is_busy = filled >= self.file_bytes / 2 && took < BUSY_FILE_TIME;
        self.ahead = if is_busy { BUSY_AHEAD } else { 1 };
        self.ahead_from = None;
        if self.grows_with_load
            && !is_busy
            && (took >= BUSY_FILE_TIME || filled < SMALL_FILE_BYTES_MAX)
        {
            self.defer(next);
        }
    }

    /// Plans as for a slow journal, if `active` has not filled in time; the journal ends at `end`. Otherwise returns the time
    /// after which to ask again.
    pub(crate) fn end_burst(
        &mut self,
        active: &FileHeader,
        end: u64,
        now: Duration,
    ) -> Option<Duration> {
        if !self.grows_with_load || self.ahead == 0 {
            return None;
        }
        let left = (self.since + BUSY_FILE_TIME).saturating_sub(now);
        if !left.is_zero() {
            return Some(left);
        }
        self.defer(active);
        self.note_end(end);
        let kept = self.ahead.min(self.prepared.len());
        self.unwanted.extend(self.prepared.drain(kept..));
        None
    }

    /// Prepares no file until `active` is half full.
    fn defer(&mut self, active: &FileHeader) {
        self.ahead = 0;
        self.ahead_from = Some(active.base + active.bytes / 2);
    }

    /// Notes that the journal ends at `end`. Returns true if the next file is to be prepared from now on.
    #[inline]
    pub(crate) fn note_end(&mut self, end: u64) -> bool {
        let is_due = self.ahead_from.is_some_and(|from| end >= from);
        if is_due {
            (self.ahead, self.ahead_from) = (1, None);
        }
        is_due
    }

    /// Prepares ahead no more than `bytes_max`, but at least one file.
    pub(crate) fn limit_ahead(&mut self, mut bytes_max: u64, unflushed_bytes_max: u64) {
        if self.grows_with_load {
            // With a small budget, the zeros of several files would take too much of the page cache.
            bytes_max = bytes_max.min(unflushed_bytes_max / 2);
        }
        self.ahead = self.ahead.min(mem(bytes_max / self.file_bytes).max(1));
    }

    /// A level for which a file is prepared as the last one was.
    pub(crate) fn last_level(&self) -> Durability {
        if self.was_direct { Durability::Disk } else { Durability::Memory }
    }

    pub(crate) fn stop_preparing(&mut self) {
        (self.ahead, self.ahead_from) = (0, None);
    }

    /// Whether the preparer may have a file to prepare.
    pub(crate) fn is_preparing(&self) -> bool {
        self.ahead > 0 || self.wanted().is_some()
    }

    /// The usual size of the file after one of `active_bytes`, at time `now`.
    ///
    /// PERF: the zeros of a file for direct writes are written while the active file fills, and they delay its flushes. The
    /// first file is small, so sizes grow gradually.
    pub(crate) fn next_bytes(&self, active_bytes: u64, is_direct: bool, now: Duration) -> u64 {
        let is_fast = self.grows_with_load && now.saturating_sub(self.since) < BUSY_FILE_TIME;
        let growth = match (is_fast, is_direct) {
            // The active file is left before it is half full.
            _ if self.ahead_from.is_some() => 1,
            (true, _) if active_bytes <= SMALL_FILE_BYTES_MAX => BUSY_GROWTH_MAX,
            (true, false) => BUSY_GROWTH_MAX,
            (false, false) if !self.grows_with_load => u64::MAX,
            _ => GROWTH_MAX,
        };
        self.file_bytes.min(active_bytes.saturating_mul(growth))
    }

    /// Bytes of frames that the next file to prepare must have room for, if there is to be one.
    pub(crate) fn wanted(&self) -> Option<u64> {
        match self.request {
            FileRequest::Wanted(bytes) => Some(bytes),
            FileRequest::Idle => (self.prepared.len() < self.ahead).then_some(0),
            FileRequest::Failed { .. } => None,
        }
    }

    /// How many files to prepare at once, when there is one to prepare.
    pub(crate) fn missing(&self) -> usize {
        self.ahead.saturating_sub(self.prepared.len()).max(1)
    }

    /// Takes the next prepared file with room for `bytes` of frames; a mapped one if `needs_mapped`. Prepared
    /// files before it are discarded, because files must be used in sequence order.
    pub(crate) fn take_prepared(
        &mut self,
        bytes: u64,
        needs_mapped: bool,
    ) -> Option<Arc<JournalFile>> {
        while let Some(file) = self.prepared.pop_front() {
            if has_room(&file, bytes) && (file.is_mapped() || !needs_mapped) {
                return Some(file);
            }
            self.unwanted.push(file);
        }
        None
    }

    /// Whether a prepared file is mapped and has room for `bytes` of frames.
    #[inline]
    pub(crate) fn has_mapped(&self, bytes: u64) -> bool {
        self.prepared.iter().any(|file| file.is_mapped() && has_room(file, bytes))
    }

    /// Has all prepared files removed.
    pub(crate) fn discard_prepared(&mut self) {
        self.unwanted.extend(self.prepared.drain(..));
    }
}

/// Whether frames of at most `bytes` fit into a fresh file.
fn has_room(file: &JournalFile, bytes: u64) -> bool {
    file_bytes_for(bytes) <= file.header.bytes
}

/// The size that a new file needs so that `Writer::fits` accepts `bytes` of frames after the initial frame, which
/// names the preceding file.
pub(crate) fn file_bytes_for(bytes: u64) -> u64 {
    (FRAMES_AT + HEADER as u64 + BLOCK).saturating_add(bytes)
}
