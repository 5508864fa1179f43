//! The list of sealed journal files that a replica must have (`docs/formats/shard-copy.md`), and which of them are
//! known to be damaged.
//!
//! The journal's files alone do not tell a lost file from a reclaimed one. The inventory does: a file leaves it,
//! durably, before the file is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use thetis_journal::{Depth, Disk, Integrity, Position, SealedFile};
use thetis_types::sync::Mutex;

use crate::state_file::StateFile;

pub(crate) const FILE: StateFile = StateFile { name: "copy.sealed", magic: *b"THTSSEAL" };

/// A file as it is stored: sequence number, id, checksum, end.
type Row = (u64, u64, u32, u64);

/// The inventory of one directory. Renames and removals of journal files go through it.
pub(crate) struct Inventory {
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<u64, SealedFile>,
    /// Those that a check found damaged. Not stored: the next check finds them again.
    damaged: BTreeSet<u64>,
    /// The stored list may still name a file that was taken out of `files`.
    is_stale: bool,
}

impl Inventory {
    /// Reads the inventory of `disk`. A directory without a readable one gets it from the spares.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> io::Result<Inventory> {
        let rows: Option<Vec<Row>> = match FILE.read(&*disk) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "the list of sealed files is rebuilt from their spares");
                None
            }
            other => other?,
        };
        let mut state = State::default();
        for &(sequence, id, crc, end) in rows.iter().flatten() {
            state.files.insert(sequence, SealedFile { sequence, id, crc, end: Position(end) });
        }
        let inventory = Inventory { disk, state: Mutex::new(state) };
        // Without a list, a spare is the only sign of a lost file.
        inventory.add_from_spares(rows.is_none())?;
        Ok(inventory)
    }

    /// All files, oldest first.
    pub(crate) fn files(&self) -> Vec<SealedFile> {
        self.state.lock().files.values().copied().collect()
    }

    /// The newest file.
    pub(crate) fn newest(&self) -> Option<SealedFile> {
        self.state.lock().files.values().next_back().copied()
    }

    /// The sealed file of this name.
    pub(crate) fn get(&self, name: &str) -> Option<SealedFile> {
        self.state.lock().files.get(&SealedFile::sequence_of(name)?).copied()
    }

    /// Whether a check has found the file of this name damaged.
    pub(crate) fn is_damaged(&self, name: &str) -> bool {
        SealedFile::sequence_of(name).is_some_and(|it| self.state.lock().damaged.contains(&it))
    }

    /// The files that a check has found damaged.
    pub(crate) fn damaged(&self) -> Vec<SealedFile> {
        let state = self.state.lock();
        state.damaged.iter().filter_map(|it| state.files.get(it)).copied().collect()
    }

    /// Checks a file and remembers the result. A file that was reclaimed meanwhile counts as sound.
    pub(crate) fn check(&self, file: &SealedFile, depth: Depth) -> io::Result<Integrity> {
        let integrity = file.check(&*self.disk, &file.name(), depth)?;
        let mut state = self.state.lock();
        if state.files.get(&file.sequence) != Some(file) {
            return Ok(Integrity::Sound);
        }
        match integrity {
            Integrity::Corrupt(_) | Integrity::Broken(_) => {
                state.damaged.insert(file.sequence);
            }
            Integrity::Sound if depth == Depth::Whole => {
                state.damaged.remove(&file.sequence);
            }
            Integrity::Sound | Integrity::Replaced => {}
        }
        Ok(integrity)
    }

    /// Puts the checked file `from` in the place of `file`, unless that has left the inventory.
    pub(crate) fn restore(&self, file: &SealedFile, from: &str, is_sound: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.files.get(&file.sequence) != Some(file) {
            return self.disk.remove(from);
        }
        self.disk.rename(from, &file.name())?;
        self.disk.sync_dir()?;
        if is_sound {
            state.damaged.remove(&file.sequence);
        }
        Ok(())
    }

    /// Renames a file. When a spare gets its name, its journal file is sealed and enters the inventory.
    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)?;
        if SealedFile::sequence_of_spare(to).is_none() {
            return Ok(());
        }
        // The rename has happened and must not be reported as failed. `add_sealed` makes up for an error here.
        if let Ok(Some(file)) = SealedFile::from_spare(&*self.disk, to) {
            let mut state = self.state.lock();
            state.files.insert(file.sequence, file);
            self.store_additions(&state);
        }
        Ok(())
    }

    /// Removes a file on purpose.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.forget([name])?;
        self.disk.remove(name)
    }

    /// Takes files out of the inventory, durably. Other names are ignored.
    pub(crate) fn forget<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> io::Result<()> {
        let mut state = self.state.lock();
        for sequence in names.into_iter().filter_map(SealedFile::sequence_of) {
            state.damaged.remove(&sequence);
            state.is_stale |= state.files.remove(&sequence).is_some();
        }
        if !state.is_stale {
            return Ok(());
        }
        if self.store(&state).is_err() {
            // A full disk must still be able to reclaim files, and no list is better than a wrong one.
            crate::replica::found(self.disk.remove(FILE.name))?;
        }
        self.disk.sync_dir()?;
        state.is_stale = false;
        Ok(())
    }

    /// Adds the files that have a spare and are not listed yet.
    pub(crate) fn add_sealed(&self) -> io::Result<()> {
        self.add_from_spares(false)
    }

    fn add_from_spares(&self, includes_missing: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        let names = self.disk.list()?;
        let present: BTreeSet<u64> =
            names.iter().filter_map(|name| SealedFile::sequence_of(name)).collect();
        let before = state.files.len();
        for name in &names {
            let Some(sequence) = SealedFile::sequence_of_spare(name) else { continue };
            if !state.files.contains_key(&sequence)
                && (includes_missing || present.contains(&sequence))
                && let Some(file) = SealedFile::from_spare(&*self.disk, name)?
                && file.sequence == sequence
            {
                state.files.insert(sequence, file);
            }
        }
        if state.files.len() > before {
            self.store_additions(&state);
        }
        Ok(())
    }

    /// An addition need not be durable: the next open finds it again by its spare.
    fn store_additions(&self, state: &State) {
        if let Err(error) = self.store(state) {
            tracing::warn!(%error, "could not write the list of sealed files");
        }
    }

    fn store(&self, state: &State) -> io::Result<()> {
        let row = |file: &SealedFile| (file.sequence, file.id, file.crc, file.end.0);
        let rows: Vec<Row> = state.files.values().map(row).collect();
        FILE.write(&*self.disk, &rows)
    }
}

#[cfg(test)]
mod tests {
    use thetis_journal::sim::SimDisk;

    use super::*;

    #[test]
    fn the_example_is_read_and_written_byte_for_byte() {
        let example = include_bytes!("../golden/copy-sealed-v1");
        let rows: Vec<Row> = vec![(1, 2, 3, 8192), (4, 5, 6, 300_000)];
        let disk = SimDisk::new(1);
        FILE.write(&disk, &rows).unwrap();
        assert_eq!(disk.open(FILE.name).unwrap().read_vec(0, example.len()).unwrap(), example);
        let newest = SealedFile { sequence: 4, id: 5, crc: 6, end: Position(300_000) };
        assert_eq!(Inventory::open(Arc::new(disk.clone())).unwrap().newest(), Some(newest));
        disk.flip(FILE.name, 20, 1).unwrap();
        assert_eq!(Inventory::open(Arc::new(disk)).unwrap().files(), []);
    }
}
