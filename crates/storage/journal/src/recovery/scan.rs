//! Reads a file frame by frame to its end, and continues past any flaws.
//!
//! This module reports what it finds. `recover` and `verify` decide what a flaw means.

use std::io;
use std::ops::Range;

use thetis_types::crc::crc32c;

use crate::disk::File;
use crate::format::file::FRAMES_AT;
use crate::format::footer;
use crate::format::frame::{self, FrameHeader, HEADER, Salt, frame_at};
use crate::format::{BLOCK, Flaw, all_zero, block_ceil, mem, u32_at};
use crate::memory::pages::Pages;

/// Bytes read at once.
pub(crate) const WINDOW: u64 = 1 << 20;
/// Maximum number of bad payloads per file that are tested for a single flipped bit. That takes milliseconds per
/// megabyte.
const ONE_BIT_LOOKS_MAX: usize = 16;

/// A range of a file that should be a valid frame but is not.
#[derive(Clone, Debug)]
pub(crate) struct ScanFlaw {
    pub(crate) at: u64,
    pub(crate) bytes: u64,
    pub(crate) why: &'static str,
    /// The frame's header, when it is known although something in the frame is bad.
    pub(crate) header: Option<FrameHeader>,
    /// Exactly one bit is wrong: rot, not a torn write.
    pub(crate) one_bit: bool,
}

/// What is in a file.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Good frames, in order: the byte where each begins, and its header.
    pub(crate) frames: Vec<(u64, FrameHeader)>,
    pub(crate) flaws: Vec<ScanFlaw>,
    /// Byte after the last good frame.
    pub(crate) end: u64,
    /// Where a footer's head stands and how long it says the footer is.
    pub(crate) footer: Option<(u64, u64)>,
    /// Bytes between the last frame and the last non-zero byte, not counting a footer.
    pub(crate) tail: u64,
    /// Bytes of the file.
    pub(crate) bytes: u64,
}

/// Why a scan stopped.
#[derive(Debug)]
pub(crate) enum ScanError {
    Io(io::Error),
    Unsupported(Flaw),
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> ScanError {
        ScanError::Io(error)
    }
}

/// A sliding view of a file.
struct Window<'a> {
    file: &'a dyn File,
    len: u64,
    /// The part of the file that `bytes` begins with.
    held: Range<u64>,
    bytes: Pages,
}

impl Window<'_> {
    /// `bytes` bytes from `at`; `None` when the file ends before. The length is checked against
    /// the file before memory is taken for it.
    fn get(&mut self, at: u64, bytes: u64) -> io::Result<Option<&[u8]>> {
        let Some(end) = at.checked_add(bytes).filter(|end| *end <= self.len) else {
            return Ok(None);
        };
        if at < self.held.start || end > self.held.end {
            let want = bytes.max(WINDOW).min(self.len - at);
            self.bytes.grow(mem(want), 0);
            self.held = at..at + want;
            self.file.read_at(&mut self.bytes[..mem(want)], at)?;
        }
        let from = mem(at - self.held.start);
        Ok(Some(&self.bytes[from..from + mem(bytes)]))
    }
}

/// Scans the frames of the file with id `id`, up to `until` if that is given, otherwise to the end of the file.
pub(crate) fn scan(file: &dyn File, id: u64, until: Option<u64>) -> Result<Scan, ScanError> {
    let bytes = file.len()?;
    let mut scanner = Scanner {
        window: Window {
            file,
            len: until.map_or(bytes, |until| until.min(bytes)),
            held: 0..0,
            bytes: Pages::new(mem(WINDOW)),
        },
        id,
        scan: Scan::unused(bytes),
        looks: ONE_BIT_LOOKS_MAX,
        searched: Searched::default(),
    };
    let mut from = FRAMES_AT;
    while let Some(next) = scanner.step(from)? {
        from = next;
    }
    Ok(scanner.scan)
}

/// Whether a file of `bytes` bytes is empty after its header, judging by its first MiB and by one block of each later
/// MiB. Frames leave no gaps, so this is wrong only if all sampled bytes were lost to zeros, or are a payload of zeros.
///
/// PERF: a file prepared ahead is 64 MiB of zeros, most of what an open after a crash would read.
pub(crate) fn looks_unused(file: &dyn File, bytes: u64) -> io::Result<bool> {
    let mut at = FRAMES_AT;
    let mut look = WINDOW.min(bytes - at);
    while at < bytes {
        if !all_zero(&file.read_vec(at, mem(look))?) {
            return Ok(false);
        }
        at += WINDOW;
        look = BLOCK.min(bytes.saturating_sub(at));
    }
    Ok(true)
}

