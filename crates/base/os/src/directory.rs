//! A directory in which files are opened, renamed and removed by name, and the check that an open file still has its
//! name.
//!
//! A path can come to mean another directory: after a change of the working directory, a rename or a mount. A descriptor
//! cannot.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Dir, FlockOperation, Mode, OFlags, RenameFlags, Stat};
use rustix::io::{Errno, retry_on_intr};

/// The file system or the kernel lacks a flag, or seccomp forbids the call. The last two differ on macOS.
const NO_SUCH_FLAG: [Errno; 5] =
    [Errno::INVAL, Errno::NOSYS, Errno::PERM, Errno::OPNOTSUPP, Errno::NOTSUP];

/// Identifies a file or a directory for as long as it is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    /// The number of its device.
    pub device: u64,
    inode: u64,
}

impl FileId {
    /// The id of an open file.
    ///
    /// # Errors
    /// The file system failed.
    pub fn of(file: &File) -> io::Result<FileId> {
        let metadata = file.metadata()?;
        Ok(FileId { device: metadata.dev(), inode: metadata.ino() })
    }

    #[allow(clippy::unnecessary_cast, reason = "the number is narrower on macOS")]
    fn in_stat(stat: &Stat) -> FileId {
        FileId { device: stat.st_dev as u64, inode: stat.st_ino }
    }
}

/// What has happened to an open file or directory. Its text completes a sentence that begins with the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LostName {
    /// Nothing has its name.
    #[error("was deleted or moved away")]
    Gone,
    /// Something else has its name.
    #[error("was replaced by another one")]
    Replaced,
}

/// A directory. All names are relative to it. Clones share its descriptor, and so its lock.
#[derive(Clone, Debug)]
pub struct Directory {
    /// Absolute, and as it was at the open.
    path: PathBuf,
    /// `None` if the path is looked up for each call.
    held: Option<Arc<OwnedFd>>,
}

impl Directory {
    /// Holds the directory that is at `path` now, wherever it moves.
    ///
    /// # Errors
    /// `NotFound` and `NotADirectory` among others.
    pub fn hold(path: &Path) -> io::Result<Directory> {
        Directory::at_path(path)?.held(OFlags::RDONLY)
    }

    /// Means whichever directory is at `path`, also after that was replaced. The working directory is read only now.
    ///
    /// # Errors
    /// The working directory is gone.
    pub fn at_path(path: &Path) -> io::Result<Directory> {
        // The empty path means the working directory.
        Ok(Directory { path: Directory::lasting_path(&Path::new(".").join(path))?, held: None })
    }

    /// `path` as an absolute one that needs no directory which it leaves again by `..`, such as a former working directory.
    ///
    /// # Errors
    /// The working directory is gone.
    pub fn lasting_path(path: &Path) -> io::Result<PathBuf> {
        let path = std::path::absolute(path)?;
        let resolved = path.ancestors().find(|it| it.ends_with("..")).and_then(|detour| {
            Some(detour.canonicalize().ok()?.join(path.strip_prefix(detour).ok()?))
        });
        Ok(resolved.unwrap_or(path))
    }

    /// Holds the directory that has this one's name, only to check names in it. Returns it with that name.
    ///
    /// # Errors
    /// As [`Directory::hold`].
    pub fn hold_parent(&self) -> io::Result<(Directory, PathBuf)> {
        let (parent, name) = match (self.path.parent(), self.path.file_name()) {
            (Some(parent), Some(name)) => (parent, name),
            _ => (self.path.as_path(), ".".as_ref()),
        };
        Ok((Directory::at_path(parent)?.held(crate::system::LOOK_UP)?, name.into()))
    }

    fn held(self, access: OFlags) -> io::Result<Directory> {
        let held = self.open(".", access | OFlags::DIRECTORY, 0)?;
        Ok(Directory { held: Some(Arc::new(held.into())), ..self })
    }

    /// The absolute path at which it was opened, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The arguments that name a file in a call such as `openat`.
    fn at(&self, name: impl AsRef<Path>) -> (BorrowedFd<'_>, PathBuf) {
        match &self.held {
            Some(held) => (held.as_fd(), name.as_ref().to_owned()),
            None => (CWD, self.path.join(name)),
        }
    }

    /// The id of the directory itself.
    ///
    /// # Errors
    /// The file system failed.
    pub fn id(&self) -> io::Result<FileId> {
        Ok(FileId::in_stat(&self.stat(".")?))
    }

    fn stat(&self, name: impl AsRef<Path>) -> Result<Stat, Errno> {
        let (directory, name) = self.at(name);
        rustix::fs::statat(directory, name, AtFlags::empty())
    }

