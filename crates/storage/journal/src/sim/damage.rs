//! Silent corruption of files, on the medium and in every cache.

use std::io;

use thetis_types::resize_zeroed;

use super::SimDisk;
use crate::format::mem;

impl SimDisk {
    /// Flips one bit of a file, on the medium and in every cache.
    ///
    /// # Errors
    /// `NotFound` without such a file or byte.
    pub fn flip(&self, name: &str, byte: u64, bit: u32) -> io::Result<()> {
        self.edit(name, byte, |value| value ^ (1 << (bit % 8)))
    }

    /// Overwrites one byte of a file, on the medium and in every cache.
    ///
    /// # Errors
    /// `NotFound` without such a file or byte.
    pub fn set_byte(&self, name: &str, byte: u64, value: u8) -> io::Result<()> {
        self.edit(name, byte, |_| value)
    }

    fn edit(&self, name: &str, byte: u64, change: impl Fn(u8) -> u8) -> io::Result<()> {
        let mut state = self.0.state.lock();
        let number = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        let inode = state.inode(number)?;
        let place = mem(byte);
        let now = inode.now.get_mut(place).ok_or(io::ErrorKind::NotFound)?;
        *now = change(*now);
        let value = *now;
        if let Some(durable) = inode.durable.get_mut(place) {
            *durable = value;
        }
        Ok(())
    }

    /// Cuts a file off or lengthens it, durably.
    ///
    /// # Errors
    /// `NotFound` without such a file.
    pub fn set_len(&self, name: &str, bytes: u64) -> io::Result<()> {
        let mut state = self.0.state.lock();
        let number = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        let inode = state.inode(number)?;
        resize_zeroed(&mut inode.now, mem(bytes));
        resize_zeroed(&mut inode.durable, mem(bytes));
        Ok(())
    }
}
