//! The list of sealed files (docs/formats/journal.md#the-list-of-files), by which a journal without replicas tells a lost file
//! from a reclaimed one, and another journal's from its own. The streams that ended in a lost file would otherwise use their last
//! offsets again, and all streams would get the records of a foreign one.
//!
//! The list may lack files, but never has one that the journal has removed. So only its removal has to be durable.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::atomic::Ordering;

use thetis_types::{map_of, set_of};

use crate::disk::{Disk, Promise, read_vec};
use crate::error::ReclaimError;
use crate::format::BLOCK;
use crate::format::family::FileFamily;
use crate::format::file::{self, FileHeader, LIST};
use crate::shared::Shared;

const VERSION: u64 = 2;

/// The names of the files that the list of a closed journal has, and its directory has not.
///
/// # Errors
/// The directory cannot be listed. A list that cannot be read counts as empty.
pub fn missing_files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    // The directory first: if the journal is in use after all, a file that it removes meanwhile has left the list.
    let found = set_of(disk.list()?.iter().filter_map(|it| file::sequence(it)));
    let listed = FileList::read(disk).into_iter().flat_map(|it| it.ids.into_keys());
    let missing = listed.filter(|it| !found.contains(it)).map(file::name);
    Ok(missing.inspect(|file| tracing::error!(file, "a journal file is missing")).collect())
}

/// The names of the files that another journal than the one of the list has written.
///
/// # Errors
/// As [`missing_files`]. Damaged files are left to the recovery.
pub fn foreign_files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let Some(list) = FileList::read(disk) else { return Ok(Vec::new()) };
    let header = |sequence: u64| {
        let block = disk.open(&file::name(sequence)).and_then(|io| read_vec(&*io, 0, BLOCK));
        Some(FileHeader::decode(&block.ok()?).ok()?.header).filter(|it| it.sequence == sequence)
    };
    let is_foreign = |header: &FileHeader| match list.ids.get(&header.sequence) {
        Some(id) => *id != header.id,
        None => list.family.excludes(header),
    };
    let found = set_of(disk.list()?.iter().filter_map(|it| file::sequence(it)));
    let foreign = found.into_iter().filter_map(header).filter(is_foreign);
    let foreign = foreign.map(|it| file::name(it.sequence));
    Ok(foreign.inspect(|file| tracing::error!(file, "a file is another journal's")).collect())
}

/// The list of a journal that consists of these files, in order.
pub(crate) fn encode_list(headers: &[FileHeader]) -> Vec<u8> {
    let ids = map_of(headers.iter().map(|it| (it.sequence, it.id)));
    FileList { family: FileFamily::of(headers, 0), ids }.encode()
}

#[derive(Debug, PartialEq, Eq)]
struct FileList {
    family: FileFamily,
    /// Of the sealed files, by their sequence numbers.
    ids: BTreeMap<u64, u64>,
}

impl FileList {
    fn read(disk: &dyn Disk) -> Option<FileList> {
        FileList::decode(&disk.open(LIST).and_then(|io| read_vec(&*io, 0, io.len()?)).ok()?)
    }

    fn encode(&self) -> Vec<u8> {
        let files = self.ids.iter().flat_map(|(sequence, id)| [*sequence, *id]);
        let numbers = [VERSION, self.family.prefix, self.family.since].into_iter().chain(files);
        let mut bytes = Vec::from_iter(numbers.flat_map(u64::to_le_bytes));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<FileList> {
        let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let [VERSION, prefix, since, ref files @ ..] = numbers[..] else { return None };
        let ids = map_of(files.as_chunks().0.iter().map(|[sequence, id]| (*sequence, *id)));
        Some(FileList { family: FileFamily { prefix, since }, ids })
            .filter(|it| it.encode() == bytes)
    }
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
        let ids = map_of(sealed.map(|(sequence, file)| (*sequence, file.header.id)));
        drop(files);
        if ids.is_empty() {
            return;
        }
        let bytes = FileList { family: self.family, ids }.encode();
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
        let list = FileList { family: FileFamily { prefix: 7, since: 4 }, ids: [(3, 9)].into() };
        let bytes = list.encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let page = include_str!("../../../../../docs/formats/journal.md").replace(' ', "");
        assert!(page.contains(&hex), "{hex}");
        assert_eq!(FileList::decode(&bytes), Some(list));
        assert!((0..bytes.len()).all(|end| FileList::decode(&bytes[..end]).is_none()));
    }
}
