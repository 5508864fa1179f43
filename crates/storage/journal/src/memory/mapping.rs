//! A memory-mapped journal file. Bytes copied into it reach the operating system at once, so they survive a process
//! crash without a system call or a thread wakeup.
//!
//! This module owns the mapping and hands out each window of it once. `chunk` controls who writes and reads a window.
//! For the rationale, see `docs/design/journal-io.md`.
//!
//! SUBTLE: touching a page that was truncated away, or that the device cannot read, kills the process with SIGBUS.
//! Hence a mapped file is never truncated below its frames, its space is allocated in advance, and its pages are
//! prefaulted shortly before an append reaches them.
#![expect(unsafe_code, reason = "memory of the operating system, mapped and unmapped by hand")]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fs;
use std::io;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::mm::{MapFlags, ProtFlags};
use thetis_os::system::{self, PageAdvice, advise_pages};

/// Alignment of a heap-backed mapping, the same as that of a page.
const ALIGN: usize = 4096;
/// How far past the last written byte pages are prefaulted. This covers what a fast writer fills while the prefaulting
/// thread is not running.
const PRESENT_BYTES: usize = 16 << 20;
/// Bytes prefaulted in one call, so that the call does not lock the address space for long.
const POPULATE_STEP: usize = 1 << 20;
/// Maximum bytes synced in one call. Callers use smaller steps where frames allow it (`background_flush`).
const SYNC_STEP: usize = 32 << 20;

/// A memory mapping of the first bytes of a file.
pub struct Mapping {
    memory: NonNull<u8>,
    bytes: usize,
    /// Where the next window begins.
    next: AtomicUsize,
    /// Length of the prefix that is written and never changes again.
    written: AtomicUsize,
    /// Length of the prefix whose pages were prefaulted.
    present: AtomicUsize,
    /// Length of the prefix whose pages were released.
    gone: AtomicUsize,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Pages of a file.
    File,
    /// Heap memory that simulates a file.
    Heap,
}

