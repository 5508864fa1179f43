//! Sections: parts of a sealed file that are read whole, once for many streams. Owns when that pays.
//!
//! A consumer of a hundred partitions wants all of a file, but asks for a hundredth at a time, in pieces that each cost a
//! request to the device. So a section is read whole once enough of its pieces were asked for, and reads end at the same
//! places, so that those of the other partitions find their sections still in memory.

use std::ops::Range;

use crate::buffers::BUFFER_BYTES;
use crate::format::footer::Row;
use crate::format::{BLOCK, mem};

/// Larger entries cost more to move than to ask for.
const PAYLOAD_BYTES_MAX: u32 = 8 << 10;
/// From the start of a section to that of the next. A buffer has room for each small frame that begins in it.
const STRIDE_BYTES: u64 = BUFFER_BYTES - PAYLOAD_BYTES_MAX as u64 - BLOCK;
/// Sections that one read may use. A quarter of what is kept: one response is sent while the next is read, for two consumers.
const SECTIONS_PER_READ: u64 = 4;
/// Pieces that take as long as their whole section.
const WORTH_PIECES: i16 = 64;
/// Pieces that must be asked for between two reads of a whole section. So those who come one after the other, and never
/// find it in memory, lose at most a quarter.
const PAID_PIECES: i16 = 4 * WORTH_PIECES;

/// A section of a file, by its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Section(u64);

impl Section {
    /// The one that has all of the frame of `row`; `None` for a large frame.
    pub(crate) fn of(row: &Row) -> Option<Section> {
        (row.payload_bytes <= PAYLOAD_BYTES_MAX).then_some(Section::at(row.at))
    }

    /// The last one that begins at or before this byte of the file.
    pub(crate) fn at(byte: u64) -> Section {
        Section(byte / STRIDE_BYTES)
    }

    /// Its bytes in a file whose frames end at `data_end`.
    pub(crate) fn bytes(self, data_end: u64) -> Range<u64> {
        let start = self.0 * STRIDE_BYTES;
        start..data_end.clamp(start, start + BUFFER_BYTES)
    }

    /// The byte of the file from which on a read that begins in this section takes no more frames.
    pub(crate) fn end_of_read(self) -> u64 {
        (self.0 + 1).next_multiple_of(SECTIONS_PER_READ) * STRIDE_BYTES
    }
}

/// The positions of the journal at which a section in memory tells a read from `position` on that it has company: the
/// reads of the other streams have ended there, or begin there.
pub(crate) fn near(position: u64) -> Range<u64> {
    const BYTES: u64 = 2 * SECTIONS_PER_READ * STRIDE_BYTES;
    position.saturating_sub(BYTES)..position + 1
}

/// For each section of a file: the pieces that were asked for, less those that have paid for reading it whole.
#[derive(Default)]
pub(crate) struct Demand(Vec<i16>);

impl Demand {
    /// Counts frames that lie apart.
    pub(crate) fn count(&mut self, rows: &[Row]) {
        for Section(number) in rows.iter().filter_map(Section::of) {
            self.0.resize(self.0.len().max(mem(number) + 1), 0);
            let pieces = &mut self.0[mem(number)];
            *pieces = WORTH_PIECES.min(*pieces + 1);
        }
    }

    /// Whether `section` is worth reading whole.
    pub(crate) fn is_high(&self, section: Section) -> bool {
        self.0.get(mem(section.0)) == Some(&WORTH_PIECES)
    }

    /// `section` was read whole.
    pub(crate) fn pay(&mut self, section: Section) {
        if let Some(pieces) = self.0.get_mut(mem(section.0)) {
            *pieces = WORTH_PIECES - PAID_PIECES;
        }
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::Offset;

    use super::*;
    use crate::format::frame::HEADER;

    fn row(at: u64, payload_bytes: u32) -> Row {
        Row { base: Offset(0), at, payload_bytes, record_count: 1, max_timestamp: -1 }
    }

    #[test]
    fn a_section_has_the_whole_of_its_last_frame() {
        let last = row(2 * STRIDE_BYTES - 1, PAYLOAD_BYTES_MAX);
        let bytes = Section::of(&last).unwrap().bytes(u64::MAX);
        assert!(bytes.start.is_multiple_of(BLOCK) && bytes.start <= last.at);
        assert!(last.at + HEADER as u64 + u64::from(PAYLOAD_BYTES_MAX) <= bytes.end);
        assert_eq!(Section::of(&row(0, PAYLOAD_BYTES_MAX + 1)), None);
    }

    #[test]
    fn a_section_is_read_whole_again_only_after_many_more_pieces() {
        let mut demand = Demand::default();
        let mut pieces_until_whole = || {
            demand.pay(Section(1));
            (1..).find(|_| {
                demand.count(&[row(STRIDE_BYTES, 100), row(0, PAYLOAD_BYTES_MAX + 1)]);
                demand.is_high(Section(1))
            })
        };
        assert_eq!(pieces_until_whole(), Some(WORTH_PIECES));
        assert_eq!(pieces_until_whole(), Some(PAID_PIECES));
        assert!(!demand.is_high(Section(0)) && !demand.is_high(Section(2)));
    }
}
