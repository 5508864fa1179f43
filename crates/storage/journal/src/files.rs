//! The in-memory state of the journal's files: their headers, their cached chunks, and a bounded number of open
//! descriptors.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io::{self, Write as _};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thetis_types::sync::{Mutex, RwLock, quiet};
use thetis_types::{Offset, StreamId};

use crate::disk::{Disk, File, Mapping};
use crate::format::file::{self, FileHeader};
use crate::format::footer::{Fence, ROW, Row, RunRecord, SealedRows};
use crate::format::frame::{FrameHeader, Kind};
use crate::format::mem;
use crate::memory::buffers::{BUFFERS_MAX, Buffers};
use crate::memory::chunk::{CHUNK, Chunk};
use crate::read::sections::Demand;
use crate::recovery::scan::scan;

/// Maximum number of sealed files that are open at once. Descriptors are scarce: a limit of 1024 per process is usual.
const OPEN_FILES_MAX: usize = 256;
/// Bytes of footer rows kept for reads of sealed files.
const ROW_CACHE_BYTES_MAX: usize = 32 << 20;

/// One file.
pub(crate) struct JournalFile {
    pub(crate) header: FileHeader,
    io: Mutex<Option<Arc<dyn File>>>,
    /// The file's memory mapping, until the file is sealed; `None` if the file is written with system calls. It does
    /// not change while frames are appended.
    mapping: Mutex<Option<Arc<Mapping>>>,
    mapped: bool,
    /// Chunks still in memory, by number; `None` where evicted.
    chunks: RwLock<Vec<Option<Arc<Chunk>>>>,
    /// The number of the chunk that [`JournalFile::buffered`] used last, and the bytes that it had then.
    last_shared: Mutex<(usize, Bytes)>,
    /// Streams with frames here; emptied by sealing.
    pub(crate) touched: Mutex<Vec<StreamId>>,
    /// Trim marks in the file.
    pub(crate) trims: Mutex<Vec<(StreamId, Offset)>>,
    /// Damaged ranges in the file.
    pub(crate) fences: Mutex<Vec<Fence>>,
    /// First byte after the last frame; fixed once the file is no longer active.
    data_end: AtomicU64,
    /// A footer ends the file.
    pub(crate) sealed: AtomicBool,
    /// Whether the file was reclaimed. Sealing holds this lock throughout, so that no spare is written after the file's
    /// removal.
    pub(crate) is_reclaimed: Mutex<bool>,
    /// It may be reclaimed without its footer, for which the disk may have no room.
    pub(crate) lacks_room: AtomicBool,
    /// Bytes on disk, footer included; zero until sealed.
    pub(crate) size: AtomicU64,
}

impl JournalFile {
    pub(crate) fn new(header: FileHeader, io: Option<Arc<dyn File>>) -> JournalFile {
        JournalFile {
            header,
            io: Mutex::new(io),
            mapping: Mutex::new(None),
            mapped: false,
            chunks: RwLock::default(),
            last_shared: Mutex::default(),
            touched: Mutex::default(),
            trims: Mutex::default(),
            fences: Mutex::default(),
            data_end: AtomicU64::new(file::FRAMES_AT),
            sealed: AtomicBool::new(false),
            is_reclaimed: Mutex::new(false),
            lacks_room: AtomicBool::new(false),
            size: AtomicU64::new(0),
        }
    }

    /// A file of `size` bytes that has its footer already.
    pub(crate) fn sealed(header: FileHeader, data_end: u64, size: u64) -> JournalFile {
        let (data_end, size, sealed) = (data_end.into(), size.into(), true.into());
        JournalFile { data_end, size, sealed, ..JournalFile::new(header, None) }
    }

    /// Whether a regrouping wrote this file. A regrouped file has no journal positions of its own.
    pub(crate) fn is_regrouped(&self) -> bool {
        self.header.base == 0 && self.header.sequence > 1 && self.sealed.load(Ordering::Acquire)
    }

    /// A fresh file that is written through `mapping`, where there is one.
    pub(crate) fn fresh(
        header: FileHeader,
        io: Arc<dyn File>,
        mapping: Option<Arc<Mapping>>,
    ) -> JournalFile {
        let mapped = mapping.is_some();
        let mapping = Mutex::new(mapping);
        JournalFile { mapping, mapped, ..JournalFile::new(header, Some(io)) }
    }

    /// The file's memory mapping, if it has one.
    pub(crate) fn mapping(&self) -> Option<Arc<Mapping>> {
        self.mapping.lock().clone()
    }

    /// Whether frames are written through a memory mapping. The result stays the same after the mapping is released.
    pub(crate) fn is_mapped(&self) -> bool {
        self.mapped
    }

