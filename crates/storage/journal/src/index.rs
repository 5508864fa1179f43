//! The in-memory index of each stream's entries, derived from the frames. Sealed files keep their rows in a footer,
//! from which they are read on demand.
//!
//! This module orders the runs (consecutive entries of a stream in one file) and decides which are live. It does no I/O.

use std::collections::HashMap;
use std::sync::Arc;

use thetis_types::sync::{Mutex, RwLock, RwLockWriteGuard};
use thetis_types::{
    BrokenInvariant, ColdSort, Epoch, Head, HeadVersion, IdHashes, Offset, StreamId, invariant,
};

use crate::files::JournalFile;
use crate::format::footer::{Row, RunRecord};
use crate::format::frame::{FrameHeader, Kind, frame_bytes};

/// One stream's part of the journal.
pub(crate) struct Stream {
    pub(crate) id: StreamId,
    pub(crate) index: Mutex<Index>,
}

/// All streams.
#[derive(Default)]
pub(crate) struct Streams(RwLock<ById>);

type ById = HashMap<StreamId, Arc<Stream>, IdHashes>;

/// Exclusive access to all streams, while the journal is being opened.
pub(crate) struct Filling<'a>(RwLockWriteGuard<'a, ById>);

impl Filling<'_> {
    /// Reserves capacity for `count` more streams.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.0.reserve(count);
    }

    pub(crate) fn get_or_create(&mut self, id: StreamId) -> &Stream {
        self.0.entry(id).or_insert_with(|| Stream::new(id))
    }
}

impl Stream {
    fn new(id: StreamId) -> Arc<Stream> {
        Arc::new(Stream { id, index: Mutex::new(Index::default()) })
    }
}

/// Where the rows of a run are stored. A row is the index record of one entry.
#[derive(Clone)]
pub(crate) enum Rows {
    /// In memory, because the file has no footer yet.
    Memory(Vec<Row>),
    /// In the footer of the file.
    Footer,
}

/// A dense run of entries of one epoch in one file.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) file: Arc<JournalFile>,
    /// The run as the footer describes it, or will. `rows_at` and `rows_crc` are valid only with [`Rows::Footer`].
    pub(crate) record: RunRecord,
    pub(crate) rows: Rows,
}

/// Everything known of one stream.
///
/// INVARIANT: `runs` is sorted by first offset and by end, both strictly; runs may overlap only
/// where one is a relocated copy, and copies are equal.
#[derive(Default)]
pub(crate) struct Index {
    /// The last run carries the head, so it is kept for as long as the stream exists.
    pub(crate) runs: Vec<Run>,
    /// Offsets below are dead.
    pub(crate) trim: Offset,
    rare: Option<Box<Rare>>,
}

/// Fields that most streams do not need. They are boxed because there may be very many idle streams.
#[derive(Default)]
pub(crate) struct Rare {
    /// Copies that are not yet durable. Reads do not use them, and their originals must not be deleted yet.
    pub(crate) moving: Vec<Run>,
    /// The stream is deleted: everything is dead.
    pub(crate) discarded: bool,
    /// Some file holds duplicates of entries in another run. `runs` does not list those duplicates.
    pub(crate) shadowed: bool,
    /// The newest durable trim mark, and the sequence number of its file.
    pub(crate) mark: Option<(Offset, u64)>,
    /// The cached result of `bytes_before` for a trim offset, with that offset.
    pub(crate) measured: Option<(Offset, (u64, u64))>,
}

impl Streams {
    pub(crate) fn get(&self, id: StreamId) -> Option<Arc<Stream>> {
        self.0.read().get(&id).cloned()
    }

    pub(crate) fn get_or_create(&self, id: StreamId) -> Arc<Stream> {
        if let Some(stream) = self.get(id) {
            return stream;
        }
        Arc::clone(self.0.write().entry(id).or_insert_with(|| Stream::new(id)))
    }

    pub(crate) fn fill(&self) -> Filling<'_> {
        Filling(self.0.write())
    }

    pub(crate) fn all(&self) -> Vec<Arc<Stream>> {
        let mut all: Vec<_> = self.0.read().values().cloned().collect();
        all.cold_sort_by_key(|stream| stream.id);
        all
    }

    pub(crate) fn last(&self) -> Option<StreamId> {
        self.0.read().keys().copied().max()
    }

    /// Removes the streams that have no entries, not even duplicates, and no other reference.
    pub(crate) fn forget_empty(&self) {
        self.0.write().retain(|_, stream| {
            Arc::strong_count(stream) > 1 || {
                let index = stream.index.lock();
                !index.runs.is_empty() || index.rare().shadowed
            }
        });
    }
}

