//! Returns freed memory to the system. glibc keeps it in an arena for each thread, so large work that runs one at a time would
//! still leave its memory behind on every thread that it ran on.

/// Call it after work that has freed many megabytes in small pieces. Takes milliseconds.
#[cfg_attr(target_env = "gnu", expect(unsafe_code, reason = "declares a function of glibc"))]
pub fn trim() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: this is its declaration in malloc.h. It takes any number, on any thread.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
