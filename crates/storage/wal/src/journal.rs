//! Adapts the journal to the WAL interface. The journal itself decides the file format and when to
//! flush.

use std::io;
use std::sync::{Arc, OnceLock};

use thetis_journal::{Checked, Disk, FileUse, Journal, OpenError, Options, Recovery, Refusal};
use thetis_types::measure::{Figure, Samples};
use thetis_types::sync::Mutex;
use thetis_types::{Durability, Epoch, Fault, FaultCode, Offset, StoredEntry, StreamId};

use crate::error::refused;
use crate::ownership::{
    Expected, Identity, Lineage, NameBinding, Note, OwnershipError, STAMP_LOG, StampLog, Stamps,
};
use crate::reference::{self, Reference};
use crate::{
    Append, AppendError, Backoff, Candidate, CopyInfo, CopyState, EntryHeader, EntrySummary,
    FlushError, Hold, Log, LogId, Position, Priority, ReadError, Reclaimed, RecoveredLog, Then,
    Wal,
};

/// The storage that holds the journal's files.
pub struct Medium {
    /// The engine's name in reports.
    pub name: &'static str,
    /// Appends must reach at least this durability, even if their stream asks for less.
    pub level_min: Durability,
}

/// A WAL on the journal.
pub struct JournalWal {
    medium: &'static Medium,
    journal: Journal,
    /// The logs found at open. Kept only until the store takes the list, because it costs memory
    /// for every log.
    recovered: Mutex<Vec<RecoveredLog>>,
    suspects: Mutex<Vec<(LogId, Offset)>>,
    stamp_log: Arc<StampLog>,
    /// Set by [`JournalWal::identify`].
    stamps: OnceLock<Stamps>,
}

impl JournalWal {
    /// Opens the journal on `disk`; returns what it recovered too.
    ///
    /// # Errors
    /// The directory is in use, of a newer version, or the disk failed.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
    ) -> Result<(JournalWal, Recovery), OpenError> {
        JournalWal::open_sharing(disk, options, None)
    }

    /// [`JournalWal::open`] with [`Journal::open_sharing`].
    ///
    /// # Errors
    /// As [`JournalWal::open`].
    pub fn open_sharing(
        disk: Arc<dyn Disk>,
        options: Options,
        resources: Option<&'static thetis_journal::ProcessResources>,
    ) -> Result<(JournalWal, Recovery), OpenError> {
        let (journal, mut recovery) = Journal::open_sharing(disk, options, resources)?;
        recovery.streams.retain(|found| found.stream != STAMP_LOG);
        let recovered = recovery.streams.iter().map(|found| RecoveredLog {
            log: LogId(found.stream.0),
            start: found.start,
            head: found.head,
        });
        let recovered = Mutex::new(recovered.collect());
        let medium = &Medium { name: "journal", level_min: Durability::Memory };
        recovery.damage.iter().for_each(|it| journal.note_damage(it.file.clone(), it.why.clone()));
        let lost = recovery.damage.iter().filter_map(|it| it.lost);
        let suspects = Mutex::new(lost.map(|(log, range)| (LogId(log.0), range.start)).collect());
        let (stamp_log, stamps) = (Arc::new(StampLog::read(&journal)), OnceLock::new());
        Ok((JournalWal { medium, journal, recovered, suspects, stamp_log, stamps }, recovery))
    }

    /// Checks that this is the current journal of the store of `identity`, and stamps it from now on. Returns whether
    /// it is older than the metadata, which `expected` or the operator has accepted.
    ///
    /// # Errors
    /// It is missing, older or another store's, or metadata failed. No record was changed.
    pub fn identify(
        &self,
        identity: &Arc<Identity>,
        expected: Expected,
    ) -> Result<bool, OwnershipError> {
        let stamps = Stamps::open(identity, &self.stamp_log, self.medium.name, expected)?;
        Ok(self.stamps.get_or_init(|| stamps).is_older)
    }

    /// Sets the medium, for a disk that is not local.
    #[must_use]
    pub fn on(self, medium: &'static Medium) -> JournalWal {
        JournalWal { medium, ..self }
    }

    /// The underlying journal, for its statistics.
    #[must_use]
    pub fn journal(&self) -> &Journal {
        &self.journal
    }
}

