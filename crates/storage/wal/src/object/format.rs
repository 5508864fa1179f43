//! The bytes of an object: `docs/formats/object.md` is the text, this module its code. Encode and
//! decode stand side by side, one submodule a structure. No I/O here, and no word about which object
//! is the right one to read.

pub(crate) mod directory;
pub(crate) mod frame;
pub(crate) mod index;
pub(crate) mod varint;
mod writer;

use bytes::Bytes;
use thetis_types::{StoredEntry, StreamId};

use super::piece::{ObjectId, Piece};
use crate::LogId;

pub(crate) use thetis_journal::Flaw;
pub(crate) use writer::ObjectWriter;

/// First bytes of an object.
pub(crate) const MAGIC: [u8; 8] = *b"THTSOBJT";

/// Bytes of frames that a row of the index leads to, unless one entry is larger: what one record
/// costs to read when nothing is cached.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// Entries of one log on their way into an object: at least one, right after one another.
pub(crate) struct Slice<'a> {
    pub(crate) log: LogId,
    pub(crate) stream: StreamId,
    pub(crate) entries: &'a [StoredEntry],
    /// Bytes ever committed to the stream before the first entry.
    pub(crate) bytes_before: u64,
}

/// One object: its bytes in parts, to be stored one after the other, and a piece for each slice, in
/// their order. Larger payloads are not copied.
pub(crate) fn encode(object: ObjectId, slices: &[Slice<'_>]) -> (Vec<Bytes>, Vec<Piece>) {
    let mut writer = ObjectWriter::new(object);
    for slice in slices {
        let first = slice.entries.first().expect("a slice has entries");
        writer.begin(slice.log, slice.stream, first.base_offset, slice.bytes_before);
        for entry in slice.entries {
            writer.push(entry);
        }
        writer.end();
    }
    writer.finish()
}

fn corrupt<T>(at: u64, why: &'static str) -> Result<T, Flaw> {
    Err(Flaw::Corrupt { at, why })
}

#[cfg(test)]
pub(crate) mod tests;
