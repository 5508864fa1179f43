//! Reads of a simulated disk, and their count for tests of what something costs.

use std::io;

use super::turn::Turn;
use super::{Call, SimDisk, SimFile};
use crate::format::{block_ceil, block_floor, mem};

/// What was read from a [`SimDisk`], but not from its cache.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Reads {
    /// Requests.
    pub count: u64,
    /// Bytes of the blocks that they touched.
    pub bytes: u64,
}

impl Reads {
    pub(super) fn add(&mut self, at: u64, bytes: usize) {
        self.count += 1;
        self.bytes += block_ceil(at + bytes as u64) - block_floor(at);
    }
}

impl SimFile {
    /// Fills `into`, and returns the disk still locked.
    pub(super) fn read(&self, into: &mut [u8], at: u64) -> io::Result<Turn<'_>> {
        let mut state = self.sim.call();
        state.absorb();
        state.strike(Call::Read)?;
        let bytes = state.inode(self.inode)?.now.get(mem(at)..mem(at).saturating_add(into.len()));
        into.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(state)
    }
}

impl SimDisk {
    /// What was read since the last call.
    #[must_use]
    pub fn take_reads(&self) -> Reads {
        std::mem::take(&mut self.0.state.lock().reads)
    }
}
