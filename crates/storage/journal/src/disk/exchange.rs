//! What a replica does when another directory takes the path of its own. It repairs an empty one, and one that its
//! [`OwnerCheck`] accepts. The journal of a store without a cluster names no owner, and is refused here.

use std::io;
use std::sync::OnceLock;

use thetis_os::{Directory, LostName};
use thetis_types::sync::Mutex;

use super::{OsDisk, OwnerCheck};
use crate::format::file;

/// The names of a replica's state files begin with this (docs/formats/shard-copy.md).
const STATE_FILES: &str = "copy";

/// The last directory that was accepted at a path.
pub(super) struct AcceptedDirectory {
    /// It is held, so no other one gets its id.
    directory: Mutex<Directory>,
    pub(super) owner_check: OnceLock<OwnerCheck>,
}

impl AcceptedDirectory {
    pub(super) fn new(directory: &Directory) -> io::Result<AcceptedDirectory> {
        let directory = Mutex::new(Directory::hold(directory.path())?);
        Ok(AcceptedDirectory { directory, owner_check: OnceLock::new() })
    }

    /// Call before a file is opened or changed by its name.
    pub(super) fn check(&self) -> io::Result<()> {
        let mut accepted = self.directory.lock();
        if accepted.check_path() != Err(LostName::Replaced) {
            return Ok(());
        }
        let found = Directory::hold(accepted.path())?;
        let names = found.list()?;
        if names.iter().any(|name| file::sequence(name).is_some())
            && !names.iter().any(|name| name.starts_with(STATE_FILES))
        {
            return Err(io::Error::other(format!(
                "{} was replaced by the journal of another store; move it out of the data directory",
                found.path().display()
            )));
        }
        self.check_owner_of(found.clone())?;
        *accepted = found;
        Ok(())
    }

    /// Call before a file is replaced or removed: another store's files may have been copied into the same directory.
    pub(super) fn check_owner(&self) -> io::Result<()> {
        let accepted = self.directory.lock().clone();
        self.check_owner_of(accepted)
    }

    fn check_owner_of(&self, directory: Directory) -> io::Result<()> {
        self.owner_check.get().map_or(Ok(()), |check| check(&OsDisk::over(None, directory)?))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::disk::{Disk, OsDisk};

    #[test]
    fn a_replica_changes_nothing_in_the_journal_of_a_lone_store() {
        let home = tempfile::tempdir().unwrap();
        let (path, name) = (home.path().join("journal"), "0000000000000001.journal");
        let disk = OsDisk::of_replica(&path).unwrap();
        fs::remove_dir(&path).unwrap();
        fs::create_dir(&path).unwrap();
        fs::write(path.join(name), "theirs").unwrap();
        let refused = disk.remove(name).unwrap_err().to_string();
        assert!(refused.contains("the journal of another store"), "{refused}");
        assert!(disk.create(name, 4096).is_err() && disk.open(name).is_err());
        assert_eq!(fs::read(path.join(name)).unwrap(), b"theirs");

        fs::rename(&path, home.path().join("theirs")).unwrap();
        fs::create_dir(&path).unwrap();
        disk.create(name, 4096).unwrap();
        disk.remove(name).unwrap();
    }
}
