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
use std::time::Duration;

use thetis_types::{Durability, Offset, StreamId};

use crate::disk::Mapping;
use crate::error::FlushError;
use crate::files::JournalFile;
use crate::format::file::FRAMES_AT;
use crate::format::frame::{self, FrameHeader, HEADER, Salt, ZEROS, frame_at};
use crate::format::{BLOCK, block_ceil, mem};
use crate::memory::chunk::{CHUNK, Chunk, Pen};
use crate::options::Options;
use crate::write::backpressure::{Lag, Undurable};
use crate::write::check_schedule::CheckSchedule;
use crate::write::commit_delay::Gather;
use crate::write::parked::Parked;
use crate::write::watermarks::Marks;

/// Chunks kept for reuse; the rest goes back to the allocator.
const POOL_CHUNKS_MAX: usize = 8;

/// If a file fills in less than this time, [`BUSY_AHEAD`] files are prepared ahead. One is normally enough, but the
/// device or the processor is sometimes busy, and the extra files cover those delays. An idle journal uses the space of
/// only one prepared file.
const BUSY_FILE_TIME: Duration = Duration::from_secs(2);
/// Number of files prepared ahead in a busy journal. If files fill faster than one is made, they are made in parallel.
const BUSY_AHEAD: usize = 3;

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

/// The state of the request for a new file, shared by appends and the preparer.
pub(crate) enum Next {
    /// No append is waiting.
    Idle,
    /// An append waits for a file with room for this many bytes of frames.
    Wanted(u64),
    /// The file could not be created; `full` says whether the disk was out of space.
    Failed { full: bool, reason: Arc<str> },
}

/// A callback that receives the result of a flush.
pub(crate) type Then = Box<dyn FnOnce(Result<(), FlushError>) + Send>;
/// A callback that is ready to run, with its result.
pub(crate) type Callback = (Then, Result<(), FlushError>);

/// A direct flush in progress. Flushes finish in any order, but advance `durable` in the order they began.
pub(crate) struct Flight {
    pub(crate) number: u64,
    pub(crate) end: u64,
    pub(crate) done: bool,
}

/// A thread or callback that waits for a position.
pub(crate) struct Waiter {
    pub(crate) at: u64,
    pub(crate) level: Durability,
    pub(crate) who: Who,
}

pub(crate) enum Who {
    Thread(Arc<Parked>),
    Callback(Then),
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
    /// Whether the preparer has nothing to do.
    pub(crate) is_preparer_idle: bool,
    /// Prepared files that turned out too small, to be removed.
    pub(crate) unwanted: Vec<Arc<JournalFile>>,
    /// Files prepared ahead, and how many there should be.
    pub(crate) prepared: VecDeque<Arc<JournalFile>>,
    pub(crate) ahead: usize,
    /// When the active file became active.
    since: Duration,
    /// The append that holds the lock has switched to a new file.
    pub(crate) rolled_over: bool,
    pub(crate) next: Next,
    /// The error, if preparing the last file failed because the disk was full.
    pub(crate) full: Option<Arc<str>>,
    pub(crate) next_sequence: u64,
    pub(crate) next_base: u64,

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
    pub(crate) waiters: VecDeque<Waiter>,
    pub(crate) ready: VecDeque<Callback>,
    pub(crate) draining: bool,
    /// An event loop is to flush for the callbacks that wait for `disk`.
    pub(crate) is_in_loop: bool,
    /// The thread whose turn that flush is waiting for, and since when.
    pub(crate) loop_turn: Option<(std::thread::ThreadId, Duration)>,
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

