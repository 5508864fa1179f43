//! Reading entries: finds their rows, fetches their frames (`fetch`) and checks them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thetis_types::crc::crc32c;
use thetis_types::{
    AttemptId, Epoch, HeadVersion, Offset, OffsetRange, StoredEntry, StreamId, turn,
};

use crate::error::ReadError;
use crate::files::{JournalFile, Trust};
use crate::format::footer::{ROW, Row, SealedRows};
use crate::format::frame::{FrameHeader, HEADER, Kind, Salt};
use crate::format::mem;
use crate::index::{Index, Rows, Run};
use crate::journal::Log;
use crate::memory::prefetch::prefetch;
use crate::read::fetch::{Fetched, Part, has_sections};
use crate::read::lost_file::retry_if_moved;
use crate::read::sections::{self, Section, Want};
use crate::recovery::sources::{LocalSource, Sources};

/// Frames that are on their way into the CPU cache while an earlier one is checked.
///
/// PERF: bytes from a device are in no CPU cache. Without this, a small frame's checksum waits for memory half of its time.
const PREFETCHED_FRAMES: usize = 2;

/// Rows copied out of the lock at once (128 KiB); a longer read goes on with the next ones.
const ROWS_MAX: usize = 4096;

/// A smaller read is treated as a lookup of one entry, not as part of a sequential read.
const ONGOING_BYTES_MIN: usize = 16 << 10;

/// What the header of a stored entry says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryHeader {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offsets covered; at least one.
    pub record_count: u32,
    /// Epoch it was committed under.
    pub epoch: Epoch,
    /// The head's version after its commit.
    pub version: HeadVersion,
    /// The attempt that appended it.
    pub attempt: AttemptId,
    /// Largest timestamp of its records, milliseconds since 1970; negative when they have none.
    pub max_timestamp: i64,
    /// Bytes of the entry.
    pub payload_bytes: u32,
}

impl From<&StoredEntry> for EntryHeader {
    fn from(entry: &StoredEntry) -> EntryHeader {
        EntryHeader {
            base_offset: entry.base_offset,
            record_count: entry.record_count,
            epoch: entry.epoch,
            version: entry.version,
            attempt: entry.attempt,
            max_timestamp: entry.max_timestamp,
            payload_bytes: u32::try_from(entry.payload.len()).expect("an entry is below 4 GiB"),
        }
    }
}

/// The location of a stored entry, for diagnostics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryPlace {
    /// The file.
    pub file: String,
    /// Its frame there.
    pub bytes: Range<u64>,
    /// The offsets it covers.
    pub range: OffsetRange,
    /// Whether it survives loss of power.
    pub durable: bool,
    /// From the frame's header: the checksum of the payload, and whether it is a relocated copy. `None` when the bytes
    /// are damaged.
    pub sound: Option<(u32, bool)>,
}

/// Rows of a run, in order.
pub(crate) enum SeenRows {
    /// The rows that a reader requested.
    Memory(Vec<Row>),
    /// All rows of the run.
    Sealed(Arc<SealedRows>),
}

impl SeenRows {
    /// The rows with an offset in `[from, until)`.
    pub(crate) fn within(&self, from: Offset, until: Offset) -> impl Iterator<Item = Row> {
        let places = match self {
            SeenRows::Memory(rows) => seek(rows, from)..rows.len(),
            SeenRows::Sealed(rows) => rows.seek(from)..rows.len(),
        };
        let rows = places.map(|place| match self {
            SeenRows::Memory(rows) => rows[place],
            SeenRows::Sealed(rows) => rows.get(place),
        });
        rows.take_while(move |row| row.base < until)
    }
}

/// The index of the first row that ends after `from`.
///
/// PERF: searches from the end, where most readers are. A binary search would miss the CPU cache at every step.
pub(super) fn seek(rows: &[Row], from: Offset) -> usize {
    let mut behind = 1;
    while behind < rows.len() && rows[rows.len() - behind].base > from {
        behind *= 4;
    }
    let start = rows.len().saturating_sub(behind);
    start + rows[start..].partition_point(|row| row.end() <= from)
}

