//! The file by which a data directory notices that it is a bad copy (docs/formats/ownership.md#the-directory): one that was
//! laid over another directory, or that still shares a part with its original. Stamps show neither, because they do not say
//! which directory has written a file.

use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thetis_wal::ownership::{OwnershipError, file_identity};

use crate::error::Error;

const VERSION: u64 = 1;

/// Is in a backup from before its first other file until all are durable.
pub(crate) const UNFINISHED_FILE: &str = "backup.unfinished";

/// Refuses a backup that is still being made, or was interrupted.
pub(crate) fn check_finished(dir: &Path) -> Result<(), Error> {
    if !dir.join(UNFINISHED_FILE).exists() {
        return Ok(());
    }
    Err(OwnershipError::Mismatch(format!(
        "{} is a backup that was not finished. If it is not still being made, delete it, and use another",
        dir.display()
    ))
    .into())
}

/// [`check_own_parts`] for a store that is only read, and so may share its parts.
pub(crate) fn check_not_overlaid(dir: &Path) -> Result<(), Error> {
    if id_files(dir).len() > 1 { check_own_parts(dir) } else { check_finished(dir) }
}

/// Checks that `dir` is the directory that [`note_directory`] last ran in, or a whole copy of one. Changes nothing.
///
/// # Errors
/// It is an unfinished backup, has the files of two directories, or may share its journal or metadata with its original.
pub fn check_own_parts(dir: &Path) -> Result<(), Error> {
    check_finished(dir)?;
    let Ok(own) = fs::metadata(dir) else { return Ok(()) };
    let refusal = match &id_files(dir)[..] {
        [] => None,
        [id_file] if *id_file == own_id_file(dir, &own) => None,
        [id_file] => shared_part(dir, &own, id_file).map(|part| {
            format!(
                "this data directory is a copy, and {} is a link or a mount that its original may use too. Give the copy \
                 a journal and metadata of its own, as `cp -aL` does. If no other directory uses them, delete {}",
                part.display(),
                id_file.display()
            )
        }),
        [..] => Some(format!(
            "one data directory was copied over another, so the journal in {0} may have records of both. Copy into an \
             empty directory. If both were this store, before and after a move, delete {0}/directory-*.id",
            dir.display()
        )),
    };
    refusal.map_or(Ok(()), |why| Err(OwnershipError::Mismatch(why).into()))
}

/// Records `dir` as the user of its parts. A failure is left to the next open, because a full disk must still be read.
pub fn note_directory(dir: &Path) {
    let _failed = try_note(dir);
}

fn try_note(dir: &Path) -> io::Result<()> {
    let own = fs::metadata(dir)?;
    let mounted = parts(dir).into_iter().map(|(_, part)| part).filter(|it| it.dev() != own.dev());
    let numbers = [VERSION].into_iter().chain(mounted.map(|it| file_identity(&it)));
    let bytes = Vec::from_iter(numbers.flat_map(u64::to_le_bytes));
    let path = own_id_file(dir, &own);
    if fs::read(&path).is_ok_and(|it| it == bytes) {
        return Ok(());
    }
    // CRASH: two files would be refused.
    id_files(dir).iter().try_for_each(fs::remove_file)?;
    fs::write(path, bytes)
}

/// A part that the directory with `id_file`, of which `dir` is a copy, may use too.
fn shared_part(dir: &Path, own: &Metadata, id_file: &Path) -> Option<PathBuf> {
    let bytes = fs::read(id_file).unwrap_or_default();
    let mounted =
        Vec::from_iter(bytes.as_chunks().0.iter().skip(1).copied().map(u64::from_le_bytes));
    let is_shared = |part: &Metadata| {
        part.is_symlink()
            || part.is_file() && part.nlink() > 1
            || part.dev() != own.dev() && mounted.contains(&file_identity(part))
    };
    parts(dir).into_iter().find(|(_, part)| is_shared(part)).map(|(path, _)| path)
}

fn own_id_file(dir: &Path, own: &Metadata) -> PathBuf {
    dir.join(format!("directory-{:016x}.id", file_identity(own)))
}

fn id_files(dir: &Path) -> Vec<PathBuf> {
    let is_id_file = |name: &str| {
        let digits = name.strip_prefix("directory-").and_then(|it| it.strip_suffix(".id"));
        digits.is_some_and(|it| it.len() == 16)
    };
    Vec::from_iter(entries(dir, is_id_file).iter().map(DirEntry::path))
}

/// The journals, the metadata and the Raft log, without following links.
fn parts(dir: &Path) -> Vec<(PathBuf, Metadata)> {
    let is_part = |name: &str| {
        let is_of_shard = name.strip_prefix("journal-").is_some_and(|it| it.parse::<u32>().is_ok());
        is_of_shard || ["journal", thetis_meta::EMBEDDED_FILE, "raft.redb"].contains(&name)
    };
    entries(dir, is_part).iter().filter_map(|it| Some((it.path(), it.metadata().ok()?))).collect()
}

/// Opening the store reports a directory that cannot be read.
fn entries(dir: &Path, is_wanted: fn(&str) -> bool) -> Vec<DirEntry> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    all.filter(|it| it.file_name().to_str().is_some_and(is_wanted)).collect()
}
