//! Puts a large message together from its chunks, from the last one backwards. The caller finds the entries.

use bytes::Bytes;
use prost::Message as _;

use super::compacted::without_fields;
use super::{join, split};
use crate::limits::Large;

/// The fields of the metadata that only a chunk has.
const CHUNK_FIELDS: [u32; 4] = [26, 27, 28, 29];

/// What the metadata of a chunk says about it.
#[derive(PartialEq, prost::Message)]
pub struct Chunk {
    #[prost(bytes = "bytes", required, tag = "1")]
    producer_name: Bytes,
    #[prost(bytes = "bytes", optional, tag = "26")]
    uuid: Option<Bytes>,
    #[prost(int32, required, tag = "27")]
    count: i32,
    #[prost(int32, required, tag = "29")]
    index: i32,
}

impl Chunk {
    /// None if `message` is whole or malformed.
    #[must_use]
    pub fn of(message: &Bytes) -> Option<Chunk> {
        Chunk::decode(split(message, false).ok()?.0).ok().filter(|it| it.count > 1)
    }

    /// Whether it completes its message.
    #[must_use]
    pub fn is_last(&self) -> bool {
        self.index == self.count - 1
    }
}

/// The last chunks of a message.
pub struct Assembly {
    wanted: Chunk,
    metadata: Vec<u8>,
    /// The last one first.
    pieces: Vec<Bytes>,
    bytes: usize,
    large: Option<Large>,
}

impl Assembly {
    /// None unless `message` is a last chunk.
    #[must_use]
    pub fn ending_with(message: &Bytes) -> Option<Assembly> {
        let wanted = Chunk::of(message).filter(Chunk::is_last)?;
        let metadata = without_fields(&split(message, false).ok()?.0, &CHUNK_FIELDS).ok()?;
        let mut assembly = Assembly { wanted, metadata, pieces: Vec::new(), bytes: 0, large: None };
        assembly.add(message);
        Some(assembly)
    }

    /// Takes `message` if it is the chunk before those that it has. Blocks while another thread has a large entry expanded,
    /// once this one is large.
    pub fn add(&mut self, message: &Bytes) -> bool {
        let is_wanted = Chunk::of(message).is_some_and(|it| it == self.wanted);
        let (true, Ok((_, piece))) = (is_wanted, split(message, false)) else { return false };
        self.wanted.index -= 1;
        self.bytes += size_of::<Bytes>() + piece.len();
        self.large = self.large.take().or_else(|| Large::for_bytes(self.bytes));
        // A slice would keep the whole buffer of its read.
        self.pieces.push(Bytes::copy_from_slice(&piece));
        true
    }

    /// The memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Gives the whole message away, if it has all chunks.
    pub fn finish(&mut self) -> Option<Bytes> {
        (self.wanted.index < 0).then(|| {
            self.pieces.reverse();
            let payload = std::mem::take(&mut self.pieces).concat();
            join(&self.metadata, &payload)
        })
    }
}
