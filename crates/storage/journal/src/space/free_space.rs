//! What is known of the free space, so that appends are refused in time. `space` says how large the reserve is.
//!
//! The journal takes space only when it prepares a file, so it measures then. An append measures only if it is large,
//! or if the last measurement found the disk full.
//!
//! On a copy-on-write file system, room in the active file is not enough for an append. On btrfs a buffered write
//! without free space succeeds, but takes 0.1 to 1.2 s while the file system searches for space. On others it fails,
//! which stops the journal. So [`Room`] refuses all appends there before that happens.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use thetis_types::sync::Mutex;

use crate::disk::Disk;
use crate::space::reserve::Space;

/// How long a measurement of free space stays valid. Each one takes 10 to 40 us.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// What appends need to know of the last measurement.
pub(crate) struct Measured {
    pub(crate) is_full: AtomicBool,
    pub(crate) file_bytes_max: AtomicU64,
    /// The most free space seen since the open. It is less than the reserve on a disk that was already full.
    pub(crate) free_bytes_peak: AtomicU64,
}

impl Measured {
    pub(crate) fn new(space: Space) -> Measured {
        Measured {
            is_full: space.is_full(false).into(),
            file_bytes_max: space.file_bytes_max().into(),
            free_bytes_peak: space.free_bytes.into(),
        }
    }

    /// Whether producers are refused.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }
}

/// Whether writes to allocated space have room.
pub(crate) struct Room {
    /// Bytes that must be free. Zero if writes need no free space, which disables the checks.
    needed: u64,
    /// When to check again.
    look_at: Mutex<Duration>,
    is_lacking: AtomicBool,
}

impl Room {
    pub(crate) fn new(disk: &dyn Disk) -> Room {
        let (look_at, is_lacking) = (Mutex::default(), AtomicBool::default());
        Room { needed: disk.room_to_write(), look_at, is_lacking }
    }

    /// Whether the last check found too little free space. Calls `found` if this call made that check.
    pub(crate) fn is_lacking(&self, disk: &dyn Disk, found: impl FnOnce()) -> bool {
        if self.needed == 0 {
            return false;
        }
        if self.look(disk.elapsed(), || disk.free_bytes()) {
            found();
        }
        self.is_lacking.load(Ordering::Relaxed)
    }

    /// Checks the free space if that is due and no other thread is checking. Returns true if it checked and found too
    /// little.
    fn look(&self, now: Duration, free_bytes: impl FnOnce() -> io::Result<u64>) -> bool {
        let Some(mut look_at) = self.look_at.try_lock() else { return false };
        if now < *look_at {
            return false;
        }
        let is_lacking = free_bytes().is_ok_and(|free| free < self.needed);
        self.is_lacking.store(is_lacking, Ordering::Relaxed);
        *look_at = now + LOOK_EVERY;
        is_lacking
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_system_is_asked_now_and_then() {
        let ms = Duration::from_millis;
        let room = Room { needed: 10, look_at: Mutex::default(), is_lacking: false.into() };
        let not_asked = || -> io::Result<u64> { panic!("it was asked a moment ago") };
        assert!(!room.look(ms(0), || Ok(10)));
        assert!(!room.look(ms(9), not_asked));
        assert!(room.look(ms(10), || Ok(9)));
        assert!(!room.look(ms(19), not_asked) && room.is_lacking.load(Ordering::Relaxed));
        assert!(!room.look(ms(20), || Ok(10)) && !room.is_lacking.load(Ordering::Relaxed));
    }
}
