//! Decides from the objects alone which slices of a log were committed. Pure functions; `rebuild`
//! reads the objects and writes the result.
//!
//! The bucket may also hold other slices: the sources of a merge, the writes of a former owner
//! after a takeover, and uploads that were in flight when the machine was lost. Adopting such
//! uploads is harmless, because those appends were never reported as failed.

use std::collections::{BTreeMap, BTreeSet};

use thetis_types::{ColdSort, Epoch, Offset, OffsetRange};

use crate::object::piece::{ObjectId, Piece};
use crate::object::uploads::CREATES_WITHOUT_NOTE;

/// The objects found for each run.
#[derive(Debug, Default)]
pub(super) struct Present {
    /// The sequence numbers of each run's objects.
    sequences: BTreeMap<u64, BTreeSet<u64>>,
    /// How many objects each run created at once, if the run left an upload note in the bucket.
    at_once: BTreeMap<u64, u64>,
}

/// The surviving slices of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Chain {
    /// Each slice has the offset at which the last one ends, except at the gaps. Merges can be
    /// interrupted and repeated with other bounds, so slices may overlap.
    pub(super) pieces: Vec<Piece>,
    /// Committed offsets that no object has any more.
    pub(super) gaps: Vec<OffsetRange>,
}

impl Present {
    pub(super) fn new(at_once: BTreeMap<u64, u64>) -> Present {
        Present { sequences: BTreeMap::new(), at_once }
    }

    pub(super) fn add(&mut self, object: ObjectId) {
        self.sequences.entry(object.run).or_default().insert(object.sequence);
    }

    /// Whether the object missing between `before` and `next` may still have been in flight, so
    /// that nothing after the gap counts as committed. Objects commit in order, and only a limited
    /// number are uploaded at once. So if a later object exists that is at least that number ahead,
    /// the missing object was committed.
    fn was_on_its_way(&self, before: &Piece, next: &Piece) -> bool {
        let Some(run) = self.sequences.get(&next.object.run) else { return false };
        let is_same_run = before.object.run == next.object.run;
        let after = if is_same_run { before.object.sequence } else { 0 };
        let mut between = after + 1..next.object.sequence;
        let missing = between.find(|sequence| !run.contains(sequence));
        let newest = run.last().copied().unwrap_or_default();
        let at_once = self.at_once.get(&next.object.run).copied();
        let at_once = at_once.unwrap_or(CREATES_WITHOUT_NOTE as u64);
        missing.is_some_and(|missing| newest < missing.saturating_add(at_once))
    }
}

/// Assembles the surviving slices of a log whose offsets below `dead_below` were trimmed.
///
/// Where slices conflict, the one with the newest epoch wins: its writer had seen what was
/// committed, and the other writer was fenced. Among slices that agree, the longest wins, because
/// it needs the fewest requests.
pub(super) fn chain(mut slices: Vec<Piece>, dead_below: Offset, present: &Present) -> Chain {
    slices.retain(|piece| piece.range.end > dead_below);
    slices.cold_sort_by_key(|piece| piece.range.start);
    let Some(first) = slices.first() else { return Chain::default() };
    // If no bytes precede the slice, the log began here.
    let is_first = first.head.bytes == first.payload_bytes;
    let starts = first.range.start;
    let mut at = if is_first { starts.max(dead_below) } else { dead_below };
    let mut epoch = Epoch(0);
    let mut chain = Chain::default();
    let mut rest = slices.iter().peekable();
    let mut begun: Vec<&Piece> = Vec::new();
    loop {
        begun.extend(std::iter::from_fn(|| rest.next_if(|piece| piece.range.start <= at)));
        begun.retain(|piece| piece.range.end > at && epoch_at(piece, at) >= epoch);
        if let Some(best) = begun.iter().max_by_key(|piece| (piece.head.epoch, piece.range.end)) {
            (at, epoch) = (best.range.end, best.head.epoch);
            chain.pieces.push(Piece::clone(best));
            continue;
        }
        let Some(next) = rest.clone().find(|piece| piece.epochs[0].0 >= epoch) else {
            return chain;
        };
        if chain.pieces.last().is_some_and(|before| present.was_on_its_way(before, next)) {
            return chain;
        }
        chain.gaps.push(OffsetRange::new(at, next.range.start));
        at = next.range.start;
    }
}

