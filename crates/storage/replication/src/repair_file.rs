//! Repairs a sealed file from the other replicas, and its spare from the file. Runs concurrently with readers and
//! leaders.
//!
//! A file is repaired in place, so the repair cannot bring back a reclaimed file or replace a newer one. Only a file
//! that is missing or cannot be written is rebuilt under a temporary name. The inventory then decides whether to rename
//! it.

use std::io::{self, IoSlice};

use thetis_journal::disk::{Promise, Source};
use thetis_journal::{Depth, Integrity, LocalSource, SealedFile};

use crate::inventory::Inventory;
use crate::remote::Remotes;
use crate::state_file::found;

/// The name of a file while it is built.
pub(crate) const BUILT: &str = "copy.mended.prepare";
/// The initial length of a rebuilt file: its header.
const HEADER_BYTES: u64 = 4096;

/// The result of repairing a file.
pub(crate) struct Outcome {
    pub(crate) integrity: Integrity,
    /// A replica was needed and could not be read.
    pub(crate) has_unasked: bool,
}

/// Repairs `file` as far as the data of `remotes` allows.
pub(crate) fn repair(
    inventory: &Inventory,
    file: &SealedFile,
    remotes: &Remotes,
) -> io::Result<Outcome> {
    let _alone = inventory.repairing.lock();
    let disk = inventory.disk();
    let name = file.name();
    if inventory.get(&name) != Some(*file) {
        return Ok(Outcome { integrity: Integrity::Sound, has_unasked: false });
    }
    match disk.open(&name).and_then(|io| file.repair(&io, remotes.sources(file.sequence))) {
        Ok(repaired) => {
            let integrity = inventory.check(file, Depth::Whole)?;
            if integrity == Integrity::Sound || !repaired.is_complete {
                return Ok(Outcome { integrity, has_unasked: repaired.has_unasked });
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(shard = %remotes.shard, file = name, %error, "a journal file cannot be repaired in place");
        }
    }
    let built = build(inventory, file, remotes);
    found(disk.remove(BUILT))?;
    let has_unasked = built?;
    Ok(Outcome { integrity: inventory.check(file, Depth::Whole)?, has_unasked })
}

/// Builds `file` anew. Returns whether a replica could not be read.
fn build(inventory: &Inventory, file: &SealedFile, remotes: &Remotes) -> io::Result<bool> {
    let disk = inventory.disk();
    let mut sources: Vec<Box<dyn Source>> = vec![Box::new(LocalSource::open(disk, &file.name()))];
    sources.extend(remotes.sources(file.sequence));
    let repaired = file.repair(&disk.create(BUILT, HEADER_BYTES)?, sources)?;
    if repaired.allocated.is_some() {
        // Replace the old file only with a fully intact one. The old file may hold intact blocks of frames that no
        // repair has completed yet.
        let replaces = file.check(disk, BUILT, Depth::Whole)? == Integrity::Sound;
        inventory.restore(file, BUILT, &file.name(), replaces)?;
    }
    Ok(repaired.has_unasked)
}

/// Writes the spare of `file` again if it is damaged or missing.
pub(crate) fn repair_spare(inventory: &Inventory, file: &SealedFile) -> io::Result<()> {
    let disk = inventory.disk();
    let name = file.spare_name();
    if SealedFile::from_spare(disk, &name)? == Some(*file) {
        return Ok(());
    }
    let _alone = inventory.repairing.lock();
    // A crash can lose a spare, so a missing one is no sign of damage.
    let is_damaged = disk.open(&name).is_ok();
    // Leave the last free space of the disk for footers, as the journal does.
    let lacks_room = !is_damaged && disk.free_bytes()? < 2 * inventory.length(&file.name());
    if lacks_room
        || inventory.check(file, Depth::Footer)? != Integrity::Sound
        || inventory.get(&file.name()) != Some(*file)
    {
        return Ok(());
    }
    let Some(bytes) = file.spare_bytes(disk)? else { return Ok(()) };
    let write = || {
        let io = disk.create(BUILT, bytes.len() as u64)?;
        io.write_at(&[IoSlice::new(&bytes)], 0, Promise::Handed)?;
        io.sync()?;
        inventory.restore(file, BUILT, &name, true)
    };
    let written = write();
    found(disk.remove(BUILT))?;
    written?;
    if is_damaged {
        inventory.tally().rewritten(&name);
    }
    Ok(())
}
