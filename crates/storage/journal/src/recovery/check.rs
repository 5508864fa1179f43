//! Reads every durable byte of an open journal, concurrently with appends and reclaims, and reports the damaged files.
//! Repairs nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_types::{Offset, StreamId, map_of};

use crate::files::JournalFile;
use crate::journal::{Journal, Log};
use crate::recovery::depth::Depth;
use crate::recovery::doubt::check_open;
use crate::recovery::integrity::{Integrity, SealedFile, is_damage};

const READ_BYTES: usize = 1 << 20;

/// What [`Journal::check`] has read and found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// Files read.
    pub files: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The names of the damaged files, each with the first thing that is wrong.
    pub damaged: Vec<(String, String)>,
}

impl Journal {
    /// Checks all files. Takes as long as reading them does.
    ///
    /// # Errors
    /// Disk errors that do not indicate damage to a file.
    pub fn check(&self) -> io::Result<Checked> {
        let shared = &self.shared;
        let files: Vec<Arc<JournalFile>> = shared.files.read().values().cloned().collect();
        let mut checked = Checked::default();
        for file in files {
            let was_sealed = file.sealed.load(Ordering::Acquire);
            let mut why = self.first_damage(&file)?;
            if why.is_some() && !was_sealed {
                // Sealing may have shortened the file during the check, so check it again.
                why = self.first_damage(&file)?;
            }
            // Skip a file that was reclaimed in the meantime.
            if shared.files.read().contains_key(&file.header.sequence) {
                checked.files += 1;
                checked.bytes += file.disk_bytes();
                checked.damaged.extend(why.map(|why| (file.name(), why)));
            }
        }
        *shared.garbage.damaged.lock() = map_of(checked.damaged.iter().cloned());
        Ok(checked)
    }

    /// For each run in `file`, the first live offset that cannot be read. Reads them.
    #[must_use]
    pub fn unreadable_in(&self, file: &str) -> Vec<(StreamId, Offset)> {
        let wanted = SealedFile::sequence_of(file);
        let runs = self.runs_in(|it| Some(it) == wanted).into_values().flatten();
        let failures = runs.filter_map(|(stream, run)| {
            let mut at = run.record.first.max(stream.index.lock().trim);
            let log = Log { journal: self.clone(), stream };
            while let Ok(entries) = log.read(at, run.record.end, READ_BYTES) {
                at = entries.last()?.range().end;
            }
            Some((log.stream.id, at))
        });
        failures.collect()
    }

    fn first_damage(&self, file: &JournalFile) -> io::Result<Option<String>> {
        let disk = &*self.shared.disk;
        let header = file.header;
        if !file.fences.lock().is_empty() {
            return Ok(Some("an earlier recovery has fenced off damaged bytes".to_owned()));
        }
        let found = if file.sealed.load(Ordering::Acquire) {
            SealedFile::as_it_ends(disk, &header, file.data_end()).and_then(|sealed| {
                Ok(match sealed.check(disk, &file.name(), Depth::Whole)? {
                    Integrity::Sound => None,
                    Integrity::Corrupt(why) | Integrity::Broken(why) => Some(why),
                    Integrity::Replaced => Some("another file has its name".to_owned()),
                })
            })
        } else {
            let durable = self.shared.writer.lock().durable.saturating_sub(header.base);
            let written = durable.min(header.bytes);
            check_open(disk, header.sequence, written, &(0..written), Depth::Whole)
        };
        found.or_else(
            |error| if is_damage(&error) { Ok(Some(error.to_string())) } else { Err(error) },
        )
    }
}
