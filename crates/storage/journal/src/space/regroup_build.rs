//! Writes the files of a regrouping under temporary names. It needs no open journal, so a replica can build them from
//! its own files. `regroup` publishes them.
//!
//! 1. The footers of the sources say where each frame will stand. The new files get their headers and footers.
//! 2. Each source is read once, from start to end. Its frames are checked and go to the buffers of their runs.

use std::io::{self, IoSlice};
use std::sync::Arc;

use thetis_types::crc::crc32c;
use thetis_types::{ColdSort, HeadVersion, Offset, planted, resize_zeroed, within_reach};

use crate::disk::{Disk, File, Promise, ReadBuffer, read_vec};
use crate::error::RegroupError;
use crate::format::file::{self, FRAMES_AT, FileHeader};
use crate::format::footer::{self, Footer, ROW, Row, RunRecord, SealedRows};
use crate::format::frame::{FrameHeader, HEADER, Kind, Salt, frame_at, frame_bytes};
use crate::format::{block_ceil, block_floor, mem};
use crate::memory::buffers::Buffers;
use crate::recovery::examine::{read_footer, read_header};
use crate::recovery::integrity::is_damage;
use crate::space::pace::Pace;
use crate::space::reclaim_policy::FREE_FILES_MIN;
use crate::space::regroup_plan::{Plan, SEQUENCES, unfinished_name};

/// Bytes read or written at once. The step is small because a flush has to wait for the device's current request.
const STEP_BYTES: u64 = 256 << 10;
/// Total memory for frames that wait to be written. It is divided among the streams, so it sets the size of a write.
const BUFFER_BYTES: u64 = 64 << 20;
/// Entries after which a new run begins. A reader loads all rows of a run at once.
const RUN_ROWS: u64 = 2_048;

/// Finished files that are not published yet. Dropping this removes the ones that still have their temporary names.
pub struct Regrouped {
    disk: Arc<dyn Disk>,
    pub(crate) files: Vec<Built>,
    /// A checksum of the new files. It is equal on two replicas if their files are equal.
    pub digest: u32,
}

pub(crate) struct Built {
    pub(crate) header: FileHeader,
    pub(crate) footer: Footer,
    pub(crate) size: u64,
}

impl Drop for Regrouped {
    fn drop(&mut self) {
        for file in &self.files {
            // If this fails, the next open removes the file.
            let _ = self.disk.remove(&unfinished_name(file.header.id));
        }
    }
}

/// Executes an encoded plan on `disk`. Calls `goes_on` after each read and write; an error from it aborts the build.
///
/// # Errors
/// [`RegroupError`], including any error of `goes_on`. No new file is left.
pub fn build_regrouped(
    disk: &Arc<dyn Disk>,
    plan: &[u8],
    bytes_per_second: u64,
    goes_on: &mut dyn FnMut() -> io::Result<()>,
) -> Result<Regrouped, RegroupError> {
    let plan = Plan::decode(plan).ok_or_else(|| io::Error::other("the plan is not understood"))?;
    let mut builder = Builder {
        plan: &plan,
        files: Vec::new(),
        built: Regrouped { disk: Arc::clone(disk), files: Vec::new(), digest: 0 },
        lanes: Vec::new(),
        aligned: ReadBuffer::default(),
        pace: Pace::new(&**disk, bytes_per_second),
        goes_on,
    };
    let (mut sources, mut pieces) = (Vec::new(), Vec::new());
    for (place, (sequence, id)) in plan.sources.iter().enumerate() {
        let (source, runs) = builder.open(*sequence, *id)?;
        let piece = |run: RunRecord| {
            let start = *plan.starts.get(&run.stream).filter(|start| **start < run.end)?;
            Some(Piece { source: place, run, start, lane: 0 })
        };
        pieces.extend(runs.into_iter().filter_map(piece));
        sources.push(source);
    }
    builder.check_room(2 * pieces.iter().map(|it| it.run.bytes).sum::<u64>())?;
    pieces.sort_by_key(|it| (it.run.stream, it.run.first, it.source));
    builder.lay_out(&sources, &mut pieces)?;
    pieces.cold_sort_by_key(|it| it.source);
    for pieces in pieces.chunk_by(|one, next| one.source == next.source) {
        builder.copy(&sources[pieces[0].source], pieces)?;
    }
    assert!(builder.lanes.iter().all(|it| it.at == it.end), "both passes read the same rows");
    for io in builder.files.iter().filter(|_| !planted("regroup: the new files are not flushed")) {
        io.sync()?;
        (builder.goes_on)()?;
    }
    Ok(builder.built)
}

