//! The settings of a journal.

use std::time::Duration;

use crate::disk::IoChoice;

/// How a journal is to work. The defaults suit a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size of a file in bytes. Larger files mean fewer footers; smaller ones are reclaimed sooner.
    pub file_bytes: u64,
    /// Size of the first file after an open, capped at `file_bytes`. The open waits until the file is filled with
    /// zeros, but a larger file makes the first appends faster.
    pub first_file_bytes: u64,
    /// Maximum time that appended bytes wait for a flush when no caller requests `disk`.
    pub os_flush_interval: Duration,
    /// Maximum number of concurrent flushes with direct I/O. With one, an append that arrives during a flush waits for that
    /// flush and then for its own. With more, it need not wait twice, but each flush is padded to a whole block.
    pub flushes_in_flight_max: usize,
    /// Bytes of recently written frames that are kept in memory for readers. It is also the limit on appended bytes
    /// that have not yet reached the operating system; above that limit, appends wait.
    pub tail_cache_bytes: u64,
    /// Maximum bytes that are appended but not durable, which is what a power loss can lose at level `os`. Appends are
    /// throttled above three quarters of this limit. Above the limit they wait, for up to [`Options::behind_wait_max`].
    pub unflushed_bytes_max: u64,
    /// The longest that an append waits for a device that is behind; then it is refused with
    /// [`crate::AppendError::Behind`].
    pub behind_wait_max: Duration,
    /// Which I/O path to take.
    pub io: IoChoice,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            file_bytes: 64 << 20,
            first_file_bytes: 4 << 20,
            os_flush_interval: Duration::from_millis(10),
            flushes_in_flight_max: 2,
            tail_cache_bytes: 64 << 20,
            unflushed_bytes_max: 1 << 30,
            behind_wait_max: Duration::from_secs(5),
            io: IoChoice::Auto,
        }
    }
}
