//! Merging rewrites many small slices as one, which needs fewer read requests and a single piece in
//! the index. This module does the copy. The caller chooses the pieces and publishes the result.

use bytes::Bytes;
use thetis_object::{ObjectError, ObjectStore};
use thetis_types::StreamId;

use super::fetch::{FetchError, Fetcher};
use super::format::directory::{Directory, Listed};
use super::format::index::Index;
use super::format::{Flaw, ObjectWriter};
use super::piece::{ObjectId, Piece};
use crate::LogId;

/// Maximum tries to create an object when the response is lost and the object does not exist.
const CREATE_TRIES_MAX: usize = 3;

/// Why a merge failed. The new object may exist, but nothing references it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    /// One of the sources cannot be read. No object was created.
    #[error("could not merge: {0}")]
    Source(FetchError),
    /// The store failed to create the new object, or to read it back.
    #[error("could not store what was merged: {0}")]
    Store(#[from] ObjectError),
    /// The bytes read back differ from those written.
    #[error("what was merged is stored wrongly: {0}")]
    Stored(Flaw),
}

/// Writes the entries of `sources` as the single slice of the object `into`, and checks the stored
/// result. The sources must be adjacent pieces of `log`, in order. Every entry is verified as it is
/// read. Holds the whole new object in memory.
///
/// # Panics
/// If `sources` is empty, or its pieces are not adjacent.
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

/// Creates an object. After a lost response, checks whether the key exists. If the key exists, the
/// object is ours, because names are never reused.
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
