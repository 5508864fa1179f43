//! The list of sealed journal files that a replica must have (`docs/formats/shard-copy.md`), and which of them are
//! known to be damaged. It also holds what is known of the open files.
//!
//! The journal's files alone cannot distinguish a lost file from a reclaimed one. The inventory can, because a file is
//! durably removed from the inventory before it is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use thetis_journal::{Depth, Disk, Integrity, Position, SealedFile};
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, map_of, set_of};

use crate::open_list::OpenList;
use crate::state_file::{StateFile, found};
use crate::tally::Tally;
use crate::watch::Watch;

pub(crate) const FILE: StateFile<'_> = StateFile { name: "copy.sealed", magic: *b"THTSSEAL" };

/// Used in place of a file name when a replica as a whole has lost data.
pub const WHOLE_REPLICA: &str = ".";

const DOUBTFUL: &str = "it is missing or changed, or ends in a way that no crash explains";

/// A stored entry of the inventory: sequence number, id, checksum, end.
pub(crate) type Row = (u64, u64, u32, u64);

/// The inventory of one directory. Renames and removals of journal files go through it.
pub(crate) struct Inventory {
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
    /// Has its own lock, which is never held during disk I/O, because health checks take it.
    damage: Mutex<Damage>,
    tally: Arc<Tally>,
    pub(crate) open_list: OpenList,
    pub(crate) watch: Watch,
    /// Held while a file is being repaired.
    pub(crate) repairing: Mutex<()>,
}

/// The known damage. It is not stored, because the next check would find it again.
#[derive(Default)]
struct Damage {
    /// Sealed files that a check found damaged, and why.
    sealed: BTreeMap<u64, String>,
    /// Unsealed files that may have lost frames, as found when the node was about to lead.
    open: BTreeSet<u64>,
    /// Files of which a read has failed.
    suspects: BTreeSet<String>,
    /// Set if the replica is known to have lost data that it once had, with the reason.
    outdated: Option<String>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<u64, SealedFile>,
    /// The stored list may still name a file that was taken out of `files`.
    is_stale: bool,
    /// The replica is being deleted, so a missing file is no damage.
    is_closed: bool,
}

impl Inventory {
    /// Reads the inventory of `disk`. If the stored inventory is missing or unreadable, rebuilds it from the spares.
    pub(crate) fn open(shard: ShardId, disk: Arc<dyn Disk>) -> io::Result<Inventory> {
        let rows: Option<Vec<Row>> = FILE.read_if_sound(&*disk)?;
        let mut state = State::default();
        for &(sequence, id, crc, end) in rows.iter().flatten() {
            state.files.insert(sequence, SealedFile { sequence, id, crc, end: Position(end) });
        }
        let tally = Arc::new(Tally::new(shard));
        let inventory = Inventory {
            state: Mutex::new(state),
            damage: Mutex::default(),
            open_list: OpenList::open(Arc::clone(&disk))?,
            watch: Watch::new(Arc::clone(&disk), Arc::clone(&tally)),
            repairing: Mutex::default(),
            tally,
            disk,
        };
        // Without a list, a spare is the only sign of a lost file.
        inventory.add_from_spares(rows.is_none())?;
        inventory.add_by_footers()?;
        Ok(inventory)
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The length of a file; zero if it cannot be opened.
    pub(crate) fn length(&self, name: &str) -> u64 {
        self.disk.open(name).and_then(|io| io.len()).unwrap_or(0)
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
        SealedFile::sequence_of(name).is_some_and(|it| self.damage.lock().sealed.contains_key(&it))
    }

    /// The sealed files that a check has found damaged.
    pub(crate) fn damaged(&self) -> Vec<SealedFile> {
        let state = self.state.lock();
        self.damage.lock().sealed.keys().filter_map(|it| state.files.get(it)).copied().collect()
    }

    /// The names of all files that are known to be damaged, and why.
    pub(crate) fn damage(&self) -> BTreeMap<String, String> {
        let damage = self.damage.lock();
        let open = damage.open.iter().map(|it| (*it, DOUBTFUL));
        let all = open.chain(damage.sealed.iter().map(|(it, why)| (*it, why.as_str())));
        let mut all: BTreeMap<String, String> =
            map_of(all.map(|(it, why)| (SealedFile::name_of(it), why.to_owned())));
        all.extend(damage.outdated.clone().map(|why| (WHOLE_REPLICA.to_owned(), why)));
        drop(damage);
        all.extend(self.watch.damage());
        all
    }

    /// Records that the replica has lost data that it once had.
    pub(crate) fn set_outdated(&self, why: String) {
        self.tally.outdated(&why);
        self.damage.lock().outdated = Some(why);
    }

    /// Clears the mark of `set_outdated`. Returns whether it was set.
    pub(crate) fn take_outdated(&self) -> bool {
        self.damage.lock().outdated.take().is_some()
    }

    /// Asks the scrubber to check a file soon.
    pub(crate) fn suspect(&self, name: &str) {
        self.damage.lock().suspects.insert(name.to_owned());
    }

    pub(crate) fn take_suspects(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.damage.lock().suspects)
    }

