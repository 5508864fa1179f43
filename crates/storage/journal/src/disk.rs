//! The port through which the journal accesses a disk: one flat directory of files. It is narrow enough for other
//! implementations, such as io_uring or a simulation.
//!
//! Every call may fail and is tried only once. The journal decides how to handle a failure.

mod cold;
mod device;
mod exchange;
mod lock;
mod os;
mod place;
mod read_only;
mod reserve;
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "disk/no_ring.rs")]
mod ring;
mod timer;

pub use os::OsDisk;
pub use place::Place;
pub use read_only::ReadOnlyDisk;
pub(crate) use read_only::read_only;
pub use timer::{CallTimer, TimedCall};

use std::any::Any;
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use crate::memory::huge_page::ReadBuffer;
pub use crate::memory::mapping::Mapping;
use crate::space::reserve::Space;

/// The I/O method that the operator has configured.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IoChoice {
    /// Direct writes if the file system supports them, otherwise buffered writes.
    #[default]
    Auto,
    /// Direct writes, or an error at open. They need Linux.
    Direct,
    /// Buffered writes and `fdatasync`; no mapped files and no io_uring.
    Buffered,
    /// As [`IoChoice::Auto`], but without io_uring.
    NoIoUring,
}

/// The method chosen for durable writes, and the reason for the choice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IoPath {
    /// Durable writes bypass the page cache.
    pub direct: bool,
    /// The reason, for the log.
    pub why: String,
}

impl fmt::Display for IoPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path =
            if self.direct { "direct writes with dsync" } else { "buffered writes, fdatasync" };
        write!(f, "{path}: {}", self.why)
    }
}

/// What a write promises when it returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Promise {
    /// No guarantee until [`File::sync`]. The write bypasses the page cache if direct writes are in use.
    Nothing,
    /// The bytes have reached the operating system and survive a process crash.
    Handed,
    /// The bytes survive loss of power. Bytes of earlier `Handed` writes are not made durable along with them.
    Durable,
}

/// A directory of journal files. Names are plain file names.
///
/// # Contract
/// - A file's creation, rename or removal survives power loss only after [`Disk::sync_dir`].
/// - One process at a time holds [`Disk::lock`]; readers need no lock.
pub trait Disk: Send + Sync {
    /// The names of all files, in no order.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates a file of `bytes` zero bytes whose space is allocated; replaces one of that name.
    ///
    /// # Errors
    /// `StorageFull` when there is no room; the file is then gone again.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and writing, or only for reading if writing is not permitted.
    ///
    /// # Errors
    /// `NotFound` among others.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Removes a file. Handles that are already open can still read it.
    ///
    /// # Errors
    /// `NotFound` among others.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Renames a file, replacing one of the new name.
    ///
    /// # Errors
    /// `NotFound` among others.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Gives a new journal file its name. A disk that is the only copy of its journal replaces no file. One with
    /// replicas may, because their repairs restore it.
    ///
    /// # Errors
    /// `AlreadyExists`, or as [`Disk::rename`].
    fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename(from, to)
    }
    /// Makes creations, renames and removals so far durable.
    ///
    /// # Errors
    /// The device failed.
    fn sync_dir(&self) -> io::Result<()>;
    /// Locks the directory exclusively until the returned guard is dropped.
    ///
    /// # Errors
    /// `ResourceBusy` when this process already holds the lock, `WouldBlock` when another process does.
    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>>;
    /// Makes a disk that [follows its path](OsDisk::of_replica) run `check` before it uses another directory at that path,
    /// and before it replaces or removes a file. An error of `check` fails that call. Only the first `check` is kept.
    fn guard(&self, check: OwnerCheck) {
        let _ = check;
    }
    /// Whether a journal on this disk writes nothing, and is closed from the start.
    fn is_read_only(&self) -> bool {
        false
    }
    /// Whether the process has hardly any file descriptors left, so that files not in use are better closed.
    fn lacks_descriptors(&self) -> bool {
        false
    }
    /// Bytes that could still be allocated.
    ///
    /// # Errors
    /// The file system failed.
    fn free_bytes(&self) -> io::Result<u64>;
    /// The used and the free bytes of the file system together, if they are known.
    fn total_bytes(&self) -> Option<u64> {
        None
    }
    /// The space that limits a journal with files of `file_bytes`. With replicas, it may be that of another node.
    fn space(&self, file_bytes: u64) -> Space {
        let space = |free_bytes| Space::new(free_bytes, self.total_bytes(), file_bytes);
        self.free_bytes().map_or(Space::UNLIMITED, space)
    }
    /// Bytes that must be free in order to write to allocated space. Zero, except on a copy-on-write file system. Valid
    /// once [`Disk::choose_io`] has returned.
    fn room_to_write(&self) -> u64 {
        0
    }
    /// Determines how to do durable writes, and uses that method from then on.
    ///
    /// # Errors
    /// `Unsupported` when direct writes are demanded and refused.
    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath>;
    /// An unpredictable number, for the ids of files.
    fn random(&self) -> u64;
    /// Time since a fixed point, used for delays, timeouts and rate limits. It may stand still.
    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
    /// How long the changes of this directory take, if it is on a local device.
    fn timer(&self) -> Option<&CallTimer> {
        None
    }
    /// Reports that a read of the journal file `name` has failed. Returns the replicas of the file on other disks, the
    /// most promising first. A disk that has replicas also arranges the repair of its own file.
    fn report_damage(&self, name: &str) -> Vec<Box<dyn Source>> {
        let _ = name;
        Vec::new()
    }
    /// Tells the other replicas of the directory to start to [build](crate::build_regrouped) the files of `plan`.
    /// `None` for a directory without replicas.
    ///
    /// # Errors
    /// `WouldBlock` if some replica cannot start now.
    fn begin_regrouping(
        &self,
        plan: &[u8],
        bytes_per_second: u64,
    ) -> io::Result<Option<Box<dyn RegroupReplicas>>> {
        let _ = (plan, bytes_per_second);
        Ok(None)
    }
}

