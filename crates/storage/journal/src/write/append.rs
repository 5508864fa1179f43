//! Appending: validates a request, reserves room in the active file, and copies the entries there. This module also
//! appends the journal's own frames.
//!
//! Lock order: the stream's index, then the writer. `flush` makes the bytes durable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::crc::crc32c;
use thetis_types::sync::MutexGuard;
use thetis_types::{Durability, Head, Offset, StreamId, limits, planted};

use crate::error::{AppendError, FlushError};
use crate::files::JournalFile;
use crate::format::frame::{FrameHeader, HEADER, Kind};
use crate::index::{Index, push_entry};
use crate::journal::{Append, Journal, Log, Position};
use crate::shared::Shared;
use crate::space::reserve::Priority;
use crate::write::file_supply::FileRequest;
use crate::write::try_append::Backoff;
use crate::write::writer::{Writer, frames_bytes_max};

/// Bytes a trim mark takes at most.
const TRIM_BYTES_MAX: u64 = (2 * HEADER) as u64;
/// How long a non-blocking append waits for the lock on its stream's index. The lock is usually held for less.
const INDEX_WAIT_MAX: Duration = Duration::from_millis(1);
/// The log in which the journal's owner keeps entries about the others. They say nothing of the durability that its
/// writers want, so they do not decide how files are prepared.
pub const BOOKKEEPING_LOG: StreamId = StreamId(0);

/// The sealer is woken when this many evicted windows of mapped files wait to be released.
const EVICTED_WAKE: usize = 8;

impl Shared {
    /// Refuses an append while the disk has no room for writes. The journal's own writes that free space are not refused.
    fn check_room(&self) -> Result<(), AppendError> {
        self.lack_of_room().map_or(Ok(()), |reason| Err(AppendError::Full { reason }))
    }

    /// Makes room for frames of at most `bytes`. If the active file is full, waits until the next file is prepared and
    /// rolls over to it.
    pub(crate) fn reserve(
        &self,
        writer: &mut MutexGuard<'_, Writer>,
        bytes: u64,
    ) -> Result<(), AppendError> {
        let mut asked = false;
        while !self.try_reserve(writer, bytes, &mut asked)? {
            self.prepared.wait(writer);
        }
        Ok(())
    }

    /// Like [`Shared::reserve`], but returns false instead of waiting while a file is being prepared. `asked` records
    /// whether this append has requested a file; the caller keeps it between tries.
    fn try_reserve(
        &self,
        writer: &mut MutexGuard<'_, Writer>,
        bytes: u64,
        asked: &mut bool,
    ) -> Result<bool, AppendError> {
        loop {
            writer.refusal()?;
            if writer.fits(bytes) && !writer.has_better(bytes) {
                return Ok(true);
            }
            let needs_mapped = writer.has_better(bytes);
            if let Some(file) = writer.supply.take_prepared(bytes, needs_mapped) {
                self.roll_over(writer, file);
                continue;
            }
            // If no writer has asked for a durability since the last file, the next is of the same kind.
            let level = writer.supply.last_level();
            self.ask_for_file(writer, bytes, level, asked)?;
            return Ok(false);
        }
    }

    fn roll_over(&self, writer: &mut MutexGuard<'_, Writer>, file: Arc<JournalFile>) {
        if let Err(broken) = writer.check_next(&file) {
            // The caller's loop sees the refusal next.
            return MutexGuard::unlocked(writer, || drop(self.halt(broken)));
        }
        self.files.write().insert(file.header.sequence, Arc::clone(&file));
        let filled = writer.active.as_ref().map_or(0, |active| active.end);
        writer.supply.plan_ahead(filled, &file.header, self.disk.elapsed());
        writer.install(file);
        writer.rolled_over = true;
    }