    /// Notes that these open files may have lost frames.
    pub(crate) fn doubt(&self, sequences: &BTreeSet<u64>) {
        let known = self.damage();
        for sequence in sequences {
            let name = SealedFile::name_of(*sequence);
            if !known.contains_key(&name) {
                self.tally.found(&name, DOUBTFUL);
                self.damage.lock().open.insert(*sequence);
            }
        }
    }

    /// Keeps the known damage of unsealed files after the term ends, when `watch` stops tracking those files.
    pub(crate) fn keep_open_damage(&self) {
        let damaged = self.watch.damage();
        let sequences = damaged.iter().filter_map(|(name, _)| SealedFile::sequence_of(name));
        self.damage.lock().open.extend(sequences);
    }

    /// Records that the open files were repaired, or are being replaced by the leader's.
    pub(crate) fn open_files_repaired(&self) {
        let mut names = self.watch.repaired();
        names.extend(
            std::mem::take(&mut self.damage.lock().open).into_iter().map(SealedFile::name_of),
        );
        names.iter().for_each(|name| self.tally.repaired(name));
    }

    /// The listed open files that the directory does not have.
    pub(crate) fn missing_open_files(&self) -> io::Result<BTreeSet<u64>> {
        let mut missing = self.open_list.files();
        if !missing.is_empty() {
            for sequence in self.disk.list()?.iter().filter_map(|it| SealedFile::sequence_of(it)) {
                missing.remove(&sequence);
            }
        }
        Ok(missing)
    }

    /// Checks a file and remembers the result. A file that was reclaimed meanwhile counts as sound.
    pub(crate) fn check(&self, file: &SealedFile, depth: Depth) -> io::Result<Integrity> {
        let mut integrity = file.check(&*self.disk, &file.name(), depth)?;
        // An older release that replaces a file also replaces its spare. An unchanged spare therefore means damage.
        if integrity == Integrity::Replaced
            && SealedFile::from_spare(&*self.disk, &file.spare_name())? == Some(*file)
        {
            integrity = Integrity::Broken("another file has its name".to_owned());
        }
        let state = self.state.lock();
        if !state.has(file) {
            return Ok(Integrity::Sound);
        }
        let damaged = &mut self.damage.lock().sealed;
        match &integrity {
            Integrity::Corrupt(why) | Integrity::Broken(why) => {
                if damaged.insert(file.sequence, why.clone()).is_none() {
                    self.tally.found(&file.name(), why);
                }
            }
            Integrity::Sound if depth == Depth::Footer => {}
            Integrity::Sound | Integrity::Replaced => {
                if damaged.remove(&file.sequence).is_some() {
                    self.tally.repaired(&file.name());
                }
            }
        }
        Ok(integrity)
    }

    /// Ends all repairs, before the replica is deleted. A file that came back into the emptied directory would look like
    /// another store's journal, and the node would not start.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    /// Renames the verified file `from` to `to`, which is the name of `file` or of its spare. Does nothing if `file`
    /// has left the inventory, or if `to` exists and `replaces` is false.
    pub(crate) fn restore(
        &self,
        file: &SealedFile,
        from: &str,
        to: &str,
        replaces: bool,
    ) -> io::Result<()> {
        // Under the lock: a file leaves the inventory before it is removed or replaced.
        let state = self.state.lock();
        let is_free = || self.disk.open(to).is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        if state.has(file) && (replaces || is_free()) {
            self.disk.rename(from, to)?;
            self.disk.sync_dir()?;
        }
        Ok(())
    }