/// A file that is copied.
struct Source {
    header: FileHeader,
    io: Arc<dyn File>,
}

/// The entries of a source's run that end after `start`.
struct Piece {
    source: usize,
    run: RunRecord,
    start: Offset,
    lane: usize,
}

/// The write buffer for one run of a new file.
struct Lane {
    file: usize,
    /// The file offset at which `buffer` starts, and the offset at which the run ends.
    at: u64,
    end: u64,
    buffer: Vec<u8>,
}

struct Builder<'a> {
    plan: &'a Plan,
    files: Vec<Arc<dyn File>>,
    built: Regrouped,
    lanes: Vec<Lane>,
    /// A block-aligned buffer, as direct writes require.
    aligned: ReadBuffer,
    pace: Pace,
    goes_on: &'a mut dyn FnMut() -> io::Result<()>,
}

fn damaged(sequence: u64, why: impl ToString) -> RegroupError {
    RegroupError::Damaged { file: file::name(sequence), why: why.to_string() }
}

fn unreadable(sequence: u64, error: io::Error) -> RegroupError {
    if is_damage(&error) { damaged(sequence, error) } else { error.into() }
}

impl Source {
    /// The rows of `piece`, and its run's record adjusted to begin at the first of those rows.
    fn rows(&self, piece: &Piece) -> Result<(Vec<Row>, RunRecord), RegroupError> {
        let (sequence, mut run) = (self.header.sequence, piece.run);
        let bytes = read_vec(&*self.io, run.rows_at, u64::from(run.rows) * ROW as u64);
        let bytes = bytes.map_err(|error| unreadable(sequence, error))?;
        let all = SealedRows::check(bytes, &run).map_err(|flaw| damaged(sequence, flaw))?;
        let skipped = all.seek(piece.start);
        for row in all.iter().take(skipped) {
            run.first = row.end();
            run.first_version = run.first_version.next();
            run.bytes_before += u64::from(row.payload_bytes);
        }
        Ok((all.iter().skip(skipped).collect(), run))
    }
}

/// Whether the entries of `next` go on where those of `run` end.
fn continues(run: &RunRecord, next: &RunRecord) -> bool {
    (run.stream, run.epoch, run.end) == (next.stream, next.epoch, next.first)
        && HeadVersion(run.first_version.0 + u64::from(run.rows)) == next.first_version
        && run.bytes_before + run.bytes == next.bytes_before
}