    /// Requests one more file with room for `bytes`. It is prepared for `level` if no level was requested since the
    /// last file.
    fn ask_for_file(
        &self,
        writer: &mut Writer,
        bytes: u64,
        level: Durability,
        asked: &mut bool,
    ) -> Result<(), AppendError> {
        match std::mem::replace(&mut writer.supply.request, FileRequest::Idle) {
            // A failure from before this append may no longer apply, so report a failure only after one new attempt.
            FileRequest::Failed { full: true, reason } if *asked => {
                return Err(AppendError::Full { reason });
            }
            FileRequest::Failed { reason, .. } if *asked => {
                return Err(AppendError::NoFile { reason });
            }
            FileRequest::Failed { .. } | FileRequest::Idle => {
                writer.supply.request = FileRequest::Wanted(bytes)
            }
            FileRequest::Wanted(already) => {
                writer.supply.request = FileRequest::Wanted(already.max(bytes))
            }
        }
        *asked = true;
        if self.marks.used().is_none() {
            self.marks.ask(level);
        }
        self.prepare.notify_one();
        Ok(())
    }

    /// Rolls over to a new file early, unless the active file's sequence number is already above `sequence`. Appends
    /// continue while the new file is prepared. Returns a position in the new file.
    pub(crate) fn go_on_behind(&self, sequence: u64) -> Result<Position, AppendError> {
        let is_behind = |file: &Arc<JournalFile>| file.header.sequence > sequence;
        let (mut writer, mut asked) = (self.writer.lock(), false);
        loop {
            writer.refusal()?;
            let active = writer.active.as_ref().map(|active| Arc::clone(&active.file));
            if active.as_ref().is_some_and(is_behind) {
                return Ok(self.appended(writer, false));
            }
            if writer.supply.prepared.iter().any(is_behind) {
                while let Some(file) = writer.supply.prepared.pop_front() {
                    if is_behind(&file) {
                        self.roll_over(&mut writer, file);
                        break;
                    }
                    writer.supply.unwanted.push(file);
                }
                continue;
            }
            let is_mapped = active.is_some_and(|file| file.is_mapped());
            let level = if is_mapped { Durability::Memory } else { Durability::Disk };
            self.ask_for_file(&mut writer, 0, level, &mut asked)?;
            self.prepared.wait(&mut writer);
        }
    }

    /// Appends a copy of an entry whose file is being evacuated (emptied of live entries so that it can be removed).
    /// The copy stays in `Rare::moving` until it is durable.
    pub(crate) fn append_copy(
        &self,
        index: &mut Index,
        header: &mut FrameHeader,
        payload: &[u8],
    ) -> Result<Position, AppendError> {
        let mut writer = self.writer.lock();
        // Leave room for trim marks. Without them no file can be removed, and the copy would be wasted.
        let marks = writer.room_for_marks();
        self.reserve(&mut writer, frames_bytes_max([payload.len() as u64].into_iter()) + marks)?;
        let at = writer.put(header, payload);
        let file = writer.active_file();
        touch(index, file, header.stream);
        push_entry(&mut index.rare_mut().moving, file, header, at);
        Ok(self.appended(writer, false))
    }

    /// Appends a trim mark, a frame that declares the offsets below `before` dead. Returns the sequence number of the
    /// file that holds the mark, and the position after the mark.
    pub(crate) fn append_trim(
        &self,
        stream: StreamId,
        before: Offset,
    ) -> Result<(u64, Position), AppendError> {
        let mut writer = self.writer.lock();
        self.reserve(&mut writer, TRIM_BYTES_MAX)?;
        let file = writer.put_trim(stream, before);
        Ok((file, self.appended(writer, false)))
    }