impl Wal for JournalWal {
    fn space(&self) -> thetis_journal::Space {
        self.journal.space()
    }

    fn recovered(&self) -> Vec<RecoveredLog> {
        std::mem::take(&mut *self.recovered.lock())
    }

    fn last_log(&self) -> Option<LogId> {
        self.journal.last_stream().filter(|it| *it != STAMP_LOG).map(|stream| LogId(stream.0))
    }

    fn may_have(&self, log: LogId) -> bool {
        self.journal.may_have(StreamId(log.0))
    }

    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log> {
        if log.0 != stream.0 {
            // An earlier release may have begun the log.
            self.stamp_log.remember(Note::Log(log, stream));
        }
        // The journal uses the word "stream" for what this crate calls a log.
        Arc::new(JournalLog { log: self.journal.log(StreamId(log.0)), stream, medium: self.medium })
    }

    fn note(&self, note: Note) {
        if let Note::Log(log, _) = note {
            // Only notes about logs that the journal knows are kept.
            drop(self.journal.log(StreamId(log.0)));
        }
        self.stamp_log.remember(note);
        self.stamp_log.write_notes();
    }

    fn lineage(&self) -> Lineage {
        self.stamp_log.lineage()
    }

    fn unstamped(&self) -> Vec<(LogId, StreamId)> {
        self.stamps.get().map(|it| it.unstamped.clone()).unwrap_or_default()
    }

    fn names(&self) -> Vec<NameBinding> {
        self.stamp_log.names()
    }

    fn release(&self) {
        self.stamps.get().inspect(|it| it.try_advance(&self.stamp_log, true));
    }

    fn advance_stamp(&self) -> Result<(), OwnershipError> {
        self.stamps.get().map_or(Ok(()), |it| it.advance(&self.stamp_log, true))
    }

    fn keep_pace(&self, level: Durability) -> Result<(), AppendError> {
        self.journal.keep_pace(level).map_err(append_error)
    }

    fn reclaim(&self) -> Result<Reclaimed, AppendError> {
        let stamps = self.stamps.get().inspect(|it| it.try_advance(&self.stamp_log, false));
        let report = self.journal.reclaim().map_err(refused)?;
        stamps.filter(|_| report.removed_files > 0).inspect(|it| it.note_change());
        Ok(Reclaimed { files: report.removed_files as u64, bytes: report.freed_bytes })
    }

    fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError> {
        let files = self.journal.holders().into_iter().take(candidates_max);
        Ok(files.map(|file| candidate(self.medium.name, file)).collect())
    }

    fn check_files(&self) -> io::Result<Option<Checked>> {
        let checked = self.journal.check()?;
        let unreadable =
            checked.damaged.iter().flat_map(|(file, _)| self.journal.unreadable_in(file));
        let suspects = unreadable.map(|(log, at)| (LogId(log.0), at)).collect();
        *self.suspects.lock() = suspects;
        Ok(Some(checked))
    }

    fn take_suspects(&self) -> Vec<(LogId, Offset)> {
        std::mem::take(&mut *self.suspects.lock())
    }

    fn damaged_files(&self) -> Vec<(String, String)> {
        self.journal.damaged_files()
    }

    fn cache_bytes(&self) -> usize {
        self.journal.cache_bytes()
    }

    fn drop_caches(&self) {
        self.journal.drop_caches();
    }

