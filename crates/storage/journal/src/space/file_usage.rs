//! Reports the live data in each file, which explains why the file is still there. Changes nothing; `reclaim` removes
//! files.

use std::sync::atomic::Ordering;

use thetis_types::{ColdSort, StreamId};

use crate::journal::Journal;
use crate::space::reclaim_policy::Filling;
use crate::space::reserve::Space;

/// A file of the journal, and the live data that prevents its removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUse {
    /// Its name.
    pub file: String,
    /// Bytes on disk.
    pub bytes: u64,
    /// Bytes of live frames.
    pub live_bytes: u64,
    /// Whether it is still written to, or waits to be sealed.
    pub is_open: bool,
    /// Whether it has fenced-off damage: then it is kept as evidence.
    pub is_damaged: bool,
    /// Whether it has so little live data that a reclaim copies that data out and removes the file.
    pub goes: bool,
    /// The streams with live data in the file and their live bytes, largest first.
    pub streams: Vec<(StreamId, u64)>,
}

impl Journal {
    /// The free space of its fullest disk.
    #[must_use]
    pub fn space(&self) -> Space {
        self.shared.disk.space(self.shared.options.file_bytes)
    }

    /// All files, oldest first, as they are at one moment. Walks all streams.
    #[must_use]
    pub fn holders(&self) -> Vec<FileUse> {
        let files: Vec<_> = self.shared.files.read().values().cloned().collect();
        let mut by_file = self.runs_in(|_| true);
        let uses = files.iter().map(|file| {
            let runs = by_file.remove(&file.header.sequence).unwrap_or_default();
            let live = runs.iter().map(|(stream, run)| {
                let bytes = stream.index.lock().live_bytes(run);
                (stream.id, bytes)
            });
            let mut streams: Vec<_> = live.filter(|(_, bytes)| *bytes > 0).collect();
            streams.cold_sort_by_key(|(id, bytes)| (std::cmp::Reverse(*bytes), *id));
            let live_bytes = streams.iter().map(|(_, bytes)| bytes).sum::<u64>();
            let bytes = file.disk_bytes();
            FileUse {
                file: file.name(),
                bytes,
                // Live bytes are an estimate, so cap them at the file's size.
                live_bytes: live_bytes.min(bytes),
                is_open: !file.sealed.load(Ordering::Acquire),
                is_damaged: !file.fences.lock().is_empty(),
                goes: false,
                streams,
            }
        });
        let mut uses: Vec<_> = uses.collect();
        let may_go = |file: &FileUse| !file.is_open && !file.is_damaged;
        let fillings = files.iter().zip(&uses).filter(|(_, it)| may_go(it));
        let fillings = fillings.map(|(file, it)| Filling::of(file, it.live_bytes));
        let evacuated = self.shared.worth_evacuating(fillings, u64::MAX);
        for (file, it) in files.iter().zip(&mut uses) {
            let is_evacuated = evacuated.contains(&file.header.sequence);
            it.goes = may_go(it) && (it.live_bytes == 0 || is_evacuated);
        }
        uses
    }
}