/// Entries to fetch, next to each other in one run.
pub(crate) struct Stretch {
    pub(crate) file: Arc<JournalFile>,
    pub(crate) rows: Vec<Row>,
}

impl Log {
    /// Reads the whole entries that cover `[from, until)`, in offset order, starting with the entry that contains `from`. Returns
    /// at most `bytes_max` of payload, but at least one entry. The caller guarantees that the offsets below `until` are
    /// committed, and no entry that extends past `until` is returned. The result is empty if `from >= until`.
    ///
    /// # Errors
    /// [`ReadError`] when the first entry cannot be read. If a later entry cannot be read, the entries before it are
    /// returned, and the next read reports the error.
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        retry_if_moved(|| self.read_once(from, until, bytes_max))
            .map_err(|error| self.in_lost_file(from, &error).unwrap_or(error))
    }

    fn read_once(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        let budget = Budget { may_end_early: true, ..Budget::of_bytes(bytes_max) };
        let want = (bytes_max >= ONGOING_BYTES_MIN).then(|| self.want(from)).flatten();
        if let Some(want) = want {
            let shared = &self.journal.shared;
            shared.handles.demand.lock().begin(want, shared.disk.elapsed());
        }
        let mut entries: Vec<StoredEntry> = Vec::new();
        for Stretch { file, rows } in self.plan(from, until, budget)? {
            entries.reserve(rows.len());
            let fetched = self.fetch(&file, &rows, Part::Whole, |header, payload| {
                entries.push(header.entry(payload)?);
                Some(())
            });
            match fetched {
                Err(error) if entries.is_empty() => return Err(error),
                Err(_) => break,
                Ok(()) => {}
            }
        }
        if let Some(last) = entries.last().filter(|_| want.is_some()) {
            self.will_read(last.range().end);
        }
        Ok(entries)
    }

    /// Hints that the stream is about to be read from `from` on. If many streams in the same files give this hint, they
    /// share large reads. May read the index of a file.
    pub fn will_read(&self, from: Offset) {
        if let Some(want) = self.want(from) {
            let shared = &self.journal.shared;
            shared.handles.demand.lock().note(want, shared.disk.elapsed());
        }
    }

    /// The section that a read at `from` needs; `None` if that read would not use sections.
    fn want(&self, from: Offset) -> Option<Want> {
        let index = self.stream.index.lock();
        let run = index.runs.get(index.seek(from)).filter(|run| has_sections(&run.file))?;
        let (file, record, file_bytes) = (Arc::clone(&run.file), run.record, run.file.data_end());
        let cost = sections::cost(&record, run.file_bytes(), file_bytes)?;
        drop(index);
        let shared = &self.journal.shared;
        let rows = shared.handles.rows(&*shared.disk, &file, &record).ok()?;
        let section = Section::at(rows.get(rows.seek(from)).at);
        Some(Want { stream: self.stream.id, file: file.header.sequence, section, cost, file_bytes })
    }

    /// The headers of the entries covering `[from, until)`, at most `max` of them.
    ///
    /// # Errors
    /// [`ReadError`] if any header cannot be read. The result ends before a gap or an unreadable index, which the next
    /// call reports.
    pub fn headers(
        &self,
        from: Offset,
        until: Offset,
        max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        retry_if_moved(|| {
            let mut headers = Vec::new();
            let budget = Budget::of_entries(max);
            for Stretch { file, rows } in self.plan(from, until, budget)? {
                self.fetch(&file, &rows, Part::Header, |header, _| {
                    headers.push(EntryHeader {
                        base_offset: header.base_offset,
                        record_count: header.record_count,
                        epoch: header.epoch,
                        version: header.version,
                        attempt: header.attempt,
                        max_timestamp: header.max_timestamp,
                        payload_bytes: header.payload_bytes,
                    });
                    Some(())
                })?;
            }
            Ok(headers)
        })
    }

    /// Where the entry that covers `offset` lies. Reads and checks it.
    ///
    /// # Errors
    /// [`ReadError`] when there is none, or when its file cannot be read.
    pub fn place(&self, offset: Offset) -> Result<EntryPlace, ReadError> {
        retry_if_moved(|| {
            let budget = Budget::of_entries(1);
            let planned = self.plan(offset, Offset(u64::MAX), budget)?;
            let none = || ReadError::Missing { stream: self.stream.id, offset, next: None };
            let Stretch { file, rows } = planned.first().ok_or_else(none)?;
            let row = rows.first().ok_or_else(none)?;
            let mut sound = None;
            let fetched = self.fetch(file, rows, Part::Whole, |header, _| {
                sound = Some((header.payload_crc, header.kind == Kind::Relocated));
                Some(())
            });
            match fetched {
                Ok(()) | Err(ReadError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
            let bytes = row.at..Part::Whole.end(row);
            let end = file.header.base + bytes.end;
            Ok(EntryPlace {
                file: file.name(),
                bytes,
                range: OffsetRange::new(row.base, row.end()),
                durable: end <= self.journal.shared.writer.lock().durable,
                sound,
            })
        })
    }

    /// The rows of a run that `view` has copied. Reads them from the file's footer if they are not in memory.
    pub(crate) fn rows(&self, view: Run) -> Result<SeenRows, ReadError> {
        let Run { file, record, rows } = view;
        if let Rows::Memory(rows) = rows {
            return Ok(SeenRows::Memory(rows));
        }
        let shared = &self.journal.shared;
        let rows = shared.handles.rows(&*shared.disk, &file, &record);
        let error = match rows {
            Ok(rows) => return Ok(SeenRows::Sealed(rows)),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
                ) =>
            {
                ReadError::Damaged {
                    stream: self.stream.id,
                    offset: record.first,
                    end: record.end,
                    file: file.name(),
                    at: record.rows_at,
                    why: error.to_string(),
                }
            }
            Err(error) => self.io_error(&file, error),
        };
        let rebuild = || {
            turn::end_if(|| true);
            shared.handles.rebuild_rows(&*shared.disk, &file, &record)
        };
        let Some(mut sources) = self.replicas(&file) else {
            return rebuild().map(SeenRows::Sealed).ok_or(error);
        };
        let check = |bytes: &[u8]| SealedRows::check(bytes.to_vec(), &record).ok();
        let bytes = u64::from(record.rows) * ROW as u64;
        let found = sources.find(record.rows_at, bytes, |bytes| check(bytes).is_some());
        let rows = found.and_then(|bytes| check(&bytes)).map(Arc::new).or_else(rebuild);
        let rows = rows.ok_or_else(|| self.unless_unasked(&file, &sources, error))?;
        Ok(SeenRows::Sealed(rows))
    }

    /// The replicas of a file, for use after a local read failed; `None` if there are no other replicas.
    fn replicas(&self, file: &JournalFile) -> Option<Sources> {
        let disk = &*self.journal.shared.disk;
        let others = disk.report_damage(&file.name());
        if others.is_empty() {
            return None;
        }
        turn::end_if(|| true);
        // Close the file, because a repair may replace it with a new file of the same name.
        file.close_if_sealed();
        Some(Sources::new(LocalSource::open(disk, &file.name()), others))
    }

    /// Turns `error` into an I/O error if an unreachable replica may have the records. If they were reported as
    /// damaged, a reader might skip records that still exist.
    fn unless_unasked(&self, file: &Arc<JournalFile>, of: &Sources, error: ReadError) -> ReadError {
        // A missing file may have been evacuated, and then the read is repeated.
        let is_missing = matches!(&error, ReadError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound);
        if is_missing || !of.has_unasked() {
            return error;
        }
        let why = format!("{error}; a replica that may have the records cannot be reached");
        self.io_error(file, io::Error::other(why))
    }

    fn io_error(&self, file: &Arc<JournalFile>, source: io::Error) -> ReadError {
        ReadError::Io { stream: self.stream.id, file: file.name(), source }
    }

    /// The entries to fetch, stretch by stretch; none of them is empty.
    pub(crate) fn plan(
        &self,
        from: Offset,
        until: Offset,
        budget: Budget,
    ) -> Result<Vec<Stretch>, ReadError> {
        let mut planned: Vec<Stretch> = Vec::new();
        let (mut entries, mut bytes) = (0, 0_u64);
        let mut next = from;
        let mut is_full = false;
        while next < until && !is_full {
            let view = {
                let index = self.stream.index.lock();
                match index.runs.get(index.seek(next)) {
                    Some(run) if run.record.first <= next => {
                        let entries = (budget.entries - entries).min(ROWS_MAX);
                        let bytes = budget.bytes.saturating_sub(bytes);
                        view_within(run, next, Budget { entries, bytes, ..budget })
                    }
                    // The caller says that this offset is committed, but it is not here. Report the gap; never skip it.
                    _ if planned.is_empty() => return Err(missing(&self.stream.id, &index, next)),
                    _ => break,
                }
            };
            let file = Arc::clone(&view.file);
            let (mut rows, mut shared_end) = (Vec::new(), None);
            let seen = match self.rows(view) {
                // A reader that skips to the end of the damage must not miss the entries before it.
                Err(_) if !planned.is_empty() => break,
                seen => seen.map_err(|error| self.in_lost_file(next, &error).unwrap_or(error))?,
            };
            for row in seen.within(next, until) {
                if entries == 0 && budget.may_end_early {
                    shared_end = self.journal.shared.end_of_shared_read(&file, &row);
                }
                bytes = bytes.saturating_add(u64::from(row.payload_bytes));
                let is_over = bytes > budget.bytes && entries > 0
                    || shared_end.is_some_and(|end| row.at >= end);
                is_full = is_over || row.end() > until || entries == budget.entries;
                if is_full {
                    break;
                }
                entries += 1;
                next = row.end();
                rows.push(row);
            }
            if rows.is_empty() {
                break;
            }
            planned.push(Stretch { file, rows });
            is_full |= shared_end.is_some();
        }
        Ok(planned)
    }

    /// Fetches the frames of `rows`, which are consecutive in a run in `file`, and passes each to `take` once it is
    /// verified. Frames that the local file has lost come from its replicas.
    pub(crate) fn fetch(
        &self,
        file: &Arc<JournalFile>,
        rows: &[Row],
        part: Part,
        mut take: impl FnMut(FrameHeader, Bytes) -> Option<()>,
    ) -> Result<(), ReadError> {
        let mut taken = 0;
        let fetched = self.fetch_locally(file, rows, part, |header, payload| {
            take(header, payload).inspect(|()| taken += 1)
        });
        let Err(error) = fetched else { return Ok(()) };
        // Drop the cached bytes: the file may be repaired, or the next read may return correct data.
        self.journal.shared.handles.buffers.forget(&file.positions());
        let Some(mut sources) = self.replicas(file) else { return Err(error) };
        for row in &rows[taken..] {
            let check = |frame: &[u8]| self.check(file, row, frame, Trust::Disk).ok();
            let frame = sources.find(row.at, part.len(row), |frame| check(frame).is_some());
            let found =
                frame.and_then(|frame| take(check(&frame)?, Bytes::from(frame).slice(HEADER..)));
            if found.is_none() {
                let error = match error {
                    ReadError::Io { .. } => error,
                    _ => self.damaged(file, row, "no replica has it undamaged".to_owned()),
                };
                return Err(self.unless_unasked(file, &sources, error));
            }
        }
        Ok(())
    }

    fn fetch_locally(
        &self,
        file: &Arc<JournalFile>,
        rows: &[Row],
        part: Part,
        mut take: impl FnMut(FrameHeader, Bytes) -> Option<()>,
    ) -> Result<(), ReadError> {
        let mut rest = rows;
        while let Some(first) = rest.first() {
            let Fetched { bytes, places, trust } = self
                .journal
                .shared
                .fetch_first(file, rest, part)
                .map_err(|error| self.short_or_io(file, first, error))?;
            let (group, behind) = rest.split_at(places.len());
            let frames = group.iter().zip(&places).map(|(row, at)| *at..at + mem(part.len(row)));
            let mut ahead = frames.clone().map(|frame| &bytes[frame]);
            ahead.by_ref().take(PREFETCHED_FRAMES).for_each(prefetch);
            for (row, frame) in group.iter().zip(frames) {
                prefetch(ahead.next().unwrap_or_default());
                let header = self
                    .check(file, row, &bytes[frame.clone()], trust)
                    .map_err(|why| self.damaged(file, row, why))?;
                let no_entry = || self.damaged(file, row, "the frame carries no entry".to_owned());
                let payload = bytes.slice(frame.start + HEADER..frame.end);
                take(header, payload).ok_or_else(no_entry)?;
            }
            rest = behind;
        }
        Ok(())
    }

    fn short_or_io(&self, file: &Arc<JournalFile>, row: &Row, error: io::Error) -> ReadError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.damaged(file, row, "the file ends before".to_owned())
            }
            _ => self.io_error(file, error),
        }
    }

    /// Verifies the fetched frame of `row`: its header, and its payload if that was fetched too. The error says what is
    /// wrong.
    #[inline]
    pub(super) fn check(
        &self,
        file: &JournalFile,
        row: &Row,
        frame: &[u8],
        trust: Trust,
    ) -> Result<FrameHeader, String> {
        let salt = Salt { file: file.header.id, at: row.at };
        let header = FrameHeader::decode(frame, salt).map_err(|flaw| flaw.to_string())?;
        let same = header.stream == self.stream.id
            && header.base_offset == row.base
            && header.record_count == row.record_count
            && header.payload_bytes == row.payload_bytes;
        if !same {
            return Err("the index points at another frame".to_owned());
        }
        let payload = &frame[HEADER..];
        let is_whole = payload.len() as u64 == u64::from(header.payload_bytes);
        if trust == Trust::Disk && is_whole && crc32c(payload) != header.payload_crc {
            return Err("payload checksum differs".to_owned());
        }
        Ok(header)
    }

    fn damaged(&self, file: &JournalFile, row: &Row, why: String) -> ReadError {
        ReadError::Damaged {
            stream: self.stream.id,
            offset: row.base,
            end: row.end(),
            file: file.name(),
            at: row.at,
            why,
        }
    }
}

