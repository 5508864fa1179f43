//! Keeps the servers of all test processes within what the machine can run, under any test runner.
//!
//! A slot is a locked file under the target directory, so it is freed however its process ends. A process waits once, before
//! its first server and so before any deadline begins. It takes further slots without waiting, also beyond the capacity, and
//! keeps them all until it ends: no process waits while it holds a slot, so none can deadlock.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The weight of a node.
pub const NODE: usize = 1;
/// The weight of a JVM.
pub const JVM: usize = 3;
const SLOTS_PER_PROCESSOR: usize = 4;
const PAUSE: Duration = Duration::from_millis(50);

static PROCESS: Mutex<Holder> = Mutex::new(Holder { in_use: 0, slots: Vec::new() });

/// The weight of a server that exists. Once it is dropped, the next server of this process uses its slots.
#[derive(Debug)]
pub struct Weight(usize);

/// Call it before a server starts. The servers of this crate do so themselves.
#[must_use]
pub fn take(weight: usize) -> Weight {
    let Some(directory) = directory() else { return Weight(0) };
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner).take(&directory, capacity(), weight);
    Weight(weight)
}

impl Drop for Weight {
    fn drop(&mut self) {
        PROCESS.lock().unwrap_or_else(PoisonError::into_inner).in_use -= self.0;
    }
}

/// `None` in a benchmark, which uses this crate's servers too.
fn directory() -> Option<PathBuf> {
    let is_test = std::env::current_exe().ok()?.parent()?.ends_with("out");
    // One for each user: root's files would keep out the others.
    let user = rustix::process::getuid().as_raw();
    is_test.then(|| crate::target().join(format!("test-slots-{user}")))
}

fn capacity() -> usize {
    match std::env::var("THETIS_E2E_SLOTS") {
        Ok(slots) => slots.parse().expect("THETIS_E2E_SLOTS is a number"),
        Err(_) => SLOTS_PER_PROCESSOR * std::thread::available_parallelism().map_or(1, usize::from),
    }
}

#[derive(Default)]
struct Holder {
    in_use: usize,
    slots: Vec<File>,
}

impl Holder {
    fn take(&mut self, directory: &Path, capacity: usize, weight: usize) {
        fs::create_dir_all(directory).expect("the target directory can be written");
        // Only the process that has locked this looks for room, so light tests cannot overtake a heavy one for ever.
        let queue = open(&directory.join("queue"));
        if self.slots.is_empty() {
            queue.lock().expect("a file can be locked");
            while taken(directory) > capacity.saturating_sub(weight) {
                std::thread::sleep(PAUSE);
            }
        }
        self.in_use += weight;
        let missing = self.in_use.saturating_sub(self.slots.len());
        let slots = (0_u32..).map(|number| open(&slot(directory, number)));
        self.slots.extend(slots.filter(|slot| slot.try_lock().is_ok()).take(missing));
    }
}

fn taken(directory: &Path) -> usize {
    let slots = (0_u32..).map_while(|number| File::open(slot(directory, number)).ok());
    slots.filter(|slot| slot.try_lock_shared().is_err()).count()
}

fn slot(directory: &Path, number: u32) -> PathBuf {
    directory.join(number.to_string())
}

fn open(path: &Path) -> File {
    File::create(path).expect("the target directory can be written")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::eventually;

    #[test]
    fn only_a_process_without_slots_waits_and_one_above_the_capacity_runs_alone() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let mut first = Holder::default();
        first.take(directory, 2, 1);
        std::thread::scope(|scope| {
            let heavy = scope.spawn(|| {
                let mut heavy = Holder::default();
                heavy.take(directory, 2, 5);
                taken(directory)
            });
            let queue = open(&directory.join("queue"));
            eventually("the heavy one heads the queue", || {
                queue.try_lock().map(|()| queue.unlock()).is_err()
            });
            first.take(directory, 2, 2);
            assert_eq!(taken(directory), 3);
            drop(first);
            assert_eq!(heavy.join().unwrap(), 5);
        });
    }
}
