//! What ties a store to the operating system: the [`Directory`] that it opened, the [`Process`] that opened it, and the [`memory_limit`].
//! This crate does not know what the files contain, or what a store does when it loses one.

mod directory;
mod memory;
mod process;

pub use directory::{Directory, FileId, LostName};
pub use memory::memory_limit;
pub use process::{Forked, PerProcess, Process, ProcessLocal};
