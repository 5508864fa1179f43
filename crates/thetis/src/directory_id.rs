//! Refuses a copy of a data directory that still shares a part with its original (docs/formats/ownership.md#the-directory).
//! `cp -a` copies a link and not its target, and stamps cannot tell which directory has written them.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thetis_wal::ownership::{OwnershipError, file_identity};

use crate::error::Error;

const FILE: &str = "directory.id";
const VERSION: u64 = 1;

/// Checks that `dir` is the directory that [`note_directory`] last ran in, or has parts of its own. Changes nothing.
///
/// # Errors
/// It is a copy, and may share its journal or metadata with the original.
pub fn check_own_parts(dir: &Path) -> Result<(), Error> {
    let noted = fs::read(dir.join(FILE)).unwrap_or_default();
    let noted = Vec::from_iter(noted.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    let ([VERSION, original, mounted @ ..], Ok(own)) = (&noted[..], fs::metadata(dir)) else {
        return Ok(());
    };
    if *original == file_identity(&own) {
        return Ok(());
    }
    let is_shared = |part: &Metadata| {
        part.is_symlink()
            || part.is_file() && part.nlink() > 1
            || part.dev() != own.dev() && mounted.contains(&file_identity(part))
    };
    let Some((path, _)) = parts(dir).into_iter().find(|(_, part)| is_shared(part)) else {
        return Ok(());
    };
    Err(OwnershipError::Mismatch(format!(
        "this data directory is a copy, and {} is a link or a mount that its original may use too. Give the copy a journal \
         and metadata of its own, as `cp -aL` does. If no other directory uses them, delete {}",
        path.display(),
        dir.join(FILE).display()
    ))
    .into())
}

/// Records `dir` as the user of its parts. A failure is left to the next open, because a full disk must still be read.
pub fn note_directory(dir: &Path) {
    let _failed = try_note(dir);
}

fn try_note(dir: &Path) -> io::Result<()> {
    let own = fs::metadata(dir)?;
    let mounted = parts(dir).into_iter().map(|(_, part)| part).filter(|it| it.dev() != own.dev());
    let numbers = [VERSION, file_identity(&own)].into_iter();
    let numbers = numbers.chain(mounted.map(|it| file_identity(&it)));
    let bytes = Vec::from_iter(numbers.flat_map(u64::to_le_bytes));
    let path = dir.join(FILE);
    if fs::read(&path).is_ok_and(|it| it == bytes) {
        return Ok(());
    }
    // The file itself may be a link to the original's.
    let _absent = fs::remove_file(&path);
    fs::write(path, bytes)
}

/// The journals, the metadata and the Raft log, without following links.
fn parts(dir: &Path) -> Vec<(PathBuf, Metadata)> {
    let is_part = |name: &str| {
        let is_of_shard = name.strip_prefix("journal-").is_some_and(|it| it.parse::<u32>().is_ok());
        is_of_shard || ["journal", thetis_meta::EMBEDDED_FILE, "raft.redb"].contains(&name)
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let entries = entries.filter(|it| it.file_name().to_str().is_some_and(is_part));
    entries.filter_map(|it| Some((it.path(), it.metadata().ok()?))).collect()
}
