//! References to entries in objects. A reference lists the pieces that hold the entries, encoded as
//! in the index. This module creates and reads references; reading needs neither metadata nor an
//! open engine.

use std::io;
use std::sync::Arc;

use thetis_object::ObjectStore;
use thetis_types::{Offset, StoredEntry};

use super::access::ObjectLog;
use super::fetch::Fetcher;
use super::record::{put_pieces, take_pieces};
use crate::LogId;
use crate::reference::{self, IN_OBJECTS, Reference};

/// Maximum pieces in one reference. Each may cost its reader a request.
const PIECES_MAX: usize = 32;

/// Bytes of one shard's objects that a node keeps for readers while another node leads it.
const CACHE_BYTES_MAX: u64 = 16 << 20;

impl ObjectLog {
    /// As [`crate::Log::locate`]. Entries that are in no object yet have no reference.
    pub(super) fn reference(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Option<Reference> {
        let index = self.state.index(&*self.shared.meta).ok()?;
        let mut pieces = vec![Arc::clone(index.at(from)?)];
        let mut end = pieces[0].range.end;
        // Most of the first piece may lie before `from`, so it does not count.
        let mut bytes = 0;
        while end < until && bytes < bytes_max as u64 && pieces.len() < PIECES_MAX {
            // Pieces of different generations may overlap. The next reference begins there.
            let Some(next) = index.at(end).filter(|next| next.range.start == end) else { break };
            end = next.range.end;
            bytes += next.payload_bytes;
            pieces.push(Arc::clone(next));
        }
        let mut out = reference::begin(IN_OBJECTS, self.state.id);
        put_pieces(&mut out, &pieces);
        Some(Reference { end: end.min(until), bytes: out.freeze() })
    }
}

/// Reads the objects of one shard.
pub(crate) struct PieceReader(Fetcher);

impl PieceReader {
    pub(crate) fn new(objects: Arc<dyn ObjectStore>) -> PieceReader {
        PieceReader(Fetcher::new(objects, CACHE_BYTES_MAX))
    }

    /// As [`crate::reference::Resolver::read`], of the encoded `pieces`.
    pub(crate) fn read(
        &self,
        log: LogId,
        mut pieces: &[u8],
        from: Offset,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEntry>> {
        let mut entries: Vec<StoredEntry> = Vec::new();
        let mut left = bytes_max;
        let pieces = take_pieces(&mut pieces, log).map_err(io::Error::other)?;
        let later = |at| pieces.iter().find(|piece| piece.range.start == at).map(Arc::as_ref);
        for piece in &pieces {
            let end = piece.range.end;
            let found = self
                .0
                .entries_and_ahead(piece, from..end, left, &later)
                .map_err(io::Error::other)?;
            let is_whole = found.last().is_some_and(|last| last.range().end == end);
            let bytes: usize = found.iter().map(|entry| entry.payload.len()).sum();
            if bytes > left && !entries.is_empty() {
                break;
            }
            left = left.saturating_sub(bytes);
            entries.extend(found);
            if !is_whole || left == 0 {
                break;
            }
        }
        Ok(entries)
    }
}
