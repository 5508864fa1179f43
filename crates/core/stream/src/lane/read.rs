//! Reading a stream from any of its stored copies. [`plan`] chooses a copy and this module reads it. If the read fails, this
//! module plans again without that copy.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_types::{
    AttemptId, Durability, Epoch, Home, Offset, OffsetRange, ShardId, StoredEntry, StreamId,
};
use thetis_wal::reference::Reference;
use thetis_wal::{EntryHeader, EntrySummary, Log};

use super::traffic::payload_bytes;
use super::{Open, StoredCopy, Stream};
use crate::context::waits::Medium;
use crate::error::{ReadError, StreamError};
use crate::plan::plan;

/// Headers read at a time while looking up the outcome of an attempt.
const RECOVER_PAGE_ENTRIES: usize = 1_024;

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// Whole entries; the first covers the offset asked for.
    Entries(Vec<StoredEntry>),
    /// Nothing can be read at the requested offset yet. The value is that offset, or the committed end if that is lower.
    End(Offset),
    /// The range is trimmed; continue reading at this offset.
    Trimmed(Offset),
}

/// The outcome of an attempt to append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The attempt committed at these offsets.
    Committed(OffsetRange),
    /// The attempt did not commit, and never will.
    NotCommitted,
    /// The outcome cannot be found, because the offsets that the attempt would have are trimmed.
    Trimmed(Offset),
}

/// A snapshot of the readable range and of its stored copies.
pub(super) struct View {
    stream: StreamId,
    pub(super) trim: Offset,
    pub(super) end: Offset,
    epoch: Epoch,
    open: StoredCopy,
    copy: Option<StoredCopy>,
    sealed: Option<Arc<[StoredCopy]>>,
    /// The engine of the open segment is unavailable, so the true end is unknown.
    pub(super) is_end_unknown: bool,
}

impl View {
    pub(super) fn copies(&self) -> impl Iterator<Item = &StoredCopy> + Clone {
        std::iter::once(&self.open).chain(&self.copy).chain(self.sealed.iter().flat_map(|it| &**it))
    }

    /// Calls `ask` for consecutive ranges of `[from, until)`, each with the log that stores it,
    /// until a call returns a value. If a call fails, retries the range in another stored copy.
    ///
    /// # Errors
    /// All stored copies of a range failed. Returns the error that makes the reader skip the fewest
    /// offsets.
    pub(super) fn ask<T>(
        &self,
        from: Offset,
        until: Offset,
        mut ask: impl FnMut(&dyn Log, Offset, Offset) -> Result<Option<T>, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        let mut at = from;
        let mut failed = Vec::new();
        let mut failure = None;
        while at < until {
            let held = self.copies().map(|stored| stored.held);
            let Some(piece) = plan(at, until, held, &failed) else {
                let starts = self.copies().map(|stored| stored.held.range.start);
                let next = starts.filter(|it| *it > at).min().unwrap_or(until);
                let missing = ReadError::Missing { stream: self.stream, offset: at, next };
                return Err(failure.unwrap_or(missing));
            };
            let stored = self.copies().nth(piece.index).expect("the plan names one of them");
            match ask(&*stored.log, at, piece.until) {
                Ok(Some(answer)) => return Ok(Some(answer)),
                Ok(None) => {
                    at = piece.until;
                    failed.clear();
                    failure = None;
                }
                Err(error) => {
                    failed.push(piece.index);
                    tracing::debug!(stream = %self.stream, %error, "a read failed; trying another stored copy of the records");
                    // Keep the error that skips least: an unavailable copy may recover, and one
                    // copy's damage may end earlier than another's.
                    failure = match failure {
                        Some(before) if before.behind() <= error.behind() => Some(before),
                        _ => Some(error),
                    };
                }
            }
        }
        Ok(None)
    }

