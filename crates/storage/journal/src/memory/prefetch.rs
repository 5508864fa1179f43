//! Loads memory into the CPU cache ahead of its use.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "an instruction of the processor")
)]

const LINE_BYTES: usize = 64;
/// The processor prefetches longer ranges by itself. Without an instruction for it, each line blocks, so fewer are loaded.
const LINES_MAX: usize = if cfg!(target_arch = "x86_64") { 32 } else { 4 };

/// Starts to load the beginning of `bytes`.
#[inline]
pub(crate) fn prefetch(bytes: &[u8]) {
    for byte in bytes.iter().step_by(LINE_BYTES).take(LINES_MAX) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: every x86-64 processor has the instruction, and it changes no memory.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(byte).cast());
        }
        #[cfg(not(target_arch = "x86_64"))]
        std::hint::black_box(*byte);
    }
}