/// Fails if the directory belongs to another store.
pub type OwnerCheck = Box<dyn Fn(&dyn Disk) -> io::Result<()> + Send + Sync>;

/// The replicas of a directory during one regrouping. When this is dropped, they remove the files that were not
/// adopted.
pub trait RegroupReplicas: Send {
    /// This node's replica. Writes to it are not replicated.
    fn own(&self) -> Arc<dyn Disk>;
    /// The rate, in bytes per second, at which each replica may read and write while it builds the files.
    fn bytes_per_second(&self) -> u64;
    /// One element for each other replica: the digest of its new files, or `None` while it is still building them. The
    /// replicas abort the regrouping unless this is called every few seconds.
    ///
    /// # Errors
    /// A replica has failed, or no longer follows the leader.
    fn digests(&mut self) -> io::Result<Vec<Option<u32>>>;
    /// Adopts a file that all replicas have built: renames it on each of them, as [`Disk::rename`] does.
    ///
    /// # Errors
    /// As [`Disk::rename`].
    fn adopt(&self, from: &str, to: &str) -> io::Result<()>;
    /// Waits a limited time for the replicas outside the quorum to adopt their files too.
    fn await_adoption(&self);
}

/// One replica of a file. Its bytes are not trusted.
pub trait Source {
    /// `bytes` bytes from byte `at`; fewer where the file ends, and none if it is missing.
    ///
    /// # Errors
    /// The replica could not be read, so its contents are unknown.
    fn read(&mut self, at: u64, bytes: u64) -> io::Result<Vec<u8>>;
}