    /// The first offset and the log of each stored copy.
    fn places(&self) -> impl Iterator<Item = (Offset, *const ())> + '_ {
        self.copies().map(|stored| (stored.held.range.start, Arc::as_ptr(&stored.log).cast()))
    }

    /// Turns an empty result for a committed offset into an error (invariant SAME-VIEW).
    fn some<T>(&self, items: Vec<T>, at: Offset) -> Result<Option<Vec<T>>, ReadError> {
        match items.is_empty() {
            true => Err(ReadError::missing(self.stream, at)),
            false => Ok(Some(items)),
        }
    }
}

/// Reads what one part stores, even if the stream has left it. Counts no traffic.
#[derive(Clone, Copy)]
pub(super) struct PartReader<'a> {
    stream: &'a Stream,
}

impl Stream {
    pub(super) fn part_reader(&self) -> PartReader<'_> {
        PartReader { stream: self }
    }

    pub(super) fn view(&self) -> View {
        let open = self.lane.open.lock();
        let (trim, end) = (self.past_hidden(open.state.trim), open.state.head.end);
        let home = self.profile().home();
        let copies = open.copies.as_ref();
        let is_end_unknown = !self.is_end_known();
        let held_from = copies.map_or(Offset(0), |copies| copies.held_from);
        let held_until = if is_end_unknown { Offset(u64::MAX) } else { end };
        View {
            stream: self.id(),
            trim,
            end,
            epoch: open.state.epoch,
            open: StoredCopy::new(home, held_from, held_until, open.log.clone()),
            copy: copies.and_then(|copies| copies.copied()),
            sealed: copies.map(|copies| copies.sealed.clone()),
            is_end_unknown,
        }
    }

    /// Reads whole entries, starting with the one that covers `from`. Returns at most `bytes_max`
    /// bytes of payload, unless the first entry alone is larger. The result may end early, where
    /// another segment or stored copy begins. No entry reaches beyond [`Stream::visible_end`].
    ///
    /// # Errors
    /// The bytes are damaged or missing in every stored copy.
    pub fn read(&self, from: Offset, bytes_max: usize) -> Result<Read, ReadError> {
        if let Some(read) = self.read_recent(from, bytes_max) {
            return Ok(read);
        }
        let mut read = self.scan(from, bytes_max)?;
        if let Read::Entries(entries) = &mut read {
            if self.lane.awaits_objects() {
                let end = self.visible_end();
                entries.truncate(entries.partition_point(|it| it.range().end <= end));
                if entries.is_empty() {
                    return Ok(Read::End(from));
                }
            }
            let bytes = payload_bytes(entries);
            self.lane.traffic.read(&self.lane.open.lock().state, from, entries, bytes);
        }
        Ok(read)
    }

    /// [`Stream::read`] for the server's own work, such as compaction. It sees all committed entries, and does not count as
    /// [traffic](crate::StreamUsage::take_traffic).
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn scan(&self, from: Offset, bytes_max: usize) -> Result<Read, ReadError> {
        let reader = self.part_reader();
        let read = reader.read_uncounted(from, bytes_max);
        let read = read.inspect_err(|error| reader.note_failure(from, error));
        let read = reader.unless_moved(from, read)?;
        if let Read::Entries(entries) = &read {
            self.lane.bytes_read.fetch_add(payload_bytes(entries), Ordering::Relaxed);
        }
        Ok(read)
    }

    /// Whether [`Stream::read`] at `from` would return without disk or network I/O, so that an
    /// async task may call it.
    #[must_use]
    pub fn is_in_memory(&self, from: Offset) -> bool {
        let View { end, open, is_end_unknown, .. } = self.view();
        !is_end_unknown
            && (from >= end || (open.held.range.contains(from) && open.log.is_in_memory(from)))
    }

    /// An offset below which all records are safe at `disk`. Flushes nothing.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        let open = self.lane.open.lock();
        let (log, at, end) = (open.log.clone(), open.state.last_settled(), open.state.head.end);
        drop(open);
        if log.reached(at, Durability::Disk) {
            return end;
        }
        log.durable_end().unwrap_or_default().max(self.trim_offset()).min(end)
    }

    /// Whether [`Stream::read`] at `from` may wait for the object store, also through another shard.
    #[must_use]
    pub fn reads_objects(&self, from: Offset) -> bool {
        let is_local =
            |it: &StoredCopy| it.medium() == Medium::Disk && it.held.range.contains(from);
        from < self.committed_end()
            && !self.view().copies().any(is_local)
            && self.medium() == Medium::Bucket
    }

    /// A hint that [`Stream::read`] is about to be called at `from`. Streams that are read together
    /// share large journal reads if they all give this hint first. May block to read an index.
    pub fn will_read(&self, from: Offset) {
        let view = self.view();
        let stored =
            view.copies().find(|it| it.held.home.is_journal() && it.held.range.contains(from));
        stored.inspect(|stored| stored.log.will_read(from));
    }

    /// How often stored entries were replaced, as compaction does, since the stream was opened here.
    #[must_use]
    pub fn rewrites(&self) -> u64 {
        self.lane.rewrites.load(Ordering::Acquire)
    }

    /// The largest epoch not above `epoch` that has readable entries, and the offset after that
    /// epoch's last entry. For the current epoch, the offset is the committed end.
    #[must_use]
    pub fn epoch_end(&self, epoch: Epoch) -> Option<(Epoch, Offset)> {
        let view = self.view();
        if epoch == view.epoch {
            return Some((epoch, view.end));
        }
        self.part_reader().epoch_end_in(epoch, Offset(0), Offset(u64::MAX)).ok().flatten()
    }

    /// Up to `entries_max` entry headers from `from` on; empty only if nothing is committed there.
    /// The list may end early where another segment or stored copy begins.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn headers(&self, from: Offset, entries_max: usize) -> Result<Vec<EntryHeader>, ReadError> {
        self.part_reader().unless_moved(from, self.part_reader().headers_in(from, entries_max))
    }

    /// [`Stream::headers`] with only offsets, times and sizes. The journal serves these without
    /// reading records.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn summaries(
        &self,
        from: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntrySummary>, ReadError> {
        let reader = self.part_reader();
        let found = reader.with_view(|view| {
            let found = view.ask(from.max(view.trim), view.end, |log, at, until| {
                view.some(log.summaries(at, until, entries_max)?, at)
            });
            Ok(found?.unwrap_or_default())
        });
        reader.unless_moved(from, found.inspect_err(|error| reader.note_failure(from, error)))
    }

    /// The end and the largest timestamp of the entries that are stored together with the one at `at`, if that is known
    /// without reading them.
    #[must_use]
    pub fn span(&self, at: Offset) -> Option<(Offset, i64)> {
        self.view().copies().filter(|stored| stored.held.range.contains(at)).find_map(|stored| {
            let (end, max_timestamp) = stored.log.span(at)?;
            Some((end.min(stored.held.range.end), max_timestamp))
        })
    }

    /// The most remote medium that has records of the stream, or gets them.
    #[must_use]
    pub fn medium(&self) -> Medium {
        let engines = &self.lane.shared.engines;
        if self.profile().needs_objects() && engines.objects.is_some() {
            return Medium::Bucket;
        }
        let view = self.with_hidden().view();
        let used =
            view.copies().filter(|it| it.held.range.end > view.trim && engines.has(it.held.home));
        used.map(StoredCopy::medium).max().unwrap_or(Medium::Disk)
    }

    /// The first entry that may be read. It is remembered until a trim or a rewrite, so asking again reads nothing.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn oldest(&self) -> Result<Option<EntrySummary>, ReadError> {
        let now = (self.trim_offset(), self.rewrites());
        if let Some((_, known)) = self.lane.oldest.lock().filter(|(then, _)| *then == now) {
            return Ok(Some(known));
        }
        let found = self.summaries(now.0, 1)?.pop();
        *self.lane.oldest.lock() = found.map(|it| (now, it));
        Ok(found)
    }

    /// Bytes of payload that may be read, to the precision of whole entries.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn readable_bytes(&self) -> Result<u64, ReadError> {
        self.bytes_between(Offset(0), Offset(u64::MAX))
    }

    /// Bytes of payload of the entries that touch `[from, until)` and may be read. Lost entries of unknown size count as empty.
    ///
    /// # Errors
    /// A medium is unavailable.
    pub fn bytes_between(&self, mut from: Offset, until: Offset) -> Result<u64, ReadError> {
        let mut bytes = 0;
        loop {
            let error = match self.exact_bytes(from, until) {
                Ok(rest) => return Ok(bytes + rest),
                Err(error) => error,
            };
            let lost = error.offset().max(from);
            let next = error.behind().ok_or(error)?.max(lost.plus(1));
            bytes += self.exact_bytes(from, lost).unwrap_or(0);
            from = self.span(lost).map_or(next, |(end, _)| end.max(next));
        }
    }

    /// [`Stream::bytes_between`] that fails at lost entries.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn exact_bytes(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        self.part_reader().with_view(|view| {
            let mut bytes = 0;
            view.ask::<()>(from.max(view.trim), until.min(view.end), |log, from, until| {
                bytes += log.bytes_between(from, until)?;
                Ok(None)
            })?;
            Ok(bytes)
        })
    }

    /// The outcome of `attempt`. Waits for the appends in flight, then searches from the attempt's lower
    /// bound. Of the appends with this attempt that arrive later, only the first is taken.
    ///
    /// # Errors
    /// The stored bytes cannot be read, or the WAL has failed: ask again after reopening.
    pub fn recover_append(&self, attempt: AttemptId) -> Result<Fate, StreamError> {
        self.lane.shared.resolved.remember(self.lane.id, attempt);
        self.lane.await_in_flight()?;
        let View { trim, end, .. } = self.view();
        let mut from = attempt.since.max(trim);
        while from < end {
            let headers = self.headers(from, RECOVER_PAGE_ENTRIES)?;
            let Some(last) = headers.last() else { break };
            let next = last.base_offset.plus(u64::from(last.record_count));
            if let Some(found) = headers.iter().find(|header| header.attempt == attempt) {
                let count = u64::from(found.record_count);
                return Ok(Fate::Committed(OffsetRange::at(found.base_offset, count)));
            }
            from = next;
        }
        Ok(if attempt.since < trim { Fate::Trimmed(trim) } else { Fate::NotCommitted })
    }

    /// [`Stream::read`], if the entries are in the write buffer or there are none. Never blocks, so a task may call it.
    #[must_use]
    pub fn read_recent(&self, from: Offset, bytes_max: usize) -> Option<Read> {
        // An append that waits for a file holds the lock.
        let open = self.lane.open.try_lock()?;
        let Open { state, log, copies } = &*open;
        let is_in_open_log = copies.as_ref().is_none_or(|it| it.held_from <= from);
        let is_plain = !self.has_left() && !self.lane.awaits_objects() && self.is_end_known();
        if from < self.past_hidden(state.trim) || !is_in_open_log || !is_plain {
            return None;
        }
        if from >= state.head.end {
            return Some(Read::End(state.head.end));
        }
        let entries = log.read_recent(from, state.head.end, bytes_max)?;
        let bytes = payload_bytes(&entries);
        self.lane.bytes_read.fetch_add(bytes, Ordering::Relaxed);
        self.lane.traffic.read(state, from, &entries, bytes);
        Some(Read::Entries(entries))
    }

    /// A reference to approximately the entries that [`Stream::read`] would return, and the shard
    /// whose journal or objects hold them. `None` if nothing can be read at `from`, or only this
    /// node can read it.
    #[must_use]
    pub fn locate(&self, from: Offset, bytes_max: usize) -> Option<(ShardId, Reference)> {
        let view = self.view();
        if !(view.trim..view.end).contains(&from) {
            return None;
        }
        let piece = plan(from, view.end, view.copies().map(|stored| stored.held), &[])?;
        // No node has a replica of a journal in BookKeeper.
        let stored =
            view.copies().nth(piece.index).filter(|it| it.held.home != Home::BookKeeper)?;
        let reference = stored.log.locate(from, piece.until, bytes_max)?;
        Some((self.lane.shared.limits.shard, reference))
    }
}

