//! A simulated disk whose time a test sets, and which lets a test act in the middle of a read.

use std::any::Any;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thetis_journal::sim::SimDisk;
use thetis_journal::{Disk, File, IoChoice, IoPath};

pub(crate) struct HookedDisk {
    disk: SimDisk,
    pub(crate) now: Mutex<Duration>,
    /// Runs once, when the journal has chosen a file and is about to open it.
    pub(crate) before_open: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl HookedDisk {
    pub(crate) fn new(disk: SimDisk) -> Arc<HookedDisk> {
        Arc::new(HookedDisk { disk, now: Mutex::default(), before_open: Mutex::default() })
    }
}

impl Disk for HookedDisk {
    /// The journal asks this before `open`, and holds no lock yet.
    fn lacks_descriptors(&self) -> bool {
        let hook = self.before_open.lock().unwrap().take();
        if let Some(hook) = hook {
            hook();
        }
        false
    }

    fn elapsed(&self) -> Duration {
        *self.now.lock().unwrap()
    }

    fn random(&self) -> u64 {
        self.disk.random()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.disk.create(name, bytes)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.disk.lock()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath> {
        self.disk.choose_io(choice)
    }
}