impl Run {
    /// A run of one entry, whose frame `header` stands at `at`.
    pub(crate) fn begin(file: &Arc<JournalFile>, header: &FrameHeader, at: u64) -> Run {
        let bytes = u64::from(header.payload_bytes);
        Run {
            file: Arc::clone(file),
            record: RunRecord {
                stream: header.stream,
                first: header.base_offset,
                end: header.end(),
                epoch: header.epoch,
                rows: 1,
                first_version: header.version,
                bytes_before: header.stream_bytes.saturating_sub(bytes),
                bytes,
                max_timestamp: header.max_timestamp,
                rows_at: 0,
                rows_crc: 0,
                relocated: header.kind == Kind::Relocated,
            },
            rows: Rows::Memory(vec![row(header, at)]),
        }
    }

    /// Adds the entry if it continues the run. Returns whether it did.
    pub(crate) fn extend(&mut self, file: &JournalFile, header: &FrameHeader, at: u64) -> bool {
        let record = &mut self.record;
        let continues = self.file.header.sequence == file.header.sequence
            && record.epoch == header.epoch
            && record.end == header.base_offset
            && record.first_version.0 + u64::from(record.rows) == header.version.0
            && record.rows < u32::MAX
            && record.relocated == (header.kind == Kind::Relocated);
        let Rows::Memory(rows) = &mut self.rows else { return false };
        if continues {
            rows.push(row(header, at));
            record.rows += 1;
            record.end = header.end();
            record.bytes += u64::from(header.payload_bytes);
            record.max_timestamp = record.max_timestamp.max(header.max_timestamp);
        }
        continues
    }

    pub(crate) fn last_version(&self) -> HeadVersion {
        HeadVersion(self.record.first_version.0 + u64::from(self.record.rows) - 1)
    }

    /// Approximate bytes of its frames in the file, assuming average padding.
    pub(crate) fn file_bytes(&self) -> u64 {
        let rows = u64::from(self.record.rows);
        self.record.bytes + rows * frame_bytes(4)
    }
}

fn row(header: &FrameHeader, at: u64) -> Row {
    Row {
        base: header.base_offset,
        at,
        payload_bytes: header.payload_bytes,
        record_count: header.record_count,
        max_timestamp: header.max_timestamp,
    }
}

/// Adds an entry to the last run of `runs`, or starts a new run after it.
pub(crate) fn push_entry(
    runs: &mut Vec<Run>,
    file: &Arc<JournalFile>,
    header: &FrameHeader,
    at: u64,
) {
    let extended = runs.last_mut().is_some_and(|run| run.extend(file, header, at));
    if !extended {
        push_run(runs, Run::begin(file, header, at));
    }
}

fn push_run(runs: &mut Vec<Run>, run: Run) {
    if runs.is_empty() {
        // With many idle streams, most have a single run. The default capacity of four would double their memory.
        runs.reserve_exact(1);
    }
    runs.push(run);
}

impl Index {
    pub(crate) fn rare(&self) -> &Rare {
        static NONE: Rare = Rare {
            moving: Vec::new(),
            discarded: false,
            shadowed: false,
            mark: None,
            measured: None,
        };
        self.rare.as_deref().unwrap_or(&NONE)
    }