impl PartReader<'_> {
    /// Runs `read` on the current view, and retries if it lost this race:
    ///
    /// 1. The view says that the journal has the range.
    /// 2. The range is copied to objects, or trimmed, and the journal reclaims it.
    /// 3. The read from the journal fails.
    ///
    /// So an error is returned only if the trim offset and the stored copies have not changed.
    pub(super) fn with_view<T>(
        self,
        mut read: impl FnMut(&View) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        loop {
            let view = self.stream.view();
            let found = read(&view);
            if found.is_ok() {
                return found;
            }
            let now = self.stream.view();
            if now.trim == view.trim && now.places().eq(view.places()) {
                return found;
            }
        }
    }

    /// Replaces `found` with a "moved" error if the stream has left this part and either the read
    /// failed or the part was trimmed since. Such a part is trimmed and deleted once other parts
    /// have its records, so clients must not see those records as trimmed or lost.
    pub(super) fn unless_moved<T>(
        self,
        at: Offset,
        found: Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let is_moved = self.stream.has_left() && {
            let state = &self.stream.lane.open.lock().state;
            state.trim_when_left.is_some_and(|trim| found.is_err() || trim < state.trim)
        };
        if is_moved {
            let detail = "the partition has moved; ask its leader".to_owned();
            return Err(ReadError::Io { stream: self.stream.id(), offset: at, detail });
        }
        found
    }

    /// The entries of `[from, until)`. The range must be committed and not trimmed.
    pub(crate) fn entries_in(
        self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        self.with_view(|view| {
            let read = |log: &dyn Log, at, until| view.some(log.read(at, until, bytes_max)?, at);
            Ok(view.ask(from, until, read)?.unwrap_or_default())
        })
    }

    pub(super) fn read_uncounted(self, from: Offset, bytes_max: usize) -> Result<Read, ReadError> {
        self.with_view(|view| {
            let View { trim, end, .. } = *view;
            if from < trim {
                return Ok(Read::Trimmed(trim));
            }
            if from >= end && !view.is_end_unknown {
                return Ok(Read::End(end));
            }
            let read = |log: &dyn Log, at, until| view.some(log.read(at, until, bytes_max)?, at);
            let stored = view.copies().find(|stored| stored.held.range.contains(from));
            let read = || view.ask(from, end.max(Offset(from.0.saturating_add(1))), read);
            let medium = stored.unwrap_or(&view.open).medium();
            let entries = self.stream.lane.shared.waits.during_read(medium, read)?;
            Ok(Read::Entries(entries.unwrap_or_default()))
        })
    }

    pub(crate) fn epoch_end_in(
        self,
        epoch: Epoch,
        from: Offset,
        until: Offset,
    ) -> Result<Option<(Epoch, Offset)>, ReadError> {
        self.with_view(|view| {
            let mut last = None;
            // Epochs never decrease, so the last piece with a match has the largest one.
            view.ask::<()>(view.trim.max(from), view.end.min(until), |log, from, until| {
                last = log.epoch_end(epoch, from, until).or(last);
                Ok(None)
            })?;
            Ok(last)
        })
    }

    /// Like `headers`, but also works on a part that the stream has left.
    pub(crate) fn headers_in(
        self,
        from: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        self.with_view(|view| {
            let headers = view.ask(from.max(view.trim), view.end, |log, at, until| {
                view.some(log.headers(at, until, entries_max)?, at)
            });
            Ok(headers?.unwrap_or_default())
        })
    }

    fn note_failure(self, from: Offset, error: &ReadError) {
        let shared = &self.stream.lane.shared;
        if !self.stream.has_left() && self.stream.is_end_known() {
            shared.waits.note_failure(self.stream.part(), from, error, shared.clock.monotonic());
        }
    }
}
