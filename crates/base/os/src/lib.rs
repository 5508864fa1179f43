//! What ties a store to the operating system: the [`Directory`] that it opened, and the [`Process`] that opened it.
//! This crate does not know what the files contain, or what a store does when it loses one.

mod directory;
mod process;

pub use directory::{Directory, FileId, LostName};
pub use process::{Forked, Process, ProcessLocal};