/// An open file.
///
/// # Contract
/// Several threads may write to different blocks concurrently. A write returns `Ok` only after all bytes are written.
/// After an error, any part of them may have been written.
pub trait File: Send + Sync {
    /// Writes `parts` consecutively from byte `at`. The parts and `at` must be block-aligned, except in a `Handed`
    /// write.
    ///
    /// # Errors
    /// The device failed; `StorageFull` if it has no room.
    fn write_at(&self, parts: &[io::IoSlice<'_>], at: u64, promise: Promise) -> io::Result<()>;
    /// Like [`File::write_at`], but the file may keep references to `parts` after the call, as a replicated file does.
    ///
    /// # Errors
    /// As [`File::write_at`].
    fn write_shared(&self, parts: &[Bytes], at: u64, promise: Promise) -> io::Result<()> {
        self.write_at(&Vec::from_iter(parts.iter().map(|it| io::IoSlice::new(it))), at, promise)
    }
    /// Makes everything written so far durable, length included.
    ///
    /// # Errors
    /// The device failed. No earlier write may then be considered durable.
    fn sync(&self) -> io::Result<()>;
    /// Maps the whole file, with every page present. Writes to the mapping count as handed to the operating system.
    /// Returns `None` if mapping is not possible; the caller then uses `Handed` writes. While the mapping exists, the
    /// file is not truncated below the bytes written through it.
    ///
    /// # Errors
    /// The file system failed.
    fn map(&self) -> io::Result<Option<Arc<Mapping>>> {
        Ok(None)
    }
    /// Makes `range`, written through `mapping` of this file, durable.
    ///
    /// # Errors
    /// As [`File::sync`].
    fn sync_mapped(&self, mapping: &Mapping, range: Range<u64>) -> io::Result<()> {
        let _ = (mapping, range);
        self.sync()
    }
    /// A hint: `range`, written through `mapping` of this file, will be synced soon. A later sync reports any write
    /// error.
    fn begin_sync_mapped(&self, mapping: &Mapping, range: Range<u64>) {
        let _ = (mapping, range);
    }
    /// A hint: `range` will be read soon, from its beginning to its end.
    fn will_read(&self, range: Range<u64>) {
        let _ = range;
    }
    /// A hint: `range` will not be read soon, so it need not be kept in memory.
    fn forget(&self, range: Range<u64>) {
        let _ = range;
    }
    /// Fills `into` from byte `at`.
    ///
    /// # Errors
    /// `UnexpectedEof` when the file ends before `into` is full.
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()>;
    /// Reads `bytes` bytes from byte `at` into a new vector.
    ///
    /// # Errors
    /// As [`File::read_at`].
    fn read_vec(&self, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut into = vec![0; bytes];
        self.read_at(&mut into, at)?;
        Ok(into)
    }
    /// Like `read_vec`, but returns shareable `Bytes`.
    ///
    /// # Errors
    /// As [`File::read_at`].
    fn read_bytes(&self, at: u64, bytes: usize) -> io::Result<Bytes> {
        Ok(self.read_vec(at, bytes)?.into())
    }
    /// Fills `into` from byte `at`, unless that would wait for the device. Returns whether it did; if not, the contents
    /// of `into` are unspecified.
    fn read_cached(&self, into: &mut [u8], at: u64) -> bool {
        let _ = (into, at);
        false
    }
    /// Reads the ascending `ranges` from the device into `into`, concurrently and bypassing the page cache, if they are
    /// not cached. Returns where each range begins in `into`. On `None`, the contents of `into` are unspecified, and
    /// the caller must use another kind of read, which also reports any error.
    fn read_cold(&self, ranges: &[Range<u64>], into: &mut ReadBuffer) -> Option<Vec<usize>> {
        let _ = (ranges, into);
        None
    }
    /// Bytes of the file.
    ///
    /// # Errors
    /// The file system failed.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    ///
    /// # Errors
    /// The file system failed.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Cuts the file off at `bytes`, or lengthens it with zeros.
    ///
    /// # Errors
    /// The file system failed.
    fn truncate(&self, bytes: u64) -> io::Result<()>;
    /// Frees the blocks of `range`, which then reads as zeros.
    ///
    /// # Errors
    /// `Unsupported` on some file systems, and for a file with replicas.
    fn punch(&self, range: Range<u64>) -> io::Result<()> {
        let _ = range;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Where the file belongs, if the journal must check that it stays there.
    fn place(&self) -> Option<&Place> {
        None
    }
    /// Declares that the file is sealed and will not change again. Returns true if the medium itself records where the
    /// file ends, so that the file needs no spare.
    fn finish(&self) -> bool {
        false
    }
}

/// Reads `bytes` bytes from `at` into a new vector. The caller has checked that the range is within the file.
pub(crate) fn read_vec(file: &dyn File, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
    file.read_vec(at, crate::format::mem(bytes))
}

/// Whether the disk has no room.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