    /// Releases the mapping. Called once nothing more has to be synced through it.
    pub(crate) fn unmap(&self) {
        self.mapping.lock().take();
    }

    /// The open handle, without opening the file.
    pub(crate) fn io_if_open(&self) -> Option<Arc<dyn File>> {
        self.io.lock().clone()
    }

    /// Closes the file if it is sealed, so that the next read reopens it.
    pub(crate) fn close_if_sealed(&self) {
        if self.sealed.load(Ordering::Acquire) {
            self.io.lock().take();
        }
    }

    pub(crate) fn name(&self) -> String {
        file::name(self.header.sequence)
    }

    /// The range of journal positions that the file covers.
    pub(crate) fn positions(&self) -> Range<u64> {
        self.header.base..self.header.base + self.header.bytes
    }

    pub(crate) fn data_end(&self) -> u64 {
        self.data_end.load(Ordering::Acquire)
    }

    pub(crate) fn set_data_end(&self, at: u64) {
        self.data_end.store(at, Ordering::Release);
    }

    /// Bytes on disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        match self.size.load(Ordering::Acquire) {
            0 => self.header.bytes,
            size => size,
        }
    }

    /// Mirrors chunk `number` in memory.
    pub(crate) fn keep_chunk(&self, number: usize, chunk: Arc<Chunk>) {
        let mut chunks = self.chunks.write();
        if chunks.len() <= number {
            chunks.resize(number + 1, None);
        }
        chunks[number] = Some(chunk);
    }

    pub(crate) fn evict_chunk(&self, number: usize) -> Option<Arc<Chunk>> {
        let chunk = self.chunks.write().get_mut(number)?.take();
        // A chunk that is still shared can be neither reused nor freed.
        self.last_shared.lock().1 = Bytes::new();
        chunk
    }

    pub(crate) fn chunk(&self, number: usize) -> Option<Arc<Chunk>> {
        self.chunks.read().get(number)?.clone()
    }

    /// Chunk `number`, if readers are to use it instead of the file.
    pub(crate) fn chunk_to_read(&self, number: usize) -> Option<Arc<Chunk>> {
        self.chunk(number).filter(|chunk| !chunk.is_let_go())
    }

    /// The bytes of `range` without a copy, if they lie in one chunk that is not mapped.
    ///
    /// PERF: sharing a chunk allocates, and slicing does not. So the readers of one flush slice the same `Bytes`.
    pub(crate) fn buffered(&self, range: Range<u64>) -> Option<Bytes> {
        let (number, start) = (mem(range.start / CHUNK as u64), mem(range.start % CHUNK as u64));
        let end = start + mem(range.end - range.start);
        if self.mapped || end > CHUNK {
            return None;
        }
        let (last_number, bytes) = &mut *self.last_shared.lock();
        if *last_number != number || bytes.len() < end {
            (*last_number, *bytes) = (number, self.chunk(number)?.share_published());
        }
        Some(bytes.slice(start..end))
    }

    /// The bytes of `range` from memory: a slice if they lie in one chunk, otherwise a copy. `None` if some were
    /// evicted. The `Trust` says whether the bytes may have been reloaded from a device, in which case their checksum
    /// must be verified.
    pub(crate) fn cached(&self, range: Range<u64>, buffers: &Buffers) -> Option<(Bytes, Trust)> {
        let size = CHUNK as u64;
        let (first, last) = (range.start / size, range.end.saturating_sub(1) / size);
        let inside = |chunk: u64| {
            let base = chunk * size;
            mem(range.start.max(base) - base)..mem(range.end.min(base + size) - base)
        };
        if first == last || range.is_empty() {
            let chunk = self.chunk_to_read(mem(first))?;
            let trust = Trust::of(&chunk);
            return Some((chunk.share(inside(first)), trust));
        }
        let chunks: Vec<_> =
            (first..=last).map(|it| self.chunk_to_read(mem(it))).collect::<Option<_>>()?;
        let copy = buffers.fill(mem(range.end - range.start), |mut into| {
            let mut parts = (first..).zip(&chunks).map(|(number, it)| it.bytes(inside(number)));
            parts.try_for_each(|part| into.write_all(part).ok())
        })?;
        Some((copy, chunks.iter().map(|chunk| Trust::of(chunk)).max()?))
    }
}

/// Where bytes come from, which determines whether their checksum must be verified.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trust {
    /// Our own memory, from which the checksum was computed.
    Memory,
    /// Bytes that may have been read from a device.
    Disk,
}

