//! Finds room for the copies of an evacuation, also on a disk whose reserve is gone. `reclaim` makes the copies.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use thetis_types::{Offset, planted};

use crate::error::{AppendError, ReclaimError};
use crate::files::JournalFile;
use crate::format::frame::{frame_at, frame_bytes};
use crate::format::{BLOCK, block_ceil, file};
use crate::journal::{Journal, Log};
use crate::read::entries::view;
use crate::recovery::extent::seal_of;
use crate::shared::Shared;
use crate::space::reclaim_policy::{
    DEAD_SHARE_FULL, DEAD_SHARE_LOW, Filling, Runs, worth_evacuating,
};
use crate::space::reserve::Space;

impl Shared {
    /// [`worth_evacuating`] for the free space of the moment.
    pub(crate) fn worth_evacuating(
        &self,
        files: impl Iterator<Item = Filling>,
        copied_bytes_max: u64,
    ) -> BTreeSet<u64> {
        let is_low = self.measure().is_low() && !planted("journal: a full disk copies no more");
        let dead_share = if self.measured.is_full() { DEAD_SHARE_FULL } else { DEAD_SHARE_LOW };
        let dead_share = is_low.then_some(dead_share);
        worth_evacuating(files, self.options.file_bytes, copied_bytes_max, dead_share)
    }

    /// Frees the unwritten space of files that were created when there was much more room.
    pub(crate) fn release_large_files(&self, space: Space) {
        let bytes_max = 4 * space.file_bytes_max();
        let mut writer = self.writer.lock();
        if writer.supply.prepared.iter().any(|file| file.header.bytes > bytes_max) {
            writer.supply.discard_prepared();
            self.prepare.notify_one();
        }
        let active = writer.active.as_ref().map(|it| it.file.header);
        drop(writer);
        // Sealing truncates the file, and lets a reclaim remove it. If this fails, the next reclaim tries again.
        if let Some(large) = active.filter(|header| header.bytes > bytes_max) {
            let _ = self.go_on_behind(large.sequence);
        }
    }
}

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

    /// Removes a file and returns whether it existed. An earlier attempt may have removed it.
    pub(crate) fn remove_name(&self, name: String) -> Result<bool, ReclaimError> {
        match self.shared.disk.remove(&name) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(source) => Err(ReclaimError::Remove { file: name, source }),
        }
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
            self.shared.check_not_halted()?;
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
