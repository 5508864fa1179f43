//! Merging: what lies in many small slices is written again as one, so that it is read by few requests
//! and named by one piece. Owns the copy; which pieces are merged, and when the result counts, is
//! decided by whoever calls.

use bytes::Bytes;
use thetis_object::{ObjectError, ObjectStore};
use thetis_types::StreamId;

use super::fetch::{FetchError, Fetcher};
use super::format::directory::{Directory, Listed};
use super::format::index::Index;
use super::format::{Flaw, ObjectWriter};
use super::piece::{ObjectId, Piece};
use crate::LogId;

/// How often an object is created whose creation had no answer and which is not there.
const CREATE_TRIES_MAX: usize = 3;

/// Why pieces were not merged. Nothing names the new object, whether it is there or not.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    /// One of the sources cannot be read. No object was created.
    #[error("could not merge: {0}")]
    Source(FetchError),
    /// The store did not take the new object, or does not give it back.
    #[error("could not store what was merged: {0}")]
    Store(#[from] ObjectError),
    /// What the store gives back is not what was written.
    #[error("what was merged is stored wrongly: {0}")]
    Stored(Flaw),
}

/// Writes the entries of `sources`, neighbours in `log` and in their order, as the one slice of the
/// object `into`, and looks at what was stored. Every entry is verified on its way. Takes as much
/// memory as the new object has bytes.
///
/// # Panics
/// When the sources are none, or no neighbours.
pub(crate) fn merge(
    fetcher: &Fetcher,
    objects: &dyn ObjectStore,
    into: ObjectId,
    log: LogId,
    stream: StreamId,
    sources: &[Piece],
) -> Result<Piece, MergeError> {
    let first = sources.first().expect("there is something to merge");
    let mut writer = ObjectWriter::new(into);
    writer.begin(log, stream, first.range.start, first.head.bytes - first.payload_bytes);
    for source in sources {
        fetcher.pass(source, &mut |entry| writer.push(entry)).map_err(MergeError::Source)?;
    }
    writer.end();
    let (parts, mut pieces) = writer.finish();
    let piece = pieces.pop().expect("one slice was written");
    create(objects, into, &parts)?;
    let bytes = parts.iter().map(|part| part.len() as u64).sum();
    drop(parts);
    let written = Listed { log, stream, piece };
    look(objects, &written, bytes)?;
    Ok(written.piece)
}

/// Creates an object. After a lost answer the key is looked at: what is there is ours, because no name
/// is given twice.
fn create(objects: &dyn ObjectStore, object: ObjectId, parts: &[Bytes]) -> Result<(), ObjectError> {
    let key = object.key();
    let mut tries = 1;
    loop {
        let error = match objects.create(&key, parts) {
            Err(error @ (ObjectError::Exists { .. } | ObjectError::Unknown { .. })) => error,
            other => return other,
        };
        if objects.head(&key)?.is_some() {
            return Ok(());
        }
        if tries == CREATE_TRIES_MAX {
            return Err(error);
        }
        tries += 1;
    }
}

/// Reads the end of the object, from the index on, and compares it with what was written.
fn look(objects: &dyn ObjectStore, written: &Listed, bytes: u64) -> Result<(), MergeError> {
    let piece = &written.piece;
    let end = objects.read(&piece.object.key(), piece.at + piece.frames_bytes..bytes)?;
    let directory = Directory::decode(&end, bytes).map_err(MergeError::Stored)?;
    if directory.object != piece.object || directory.slices != std::slice::from_ref(written) {
        let why = "the directory is another's";
        return Err(MergeError::Stored(Flaw::Corrupt { at: bytes, why }));
    }
    let index = Index::decode(&end[..piece.index_bytes as usize], piece);
    index.map(drop).map_err(MergeError::Stored)
}

#[cfg(test)]
mod tests;