impl Trust {
    fn of(chunk: &Chunk) -> Trust {
        if chunk.is_mapped() { Trust::Disk } else { Trust::Memory }
    }
}

/// How much [`Handles`] keeps.
#[derive(Clone, Copy)]
pub(crate) struct CacheLimits {
    pub(crate) open_files: usize,
    pub(crate) row_bytes: usize,
    pub(crate) buffers: usize,
}

impl Default for CacheLimits {
    fn default() -> CacheLimits {
        CacheLimits {
            open_files: OPEN_FILES_MAX,
            row_bytes: ROW_CACHE_BYTES_MAX,
            buffers: BUFFERS_MAX,
        }
    }
}

/// The caches and open descriptors of sealed files, each within a limit.
#[derive(Default)]
pub(crate) struct Handles {
    limits: quiet::Mutex<CacheLimits>,
    /// Buffers for large reads.
    pub(crate) buffers: Buffers,
    /// Which sections of files are worth reading whole into `buffers`.
    pub(crate) demand: Mutex<Demand>,
    open: Mutex<VecDeque<Weak<JournalFile>>>,
    rows: Mutex<RowCache>,
}

#[derive(Default)]
struct RowCache {
    rows: HashMap<(u64, u64), Arc<SealedRows>>,
    order: VecDeque<(u64, u64)>,
    /// Runs whose frames are damaged too. Each attempt would read their file again.
    unrebuilt: HashSet<(u64, u64)>,
    bytes: usize,
}

impl RowCache {
    /// Keeps the newest rows in any case.
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes && self.order.len() > 1 {
            let Some(oldest) = self.order.pop_front() else { break };
            if let Some(rows) = self.rows.remove(&oldest) {
                self.bytes -= rows.bytes();
            }
        }
    }
}

impl Handles {
    /// Applies `limits`, also to what is kept now.
    pub(crate) fn set_limits(&self, limits: CacheLimits) {
        *self.limits.lock() = limits;
        self.buffers.set_count_max(limits.buffers);
        self.rows.lock().shrink_to(limits.row_bytes);
        if self.open.lock().len() > limits.open_files {
            self.close();
        }
    }

    /// The open handle of `file`. Opens the file if necessary.
    pub(crate) fn io(&self, disk: &dyn Disk, file: &Arc<JournalFile>) -> io::Result<Arc<dyn File>> {
        match self.try_io(disk, file) {
            // This attempt may have been the first to find descriptors scarce.
            Err(_) if disk.lacks_descriptors() => self.try_io(disk, file),
            opened => opened,
        }
    }

    fn try_io(&self, disk: &dyn Disk, file: &Arc<JournalFile>) -> io::Result<Arc<dyn File>> {
        if disk.lacks_descriptors() && file.io.lock().is_none() {
            // Close sealed files, or reads would use up the reserved descriptors, one for each file.
            self.close();
        }
        let mut slot = file.io.lock();
        if let Some(io) = &*slot {
            return Ok(Arc::clone(io));
        }
        let io = disk.open(&file.name())?;
        *slot = Some(Arc::clone(&io));
        drop(slot);
        self.opened(file);
        Ok(io)
    }

    /// Takes over the handle with which `file` was written. It has two descriptors, so a journal that shares them closes it.
    pub(crate) fn sealed(&self, file: &Arc<JournalFile>) {
        let is_sharing = self.limits.lock().open_files < OPEN_FILES_MAX;
        if is_sharing { Handles::close_file(file) } else { self.opened(file) }
    }

    /// Counts a file among the open ones that may be closed when there are too many.
    pub(crate) fn opened(&self, file: &Arc<JournalFile>) {
        let mut open = self.open.lock();
        open.push_back(Arc::downgrade(file));
        let surplus = match open.len() > self.limits.lock().open_files {
            true => open.pop_front(),
            false => None,
        };
        drop(open);
        if let Some(surplus) = surplus.and_then(|surplus| surplus.upgrade()) {
            surplus.io.lock().take();
        }
    }

    /// Closes all sealed files. A read opens its file again.
    pub(crate) fn close(&self) {
        let open = std::mem::take(&mut *self.open.lock());
        for file in open.iter().filter_map(Weak::upgrade) {
            file.io.lock().take();
        }
    }

    /// Closes a file that is no longer flushed. Sealing or a read opens it again.
    pub(crate) fn close_file(file: &JournalFile) {
        file.io.lock().take();
    }

