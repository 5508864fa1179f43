//! Every way in which the Walrus engine is known to lose, repeat, invent or leak: one test for each,
//! named by what holds here, with the engine's probe and the stimulus in its first line.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::path::Path;

use thetis::walrus::{FsyncSchedule, ReadConsistency, Walrus, WalrusBuilder};

mod data;
mod process;
mod stored;

const MIB: usize = 1 << 20;

fn builder(dir: &Path) -> WalrusBuilder {
    Walrus::builder().data_dir(dir.into()).fsync_schedule(FsyncSchedule::NoFsync)
}

fn open(dir: &Path) -> Walrus {
    builder(dir).build().expect("the directory opens")
}

fn at_least_once(persist_every: u32) -> ReadConsistency {
    ReadConsistency::AtLeastOnce { persist_every }
}

fn drain(wal: &Walrus, topic: &str) -> Vec<Vec<u8>> {
    let next = || wal.read_next(topic, true).expect("the topic is read");
    std::iter::from_fn(|| next().map(|entry| entry.data)).collect()
}

/// Entry `n` of `bytes` bytes.
fn numbered(n: usize, bytes: usize) -> Vec<u8> {
    let mut entry = vec![b'.'; bytes];
    entry[..8].copy_from_slice(&(n as u64).to_le_bytes());
    entry
}

fn numbers(entries: &[Vec<u8>]) -> Vec<u64> {
    let number = |entry: &Vec<u8>| entry.first_chunk().copied().map(u64::from_le_bytes);
    entries.iter().map(|entry| number(entry).expect("numbered")).collect()
}
