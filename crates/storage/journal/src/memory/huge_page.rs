//! Memory of the size of a huge page, backed by a real huge page where the system allows it.
//!
//! PERF: a device transfers 1 MiB of contiguous physical memory in half the time that it takes for 256 separate pages.
//! Measurements: `docs/design/journal-io.md#huge-pages`.
#![expect(unsafe_code, reason = "memory with an alignment that no collection gives")]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ffi::c_void;
use std::ops::{Deref, DerefMut};
use std::ptr::{NonNull, null_mut};

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
use thetis_os::system::{PageAdvice, advise_pages};

/// Bytes of the memory, and its alignment.
pub(crate) const HUGE_PAGE: usize = 2 << 20;

/// The memory. Its bytes are uninitialised until they are written.
pub(crate) struct HugePage(NonNull<u8>);

// SAFETY: the memory has no other owner, and this type neither reads nor writes it; each use of `start` gives its reasons.
unsafe impl Send for HugePage {}
// SAFETY: as above.
unsafe impl Sync for HugePage {}

fn layout() -> Layout {
    Layout::from_size_align(HUGE_PAGE, HUGE_PAGE).expect("constants of a valid layout")
}

impl HugePage {
    /// The same memory, without asking the system for a huge page.
    pub(crate) fn of_small_pages() -> HugePage {
        // SAFETY: the layout has a size above zero.
        let memory = unsafe { alloc(layout()) };
        HugePage(NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout())))
    }

    pub(crate) fn new() -> HugePage {
        let page = HugePage::of_small_pages();
        if !cfg!(miri) {
            let start = page.0.as_ptr().cast();
            // SAFETY: the pages are whole and ours, and the advice changes no bytes. A failure only costs speed.
            let _ = unsafe { advise_pages(start, HUGE_PAGE, PageAdvice::Huge) };
        }
        page
    }

    /// Where the memory begins.
    pub(crate) fn start(&self) -> NonNull<u8> {
        self.0
    }
}

/// The target buffer of a device read or a copy. Initially zeroed.
///
/// The buffer is mapped from the system and unmapped on drop. It bypasses the allocator, which would retain this much
/// memory for every thread that has ever read.
pub struct ReadBuffer {
    /// Twice the buffer's length, so that it contains an aligned huge page.
    mapping: NonNull<c_void>,
}

// SAFETY: the memory has no other owner, and is reached only through borrows of this.
unsafe impl Send for ReadBuffer {}
// SAFETY: as above.
unsafe impl Sync for ReadBuffer {}

impl ReadBuffer {
    /// Its length.
    pub const BYTES: usize = HUGE_PAGE;

    fn start(&self) -> *mut u8 {
        self.mapping.as_ptr().cast::<u8>().map_addr(|start| start.next_multiple_of(HUGE_PAGE))
    }
}

impl Default for ReadBuffer {
    fn default() -> ReadBuffer {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so the mapping overlaps no existing memory.
        let mapping =
            unsafe { mmap_anonymous(null_mut(), 2 * HUGE_PAGE, access, MapFlags::PRIVATE) };
        let Some(mapping) = mapping.ok().and_then(NonNull::new) else {
            handle_alloc_error(layout())
        };
        let buffer = ReadBuffer { mapping };
        // SAFETY: the pages are whole and ours, and the advice changes no bytes. A failure only costs speed.
        let _ = unsafe { advise_pages(buffer.start().cast(), HUGE_PAGE, PageAdvice::Huge) };
        buffer
    }
}

impl Deref for ReadBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: within the mapping, which the system has initialised. It changes only through a mutable borrow.
        unsafe { std::slice::from_raw_parts(self.start(), HUGE_PAGE) }
    }
}

impl DerefMut for ReadBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; borrowed mutably, it has one user.
        unsafe { std::slice::from_raw_parts_mut(self.start(), HUGE_PAGE) }
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        // SAFETY: mapped in `default` with this length, and no longer borrowed. If this fails, the memory is leaked.
        let _ = unsafe { munmap(self.mapping.as_ptr(), 2 * HUGE_PAGE) };
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: allocated in `new` with this layout and freed only here.
        unsafe { dealloc(self.0.as_ptr(), layout()) }
    }
}
