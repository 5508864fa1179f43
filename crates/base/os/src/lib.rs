//! What ties a store to the operating system: the [`Directory`] that it opened, the [`Process`] that opened it, and the [`memory_limit`].
//! The calls that only Linux has are in [`system`].
//! This crate does not know what the files contain, or what a store does when it loses one.

mod directory;
mod process;
pub mod system;

pub use directory::{Directory, FileId, LostName};
pub use process::{Forked, PerProcess, Process, ProcessLocal, ProcessShared};
pub use system::memory_limit;