    /// Finishes an append: publishes the copied frames and returns the position after them. `is_awaited` means that the
    /// caller will wait for `disk`, so no background flush is needed.
    ///
    /// PERF: no thread is woken under the lock. The lock would be handed over to that thread, and all appends would
    /// wait until it is scheduled: up to 100 ms on a busy processor.
    fn appended(&self, mut writer: MutexGuard<'_, Writer>, is_awaited: bool) -> Position {
        writer.gather.appended();
        writer.publish();
        let at = Position(writer.end);
        let rolled_over = std::mem::take(&mut writer.rolled_over);
        let prepare = writer.supply.note_end(at.0) || rolled_over;
        let seal = rolled_over || writer.tail.evicted.len() >= EVICTED_WAKE;
        let is_much = !writer.closing.is_empty() || writer.lag.has_steps();
        // SUBTLE: only one append wakes the background flush thread. A second wakeup could cut its next interval short.
        let wakes_ticker = !is_awaited && std::mem::take(&mut writer.ticker_idle);
        let tick = wakes_ticker || is_much && !writer.syncing;
        let follow = !writer.unfollowed.is_empty();
        drop(writer);
        if prepare {
            self.prepare.notify_one();
        }
        if seal {
            self.seal.notify_one();
        }
        if tick {
            self.tick.notify_one();
        }
        if follow {
            self.lead.notify_one();
        }
        at
    }
}

/// Records for the footer that the stream has frames in the file; duplicates are possible. Called under the writer's
/// lock, so the file cannot be sealed in the meantime.
fn touch(index: &Index, file: &Arc<JournalFile>, stream: StreamId) {
    if !index.is_in(file) {
        file.touched.lock().push(stream);
    }
}

impl Log {
    /// The journal it belongs to.
    #[must_use]
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The stream.
    #[must_use]
    pub fn stream(&self) -> StreamId {
        self.stream.id
    }

    /// Checks that `bytes` may be appended at `priority`. An append without this check may use the whole reserve.
    ///
    /// # Errors
    /// [`AppendError::Full`], which names the disk.
    pub fn check_space(&self, priority: Priority, bytes: u64) -> Result<(), AppendError> {
        let shared = &*self.journal.shared;
        let measured = &shared.measured;
        if !measured.is_full() && bytes <= measured.file_bytes_max.load(Ordering::Relaxed) {
            return Ok(());
        }
        let space = shared.measure();
        let left = space.free_bytes.saturating_sub(bytes);
        let reserve = space.reserve_bytes.min(measured.free_bytes_peak.load(Ordering::Relaxed));
        let is_allowed = match priority {
            // The margin lets an ordinary batch make the disk full, so that all producers get the same answer.
            Priority::Records => !measured.is_full() && left >= space.reserve_bytes / 4 * 3,
            _ if planted("journal: bookkeeping may not use the reserve") => !measured.is_full(),
            Priority::Compaction => left > reserve / 4 * 3,
            Priority::Bookkeeping => {
                let writer = shared.writer.lock();
                let frames = frames_bytes_max([bytes].into_iter());
                left > reserve / 2 || writer.fits(frames + writer.room_for_marks())
            }
        };
        if is_allowed {
            return Ok(());
        }
        shared.garbage.lacks_room();
        Err(AppendError::Full { reason: Arc::from(space.to_string()) })
    }

    /// Copies the entries into the write buffer, consecutively and within one file. Returns the position to wait for.
    /// Blocks for I/O in only three cases: a file is full and the next one is not ready; more than `tail_cache_bytes`
    /// have not yet reached the operating system; or the device is too far behind ([`crate::Journal::keep_pace`]).
    ///
    /// The caller must serialise the appends of one stream. Different streams may append concurrently.
    ///
    /// # Errors
    /// [`AppendError`]; nothing was appended.
    pub fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError> {
        let shared = &*self.journal.shared;
        let bytes = self.admit(entries)?;
        shared.check_room()?;
        shared.keep_pace(Durability::Disk)?;
        let appended = self.copy(entries, bytes, None, false)?;
        Ok(appended.expect("it has waited for room"))
    }

