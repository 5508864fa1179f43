//! Read planning: a pure function that chooses among the stored copies of a stream. This
//! module defines the order of preference; `crate::lane` performs the reads and handles failures.
//!
//! ```text
//! offset   0          60           120          140
//! journal             |------------+------------|
//! objects  |-----------------------|
//! chosen   |--objects-|-----------journal-------|
//! ```

use thetis_types::{Home, Offset, OffsetRange};

/// The range of a stream that one engine holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The engine.
    pub(crate) home: Home,
    /// The offsets; whole entries.
    pub(crate) range: OffsetRange,
}

/// The next read to perform.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    /// The index of the chosen stored copy.
    pub(crate) index: usize,
    /// Read only below this offset. At this offset, the chosen stored copy ends or a preferred one
    /// begins.
    pub(crate) until: Offset,
}

/// Chooses the preferred stored copy that holds `at`, excluding the `failed` ones. Returns `None`
/// if no copy is left. For a committed offset, `None` means a loss, never the end of the stream
/// (invariant SAME-VIEW).
///
/// ```text
/// journals before objects; of equals, the one that reaches farther
/// ```
pub(crate) fn plan(
    at: Offset,
    until: Offset,
    copies: impl Iterator<Item = Held> + Clone,
    failed: &[usize],
) -> Option<Piece> {
    let usable = copies.enumerate().filter(|(index, _)| !failed.contains(index));
    let (index, chosen) = usable
        .clone()
        .filter(|(_, held)| held.range.contains(at))
        .min_by_key(|(_, held)| (!held.home.is_journal(), std::cmp::Reverse(held.range.end)))?;
    let nearer = usable
        .filter(|(_, held)| {
            held.home.is_journal() && !chosen.home.is_journal() && held.range.start > at
        })
        .map(|(_, held)| held.range.start)
        .min();
    let until = until.min(chosen.range.end).min(nearer.unwrap_or(until));
    Some(Piece { index, until })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(home: Home, start: u64, end: u64) -> Held {
        Held { home, range: OffsetRange::new(Offset(start), Offset(end)) }
    }

    fn pieces(copies: &[Held], from: u64, until: u64, failed: &[usize]) -> Vec<(usize, u64)> {
        let (mut at, until) = (Offset(from), Offset(until));
        let mut pieces = Vec::new();
        while at < until {
            let Some(piece) = plan(at, until, copies.iter().copied(), failed) else { break };
            assert!(piece.until > at, "no progress");
            pieces.push((piece.index, piece.until.0));
            at = piece.until;
        }
        pieces
    }

    #[test]
    fn the_nearest_form_is_read_and_the_next_one_where_that_fails() {
        let copies = [held(Home::Journal, 60, 140), held(Home::Object, 0, 120)];
        assert_eq!(pieces(&copies, 0, 140, &[]), [(1, 60), (0, 140)]);
        assert_eq!(pieces(&copies, 70, 90, &[]), [(0, 90)]);
        assert_eq!(pieces(&copies, 70, 140, &[0]), [(1, 120)], "the rest is lost, not the end");
        assert_eq!(pieces(&copies, 0, 140, &[1]), []);
    }

    #[test]
    fn segments_follow_one_another() {
        let copies = [
            held(Home::Journal, 20, 25),
            held(Home::Journal, 0, 10),
            held(Home::Object, 10, 20),
            held(Home::Object, 0, 4),
        ];
        assert_eq!(pieces(&copies, 0, 25, &[]), [(1, 10), (2, 20), (0, 25)]);
        assert_eq!(pieces(&copies, 3, 12, &[1]), [(3, 4)]);
    }

    #[test]
    fn an_empty_form_holds_nothing() {
        assert_eq!(plan(Offset(5), Offset(9), [held(Home::Journal, 5, 5)].into_iter(), &[]), None);
    }
}