struct Scanner<'a> {
    window: Window<'a>,
    id: u64,
    scan: Scan,
    looks: usize,
    searched: Searched,
}

/// The range that the search for the next frame has covered. It avoids reading the end of a file, which is mostly
/// zeros, twice.
#[derive(Default)]
struct Searched {
    from: u64,
    until: u64,
    /// The last non-zero byte between `from` and `until`.
    last: Option<u64>,
}

impl Scanner<'_> {
    fn salt(&self, at: u64) -> Salt {
        Salt { file: self.id, at }
    }

    /// Processes the frame or flaw at `from`, the end of the previous frame. Returns where it ends.
    fn step(&mut self, from: u64) -> Result<Option<u64>, ScanError> {
        let at = frame_at(from);
        let salt = self.salt(at);
        let Some(bytes) = self.window.get(at, HEADER as u64)? else {
            return self.finish(from, at);
        };
        let header = match FrameHeader::decode(bytes, salt) {
            Ok(header) => header,
            Err(flaw @ Flaw::Unsupported { .. }) => return Err(ScanError::Unsupported(flaw)),
            Err(_) => {
                let almost = FrameHeader::decode_one_bit_off(bytes, salt);
                return match almost.filter(|header| self.fits(at, header)) {
                    Some(header) => {
                        let (bytes, header) = (header.bytes(), Some(header));
                        let why = "one bit of a frame header is flipped";
                        self.scan.flaws.push(ScanFlaw { at, bytes, why, header, one_bit: true });
                        Ok(Some(at + bytes))
                    }
                    None => self.resync(from, at),
                };
            }
        };
        let filler_good = match self.window.get(from, at - from)? {
            Some(filler) => all_zero(filler),
            None => true,
        };
        if !filler_good {
            self.flaw(from, at - from, "bytes between frames are not zero", None);
        }
        let payload = u64::from(header.payload_bytes);
        let total = header.bytes();
        let looks = self.looks;
        let Some(body) = self.window.get(at + HEADER as u64, total - HEADER as u64)? else {
            let rest = self.window.len - at;
            self.flaw(at, rest, "the file ends within a frame", Some(header));
            return self.finish_flawed(at);
        };
        let (payload, padding) = body.split_at(mem(payload));
        if crc32c(payload) != header.payload_crc {
            let one_bit = looks > 0 && frame::one_bit_off(payload, header.payload_crc);
            self.looks = looks.saturating_sub(1);
            let why = "payload checksum differs";
            let flaw = ScanFlaw { at, bytes: total, why, header: Some(header), one_bit };
            self.scan.flaws.push(flaw);
            return Ok(Some(at + total));
        }
        let padding_good = all_zero(padding);
        self.scan.frames.push((at, header));
        self.scan.end = at + total;
        if !padding_good {
            let padding = u64::from(header.payload_bytes).next_multiple_of(8)
                - u64::from(header.payload_bytes);
            self.flaw(at + total - padding, padding, "bytes after a payload are not zero", None);
        }
        Ok(Some(at + total))
    }

    fn fits(&self, at: u64, header: &FrameHeader) -> bool {
        header.bytes() <= self.window.len - at
    }

    fn flaw(&mut self, at: u64, bytes: u64, why: &'static str, header: Option<FrameHeader>) {
        self.scan.flaws.push(ScanFlaw { at, bytes, why, header, one_bit: false });
    }

    /// There is no frame at `at`: looks for a footer, then for the next frame after `at`.
    fn resync(&mut self, from: u64, at: u64) -> Result<Option<u64>, ScanError> {
        if self.find_footer(from)? {
            return Ok(None);
        }
        let mut probe = at + 8;
        self.searched = Searched { from: probe, until: probe, last: None };
        while let Some(found) = self.next_magic(probe)? {
            let salt = self.salt(found);
            let good = match self.window.get(found, HEADER as u64)? {
                Some(bytes) => FrameHeader::decode(bytes, salt).is_ok(),
                None => false,
            };
            if good {
                self.flaw(at, found - at, "no frame where one should begin", None);
                return Ok(Some(found));
            }
            probe = found + 8;
        }
        self.finish(from, at)
    }

    fn find_footer(&mut self, from: u64) -> io::Result<bool> {
        let at = block_ceil(from);
        let id = self.id;
        let footer = match self.window.get(at, footer::HEAD as u64)? {
            Some(head) => footer::decode_head(head, id),
            None => None,
        };
        let Some(bytes) = footer else { return Ok(false) };
        self.scan.footer = Some((at, bytes));
        let gap_good = self.window.get(from, at - from)?.is_none_or(all_zero);
        if !gap_good {
            self.flaw(from, at - from, "bytes before the footer are not zero", None);
        }
        Ok(true)
    }

    /// The next place from `at` on where a frame's magic stands.
    fn next_magic(&mut self, mut at: u64) -> io::Result<Option<u64>> {
        const STEP: u64 = 64 << 10;
        let magic = frame::MAGIC;
        loop {
            let left = self.window.len.saturating_sub(at);
            let now = left.min(STEP) / 8 * 8;
            if now == 0 {
                return Ok(None);
            }
            let Some(bytes) = self.window.get(at, now)? else { return Ok(None) };
            let (mut place, mut last) = (None, None);
            if !all_zero(bytes) {
                place = bytes.as_chunks::<8>().0.iter().position(|word| u32_at(word, 0) == magic);
                last = bytes.iter().rposition(|byte| *byte != 0);
            }
            if let Some(place) = place {
                let found = at + place as u64 * 8;
                self.searched.until = found + 8;
                // The magic itself; what follows it is searched next.
                self.searched.last = Some(found + 3);
                return Ok(Some(found));
            }
            self.searched.last = last.map(|last| at + last as u64).or(self.searched.last);
            at += now;
            self.searched.until = at;
        }
    }

    /// Ends the scan: there is no frame after `from`.
    fn finish(&mut self, from: u64, at: u64) -> Result<Option<u64>, ScanError> {
        let Searched { from: searched, until, last } = std::mem::take(&mut self.searched);
        let len = self.window.len;
        let last = if searched < at {
            self.last_nonzero(from, len)?
        } else {
            let behind = self.last_nonzero(until, len)?;
            let before = self.last_nonzero(from, searched)?;
            behind.or(last).or(before)
        };
        if let Some(last) = last {
            self.scan.tail = last + 1 - from;
            let at = at.min(last);
            self.flaw(at, last + 1 - at, "no frame where one should begin", None);
        }
        Ok(None)
    }

    /// The last byte within `[from, until)` that is not zero.
    fn last_nonzero(&mut self, from: u64, until: u64) -> io::Result<Option<u64>> {
        let mut last = None;
        let mut place = from;
        while place < until {
            let now = (until - place).min(WINDOW);
            let Some(bytes) = self.window.get(place, now)? else { break };
            if !all_zero(bytes) {
                let at = bytes.iter().rposition(|byte| *byte != 0);
                last = at.map(|at| place + at as u64).or(last);
            }
            place += now;
        }
        Ok(last)
    }

    fn finish_flawed(&mut self, at: u64) -> Result<Option<u64>, ScanError> {
        self.scan.tail = self.window.len - at;
        Ok(None)
    }
}

