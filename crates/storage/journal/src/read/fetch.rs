//! Fetches the bytes of frames. Recent frames are slices of the write buffer. Older frames come from their file,
//! adjacent ones in one read. When many streams are interleaved, the frames of one stream are far apart, so many reads
//! are sent to the device at once. If many streams are being read, whole sections are read instead.
//!
//! This module verifies nothing; `entries` does.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::files::{JournalFile, Trust};
use crate::format::footer::Row;
use crate::format::frame::HEADER;
use crate::format::{block_ceil, block_floor, mem};
use crate::memory::buffers::BUFFER_BYTES;
use crate::memory::chunk::CHUNK;
use crate::read::sections::{self, Section};
use crate::shared::Shared;

/// Frames of one file this far apart are still fetched in one read.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// Frames in the page cache are read one by one if their average gap is at least this. A system call costs less than
/// copying the gap.
const APART_BYTES_MIN: u64 = 4 << 10;
/// Frames on a device are read without their gaps if the average gap is at least this. Reading that many bytes takes as
/// long as one more request.
const SCATTERED_BYTES_MIN: u64 = 16 << 10;
/// Maximum bytes of gaps to read for each byte of frames, not counting the rest of the blocks that hold the frames.
const BETWEEN_SHARE_MAX: u64 = 4;

/// How much of each frame a fetch is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Header,
    Whole,
}

impl Part {
    /// Bytes of the frame of `row` that are fetched.
    pub(crate) fn len(self, row: &Row) -> u64 {
        match self {
            Part::Header => HEADER as u64,
            Part::Whole => HEADER as u64 + u64::from(row.payload_bytes),
        }
    }

    /// The file offset at which the fetched bytes of the frame of `row` end.
    pub(crate) fn end(self, row: &Row) -> u64 {
        row.at.saturating_add(self.len(row))
    }
}

/// The bytes of one or more fetched frames.
pub(crate) struct Fetched {
    pub(crate) bytes: Bytes,
    /// Where each frame begins in `bytes`.
    pub(crate) places: Vec<usize>,
    pub(crate) trust: Trust,
}

impl Fetched {
    /// `bytes` is a contiguous range of the file that starts at the first of `rows` and includes the gaps between them.
    fn together(bytes: Bytes, rows: &[Row], trust: Trust) -> Fetched {
        let places = rows.iter().map(|row| mem(row.at - rows[0].at)).collect();
        Fetched { bytes, places, trust }
    }
}

impl Shared {
    /// Fetches the frames of a prefix of `rows`, as many as one operation can get. The rows are consecutive in a run in
    /// `file`.
    pub(crate) fn fetch_first(
        &self,
        file: &Arc<JournalFile>,
        rows: &[Row],
        part: Part,
    ) -> io::Result<Fetched> {
        let near = &rows[..in_one_chunk(rows, part)];
        let range = rows[0].at..part.end(&near[near.len() - 1]);
        if let Some((bytes, trust)) = file.cached(range, &self.handles.buffers) {
            return Ok(Fetched::together(bytes, near, trust));
        }
        if part == Part::Header {
            return self.fetch_from_file(file, rows, part);
        }
        self.fetch_from_section(file, rows).map_or_else(|| self.fetch_shared(file, rows), Ok)
    }

    /// Takes whole frames from the buffer of another reader of the stream, or else reads them and offers them to others.
    fn fetch_shared(&self, file: &Arc<JournalFile>, rows: &[Row]) -> io::Result<Fetched> {
        let (buffers, starts) = (&self.handles.buffers, rows.iter().map(|row| row.at));
        let bytes: u64 = rows.iter().map(|row| Part::Whole.len(row)).sum();
        let _reading = buffers.begin_read(rows[0].at, bytes);
        if let Some((bytes, places)) = buffers.find_frames(file.header.id, starts.clone()) {
            return Ok(Fetched { bytes, places, trust: Trust::Disk });
        }
        let fetched = self.fetch_from_file(file, rows, Part::Whole)?;
        buffers.offer(file.header.id, &fetched.bytes, starts.zip(fetched.places.iter().copied()));
        Ok(fetched)
    }

    /// The offset in `file` at which a read that begins with `row` should end, so that it shares sections with the
    /// reads of other streams. `None` if there are no such reads.
    pub(crate) fn end_of_shared_read(&self, file: &JournalFile, row: &Row) -> Option<u64> {
        // This ignores the size of the entry. A stream that read ahead after one large entry would never align with the
        // others again.
        let section = has_sections(file).then(|| Section::at(row.at))?;
        let is_high = self.handles.demand.lock().is_high(file.header.sequence, section);
        let near = sections::near(file.header.base + row.at);
        (is_high || self.handles.buffers.has_any(&near)).then(|| section.end_of_read())
    }

