//! The object format, as specified in `docs/formats/object.md`. Each structure has a submodule with
//! its encoder and decoder. This module does no I/O and does not choose which object to read.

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

/// Maximum bytes of frames for one index row, unless a single entry is larger. This is the cost of
/// reading one record that is not cached.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// One or more consecutive entries of a log, to be written to an object.
pub(crate) struct Slice<'a> {
    pub(crate) log: LogId,
    pub(crate) stream: StreamId,
    pub(crate) entries: &'a [StoredEntry],
    /// Bytes ever committed to the stream before the first entry.
    pub(crate) bytes_before: u64,
}

/// Encodes an object. Returns its bytes as parts to be concatenated, and a piece for each slice, in
/// order. Large payloads are not copied.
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
