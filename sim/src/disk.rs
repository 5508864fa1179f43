//! A process's way to the simulated disk: calls take time, and none reaches it once the process is dead.

use std::any::Any;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_journal::disk::{CallTimer, Disk, File, IoChoice, IoPath, Mapping, Promise};
use thetis_journal::sim::SimDisk;
use thetis_types::{planted, schedule, thread};

use crate::chance::{once_in, time_below};

/// Whether a process lives, and goes on. Once cut, nothing it does reaches any device.
#[derive(Default)]
pub(crate) struct Line {
    is_cut: AtomicBool,
    /// Until when it is paused, microseconds of simulated time.
    held_until: AtomicU64,
    /// How much longer a flush takes, and until when.
    flush_delay: parking_lot::Mutex<(Duration, Duration)>,
    timer: OnceLock<CallTimer>,
}

impl Line {
    pub(crate) fn cut(&self) {
        self.is_cut.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::Relaxed)
    }

    /// Pauses the process at its next calls.
    pub(crate) fn hold(&self, time: Duration) {
        let until = u64::try_from((schedule::elapsed() + time).as_micros());
        self.held_until.store(until.expect("no simulation is that long"), Ordering::Relaxed);
    }

    /// For the next `time`, each flush takes `delay` longer. All return when that time is over.
    pub(crate) fn delay_flushes(&self, delay: Duration, time: Duration) {
        *self.flush_delay.lock() = (delay, schedule::elapsed() + time);
    }

    fn flush(&self) -> io::Result<()> {
        // Only in a cluster does anything ask for the timer.
        let _call = self.timer.get().map(CallTimer::begin);
        let (delay, until) = *self.flush_delay.lock();
        if schedule::elapsed() < until {
            thread::sleep(delay.min(until - schedule::elapsed()));
        }
        self.call(SYNC)
    }

    /// A call that takes up to `most`, now and then a hundred times that.
    ///
    /// # Errors
    /// The process is dead.
    pub(crate) fn call(&self, most: Duration) -> io::Result<()> {
        let most = if once_in(200) { most * 100 } else { most };
        thread::sleep(time_below(most));
        let until = Duration::from_micros(self.held_until.load(Ordering::Relaxed));
        if !self.is_cut() && schedule::elapsed() < until {
            thread::sleep(until - schedule::elapsed());
        }
        if self.is_cut() { Err(io::Error::other("the process is dead")) } else { Ok(()) }
    }
}

const READ: Duration = Duration::from_micros(50);
const WRITE: Duration = Duration::from_micros(200);
const SYNC: Duration = Duration::from_millis(2);

/// The disk as one process sees it.
pub(crate) struct Device {
    pub(crate) disk: SimDisk,
    pub(crate) line: Arc<Line>,
}

struct Opened {
    file: Arc<dyn File>,
    line: Arc<Line>,
}

impl Device {
    fn opened(&self, file: io::Result<Arc<dyn File>>) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Opened { file: file?, line: Arc::clone(&self.line) }))
    }
}

impl Disk for Device {
    fn list(&self) -> io::Result<Vec<String>> {
        self.line.call(READ)?;
        self.disk.list()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.line.call(WRITE)?;
        self.opened(self.disk.create(name, bytes))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.line.call(READ)?;
        self.opened(self.disk.open(name))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.line.call(WRITE)?;
        self.disk.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.line.call(WRITE)?;
        self.disk.rename(from, to)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.line.flush()?;
        if planted("disk: the directory is not flushed") {
            return Ok(());
        }
        self.disk.sync_dir()
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        let locked = self.disk.lock();
        if planted("disk: two may hold the lock") { Ok(Box::new(())) } else { locked }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn total_bytes(&self) -> Option<u64> {
        self.disk.total_bytes()
    }

    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath> {
        self.disk.choose_io(choice)
    }

    fn random(&self) -> u64 {
        schedule::draw()
    }

    fn elapsed(&self) -> Duration {
        schedule::elapsed()
    }

    fn timer(&self) -> Option<&CallTimer> {
        Some(self.line.timer.get_or_init(|| CallTimer::new(schedule::elapsed)))
    }
}

fn lies() -> bool {
    planted("disk: a flush is answered and not done")
}

/// What the device says of a flush.
fn told(flushed: io::Result<()>) -> io::Result<()> {
    if planted("disk: a failed flush is answered as done") { Ok(()) } else { flushed }
}

impl File for Opened {
    fn write_at(&self, parts: &[IoSlice<'_>], at: u64, promise: Promise) -> io::Result<()> {
        if promise == Promise::Durable {
            self.line.flush()?
        } else {
            self.line.call(WRITE)?
        }
        let promise = if lies() { Promise::Nothing } else { promise };
        told(self.file.write_at(parts, at, promise))
    }

    fn sync(&self) -> io::Result<()> {
        self.line.flush()?;
        if lies() { Ok(()) } else { told(self.file.sync()) }
    }

    fn map(&self) -> io::Result<Option<Arc<Mapping>>> {
        self.line.call(READ)?;
        self.file.map()
    }

    fn sync_mapped(&self, mapping: &Mapping, range: Range<u64>) -> io::Result<()> {
        self.line.flush()?;
        if lies() { Ok(()) } else { told(self.file.sync_mapped(mapping, range)) }
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        self.line.call(READ)?;
        self.file.read_at(into, at)
    }

    fn read_cached(&self, into: &mut [u8], at: u64) -> bool {
        self.file.read_cached(into, at)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.line.call(WRITE)?;
        self.file.truncate(bytes)
    }
}