    /// Whether something has this name.
    ///
    /// # Errors
    /// The file system failed.
    pub fn has(&self, name: &str) -> io::Result<bool> {
        match self.stat(name) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a file. `mode` is for one that is created.
    ///
    /// # Errors
    /// As `openat`.
    #[allow(clippy::useless_conversion, reason = "a mode is narrower on macOS")]
    pub fn open(&self, name: &str, flags: OFlags, mode: u32) -> io::Result<File> {
        let (directory, name) = self.at(name);
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(mode.try_into().map_err(io::Error::other)?);
        Ok(retry_on_intr(|| rustix::fs::openat(directory, &name, flags, mode))?.into())
    }

    /// The names in the directory that are valid UTF-8, in no order.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open(".", OFlags::RDONLY | OFlags::DIRECTORY, 0)?)? {
            match entry?.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => names.push(name.to_owned()),
            }
        }
        Ok(names)
    }

    /// Removes a file.
    ///
    /// # Errors
    /// `NotFound` among others.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        let (directory, name) = self.at(name);
        Ok(rustix::fs::unlinkat(directory, name, AtFlags::empty())?)
    }

    /// Renames a file, replacing one of the new name.
    ///
    /// # Errors
    /// `NotFound` among others.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let ((directory, from), (_, to)) = (self.at(from), self.at(to));
        Ok(rustix::fs::renameat(directory, from, directory, to)?)
    }

    /// Renames a file if the new name is free. On some file systems, such as NFS, that takes two steps, so the caller
    /// must hold a lock that excludes other writers.
    ///
    /// # Errors
    /// `AlreadyExists` among others.
    pub fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        let ((directory, old), (_, new)) = (self.at(from), self.at(to));
        match rustix::fs::renameat_with(directory, old, directory, new, RenameFlags::NOREPLACE) {
            Err(error) if NO_SUCH_FLAG.contains(&error) => {
                if self.has(to)? {
                    Err(Errno::EXIST.into())
                } else {
                    self.rename(from, to)
                }
            }
            outcome => Ok(outcome?),
        }
    }

    /// Makes creations, renames and removals so far durable.
    ///
    /// # Errors
    /// The device failed, or the process has no descriptor left.
    pub fn sync(&self) -> io::Result<()> {
        self.open(".", OFlags::RDONLY, 0)?.sync_all()
    }

    /// The size and the free space of its file system.
    ///
    /// # Errors
    /// The file system failed.
    pub fn space(&self) -> io::Result<rustix::fs::StatVfs> {
        Ok(match &self.held {
            Some(held) => rustix::fs::fstatvfs(held)?,
            None => rustix::fs::statvfs(&self.path)?,
        })
    }

    /// Takes or releases the lock on a held directory. Does nothing where directories cannot be locked, as on NFS.
    ///
    /// # Errors
    /// `WouldBlock`: another descriptor has the lock.
    pub fn flock(&self, operation: FlockOperation) -> io::Result<()> {
        match self.held.as_ref().map(|held| rustix::fs::flock(held, operation)) {
            Some(Err(error @ Errno::WOULDBLOCK)) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Checks that `name` still leads to the open file `id`, with one system call. Returns the file's length, or `None`
    /// if the call fails for a reason that says nothing about the name, such as a permission.
    ///
    /// # Errors
    /// The file has lost that name.
    pub fn check_name(&self, name: &Path, id: FileId) -> Result<Option<u64>, LostName> {
        match self.stat(name) {
            Ok(stat) if FileId::in_stat(&stat) == id => Ok(u64::try_from(stat.st_size).ok()),
            Ok(_) => Err(LostName::Replaced),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::STALE) => Err(LostName::Gone),
            Err(_) => Ok(None),
        }
    }

    /// Checks that its path still leads to this directory.
    ///
    /// # Errors
    /// It has lost that name.
    pub fn check_path(&self) -> Result<(), LostName> {
        // An absolute name ignores the descriptor.
        self.id().map_or(Ok(()), |id| self.check_name(&self.path, id).map(drop))
    }

    /// Whether it still exists, but not at its path.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        self.check_path().is_err() && self.stat(".").is_ok_and(|it| it.st_nlink > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn create(directory: &Directory, name: &str) -> FileId {
        FileId::of(&directory.open(name, OFlags::WRONLY | OFlags::CREATE, 0o600).unwrap()).unwrap()
    }

    #[test]
    fn only_a_held_directory_is_followed_when_another_takes_its_path() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("data");
        fs::create_dir(&path).unwrap();
        let (held, by_path) = (Directory::hold(&path).unwrap(), Directory::at_path(&path).unwrap());
        fs::rename(&path, home.path().join("moved")).unwrap();
        assert_eq!(held.check_path(), Err(LostName::Gone));
        fs::create_dir(&path).unwrap();
        assert_eq!(held.check_path(), Err(LostName::Replaced));
        create(&held, "a");
        create(&by_path, "b");
        assert_eq!([held.list().unwrap(), by_path.list().unwrap()], [["a"], ["b"]]);
        assert!(home.path().join("moved/a").exists() && path.join("b").exists());
    }

    #[test]
    fn a_name_that_is_taken_is_replaced_only_on_purpose() {
        let home = tempfile::tempdir().unwrap();
        let directory = Directory::hold(home.path()).unwrap();
        let old = create(&directory, "old");
        create(&directory, "new");
        let refused = directory.rename_new("new", "old").unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(directory.check_name("old".as_ref(), old), Ok(Some(0)));
        directory.rename("new", "old").unwrap();
        assert_eq!(directory.check_name("old".as_ref(), old), Err(LostName::Replaced));
    }
}
