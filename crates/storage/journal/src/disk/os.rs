//! A directory of the operating system. Uses positioned writes, and direct I/O where the file system supports it.
//!
//! A new file has two descriptors. The buffered one serves reads, syncs and `Handed` writes (to the page cache). The
//! direct one serves durable writes with `RWF_DSYNC`. On a file that was filled with zeros, such a write costs one
//! device write and no metadata update. The journal never has unwritten bytes on both descriptors at once, and never
//! maps a file that it writes directly.

use std::any::Any;
use std::fs;
use std::io::{self, IoSlice, Read as _};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::fs::OFlags;
use thetis_os::{Directory, FileId, ProcessShared, system};
use thetis_types::sync::Mutex;
use thetis_types::turn;

use super::cold::{Cold, is_cached, try_rings};
use super::device::Device;
use super::exchange::AcceptedDirectory;
use super::lock::Lock;
use super::place::{Parent, Place};
use super::reserve::Reserve;
use super::ring::Rings;
use super::{CallTimer, Disk, File, IoChoice, IoPath, Mapping, OwnerCheck, Promise, ReadBuffer};
use crate::format::{BLOCK, file, mem};

/// The permissions of new files, before the umask.
const MODE: u32 = 0o666;
/// Maximum number of journal files that are allocated but not yet filled: the active one and three prepared ones. With
/// copy-on-write the disk must have room for all of them a second time.
const UNFILLED_FILES_MAX: u64 = 4;
/// Free bytes that a copy-on-write file system needs for writes: more than is written between two checks of the free
/// space.
const ROOM_TO_COPY: u64 = 16 << 20;

/// A directory of the operating system.
pub struct OsDisk {
    directory: Arc<Directory>,
    /// `None` for a replica, whose files the journal does not check.
    parent: Option<Arc<Parent>>,
    /// Only for a replica.
    accepted: Option<AcceptedDirectory>,
    direct: AtomicBool,
    mapped: AtomicBool,
    /// Whether the file system is copy-on-write. When such a disk is full, even overwriting allocated blocks fails, and doing
    /// so through a mapping kills the process (SIGBUS).
    copies_on_write: AtomicBool,
    /// For cold reads, where the kernel allows them.
    rings: Mutex<Option<Arc<Rings>>>,
    device: Arc<Device>,
    reserve: Arc<Reserve>,
    /// See [`OsDisk::with_few_descriptors`].
    saves_descriptors: bool,
    /// Journal files created so far; counted only to save descriptors.
    files_created: AtomicU64,
    opened: Instant,
    timer: Arc<CallTimer>,
}

struct OsFile {
    buffered: fs::File,
    direct: Option<fs::File>,
    /// Whether a sync failed. The lock is held during each sync, because the kernel reports a device error to only one
    /// of several concurrent syncs.
    sync_failed: Mutex<bool>,
    may_map: bool,
    place: Option<Place>,
    cold: Cold,
    timer: Arc<CallTimer>,
}

