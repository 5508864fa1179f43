//! Builds and stores a merged object, which has one slice for each run of pieces. The caller chooses
//! the runs and publishes the result.

use bytes::Bytes;
use thetis_object::{ObjectError, ObjectStore};
use thetis_types::StreamId;

use super::fetch::{Download, FetchError};
use super::format::directory::Directory;
use super::format::{Flaw, ObjectWriter};
use super::index::Run;
use super::piece::{ObjectId, Piece};

/// Maximum tries to create an object when the response is lost and the object does not exist.
const CREATE_TRIES_MAX: usize = 3;

/// Why a merge failed. The new object may exist, but nothing references it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    /// The store failed to create the new object, or to read it back.
    #[error("could not store what was merged: {0}")]
    Store(#[from] ObjectError),
    /// The bytes read back differ from those written.
    #[error("what was merged is stored wrongly: {0}")]
    Stored(Flaw),
}

/// Encodes the object `into` from downloaded runs of different logs, and verifies every entry.
/// Returns its bytes in parts, and a piece for each run.
pub(crate) fn build<'a>(
    download: &Download,
    into: ObjectId,
    runs: impl Iterator<Item = (StreamId, &'a Run)>,
) -> Result<(Vec<Bytes>, Vec<Piece>), FetchError> {
    let mut writer = ObjectWriter::new(into);
    for (stream, run) in runs {
        let mut at = run.from;
        for piece in &run.pieces {
            let mut bytes_before = piece.head.bytes - piece.payload_bytes;
            download.visit(piece, &mut |entry| {
                // Earlier entries are trimmed, or an overlapping piece had them.
                if entry.range().end > at {
                    if at == run.from {
                        writer.begin(piece.log, stream, entry.base_offset, bytes_before);
                    }
                    writer.push(entry);
                    at = entry.range().end;
                }
                bytes_before += entry.payload.len() as u64;
            })?;
        }
        assert_eq!(at, run.end, "a merged slice ends where its sources end");
        writer.end();
    }
    Ok(writer.finish())
}

/// Stores what [`build`] has returned, and compares the stored directory with it.
pub(crate) fn store(
    objects: &dyn ObjectStore,
    parts: &[Bytes],
    pieces: &[Piece],
) -> Result<(), MergeError> {
    let last = pieces.last().expect("something was merged");
    create(objects, last.object, parts)?;
    let bytes = parts.iter().map(|part| part.len() as u64).sum();
    let end = objects.read(&last.object.key(), last.end()..bytes)?;
    let directory = Directory::decode(&end, bytes).map_err(MergeError::Stored)?;
    if !directory.slices.iter().map(|slice| &slice.piece).eq(pieces) {
        let why = "the directory is another's";
        return Err(MergeError::Stored(Flaw::Corrupt { at: bytes, why }));
    }
    Ok(())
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

#[cfg(test)]
mod tests;