    /// Renames the file with this number. When a spare gets its name, its journal file is sealed and enters the inventory.
    pub(crate) fn rename(&self, number: u64, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)?;
        if let Some(sequence) = SealedFile::sequence_of(to) {
            self.open_list.named(sequence);
            self.watch.begin(number, to, 0);
        }
        if SealedFile::sequence_of_spare(to).is_none() {
            return Ok(());
        }
        // The rename has happened and must not be reported as failed. After an error here, `add_sealed` adds the file
        // later.
        if let Ok(Some(file)) = SealedFile::from_spare(&*self.disk, to)
            && !self.was_reclaimed(&file)
        {
            let mut state = self.state.lock();
            if state.files.insert(file.sequence, file) != Some(file) {
                self.damage.lock().sealed.remove(&file.sequence);
            }
            self.store_additions(&state);
            drop(state);
            self.open_list.sealed(file.sequence);
        }
        Ok(())
    }

    /// Whether `file` was reclaimed although its spare exists. A leader of release 0.2.0 may write the spare of a file
    /// that it has just removed.
    fn was_reclaimed(&self, file: &SealedFile) -> bool {
        !self.open_list.files().contains(&file.sequence)
            && self.disk.open(&file.name()).is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
    }

    /// Removes a file from the inventory, and then from the disk.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.forget([name])?;
        self.disk.remove(name)
    }

    /// Takes files out of the inventory, durably. Other names are ignored.
    pub(crate) fn forget<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> io::Result<()> {
        let sequences: Vec<u64> = names.into_iter().filter_map(SealedFile::sequence_of).collect();
        self.open_list.forget(&sequences)?;
        let mut state = self.state.lock();
        for sequence in &sequences {
            let mut damage = self.damage.lock();
            damage.sealed.remove(sequence);
            damage.open.remove(sequence);
            state.is_stale |= state.files.remove(sequence).is_some();
        }
        if !state.is_stale {
            return Ok(());
        }
        if self.store(&state).is_err() {
            // A full disk must still be able to reclaim files, and a missing list is safer than a wrong one.
            found(self.disk.remove(FILE.name))?;
        }
        self.disk.sync_dir()?;
        state.is_stale = false;
        Ok(())
    }

    /// Rewrites the stored lists of sealed and of open files if they are damaged or missing. Returns the names of the
    /// rewritten lists.
    pub(crate) fn scrub(&self) -> io::Result<Vec<&'static str>> {
        let mut rewritten = Vec::from_iter(self.open_list.scrub()?);
        let state = self.state.lock();
        let is_sound = match FILE.read_if_sound::<Vec<Row>>(&*self.disk)? {
            Some(stored) => stored == state.rows(),
            None => state.files.is_empty() && self.disk.open(FILE.name).is_err(),
        };
        if !is_sound {
            self.store(&state)?;
            rewritten.push(FILE.name);
        }
        Ok(rewritten)
    }

    /// Adds the sealed files that are not listed yet. The directory must not change during the call.
    pub(crate) fn add_sealed(&self) -> io::Result<()> {
        self.add_from_spares(false)?;
        self.add_by_footers()
    }

    fn add_by_footers(&self) -> io::Result<()> {
        let names = self.disk.list()?;
        let mut sequences = names.iter().filter_map(|name| SealedFile::sequence_of(name));
        sequences.try_for_each(|sequence| self.add_by_footer(sequence, |_| true))
    }

    /// Adds the files that are still listed as open although they were sealed. The inventory normally learns of a sealed
    /// file from its spare, but the journal writes no spare on a disk that is nearly full.
    pub(crate) fn add_without_spare(&self) -> io::Result<()> {
        let watched: BTreeSet<u64> = set_of(self.watch.files().iter().map(|it| it.sequence));
        // SUBTLE: a file leaves the open list, and then waits for the inventory's lock, before it is removed or replaced.
        let is_wanted = |sequence| self.open_list.files().contains(&sequence);
        let open = self.open_list.files();
        open.difference(&watched).try_for_each(|it| self.add_by_footer(*it, is_wanted))
    }

    /// Adds a file if it has a footer. `is_wanted` is called under the lock.
    fn add_by_footer(&self, sequence: u64, is_wanted: impl Fn(u64) -> bool) -> io::Result<()> {
        let mut state = self.state.lock();
        if !state.files.contains_key(&sequence)
            && is_wanted(sequence)
            && let Some(file) = SealedFile::from_footer(&*self.disk, sequence)?
        {
            state.files.insert(sequence, file);
            self.store_additions(&state);
            drop(state);
            self.open_list.sealed(sequence);
        }
        Ok(())
    }

    fn add_from_spares(&self, includes_missing: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        let names = self.disk.list()?;
        let present: BTreeSet<u64> =
            set_of(names.iter().filter_map(|name| SealedFile::sequence_of(name)));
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

    /// Stores the inventory after files were added. This need not be durable: the next open finds an added file again
    /// by its spare or its footer.
    fn store_additions(&self, state: &State) {
        if let Err(error) = self.store(state) {
            tracing::warn!(%error, "could not write the list of sealed files");
        }
    }

    fn store(&self, state: &State) -> io::Result<()> {
        FILE.write(&*self.disk, &state.rows())
    }
}