impl Builder<'_> {
    /// Accounts for `bytes` of I/O: limits the rate, and checks whether to continue.
    fn step(&mut self, bytes: u64) -> io::Result<()> {
        self.pace.wait(&*self.built.disk, bytes);
        (self.goes_on)()
    }

    /// Fails if writing `bytes` more would leave the disk too full for appends.
    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let needed = bytes.saturating_add(self.plan.file_bytes.saturating_mul(FREE_FILES_MIN));
        match self.built.disk.free_bytes()? >= needed {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    /// Opens a source file and returns its runs. Also loads its rows into the page cache, because they are later read
    /// in the order of their streams, not of the file.
    fn open(&mut self, sequence: u64, id: u64) -> Result<(Source, Vec<RunRecord>), RegroupError> {
        let read = || {
            let io = self.built.disk.open(&file::name(sequence))?;
            let size = io.len()?;
            let found = (read_header(&*io, size, sequence)?, read_footer(&*io, id, size)?);
            Ok((io, size, found))
        };
        let (io, size, found) = read().map_err(|error| unreadable(sequence, error))?;
        let (header, footer) = match found {
            (Ok((header, _)), Ok(footer)) => (header, footer),
            (Err(flaw), _) | (_, Err(flaw)) => return Err(damaged(sequence, flaw)),
        };
        for at in (footer.data_end..size).step_by(mem(STEP_BYTES)) {
            let end = size.min(at + STEP_BYTES);
            io.will_read(at..end);
            self.step(end - at)?;
        }
        Ok((Source { header, io }, footer.runs))
    }

    /// Assigns each of `pieces`, in order, its position in the new files, and creates those files.
    fn lay_out(&mut self, sources: &[Source], pieces: &mut [Piece]) -> Result<(), RegroupError> {
        let empty = || Footer { data_end: FRAMES_AT, ..Footer::default() };
        let (mut footer, mut all_rows, mut source_before) = (empty(), Vec::new(), 0);
        for piece in pieces {
            if footer.data_end >= self.plan.file_bytes {
                self.create(std::mem::replace(&mut footer, empty()), &all_rows)?;
                all_rows.clear();
            }
            let (rows, run) = sources[piece.source].rows(piece)?;
            // A lane takes its frames in the order in which the sources are read.
            let goes_on = footer.runs.last().is_some_and(|last| {
                source_before < piece.source
                    && u64::from(last.rows) < within_reach(RUN_ROWS, 8)
                    && continues(last, &run)
            });
            if !goes_on {
                let (rows, bytes, max_timestamp) = (0, 0, i64::MIN);
                footer.runs.push(RunRecord { rows, bytes, max_timestamp, relocated: true, ..run });
                let (file, at) = (self.files.len(), footer.data_end);
                self.lanes.push(Lane { file, at, end: at, buffer: Vec::new() });
            }
            let run = footer.runs.last_mut().expect("one goes on, or was begun");
            for row in rows {
                let at = frame_at(footer.data_end);
                footer.data_end = at + frame_bytes(u64::from(row.payload_bytes));
                (run.rows, run.end) = (run.rows + 1, row.end());
                run.bytes += u64::from(row.payload_bytes);
                run.max_timestamp = run.max_timestamp.max(row.max_timestamp);
                all_rows.push(Row { at, ..row });
            }
            (piece.lane, source_before) = (self.lanes.len() - 1, piece.source);
            self.lanes[piece.lane].end = footer.data_end;
        }
        if !footer.runs.is_empty() {
            self.create(footer, &all_rows)?;
        }
        Ok(())
    }

    /// Creates the next file with its header and footer, but no frames yet.
    fn create(&mut self, mut footer: Footer, rows: &[Row]) -> io::Result<()> {
        let (file, number) = (self.files.len(), self.files.len() as u64);
        if number == SEQUENCES {
            return Err(io::Error::other(format!("the plan needs more than {SEQUENCES} files")));
        }
        let id = self.plan.first_id.wrapping_add(number);
        let (footer_at, bytes) = footer::encode(id, &mut footer, rows);
        let size = footer_at + bytes.len() as u64;
        let sequence = self.plan.first_sequence + number;
        let header = FileHeader { id, sequence, base: 0, bytes: block_ceil(size) };
        // The last checksum covers the tables, and they cover the rows.
        self.built.digest = crc32c::crc32c_append(self.built.digest, &bytes[bytes.len() - 4..]);
        self.built.files.push(Built { header, footer, size });
        self.files.push(self.built.disk.create(&unfinished_name(id), size)?);
        self.write(file, 0, &header.encode())?;
        self.write(file, footer_at, &bytes)
    }

    /// Copies the `pieces` of one source.
    fn copy(&mut self, source: &Source, pieces: &[Piece]) -> Result<(), RegroupError> {
        let (sequence, buffers) = (source.header.sequence, Buffers::default());
        let mut frames = Vec::new();
        for piece in pieces {
            frames.extend(source.rows(piece)?.0.into_iter().map(|row| (row, piece)));
        }
        frames.sort_unstable_by_key(|(row, _)| row.at);
        let end_of = |row: &Row| row.at + HEADER as u64 + u64::from(row.payload_bytes);
        let mut rest = &frames[..];
        while let Some((Row { at: start, .. }, _)) = rest.first() {
            self.check_room(0)?;
            let count = rest.partition_point(|(row, _)| end_of(row) <= start + STEP_BYTES);
            let now = rest.split_off(..count.max(1)).expect("it has so many");
            let range = *start..end_of(&now[now.len() - 1].0);
            let bytes = buffers.read_past_cache(&*source.io, range.clone());
            let bytes = bytes.map_err(|error| unreadable(sequence, error))?;
            self.step(range.end - range.start)?;
            for (row, piece) in now {
                let frame = &bytes[mem(row.at - start)..mem(end_of(row) - start)];
                let salt = Salt { file: source.header.id, at: row.at };
                let header = FrameHeader::decode(frame, salt).ok().filter(|it| {
                    (it.stream, it.base_offset) == (piece.run.stream, row.base)
                        && it.payload_bytes == row.payload_bytes
                        && it.payload_crc == crc32c(&frame[HEADER..])
                });
                let wrong = || damaged(sequence, format!("the frame at byte {} is wrong", row.at));
                self.put(piece.lane, header.ok_or_else(wrong)?, &frame[HEADER..])?;
            }
        }
        source.io.forget(0..source.io.len()?);
        Ok(())
    }

    /// Adds the next frame to a lane, and writes the lane's buffer when it is full or the run is complete.
    fn put(&mut self, number: usize, header: FrameHeader, payload: &[u8]) -> io::Result<()> {
        let share = within_reach(BUFFER_BYTES, 32 << 10) / self.plan.starts.len() as u64;
        let (share, lane) = (share.min(STEP_BYTES), &mut self.lanes[number]);
        let at = frame_at(lane.at + lane.buffer.len() as u64);
        let end = at + header.bytes();
        if lane.buffer.capacity() < mem(end - lane.at) {
            let bytes = (end - lane.at).max(share.min(lane.end - lane.at));
            lane.buffer.reserve_exact(mem(bytes) - lane.buffer.len());
        }
        let salt = Salt { file: self.built.files[lane.file].header.id, at };
        let header = FrameHeader { kind: Kind::Relocated, durable: 0, ..header };
        resize_zeroed(&mut lane.buffer, mem(at - lane.at));
        lane.buffer.extend_from_slice(&header.encode(salt));
        lane.buffer.extend_from_slice(payload);
        resize_zeroed(&mut lane.buffer, mem(end - lane.at));
        if end < lane.end && end + header.bytes() - lane.at <= share {
            return Ok(());
        }
        let until =
            if end < lane.end && block_floor(end) > lane.at { block_floor(end) } else { end };
        let rest = lane.buffer.split_off(mem(until - lane.at));
        let (file, bytes) = (lane.file, std::mem::replace(&mut lane.buffer, rest));
        let at = std::mem::replace(&mut lane.at, until);
        self.write(file, at, &bytes)
    }

    /// Writes whole blocks directly, because large writes from the page cache would delay flushes. A block that two
    /// runs share is written through the page cache.
    fn write(&mut self, file: usize, mut at: u64, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let left = bytes.len() as u64;
            let (count, promise) = match (block_ceil(at) - at, block_floor(left)) {
                (0, 0) => (left, Promise::Handed),
                (0, whole) => (whole.min(STEP_BYTES), Promise::Nothing),
                (to_border, _) => (to_border.min(left), Promise::Handed),
            };
            let now = &mut self.aligned[..mem(count)];
            now.copy_from_slice(bytes.split_off(..mem(count)).expect("it has so many"));
            self.files[file].write_at(&[IoSlice::new(now)], at, promise)?;
            at += count;
            self.step(count)?;
        }
        Ok(())
    }
}
