//! The engine's public index: positions by key, kept beside the log for a program's own use. Owns their
//! records (docs/formats/positions.md); nothing of the log reads them.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use thetis_meta::{
    Component, EmbeddedStore, Key, MetaStore, Table, Write, WriteOutcome, items, keyspace,
};

use super::settings::WalrusBuilder;
use super::to_io;
use crate::backup::INDEXES;
use crate::clock::SystemClock;
use crate::error::Error;
use crate::keyed::keyed_dir;

const POSITIONS: Table<BlockPos, Error> =
    Table::new(&keyspace::WALRUS_POSITIONS, encode_position, decode_position);

/// A position that a program stored. Thetis does not interpret the numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockPos {
    /// The index of a block.
    pub cur_block_idx: u64,
    /// An offset in it.
    pub cur_block_offset: u64,
}

/// Positions by key. Each change is durable when its call returns. Only one `WalIndex` at a time can open a name.
pub struct WalIndex {
    store: EmbeddedStore,
    positions: HashMap<String, BlockPos>,
}

impl fmt::Debug for WalIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalIndex").field("positions", &self.positions).finish_non_exhaustive()
    }
}

impl WalIndex {
    /// Opens the index of this name in the directory of [`super::Walrus::new`], and creates it if it does not exist.
    ///
    /// # Errors
    /// The directory cannot be used, the index is open elsewhere, or its data is damaged.
    pub fn new(file_name: &str) -> io::Result<WalIndex> {
        let instance = WalrusBuilder::default().directory(|name| std::env::var_os(name));
        let root = instance.map_err(to_io)?.join(INDEXES);
        let dir = keyed_dir(root, file_name).map_err(to_io)?;
        std::fs::create_dir_all(&dir)?;
        let store = EmbeddedStore::open(&dir, Arc::new(SystemClock::default()));
        let store = store.map_err(|error| to_io(error.into()))?;
        let mut positions = HashMap::new();
        for item in items(&store, POSITIONS.key()) {
            let item = item.map_err(|error| to_io(error.into()))?;
            let (key, position) = decode(&item.key, &item.stored.value).map_err(to_io)?;
            positions.insert(key, position);
        }
        Ok(WalIndex { store, positions })
    }

    /// Sets the position of a key.
    ///
    /// # Errors
    /// The disk failed. Open the index again to see whether the position was set.
    pub fn set(&mut self, key: String, idx: u64, offset: u64) -> io::Result<()> {
        let position = BlockPos { cur_block_idx: idx, cur_block_offset: offset };
        self.write(POSITIONS.put(position_key(&key), &position))?;
        self.positions.insert(key, position);
        Ok(())
    }

    /// Returns the position of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&BlockPos> {
        self.positions.get(key)
    }

    /// Removes and returns the position of a key.
    ///
    /// # Errors
    /// As [`WalIndex::set`].
    pub fn remove(&mut self, key: &str) -> io::Result<Option<BlockPos>> {
        if self.positions.contains_key(key) {
            self.write(Write::delete(position_key(key)))?;
        }
        Ok(self.positions.remove(key))
    }

    fn write(&self, write: Write) -> io::Result<()> {
        match self.store.write(write).map_err(|error| to_io(error.into()))? {
            WriteOutcome::Done { .. } => Ok(()),
            WriteOutcome::Lost { .. } | WriteOutcome::NoLease { .. } | WriteOutcome::Fenced => {
                Err(io::Error::other("an unconditional write was not done"))
            }
        }
    }
}

fn position_key(key: &str) -> Key {
    POSITIONS.key().text(key)
}

fn encode_position(position: &BlockPos) -> Vec<u8> {
    [position.cur_block_idx, position.cur_block_offset].map(u64::to_le_bytes).concat()
}

fn decode_position(mut payload: Bytes) -> Result<BlockPos, String> {
    if payload.len() != 16 {
        return Err(format!("{} bytes, not 16", payload.len()));
    }
    Ok(BlockPos { cur_block_idx: payload.get_u64_le(), cur_block_offset: payload.get_u64_le() })
}

fn decode(key: &Key, value: &Bytes) -> Result<(String, BlockPos), Error> {
    let damaged = |detail: String| Error::ReaderRecord { key: key.to_string(), detail };
    let [_, Component::Text(name)] = &key.components()[..] else {
        return Err(damaged("it names no position".into()));
    };
    Ok((name.clone(), POSITIONS.decode_at(key, value)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_read_back_and_every_cut_is_refused() {
        let golden = Bytes::from_static(include_bytes!("../../golden/walrus-index-v1.bin"));
        let position = BlockPos { cur_block_idx: 3, cur_block_offset: 500 };
        assert_eq!(POSITIONS.encode(&position), golden);
        let key = position_key("t");
        assert_eq!(decode(&key, &golden).unwrap(), ("t".into(), position));
        for cut in 0..golden.len() {
            assert!(decode(&key, &golden.slice(..cut)).is_err());
        }
        assert!(decode(&Key::of("position"), &golden).is_err());
    }
}
