//! Limits the arenas of glibc's allocator. Each keeps freed memory, up to the most that its threads have ever used. With the
//! default of eight for each processor, a node's memory rises for as long as rare work still meets new arenas.

use std::ffi::c_int;

/// From malloc.h.
const M_ARENA_MAX: c_int = -8;
const ARENAS_PER_PROCESSOR: usize = 2;

// SAFETY: this is its declaration in malloc.h. It takes any numbers.
#[expect(unsafe_code, reason = "declares a function of glibc")]
unsafe extern "C" {
    safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
}

/// Call it before any thread starts. glibc's own variable takes precedence.
pub(crate) fn limit() {
    if std::env::var_os("MALLOC_ARENA_MAX").is_none()
        && let Ok(processors) = std::thread::available_parallelism()
        && let Ok(arenas) = c_int::try_from(ARENAS_PER_PROCESSOR * processors.get())
    {
        mallopt(M_ARENA_MAX, arenas);
    }
}
