//! How much of a file a check reads, and how fast. A check in the background reads past the page cache, in small steps,
//! with pauses (docs/design/journal-io.md#cold-reads).

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use thetis_types::sync::Mutex;
use thetis_types::thread;

use crate::disk::{Disk, File, Promise, ReadBuffer};

/// Bytes read at once. A flush has to wait for the device's current request.
const STEP_BYTES: usize = 256 << 10;

/// How much of a file a check reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// The header and the footer's tables, as an open does.
    Footer,
    /// Every byte.
    Whole,
    /// Every byte, so slowly that flushes hardly wait, and without filling the page cache.
    Paced {
        /// The most that is read from the device.
        bytes_per_second: u64,
    },
}

impl Depth {
    /// Opens a file for a check of this depth.
    pub(crate) fn open(self, disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn File>> {
        let file = disk.open(name)?;
        let Depth::Paced { bytes_per_second } = self else { return Ok(file) };
        Ok(Arc::new(PacedFile::new(file, bytes_per_second)))
    }
}

/// A file that can only be read, at about `bytes_per_second` where it is not cached.
struct PacedFile {
    file: Arc<dyn File>,
    pause: Duration,
    buffer: Mutex<ReadBuffer>,
}

impl PacedFile {
    fn new(file: Arc<dyn File>, bytes_per_second: u64) -> PacedFile {
        let pause = Duration::from_micros(STEP_BYTES as u64 * 1_000_000 / bytes_per_second.max(1));
        PacedFile { file, pause, buffer: Mutex::default() }
    }

    fn read_step(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        let (mut buffer, range) = (self.buffer.lock(), at..at + into.len() as u64);
        let Some(&[start]) = self.file.read_cold(&[range], &mut buffer).as_deref() else {
            return self.file.read_at(into, at);
        };
        into.copy_from_slice(&buffer[start..][..into.len()]);
        thread::sleep(self.pause);
        Ok(())
    }
}

impl File for PacedFile {
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        // A footer has many small parts. Each would take a request and a pause.
        if into.len() < STEP_BYTES {
            return self.file.read_at(into, at);
        }
        let mut steps = into.chunks_mut(STEP_BYTES).zip((at..).step_by(STEP_BYTES));
        steps.try_for_each(|(step, at)| self.read_step(step, at))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64, _: Promise) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
