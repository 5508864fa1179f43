//! The lock on a journal's directory, and the list of the directories that this process has locked.

use std::fs;
use std::io;
use std::sync::Arc;

use rustix::fs::{FlockOperation, OFlags};
use thetis_os::{Directory, FileId, PerProcess, ProcessLocal};
use thetis_types::sync::StaticMutex;

/// Name of the file the lock is taken on.
const LOCK: &str = "lock";

/// The directories that this process has locked. When locking fails, the system does not say which process holds the
/// lock.
static HELD: PerProcess<StaticMutex<Vec<FileId>>> = PerProcess::new(StaticMutex::default);

/// The lock on a directory. Every release locks the file. The directory is locked too, because an operator may take the
/// file for a leftover and delete it.
pub(super) struct Lock {
    file: fs::File,
    directory: Arc<Directory>,
    id: FileId,
}

impl Lock {
    /// As [`super::Disk::lock`]. `mode` is for the file, if that is created.
    pub(super) fn take(directory: &Arc<Directory>, mode: u32) -> io::Result<ProcessLocal<Lock>> {
        let file = directory.open(LOCK, OFlags::WRONLY | OFlags::CREATE, mode)?;
        let id = directory.id()?;
        let mut held = HELD.get().lock();
        if held.contains(&id) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        directory.flock(FlockOperation::NonBlockingLockExclusive)?;
        held.push(id);
        // An unlock in a forked child would release the parent's lock.
        Ok(ProcessLocal::new(Lock { file, directory: Arc::clone(directory), id }))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut held = HELD.get().lock();
        // Closing is not enough: a child process that another thread is spawning holds a copy of the descriptor, and so
        // the lock, until it calls `exec`.
        let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
        let _ = self.directory.flock(FlockOperation::Unlock);
        held.retain(|id| *id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::disk::device::DEVICES;
    use crate::disk::{Disk as _, IoChoice, OsDisk};

    #[test]
    #[expect(unsafe_code, reason = "`fork` has no safe wrapper")]
    fn a_forked_child_does_not_wait_for_the_locks_of_statics() {
        let home = tempfile::tempdir().unwrap();
        let open = |name| {
            let disk = OsDisk::new(home.path().join(name)).unwrap().with_few_descriptors();
            disk.choose_io(IoChoice::Auto).unwrap();
            (disk.lock().unwrap(), disk)
        };
        let _parents = open("parent");
        let locked = (HELD.get().lock(), DEVICES.get().lock());
        // SAFETY: the C library keeps its allocator usable in the child, which never returns from here. The alarm ends one
        // that hangs.
        unsafe {
            let (pid, mut status) = (libc::fork(), -1);
            if pid == 0 {
                libc::alarm(120);
                libc::_exit(catch_unwind(|| drop(open("child"))).is_err().into());
            }
            drop(locked);
            assert_eq!((libc::waitpid(pid, &raw mut status, 0), status), (pid, 0));
        }
    }
}
