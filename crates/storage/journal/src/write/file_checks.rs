//! Checks that a file that is being appended to was not deleted, moved, replaced or overwritten. Writes to such a file
//! succeed, but the next open would not find them. A failed check halts the journal.
//!
//! Only files with a [`Place`] are checked. A replica has checks of its own, which lead to a repair.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use crate::disk::{File, Place, read_vec};
use crate::files::JournalFile;
use crate::format::file::FileHeader;
use crate::format::frame::{FrameHeader, HEADER, Salt};
use crate::format::{BLOCK, all_zero};
use crate::shared::Shared;
use crate::write::check_schedule::Checks;

const OVERWRITTEN: &str = "was overwritten";

impl Shared {
    /// Runs `write`, which flushes `files`, between the `checks` of those files. They are not durable, so they cannot be
    /// sealed or removed meanwhile.
    pub(crate) fn checked<'a>(
        &self,
        checks: Checks,
        files: impl Iterator<Item = &'a Arc<JournalFile>> + Clone,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        if checks == Checks::default() {
            return write();
        }
        let halt = |loss: String| io::Error::other(self.halt(loss).to_string());
        files.clone().try_for_each(|file| self.check_frames(file, checks.frames)).map_err(halt)?;
        write()?;
        files.filter(|_| checks.name).try_for_each(|file| self.check_name(file)).map_err(halt)
    }

    /// Checks the name of the active file. Reads nothing, so it does not wait for a device that hangs.
    pub(crate) fn check_active_name(&self) {
        let Some(file) = self.active() else { return };
        // A file that has filled up meanwhile may be sealed, or even reclaimed.
        let is_active = || self.active().is_some_and(|active| Arc::ptr_eq(&active, &file));
        if let Err(loss) = self.check_name(&file)
            && is_active()
        {
            self.halt(loss);
        }
    }

    /// Checks the name and the contents of the active file, after its last flush.
    pub(crate) fn check_at_close(&self) {
        let Some(file) = self.active() else { return };
        let frames = self.writer.lock().checks.at_close();
        if let Err(loss) = self.check_name(&file).and_then(|()| self.check_frames(&file, frames)) {
            self.halt(loss);
        }
    }

    fn active(&self) -> Option<Arc<JournalFile>> {
        let writer = self.writer.lock();
        let active = writer.active.as_ref().filter(|_| writer.poisoned.is_none());
        active.map(|active| Arc::clone(&active.file))
    }

    fn check_name(&self, file: &JournalFile) -> Result<(), String> {
        let io = file.io_if_open();
        let Some(place) = io.as_deref().and_then(File::place) else { return Ok(()) };
        match place.check(&file.name()) {
            Ok(Some(bytes)) if bytes != file.header.bytes => Err(loss(place, file, OVERWRITTEN)),
            Ok(_) => Ok(()),
            Err(lost) => Err(loss(place, file, lost)),
        }
    }

    fn check_frames(&self, file: &JournalFile, frames: [Option<u64>; 2]) -> Result<(), String> {
        let Some(io) = file.io_if_open() else { return Ok(()) };
        let Some(place) = io.place() else { return Ok(()) };
        let mut frames = frames.into_iter().flatten().filter(|at| file.positions().contains(at));
        // A read that fails says nothing about who wrote the file.
        let is_lost = |at| is_overwritten(&*io, file, at - file.header.base).unwrap_or(false);
        if frames.any(is_lost) { Err(loss(place, file, OVERWRITTEN)) } else { Ok(()) }
    }
}

/// Whether the frame at byte `at` has given way to an older copy of the file, or to another file. Other damage costs
/// only the frame, and is left to its readers.
fn is_overwritten(io: &dyn File, file: &JournalFile, at: u64) -> io::Result<bool> {
    let bytes = read_vec(io, at, HEADER as u64)?;
    if FrameHeader::decode(&bytes, Salt { file: file.header.id, at }).is_ok() {
        return Ok(false);
    }
    let found = FileHeader::decode(&read_vec(io, 0, BLOCK)?);
    Ok(all_zero(&bytes) || found.is_ok_and(|found| found.header.id != file.header.id))
}

fn loss(place: &Place, file: &JournalFile, what: impl Display) -> String {
    format!(
        "its file {} {what} while it was in use, so acknowledged records may be lost; put the journal's directory back, or \
         restore the whole data directory from a backup",
        place.path(&file.name()).display()
    )
}
