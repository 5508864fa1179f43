//! Locates the frames of entries, and reads them from a replica of the journal that is not open. A replica has the same
//! files but no index. A frame's checksum covers the id of its file and its position, so other bytes cannot be mistaken
//! for it.

use std::io;

use thetis_types::crc::crc32c;
use thetis_types::{Offset, StoredEntry, StreamId};

use crate::disk::Disk;
use crate::error::ReadError;
use crate::format::frame::{FrameHeader, HEADER, Salt};
use crate::format::{file, mem};
use crate::journal::Log;
use crate::read::entries::{Budget, Stretch};
use crate::read::lost_file::retry_if_moved;

/// Frames at most this far apart are read at once.
const GAP_BYTES_MAX: u64 = 256;

/// Frames of one stream in one file, in the order of their offsets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrameList {
    /// The file's sequence number.
    pub sequence: u64,
    /// The file's random id.
    pub file_id: u64,
    /// The frames.
    pub frames: Vec<FramePlace>,
}

/// One frame of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FramePlace {
    /// Where it begins.
    pub at: u64,
    /// Bytes of its entry.
    pub payload_bytes: u32,
}

impl FramePlace {
    fn end(self) -> u64 {
        self.at.saturating_add(HEADER as u64 + u64::from(self.payload_bytes))
    }
}

impl Log {
    /// The frames that [`Log::read`] would read, and the offset after the last. Reads none of them.
    ///
    /// # Errors
    /// [`ReadError`] when the first entry is missing, or the index of its file cannot be read.
    pub fn locate(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<(Vec<FrameList>, Offset), ReadError> {
        let budget = Budget::of_bytes(bytes_max);
        let stretches = retry_if_moved(|| self.plan(from, until, budget))?;
        let last = stretches.last().and_then(|stretch| stretch.rows.last());
        let end = last.map_or(from, |row| row.end());
        let lists = stretches.into_iter().map(|Stretch { file, rows }| FrameList {
            sequence: file.header.sequence,
            file_id: file.header.id,
            frames: Vec::from_iter(
                rows.iter().map(|row| FramePlace { at: row.at, payload_bytes: row.payload_bytes }),
            ),
        });
        Ok((lists.collect(), end))
    }
}

impl FrameList {
    /// The entries of `stream` in these frames on `disk`, verified.
    ///
    /// # Errors
    /// The disk failed; `InvalidData` for a frame that is damaged or has not arrived yet.
    pub fn read(&self, disk: &dyn Disk, stream: StreamId) -> io::Result<Vec<StoredEntry>> {
        let io = disk.open(&file::name(self.sequence))?;
        let is_near = |one: &FramePlace, next: &FramePlace| {
            next.at.checked_sub(one.end()).is_some_and(|gap| gap <= GAP_BYTES_MAX)
        };
        let file_bytes = io.len()?;
        let mut entries = Vec::with_capacity(self.frames.len());
        for group in self.frames.chunk_by(is_near) {
            let (start, end) = (group[0].at, group[group.len() - 1].end());
            if end > file_bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let bytes = io.read_bytes(start, mem(end - start))?;
            for place in group {
                let frame = bytes.slice(mem(place.at - start)..mem(place.end() - start));
                let salt = Salt { file: self.file_id, at: place.at };
                let header = FrameHeader::decode(&frame, salt).map_err(invalid)?;
                let payload = frame.slice(HEADER..);
                let is_sound = header.stream == stream
                    && header.payload_bytes == place.payload_bytes
                    && header.payload_crc == crc32c(&payload);
                let entry = header.entry(payload).filter(|_| is_sound);
                entries.push(entry.ok_or_else(|| invalid("the frame is damaged or another one"))?);
            }
        }
        Ok(entries)
    }
}

fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
