//! The list of journal files that a replica must have and that are not sealed yet: `docs/formats/shard-copy.md`.
//! Without it, a replica that lost its newest file would look like one that never got it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use thetis_journal::Disk;
use thetis_types::sync::Mutex;

use crate::state_file::{StateFile, found};

pub(crate) const FILE: StateFile<'_> = StateFile { name: "copy.open", magic: *b"THTSOPEN" };

/// The stored fields: [`OpenList::must_compare`], and the sequence numbers of the unsealed files.
pub(crate) type Fields = (bool, BTreeSet<u64>);

pub(crate) struct OpenList {
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    fields: Fields,
    /// Files whose names are not durable yet.
    unsynced: BTreeSet<u64>,
    /// The stored list may still name a file that was taken out.
    is_stale: bool,
}

impl OpenList {
    pub(crate) fn open(disk: Arc<dyn Disk>) -> io::Result<OpenList> {
        let fields = FILE.read_if_sound(&*disk)?.unwrap_or_default();
        Ok(OpenList { disk, state: Mutex::new(State { fields, ..State::default() }) })
    }

    pub(crate) fn files(&self) -> BTreeSet<u64> {
        self.state.lock().fields.1.clone()
    }

    /// Whether the replica reported an unknown journal end in response to a fence. It may have been chosen to lead for
    /// that reason alone, so it has to compare itself with the others first.
    pub(crate) fn must_compare(&self) -> bool {
        self.state.lock().fields.0
    }

    /// Sets the `must_compare` flag, durably.
    pub(crate) fn set_must_compare(&self, must_compare: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.fields.0 != must_compare {
            FILE.write(&*self.disk, &(must_compare, &state.fields.1))?;
            self.disk.sync_dir()?;
            state.fields.0 = must_compare;
        }
        Ok(())
    }

    /// Records that a file has received its final name. The next [`OpenList::sync_dir`] adds it to the list.
    pub(crate) fn named(&self, sequence: u64) {
        self.state.lock().unsynced.insert(sequence);
    }

    /// A file has entered the list of sealed files.
    pub(crate) fn sealed(&self, sequence: u64) {
        let mut state = self.state.lock();
        state.unsynced.remove(&sequence);
        state.is_stale |= state.fields.1.remove(&sequence);
    }

    /// Syncs the directory, and then adds the files whose names are now durable to the list.
    pub(crate) fn sync_dir(&self) -> io::Result<()> {
        let mut named = self.state.lock().unsynced.clone();
        self.disk.sync_dir()?;
        let mut state = self.state.lock();
        named.retain(|sequence| state.unsynced.remove(sequence));
        if !named.is_empty() {
            state.fields.1.append(&mut named);
            if let Err(error) = FILE.write(&*self.disk, &state.fields) {
                tracing::warn!(%error, "could not write the list of open files");
            }
        }
        Ok(())
    }

    /// Takes files out of the list, durably.
    pub(crate) fn forget(&self, sequences: &[u64]) -> io::Result<()> {
        let mut state = self.state.lock();
        for sequence in sequences {
            state.unsynced.remove(sequence);
            state.is_stale |= state.fields.1.remove(sequence);
        }
        if !state.is_stale || sequences.is_empty() {
            return Ok(());
        }
        if FILE.write(&*self.disk, &state.fields).is_err() {
            // A full disk must still be able to reclaim files, and a missing list is safer than a wrong one.
            found(self.disk.remove(FILE.name))?;
        }
        self.disk.sync_dir()?;
        state.is_stale = false;
        Ok(())
    }

    /// Writes the list again if it is damaged or missing. Returns its name if it did.
    pub(crate) fn scrub(&self) -> io::Result<Option<&'static str>> {
        let state = self.state.lock();
        let stored: Option<Fields> = FILE.read_if_sound(&*self.disk)?;
        let is_sound = match stored {
            Some(stored) => state.is_stale || stored == state.fields,
            None => state.fields == Fields::default() && self.disk.open(FILE.name).is_err(),
        };
        if is_sound {
            return Ok(None);
        }
        FILE.write(&*self.disk, &state.fields).map(|()| Some(FILE.name))
    }
}

#[cfg(test)]
mod tests {
    use thetis_journal::sim::SimDisk;

    use super::*;

    #[test]
    fn the_example_is_read_and_written_byte_for_byte() {
        let example = include_bytes!("../golden/copy-open-v1");
        let disk = SimDisk::new(1);
        let list = OpenList::open(Arc::new(disk.clone())).unwrap();
        [5, 300].into_iter().for_each(|sequence| list.named(sequence));
        list.sync_dir().unwrap();
        list.set_must_compare(true).unwrap();
        assert_eq!(disk.open(FILE.name).unwrap().read_vec(0, example.len()).unwrap(), example);
        let list = OpenList::open(Arc::new(disk.crash())).unwrap();
        assert_eq!((list.must_compare(), list.files()), (true, BTreeSet::from([5, 300])));
    }
}