    fn measure(&self, into: &mut Samples) {
        let stats = self.journal.stats();
        into.gauge("journal_files", "Journal files in use", stats.files as u64);
        into.gauge("journal_file_bytes", "Bytes of journal files on disk", stats.file_bytes);
        into.gauge("journal_live_bytes", "Bytes of frames that are live", stats.live_bytes);
        into.gauge(
            "journal_logs",
            "Logs that the journal knows",
            stats.streams.saturating_sub(1) as u64,
        );
        let unflushed = "Bytes appended to the journal and not durable";
        into.gauge("journal_unflushed_bytes", unflushed, stats.unflushed_bytes);
        let unsealed = "Full journal files that have no footer yet";
        into.gauge("journal_unsealed_files", unsealed, stats.unsealed_files as u64);
        let appended = "Bytes of frames appended to the journal since it was opened";
        into.counter("journal_appended_bytes", appended, stats.appended_bytes);
        let regrouped =
            "Bytes of the files that regrouping has written since the journal was opened";
        into.counter("journal_regrouped_bytes", regrouped, stats.regrouped_bytes);
        let due = "Live bytes in the journal files that are due for regrouping";
        into.gauge("journal_regroup_due_bytes", due, stats.regroup_due_bytes);
        into.counter("journal_flushes", "Flushes of the journal", stats.flushes);
        let times = Figure::Latency(self.journal.flush_times());
        let help = "Time to make a part of the journal durable";
        into.add("journal_flush_seconds", help, &[], times);
    }

    fn fault(&self) -> Option<Fault> {
        Some(match self.journal.refusal()? {
            Refusal::Poisoned { reason } => Fault::new(
                FaultCode::StorageStopped,
                "journal",
                format!("the journal stopped: {reason}; restart"),
            ),
            Refusal::Full { reason } => {
                let why = "the disk has no room for more records";
                Fault::new(
                    FaultCode::DiskFull,
                    "disk",
                    format!(
                        "{why} ({reason}): producers are refused until space is freed; delete or shrink a topic, or enlarge the disk"
                    ),
                )
            }
        })
    }

    fn close(&self) -> Result<(), FlushError> {
        self.journal.close().map_err(flush_error)
    }
}

fn candidate(engine: &'static str, file: FileUse) -> Candidate {
    let living = file.streams.iter().filter(|it| !file.goes && it.0 != STAMP_LOG);
    let living = living.map(|(stream, bytes)| Hold::Log { log: LogId(stream.0), bytes: *bytes });
    let is_open = file.is_open.then_some(Hold::Open);
    let is_damaged = file.is_damaged.then_some(Hold::Damage);
    Candidate {
        engine,
        bytes: file.bytes,
        live_bytes: file.live_bytes,
        holds: is_open.into_iter().chain(is_damaged).chain(living).collect(),
        place: file.file,
    }
}

struct JournalLog {
    medium: &'static Medium,
    log: thetis_journal::Log,
    /// The stream that owns the segment, for error messages.
    stream: StreamId,
}

impl Log for JournalLog {
    fn check_space(&self, priority: Priority, bytes: u64) -> Result<(), AppendError> {
        self.log.check_space(priority, bytes).map_err(append_error)
    }

    fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError> {
        self.log.append(entries).map_err(append_error)
    }

    fn try_append(
        &self,
        entries: &[Append<'_>],
        level: Durability,
        backoff: &mut Backoff,
    ) -> Result<Option<Position>, AppendError> {
        self.log.try_append(entries, level, backoff).map_err(append_error)
    }

    fn await_room(&self, bytes: u64) -> Result<(), AppendError> {
        self.log.await_room(bytes).map_err(append_error)
    }

    fn durable_end(&self) -> Option<Offset> {
        self.log.durable_end()
    }

    fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError> {
        self.log.journal().wait(at, level.max(self.medium.level_min)).map_err(flush_error)
    }

    fn reached(&self, at: Position, level: Durability) -> bool {
        self.log.journal().reached(at, level.max(self.medium.level_min))
    }

    fn when(&self, at: Position, level: Durability, then: Then) {
        let level = level.max(self.medium.level_min);
        self.log.journal().when(at, level, Box::new(|result| then(result.map_err(flush_error))));
    }

    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        self.log.read(from, until, bytes_max).map_err(|error| self.read_error(from, error))
    }

