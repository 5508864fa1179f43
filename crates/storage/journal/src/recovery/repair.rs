//! Repairs a file in place from its replicas. Each header, frame and footer comes from any replica where its checksum
//! passes.
//!
//! Only verified bytes are written, and only where the file differs from them. So a crash or an error in the middle
//! leaves the file no worse than it was.

use std::io::{self, IoSlice};
use std::sync::Arc;

use thetis_types::crc::crc32c;

use crate::disk::{File, Promise, Source};
use crate::format::file::{FRAMES_AT, FileHeader};
use crate::format::footer::{self, Fence, ROW, SealedRows, TRAILER, Trailer};
use crate::format::frame::{FrameHeader, HEADER, Salt, frame_at};
use crate::format::{BLOCK, all_zero, block_ceil, mem, u32_at};
use crate::journal::Position;
use crate::recovery::integrity::SealedFile;
use crate::recovery::sources::{LocalSource, Sources};

/// Bytes that are collected for one write.
const WRITE_BYTES: usize = 1 << 20;

/// The result of repairing a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Repaired {
    /// Bytes written.
    pub bytes: u64,
    /// The length with which the file was created; `None` if no replica has its header.
    pub allocated: Option<u64>,
    /// The byte up to which the file has every frame.
    pub whole_until: u64,
    /// Whether a sealed file has all its parts again.
    pub is_complete: bool,
    /// Whether a replica was needed and could not be read.
    pub has_unasked: bool,
}

impl SealedFile {
    /// Restores this file's contents in `target`, as far as `target` and `others` have them, and makes them durable.
    ///
    /// # Errors
    /// Writing to `target` failed.
    pub fn repair(
        &self,
        target: &Arc<dyn File>,
        others: Vec<Box<dyn Source>>,
    ) -> io::Result<Repaired> {
        let mut repairer = Repairer::new(target, others);
        let Some(header) = repairer.header(self.sequence, Some(self.id))? else {
            return repairer.finish();
        };
        let data_end = self.end.0.saturating_sub(header.base);
        let footer = repairer.find_footer(self, data_end);
        let fences = footer.as_ref().map_or(&[][..], |footer| &footer.fences);
        let mut from = FRAMES_AT;
        let mut is_complete = true;
        while frame_at(from) < data_end {
            let at = frame_at(from);
            if let Some(fence) = fences.iter().find(|it| (it.at..it.at + it.bytes).contains(&at)) {
                from = (fence.at + fence.bytes).next_multiple_of(8);
                continue;
            }
            let frame = repairer.frame(header.id, from)?;
            is_complete &= frame.is_some_and(|(_, is_whole)| is_whole);
            from = match frame {
                Some((frame, _)) => at + frame.bytes(),
                None => repairer.next_frame(header.id, at, data_end).unwrap_or(data_end),
            };
        }
        if let Some(footer) = footer {
            // CRASH: write the footer last, because a quick check assumes that a file with a footer is complete.
            repairer.sync()?;
            let gap = from.min(data_end);
            repairer.put(gap, &vec![0; mem(footer.at - gap)])?;
            repairer.put(footer.at, &footer.bytes)?;
            repairer.sync()?;
            let size = footer.at + footer.bytes.len() as u64;
            if target.len()? != size {
                target.truncate(size)?;
                target.sync()?;
            }
            repairer.repaired.is_complete = is_complete && footer.has_all_rows;
        }
        repairer.finish()
    }
}

/// Restores every frame that any replica has in `target`, the file `sequence`, which has no footer. Neither `target`
/// nor its replicas may be written during the call.
///
/// The replicas in `current` followed the same leader as `target`. Those in `stale` may have frames that a later leader
/// cut off, so they are used only below `proven`, a position that is known to have been durable.
///
/// # Errors
/// Writing to `target` failed.
pub fn repair_open(
    target: &Arc<dyn File>,
    sequence: u64,
    proven: Position,
    current: Vec<Box<dyn Source>>,
    stale: Vec<Box<dyn Source>>,
) -> io::Result<Repaired> {
    let trusted = 1 + current.len();
    let mut repairer = Repairer::new(target, current.into_iter().chain(stale).collect());
    let all = std::mem::replace(&mut repairer.sources.usable, trusted);
    let Some(header) = repairer.header(sequence, None)? else { return repairer.finish() };
    let in_file = |position: u64| position.saturating_sub(header.base).min(header.bytes);
    let mut proven = in_file(proven.0);
    let mut from = FRAMES_AT;
    loop {
        let at = frame_at(from);
        repairer.sources.usable = if at < proven { all } else { trusted };
        let next = match repairer.frame(header.id, from)? {
            Some((frame, _)) => {
                proven = proven.max(in_file(frame.durable));
                Some(at + frame.bytes())
            }
            None => repairer.next_frame(header.id, at, proven),
        };
        let Some(next) = next else { return repairer.finish() };
        from = next;
    }
}

/// A footer, put together from the replicas.
struct FoundFooter {
    at: u64,
    bytes: Vec<u8>,
    fences: Vec<Fence>,
    /// Whether all rows were found. Rows that no replica has are left as they were in the local file.
    has_all_rows: bool,
}

struct Repairer<'a> {
    target: &'a dyn File,
    sources: Sources,
    /// Bytes to be written, and where.
    pending: Vec<u8>,
    pending_at: u64,
    repaired: Repaired,
}

