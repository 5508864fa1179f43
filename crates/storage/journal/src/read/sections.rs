//! Sections: parts of a sealed file that are read whole, once for many streams. This module decides when that pays off.
//!
//! A consumer of a hundred partitions needs all of a file, but asks for a hundredth at a time, in pieces that each cost
//! a request to the device. So the journal records where streams are about to be read. If those streams cover enough of
//! a file, its sections are read whole. All their reads then end at the same boundaries, so that each finds its
//! sections in memory.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use thetis_types::StreamId;

use crate::format::BLOCK;
use crate::format::footer::{Row, RunRecord};
use crate::memory::buffers::BUFFER_BYTES;

/// Largest entry that is read through sections. For larger ones, the transfer costs more than the request.
const PAYLOAD_BYTES_MAX: u32 = 8 << 10;
/// Distance between the starts of two sections. A buffer is longer, so it holds every small frame that begins in a
/// section.
const STRIDE_BYTES: u64 = BUFFER_BYTES - PAYLOAD_BYTES_MAX as u64 - BLOCK;
/// Sections that one read may use. This is a quarter of the cache: two consumers each send one response while reading
/// the next.
const SECTIONS_PER_READ: u64 = 4;
/// Sections are read whole if at least `1 / WANTED_SHARE` of their bytes are needed. Reading a single entry of 1 KiB
/// wastes about as much, because a device reads whole blocks.
const WANTED_SHARE: u64 = 5;
/// How long a stream counts as about to be read.
const WANTED_FOR: Duration = Duration::from_secs(5);
/// Maximum number of places at which readers are tracked. Readers spread over more places rarely share a read.
const PLACES_MAX: usize = 256;

/// A section of a file, by its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Section(u64);

impl Section {
    /// The section that contains the whole frame of `row`; `None` for a large frame.
    pub(crate) fn of(row: &Row) -> Option<Section> {
        (row.payload_bytes <= PAYLOAD_BYTES_MAX).then_some(Section::at(row.at))
    }

    /// The last section that begins at or before this byte of the file.
    pub(crate) fn at(byte: u64) -> Section {
        Section(byte / STRIDE_BYTES)
    }

    /// Its bytes in a file whose frames end at `data_end`.
    pub(crate) fn bytes(self, data_end: u64) -> Range<u64> {
        let start = self.0 * STRIDE_BYTES;
        start..data_end.clamp(start, start + BUFFER_BYTES)
    }

    /// The offset in the file at which a read that begins in this section stops taking frames.
    pub(crate) fn end_of_read(self) -> u64 {
        (self.0 + 1).next_multiple_of(SECTIONS_PER_READ) * STRIDE_BYTES
    }
}

/// The journal positions near `position`. If a section that starts there is cached, the reads of other streams ended or
/// begin nearby, and a read at `position` can share their sections.
pub(crate) fn near(position: u64) -> Range<u64> {
    const BYTES: u64 = 2 * SECTIONS_PER_READ * STRIDE_BYTES;
    position.saturating_sub(BYTES)..position + 1
}

/// The cost of reading the entries of `run` one by one, as the equivalent bytes of whole sections. `None` unless the
/// entries are small and scattered. `file_bytes` is the size of all frames in the file.
pub(crate) fn cost(run: &RunRecord, frame_bytes: u64, file_bytes: u64) -> Option<u64> {
    let blocks = BLOCK * u64::from(run.rows);
    let is_small = run.bytes <= u64::from(PAYLOAD_BYTES_MAX) * u64::from(run.rows);
    let are_apart = file_bytes.saturating_sub(frame_bytes) >= blocks;
    (is_small && are_apart && file_bytes >= STRIDE_BYTES)
        .then_some(blocks.max(WANTED_SHARE * frame_bytes))
}

/// A stream that is about to be read.
#[derive(Clone, Copy)]
pub(crate) struct Want {
    pub(crate) stream: StreamId,
    /// The sequence number of the file, and the section where the read begins.
    pub(crate) file: u64,
    pub(crate) section: Section,
    /// The [`cost`] of its run, and that of the whole file.
    pub(crate) cost: u64,
    pub(crate) file_bytes: u64,
}