impl Scan {
    /// What is found in a file of `bytes` bytes that was never used.
    pub(crate) fn unused(bytes: u64) -> Scan {
        Scan { end: FRAMES_AT, bytes, ..Scan::default() }
    }

    /// Whether this file has so much room left that the next file must be unused, unless the journal rolled over early.
    pub(crate) fn has_room(&self) -> bool {
        self.flaws.is_empty() && self.end + WINDOW <= self.bytes
    }

    /// The journal position that the frames after byte `at` prove durable.
    pub(crate) fn durable_behind(&self, at: u64) -> u64 {
        let behind = self.frames.iter().rev().take_while(|(frame, _)| *frame > at);
        behind.map(|(_, header)| header.durable).max().unwrap_or(0)
    }
}

const _: () = assert!(WINDOW.is_multiple_of(BLOCK));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, Promise};
    use crate::sim::SimDisk;

    /// Wherever the last garbage byte stands, and whether a magic stands before it or not: the
    /// flaw reaches from the end of the frames to that byte, and not further.
    #[test]
    fn garbage_is_measured_to_its_last_byte() {
        let len = 300 << 10;
        let start = FRAMES_AT;
        for last in [start, start + 7, start + 9, 70_000, 200_001, len - 9, len - 1] {
            for magic in [None, Some(start + 64), Some(start + 120_000)] {
                let disk = SimDisk::new(1);
                let file = disk.create("f", len).unwrap();
                let write = |bytes: &[u8], at| {
                    file.write_at(&[io::IoSlice::new(bytes)], at, Promise::Handed).unwrap();
                };
                write(&[1], last);
                let magic = magic.filter(|at| at + 4 < last);
                if let Some(at) = magic {
                    write(&frame::MAGIC.to_le_bytes(), at);
                }
                let scan = scan(&*file, 1, None).unwrap();
                assert_eq!(scan.tail, last + 1 - start, "{last} {magic:?}");
                let [flaw] = &scan.flaws[..] else { panic!("{:?}", scan.flaws) };
                assert_eq!((flaw.at, flaw.bytes), (start, last + 1 - start));
            }
        }
    }
}