impl State {
    fn has(&self, file: &SealedFile) -> bool {
        !self.is_closed && self.files.get(&file.sequence) == Some(file)
    }

    fn rows(&self) -> Vec<Row> {
        self.files.values().map(|file| (file.sequence, file.id, file.crc, file.end.0)).collect()
    }
}

#[cfg(test)]
mod tests {
    use thetis_journal::sim::{SimDisk, append_next};
    use thetis_journal::{Journal, Options};
    use thetis_types::StreamId;

    use super::*;

    #[test]
    fn a_spare_that_follows_the_removal_of_its_file_lists_nothing() {
        let disk = Arc::new(SimDisk::new(1));
        let (journal, _) = Journal::open(disk.clone(), Options::default()).unwrap();
        append_next(&journal.log(StreamId(1)), |_| vec![7].into()).unwrap();
        journal.close().unwrap();
        let inventory = Inventory::open(ShardId(1), disk.clone()).unwrap();
        let file = inventory.newest().unwrap();
        disk.rename(&file.spare_name(), "late").unwrap();
        inventory.remove(&file.name()).unwrap();
        inventory.rename(1, "late", &file.spare_name()).unwrap();
        assert_eq!(inventory.files(), []);
    }

    #[test]
    fn a_repair_brings_no_file_back_into_a_replica_that_is_deleted() {
        let disk = Arc::new(SimDisk::new(1));
        let (journal, _) = Journal::open(disk.clone(), Options::default()).unwrap();
        append_next(&journal.log(StreamId(1)), |_| vec![7].into()).unwrap();
        journal.close().unwrap();
        let inventory = Inventory::open(ShardId(1), disk.clone()).unwrap();
        let file = inventory.newest().unwrap();
        inventory.close();
        disk.rename(&file.name(), "fetched").unwrap();
        assert_eq!(inventory.check(&file, Depth::Footer).unwrap(), Integrity::Sound);
        inventory.restore(&file, "fetched", &file.name(), true).unwrap();
        assert!(!disk.list().unwrap().contains(&file.name()));
    }

    #[test]
    fn the_example_is_read_and_written_byte_for_byte() {
        let example = include_bytes!("../golden/copy-sealed-v1");
        let rows: Vec<Row> = vec![(1, 2, 3, 8192), (4, 5, 6, 300_000)];
        let disk = SimDisk::new(1);
        FILE.write(&disk, &rows).unwrap();
        assert_eq!(disk.open(FILE.name).unwrap().read_vec(0, example.len()).unwrap(), example);
        let newest = SealedFile { sequence: 4, id: 5, crc: 6, end: Position(300_000) };
        assert_eq!(
            Inventory::open(ShardId(1), Arc::new(disk.clone())).unwrap().newest(),
            Some(newest)
        );
        disk.flip(FILE.name, 20, 1).unwrap();
        assert_eq!(Inventory::open(ShardId(1), Arc::new(disk)).unwrap().files(), []);
    }
}
