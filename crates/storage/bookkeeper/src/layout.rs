//! The entries of a journal file's ledgers (docs/formats/ledgers.md), and which of them have the bytes of the file. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};

const VERSION: u8 = 1;
const WRITE: u8 = 1;
const LENGTH: u8 = 2;
const INDEX: u8 = 3;
const END: u8 = 4;

/// Bytes of a write's entry before its data.
const DATA_AT: u64 = 18;
/// Bytes of a file in one entry. Reading one of them takes the whole entry from a bookie.
const ENTRY_DATA_MAX: usize = 128 << 10;
/// Pieces in one entry of an index.
const INDEX_PIECES_MAX: usize = 4096;

/// An entry: the ids of its ledger and of itself.
pub type Place = (i64, i64);

/// Bytes of a file that stand together in one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Where they are in the file.
    pub range: Range<u64>,
    /// The entry.
    pub place: Place,
    /// Where they begin in it.
    pub at: u64,
}

impl Piece {
    fn within(&self, range: Range<u64>) -> Option<Piece> {
        let range = range.start.max(self.range.start)..range.end.min(self.range.end);
        let at = self.at.saturating_add(range.start - self.range.start);
        (!range.is_empty()).then_some(Piece { range, place: self.place, at })
    }
}

/// A file. What no piece has are zeros.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Its length.
    pub bytes: u64,
    /// By their first byte; they do not overlap.
    pieces: BTreeMap<u64, Piece>,
}

fn entry(kind: u8, numbers: impl IntoIterator<Item = u64>, data: &[u8]) -> Bytes {
    let mut entry = Vec::with_capacity(2 + 2 * size_of::<u64>() + data.len());
    entry.extend([VERSION, kind]);
    numbers.into_iter().for_each(|number| entry.put_u64_le(number));
    entry.put_slice(data);
    entry.into()
}

/// The entry that sets the length of a file.
pub(crate) fn length(bytes: u64) -> Bytes {
    entry(LENGTH, [bytes], &[])
}

/// An entry that changes nothing.
pub(crate) fn nothing() -> Bytes {
    entry(END, [0], &[])
}

/// If `last` ends an index: how many entries before it that has. They say all about the file.
pub(crate) fn index_entries(last: &[u8]) -> Option<i64> {
    last.strip_prefix(&[VERSION, END])?.try_get_i64_le().ok().filter(|count| *count > 0)
}

