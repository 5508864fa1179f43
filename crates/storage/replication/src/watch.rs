//! Tracks the length of each open journal file and how far it was written, so that a running node notices when a file
//! shrinks, vanishes or is rolled back. This state is only in memory.
//!
//! A file is watched from the time it gets its final name. Watching ends when the file is removed, replaced, or
//! truncated for its footer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use thetis_journal::{Depth, Disk, SealedFile, check_open, is_damage};
use thetis_types::set_of;
use thetis_types::sync::Mutex;

use crate::tally::Tally;

pub(crate) struct Watch {
    disk: Arc<dyn Disk>,
    tally: Arc<Tally>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The watched files, by the numbers that the leader gave them.
    files: BTreeMap<u64, Watched>,
    /// Incremented whenever all files are replaced. The same numbers then refer to other files.
    generation: u64,
}

#[derive(Clone)]
pub(crate) struct Watched {
    pub(crate) sequence: u64,
    pub(crate) len: u64,
    /// The end of the last non-zero byte written.
    pub(crate) written: u64,
    /// The write that has that byte; empty if it was before the watch began.
    last_write: Range<u64>,
    damage: Option<String>,
}

/// The end of the last non-zero byte of `parts`, if they are written at `at`.
pub(crate) fn written_end(parts: &[IoSlice<'_>], at: u64) -> Option<u64> {
    let mut end = at + parts.iter().map(|part| part.len() as u64).sum::<u64>();
    parts.iter().rev().find_map(|part| {
        end -= part.len() as u64;
        // PERF: most writes end in a block that is filled up with zeros.
        let zeros = part.as_rchunks::<64>().1.iter().rev().take_while(|it| **it == [0; 64]).count();
        let rest = &part[..part.len() - 64 * zeros];
        rest.iter().rposition(|byte| *byte != 0).map(|last| end + last as u64 + 1)
    })
}

impl Watched {
    fn check(&self, disk: &dyn Disk, depth: Depth) -> io::Result<Option<String>> {
        let look = || {
            let io = disk.open(&SealedFile::name_of(self.sequence))?;
            let len = io.len()?;
            if len < self.len {
                return Ok(Some(format!("it has {len} of {} bytes", self.len)));
            }
            if self.written > 0 && io.read_vec(self.written - 1, 1)? == [0] {
                return Ok(Some("its newest bytes are gone".to_owned()));
            }
            match depth {
                Depth::Footer => Ok(None),
                _ => check_open(disk, self.sequence, self.written, &self.last_write, depth),
            }
        };
        look().or_else(|it| if is_damage(&it) { Ok(Some(it.to_string())) } else { Err(it) })
    }
}

impl Watch {
    pub(crate) fn new(disk: Arc<dyn Disk>, tally: Arc<Tally>) -> Watch {
        Watch { disk, tally, state: Mutex::default() }
    }

    /// Watches the file `name`, if it is a journal file. It has data up to `written`.
    pub(crate) fn begin(&self, number: u64, name: &str, written: u64) {
        let Some(sequence) = SealedFile::sequence_of(name) else { return };
        if let Ok(len) = self.disk.open(name).and_then(|io| io.len())
            && written <= len
        {
            let file = Watched { sequence, len, written, last_write: 0..0, damage: None };
            self.state.lock().files.insert(number, file);
        }
    }

    /// Records a completed write.
    pub(crate) fn wrote(&self, number: u64, parts: &[IoSlice<'_>], at: u64) {
        if let Some(file) = self.state.lock().files.get_mut(&number)
            && let Some(end) = written_end(parts, at).filter(|end| *end > file.written)
        {
            file.written = end;
            file.last_write = at..at + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        }
    }

    /// The file is about to be truncated or removed.
    pub(crate) fn end(&self, number: u64) {
        self.state.lock().files.remove(&number);
    }

    /// All files are about to be replaced or recovered.
    pub(crate) fn end_all(&self) {
        let mut state = self.state.lock();
        state.files.clear();
        state.generation += 1;
    }

    /// Clears the recorded damage. Returns the names of the files that were damaged.
    pub(crate) fn repaired(&self) -> BTreeSet<String> {
        let repair = |it: &mut Watched| it.damage.take().map(|_| SealedFile::name_of(it.sequence));
        set_of(self.state.lock().files.values_mut().filter_map(repair))
    }

    pub(crate) fn files(&self) -> Vec<Watched> {
        self.state.lock().files.values().cloned().collect()
    }

    /// The names of the files that a check found damaged, and why.
    pub(crate) fn damage(&self) -> Vec<(String, String)> {
        let describe = |it: Watched| Some((SealedFile::name_of(it.sequence), it.damage?));
        self.files().into_iter().filter_map(describe).collect()
    }

    /// Checks every file, and remembers the damage. Returns the sequence numbers of the files that this check found
    /// damaged. [`Depth::Footer`] checks only the length and the last byte.
    pub(crate) fn check(&self, depth: Depth) -> io::Result<Vec<u64>> {
        self.check_some(depth, |_| true)
    }

    /// Like `check`, for every byte of one file.
    pub(crate) fn check_one(&self, number: u64) -> io::Result<()> {
        self.check_some(Depth::Whole, |it| it == number).map(drop)
    }

    fn check_some(&self, depth: Depth, is_wanted: impl Fn(u64) -> bool) -> io::Result<Vec<u64>> {
        let state = self.state.lock();
        let mut files = state.files.clone();
        files.retain(|number, _| is_wanted(*number));
        let generation = state.generation;
        drop(state);
        let mut damaged = Vec::new();
        for (number, file) in files {
            let Some(why) = file.check(&*self.disk, depth)? else { continue };
            let mut state = self.state.lock();
            // If the file is no longer watched, it was changed on purpose in the meantime.
            if state.generation == generation
                && let Some(file) = state.files.get_mut(&number)
            {
                if file.damage.is_none() {
                    self.tally.found(&SealedFile::name_of(file.sequence), &why);
                }
                file.damage = Some(why);
                damaged.push(file.sequence);
            }
        }
        Ok(damaged)
    }
}
