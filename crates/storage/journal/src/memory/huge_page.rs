//! Memory of the size of a huge page, backed by a real huge page where the system allows it.
//!
//! PERF: a device transfers 1 MiB of contiguous physical memory in half the time that it takes for 256 separate pages.
//! Measurements: `docs/design/journal-io.md#huge-pages`.
#![expect(unsafe_code, reason = "memory with an alignment that no collection gives")]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use thetis_os::system::{PageAdvice, advise_pages};

use crate::memory::pages::Pages;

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

/// The target buffer of a device read or a copy. Initially zeroed. It bypasses the allocator.
pub struct ReadBuffer {
    /// Twice the buffer's length, so that it contains an aligned huge page.
    pages: Pages,
    start: usize,
}

impl ReadBuffer {
    /// Its length.
    pub const BYTES: usize = HUGE_PAGE;
}

impl Default for ReadBuffer {
    fn default() -> ReadBuffer {
        let mut pages = Pages::new(2 * HUGE_PAGE);
        let start = pages.as_ptr().addr().wrapping_neg() % HUGE_PAGE;
        let page = pages[start..].as_mut_ptr().cast();
        // SAFETY: the pages are whole and ours, and the advice changes no bytes. A failure only costs speed.
        let _ = unsafe { advise_pages(page, HUGE_PAGE, PageAdvice::Huge) };
        ReadBuffer { pages, start }
    }
}

impl Deref for ReadBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.pages[self.start..][..HUGE_PAGE]
    }
}

impl DerefMut for ReadBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.pages[self.start..][..HUGE_PAGE]
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: allocated in `new` with this layout and freed only here.
        unsafe { dealloc(self.0.as_ptr(), layout()) }
    }
}
