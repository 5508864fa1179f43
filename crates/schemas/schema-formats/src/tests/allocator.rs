//! An allocator that counts what each thread has allocated.
#![expect(unsafe_code, reason = "an allocator is unsafe; this one passes every call on as it is")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

struct Counting;

#[global_allocator]
static COUNTING: Counting = Counting;

thread_local! {
    static NOW: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn count(freed: usize, allocated: usize) {
    NOW.set(NOW.get() - freed.cast_signed() + allocated.cast_signed());
    PEAK.set(PEAK.get().max(NOW.get()));
}

// SAFETY: every call is the system's, with the same arguments.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(layout.size(), size);
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { System.dealloc(at, layout) }
    }
}

/// Bytes that some work has allocated.
pub(super) struct Allocated {
    pub(super) peak: usize,
    pub(super) kept: usize,
}

pub(super) fn measure<T>(work: impl FnOnce() -> T) -> (T, Allocated) {
    NOW.set(0);
    PEAK.set(0);
    (work(), Allocated { peak: PEAK.get().cast_unsigned(), kept: NOW.get().max(0).cast_unsigned() })
}
