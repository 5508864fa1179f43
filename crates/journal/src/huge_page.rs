//! Memory as large as a huge page, and one wherever the system allows it.
//!
//! PERF: a device moves 1 MiB to or from one piece of physical memory in half the time that it takes for 256 pages.
//! Figures: `docs/design/journal-io.md#huge-pages`.
#![expect(unsafe_code, reason = "memory with an alignment that no collection gives")]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use rustix::mm::Advice;

/// Bytes of the memory, and its alignment.
pub(crate) const HUGE_PAGE: usize = 2 << 20;

/// The memory. Its bytes hold nothing until they are written.
pub(crate) struct HugePage(NonNull<u8>);

// SAFETY: the memory has no other owner, and this type neither reads nor writes it; each use of `start` gives its reasons.
unsafe impl Send for HugePage {}
// SAFETY: as above.
unsafe impl Sync for HugePage {}

fn layout() -> Layout {
    Layout::from_size_align(HUGE_PAGE, HUGE_PAGE).expect("constants of a valid layout")
}

impl HugePage {
    pub(crate) fn new() -> HugePage {
        // SAFETY: the layout has a size above zero.
        let memory = unsafe { alloc(layout()) };
        let Some(memory) = NonNull::new(memory) else { handle_alloc_error(layout()) };
        if !cfg!(miri) {
            let start = memory.as_ptr().cast();
            // SAFETY: whole pages of our own; the advice changes no bytes. Without huge pages all is slower.
            let _ = unsafe { rustix::mm::madvise(start, HUGE_PAGE, Advice::LinuxHugepage) };
        }
        HugePage(memory)
    }

    /// Where the memory begins.
    pub(crate) fn start(&self) -> NonNull<u8> {
        self.0
    }
}

/// Memory that a device or a copy writes to: a huge page that was filled once, so that all its bytes can be read.
pub struct ReadBuffer(HugePage);

impl ReadBuffer {
    /// Its length.
    pub const BYTES: usize = HUGE_PAGE;
}

impl Default for ReadBuffer {
    /// Full of zeros.
    fn default() -> ReadBuffer {
        let page = HugePage::new();
        // SAFETY: the memory is that long, and nobody else has it.
        unsafe { page.0.as_ptr().write_bytes(0, HUGE_PAGE) };
        ReadBuffer(page)
    }
}

impl Deref for ReadBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: filled when it was made, and changed only by whoever borrows it mutably.
        unsafe { std::slice::from_raw_parts(self.0.0.as_ptr(), HUGE_PAGE) }
    }
}

impl DerefMut for ReadBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; borrowed mutably, it has one user.
        unsafe { std::slice::from_raw_parts_mut(self.0.0.as_ptr(), HUGE_PAGE) }
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: allocated in `new` with this layout and freed only here.
        unsafe { dealloc(self.0.as_ptr(), layout()) }
    }
}