/// Where streams are about to be read: by file, and by the byte at which such reads end.
#[derive(Default)]
pub(crate) struct Demand(HashMap<(u64, u64), Place>);

#[derive(Default)]
struct Place {
    costs: HashMap<StreamId, u64>,
    cost: u64,
    /// One bit for each section that is worth reading whole and has not been read yet.
    unread: u8,
    noted_at: Duration,
}

impl Section {
    fn bit(self) -> u8 {
        1 << (self.0 % SECTIONS_PER_READ)
    }
}

impl Demand {
    /// Notes a stream that is about to be read.
    pub(crate) fn note(&mut self, want: Want, now: Duration) {
        let key = (want.file, want.section.end_of_read());
        if self.0.len() >= PLACES_MAX || self.0.get(&key).is_some_and(|it| it.is_old(now)) {
            self.forget_old(now);
        }
        if self.0.len() >= PLACES_MAX && !self.0.contains_key(&key) {
            return;
        }
        let place = self.0.entry(key).or_default();
        place.noted_at = now;
        place.cost += want.cost;
        place.cost -= place.costs.insert(want.stream, want.cost).unwrap_or(0);
    }

    /// Records the start of a stream's read. If enough other reads are expected there, its sections become worth
    /// reading whole.
    pub(crate) fn begin(&mut self, want: Want, now: Duration) {
        self.note(want, now);
        let key = (want.file, want.section.end_of_read());
        let Some(place) = self.0.get_mut(&key) else { return };
        if place.cost >= want.file_bytes {
            *place =
                Place { unread: (1 << SECTIONS_PER_READ) - 1, noted_at: now, ..Place::default() };
        }
        place.cost -= place.costs.remove(&want.stream).unwrap_or(0);
        if place.costs.is_empty() && place.unread == 0 {
            self.0.remove(&key);
        }
    }

    /// Whether `section` is worth reading whole.
    pub(crate) fn is_high(&self, file: u64, section: Section) -> bool {
        self.0.get(&(file, section.end_of_read())).is_some_and(|it| it.unread & section.bit() != 0)
    }

    /// Records that `section` was read whole. It is read whole again only after new demand.
    pub(crate) fn pay(&mut self, file: u64, section: Section) {
        if let Some(place) = self.0.get_mut(&(file, section.end_of_read())) {
            place.unread &= !section.bit();
        }
    }

    /// Drops the expected reads that did not happen in time.
    pub(crate) fn forget_old(&mut self, now: Duration) {
        self.0.retain(|_, place| !place.is_old(now));
    }
}

impl Place {
    fn is_old(&self, now: Duration) -> bool {
        now.saturating_sub(self.noted_at) >= WANTED_FOR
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

    /// Whether the first of so many streams of a hundred reads whole sections, `late` after the others were noted.
    fn is_high(demand: &mut Demand, streams: u64, late: Duration) -> bool {
        let want = |id| Want {
            stream: StreamId(id),
            file: 1,
            section: Section(1),
            cost: 5,
            file_bytes: 100,
        };
        (0..2 * streams).for_each(|id| demand.note(want(id / 2), Duration::ZERO));
        demand.begin(want(0), late);
        demand.is_high(1, Section(2))
    }

    #[test]
    fn sections_are_read_whole_once_for_a_fifth_of_their_streams() {
        assert!(!is_high(&mut Demand::default(), 19, Duration::ZERO));
        assert!(!is_high(&mut Demand::default(), 20, WANTED_FOR));
        let mut demand = Demand::default();
        assert!(is_high(&mut demand, 20, Duration::ZERO));
        assert!(!demand.is_high(1, Section(4)) && !demand.is_high(2, Section(2)));
        demand.pay(1, Section(2));
        assert!(!is_high(&mut demand, 19, Duration::ZERO));
    }
}
