//! The settings of a journal.

use std::time::Duration;

use crate::disk::IoChoice;

/// How a journal is to work. The defaults suit a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bytes of a file. Larger files mean fewer footers; smaller ones are given back sooner.
    pub file_bytes: u64,
    /// Bytes of the first file after an open, unless `file_bytes` is less. An open waits until so many zeros are written;
    /// the first appends are faster with more.
    pub first_file_bytes: u64,
    /// The longest that appended bytes wait for a flush when nobody asks for `disk`.
    pub os_flush_interval: Duration,
    /// Direct flushes running at once; more of them keep writers that wait for each other from
    /// falling into two groups, at the price of padding.
    pub flushes_in_flight_max: usize,
    /// Bytes of recently written frames kept in memory for readers, and the most that may be
    /// appended but not yet handed to the operating system; appends wait beyond that.
    pub tail_cache_bytes: u64,
    /// The most bytes appended and not durable: what a loss of power may take at `os`. Appends wait
    /// beyond that, for [`Options::behind_wait_max`], and are slowed down from three quarters of it on.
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