/// The limits on what one read may fetch.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    entries: usize,
    bytes: u64,
    /// Whether the read may end early, at the boundary where the reads of other streams end (see `sections`).
    may_end_early: bool,
}

impl Budget {
    pub(crate) fn of_entries(entries: usize) -> Budget {
        Budget { entries, bytes: u64::MAX, may_end_early: false }
    }

    pub(crate) fn of_bytes(bytes: usize) -> Budget {
        Budget { bytes: bytes as u64, ..Budget::of_entries(usize::MAX) }
    }
}

/// A copy of `run`, so that the index's lock is held only briefly. If the rows are in memory, the copy has at most
/// `max` of them, starting with the row that contains `from`. Its `record` still describes the whole run.
pub(crate) fn view(run: &Run, from: Offset, max: usize) -> Run {
    view_within(run, from, Budget::of_entries(max))
}

/// [`view`] of no more rows than `budget` needs.
fn view_within(run: &Run, from: Offset, budget: Budget) -> Run {
    let rows = match &run.rows {
        Rows::Footer => Rows::Footer,
        Rows::Memory(rows) => {
            let skip = seek(rows, from);
            let rows = &rows[skip..];
            let mut bytes = 0_u64;
            let needed = rows.iter().take(budget.entries).take_while(|row| {
                let needed = bytes <= budget.bytes;
                bytes = bytes.saturating_add(u64::from(row.payload_bytes));
                needed
            });
            let take = needed.count();
            Rows::Memory(rows[..take].to_vec())
        }
    };
    Run { file: Arc::clone(&run.file), record: run.record, rows }
}

fn missing(stream: &StreamId, index: &Index, offset: Offset) -> ReadError {
    let next = index.runs.get(index.seek(offset)).map(|run| run.record.first);
    ReadError::Missing { stream: *stream, offset, next }
}
