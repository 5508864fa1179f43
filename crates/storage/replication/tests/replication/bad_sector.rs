//! A directory on a device with a sector that cannot be read, with little room, or without a clock.

use std::any::Any;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thetis_journal::disk::Promise;
use thetis_journal::{Disk, File, IoChoice, IoPath, OsDisk};

const EIO: i32 = 5;

/// The file and the byte that cannot be read. Writing there does not help; giving the name to another file does.
pub(crate) type BadSector = Arc<Mutex<Option<(String, u64)>>>;

pub(crate) struct Device {
    pub(crate) disk: OsDisk,
    pub(crate) bad: BadSector,
    /// While set, it reports no free bytes, and still takes writes.
    pub(crate) lacks_room: Arc<AtomicBool>,
    pub(crate) is_clock_stopped: Arc<AtomicBool>,
}

struct DeviceFile {
    file: Arc<dyn File>,
    name: String,
    bad: BadSector,
}

impl Disk for Device {
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.disk.create(name, bytes)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open(name)?;
        Ok(Arc::new(DeviceFile { file, name: name.to_owned(), bad: Arc::clone(&self.bad) }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.bad.lock().unwrap().take_if(|(name, _)| name == to);
        self.disk.rename(from, to)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.disk.lock()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        if self.lacks_room.load(Ordering::Relaxed) { Ok(0) } else { self.disk.free_bytes() }
    }

    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath> {
        self.disk.choose_io(choice)
    }

    fn random(&self) -> u64 {
        self.disk.random()
    }

    fn elapsed(&self) -> Duration {
        if self.is_clock_stopped.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            self.disk.elapsed()
        }
    }
}

impl File for DeviceFile {
    fn write_at(&self, parts: &[IoSlice<'_>], at: u64, promise: Promise) -> io::Result<()> {
        self.file.write_at(parts, at, promise)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        let range = at..at + into.len() as u64;
        match self.bad.lock().unwrap().clone() {
            Some((name, byte)) if name == self.name && range.contains(&byte) => {
                Err(io::Error::from_raw_os_error(EIO))
            }
            _ => self.file.read_at(into, at),
        }
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.file.truncate(bytes)
    }
}
