//! File descriptors reserved for the journal, so that it can open its next file even when clients have used up the
//! process's limit. This module owns the reserved descriptors, but not the files opened in their place.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use thetis_os::ProcessShared;
use thetis_types::sync::Mutex;

/// Number of reserved descriptors. A new file needs two. Its spare footer and a sync of the directory briefly need one
/// each. Three files may be created at once.
const DESCRIPTORS: usize = 16;

/// Descriptors that are given up when the process has no others.
#[derive(Default)]
pub(super) struct Reserve {
    spare: Mutex<Vec<File>>,
    /// Some reserved descriptors were released and could not be replaced yet.
    used: AtomicBool,
}

impl Reserve {
    /// The one that all stores of this process share. It lasts as long as any of them.
    pub(super) fn of_process() -> Arc<Reserve> {
        static SHARED: ProcessShared<Reserve> = ProcessShared::unused();
        SHARED.get()
    }

    /// Opens a file, releasing reserved descriptors if the process has no others.
    pub(super) fn open(&self, open: impl Fn() -> io::Result<File>) -> io::Result<File> {
        if self.is_used() {
            self.fill();
        }
        let outcome = open();
        if !outcome.as_ref().is_err_and(is_short) {
            return outcome;
        }
        // Hold the lock to the end, so that `fill` does not take back the descriptors released here.
        let mut spare = self.spare.lock();
        // Also if it was never filled: the journal then closes the files that it can.
        self.used.fetch_or(spare.is_empty(), Ordering::Relaxed);
        loop {
            let outcome = open();
            // Another thread may take the released descriptor first. In that case, release the next one.
            if !outcome.as_ref().is_err_and(is_short) || spare.pop().is_none() {
                return outcome;
            }
            self.used.store(true, Ordering::Relaxed);
        }
    }

    /// Whether some reserved descriptors were released and not yet replaced.
    pub(super) fn is_used(&self) -> bool {
        self.used.load(Ordering::Relaxed)
    }

    /// Refills the reserve, as far as descriptors are available.
    pub(super) fn fill(&self) {
        let mut spare = self.spare.lock();
        while spare.len() < DESCRIPTORS {
            let Ok(file) = File::open("/dev/null") else { return };
            spare.push(file);
        }
        self.used.store(false, Ordering::Relaxed);
    }
}

/// Whether the process, or the system, has no descriptor left.
fn is_short(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}
