//! Limits the rate of a copy, taking into account the time that the copying itself takes.

use std::time::Duration;

use thetis_types::{jobs, thread};

use crate::disk::Disk;

/// How far a copy may catch up in a burst after it fell behind its rate, for example while it verified a file.
const MADE_UP_MAX: Duration = Duration::from_secs(1);

/// The rate of one copy.
pub struct Pace {
    bytes_per_second: u64,
    /// The time, by the disk's clock, at which the rate allows the bytes copied so far.
    due: Duration,
}

impl Pace {
    /// The pace of a copy that begins now.
    pub fn new(disk: &dyn Disk, bytes_per_second: u64) -> Pace {
        Pace { bytes_per_second: bytes_per_second.max(1), due: disk.elapsed() }
    }

    /// Sleeps until the rate allows `bytes` more.
    pub fn wait(&mut self, disk: &dyn Disk, bytes: u64) {
        jobs::advance();
        let now = disk.elapsed();
        let nanos = bytes.saturating_mul(1_000_000_000) / self.bytes_per_second;
        self.due =
            self.due.clamp(now.saturating_sub(MADE_UP_MAX), now) + Duration::from_nanos(nanos);
        thread::sleep(self.due.saturating_sub(now));
    }
}
