//! The write buffer: where appended frames go, in order, before and while they are flushed.
//!
//! Everything here happens under the journal's single, briefly held lock and does no I/O. `flush` decides what is
//! flushed and when. The next file comes from `prepare`, and full files go to `seal`.
//!
//! All watermarks are journal positions (a file's base plus an offset in the file):
//!
//! ```text
//! durable <= handed <= end        durable <= taken <= end
//! |  survives power loss |  survives the process |  in memory |
//! ```
//!
//! `taken` is where the next flush begins. "Handed" means passed to the operating system; for a mapped file, copying a
//! frame does that. For other files, direct flushes are never in flight while handed bytes are not yet durable: the
//! page cache and direct writes never both hold unwritten bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use thetis_types::{Offset, StreamId};

use crate::disk::Mapping;
use crate::files::JournalFile;
use crate::format::file::FRAMES_AT;
use crate::format::frame::{self, FrameHeader, HEADER, Salt, ZEROS, frame_at};
use crate::format::{BLOCK, block_ceil, mem};
use crate::memory::chunk::{CHUNK, Pen};
use crate::options::Options;
use crate::write::backpressure::{Lag, Undurable};
use crate::write::check_schedule::CheckSchedule;
use crate::write::commit_delay::Gather;
use crate::write::file_supply::FileSupply;
use crate::write::tail_cache::TailCache;
use crate::write::waiters::FlushWaiters;
use crate::write::watermarks::Marks;

/// Bytes reserved for trim marks in a large file.
const MARKS_BYTES_MAX: u64 = 64 << 10;

/// The file being appended to.
pub(crate) struct Active {
    pub(crate) file: Arc<JournalFile>,
    /// The file's memory mapping, if the file is written through one.
    mapping: Option<Arc<Mapping>>,
    pen: Pen,
    chunk: usize,
    /// Byte of the file where the last frame ends.
    pub(crate) end: u64,
}

/// A direct flush in progress. Flushes finish in any order, but advance `durable` in the order they began.
pub(crate) struct Flight {
    pub(crate) number: u64,
    pub(crate) end: u64,
    pub(crate) done: bool,
}

/// Bytes of a file: `(file, first byte, byte after the last)`.
pub(crate) type Region = (Arc<JournalFile>, u64, u64);

/// State of the write buffer.
pub(crate) struct Writer {
    pub(crate) active: Option<Active>,
    /// Files no longer active whose last bytes are not durable, with the position of their end.
    pub(crate) closing: VecDeque<(Arc<JournalFile>, u64)>,
    /// Files whose bytes are all durable, waiting for their footer.
    pub(crate) unsealed: VecDeque<Arc<JournalFile>>,
    pub(crate) supply: FileSupply,
    /// The append that holds the lock has switched to a new file.
    pub(crate) rolled_over: bool,

    pub(crate) end: u64,
    pub(crate) taken: u64,
    pub(crate) handed: u64,
    pub(crate) durable: u64,
    /// End of the last frame known to be durable, which new frames carry as proof. It equals `durable`, unless that has
    /// moved on to the first frame of the next file.
    proven: u64,
    /// Like `proven`, but zero until a frame was flushed since the open.
    pub(crate) flushed: u64,
    pub(crate) lag: Lag,
    pub(crate) flights: VecDeque<Flight>,
    /// A write that shares the page cache is running; no other may start.
    pub(crate) exclusive: bool,
    /// A sync of handed bytes is running; no other may start. With two concurrent syncs, the kernel may report a write
    /// error to only one of them and let the other succeed.
    pub(crate) syncing: bool,
    pub(crate) waiters: FlushWaiters,
    pub(crate) gather: Gather,
    /// The background flush thread sleeps until the next append.
    pub(crate) ticker_idle: bool,
    /// Where the last append ends that is not in `BOOKKEEPING_LOG`.
    pub(crate) records_end: u64,

    pub(crate) checks: CheckSchedule,
    pub(crate) poisoned: Option<Arc<str>>,
    /// Why no file may be cut or removed any more. A halted journal is poisoned too.
    pub(crate) halted: Option<Arc<str>>,
    pub(crate) closed: bool,
    /// The journal's threads must exit.
    pub(crate) stop: bool,