    /// Bytes of rows and buffers that are kept for later reads.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.rows.lock().bytes + self.buffers.bytes()
    }

    /// Frees the cached rows and the unused buffers.
    pub(crate) fn drop_caches(&self) {
        *self.rows.lock() = RowCache::default();
        self.buffers.shrink_to(0);
    }

    /// Drops the cached rows of a removed file. Otherwise they would stay until newer rows evict them.
    pub(crate) fn forget_rows(&self, sequence: u64) {
        let mut cache = self.rows.lock();
        let RowCache { rows, order, bytes, .. } = &mut *cache;
        order.retain(|key| key.0 != sequence);
        rows.retain(|key, rows| {
            let stays = key.0 != sequence;
            *bytes -= if stays { 0 } else { rows.bytes() };
            stays
        });
    }

    /// The rows of a sealed run.
    ///
    /// # Errors
    /// `InvalidData` with the flaw when they do not match their checksum.
    pub(crate) fn rows(
        &self,
        disk: &dyn Disk,
        file: &Arc<JournalFile>,
        run: &RunRecord,
    ) -> io::Result<Arc<SealedRows>> {
        let key = (file.header.sequence, run.rows_at);
        if let Some(rows) = self.rows.lock().rows.get(&key) {
            return Ok(Arc::clone(rows));
        }
        // `rows` times the row size was checked to lie inside the file when the footer was read.
        let bytes = u64::from(run.rows) * ROW as u64;
        let bytes = crate::disk::read_vec(&*self.io(disk, file)?, run.rows_at, bytes)?;
        let rows = SealedRows::check(bytes, run)
            .map_err(|flaw| io::Error::new(io::ErrorKind::InvalidData, flaw))?;
        Ok(self.keep_rows(key, rows))
    }

    /// The rows of a run from its frames, if their headers are intact. Reads the whole file. The run's checksum proves the
    /// result, and the file stays as it is.
    pub(crate) fn rebuild_rows(
        &self,
        disk: &dyn Disk,
        file: &Arc<JournalFile>,
        run: &RunRecord,
    ) -> Option<Arc<SealedRows>> {
        let key = (file.header.sequence, run.rows_at);
        if self.rows.lock().unrebuilt.contains(&key) {
            return None;
        }
        let scan = scan(&*self.io(disk, file).ok()?, file.header.id, Some(file.data_end())).ok()?;
        let mut frames = scan.frames;
        frames.extend(scan.flaws.iter().filter_map(|flaw| Some((flaw.at, flaw.header?))));
        frames.retain(|(_, it)| {
            it.stream == run.stream
                && it.record_count > 0
                && (it.kind == Kind::Relocated) == run.relocated
                && (run.first..run.end).contains(&it.base_offset)
        });
        frames.sort_by_key(|(at, _)| *at);
        let mut bytes = Vec::new();
        for (at, FrameHeader { base_offset, payload_bytes, record_count, max_timestamp, .. }) in
            frames
        {
            Row { base: base_offset, at, payload_bytes, record_count, max_timestamp }
                .encode(&mut bytes);
        }
        let Ok(rows) = SealedRows::check(bytes, run) else {
            self.rows.lock().unrebuilt.insert(key);
            return None;
        };
        tracing::warn!(
            file = file.name(),
            "damaged index rows were rebuilt from their frames; check the disk"
        );
        Some(self.keep_rows(key, rows))
    }

    fn keep_rows(&self, key: (u64, u64), rows: SealedRows) -> Arc<SealedRows> {
        let rows = Arc::new(rows);
        let mut cache = self.rows.lock();
        if cache.rows.insert(key, Arc::clone(&rows)).is_none() {
            cache.order.push_back(key);
            cache.bytes += rows.bytes();
        }
        cache.shrink_to(self.limits.lock().row_bytes);
        rows
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::{Durability, Offset, StreamId};

    use super::*;
    use crate::journal::Journal;
    use crate::options::Options;
    use crate::sim::{SimDisk, append_next};

    #[test]
    fn rows_go_with_their_file() {
        let disk = SimDisk::new(1);
        let open = || Journal::open(Arc::new(disk.clone()), Options::default()).unwrap().0;
        let journal = open();
        let at = append_next(&journal.log(StreamId(1)), |_| Bytes::from_static(b"entry")).unwrap();
        journal.wait(at, Durability::Disk).unwrap();
        journal.close().unwrap();
        let journal = open();
        let log = journal.log(StreamId(1));
        log.read(Offset(0), Offset(1), 1).unwrap();
        let cached = || journal.shared.handles.rows.lock().bytes;
        assert_eq!(cached(), ROW);
        log.discard();
        assert_eq!(journal.reclaim().unwrap().removed_files, 1);
        assert_eq!(cached(), 0);
        assert!(journal.shared.handles.rows.lock().order.is_empty());
    }
}