fn epoch_at(piece: &Piece, at: Offset) -> Epoch {
    piece.epochs.iter().rfind(|(_, first)| *first <= at).map_or(Epoch(0), |(epoch, _)| *epoch)
}

#[cfg(test)]
mod tests {
    use thetis_types::{Head, HeadVersion};

    use super::*;
    use crate::LogId;

    /// The slice `[start, end)` of an epoch in object `sequence` of run 1.
    fn piece(sequence: u64, start: u64, end: u64, epoch: u32) -> Piece {
        Piece {
            log: LogId(1),
            object: ObjectId { run: 1, sequence },
            range: OffsetRange::new(Offset(start), Offset(end)),
            at: 8,
            frames_bytes: 1,
            index_bytes: 1,
            index_crc: 0,
            payload_bytes: end - start,
            head: Head {
                version: HeadVersion(end),
                epoch: Epoch(epoch),
                end: Offset(end),
                bytes: end,
            },
            max_time: (0, Offset(start)),
            epochs: vec![(Epoch(epoch), Offset(start))],
        }
    }

    fn chained(slices: &[Piece], dead_below: u64) -> (Vec<u64>, Vec<OffsetRange>) {
        let mut present = Present::default();
        slices.iter().for_each(|piece| present.add(piece.object));
        let Chain { pieces, gaps } = chain(slices.to_vec(), Offset(dead_below), &present);
        (pieces.iter().map(|piece| piece.object.sequence).collect(), gaps)
    }

    #[test]
    fn merged_slices_take_the_place_of_their_sources() {
        let sources = [piece(1, 0, 5, 1), piece(2, 5, 9, 1), piece(3, 9, 12, 1)];
        assert_eq!(chained(&sources, 0), (vec![1, 2, 3], vec![]));
        let merged = [sources.to_vec(), vec![piece(4, 0, 9, 1)]].concat();
        assert_eq!(chained(&merged, 0), (vec![4, 3], vec![]));
        // Trimmed within a slice: the slice stays, those before go.
        assert_eq!(chained(&sources, 6), (vec![2, 3], vec![]));
        assert_eq!(chained(&sources, 12), (vec![], vec![]));
    }

    #[test]
    fn merged_slices_may_overlap() {
        // Object 1 is kept by other logs. Its slice was merged without the trimmed entries.
        assert_eq!(chained(&[piece(1, 0, 10, 1), piece(9, 5, 20, 1)], 5), (vec![9], vec![]));
        // The merge into object 7 was interrupted.
        let slices = [piece(7, 0, 20, 1), piece(8, 0, 15, 1), piece(9, 15, 40, 1)];
        assert_eq!(chained(&slices, 0), (vec![7, 9], vec![]));
    }

    #[test]
    fn the_newest_epoch_is_right() {
        // The old owner wrote [5, 9) and [9, 12) and lost both; the new one began at 5.
        let slices = [
            piece(1, 0, 5, 1),
            piece(2, 5, 9, 1),
            piece(3, 9, 12, 1),
            piece(4, 5, 6, 2),
            piece(5, 6, 9, 2),
        ];
        assert_eq!(chained(&slices, 0), (vec![1, 4, 5], vec![]));
    }

    #[test]
    fn what_was_on_its_way_is_left_and_a_gap_is_told() {
        // The second object never came, so nobody was told that the third is safe.
        assert_eq!(chained(&[piece(1, 0, 5, 1), piece(3, 7, 9, 1)], 0), (vec![1], vec![]));
        // Object 6 was begun once the second was committed.
        let later = [piece(1, 0, 5, 1), piece(3, 7, 9, 1), piece(6, 9, 10, 1)];
        let gap = OffsetRange::new(Offset(5), Offset(7));
        assert_eq!(chained(&later, 0), (vec![1, 3, 6], vec![gap]));
        let gap = OffsetRange::new(Offset(4), Offset(7));
        assert_eq!(chained(&later[1..], 4), (vec![3, 6], vec![gap]));
    }
}
