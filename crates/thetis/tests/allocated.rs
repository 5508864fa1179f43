//! An allocator that counts, for tests of what memory is taken. What a process has of the system says less: an
//! allocator keeps what was given back, sooner or later.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};

/// The system's allocator, and the bytes that are allocated.
struct Counting;

static ALLOCATED: AtomicU64 = AtomicU64::new(0);
static PEAK: AtomicU64 = AtomicU64::new(0);

#[global_allocator]
static COUNTING: Counting = Counting;

#[expect(unsafe_code, reason = "an allocator is unsafe; this one passes every call on as it is")]
mod counting {
    use super::*;

    // SAFETY: every call is the system's, with the same arguments.
    unsafe impl GlobalAlloc for Counting {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            let before = ALLOCATED.fetch_add(layout.size() as u64, Ordering::Relaxed);
            PEAK.fetch_max(before + layout.size() as u64, Ordering::Relaxed);
            // SAFETY: the caller keeps to the contract of `alloc`.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
            ALLOCATED.fetch_sub(layout.size() as u64, Ordering::Relaxed);
            // SAFETY: `at` came from `alloc` above, with this layout.
            unsafe { System.dealloc(at, layout) }
        }
    }
}

/// Bytes allocated now.
pub(crate) fn allocated() -> u64 {
    ALLOCATED.load(Ordering::Relaxed)
}

/// The most bytes that were allocated during `work`, beyond those before it.
pub(crate) fn peak_of(work: impl FnOnce()) -> u64 {
    let before = allocated();
    PEAK.store(before, Ordering::Relaxed);
    work();
    PEAK.load(Ordering::Relaxed) - before
}