    /// Fetches the rows that are in the same section as the first row, if that section is in memory or worth reading.
    fn fetch_from_section(&self, file: &Arc<JournalFile>, rows: &[Row]) -> Option<Fetched> {
        let section = section_of(file, rows.first()?)?;
        let (base, range) = (file.header.base, section.bytes(file.data_end()));
        let buffers = &self.handles.buffers;
        let (demand, sequence) = (&self.handles.demand, file.header.sequence);
        // Clear the demand for a cached section too. Otherwise a later, lone reader would read the section whole.
        let pay = || demand.lock().pay(sequence, section);
        let bytes = buffers.find(base + range.start).inspect(|_| pay()).or_else(|| {
            // Do not cache for a read of many sections: the later sections would evict the first before others read it.
            let is_short = rows.last()?.at < section.end_of_read();
            (is_short && demand.lock().is_high(sequence, section)).then_some(())?;
            buffers.keep(&*self.io(file).ok()?, base, range.clone(), pay)
        })?;
        let is_inside =
            |row: &&Row| Section::of(row) == Some(section) && Part::Whole.end(row) <= range.end;
        let places = rows.iter().take_while(is_inside).map(|row| mem(row.at - range.start));
        let fetched = Fetched { bytes, places: places.collect(), trust: Trust::Disk };
        (!fetched.places.is_empty()).then_some(fetched)
    }

    /// Fetches the frames of a prefix of `rows` from the file, without reading ahead for other streams.
    fn fetch_from_file(
        &self,
        file: &Arc<JournalFile>,
        rows: &[Row],
        part: Part,
    ) -> io::Result<Fetched> {
        let trust = Trust::Disk;
        if let Some((bytes, places)) = self.fetch_scattered(file, rows, part) {
            return Ok(Fetched { bytes, places, trust });
        }
        if let Some((bytes, places)) = self.read_apart(file, rows, part) {
            return Ok(Fetched { bytes, places, trust });
        }
        let near = &rows[..together(rows, part)];
        let (range, io) = (rows[0].at..part.end(&near[near.len() - 1]), self.io(file)?);
        let bytes = match file.is_regrouped() {
            true => self.handles.buffers.read_past_cache(&*io, range)?,
            false => self.handles.buffers.read(&*io, range.start, mem(range.end - range.start))?,
        };
        Ok(Fetched::together(bytes, near, trust))
    }

    /// Reads `part` of the frames of a prefix of `rows` from the device. Returns the bytes and the start of each frame
    /// in them; `None` if the frames are not scattered on a device, or cannot be read.
    fn fetch_scattered(
        &self,
        file: &Arc<JournalFile>,
        rows: &[Row],
        part: Part,
    ) -> Option<(Bytes, Vec<usize>)> {
        let apart =
            (BETWEEN_SHARE_MAX * part.len(&rows[0])).clamp(APART_BYTES_MIN, SCATTERED_BYTES_MIN);
        let rows = &rows[..scattered(rows, part, apart, |row| is_in_memory(file, row))?];
        let ranges: Vec<Range<u64>> = rows.iter().map(|row| row.at..part.end(row)).collect();
        self.handles.buffers.read_cold(&*self.io(file).ok()?, &ranges)
    }

    /// Reads `part` of the frames of a prefix of `rows` from the page cache, without the gaps. Returns the bytes and
    /// the start of each frame in them. `None` if the frames are close together or mostly not cached: one large read is
    /// faster then.
    fn read_apart(
        &self,
        file: &Arc<JournalFile>,
        rows: &[Row],
        part: Part,
    ) -> Option<(Bytes, Vec<usize>)> {
        let rows = &rows[..scattered(rows, part, APART_BYTES_MIN, |row| is_in_memory(file, row))?];
        let wanted: u64 = rows.iter().map(|row| part.len(row)).sum();
        let io = self.io(file).ok()?;
        // PERF: try one byte first, so that no memory is cleared for a file that is not cached.
        io.read_cached(&mut [0], rows[0].at).then_some(())?;
        let mut places = Vec::with_capacity(rows.len());
        let bytes = self.handles.buffers.fill(mem(wanted), |into| {
            let mut free = 0;
            for row in rows {
                let end = free + mem(part.len(row));
                if !io.read_cached(&mut into[free..end], row.at) {
                    break;
                }
                places.push(free);
                free = end;
            }
            // Do not occupy a large buffer for a small result.
            (2 * free >= into.len()).then_some(())
        })?;
        Some((bytes, places))
    }
}

