//! The boundary around the calls that only Linux has. `linux` makes them. `portable` has the same functions, built from what
//! macOS has too. The feature `portable` selects it on Linux, for tests. The journal's io_uring follows the same choice.
//!
//! Outside this module, flush only with `File::sync_data` and `File::sync_all`. On macOS they use `F_FULLFSYNC`, while `fsync`,
//! `msync` and `O_DSYNC` leave the bytes in the device's cache.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod cgroups;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
// The unit tests always compile it, so the linter sees it too.
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code, unreachable_pub, reason = "it need not be the selected one"))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;

/// What to do with pages of memory. None of these changes a byte of a shared mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageAdvice {
    /// Back them with huge pages.
    Huge,
    /// Fault them in for writing.
    Populate,
    /// Take them out of the process. They stay in the page cache.
    Release,
    /// Make them durable in their file.
    Sync,
}