impl OsDisk {
    /// A disk over the directory `path`, which is created with its parents when missing. The disk holds that directory,
    /// whatever the path means later.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn new(path: impl AsRef<Path>) -> io::Result<OsDisk> {
        fs::create_dir_all(path.as_ref())?;
        OsDisk::existing(path)
    }

    /// Like [`OsDisk::new`] for the directory `name` in `parent`. Shares the descriptor of `parent`.
    ///
    /// # Errors
    /// As [`OsDisk::new`].
    pub fn inside(parent: &Directory, name: &str) -> io::Result<OsDisk> {
        let path = parent.path().join(name);
        fs::create_dir_all(&path)?;
        OsDisk::over(Some(Parent::new(parent.clone(), name.into())), Directory::hold(&path)?)
    }

    /// A disk over an existing directory, for reading it offline.
    ///
    /// # Errors
    /// `NotADirectory` or `NotFound`.
    pub fn existing(path: impl AsRef<Path>) -> io::Result<OsDisk> {
        let directory = Directory::hold(path.as_ref())?;
        OsDisk::over(Some(Parent::of(&directory)?), directory)
    }

    /// Like [`OsDisk::new`], but uses whichever directory is at `path`. A replica checks that directory, and repairs it
    /// from the other replicas.
    ///
    /// # Errors
    /// As [`OsDisk::new`].
    pub fn of_replica(path: impl AsRef<Path>) -> io::Result<OsDisk> {
        fs::create_dir_all(path.as_ref())?;
        let directory = Directory::at_path(path.as_ref())?;
        let accepted = Some(AcceptedDirectory::new(&directory)?);
        Ok(OsDisk { accepted, ..OsDisk::over(None, directory)? })
    }

    #[expect(clippy::disallowed_methods, reason = "this is the port's engine")]
    pub(super) fn over(parent: Option<Arc<Parent>>, directory: Directory) -> io::Result<OsDisk> {
        let opened = Instant::now();
        Ok(OsDisk {
            device: Device::numbered(directory.id()?.device),
            directory: Arc::new(directory),
            parent,
            accepted: None,
            direct: AtomicBool::new(false),
            mapped: AtomicBool::new(false),
            copies_on_write: AtomicBool::new(false),
            rings: Mutex::new(None),
            reserve: Arc::default(),
            saves_descriptors: false,
            files_created: AtomicU64::new(0),
            opened,
            timer: Arc::new(CallTimer::new(move || opened.elapsed())),
        })
    }

    /// Shares the reserve of descriptors within the process, which may have very many stores.
    #[must_use]
    pub fn with_shared_reserve(self) -> OsDisk {
        OsDisk { reserve: Reserve::of_process(), ..self }
    }

    /// Like [`OsDisk::with_shared_reserve`], for a store that may stay small. The reserve is filled only once the journal
    /// creates its second file, and the rings for cold reads are shared too.
    #[must_use]
    pub fn with_few_descriptors(self) -> OsDisk {
        OsDisk { saves_descriptors: true, ..self.with_shared_reserve() }
    }

    /// Fills the reserve if the new file `name` shows that a small store grows.
    fn reserve_for_growth(&self, name: &str) {
        if self.saves_descriptors
            && name.strip_suffix(file::TEMPORARY).and_then(file::sequence).is_some()
            && self.files_created.fetch_add(1, Ordering::Relaxed) == 1
        {
            self.reserve.fill();
        }
    }

    /// The directory, unless it is another store's.
    fn own(&self) -> io::Result<&Directory> {
        self.accepted.as_ref().map_or(Ok(()), AcceptedDirectory::check)?;
        Ok(&self.directory)
    }

    /// Like [`OsDisk::own`], for replacing or removing a file.
    fn own_to_change(&self) -> io::Result<&Directory> {
        let directory = self.own()?;
        self.accepted.as_ref().map_or(Ok(()), AcceptedDirectory::check_owner)?;
        Ok(directory)
    }

    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<fs::File> {
        self.reserve.open(|| self.own()?.open(name, flags, MODE))
    }

    fn open_direct(&self, name: &str) -> io::Result<fs::File> {
        self.open_with(name, OFlags::WRONLY | system::direct_flag()?)
    }

    /// Disables copy-on-write for a new file where possible. Also checks that there is room to copy its blocks, because
    /// a snapshot forces one copy in any case.
    fn prepare_for_copies(&self, file: &fs::File, bytes: u64) -> io::Result<()> {
        system::disable_copy_on_write(file);
        let needed = bytes.saturating_mul(1 + UNFILLED_FILES_MAX);
        if self.free_bytes()? < needed { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn file(&self, buffered: fs::File) -> OsFile {
        OsFile {
            buffered,
            direct: None,
            sync_failed: Mutex::new(false),
            may_map: false,
            place: None,
            cold: self.cold(),
            timer: Arc::clone(&self.timer),
        }
    }

    /// The strategy for cold reads of the next file that is opened.
    fn cold(&self) -> Cold {
        let rings = self.rings.lock().clone();
        Cold::new(self.direct.load(Ordering::Relaxed), rings, self.device.clone())
    }

    /// Writes one block directly to a scratch file, as a flush would.
    fn probe(&self) -> io::Result<()> {
        const NAME: &str = "probe.prepare";
        let outcome = (|| {
            self.open_with(NAME, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?
                .set_len(BLOCK)?;
            let file = self.open_direct(NAME)?;
            let block = crate::memory::chunk::Block([0; 4096]);
            write_all(&file, &[IoSlice::new(&block.0)], 0, true)
        })();
        let _ = self.directory.remove(NAME);
        outcome
    }
}

impl Disk for OsDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.directory.list()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        let _call = self.timer.begin();
        self.reserve_for_growth(name);
        let outcome = (|| {
            let buffered = self.open_with(name, OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC)?;
            if self.copies_on_write.load(Ordering::Relaxed) {
                self.prepare_for_copies(&buffered, bytes)?;
            }
            if !system::allocate(&buffered, bytes)? {
                io::copy(&mut io::repeat(0).take(bytes), &mut &buffered)?;
            }
            let direct = match self.direct.load(Ordering::Relaxed) {
                true => Some(self.open_direct(name)?),
                false => None,
            };
            let may_map = self.mapped.load(Ordering::Relaxed);
            let id = FileId::of(&buffered)?;
            let place = self.parent.clone().map(|parent| Place { parent, id });
            Ok(Arc::new(OsFile { direct, may_map, place, ..self.file(buffered) }) as Arc<dyn File>)
        })();
        if outcome.is_err() {
            let _ = self.own().and_then(|directory| directory.remove(name));
        }
        outcome
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let buffered = match self.open_with(name, OFlags::RDWR) {
            // An operator may inspect files without having write permission.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
                ) =>
            {
                self.open_with(name, OFlags::RDONLY)?
            }
            other => other?,
        };
        Ok(Arc::new(self.file(buffered)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let _call = self.timer.begin();
        self.own_to_change()?.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let _call = self.timer.begin();
        self.own_to_change()?.rename(from, to)
    }

    fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        let _call = self.timer.begin();
        self.own()?.rename_new(from, to).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::AlreadyExists => {
                io::Error::new(kind, format!("{} exists", self.directory.path().join(to).display()))
            }
            _ => error,
        })
    }

    fn sync_dir(&self) -> io::Result<()> {
        let _call = self.timer.begin();
        self.open_with(".", OFlags::RDONLY)?.sync_all()
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        Ok(Box::new(Lock::take(&self.directory, MODE)?))
    }

    fn guard(&self, check: OwnerCheck) {
        if let Some(accepted) = &self.accepted {
            accepted.owner_check.get_or_init(|| check);
        }
    }

    fn lacks_descriptors(&self) -> bool {
        self.reserve.is_used()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = self.directory.space()?;
        // Some file systems report no size at all, such as ramfs and many that use FUSE.
        if stat.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self) -> Option<u64> {
        let stat = self.directory.space().ok()?;
        // Blocks that only root may use do not count.
        let blocks = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail);
        Some(blocks.saturating_mul(stat.f_frsize))
    }

    fn room_to_write(&self) -> u64 {
        if self.copies_on_write.load(Ordering::Relaxed) { ROOM_TO_COPY } else { 0 }
    }

    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath> {
        static SHARED_RINGS: ProcessShared<Rings> = ProcessShared::unused();
        let copying = system::copy_on_write_name(&self.open_with(".", OFlags::RDONLY)?)?;
        self.copies_on_write.store(copying.is_some(), Ordering::Relaxed);
        let mut path = match choice {
            IoChoice::Buffered => IoPath { direct: false, why: "asked for".to_owned() },
            IoChoice::Auto | IoChoice::Direct | IoChoice::NoIoUring => match self.probe() {
                Ok(()) => IoPath { direct: true, why: "the directory supports them".to_owned() },
                Err(error) if choice != IoChoice::Direct => {
                    IoPath { direct: false, why: format!("direct writes are refused: {error}") }
                }
                Err(error) => return Err(error),
            },
        };
        self.direct.store(path.direct, Ordering::Relaxed);
        let may_map = choice != IoChoice::Buffered && copying.is_none() && !system::IS_PORTABLE;
        self.mapped.store(may_map, Ordering::Relaxed);
        if let Some(name) = copying {
            path.why = format!("{}; {name} copies on write, so no file is mapped", path.why);
        }
        let rings = match choice {
            IoChoice::Buffered | IoChoice::NoIoUring => None,
            IoChoice::Auto | IoChoice::Direct => Some(try_rings(&self.directory)),
        };
        path.why += &match &rings {
            None => String::new(),
            Some(Ok(_)) => "; io_uring for cold reads".to_owned(),
            Some(Err(error)) => format!("; no io_uring: {error}"),
        };
        let rings = rings.and_then(Result::ok);
        if self.saves_descriptors {
            *self.rings.lock() = rings.map(|_| SHARED_RINGS.get());
        } else {
            *self.rings.lock() = rings.map(Arc::new);
            self.reserve.fill();
        }
        Ok(path)
    }

    fn random(&self) -> u64 {
        system::random()
    }

    fn elapsed(&self) -> Duration {
        self.opened.elapsed()
    }

    fn timer(&self) -> Option<&CallTimer> {
        Some(&self.timer)
    }
}

