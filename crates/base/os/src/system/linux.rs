//! The calls of [`super`] on Linux. The callers decide when to make them, and what a failure means.
#![expect(unsafe_code, reason = "some calls have no safe wrapper, or take an address")]

use std::ffi::c_void;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{Advice, FallocateFlags, FsWord, IFlags, OFlags};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::mm::{self, MsyncFlags};

use super::PageAdvice;
pub use super::cgroups::memory_limit;

/// Whether this is the portable implementation, which has no direct I/O and maps no file.
pub const IS_PORTABLE: bool = false;

/// Opens a directory only to look up names in it. This needs no permission to read it.
pub(crate) const LOOK_UP: OFlags = OFlags::PATH;

/// Parts in one system call; the kernel's own limit (`IOV_MAX`).
const PARTS_MAX: usize = 1024;

/// Copy-on-write file systems, by their `statfs` magic number.
const COPY_ON_WRITE: [(FsWord, &str); 5] = [
    (0x9123_683e, "btrfs"),
    (0x2fc1_2fc1, "ZFS"),
    (0xca45_1a4e, "bcachefs"),
    (0xf2f5_2010, "F2FS"),
    (0x3434, "NILFS"),
];

/// The flag that opens a file for direct I/O.
///
/// # Errors
/// `Unsupported` in the portable implementation.
pub fn direct_flag() -> io::Result<OFlags> {
    Ok(OFlags::DIRECT)
}

/// Reopens a file for direct reads. Uses its descriptor, not its name, because the file may have been renamed or removed.
///
/// # Errors
/// The file system has no direct I/O, or the process has no descriptor left.
pub fn reopen_direct(file: &File) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)
}

/// Writes the first bytes of `parts` at byte `at`, and returns their number. With `is_durable`, they survive loss of power.
///
/// # Errors
/// The device failed or is full, or `Interrupted`.
#[inline]
pub fn write_at(
    file: &File,
    parts: &[IoSlice<'_>],
    at: u64,
    is_durable: bool,
) -> io::Result<usize> {
    let flags = if is_durable { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
    Ok(rustix::io::pwritev2(file, &parts[..parts.len().min(PARTS_MAX)], at, flags)?)
}

/// Fills `into` from byte `at`, unless that would wait for the device. Returns whether it did.
#[inline]
pub fn read_cached(file: &File, into: &mut [u8], at: u64) -> bool {
    let bytes = into.len();
    let mut parts = [IoSliceMut::new(into)];
    rustix::io::preadv2(file, &mut parts, at, ReadWriteFlags::NOWAIT) == Ok(bytes)
}

/// Whether the page cache holds all of `range`. Unlike a trial read, this query triggers no I/O.
///
/// # Errors
/// The kernel does not support the query (before Linux 6.5).
pub fn is_cached(file: &File, range: Range<u64>) -> io::Result<bool> {
    /// The number of the `cachestat` system call, which is the same on all 64-bit processors.
    const CACHESTAT: libc::c_long = 451;
    let bytes = range.end - range.start;
    let asked = [range.start, bytes];
    // Pages that are cached, dirty, being written, evicted, and evicted lately.
    let mut pages = [0_u64; 5];
    // SAFETY: `asked` and `pages` have the layout that the kernel expects, and outlive the call.
    let outcome = unsafe {
        libc::syscall(CACHESTAT, file.as_raw_fd(), asked.as_ptr(), pages.as_mut_ptr(), 0)
    };
    if outcome < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(pages[0] * rustix::param::page_size() as u64 >= bytes)
    }
}

/// A hint to read `bytes` from `at` into the page cache. `None` means up to the end.
///
/// # Errors
/// The file takes no hints.
pub fn will_read(file: &File, at: u64, bytes: Option<NonZeroU64>) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, at, bytes, Advice::WillNeed)?)
}

/// A hint to drop `bytes` from `at` from the page cache. `None` means up to the end.
///
/// # Errors
/// The file takes no hints.
pub fn forget(file: &File, at: u64, bytes: Option<NonZeroU64>) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, at, bytes, Advice::DontNeed)?)
}

/// A hint to start the writeback of `range`. A later sync reports any error.
pub fn begin_writeback(file: &File, range: Range<u64>) {
    let (at, bytes) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
    // SAFETY: a descriptor that is open while `file` is borrowed; touches no memory.
    unsafe { libc::sync_file_range(file.as_raw_fd(), at, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Gives an empty file `bytes` zero bytes whose space is allocated. Returns false if only writing them can do that.
///
/// # Errors
/// `StorageFull` among others.
pub fn allocate(file: &File, bytes: u64) -> io::Result<bool> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Frees the blocks of `range`, which then reads as zeros.
///
/// # Errors
/// `Unsupported` among others.
pub fn punch(file: &File, range: Range<u64>) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, flags, range.start, range.end - range.start)?)
}

/// The name of the file system of `file`, if that is copy-on-write.
///
/// # Errors
/// The file system failed.
pub fn copy_on_write_name(file: &File) -> io::Result<Option<&'static str>> {
    let kind = rustix::fs::fstatfs(file)?.f_type;
    Ok(COPY_ON_WRITE.iter().find(|(number, _)| *number == kind).map(|(_, name)| *name))
}

/// Disables copy-on-write for an empty file, if possible. Only btrfs supports that.
pub fn disable_copy_on_write(file: &File) {
    let flags = rustix::fs::ioctl_getflags(file);
    let _ = flags.and_then(|flags| rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW));
}

/// Makes all names in `directory` and below it durable.
///
/// # Errors
/// `NotFound`, or the device failed.
pub fn sync_names_below(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

/// Applies `advice` to the `bytes` bytes from `start`.
///
/// # Safety
/// They are mapped, and begin at a page. For [`PageAdvice::Release`] they are whole pages in a shared mapping of a file.
///
/// # Errors
/// The system lacks that advice, or the device failed.
pub unsafe fn advise_pages(start: *mut c_void, bytes: usize, advice: PageAdvice) -> io::Result<()> {
    // SAFETY: under the caller's conditions, none of these changes a byte.
    Ok(unsafe {
        match advice {
            PageAdvice::Huge => mm::madvise(start, bytes, mm::Advice::LinuxHugepage),
            PageAdvice::Populate => mm::madvise(start, bytes, mm::Advice::LinuxPopulateWrite),
            PageAdvice::Release => mm::madvise(start, bytes, mm::Advice::LinuxDontNeed),
            PageAdvice::Sync => mm::msync(start, bytes, MsyncFlags::SYNC),
        }
    }?)
}

/// An unpredictable number from the kernel. Needs no descriptor.
///
/// # Panics
/// The kernel refuses.
#[must_use]
pub fn random() -> u64 {
    let mut bytes = [0; 8];
    let mut filled = 0;
    while filled < bytes.len() {
        let flags = rustix::rand::GetRandomFlags::empty();
        match rustix::rand::getrandom(&mut bytes[filled..], flags) {
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(error) => panic!("the kernel gives no random bytes: {error}"),
        }
    }
    u64::from_le_bytes(bytes)
}

/// A text that is equal only for processes that can see each other's ids. `None` if that is unknown.
#[must_use]
pub fn process_namespace() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::metadata("/proc/self/ns/pid").ok()?.ino();
    Some(format!("{} {namespace}", boot.trim()))
}

/// Whether a process of this [`process_namespace`] may still run.
#[must_use]
pub fn may_run(process: u32) -> bool {
    // A process that has ended has no program, even before its parent has waited for it.
    let program = fs::read_link(format!("/proc/{process}/exe"));
    !program.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}
