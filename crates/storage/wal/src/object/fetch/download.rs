//! Downloads many slices at once, past all caches, with one request for the neighbours in an object.
//! Merging and verification read this way.

use std::collections::BTreeMap;

use bytes::Bytes;
use thetis_object::ObjectStore;
use thetis_types::thread::each;
use thetis_types::{Offset, StoredEntry, jobs, map_of};

use super::FetchError;
use super::store::{fetch_index, mem, within};
use crate::object::piece::{ObjectId, Piece};

const REQUESTS_AT_ONCE: usize = 8;
/// Maximum bytes of one request, unless a single slice is larger.
const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// Slices that lie further apart get separate requests.
const GAP_BYTES_MAX: u64 = 256 << 10;

/// The bytes of slices, by object and first byte.
pub(crate) struct Download(BTreeMap<(ObjectId, u64), Result<Bytes, FetchError>>);

impl Download {
    /// Downloads `pieces` into memory. Damaged and missing ones fail in [`Download::visit`].
    ///
    /// # Errors
    /// The store is unavailable.
    pub(crate) fn new<'a>(
        objects: &dyn ObjectStore,
        pieces: impl Iterator<Item = &'a Piece>,
    ) -> Result<Download, FetchError> {
        let pieces = map_of(pieces.map(|piece| ((piece.object, piece.at), piece)));
        let mut requests: Vec<Vec<&Piece>> = Vec::new();
        for piece in pieces.into_values() {
            match requests.last_mut().filter(|request| may_join(request, piece)) {
                Some(request) => request.push(piece),
                None => requests.push(vec![piece]),
            }
        }
        let mut slices = BTreeMap::new();
        for requests in requests.chunks(REQUESTS_AT_ONCE) {
            jobs::advance();
            let results = each(requests, REQUESTS_AT_ONCE, |pieces| read(objects, pieces));
            for (piece, result) in requests.iter().flatten().zip(results.into_iter().flatten()) {
                if let Err(error @ FetchError::Unavailable { .. }) = result {
                    return Err(error);
                }
                slices.insert((piece.object, piece.at), result);
            }
        }
        Ok(Download(slices))
    }

    /// Verifies and visits all entries of a downloaded piece, in order.
    pub(crate) fn visit(
        &self,
        piece: &Piece,
        visit: &mut dyn FnMut(&StoredEntry),
    ) -> Result<(), FetchError> {
        let slice = &self.0[&(piece.object, piece.at)];
        let (index, frames) = fetch_index(piece, u64::MAX, |_| slice.clone())?;
        let frames = frames.expect("the whole slice was asked for");
        for number in 0..index.blocks() {
            let block = frames.slice(within(&index, 0, number));
            for frame in index.frames(number, &block, Offset(0)) {
                let entry = frame.and_then(|frame| frame.entry(&block));
                visit(&entry.map_err(|flaw| FetchError::of(flaw, index.place(number)))?);
            }
        }
        Ok(())
    }
}

fn may_join(request: &[&Piece], next: &Piece) -> bool {
    let (first, last) = (request[0], request[request.len() - 1]);
    first.object == next.object
        && next.at.checked_sub(last.end()).is_some_and(|gap| gap <= GAP_BYTES_MAX)
        && next.end() - first.at <= REQUEST_BYTES_MAX
}

/// Reads neighbours with one request.
fn read(objects: &dyn ObjectStore, pieces: &[&Piece]) -> Vec<Result<Bytes, FetchError>> {
    let (first, last) = (pieces[0], pieces[pieces.len() - 1]);
    let bytes = objects.read(&first.object.key(), first.at..last.end());
    let bytes = match bytes.map_err(|error| FetchError::of_store(&error, (first.object, first.at)))
    {
        Ok(bytes) => bytes,
        // The object is too short, but its first slices may be intact.
        Err(FetchError::Damaged { .. }) if pieces.len() > 1 => {
            let (left, right) = pieces.split_at(pieces.len() / 2);
            return [read(objects, left), read(objects, right)].concat();
        }
        Err(error) => return vec![Err(error); pieces.len()],
    };
    let has_gaps = pieces.iter().map(|piece| piece.bytes()).sum::<u64>() < bytes.len() as u64;
    let cut = |piece: &&Piece| {
        let slice = bytes.slice(mem(piece.at - first.at)..mem(piece.end() - first.at));
        // A view would keep the gaps in memory.
        Ok(if has_gaps { Bytes::copy_from_slice(&slice) } else { slice })
    };
    pieces.iter().map(cut).collect()
}