fn without_trailing_zeros(mut data: &[u8]) -> &[u8] {
    while let Some(rest) = data.strip_suffix(&[0; 512]) {
        data = rest;
    }
    &data[..data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

impl Layout {
    /// The entries that write `data` from byte `at` on. The zeros with which a journal prepares its files need none.
    pub(crate) fn write(&self, at: u64, data: &[u8]) -> Vec<Bytes> {
        let parts = (at..).step_by(ENTRY_DATA_MAX).zip(data.chunks(ENTRY_DATA_MAX));
        let entries = parts.filter_map(|(at, data)| {
            let (end, data) = (at + data.len() as u64, without_trailing_zeros(data));
            let changes = !data.is_empty() || end > self.bytes || !self.pieces(at..end).is_empty();
            changes.then(|| entry(WRITE, [at, end], data))
        });
        entries.collect()
    }

    /// The entries from which the same layout is made without reading any other.
    pub(crate) fn index(&self) -> Vec<Bytes> {
        let row = |it: &Piece| {
            [
                it.range.start,
                it.range.end,
                it.place.0.cast_unsigned(),
                it.place.1.cast_unsigned(),
                it.at,
            ]
        };
        let rows: Vec<[u64; 5]> = self.pieces.values().map(row).collect();
        let mut entries = vec![length(self.bytes)];
        entries.extend(rows.chunks(INDEX_PIECES_MAX).map(|rows| entry(INDEX, rows.concat(), &[])));
        entries.push(entry(END, [entries.len() as u64], &[]));
        entries
    }

    /// Takes the next entry into account.
    ///
    /// # Errors
    /// It is not one of ours, or a newer release wrote it.
    pub fn apply(&mut self, place: Place, mut entry: &[u8]) -> io::Result<()> {
        let bad = |why| io::Error::other(format!("entry {} of ledger {} {why}", place.1, place.0));
        let short = |_| bad("ends too early");
        let kind = entry.try_get_u16().map_err(short)?.to_be_bytes();
        let number = |entry: &mut &[u8]| entry.try_get_u64_le().map_err(short);
        match kind {
            [VERSION, WRITE] => {
                let (start, end) = (number(&mut entry)?, number(&mut entry)?);
                self.clear(start..end);
                self.insert(Piece {
                    range: start..start.saturating_add(entry.len() as u64).min(end),
                    place,
                    at: DATA_AT,
                });
                self.bytes = self.bytes.max(end);
            }
            [VERSION, LENGTH] => {
                self.bytes = number(&mut entry)?;
                self.clear(self.bytes..u64::MAX);
            }
            [VERSION, INDEX] => {
                while !entry.is_empty() {
                    let range = number(&mut entry)?..number(&mut entry)?;
                    let place =
                        (number(&mut entry)?.cast_signed(), number(&mut entry)?.cast_signed());
                    self.clear(range.clone());
                    self.insert(Piece { range, place, at: number(&mut entry)? });
                }
            }
            [VERSION, END] => {}
            _ => return Err(bad("was written by a newer release")),
        }
        Ok(())
    }

    /// Makes zeros of the bytes that are in one of these ledgers.
    pub(crate) fn forget(&mut self, ledgers: &BTreeSet<i64>) {
        self.pieces.retain(|_, piece| !ledgers.contains(&piece.place.0));
    }

    /// What is stored of `range`, in order.
    #[must_use]
    pub fn pieces(&self, range: Range<u64>) -> Vec<Piece> {
        self.touching(&range).iter().rev().filter_map(|piece| piece.within(range.clone())).collect()
    }

    /// The last one first.
    fn touching(&self, range: &Range<u64>) -> Vec<Piece> {
        let before = self.pieces.range(..range.end).rev().map(|(_, piece)| piece);
        before
            .take_while(|piece| !range.is_empty() && piece.range.end > range.start)
            .cloned()
            .collect()
    }

    fn insert(&mut self, piece: Piece) {
        if !piece.range.is_empty() {
            self.pieces.insert(piece.range.start, piece);
        }
    }

    fn clear(&mut self, range: Range<u64>) {
        for piece in self.touching(&range) {
            self.pieces.remove(&piece.range.start);
            let rest = [piece.within(0..range.start), piece.within(range.end..u64::MAX)];
            rest.into_iter().flatten().for_each(|rest| self.insert(rest));
        }
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::clock::{Entropy as _, SeededEntropy};

    use super::*;

    fn replay(entries: &[Bytes]) -> Layout {
        let mut layout = Layout::default();
        (0..).zip(entries).for_each(|(id, entry)| layout.apply((7, id), entry).unwrap());
        layout
    }

    fn contents(layout: &Layout, entries: &[Bytes]) -> Vec<u8> {
        let size = |number| usize::try_from(number).unwrap();
        let mut file = vec![0; size(layout.bytes)];
        for Piece { range, place, at } in layout.pieces(0..layout.bytes) {
            let data = &entries[size(place.1.cast_unsigned())][size(at)..]
                [..size(range.end - range.start)];
            file[size(range.start)..size(range.end)].copy_from_slice(data);
        }
        file
    }

    #[test]
    fn entries_and_their_index_say_what_a_plain_file_would() {
        for seed in 0..40 {
            let entropy = SeededEntropy::new(seed);
            let below = |max: usize| usize::try_from(entropy.next_u64() % max as u64).unwrap();
            let (mut file, mut entries) = (Vec::new(), Vec::new());
            let scale = if seed < 2 { 3 * ENTRY_DATA_MAX } else { 40 };
            for step in 1..30 {
                let at = below(2 * scale);
                if below(6) == 0 {
                    file.resize(at, 0);
                    entries.push(length(at as u64));
                } else {
                    let mut data = [step, step + 50, 0].repeat(below(scale / 3) * below(2));
                    data.extend(vec![0; 1 + below(scale / 4)]);
                    file.resize(file.len().max(at + data.len()), 0);
                    file[at..][..data.len()].copy_from_slice(&data);
                    entries.extend(replay(&entries).write(at as u64, &data));
                }
                let layout = replay(&entries);
                assert!(contents(&layout, &entries) == file, "seed {seed}, step {step}");
                assert_eq!(replay(&layout.index()), layout);
            }
        }
    }

    #[test]
    fn version_1_is_written_and_read_as_its_example() {
        let mut entries = vec![length(8)];
        assert!(replay(&entries).write(0, &[0; 8]).is_empty());
        entries.extend(replay(&entries).write(2, b"ab\0"));
        entries.extend(replay(&entries).index());
        let hex: String = entries.iter().map(|entry| format!("{entry:x}\n")).collect();
        assert_eq!(hex, include_str!("../golden/entries-v1.txt"));
        assert_eq!(index_entries(&entries[4]), Some(2));
        assert_eq!(contents(&replay(&entries[2..]), &entries), b"\0\0ab\0\0\0\0");
    }
}
