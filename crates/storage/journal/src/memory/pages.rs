//! Memory that is mapped from the system and unmapped on drop. An allocator would retain a large buffer for every thread that
//! has ever used one.
#![expect(unsafe_code, reason = "memory that bypasses the allocator")]

use std::alloc::{Layout, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::{NonNull, null_mut};

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

/// Bytes that are initially zero. Only the pages that are written take memory.
pub(crate) struct Pages(NonNull<[u8]>);

// SAFETY: the memory has no other owner, and is reached only through borrows of this.
unsafe impl Send for Pages {}
// SAFETY: as above.
unsafe impl Sync for Pages {}

impl Pages {
    /// `bytes` is above zero.
    pub(crate) fn new(bytes: usize) -> Pages {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so the mapping overlaps no existing memory.
        let start = unsafe { mmap_anonymous(null_mut(), bytes, access, MapFlags::PRIVATE) };
        match start.ok().and_then(NonNull::new) {
            Some(start) => Pages(NonNull::slice_from_raw_parts(start.cast(), bytes)),
            None => handle_alloc_error(Layout::array::<u8>(bytes).unwrap_or(Layout::new::<u8>())),
        }
    }

    /// Makes room for `bytes` in all, and keeps the first `used`.
    pub(crate) fn grow(&mut self, bytes: usize, used: usize) {
        if bytes > self.len() {
            let mut larger = Pages::new(bytes.max(2 * self.len()));
            larger[..used].copy_from_slice(&self[..used]);
            *self = larger;
        }
    }
}

impl Deref for Pages {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the whole mapping, which the system has initialised. It changes only through a mutable borrow.
        unsafe { self.0.as_ref() }
    }
}

impl DerefMut for Pages {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; borrowed mutably, it has one user.
        unsafe { self.0.as_mut() }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        // SAFETY: mapped in `new` with this length, and no longer borrowed. If this fails, the memory is leaked.
        let _ = unsafe { munmap(self.0.as_ptr().cast(), self.0.len()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_keeps_the_bytes() {
        let mut pages = Pages::new(4);
        pages.copy_from_slice(b"kept");
        pages.grow(10_000, 4);
        assert_eq!((&pages[..5], pages.len()), (&b"kept\0"[..], 10_000));
    }
}