    pub(crate) tail: TailCache,
    /// Mapped files with appends since their last [`Mapping::follow`]. The active file comes last.
    pub(crate) unfollowed: Vec<Arc<Mapping>>,
    marks: Arc<Marks>,
    pub(crate) appended_bytes: u64,
    pub(crate) flushes: u64,
}

impl Writer {
    pub(crate) fn new(
        next_sequence: u64,
        next_base: u64,
        options: &Options,
        marks: Arc<Marks>,
    ) -> Writer {
        Writer {
            active: None,
            closing: VecDeque::new(),
            unsealed: VecDeque::new(),
            supply: FileSupply::new(next_sequence, next_base, options.file_bytes),
            rolled_over: false,
            end: next_base,
            taken: next_base,
            handed: next_base,
            durable: next_base,
            proven: next_base,
            flushed: 0,
            lag: Lag::new(options.unflushed_bytes_max, next_base),
            flights: VecDeque::new(),
            exclusive: false,
            syncing: false,
            waiters: FlushWaiters::default(),
            gather: Gather::default(),
            ticker_idle: false,
            records_end: 0,
            checks: CheckSchedule::default(),
            poisoned: None,
            halted: None,
            closed: false,
            stop: false,
            tail: TailCache::new(options.tail_cache_bytes),
            unfollowed: Vec::new(),
            marks,
            appended_bytes: 0,
            flushes: 0,
        }
    }