    pub(crate) fn rare_mut(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// All runs, including relocated copies that are not yet durable.
    pub(crate) fn runs_and_copies(&mut self) -> impl Iterator<Item = &mut Run> {
        let copies = self.rare.as_mut().map(|rare| &mut rare.moving);
        self.runs.iter_mut().chain(copies.into_iter().flatten())
    }

    /// The head as of the last entry.
    pub(crate) fn head(&self) -> Option<Head> {
        self.runs.last().map(|last| Head {
            version: last.last_version(),
            epoch: last.record.epoch,
            end: last.record.end,
            bytes: last.record.bytes_before + last.record.bytes,
        })
    }

    /// Adds a run of a sealed file during recovery.
    pub(crate) fn found_run(&mut self, file: &Arc<JournalFile>, record: &RunRecord) {
        let run = Run { file: Arc::clone(file), record: *record, rows: Rows::Footer };
        push_run(&mut self.runs, run);
    }

    /// Adds a frame of a scanned file during recovery. Originals and copies are kept in separate lists.
    pub(crate) fn found_frame(&mut self, file: &Arc<JournalFile>, header: &FrameHeader, at: u64) {
        let runs = match header.kind {
            Kind::Relocated => &mut self.rare_mut().moving,
            _ => &mut self.runs,
        };
        push_entry(runs, file, header, at);
    }

    /// Whether the last entry, original or copy, stands in `file`.
    pub(crate) fn is_in(&self, file: &Arc<JournalFile>) -> bool {
        let ends_there = |runs: &[Run]| runs.last().is_some_and(|run| Arc::ptr_eq(&run.file, file));
        ends_there(&self.runs) || ends_there(&self.rare().moving)
    }

    /// Merges the copies, which are durable now, into `runs`. Sorts the runs and drops redundant ones.
    pub(crate) fn settle(&mut self) {
        if let Some(rare) = &mut self.rare {
            self.runs.append(&mut rare.moving);
        }
        if self.runs.len() < 2 {
            return;
        }
        // If a copy and its original start at the same offset, the original comes first. Among copies, the longer one
        // wins.
        self.runs.sort_by_key(|run| {
            let record = &run.record;
            let end = std::cmp::Reverse(record.end);
            (record.first, record.relocated, end, run.file.header.sequence)
        });
        let mut shadowed = false;
        let mut settled: Vec<Run> = Vec::with_capacity(self.runs.len());
        for run in self.runs.drain(..) {
            let redundant = settled.last().is_some_and(|last| run.record.end <= last.record.end);
            if redundant {
                shadowed = true;
                continue;
            }
            if settled.last().is_some_and(|last| last.record.first == run.record.first) {
                shadowed = true;
                settled.pop();
            }
            settled.push(run);
        }
        settled.shrink_to_fit();
        self.runs = settled;
        if shadowed {
            self.rare_mut().shadowed = true;
        }
    }

    /// The position in `runs` at which a read at `offset` continues: the run that contains `offset`, or else the first
    /// run after it.
    pub(crate) fn seek(&self, offset: Offset) -> usize {
        let above = match self.runs.last() {
            // PERF: try the last run first, because most readers are at the end of the stream.
            Some(last) if last.record.first <= offset => self.runs.len(),
            _ => self.runs.partition_point(|run| run.record.first <= offset),
        };
        match above.checked_sub(1) {
            Some(below) if offset < self.runs[below].record.end => below,
            _ => above,
        }
    }

    /// If the trim offset is past the stream's end, returns it: the next append starts there.
    pub(crate) fn jump(&self) -> Option<Offset> {
        self.runs.last().filter(|last| last.record.end < self.trim).map(|_| self.trim)
    }

    /// Marks the stream as deleted: all offsets are dead.
    pub(crate) fn discard(&mut self) {
        if let Some(head) = self.head() {
            self.trim = self.trim.max(head.end);
        }
        self.rare_mut().discarded = true;
    }

    /// Whether any entry of the run is live. Unless the stream is deleted, its last run is always live: that run
    /// carries the head, which must survive even if all entries are trimmed.
    pub(crate) fn is_live(&self, run: &Run) -> bool {
        !self.rare().discarded
            && (run.record.end > self.trim
                || self.runs.last().is_some_and(|last| last.record.end == run.record.end))
    }

    /// Before the runs that `leave` give way to `copies`: each live entry must remain in some run.
    pub(crate) fn check_copied<'a>(
        &'a self,
        leaves: impl Fn(&Run) -> bool,
        copies: impl Iterator<Item = &'a RunRecord>,
    ) -> Result<(), BrokenInvariant> {
        let staying = self.runs.iter().filter(|run| !leaves(run)).map(|run| &run.record);
        let mut kept = Vec::from_iter(staying.chain(copies).map(|run| run.first..run.end));
        kept.sort_unstable_by_key(|range| range.start);
        kept.dedup_by(|next, before| {
            let is_joined = next.start <= before.end;
            if is_joined {
                before.end = before.end.max(next.end);
            }
            is_joined
        });
        for run in self.runs.iter().filter(|run| leaves(run) && self.is_live(run)) {
            let RunRecord { stream, first, end, .. } = run.record;
            // Even if all entries are trimmed, the last one carries the head.
            let from = first.max(self.trim).min(Offset(end.0.saturating_sub(1)));
            let found = kept.get(kept.partition_point(|range| range.end <= from));
            invariant!(
                "COLLECT-SAFE",
                found.is_some_and(|range| range.start <= from && end <= range.end),
                "{stream} has no whole copy of {from} to {end} outside {}",
                run.file.name()
            )?;
        }
        Ok(())
    }

    /// Approximate live bytes of a run, assuming that its entries are equally long.
    pub(crate) fn live_bytes(&self, run: &Run) -> u64 {
        if !self.is_live(run) {
            return 0;
        }
        let all = run.file_bytes();
        let span = run.record.end.since(run.record.first).max(1);
        let live = run.record.end.since(self.trim.max(run.record.first)).clamp(1, span);
        // Never 0, which would mean dead: an entry may cover more offsets than it has bytes.
        u64::try_from(u128::from(all) * u128::from(live) / u128::from(span)).unwrap_or(all).max(1)
    }

    /// The largest epoch that is at most `asked` and has entries in `[from, until)`. Also returns the offset after that
    /// epoch's last entry in the range.
    pub(crate) fn epoch_end(
        &self,
        asked: Epoch,
        from: Offset,
        until: Offset,
    ) -> Option<(Epoch, Offset)> {
        let inside = self.runs.iter().filter(|run| {
            run.record.epoch <= asked && run.record.first < until && run.record.end > from
        });
        inside.map(|run| (run.record.epoch, run.record.end.min(until))).max()
    }
}
