//! The calls of [`super`], built from what both macOS and Linux have: buffered writes and a sync. Hints do nothing, and nothing
//! depends on the size of a page. `linux.rs` has the full contracts.
#![expect(unsafe_code, reason = "two functions of the C library have no safe wrapper")]

use std::ffi::c_void;
use std::fs::{self, File};
use std::io::ErrorKind::{NotFound, PermissionDenied, Unsupported};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::OFlags;

use super::PageAdvice;

/// Whether this is the portable implementation, which has no direct I/O and maps no file.
pub const IS_PORTABLE: bool = true;

/// Opens a directory to look up names in it.
pub(crate) const LOOK_UP: OFlags = OFlags::RDONLY;

fn only_on_linux<T>(what: &str) -> io::Result<T> {
    Err(io::Error::new(Unsupported, format!("{what} needs Linux")))
}

/// Always fails.
pub fn direct_flag() -> io::Result<OFlags> {
    only_on_linux("direct I/O")
}

/// Always fails.
pub fn reopen_direct(_file: &File) -> io::Result<File> {
    only_on_linux("direct I/O")
}

/// Writes the first bytes of `parts` at byte `at`, and returns their number. With `is_durable`, they survive loss of power.
pub fn write_at(
    file: &File,
    parts: &[IoSlice<'_>],
    at: u64,
    is_durable: bool,
) -> io::Result<usize> {
    // One part at a time: the `pwritev` of macOS refuses 2 GiB, instead of writing less.
    let Some(part) = parts.iter().find(|part| !part.is_empty()) else { return Ok(0) };
    let bytes = file.write_at(part, at)?;
    if is_durable {
        file.sync_data()?;
    }
    Ok(bytes)
}

/// Reads nothing, because any read may wait for the device.
pub fn read_cached(_file: &File, _into: &mut [u8], _at: u64) -> bool {
    false
}

/// Always fails.
pub fn is_cached(_file: &File, _range: Range<u64>) -> io::Result<bool> {
    Err(Unsupported.into())
}

/// Does nothing.
pub fn will_read(_file: &File, _at: u64, _bytes: Option<NonZeroU64>) -> io::Result<()> {
    Ok(())
}

/// Does nothing.
pub fn forget(_file: &File, _at: u64, _bytes: Option<NonZeroU64>) -> io::Result<()> {
    Ok(())
}

/// Does nothing.
pub fn begin_writeback(_file: &File, _range: Range<u64>) {}

/// Returns false: the caller writes zeros.
pub fn allocate(_file: &File, _bytes: u64) -> io::Result<bool> {
    Ok(false)
}

/// Always fails.
pub fn punch(_file: &File, _range: Range<u64>) -> io::Result<()> {
    only_on_linux("freeing a part of a file")
}

/// Assumes the system's usual file system. A wrong name only keeps more space free.
pub fn copy_on_write_name(_file: &File) -> io::Result<Option<&'static str>> {
    Ok(cfg!(target_vendor = "apple").then_some("APFS"))
}

/// Does nothing.
pub fn disable_copy_on_write(_file: &File) {}

/// Makes all names in `directory` and below it durable.
pub fn sync_names_below(directory: &Path) -> io::Result<()> {
    let top = File::open(directory)?;
    let mut waiting = vec![directory.to_owned()];
    while let Some(next) = waiting.pop() {
        let mut hand_to_device = || {
            for entry in fs::read_dir(&next)? {
                let entry = entry?;
                if entry.file_type().is_ok_and(|it| it.is_dir()) {
                    waiting.push(entry.path());
                }
            }
            io::Result::Ok(rustix::fs::fsync(File::open(&next)?)?)
        };
        match hand_to_device() {
            // Another process has just removed it, or it is not ours, such as `lost+found`.
            Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => {}
            outcome => outcome?,
        }
    }
    // This empties the device's cache, once for all directories.
    top.sync_all()
}

/// Always fails, so no file is mapped.
///
/// # Safety
/// As on Linux.
pub unsafe fn advise_pages(_: *mut c_void, _bytes: usize, _: PageAdvice) -> io::Result<()> {
    Err(Unsupported.into())
}

/// An unpredictable number from the kernel. Needs no descriptor.
///
/// # Panics
/// The kernel refuses.
#[must_use]
pub fn random() -> u64 {
    let mut bytes = [0_u8; 8];
    // SAFETY: it writes this many bytes, to memory that is ours.
    let code = unsafe { libc::getentropy(bytes.as_mut_ptr().cast(), bytes.len()) };
    assert_eq!(code, 0, "the kernel gives no random bytes: {}", io::Error::last_os_error());
    u64::from_le_bytes(bytes)
}

/// Unknown, so every other process counts as one on another machine.
#[must_use]
pub fn process_namespace() -> Option<String> {
    None
}

/// Any process may.
#[must_use]
pub fn may_run(_process: u32) -> bool {
    true
}

/// The machine's memory, in bytes.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    // SAFETY: it takes any number, and touches no memory.
    let pages = u64::try_from(unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) }).ok()?;
    pages.checked_mul(rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_skips_empty_parts() {
        let file = tempfile::tempfile().unwrap();
        let parts = [IoSlice::new(b""), IoSlice::new(b"ab")];
        assert_eq!(write_at(&file, &parts, 1, true).unwrap(), 2);
        let mut found = [9; 3];
        file.read_exact_at(&mut found, 0).unwrap();
        assert_eq!(&found, b"\0ab");
    }

    #[test]
    fn a_sync_of_names_follows_no_link_and_reports_a_missing_directory() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("a/b")).unwrap();
        std::os::unix::fs::symlink(home.path(), home.path().join("a/loop")).unwrap();
        sync_names_below(home.path()).unwrap();
        assert_eq!(sync_names_below(&home.path().join("c")).unwrap_err().kind(), NotFound);
    }

    #[test]
    fn the_system_gives_random_numbers_and_the_size_of_its_memory() {
        assert_ne!(random(), random());
        assert!(memory_limit().unwrap() > 1 << 20);
    }
}
