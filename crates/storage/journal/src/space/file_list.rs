//! The list of sealed files (docs/formats/journal.md#the-list-of-files), by which a journal without replicas tells a lost file
//! from a reclaimed one. The streams that ended in a lost file would otherwise use their last offsets again.
//!
//! The list may lack files, but never has one that the journal has removed. So only its removal has to be durable.

use std::io::{self, IoSlice};
use std::sync::atomic::Ordering;

use thetis_types::set_of;

use crate::disk::{Disk, Promise, read_vec};
use crate::error::ReclaimError;
use crate::format::file::{self, LIST};
use crate::shared::Shared;

const VERSION: u64 = 1;

/// The names of the files that the list of a closed journal has, and its directory has not.
///
/// # Errors
/// The directory cannot be listed. A list that cannot be read counts as empty.
pub fn missing_files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    // The directory first: if the journal is in use after all, a file that it removes meanwhile has left the list.
    let found = set_of(disk.list()?.iter().filter_map(|it| file::sequence(it)));
    let bytes = disk.open(LIST).and_then(|io| read_vec(&*io, 0, io.len()?)).unwrap_or_default();
    let missing = decode(&bytes).into_iter().filter(|it| !found.contains(it)).map(file::name);
    Ok(missing.inspect(|file| tracing::error!(file, "a journal file is missing")).collect())
}

fn encode(sequences: &[u64]) -> Vec<u8> {
    let mut bytes =
        Vec::from_iter([VERSION].iter().chain(sequences).flat_map(|it| it.to_le_bytes()));
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Vec<u64> {
    let numbers = bytes.as_chunks().0.iter().skip(1).copied().map(u64::from_le_bytes);
    Some(Vec::from_iter(numbers)).filter(|it| encode(it) == bytes).unwrap_or_default()
}

impl Shared {
    /// Brings the list up to date, if there is to be one.
    pub(crate) fn list_files(&self) {
        let is_kept = self.garbage.keeps_file_list.lock();
        if *is_kept {
            self.write_file_list();
        }
    }

    /// Calls `remove`, which removes files, while there is no list.
    pub(crate) fn without_file_list(
        &self,
        remove: impl FnOnce() -> Result<(), ReclaimError>,
    ) -> Result<(), ReclaimError> {
        let is_kept = self.garbage.keeps_file_list.lock();
        if !*is_kept {
            drop(is_kept);
            return remove();
        }
        let unlisted = self.remove_file_list().and_then(|()| self.disk.sync_dir());
        unlisted.map_err(|source| ReclaimError::Remove { file: LIST.to_owned(), source })?;
        remove().inspect(|()| self.write_file_list())
    }

    fn remove_file_list(&self) -> io::Result<()> {
        match self.disk.remove(LIST) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// After a failure, such as on a full disk, the next sealed or removed file repeats it.
    fn write_file_list(&self) {
        let files = self.files.read();
        let sealed = files.iter().filter(|(_, file)| file.sealed.load(Ordering::Acquire));
        let sequences = Vec::from_iter(sealed.map(|(sequence, _)| *sequence));
        drop(files);
        if sequences.is_empty() {
            return;
        }
        let bytes = encode(&sequences);
        let list =
            self.remove_file_list().and_then(|()| self.disk.create(LIST, bytes.len() as u64));
        if let Err(error) =
            list.and_then(|it| it.write_at(&[IoSlice::new(&bytes)], 0, Promise::Handed))
        {
            tracing::debug!(%error, "the journal's files are not listed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_the_documented_bytes_and_a_torn_one_is_empty() {
        let bytes = encode(&[3]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let page = include_str!("../../../../../docs/formats/journal.md").replace(' ', "");
        assert!(page.contains(&hex), "{hex}");
        assert_eq!(decode(&bytes), [3]);
        assert!((0..bytes.len()).all(|end| decode(&bytes[..end]).is_empty()));
    }
}