    /// [`Log::append`] for callers that must not block. Returns `None` if the append would have to wait for the device
    /// or for the next file. Nothing was appended then, and the caller retries after [`Backoff::pause`]. `level` is
    /// the durability that the caller will wait for.
    ///
    /// # Errors
    /// [`AppendError`]; nothing was appended.
    pub fn try_append(
        &self,
        entries: &[Append<'_>],
        level: Durability,
        backoff: &mut Backoff,
    ) -> Result<Option<Position>, AppendError> {
        let shared = &*self.journal.shared;
        let bytes = self.admit(entries)?;
        shared.check_room()?;
        if !shared.is_let_through(level, backoff)? {
            return Ok(None);
        }
        self.copy(entries, bytes, Some(backoff), level == Durability::Disk)
    }

    /// Blocks until an entry of `bytes` may fit, after [`Log::try_append`] has found no room. Reserves nothing.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn await_room(&self, bytes: u64) -> Result<(), AppendError> {
        let shared = &*self.journal.shared;
        drop(self.stream.index.lock());
        let mut writer = shared.writer.lock();
        if writer.backlog() > writer.tail.bytes_max() {
            let end = Position(writer.end);
            drop(writer);
            return self.await_backlog(end);
        }
        let marks = writer.room_for_marks().max(TRIM_BYTES_MAX);
        shared.reserve(&mut writer, frames_bytes_max([bytes].into_iter()) + marks)?;
        shared.appended(writer, false);
        Ok(())
    }

    fn await_backlog(&self, end: Position) -> Result<(), AppendError> {
        self.journal.wait(end, Durability::Os).map_err(|error| match error {
            FlushError::Poisoned { reason } => AppendError::Poisoned { reason },
            FlushError::Closed => AppendError::Closed,
        })
    }

