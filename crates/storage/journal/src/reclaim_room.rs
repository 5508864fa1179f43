//! Finds room for the copies of an evacuation, also on a disk whose reserve is gone. `reclaim` makes the copies.

use std::ops::Range;
use std::sync::Arc;

use thetis_types::Offset;

use crate::error::{AppendError, ReclaimError};
use crate::extent::seal_of;
use crate::files::JournalFile;
use crate::format::frame::{frame_at, frame_bytes};
use crate::format::{BLOCK, block_ceil, file};
use crate::journal::{Journal, Log};
use crate::read::view;
use crate::reclaim_policy::Runs;

impl Journal {
    /// Refuses an evacuation that cannot finish. It would take the last free space from the metadata.
    pub(crate) fn make_room_to_copy(
        &self,
        file: &Arc<JournalFile>,
        runs: &Runs,
        live_bytes: u64,
    ) -> Result<(), ReclaimError> {
        let refused = |source| ReclaimError::Append { file: file.name(), source };
        let space = self.shared.measure();
        if self.shared.writer.lock().fits(live_bytes) {
            return Ok(());
        }
        if !space.is_exhausted() {
            let full = || refused(AppendError::Full { reason: space.to_string().into() });
            return (live_bytes < space.free_bytes).then_some(()).ok_or_else(full);
        }
        // Files are tiny now, and their headers would take much of the room. So all copies go into one file.
        let bytes = live_bytes + live_bytes / 8;
        let reserve = || self.shared.reserve(&mut self.shared.writer.lock(), bytes);
        let is_full = || matches!(reserve(), Err(AppendError::Full { .. }));
        if is_full() {
            self.remove_spares()?;
            if is_full() {
                self.punch_dead_frames(file, runs, bytes);
            }
        }
        reserve().map_err(refused)
    }

    /// Files are valid without their spares, and the next open writes them again.
    fn remove_spares(&self) -> Result<(), ReclaimError> {
        let names = self.shared.disk.list().unwrap_or_default().into_iter();
        // INVARIANT(COLLECT-SAFE): a file with a damaged header or footer needs its spare.
        let is_sound =
            |it: &u64| matches!(seal_of(&*self.shared.disk, &file::name(*it)), Ok(Some(_)));
        let mut files = names.filter_map(|name| file::spare_sequence(&name)).filter(is_sound);
        files.try_for_each(|sequence| self.remove_name(file::spare_name(sequence)).map(drop))?;
        // Some file systems free the blocks only when they commit. If this fails, so does the next file.
        let _ = self.shared.disk.sync_dir();
        Ok(())
    }

    /// Frees the blocks of the file's dead frames, if they have at least `bytes`.
    ///
    /// CRASH: an open reads only the footer, and no reader reads a dead frame. `verify` reports the holes as damage
    /// until the next reclaim removes the file.
    fn punch_dead_frames(&self, file: &Arc<JournalFile>, runs: &Runs, bytes: u64) {
        // The first block of a range stays, because an open may read the first frame header of the file.
        let blocks = |it: Range<u64>| block_ceil(it.start + 1)..it.end - it.end % BLOCK;
        let holes = self.dead_frames(runs).into_iter().map(blocks).filter(|it| !it.is_empty());
        let holes = Vec::from_iter(holes);
        if holes.iter().map(|it| it.end - it.start).sum::<u64>() < bytes {
            return;
        }
        let punched = self.shared.io(file).and_then(|io| {
            holes.into_iter().try_for_each(|hole| io.punch(hole))?;
            io.sync()
        });
        if let Err(error) = punched {
            tracing::debug!(%error, file = file.name(), "could not free the blocks of dead entries");
        }
    }

    /// The ranges of a file that consist of dead frames, in order.
    ///
    /// INVARIANT(COLLECT-SAFE): each frame is known to be dead. The gaps between live frames would not do: they may
    /// hold duplicates that the next open prefers.
    fn dead_frames(&self, runs: &Runs) -> Vec<Range<u64>> {
        let mut frames = Vec::new();
        for (stream, run) in runs {
            let log = Log { journal: self.clone(), stream: Arc::clone(stream) };
            let Ok(rows) = log.rows(view(run, run.record.first, usize::MAX)) else { continue };
            let index = stream.index.lock();
            // The last entry of a live run may carry the head.
            let dead = rows.within(Offset(0), Offset(u64::MAX)).filter(|row| {
                row.end() <= index.trim && (row.end() < run.record.end || !index.is_live(run))
            });
            frames.extend(dead.map(|row| row.at..row.at + frame_bytes(row.payload_bytes.into())));
        }
        frames.sort_unstable_by_key(|frame| frame.start);
        frames.dedup_by(|next, before| {
            let is_adjacent = frame_at(before.end) == next.start;
            if is_adjacent {
                before.end = next.end;
            }
            is_adjacent
        });
        frames
    }
}