impl<'a> Repairer<'a> {
    fn new(target: &'a Arc<dyn File>, others: Vec<Box<dyn Source>>) -> Repairer<'a> {
        let sources = Sources::new(LocalSource::new(Arc::clone(target)), others);
        let repaired = Repaired { whole_until: FRAMES_AT, ..Repaired::default() };
        Repairer { target: &**target, sources, pending: Vec::new(), pending_at: 0, repaired }
    }

    /// Ensures that the file contains `bytes` at `at`. Writes only if it does not already.
    fn put(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() || self.sources.local(at, bytes.len() as u64) == bytes {
            return Ok(());
        }
        if self.pending_at + self.pending.len() as u64 != at || self.pending.len() >= WRITE_BYTES {
            self.write()?;
            self.pending_at = at;
        }
        self.pending.extend_from_slice(bytes);
        self.repaired.bytes += bytes.len() as u64;
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        if pending.is_empty() {
            return Ok(());
        }
        self.target.write_at(&[IoSlice::new(&pending)], self.pending_at, Promise::Handed)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.write()?;
        if self.repaired.bytes > 0 { self.target.sync() } else { Ok(()) }
    }

    fn finish(mut self) -> io::Result<Repaired> {
        self.sync()?;
        Ok(Repaired { has_unasked: self.sources.has_unasked(), ..self.repaired })
    }

    fn header(&mut self, sequence: u64, id: Option<u64>) -> io::Result<Option<FileHeader>> {
        let decode = |block: &[u8]| {
            let header = FileHeader::decode(block).ok()?.header;
            (header.sequence == sequence && id.is_none_or(|id| id == header.id)).then_some(header)
        };
        let block = self.sources.find(0, BLOCK, |block| decode(block).is_some());
        let Some(header) = block.and_then(|block| decode(&block)) else { return Ok(None) };
        self.put(0, &header.encode())?;
        self.repaired.allocated = Some(header.bytes);
        Ok(Some(header))
    }

    /// Repairs the frame that follows byte `from`. Returns its header, and whether its payload was found too.
    fn frame(&mut self, id: u64, from: u64) -> io::Result<Option<(FrameHeader, bool)>> {
        let at = frame_at(from);
        let decode = |bytes: &[u8]| FrameHeader::decode(bytes, Salt { file: id, at }).ok();
        let found = self.sources.find(at, HEADER as u64, |bytes| decode(bytes).is_some());
        let Some((header, bytes)) = found.and_then(|bytes| Some((decode(&bytes)?, bytes))) else {
            return Ok(None);
        };
        self.put(from, &vec![0; mem(at - from)])?;
        self.put(at, &bytes)?;
        let is_sound = |body: &[u8]| {
            let (payload, padding) = body.split_at(mem(header.payload_bytes.into()));
            crc32c(payload) == header.payload_crc && all_zero(padding)
        };
        let body_at = at + HEADER as u64;
        let Some(body) = self.sources.find(body_at, header.bytes() - HEADER as u64, is_sound)
        else {
            return Ok(Some((header, false)));
        };
        self.put(body_at, &body)?;
        if self.repaired.whole_until == from {
            self.repaired.whole_until = at + header.bytes();
        }
        Ok(Some((header, true)))
    }

    /// The first offset after `lost` and before `until` at which any replica has a frame.
    fn next_frame(&mut self, id: u64, lost: u64, until: u64) -> Option<u64> {
        let mut from = lost + 8;
        while from < until {
            // No header crosses a block.
            let end = block_ceil(from + 1);
            let first = |block: &[u8]| {
                (from..end.min(until)).step_by(8).find(|at| {
                    let rest = block.get(mem(at - from)..).unwrap_or_default();
                    FrameHeader::decode(rest, Salt { file: id, at: *at }).is_ok()
                })
            };
            let found = self.sources.each(from, end - from).filter_map(first).min();
            if found.is_some() {
                return found;
            }
            from = end;
        }
        None
    }

    /// The footer that ends with the checksum of `file`.
    fn find_footer(&mut self, file: &SealedFile, data_end: u64) -> Option<FoundFooter> {
        let at = block_ceil(data_end);
        let length = |head: &[u8]| footer::decode_head(head, file.id);
        let mut bytes = self.sources.find(at, footer::HEAD as u64, |it| length(it).is_some())?;
        let size = at.checked_add(length(&bytes)?)?;
        let decode = |bytes: &[u8]| {
            let trailer = Trailer::decode(bytes, file.id, size).ok();
            trailer.filter(|_| u32_at(bytes, TRAILER - 4) == file.crc)
        };
        let trailer_at = size - TRAILER as u64;
        let last = self.sources.find(trailer_at, TRAILER as u64, |it| decode(it).is_some())?;
        let trailer = decode(&last)?;
        let tables_bytes = trailer_at - trailer.tables_at;
        let tables =
            self.sources.find(trailer.tables_at, tables_bytes, |it| trailer.tables(it).is_ok())?;
        let footer = trailer.tables(&tables).ok()?;
        let mut has_all_rows = true;
        for run in &footer.runs {
            let rows_bytes = u64::from(run.rows) * ROW as u64;
            let is_sound = |rows: &[u8]| SealedRows::check(rows.to_vec(), run).is_ok();
            let found = self.sources.find(run.rows_at, rows_bytes, is_sound);
            has_all_rows &= found.is_some();
            let local = || self.sources.local(run.rows_at, rows_bytes).to_vec();
            bytes.resize(mem(run.rows_at - at), 0);
            bytes.extend(found.unwrap_or_else(local));
        }
        bytes.resize(mem(trailer.tables_at - at), 0);
        bytes.extend(tables);
        bytes.extend(last);
        Some(FoundFooter { at, bytes, fences: footer.fences, has_all_rows })
    }
}