    /// Copies the entries into the write buffer. With `backoff` it does not wait for room there, and returns `None`
    /// instead.
    fn copy(
        &self,
        entries: &[Append<'_>],
        bytes: u64,
        mut backoff: Option<&mut Backoff>,
        is_awaited: bool,
    ) -> Result<Option<Position>, AppendError> {
        let shared = &self.journal.shared;
        // Checksums are the costly part and need no lock.
        let crc = |append: &Append<'_>| crc32c(&append.entry.payload);
        let (one, many);
        let crcs: &[u32] = match entries {
            [only] => {
                one = [crc(only)];
                &one
            }
            _ => {
                many = entries.iter().map(crc).collect::<Vec<_>>();
                &many
            }
        };
        loop {
            let mut index = match &mut backoff {
                None => self.stream.index.lock(),
                // A reclaim holds the lock while it copies an entry, and may wait for a file.
                Some(backoff) => match self.stream.index.try_lock_for(INDEX_WAIT_MAX) {
                    Some(index) => index,
                    None => {
                        backoff.wait_longer();
                        return Ok(None);
                    }
                },
            };
            let jump = self.check_order(&index, entries)?;
            let mut writer = shared.writer.lock();
            if writer.backlog() > writer.tail.bytes_max() {
                let (end, refusal) = (Position(writer.end), writer.refusal());
                drop((writer, index));
                if let Some(backoff) = backoff {
                    // Start a flush, or the backlog would not shrink.
                    shared.start_flush(end.0, Durability::Os);
                    // After a failure nothing is flushed, and the caller would retry forever.
                    refusal?;
                    backoff.wait_longer();
                    return Ok(None);
                }
                self.await_backlog(end)?;
                continue;
            }
            let marks =
                writer.room_for_marks().max(if jump.is_some() { TRIM_BYTES_MAX } else { 0 });
            match &mut backoff {
                None => shared.reserve(&mut writer, bytes + marks)?,
                Some(backoff) => {
                    if !shared.try_reserve(&mut writer, bytes + marks, &mut backoff.asked)? {
                        backoff.wait_longer();
                        return Ok(None);
                    }
                }
            }
            if let Some(before) = jump {
                writer.put_trim(self.stream.id, before);
            }
            self.put(&mut index, &mut writer, entries, crcs);
            if self.stream.id != BOOKKEEPING_LOG {
                writer.records_end = writer.end;
            }
            return Ok(Some(shared.appended(writer, is_awaited)));
        }
    }

    fn put(&self, index: &mut Index, writer: &mut Writer, entries: &[Append<'_>], crcs: &[u32]) {
        let mut stream_bytes = index.head().map_or(0, |head| head.bytes);
        touch(index, writer.active_file(), self.stream.id);
        for (append, crc) in entries.iter().zip(crcs) {
            let payload = &append.entry.payload;
            stream_bytes += payload.len() as u64;
            let mut header = FrameHeader {
                kind: Kind::Entry,
                format: Some(append.entry.format),
                stream: self.stream.id,
                epoch: append.epoch,
                record_count: append.entry.record_count,
                version: append.version,
                base_offset: append.base_offset,
                max_timestamp: append.entry.max_timestamp,
                attempt: append.attempt,
                payload_bytes: u32::try_from(payload.len()).expect("admitted below 2^30"),
                payload_crc: *crc,
                durable: 0,
                stream_bytes,
            };
            let at = writer.put(&mut header, payload);
            push_entry(&mut index.runs, writer.active_file(), &header, at);
        }
    }

    /// Validates the request without looking at the stream's state. Returns the maximum size of its frames.
    fn admit(&self, entries: &[Append<'_>]) -> Result<u64, AppendError> {
        self.journal.shared.process.check()?;
        let stream = self.stream.id;
        let invalid = |why| Err(AppendError::Invalid { stream, why });
        if entries.is_empty() || entries.len() > limits::APPEND_ENTRIES_MAX {
            return invalid("an append has between 1 and 65536 entries");
        }
        let mut bytes = 0_u64;
        for append in entries {
            let count = append.entry.record_count;
            if count == 0 || count > limits::ENTRY_RECORDS_MAX {
                return invalid("an entry covers between 1 and 2^31 - 1 offsets");
            }
            let end = append.base_offset.0.checked_add(u64::from(count));
            if end.is_none_or(|end| end > limits::OFFSET_MAX) {
                return invalid("the stream's offsets are used up");
            }
            bytes = bytes.saturating_add(append.entry.payload.len() as u64);
        }
        let max = limits::ENTRY_BYTES_MAX as u64;
        if bytes > max {
            return Err(AppendError::TooLarge { stream, bytes, max });
        }
        Ok(frames_bytes_max(entries.iter().map(|append| append.entry.payload.len() as u64)))
    }

    /// INVARIANT(DENSE): within a stream, offsets and versions continue without gaps; the footer's rows rely on it.
    /// There is one exception. If the trim offset is past the stream's end (the records in between were lost, or never
    /// stored here), the stream continues at the trim offset, with any higher version. This function then returns that
    /// offset, and a trim mark records the jump for recovery.
    fn check_order(
        &self,
        index: &Index,
        entries: &[Append<'_>],
    ) -> Result<Option<Offset>, AppendError> {
        let mut next = index.head().map(|head| (head.end, head.version.next()));
        let jump = index.jump();
        if let (Some((end, version)), Some(before), [first, ..]) = (&mut next, jump, entries) {
            (*end, *version) = (before, first.version.max(*version));
        }
        for append in entries {
            let (end, version) = next.unwrap_or((append.base_offset, append.version));
            if append.base_offset != end || append.version != version {
                return Err(AppendError::OutOfOrder {
                    stream: self.stream.id,
                    offset: append.base_offset,
                    version: append.version,
                    end,
                    next: version,
                });
            }
            let count = u64::from(append.entry.record_count);
            next = Some((append.base_offset.plus(count), append.version.next()));
        }
        Ok(jump)
    }

    /// The stream's head after all appended entries, whether or not they are durable.
    #[must_use]
    pub fn head(&self) -> Option<Head> {
        self.stream.index.lock().head()
    }

    /// Declares the offsets below `before` dead. The stream's owner must already have stored that decision durably
    /// elsewhere. Frees nothing by itself; see [`crate::Journal::reclaim`]. The trim offset never decreases.
    ///
    /// `before` may be past the end, if records with a weak durability were lost but their trim was not. Then the next
    /// append begins at `before`, with any version above the head's.
    pub fn trim(&self, before: Offset) {
        let mut index = self.stream.index.lock();
        index.trim = index.trim.max(before);
    }

    /// Declares the stream deleted. The stream's owner must already have stored that decision durably elsewhere. The id
    /// is never used again.
    pub fn discard(&self) {
        self.stream.index.lock().discard();
    }
}
