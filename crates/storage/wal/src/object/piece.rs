//! The types that locate a range of a log in objects. The format, the index and the reader share
//! them.

use thetis_object::ObjectKey;
use thetis_types::{Epoch, Head, Offset, OffsetRange};

use super::format::directory;
use super::record::Share;
use crate::LogId;

/// The id of an object: the run that created it, and its number in that run. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ObjectId {
    /// A random id for one opening of the engine.
    pub(crate) run: u64,
    /// The number within the run, starting at one.
    pub(crate) sequence: u64,
}

impl ObjectId {
    /// The key under which the object is stored.
    pub(crate) fn key(self) -> ObjectKey {
        let ObjectId { run, sequence } = self;
        ObjectKey::new(format!("log/{run:016x}/{sequence:016x}.tho"))
            .expect("hexadecimal digits in three short segments")
    }

    /// The first segment of all such keys.
    pub(crate) fn prefix() -> ObjectKey {
        ObjectKey::new("log").expect("one short segment")
    }

    /// The object that is stored under `key`, if the key has this engine's format.
    pub(crate) fn of(key: &ObjectKey) -> Option<ObjectId> {
        let (run, sequence) = key.as_str().strip_prefix("log/")?.split_once('/')?;
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let object =
            ObjectId { run: number(run)?, sequence: number(sequence.strip_suffix(".tho")?)? };
        (object.key() == *key).then_some(object)
    }
}

/// One slice of an object: consecutive entries of one log, without gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    /// The log that owns the entries.
    pub(crate) log: LogId,
    /// The object.
    pub(crate) object: ObjectId,
    /// The offsets covered; not empty.
    pub(crate) range: OffsetRange,
    /// First byte of the slice in the object.
    pub(crate) at: u64,
    /// Bytes of its frames, from there on.
    pub(crate) frames_bytes: u64,
    /// Bytes of its sparse index, which directly follows the frames.
    pub(crate) index_bytes: u32,
    /// Checksum of the sparse index.
    pub(crate) index_crc: u32,
    /// Bytes of its payloads.
    pub(crate) payload_bytes: u64,
    /// The stream's head after its last entry.
    pub(crate) head: Head,
    /// Largest timestamp of its entries, milliseconds since 1970, and the base offset of the first
    /// entry that has it.
    pub(crate) max_time: (i64, Offset),
    /// Each epoch that has entries here, with the base offset of its first one; in order, not empty.
    pub(crate) epochs: Vec<(Epoch, Offset)>,
}

impl Piece {
    /// The size of the slice in the object, including its index.
    pub(crate) fn bytes(&self) -> u64 {
        self.frames_bytes + u64::from(self.index_bytes)
    }

    /// The first byte of the object after the slice.
    pub(crate) fn end(&self) -> u64 {
        self.at + self.bytes()
    }

    /// The slice's entry in the object's metadata record.
    pub(crate) fn share(&self) -> Share {
        // With these, the record shows exactly whether a slice was released.
        let more_epochs = (self.epochs.len().saturating_sub(1) * directory::EPOCH) as u64;
        Share { log: self.log, from: self.range.start, bytes: self.bytes() + more_epochs }
    }
}