    cached: VecDeque<(Arc<JournalFile>, usize)>,
    cached_bytes_max: u64,
    pool: Vec<Arc<Chunk>>,
    /// Windows of mapped files evicted from the tail cache, each with its offset in the file. The sealer releases them,
    /// outside the lock.
    pub(crate) evicted: Vec<(Arc<JournalFile>, u64, Arc<Chunk>)>,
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
            is_preparer_idle: false,
            unwanted: Vec::new(),
            prepared: VecDeque::new(),
            ahead: 0,
            since: Duration::ZERO,
            rolled_over: false,
            next: Next::Idle,
            full: None,
            next_sequence,
            next_base,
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
            waiters: VecDeque::new(),
            ready: VecDeque::new(),
            draining: false,
            is_in_loop: false,
            loop_turn: None,
            gather: Gather::default(),
            ticker_idle: false,
            records_end: 0,
            checks: CheckSchedule::default(),
            poisoned: None,
            halted: None,
            closed: false,
            stop: false,
            cached: VecDeque::new(),
            cached_bytes_max: options.tail_cache_bytes,
            pool: Vec::new(),
            evicted: Vec::new(),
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
        !mapped && self.prepared.iter().any(|file| file.is_mapped() && has_room(file, bytes))
    }

    /// Decides how many files to keep prepared. Called at time `now`, when the active file is left.
    pub(crate) fn plan_ahead(&mut self, file_bytes: u64, now: Duration) {
        let took = now.saturating_sub(std::mem::replace(&mut self.since, now));
        let filled = self.active.as_ref().map_or(0, |active| active.end);
        // A file that was small, or was left early, is no sign of a busy journal.
        let is_busy = filled >= file_bytes / 2 && took < BUSY_FILE_TIME;
        self.ahead = if is_busy { BUSY_AHEAD } else { 1 };
    }

    /// Bytes of frames that the next file to prepare must have room for, if there is to be one.
    pub(crate) fn wanted(&self) -> Option<u64> {
        match self.next {
            Next::Wanted(bytes) => Some(bytes),
            Next::Idle => (self.prepared.len() < self.ahead).then_some(0),
            Next::Failed { .. } => None,
        }
    }

    /// How many files to prepare at once, when there is one to prepare.
    pub(crate) fn missing(&self) -> usize {
        self.ahead.saturating_sub(self.prepared.len()).max(1)
    }

    /// Takes the next prepared file with room for `bytes` of frames; a mapped one if `has_better` is true. Prepared
    /// files before it are discarded, because files must be used in sequence order.
    pub(crate) fn take_prepared(&mut self, bytes: u64) -> Option<Arc<JournalFile>> {
        let better = self.has_better(bytes);
        while let Some(file) = self.prepared.pop_front() {
            if has_room(&file, bytes) && (file.is_mapped() || !better) {
                return Some(file);
            }
            self.unwanted.push(file);
        }
        None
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
                let mut pen = self.fresh_pen();
                pen.write(&ZEROS); // stands for the header block, not written from here
                pen
            }
        };
        file.keep_chunk(0, Arc::clone(pen.chunk()));
        self.cached.push_back((Arc::clone(&file), 0));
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
        let pen = match mapping {
            Some(mapping) => {
                self.evict();
                Pen::on(&mapping, 0).expect("`fits` was asked before, and the mapping is as long")
            }
            None => self.fresh_pen(),
        };
        let Some(active) = self.active.as_mut() else { return };
        active.chunk += 1;
        active.file.keep_chunk(active.chunk, Arc::clone(pen.chunk()));
        self.cached.push_back((Arc::clone(&active.file), active.chunk));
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

    /// When the tail cache is full, evicts the oldest chunks whose bytes have reached the operating system.
    fn evict(&mut self) {
        let full = |cached: usize| (cached as u64 + 1) * CHUNK as u64 > self.cached_bytes_max;
        while full(self.cached.len()) {
            let Some((file, number)) = self.cached.front() else { break };
            let end = file.header.base + (*number as u64 + 1) * CHUNK as u64;
            let active = self.active.as_ref().is_some_and(|active| Arc::ptr_eq(&active.file, file));
            let gone = if active { end } else { file.header.base + file.data_end() };
            if gone > self.handed.max(self.durable) {
                break;
            }
            match file.evict_chunk(*number) {
                Some(chunk) if chunk.is_mapped() => {
                    let at = *number as u64 * CHUNK as u64;
                    self.evicted.push((Arc::clone(file), at, chunk));
                }
                Some(chunk) if self.pool.len() < POOL_CHUNKS_MAX => self.pool.push(chunk),
                _ => {}
            }
            self.cached.pop_front();
        }
    }

    /// A pen on recycled memory when there is some.
    fn fresh_pen(&mut self) -> Pen {
        self.evict();
        let mut held = Vec::new();
        let mut found = None;
        while found.is_none()
            && let Some(chunk) = self.pool.pop()
        {
            match Arc::strong_count(&chunk) {
                1 => found = Pen::reuse(chunk),
                _ => held.push(chunk),
            }
        }
        self.pool.append(&mut held);
        found.unwrap_or_else(Pen::new)
    }

    /// Evicts the chunks of a file that is being deleted. Returns them, so that the caller can drop them outside the
    /// lock.
    pub(crate) fn forget_chunks(&mut self, file: &Arc<JournalFile>) -> Vec<Arc<Chunk>> {
        let is_its = |other: &Arc<JournalFile>| Arc::ptr_eq(other, file);
        let cached = self.cached.iter().filter(|(other, _)| is_its(other));
        let mut chunks: Vec<_> = cached.filter_map(|(_, chunk)| file.evict_chunk(*chunk)).collect();
        self.cached.retain(|(other, _)| !is_its(other));
        let evicted = self.evicted.extract_if(.., |(other, ..)| is_its(other));
        chunks.extend(evicted.map(|(_, _, chunk)| chunk));
        chunks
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

/// Whether frames of at most `bytes` fit into a fresh file.
fn has_room(file: &JournalFile, bytes: u64) -> bool {
    file_bytes_for(bytes) <= file.header.bytes
}

/// The size that a new file needs so that [`Writer::fits`] accepts `bytes` of frames after the initial frame, which
/// names the preceding file.
pub(crate) fn file_bytes_for(bytes: u64) -> u64 {
    (FRAMES_AT + HEADER as u64 + BLOCK).saturating_add(bytes)
}

/// Bytes that frames of these payloads take at most, wherever the first begins.
pub(crate) fn frames_bytes_max(payloads: impl Iterator<Item = u64>) -> u64 {
    payloads.map(|payload| frame::frame_bytes(payload) + HEADER as u64).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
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
