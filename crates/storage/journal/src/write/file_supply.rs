//! The files that are prepared ahead of the appends: how many there should be, their numbers, and which is used next.
//! `prepare` creates them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::files::JournalFile;
use crate::format::BLOCK;
use crate::format::file::FRAMES_AT;
use crate::format::frame::HEADER;

/// If a file fills in less than this time, [`BUSY_AHEAD`] files are prepared ahead. One is normally enough, but the
/// device or the processor is sometimes busy, and the extra files cover those delays. An idle journal uses the space of
/// only one prepared file.
const BUSY_FILE_TIME: Duration = Duration::from_secs(2);

/// Number of files prepared ahead in a busy journal. If files fill faster than one is made, they are made in parallel.
const BUSY_AHEAD: usize = 3;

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
    /// When the active file became active.
    since: Duration,
    pub(crate) request: FileRequest,
    /// The error, if preparing the last file failed because the disk was full.
    pub(crate) full: Option<Arc<str>>,
    pub(crate) next_sequence: u64,
    pub(crate) next_base: u64,
}

impl FileSupply {
    pub(crate) fn new(next_sequence: u64, next_base: u64) -> FileSupply {
        FileSupply { next_sequence, next_base, ..FileSupply::default() }
    }

    /// Decides how many files to keep prepared. Called at time `now`, when the active file is left with `filled` bytes.
    pub(crate) fn plan_ahead(&mut self, filled: u64, file_bytes: u64, now: Duration) {
        let took = now.saturating_sub(std::mem::replace(&mut self.since, now));
        // A file that was small, or was left early, is no sign of a busy journal.
        let is_busy = filled >= file_bytes / 2 && took < BUSY_FILE_TIME;
        self.ahead = if is_busy { BUSY_AHEAD } else { 1 };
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