fn is_in_memory(file: &JournalFile, row: &Row) -> bool {
    file.chunk_to_read(mem(row.at / CHUNK as u64)).is_some()
}

/// Whether the file can be read in sections. It must be sealed, so that it never changes. Regrouped files are excluded,
/// because their streams are not interleaved.
pub(crate) fn has_sections(file: &JournalFile) -> bool {
    file.sealed.load(Ordering::Acquire) && !file.is_regrouped()
}

fn section_of(file: &JournalFile, row: &Row) -> Option<Section> {
    Section::of(row).filter(|_| has_sections(file))
}

/// How many of `rows` lie in the same chunk as the first row; at least one.
fn in_one_chunk(rows: &[Row], part: Part) -> usize {
    let chunk_end = (rows[0].at / CHUNK as u64 + 1) * CHUNK as u64;
    rows.partition_point(|row| part.end(row) <= chunk_end).max(1)
}

/// How many of `rows` to fetch in one read: as many as fit into a buffer, but at least one.
fn together(rows: &[Row], part: Part) -> usize {
    let start = rows[0].at;
    let (mut end, mut wanted) = (part.end(&rows[0]), part.len(&rows[0]));
    let near = rows[1..].iter().take_while(|row| {
        let (gap, span) = (row.at - end, part.end(row) - start);
        (end, wanted) = (part.end(row), wanted + part.len(row));
        let is_dense = gap <= GAP_BYTES_MAX && span <= (1 + BETWEEN_SHARE_MAX) * wanted;
        (gap < APART_BYTES_MIN || is_dense) && span <= BUFFER_BYTES
    });
    1 + near.count()
}

/// How many of `rows` to fetch at once, if they are on average at least `apart` bytes apart.
fn scattered(
    rows: &[Row],
    part: Part,
    apart: u64,
    is_in_memory: impl Fn(&Row) -> bool,
) -> Option<usize> {
    let (mut bytes, mut last_chunk) = (0, None);
    let fitting = rows.iter().take_while(|row| {
        // A device reads whole blocks.
        bytes += block_ceil(part.end(row)) - block_floor(row.at);
        // PERF: asking takes a lock, and the answer holds for a whole chunk.
        let chunk = row.at / CHUNK as u64;
        bytes <= BUFFER_BYTES && (last_chunk.replace(chunk) == Some(chunk) || !is_in_memory(row))
    });
    let rows = &rows[..fitting.count()];
    let (first, last) = (rows.first()?, rows.last()?);
    let wanted: u64 = rows.iter().map(|row| part.len(row)).sum();
    let between = part.end(last).checked_sub(first.at + wanted)?;
    (rows.len() > 1 && between >= apart * (rows.len() as u64 - 1)).then_some(rows.len())
}

#[cfg(test)]
mod tests {
    use thetis_types::Offset;

    use super::*;

    /// How many of frames of one size that begin at `places` are fetched at once; those before `in_memory` are not in
    /// memory.
    fn count(payload_bytes: u32, places: &[u64], in_memory: u64) -> Option<usize> {
        let row = |(n, at): (u64, &u64)| Row {
            base: Offset(n),
            at: *at,
            payload_bytes,
            record_count: 1,
            max_timestamp: -1,
        };
        let rows: Vec<Row> = (0..).zip(places).map(row).collect();
        scattered(&rows, Part::Whole, SCATTERED_BYTES_MIN, |row| row.at >= in_memory)
    }

    #[test]
    fn only_frames_far_apart_and_not_in_memory_are_fetched_at_once() {
        const ALL: u64 = u64::MAX;
        assert_eq!(count(1_000, &[0, 50_000, 100_000], ALL), Some(3));
        assert_eq!(count(1_000, &[0, 50_000, 2 << 20], 2 << 20), Some(2));
        assert_eq!(count(1_000, &[0, 2 << 20], 2 << 20), None, "one by itself");
        assert_eq!(count(1_000, &[0, 2_000, 4_000], ALL), None, "close together");
        assert_eq!(count(1_000_000, &[0, 2 << 20, 4 << 20], ALL), Some(2), "no more than 2 MiB");
        assert_eq!(count(1_000, &[], ALL), None);
    }
}