// SAFETY: the memory is valid until the drop. It is accessed only through `written_from` and through windows. Each
// window is handed out once, and its holder follows the rules of `chunk`.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps the first `bytes` bytes of `file`, which must be at least that long, and prefaults the first pages for
    /// writing. [`Mapping::follow`] prefaults the others.
    ///
    /// # Errors
    /// Any error from the kernel, including a lack of support for prefaulting.
    pub(crate) fn of_file(file: &fs::File, bytes: usize) -> io::Result<Mapping> {
        let prot = ProtFlags::READ | ProtFlags::WRITE;
        let null = std::ptr::null_mut();
        // SAFETY: a fresh mapping at an address of the kernel's choice touches no memory of ours.
        let memory = unsafe { rustix::mm::mmap(null, bytes, prot, MapFlags::SHARED, file, 0) }?;
        let memory = NonNull::new(memory.cast::<u8>()).ok_or(io::ErrorKind::InvalidInput)?;
        let mapping = Mapping::new(memory, bytes, Kind::File);
        mapping.make_present()?;
        Ok(mapping)
    }

    /// Keeps the pages of `files` in step with the writer. Prefaults the next pages of the last file, which is still
    /// being written, and releases the written pages of all files. Released pages stay in the page cache and return
    /// when touched, but do not count as memory of the process.
    pub(crate) fn follow(files: Vec<Arc<Mapping>>) {
        if let Some(last) = files.last() {
            // If this fails, an append takes the page fault instead.
            let _ = last.make_present();
        }
        files.iter().for_each(|file| file.let_go());
    }

    fn make_present(&self) -> io::Result<()> {
        let written = self.written.load(Ordering::Acquire);
        let until = (written + PRESENT_BYTES).min(self.bytes);
        let mut at =
            self.present.fetch_max(until, Ordering::Relaxed).max(written - written % ALIGN);
        while at < until && self.kind == Kind::File {
            let now = (until - at).min(POPULATE_STEP);
            // SAFETY: the range lies in the mapping; the advice changes no bytes.
            unsafe { advise_pages(self.place(at), now, PageAdvice::Populate) }?;
            at += now;
        }
        Ok(())
    }

    fn let_go(&self) {
        let written = self.written.load(Ordering::Acquire);
        let until = written - written % ALIGN;
        let from = self.gone.fetch_max(until, Ordering::Relaxed);
        if from < until && self.kind == Kind::File {
            // SAFETY: whole pages of a file, inside the mapping, as in `sync`.
            let _ = unsafe { advise_pages(self.place(from), until - from, PageAdvice::Release) };
        }
    }

    /// Whether the pages of a file before byte `until` were released.
    pub(crate) fn has_let_go(&self, until: usize) -> bool {
        self.kind == Kind::File && self.gone.load(Ordering::Relaxed) >= until
    }

    /// A heap-backed mapping that starts with `contents`, for simulation.
    pub(crate) fn playing(contents: &[u8]) -> Mapping {
        let layout = layout(contents.len());
        // SAFETY: the layout has a size above zero.
        let memory = unsafe { alloc_zeroed(layout) };
        let Some(memory) = NonNull::new(memory) else { handle_alloc_error(layout) };
        // SAFETY: both are valid for the length of `contents`, and the target is new.
        unsafe {
            std::ptr::copy_nonoverlapping(contents.as_ptr(), memory.as_ptr(), contents.len());
        }
        Mapping::new(memory, contents.len(), Kind::Heap)
    }

    fn new(memory: NonNull<u8>, bytes: usize, kind: Kind) -> Mapping {
        let [next, written, present, gone] = [const { AtomicUsize::new(0) }; 4];
        Mapping { memory, bytes, next, written, present, gone, kind }
    }

    /// The next window of at most `bytes` bytes: its memory, its offset in the file, and its length. `None` after the
    /// last one. No byte is ever in two windows.
    pub(crate) fn next_window(&self, bytes: usize) -> Option<(NonNull<u8>, usize, usize)> {
        let at = self.next.fetch_add(bytes, Ordering::Relaxed);
        let left = self.bytes.checked_sub(at).filter(|left| *left > 0)?;
        // SAFETY: `at` lies inside the mapping.
        let memory = unsafe { self.memory.add(at) };
        Some((memory, at, left.min(bytes)))
    }

    /// Notes that the first `bytes` bytes are written and stay as they are.
    pub(crate) fn set_written(&self, bytes: usize) {
        self.written.store(bytes, Ordering::Release);
    }

    /// The bytes from `from` on that are written and never change again.
    pub(crate) fn written_from(&self, from: usize) -> &[u8] {
        let written = self.written.load(Ordering::Acquire).min(self.bytes);
        let from = from.min(written);
        // SAFETY: the range is inside the mapping and below `written`, so no thread writes there any more.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr().add(from), written - from) }
    }

    /// Starts writeback of the whole pages of `range`, without waiting. Errors are reported later by [`Mapping::sync`].
    pub(crate) fn begin_sync(&self, file: &fs::File, range: Range<usize>) {
        let (from, until) = (range.start.next_multiple_of(ALIGN), range.end - range.end % ALIGN);
        if self.kind == Kind::Heap || from >= until {
            return;
        }
        // SAFETY: as in `sync`: pages of a file, inside the mapping.
        let _ = unsafe { advise_pages(self.place(from), until - from, PageAdvice::Release) };
        system::begin_writeback(file, from as u64..until as u64);
    }

    /// Makes the pages that hold `range` durable.
    ///
    /// PERF: the kernel write-protects each mapped page that it writes back, at the cost of one interrupt to every
    /// processor per page. That took a third of all time at 600 MB/s. Unmapped pages need no interrupt, and whole pages
    /// before the end are never written again, so they are released first, in one call.
    ///
    /// # Errors
    /// An error of the device. Nothing in the range may then be considered durable.
    pub(crate) fn sync(&self, range: Range<usize>) -> io::Result<()> {
        if self.kind == Kind::Heap {
            return Ok(());
        }
        let page = |at: usize| at - at % ALIGN;
        let from = page(range.start);
        let whole = page(range.end);
        let until = range.end.next_multiple_of(ALIGN).min(self.bytes);
        if from < whole {
            // SAFETY: inside the mapping of a file, whose pages keep their bytes in the page cache
            // and come back when they are touched.
            unsafe { advise_pages(self.place(from), whole - from, PageAdvice::Release) }?;
        }
        for at in (from..until).step_by(SYNC_STEP) {
            let now = (until - at).min(SYNC_STEP);
            // SAFETY: inside the mapping; syncing changes no bytes.
            unsafe { advise_pages(self.place(at), now, PageAdvice::Sync) }?;
        }
        Ok(())
    }

    fn place(&self, at: usize) -> *mut std::ffi::c_void {
        assert!(at < self.bytes, "byte {at} of {}", self.bytes);
        // SAFETY: inside the mapping.
        unsafe { self.memory.as_ptr().add(at) }.cast()
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        match self.kind {
            // SAFETY: mapped in `of_file` with this length; windows keep the mapping alive.
            Kind::File => {
                let _ = unsafe { rustix::mm::munmap(self.memory.as_ptr().cast(), self.bytes) };
            }
            // SAFETY: allocated in `playing` with this layout.
            Kind::Heap => unsafe { dealloc(self.memory.as_ptr(), layout(self.bytes)) },
        }
    }
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes.max(ALIGN), ALIGN).expect("a file fits the address space")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::chunk::Pen;

    /// Small enough for Miri: one thread writes through windows, another reads what is written.
    #[test]
    fn what_is_written_through_windows_is_read_below_the_mark() {
        let mapping = Arc::new(Mapping::playing(&[0; 3 * ALIGN]));
        let reader = Arc::clone(&mapping);
        let reader = std::thread::spawn(move || {
            let mut seen = 0;
            while seen < 96 {
                let fresh = reader.written_from(seen);
                assert!(fresh.iter().all(|byte| *byte == 5));
                seen += fresh.len();
                std::thread::yield_now();
            }
        });
        let mut pen = Pen::on(&mapping, 0).unwrap();
        for _ in 0..4 {
            pen.write_frame(&[5; 8], &[5; 16], 0);
        }
        reader.join().unwrap();
        assert_eq!(pen.chunk().bytes(0..96), [5; 96]);
        // The window keeps the memory when nobody else does.
        drop(mapping);
        assert_eq!(pen.chunk().share(8..32), vec![5; 24]);
    }

    #[test]
    fn no_byte_is_in_two_windows() {
        let mapping = Mapping::playing(&[1; ALIGN + 8]);
        let windows: Vec<_> = std::iter::from_fn(|| mapping.next_window(ALIGN)).collect();
        let places: Vec<_> = windows.iter().map(|(_, at, bytes)| (*at, *bytes)).collect();
        assert_eq!(places, [(0, ALIGN), (ALIGN, 8)]);
        mapping.set_written(ALIGN + 8);
        assert_eq!(mapping.written_from(ALIGN), [1; 8]);
    }
}
