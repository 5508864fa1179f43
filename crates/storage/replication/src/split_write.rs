//! Splits one write into changes that fit into messages. Long runs of zeros are sent as a length only.

use std::io::IoSlice;
use std::ops::Deref;

use bytes::Bytes;
use thetis_journal::disk::Promise;

use crate::wire::{Change, DATA_BYTES_MAX, Data};

/// An aligned run of this many zeros is sent as a length. Direct writes stay block-aligned on both sides of it.
const RUN: usize = 64 << 10;
static NOTHING: [u8; RUN] = [0; RUN];

type Pieces = Vec<(Change, Data)>;

/// The changes that replicate a write of `parts` at byte `at` of `file`. If a durable write is split, only the last
/// change syncs, and that covers all of them.
pub(crate) fn shared_pieces(file: u64, parts: &[Bytes], at: u64, promise: Promise) -> Pieces {
    pieces(file, parts, Bytes::slice_ref, at, promise)
}

/// Like `shared_pieces`, for borrowed parts, which have to be copied.
pub(crate) fn copied_pieces(file: u64, parts: &[IoSlice<'_>], at: u64, promise: Promise) -> Pieces {
    pieces(file, parts, |_, slice| Bytes::copy_from_slice(slice), at, promise)
}

fn pieces<P: Deref<Target = [u8]>>(
    file: u64,
    parts: &[P],
    keep: fn(&P, &[u8]) -> Bytes,
    at: u64,
    promise: Promise,
) -> Pieces {
    let mut cut =
        Cut { file, at, promise, parts: Vec::new(), bytes: 0, zeros: 0, pieces: Vec::new() };
    for part in parts {
        cut.take(part, |slice| keep(part, slice));
    }
    cut.end_piece();
    let is_cut = cut.pieces.len() > 1;
    if promise == Promise::Durable && is_cut {
        for (change, _) in &mut cut.pieces {
            if let Change::Write { level, .. } = change {
                *level = Promise::Nothing;
            }
        }
        cut.pieces.push((Change::Sync { file }, Data::default()));
    }
    cut.pieces
}

struct Cut {
    file: u64,
    /// Where the piece begins.
    at: u64,
    promise: Promise,
    /// The piece's data, the length of that data, and the number of zeros after it.
    parts: Vec<Bytes>,
    bytes: usize,
    zeros: u64,
    pieces: Pieces,
}

impl Cut {
    fn take(&mut self, part: &[u8], keep: impl Fn(&[u8]) -> Bytes) {
        let mut rest = part;
        while !rest.is_empty() {
            let room = RUN - self.bytes % RUN;
            let (now, later) = rest.split_at(room.min(rest.len()));
            rest = later;
            let is_zero = now == NOTHING;
            if is_zero {
                self.zeros += now.len() as u64;
                continue;
            }
            if self.zeros > 0 || self.bytes + now.len() > DATA_BYTES_MAX {
                self.end_piece();
            }
            self.parts.push(keep(now));
            self.bytes += now.len();
        }
    }

    fn end_piece(&mut self) {
        let data = Data::of_parts(std::mem::take(&mut self.parts));
        let zeros = std::mem::take(&mut self.zeros);
        let (file, at, level) = (self.file, self.at, self.promise);
        let bytes = std::mem::take(&mut self.bytes) as u64 + zeros;
        if bytes > 0 || self.pieces.is_empty() {
            self.at += bytes;
            self.pieces.push((Change::Write { file, at, zeros, level }, data));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(parts: &[&[u8]], promise: Promise) -> Pieces {
        let parts: Vec<_> = parts.iter().map(|part| Bytes::copy_from_slice(part)).collect();
        shared_pieces(1, &parts, 8192, promise)
    }

    /// Puts the pieces together again.
    fn whole(pieces: &[(Change, Data)]) -> Vec<u8> {
        let mut whole = Vec::new();
        for (change, data) in pieces {
            let Change::Write { at, zeros, .. } = change else { continue };
            assert_eq!(*at, 8192 + whole.len() as u64);
            whole.extend_from_slice(&data.parts.concat());
            whole.resize(whole.len() + usize::try_from(*zeros).unwrap(), 0);
        }
        whole
    }

    #[test]
    fn zeros_travel_as_a_length_and_everything_arrives() {
        let (ones, zeros) = (vec![1; 10_000], vec![0; 1_000_000]);
        for parts in [
            vec![&ones[..]],
            vec![&zeros[..]],
            vec![&ones[..], &zeros[..], &ones[..]],
            vec![&ones[..4096], &zeros[..RUN]],
            vec![&zeros[..5], &ones[..5], &zeros[..90_000]],
        ] {
            let pieces = cut(&parts, Promise::Handed);
            assert_eq!(whole(&pieces), parts.concat());
            let sent: usize = pieces.iter().map(|(_, data)| data.len()).sum();
            assert!(sent <= 2 * 10_000 + 3 * RUN, "{sent}");
        }
    }

    #[test]
    fn a_durable_write_in_pieces_ends_in_a_sync() {
        let large = vec![3; DATA_BYTES_MAX + 4096];
        let pieces = cut(&[&large], Promise::Durable);
        assert_eq!(whole(&pieces), large);
        assert!(matches!(pieces.last(), Some((Change::Sync { .. }, _))));
        assert_eq!(pieces.len(), 3);
        assert_eq!(cut(&[&large[..4096]], Promise::Durable).len(), 1);
    }
}
