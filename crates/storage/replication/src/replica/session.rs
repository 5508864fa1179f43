//! The files of a replica while it follows one leader: their numbers, which are open, and how a change is applied.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;

use thetis_journal::disk::{File, Promise};
use thetis_journal::{Disk, is_being_regrouped};

use super::{Replica, check_name};
use crate::inventory::Inventory;
use crate::state_file::found;
use crate::wire::{Change, Placed, Refusal};

/// Files of a replica that are held open. Only the newest are written.
const OPEN_FILES_MAX: usize = 16;
/// Zeros written at once.
const ZEROS: usize = 64 << 10;
/// Parts of a write of zeros.
const PARTS_MAX: usize = 64;

/// A buffer of zeros, aligned for direct writes.
#[repr(align(4096))]
struct Zeros([u8; ZEROS]);
static NOTHING: Zeros = Zeros([0; ZEROS]);

/// What is known of the files while the changes of one leader arrive.
#[derive(Default)]
pub(super) struct Session {
    /// The last change applied; `None` while new contents are staged.
    pub(super) applied: Option<u64>,
    pub(super) files: BTreeMap<u64, Held>,
    /// For each file, the end of the last non-zero byte staged. After it the file still has the zeros that it was
    /// created with.
    pub(super) staged: BTreeMap<u64, u64>,
}

pub(super) struct Held {
    pub(super) name: String,
    pub(super) io: Option<Arc<dyn File>>,
}

impl Replica {
    pub(crate) fn has_followed(&self) -> bool {
        self.state.lock().has_followed
    }

    /// Whether a leader has caught the replica up since the replica was opened, and no other leader has fenced it since.
    pub(crate) fn follows(&self) -> bool {
        self.state.lock().session.as_ref().is_some_and(|session| session.applied.is_some())
    }

    /// Refuses a leader that may not write.
    pub(crate) fn check_leader(&self, epoch: u64, session: u64) -> Result<(), Refusal> {
        self.state.lock().admit(epoch, session)
    }
}

impl Session {
    pub(super) fn apply(
        &mut self,
        disk: &dyn Disk,
        inventory: &Inventory,
        change: Change,
        data: &[u8],
    ) -> io::Result<()> {
        if let Change::Create { name, .. }
        | Change::Rename { name, .. }
        | Change::Adopt { name, .. } = &change
        {
            check_name(name)?;
        }
        match change {
            Change::Create { file, name, bytes } => {
                self.forget(&name, file);
                let io = Some(disk.create(&name, bytes)?);
                self.hold(file, Held { name, io })
            }
            Change::Rename { file, name } => {
                let Some(held) = self.files.get_mut(&file) else { return Ok(()) };
                inventory.rename(file, &held.name, &name)?;
                held.name.clone_from(&name);
                self.forget(&name, file);
                Ok(())
            }
            Change::Remove { file } => match self.files.remove(&file) {
                Some(held) => {
                    let spare = inventory.get(&held.name).map(|sealed| sealed.spare_name());
                    let spare = spare.filter(|it| self.files.values().all(|held| held.name != *it));
                    inventory.watch.end(file);
                    found(inventory.remove(&held.name))?;
                    // Remove a spare that this node's scrub wrote: the leader does not know of it, and will not remove it.
                    spare.map_or(Ok(()), |spare| found(disk.remove(&spare)))
                }
                None => Ok(()),
            },
            Change::Adopt { file, from, name } => {
                if !is_being_regrouped(&from) || from.contains('/') {
                    return Err(io::Error::other(format!("{from:?} is no file of a regrouping")));
                }
                self.forget(&name, file);
                disk.rename(&from, &name)?;
                self.hold(file, Held { name, io: None })
            }
            Change::SyncDir => inventory.open_list.sync_dir(),
            Change::Write { file, at, zeros, level } => {
                let Some(io) = self.io(disk, file)? else { return Ok(()) };
                write(&*io, at, data, zeros, level)?;
                inventory.watch.wrote(file, &[IoSlice::new(data)], at);
                Ok(())
            }
            Change::Sync { file } => self.io(disk, file)?.map_or(Ok(()), |io| io.sync()),
            Change::Truncate { file, bytes } => {
                inventory.watch.end(file);
                self.io(disk, file)?.map_or(Ok(()), |io| io.truncate(bytes))
            }
        }
    }

    /// Forgets any other file with this name, because the file `taker` replaces it.
    fn forget(&mut self, name: &str, taker: u64) {
        self.files.retain(|file, held| held.name != name || *file == taker);
    }

    pub(super) fn hold(&mut self, file: u64, held: Held) -> io::Result<()> {
        let is_open = held.io.is_some();
        self.files.insert(file, held);
        if is_open { self.close_oldest() } else { Ok(()) }
    }

    fn close_oldest(&mut self) -> io::Result<()> {
        let mut open = self.files.values_mut().filter(|held| held.io.is_some());
        let oldest = open.next();
        if open.count() >= OPEN_FILES_MAX
            && let Some(io) = oldest.and_then(|oldest| oldest.io.take())
        {
            // Sync before closing: staged data may not be durable yet, and a later writeback error would go unnoticed.
            io.sync()?;
        }
        Ok(())
    }

    /// Refuses new contents of which a file has not arrived. A leader before 0.5.0 may name one, and then tries again.
    pub(super) fn check_staged(&self, files: &[Placed]) -> Result<(), Refusal> {
        let has = |file| self.files.contains_key(file) || self.staged.contains_key(file);
        match files.iter().find(|it| !it.is_kept && !has(&it.file)) {
            Some(file) => Err(Refusal::failed(format!("{} was never staged", file.name))),
            None => Ok(()),
        }
    }

    /// The open file; `None` if it was removed, in which case changes to it have no visible effect.
    pub(super) fn io(&mut self, disk: &dyn Disk, file: u64) -> io::Result<Option<Arc<dyn File>>> {
        let Some(held) = self.files.get_mut(&file) else { return Ok(None) };
        if let Some(io) = &held.io {
            return Ok(Some(Arc::clone(io)));
        }
        let io = disk.open(&held.name)?;
        held.io = Some(Arc::clone(&io));
        self.close_oldest()?;
        Ok(Some(io))
    }
}

/// Writes `data`, followed by `zeros` zero bytes.
pub(super) fn write(
    io: &dyn File,
    mut at: u64,
    data: &[u8],
    zeros: u64,
    promise: Promise,
) -> io::Result<()> {
    let mut parts = vec![IoSlice::new(data)];
    let mut left = zeros;
    loop {
        while left > 0 && parts.len() < PARTS_MAX {
            let now = usize::try_from(left).unwrap_or(ZEROS).min(ZEROS);
            parts.push(IoSlice::new(&NOTHING.0[..now]));
            left -= now as u64;
        }
        io.write_at(&parts, at, promise)?;
        at += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        parts.clear();
        if left == 0 {
            return Ok(());
        }
    }
}
