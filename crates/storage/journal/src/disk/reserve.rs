//! File descriptors held back for the journal: when clients have taken all that the process may have, it can still open
//! its next file. Owns the spare ones, and nothing that is opened in their place.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use thetis_types::sync::Mutex;

/// Descriptors held back. A new file takes two, its spare footer and a sync of the directory one each for a moment;
/// three files may be made at once.
const DESCRIPTORS: usize = 16;

/// Descriptors that are given up when the process has no others.
#[derive(Default)]
pub(super) struct Reserve {
    spare: Mutex<Vec<File>>,
    /// Some were given up and could not be replaced yet.
    used: AtomicBool,
}

impl Reserve {
    /// Opens a file, in the place of spare descriptors where there are no others.
    pub(super) fn open(&self, open: impl Fn() -> io::Result<File>) -> io::Result<File> {
        if self.is_used() {
            self.fill();
        }
        let outcome = open();
        if !outcome.as_ref().is_err_and(is_short) {
            return outcome;
        }
        // Held to the end, so that `fill` does not take back what is given up here.
        let mut spare = self.spare.lock();
        loop {
            let outcome = open();
            // Another thread may take the descriptor first: then the next one is given up.
            if !outcome.as_ref().is_err_and(is_short) || spare.pop().is_none() {
                return outcome;
            }
            self.used.store(true, Ordering::Relaxed);
        }
    }

    /// Whether some were given up and not replaced.
    pub(super) fn is_used(&self) -> bool {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes as many as there should be, or as there are.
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