    /// Whether frames of at most `bytes` fit into the active file.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        self.active.as_ref().is_some_and(|active| {
            // Padding may follow, at most up to the next block boundary.
            active.end.saturating_add(BLOCK).saturating_add(bytes) <= active.file.header.bytes
        })
    }

    /// Bytes of the active file that are reserved for trim marks. On a full disk there is no next file, and without
    /// trim marks nothing could be reclaimed.
    pub(crate) fn room_for_marks(&self) -> u64 {
        let used = self.active.as_ref().filter(|active| active.end > FRAMES_AT + HEADER as u64);
        used.map_or(0, |active| (active.file.header.bytes / 32).min(MARKS_BYTES_MAX))
    }

    /// Whether to leave the active file early: it is not mapped, and a prepared file is mapped and has room for
    /// `bytes`. This happens when callers request a weaker level than the active file was made for.
    pub(crate) fn has_better(&self, bytes: u64) -> bool {
        let mapped = self.active.as_ref().is_some_and(|active| active.mapping.is_some());
        !mapped && self.supply.has_mapped(bytes)
    }

    /// Makes a prepared file the active one. The previous file then waits for its last flush and its footer.
    pub(crate) fn install(&mut self, file: Arc<JournalFile>) {
        let mut before = self.active.as_ref().map(|it| (it.file.header.sequence, it.end));
        if let (None, Some(recovered)) = (before, self.unsealed.back()) {
            // CRASH(@F): the open has left this file without a footer, and a crash may yet tear that.
            before = Some((recovered.header.sequence, recovered.data_end()));
            self.proven = recovered.header.base + recovered.data_end();
        }
        self.note_window();
        self.retire_active();
        self.checks.check_name_soon();
        let mapping = file.mapping();
        let pen = match mapping.as_ref().and_then(|it| Pen::on(it, mem(FRAMES_AT))) {
            Some(pen) => pen,
            None => {
                self.evict();
                let mut pen = match file.header.bytes < CHUNK as u64 {
                    true => Pen::for_file(file.header.bytes),
                    false => self.tail.fresh_pen(),
                };
                pen.write(&ZEROS); // stands for the header block, not written from here
                pen
            }
        };
        self.tail.keep(&file, 0, &pen);
        // No bytes lie between the end of one file and the first frame of the next, so watermarks at the end of the old
        // file advance to that frame.
        let at = file.header.base + FRAMES_AT;
        self.active = Some(Active { file, mapping, pen, chunk: 0, end: FRAMES_AT });
        self.note_window();
        for mark in [&mut self.taken, &mut self.handed, &mut self.durable] {
            if *mark == self.end {
                *mark = at;
            }
        }
        self.end = at;
        match before {
            Some((sequence, data_end)) => {
                self.put(&mut FrameHeader::follows(sequence, data_end), &[]);
            }
            // All files before were sealed by the open.
            None => self.proven = self.durable,
        }
        self.publish();
    }

    /// Notes that everything before `end` is durable.
    ///
    /// CRASH(@F): `proven` never advances to the first frame of a file. That would declare the bytes after the previous
    /// file's last frame durable too, and sealing may have begun to write a footer there.
    pub(crate) fn make_durable(&mut self, end: u64) {
        if end <= self.durable {
            return;
        }
        self.durable = end;
        self.lag.made_durable(end);
        let closing = self.closing.iter().map(|(file, end)| (file, *end));
        let active = self.active.iter().map(|active| (&active.file, self.end));
        let mut before = None;
        for (file, file_end) in closing.chain(active) {
            if end == file.header.base + FRAMES_AT {
                self.proven = before.unwrap_or(self.proven);
                return;
            }
            before = Some(file_end);
        }
        self.proven = end;
        self.flushed = end;
    }

    /// Publishes the watermarks to readers that do not take the lock.
    pub(crate) fn publish(&self) {
        self.marks.publish(self.handed.max(self.durable), self.durable);
        let undurable = self.undurable();
        let is_nearly_behind = self.lag.is_nearly_behind(undurable);
        self.marks.set_held_back(is_nearly_behind, self.lag.is_in_the_way(undurable));
    }

    /// What is appended and not durable.
    pub(crate) fn undurable(&self) -> Undurable {
        let files = self.closing.len() + self.unsealed.len();
        Undurable { bytes: self.end.saturating_sub(self.durable), files }
    }

    /// Whether appends are to wait for the device.
    pub(crate) fn is_behind(&self) -> bool {
        self.lag.is_behind(self.undurable())
    }

    /// Stops appending to the active file, at its current end.
    pub(crate) fn retire_active(&mut self) {
        let Some(active) = self.active.take() else { return };
        active.file.set_data_end(active.end);
        self.closing.push_back((active.file, self.end));
        self.release_closed();
    }

    /// Passes files whose bytes are all durable on to the sealer.
    pub(crate) fn release_closed(&mut self) {
        while self.closing.front().is_some_and(|(_, end)| *end <= self.durable) {
            if let Some((file, _)) = self.closing.pop_front() {
                self.unsealed.push_back(file);
            }
        }
    }

    /// Appends one frame; returns the byte of the file where it begins. The caller has made sure
    /// that it fits.
    pub(crate) fn put(&mut self, header: &mut FrameHeader, payload: &[u8]) -> u64 {
        header.durable = self.proven;
        self.put_frame(header, payload)
    }

    /// Appends a trim mark, which declares the offsets of `stream` below `before` dead. Returns the sequence number of
    /// the file that holds the mark. The caller has made sure that the mark fits.
    pub(crate) fn put_trim(&mut self, stream: StreamId, before: Offset) -> u64 {
        self.put(&mut FrameHeader::trim(stream, before), &[]);
        let file = self.active_file();
        file.trims.lock().push((stream, before));
        file.header.sequence
    }

    /// The file being filled. The caller has made sure that there is one.
    pub(crate) fn active_file(&self) -> &Arc<JournalFile> {
        &self.active.as_ref().expect("`fits` was asked before").file
    }

    fn put_frame(&mut self, header: &FrameHeader, payload: &[u8]) -> u64 {
        let active = self.active.as_ref().expect("`fits` was asked before");
        let (from, file) = (active.end, active.file.header.id);
        let at = frame_at(from);
        self.checks.last_frame = Some(active.file.header.base + at);
        let encoded = header.encode(Salt { file, at });
        self.write_zeros(at - from);
        let padding = mem(header.bytes()) - HEADER - payload.len();
        let active = self.active.as_mut().expect("`fits` was asked before");
        if mem(header.bytes()) <= active.pen.room() {
            active.pen.write_frame(&encoded, payload, padding);
            self.advance(header.bytes());
        } else {
            self.write(&encoded);
            self.write(payload);
            self.write_zeros(padding as u64);
        }
        self.lag.appended(self.end);
        at
    }

    /// Advances the end of the journal by the `bytes` that were just copied.
    fn advance(&mut self, bytes: u64) {
        let Some(active) = self.active.as_mut() else { return };
        active.end += bytes;
        // Bytes copied into a mapped file have reached the operating system, so `handed` advances unless it lags.
        if active.mapping.is_some() && self.handed == self.end {
            self.handed += bytes;
        }
        self.end += bytes;
        self.appended_bytes += bytes;
    }

    /// Fills the last block up, so that a flush that ends here shares no block with the next one.
    /// `fits` left room for the padding after every append.
    pub(crate) fn pad_block(&mut self) {
        let Some(active) = self.active.as_ref() else { return };
        let at = frame_at(active.end);
        let gap = block_ceil(at) - at;
        if gap == 0 {
            self.write_zeros(at - active.end);
        } else {
            self.put(&mut FrameHeader::pad(gap), &ZEROS[HEADER..mem(gap)]);
        }
    }

    /// Appends at most a block of zeros.
    fn write_zeros(&mut self, bytes: u64) {
        self.write(&ZEROS[..mem(bytes)]);
    }

    fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let active = self.active.as_mut().expect("`fits` was asked before");
            let room = active.pen.room();
            if room == 0 {
                self.next_chunk();
                continue;
            }
            let (now, rest) = bytes.split_at(room.min(bytes.len()));
            active.pen.write(now);
            self.advance(now.len() as u64);
            bytes = rest;
        }
    }

    fn next_chunk(&mut self) {
        let mapping = self.active.as_ref().and_then(|active| active.mapping.clone());
        self.evict();
        let pen = match mapping {
            Some(mapping) => {
                Pen::on(&mapping, 0).expect("`fits` was asked before, and the mapping is as long")
            }
            None => self.tail.fresh_pen(),
        };
        let Some(active) = self.active.as_mut() else { return };
        active.chunk += 1;
        self.tail.keep(&active.file, active.chunk, &pen);
        active.pen = pen;
        self.note_window();
    }

    /// Notes that a window of the active file is full, or begins.
    fn note_window(&mut self) {
        let Some(mapping) = self.active.as_ref().and_then(|it| it.mapping.as_ref()) else { return };
        if !self.unfollowed.last().is_some_and(|last| Arc::ptr_eq(last, mapping)) {
            self.unfollowed.push(Arc::clone(mapping));
        }
    }

    pub(crate) fn evict(&mut self) {
        let active = self.active.as_ref().map(|active| &active.file);
        self.tail.evict(active, self.handed.max(self.durable));
    }

    /// Appended bytes that have not yet reached the operating system.
    pub(crate) fn backlog(&self) -> u64 {
        self.end.saturating_sub(self.handed.max(self.durable))
    }

    /// The active file and the files in `closing`, each with its range of appended bytes from position `from` on.
    pub(crate) fn regions(&self, from: u64) -> Vec<Region> {
        let closing = self.closing.iter().map(|(file, end)| (file, *end));
        let active = self.active.iter().map(|active| (&active.file, self.end));
        closing
            .chain(active)
            .filter_map(|(file, end)| {
                let base = file.header.base;
                let start = from.max(base + FRAMES_AT);
                (start < end).then(|| (Arc::clone(file), start - base, end - base))
            })
            .collect()
    }

    /// Like `regions`, but only the bytes before `end`.
    pub(crate) fn within(&self, from: u64, end: u64) -> Vec<Region> {
        let mut regions = self.regions(from);
        regions.retain(|(file, start, _)| file.header.base + start < end);
        for (file, _, stop) in &mut regions {
            *stop = (*stop).min(end - file.header.base);
        }
        regions
    }
}

/// Bytes that frames of these payloads take at most, wherever the first begins.
pub(crate) fn frames_bytes_max(payloads: impl Iterator<Item = u64>) -> u64 {
    payloads.map(|payload| frame::frame_bytes(payload) + HEADER as u64).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use thetis_types::Durability;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn those_who_wait_for_disk_go_first() {
        let marks = Arc::new(Marks::default());
        let mut writer = Writer::new(1, 0, &Options::default(), Arc::clone(&marks));
        writer.lag.synced(4 * MIB, Duration::from_millis(8));
        (writer.handed, writer.end) = (8 * MIB, 8 * MIB);
        writer.publish();
        assert!(!marks.is_held_back(Durability::Os), "nobody waits");
        writer.lag.put_disk_first(Duration::ZERO);
        writer.publish();
        assert!(marks.is_held_back(Durability::Os) && !marks.is_held_back(Durability::Disk));
        let turn = writer.lag.turn(writer.end, writer.undurable(), Duration::ZERO);
        assert!(turn > Duration::ZERO);
        writer.durable = writer.end - MIB;
        writer.publish();
        assert!(!marks.is_held_back(Durability::Os), "little is in the way");
    }
}
