//! The end of a replica's journal: how far it goes, whether that is certain, and its repair before the node leads.
//!
//! A takeover relies on each replica still having what it acknowledged. One whose open files are damaged may not:
//!
//! 1. The leader and this replica have a record, and the third replica lags.
//! 2. The record is corrupted here, and the leader fails.
//! 3. The remaining two agree on a journal without it, and truncate it from the former leader when that node returns.
//!
//! To prevent that, a replica with damaged open files reports no position. Unless the other replicas suffice, its node
//! gets the term in order to repair the files. It leads only if the repaired replica meets the floors, or after it has
//! asked every other replica.

use std::collections::BTreeSet;
use std::io;

use thetis_journal::{Depth, Extent, Integrity, Position, SealedFile, extent, repair_open};
use thetis_types::{planted, set_of};

use crate::inventory::Inventory;
use crate::remote::Remotes;
use crate::repair_file::BUILT;
use crate::state_file::found;

/// The initial length of a missing file that is rebuilt: its header.
const HEADER_BYTES: u64 = 4096;

/// The newest files of a replica that is not being written.
pub(crate) struct Tail {
    /// The end of the last frame that recovery would keep; if a file is doubtful, the end of the last frame found.
    pub(crate) position: u64,
    proven: Position,
    /// The files that are not sealed, by sequence number. Some may be missing.
    open: BTreeSet<u64>,
    /// The open files that may have lost acknowledged frames.
    pub(crate) doubtful: BTreeSet<u64>,
}

impl Tail {
    pub(crate) fn look(inventory: &Inventory) -> io::Result<Tail> {
        Tail::of(inventory, &extent(inventory.disk()).map_err(io::Error::other)?)
    }

    /// Combines what the files contain (`extent`) with what the inventory records about them.
    pub(crate) fn of(inventory: &Inventory, extent: &Extent) -> io::Result<Tail> {
        let is_open = |sequence: &u64| inventory.get(&SealedFile::name_of(*sequence)).is_none();
        let mut doubtful: BTreeSet<u64> = set_of(extent.doubtful.iter().copied());
        doubtful.extend(inventory.missing_open_files()?);
        doubtful.extend(inventory.watch.check(Depth::Footer)?);
        doubtful.retain(is_open);
        // Also skip the repair for the second planted fault: a missing change looks like damage, and would be repaired.
        if planted("replica: a damaged tail counts as torn")
            || planted("copy: changes may be missing")
        {
            doubtful.clear();
        }
        let open = set_of(extent.open.iter().chain(&doubtful).copied().filter(is_open));
        let mut end = if doubtful.is_empty() { extent.end } else { extent.farthest };
        // A replica that lost its newest sealed file still reports that file's end. Otherwise a replica that never
        // had those records could win, and have them removed everywhere.
        if let Some(newest) = inventory.newest().filter(|newest| newest.end > end)
            && matches!(inventory.check(&newest, Depth::Footer)?, Integrity::Broken(_))
        {
            end = newest.end;
        }
        Ok(Tail { position: end.0, proven: extent.proven, open, doubtful })
    }

    /// Restores every frame of the open files that other replicas have. `current` are the replicas that followed the
    /// same leader as this one, and `stale` are the rest. Returns whether a replica could not be read.
    pub(crate) fn repair(
        &self,
        inventory: &Inventory,
        current: &Remotes,
        stale: &Remotes,
    ) -> io::Result<bool> {
        let _alone = inventory.repairing.lock();
        let disk = inventory.disk();
        let mut has_unasked = false;
        for sequence in self.open.iter().copied() {
            let name = SealedFile::name_of(sequence);
            let (io, is_new) = match disk.open(&name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    (disk.create(BUILT, HEADER_BYTES)?, true)
                }
                other => (other?, false),
            };
            let (current, stale) = (current.sources(sequence), stale.sources(sequence));
            let repaired = repair_open(&io, sequence, self.proven, current, stale)?;
            has_unasked |= repaired.has_unasked;
            if is_new && repaired.allocated.is_some() {
                disk.rename(BUILT, &name)?;
                disk.sync_dir()?;
            }
            found(disk.remove(BUILT))?;
            // A short file stays doubtful, unless this process knows how far it was written.
            let watched = inventory.watch.files().into_iter().find(|it| it.sequence == sequence);
            if let Some(watched) = watched
                && repaired.allocated.is_some()
                && repaired.whole_until >= watched.written
                && io.len()? < watched.len
            {
                io.truncate(watched.len)?;
                io.sync()?;
            }
        }
        Ok(has_unasked)
    }

    /// The position to report in response to a fence. `bound` is how far the other replicas went when all of them were
    /// asked.
    pub(crate) fn claim(&self, bound: Option<u64>) -> Option<u64> {
        if self.doubtful.is_empty() {
            return Some(self.position);
        }
        bound.map(|bound| bound.max(self.position))
    }
}