    fn read_recent(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Option<Vec<StoredEntry>> {
        self.log.read_recent(from, until, bytes_max)
    }

    fn journal_identity(&self) -> Option<usize> {
        Some(self.log.journal().identity())
    }

    fn is_in_memory(&self, from: Offset) -> bool {
        self.log.is_in_memory(from)
    }

    fn will_read(&self, from: Offset) {
        self.log.will_read(from);
    }

    fn locate(&self, from: Offset, until: Offset, bytes_max: usize) -> Option<Reference> {
        let (lists, end) = self.log.locate(from, until, bytes_max).ok()?;
        let log = LogId(self.log.stream().0);
        (end > from).then(|| Reference { end, bytes: reference::to_frames(log, &lists) })
    }

    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        self.log.headers(from, until, entries_max).map_err(|error| self.read_error(from, error))
    }

    fn span(&self, at: Offset) -> Option<(Offset, i64)> {
        self.log.span(at)
    }

    fn summaries(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntrySummary>, ReadError> {
        self.log.summaries(from, until, entries_max).map_err(|error| self.read_error(from, error))
    }

    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        let found = self.log.first_at_time(from, until, timestamp);
        found.map_err(|error| self.read_error(from, error))
    }

    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        self.log.max_time(from, until).map_err(|error| self.read_error(from, error))
    }

    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        self.log.epoch_end(epoch, from, until)
    }

    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        self.log.bytes_between(from, until).map_err(|error| self.read_error(from, error))
    }

    fn copies(&self, offset: Offset) -> Vec<CopyInfo> {
        let Ok(place) = self.log.place(offset) else { return Vec::new() };
        let state = match place.sound {
            None => CopyState::Quarantined,
            Some(_) if place.durable => CopyState::Read,
            Some(_) => CopyState::Waiting,
        };
        vec![CopyInfo {
            engine: self.medium.name,
            state,
            generation: place.sound.is_some_and(|(_, is_relocated)| is_relocated).into(),
            place: place.file,
            bytes: place.bytes,
            range: place.range,
            checksum: place.sound.map(|(checksum, _)| checksum),
            // Readers are not counted: a read in progress finishes even if its file is deleted.
            readers: 0,
        }]
    }

    fn trim(&self, before: Offset) {
        self.log.trim(before);
    }

    fn discard(&self) {
        self.log.discard();
    }
}

impl JournalLog {
    fn read_error(&self, from: Offset, error: thetis_journal::ReadError) -> ReadError {
        let stream = self.stream;
        let detail = error.to_string();
        match error {
            thetis_journal::ReadError::Damaged { offset, end, .. } => {
                ReadError::Damaged { stream, offset, next: end, detail }
            }
            thetis_journal::ReadError::Missing { offset, next, .. } => {
                let next = next.filter(|next| *next > offset).unwrap_or(offset.plus(1));
                ReadError::Missing { stream, offset, next }
            }
            thetis_journal::ReadError::Io { source, .. } => {
                ReadError::Io { stream, offset: from, detail: format!("{detail}: {source}") }
            }
        }
    }
}

fn append_error(error: thetis_journal::AppendError) -> AppendError {
    use thetis_journal::AppendError as Journal;
    match error {
        Journal::TooLarge { bytes, max, .. } => AppendError::TooLarge { bytes, max },
        Journal::Full { reason } => AppendError::Full { detail: reason.to_string() },
        behind @ Journal::Behind { .. } => AppendError::Behind { detail: behind.to_string() },
        Journal::NoFile { reason } => AppendError::Io { detail: reason.to_string() },
        Journal::Poisoned { reason } => AppendError::Poisoned { detail: reason.to_string() },
        Journal::Closed => AppendError::Closed,
        fault @ (Journal::Invalid { .. } | Journal::OutOfOrder { .. }) => {
            AppendError::Io { detail: fault.to_string() }
        }
    }
}

fn flush_error(error: thetis_journal::FlushError) -> FlushError {
    FlushError { detail: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_conforms() {
        crate::conformance::suite(|| {
            let disk = Arc::new(thetis_journal::sim::SimDisk::new(1));
            let options = Options { file_bytes: 1 << 20, ..Options::default() };
            Box::new(JournalWal::open(disk, options).unwrap().0)
        });
    }
}
