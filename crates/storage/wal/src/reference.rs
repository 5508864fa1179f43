//! Reading by reference: a shard's leader returns the location of entries, and another node reads
//! them from its own replica of the journal or from the object store. This module has the encoding
//! of a reference (docs/design/relay.md) and the reading side. Higher layers decide which entries a
//! reader may see.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use thetis_journal::{Disk, FrameList, FramePlace};
use thetis_object::ObjectStore;
use thetis_types::sync::Mutex;
use thetis_types::{Offset, ShardId, StoredEntry, StreamId};

use crate::LogId;
use crate::object::{PieceReader, varint};

/// The first byte of a reference.
const IN_JOURNAL: u8 = 1;
pub(crate) const IN_OBJECTS: u8 = 2;

/// The location of some entries of a log, starting with the one that covers the requested offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The offset after the last of them.
    pub end: Offset,
    /// The encoded location, which a [`Resolver`] reads.
    pub bytes: Bytes,
}

/// Where a [`Resolver`] has found entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// In this node's replica of the journal.
    Replica,
    /// In the object store.
    Objects,
}

/// This node's replica of a shard's journal, if it has one.
pub type ReplicaLookup = Box<dyn Fn(ShardId) -> Option<Arc<dyn Disk>> + Send + Sync>;

/// A shard's part of the object store.
pub type Stores = Box<dyn Fn(ShardId) -> io::Result<Arc<dyn ObjectStore>> + Send + Sync>;

/// Reads the entries that references point to, for shards that this node does not lead. Every
/// function may block.
pub struct Resolver {
    replicas: ReplicaLookup,
    stores: Option<Stores>,
    /// The reader of each shard, and whether it was used since [`Resolver::forget_idle`].
    readers: Mutex<BTreeMap<ShardId, (Arc<PieceReader>, bool)>>,
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    /// For a node with these replicas, and perhaps an object store.
    #[must_use]
    pub fn new(replicas: ReplicaLookup, stores: Option<Stores>) -> Resolver {
        Resolver { replicas, stores, readers: Mutex::default() }
    }

    /// Whether reading the reference needs the object store. Does not block.
    #[must_use]
    pub fn reads_objects(&self, reference: &[u8]) -> bool {
        self.stores.is_some() && reference.first() == Some(&IN_OBJECTS)
    }

    /// Whether the reference names frames that have not reached this node's replica yet, or are
    /// damaged there. A commit needs only a quorum, so the newest frames may still be in transit.
    #[must_use]
    pub fn is_behind(&self, shard: ShardId, reference: &[u8]) -> bool {
        let Ok((IN_JOURNAL, log, body)) = split(reference) else { return false };
        let Some(disk) = (self.replicas)(shard) else { return false };
        let Some(mut last) = take_frames(body).ok().and_then(|mut it| it.pop()) else {
            return false;
        };
        last.frames.drain(..last.frames.len().saturating_sub(1));
        last.read(&*disk, StreamId(log.0)).is_err()
    }

    /// Reads and verifies the first entries that a reference names: the entry that covers `from`,
    /// and further entries up to `bytes_max` bytes of payload.
    ///
    /// # Errors
    /// The entries are missing here, or damaged. The leader has to send them.
    pub fn read(
        &self,
        shard: ShardId,
        reference: &[u8],
        from: Offset,
        bytes_max: usize,
    ) -> io::Result<(Vec<StoredEntry>, Origin)> {
        match split(reference)? {
            (IN_JOURNAL, log, body) => {
                let disk = (self.replicas)(shard).ok_or(io::ErrorKind::NotFound)?;
                Ok((read_frames(&*disk, log, take_frames(body)?, bytes_max)?, Origin::Replica))
            }
            (IN_OBJECTS, log, body) => {
                Ok((self.reader(shard)?.read(log, body, from, bytes_max)?, Origin::Objects))
            }
            _ => Err(malformed()),
        }
    }

    /// Frees the caches and threads for shards whose objects were not read since the last call.
    pub fn forget_idle(&self) {
        self.readers.lock().retain(|_, (_, is_used)| std::mem::take(is_used));
    }

    fn reader(&self, shard: ShardId) -> io::Result<Arc<PieceReader>> {
        if let Some((reader, is_used)) = self.readers.lock().get_mut(&shard) {
            *is_used = true;
            return Ok(Arc::clone(reader));
        }
        let store = self.stores.as_ref().ok_or(io::ErrorKind::NotFound)?(shard)?;
        let mut readers = self.readers.lock();
        let new = || (Arc::new(PieceReader::new(store)), true);
        Ok(Arc::clone(&readers.entry(shard).or_insert_with(new).0))
    }
}

fn read_frames(
    disk: &dyn Disk,
    log: LogId,
    lists: Vec<FrameList>,
    bytes_max: usize,
) -> io::Result<Vec<StoredEntry>> {
    let mut entries = Vec::new();
    let (mut count, mut bytes) = (0, 0_usize);
    for mut list in lists {
        list.frames.retain(|frame| {
            count += 1;
            bytes = bytes.saturating_add(frame.payload_bytes as usize);
            count == 1 || bytes <= bytes_max
        });
        if !list.frames.is_empty() {
            // The journal uses the word "stream" for what this crate calls a log.
            entries.extend(list.read(disk, StreamId(log.0))?);
        }
    }
    Ok(entries)
}

/// The beginning of every reference.
pub(crate) fn begin(kind: u8, log: LogId) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u8(kind);
    out.put_u64_le(log.0);
    out
}

fn split(mut reference: &[u8]) -> io::Result<(u8, LogId, &[u8])> {
    Ok((reference.try_get_u8()?, LogId(reference.try_get_u64_le()?), reference))
}

/// The reference to frames of a journal.
pub(crate) fn to_frames(log: LogId, lists: &[FrameList]) -> Bytes {
    let mut out = begin(IN_JOURNAL, log);
    for FrameList { sequence, file_id, frames } in lists {
        out.put_u64_le(*sequence);
        out.put_u64_le(*file_id);
        varint::put(&mut out, frames.len() as u64);
        let mut before = 0;
        for frame in frames {
            varint::put(&mut out, frame.at.wrapping_sub(before));
            varint::put(&mut out, frame.payload_bytes.into());
            before = frame.at;
        }
    }
    out.freeze()
}

fn take_frames(mut bytes: &[u8]) -> io::Result<Vec<FrameList>> {
    let number = |bytes: &mut &[u8]| varint::take(bytes).map_err(|_| malformed());
    let mut lists = Vec::new();
    while !bytes.is_empty() {
        let sequence = bytes.try_get_u64_le()?;
        let file_id = bytes.try_get_u64_le()?;
        let mut frames = Vec::new();
        let mut at = 0_u64;
        for _ in 0..number(&mut bytes)? {
            at = at.wrapping_add(number(&mut bytes)?);
            let payload_bytes = u32::try_from(number(&mut bytes)?).map_err(|_| malformed())?;
            frames.push(FramePlace { at, payload_bytes });
        }
        lists.push(FrameList { sequence, file_id, frames });
    }
    Ok(lists)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the reference is malformed")
}