impl OsFile {
    /// Yields this thread's turn to other threads if the read may have to wait for the device.
    fn end_turn(&self, at: u64, bytes: usize) {
        let range = at..at + bytes as u64;
        turn::end_if(|| !is_cached(&self.buffered, &range).unwrap_or(false));
    }
}

impl File for OsFile {
    fn write_at(&self, parts: &[IoSlice<'_>], at: u64, promise: Promise) -> io::Result<()> {
        let _call = self.timer.begin();
        if promise == Promise::Durable {
            self.cold.device.flushes();
        }
        match (promise, &self.direct) {
            (Promise::Handed, _) | (Promise::Nothing, None) => {
                write_all(&self.buffered, parts, at, false)
            }
            (Promise::Nothing, Some(direct)) => write_all(direct, parts, at, false),
            (Promise::Durable, Some(direct)) => write_all(direct, parts, at, true),
            (Promise::Durable, None) => {
                write_all(&self.buffered, parts, at, false)?;
                self.sync()
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        let _call = self.timer.begin();
        let mut has_failed = self.sync_failed.lock();
        if *has_failed {
            return Err(io::Error::other("an earlier sync of the file failed"));
        }
        // fdatasync also makes the file's length durable; it skips only the timestamps. On macOS this is `F_FULLFSYNC`.
        self.buffered.sync_data().inspect_err(|_| *has_failed = true)
    }

    fn map(&self) -> io::Result<Option<Arc<Mapping>>> {
        if !self.may_map {
            return Ok(None);
        }
        // Any error is tolerable: ordinary writes work too, only more slowly.
        let mapping = Mapping::of_file(&self.buffered, mem(self.len()?));
        if let Err(error) = &mapping {
            tracing::debug!(%error, "the file is written, not mapped");
        }
        Ok(mapping.ok().map(Arc::new))
    }

    fn sync_mapped(&self, mapping: &Mapping, range: Range<u64>) -> io::Result<()> {
        let _call = self.timer.begin();
        mapping.sync(mem(range.start)..mem(range.end))
    }

    fn begin_sync_mapped(&self, mapping: &Mapping, range: Range<u64>) {
        let _call = self.timer.begin();
        mapping.begin_sync(&self.buffered, mem(range.start)..mem(range.end));
    }

    fn will_read(&self, range: Range<u64>) {
        advise(&self.buffered, range, system::will_read);
    }

    fn forget(&self, range: Range<u64>) {
        advise(&self.buffered, range, system::forget);
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        self.end_turn(at, into.len());
        self.buffered.read_exact_at(into, at)
    }

    /// PERF: avoids zeroing memory that the read overwrites anyway.
    fn read_vec(&self, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
        self.end_turn(at, bytes);
        read_behind(&self.buffered, Vec::with_capacity(bytes), at, bytes)
    }

    /// PERF: some processors copy five times slower if the target's offset within a page is less than 32 bytes past the
    /// source's. Large allocations begin 16 bytes into a page, and many reads begin at the start of one.
    fn read_bytes(&self, at: u64, bytes: usize) -> io::Result<Bytes> {
        const SLOW: usize = 32;
        self.end_turn(at, bytes);
        let mut into: Vec<u8> = Vec::with_capacity(bytes + SLOW);
        let ahead = (into.as_ptr() as usize).wrapping_sub(mem(at)) % mem(BLOCK);
        let pad = if (1..SLOW).contains(&ahead) { SLOW } else { 0 };
        into.resize(pad, 0);
        Ok(Bytes::from(read_behind(&self.buffered, into, at, pad + bytes)?).slice(pad..))
    }

    fn read_cached(&self, into: &mut [u8], at: u64) -> bool {
        system::read_cached(&self.buffered, into, at)
    }

    fn read_cold(&self, ranges: &[Range<u64>], into: &mut ReadBuffer) -> Option<Vec<usize>> {
        self.cold.read(&self.buffered, ranges, into)
    }

    fn punch(&self, range: Range<u64>) -> io::Result<()> {
        system::punch(&self.buffered, range)
    }

    fn place(&self) -> Option<&Place> {
        self.place.as_ref()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.buffered.metadata()?.len())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let _call = self.timer.begin();
        self.buffered.set_len(bytes)
    }
}

fn advise(
    file: &fs::File,
    range: Range<u64>,
    hint: fn(&fs::File, u64, Option<NonZeroU64>) -> io::Result<()>,
) {
    if let Some(bytes) = NonZeroU64::new(range.end.saturating_sub(range.start)) {
        // This is only a hint, so a failure costs speed but changes no result.
        let _ = hint(file, range.start, Some(bytes));
    }
}

/// Appends the bytes of `file` from offset `at` to `into`, until `into` is `len` bytes long.
fn read_behind(file: &fs::File, mut into: Vec<u8>, at: u64, len: usize) -> io::Result<Vec<u8>> {
    let start = into.len();
    while into.len() < len {
        let from = at + (into.len() - start) as u64;
        match rustix::io::pread(file, spare_capacity(&mut into), from) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    into.truncate(len);
    Ok(into)
}

/// Writes all of `parts`, however few bytes the kernel takes at a time.
fn write_all(
    file: &fs::File,
    parts: &[IoSlice<'_>],
    mut at: u64,
    is_durable: bool,
) -> io::Result<()> {
    let mut parts: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = parts.as_mut_slice();
    // Skip leading empty parts: a write of zero bytes would look like a full disk.
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        match system::write_at(file, rest, at, is_durable) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(wrote) => {
                at += wrote as u64;
                IoSlice::advance_slices(&mut rest, wrote);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disks_with_few_descriptors_share_their_rings() {
        let home = tempfile::tempdir().unwrap();
        let new = || OsDisk::new(home.path()).unwrap();
        let rings = |disk: OsDisk| {
            disk.choose_io(IoChoice::Auto).unwrap();
            disk.rings.lock().clone()
        };
        let all = [new().with_few_descriptors(), new().with_few_descriptors(), new()].map(rings);
        // There are none where the system forbids them.
        if let [Some(one), Some(same), Some(other)] = all {
            assert!(Arc::ptr_eq(&one, &same) && !Arc::ptr_eq(&one, &other));
        }
    }
}
