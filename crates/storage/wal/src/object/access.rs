//! The `Log` implementation of the object log: appending, waiting, and reading from memory or
//! objects. If a piece cannot be read, the read falls back to the next best piece.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::{Durability, Epoch, Head, Offset, OffsetRange, StoredEntry, limits};

use super::fetch::FetchError;
use super::gather::Gathered;
use super::index::Index;
use super::log::{Inner, LoadError, LogState};
use super::piece::Piece;
use super::{APPEND_BYTES_MAX, Fetcher, Shared};
use crate::reference::Reference;
use crate::{
    Append, AppendError, CopyInfo, CopyState, EntryHeader, FlushError, Log, Position, ReadError,
    Then,
};

/// After this time, a read returns what it has instead of making another request.
const READ_TIME_MAX: Duration = Duration::from_millis(100);

/// A log in use.
pub(crate) struct ObjectLog {
    pub(crate) shared: Arc<Shared>,
    pub(crate) state: Arc<LogState>,
}

impl ObjectLog {
    /// Validates an append without looking at the log, and returns its entries in stored form.
    fn admit(&self, entries: &[Append<'_>]) -> Result<Vec<StoredEntry>, AppendError> {
        let invalid = |detail: &str| AppendError::Invalid { detail: detail.to_owned() };
        if entries.is_empty() || entries.len() > limits::APPEND_ENTRIES_MAX {
            return Err(invalid("an append has between 1 and 65536 entries"));
        }
        let bytes = entries.iter().map(|append| append.entry.payload.len() as u64).sum();
        if bytes > APPEND_BYTES_MAX {
            return Err(AppendError::TooLarge { bytes, max: APPEND_BYTES_MAX });
        }
        let stored = entries.iter().map(|append| {
            let count = append.entry.record_count;
            let end = append.base_offset.0.checked_add(u64::from(count));
            if count == 0 || end.is_none_or(|end| end > limits::OFFSET_MAX) {
                return Err(invalid("an entry covers no offset, or one beyond the last"));
            }
            Ok(crate::stored_copy(append))
        });
        stored.collect()
    }

    /// INVARIANT(DENSE): offsets and versions continue where the log ended. There is one exception:
    /// if the trim offset is past the end, the log continues at the trim offset with any higher
    /// head version. Returns whether the append continues without a gap.
    fn check_order(inner: &Inner, entries: &[StoredEntry]) -> Result<bool, AppendError> {
        let jumps = inner.appended.is_some_and(|head| head.end < inner.trim);
        let mut next = inner.appended.map(|head| (head.end, head.version.next()));
        if let (true, Some((end, version)), Some(first)) = (jumps, &mut next, entries.first()) {
            (*end, *version) = (inner.trim, first.version.max(*version));
        }
        for entry in entries {
            let (end, version) = next.unwrap_or((entry.base_offset, entry.version));
            if (entry.base_offset, entry.version) != (end, version) {
                let detail = format!(
                    "it begins at {} with {}, but the log continues at {end} with {version}",
                    entry.base_offset, entry.version
                );
                return Err(AppendError::Invalid { detail });
            }
            next = Some((entry.range().end, entry.version.next()));
        }
        Ok(!jumps)
    }

    /// Runs `ask` on the best piece for `at`, and falls back to the next best until one succeeds.
    /// Returns the result and the end of that piece. If all pieces fail, returns an error, never an
    /// empty result (invariant SAME-VIEW). A retryable error takes precedence over the others.
    fn ask<T>(
        &self,
        at: Offset,
        ask: impl Fn(&Fetcher, &Index, &Piece) -> Result<T, FetchError>,
    ) -> Result<(T, Offset), ReadError> {
        let state = &self.state;
        let io = |error: LoadError| {
            let detail = error.to_string();
            ReadError::Io { stream: state.stream, offset: at, detail }
        };
        let index = state.index(&*self.shared.meta).map_err(io)?;
        match self.ask_index(&index, at, &ask) {
            // A former owner that has not noticed the takeover may have merged the log meanwhile
            // and deleted the objects that this index references.
            Err(ReadError::Missing { .. }) => {
                let index = self.shared.reload(state).map_err(io)?;
                self.ask_index(&index, at, &ask)
            }
            answer => answer,
        }
    }

    fn ask_index<T>(
        &self,
        index: &Index,
        at: Offset,
        ask: &impl Fn(&Fetcher, &Index, &Piece) -> Result<T, FetchError>,
    ) -> Result<(T, Offset), ReadError> {
        let (shared, state) = (&self.shared, &self.state);
        let stream = state.stream;
        let mut tried = Vec::new();
        let mut failure = ReadError::missing(stream, at);
        let mut next = index.at(at).or_else(|| Some(index.another(at, &tried)?.1));
        while let Some(piece) = next {
            let error = match ask(&shared.fetcher, index, piece) {
                Ok(answer) => return Ok((answer, piece.range.end)),
                Err(error) => error,
            };
            tracing::warn!(log = %state.id, %at, %error, "a piece could not be read");
            let detail = error.to_string();
            match error {
                FetchError::Unavailable { .. } => {
                    failure = ReadError::Io { stream, offset: at, detail };
                }
                FetchError::Damaged { .. } if !matches!(failure, ReadError::Io { .. }) => {
                    failure = ReadError::Damaged { stream, offset: at, next: at.plus(1), detail };
                }
                FetchError::Damaged { .. } | FetchError::Missing { .. } => {}
            }
            if !matches!(error, FetchError::Unavailable { .. }) {
                shared.quarantine(state, piece);
                shared.damage.save(&*shared.meta);
            }
            tried.push(piece.object);
            next = index.another(at, &tried).map(|(_, piece)| piece);
        }
        if let ReadError::Missing { next, .. } = &mut failure {
            // Up to there, a read would try the same objects.
            let edges = index.pieces().flat_map(|piece| [piece.range.start, piece.range.end]);
            *next = edges.filter(|edge| *edge > at).min().unwrap_or(*next);
        }
        Err(failure)
    }

    /// Reads from `at` towards `until` in a single source: the in-memory tail or one piece. `ask`
    /// receives the offset at which this reader stops reading from objects.
    fn part<T>(
        &self,
        at: Offset,
        until: Offset,
        pick: impl FnOnce(&mut dyn DoubleEndedIterator<Item = &StoredEntry>) -> Vec<T>,
        ask: impl Fn(&Fetcher, &Index, &Piece, Offset) -> Result<Vec<T>, FetchError>,
    ) -> Result<Vec<T>, ReadError> {
        if let Some(found) = self.in_tail(at, until, pick) {
            return Ok(found);
        }
        let stop = self.tail_start(at, until);
        Ok(self.ask(at, |fetcher, index, piece| ask(fetcher, index, piece, stop))?.0)
    }

    /// The first offset of the tail, clamped to `from..=until`. Offsets below it are read from
    /// objects.
    fn tail_start(&self, from: Offset, until: Offset) -> Offset {
        let first = self.state.lock().tail.front().map(|entry| entry.base_offset);
        first.map_or(until, |first| first.clamp(from, until))
    }

    /// Applies `pick` to the tail's entries that overlap `[from, until)`, if the tail covers
    /// `from`.
    fn in_tail<T>(
        &self,
        from: Offset,
        until: Offset,
        pick: impl FnOnce(&mut dyn DoubleEndedIterator<Item = &StoredEntry>) -> T,
    ) -> Option<T> {
        let inner = self.state.lock();
        let range = inner.places(from, until)?;
        Some(pick(&mut inner.tail.range(range)))
    }
}

impl Log for ObjectLog {
    fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError> {
        let stored = self.admit(entries)?;
        let mut inner = self.state.lock();
        if let Some(detail) = &inner.fenced {
            return Err(AppendError::Fenced { detail: detail.to_string() });
        }
        if inner.discarded {
            return Err(AppendError::Invalid { detail: "the log was discarded".to_owned() });
        }
        let goes_on = Self::check_order(&inner, &stored)?;
        let bytes_before = inner.appended.map_or(0, |head| head.bytes);
        let bytes = stored.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
        let last = stored.last().expect("admitted: not empty");
        let head = Head {
            version: last.version,
            epoch: last.epoch,
            end: last.range().end,
            bytes: bytes_before + bytes,
        };
        let slice = Gathered { stream: self.state.stream, entries: stored.clone(), bytes_before };
        let at = self.shared.take(self.state.id, slice, goes_on)?;
        inner.appended = Some(head);
        inner.tail.extend(stored);
        Ok(at)
    }

    fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError> {
        if self.shared.is_held(at, level) {
            return Ok(());
        }
        self.shared.await_turn_of(at)?;
        self.state.verdict(at)
    }

    fn reached(&self, at: Position, level: Durability) -> bool {
        self.shared.is_held(at, level)
            || (self.shared.is_past(at) && self.state.verdict(at).is_ok())
    }

    fn when(&self, at: Position, level: Durability, then: Then) {
        let state = Arc::clone(&self.state);
        let then: Then = Box::new(move |result| then(result.and_then(|()| state.verdict(at))));
        match self.shared.is_held(at, level) {
            true => then(Ok(())),
            false => self.shared.call_after(at, then),
        }
    }

    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        let mut out: Vec<StoredEntry> = Vec::new();
        let mut left = bytes_max;
        let mut at = from;
        let late_at = self.shared.clock.monotonic() + READ_TIME_MAX;
        let is_shared = Cell::new(false);
        while at < until {
            let must = out.is_empty();
            let found = self.part(
                at,
                until,
                |entries| take_up_to(entries, left, must),
                |fetcher, index, piece, stop| {
                    // Logs that share objects must advance together, or each would evict what the others need.
                    let may_wait =
                        must || !is_shared.get() && self.shared.clock.monotonic() < late_at;
                    if !may_wait && !fetcher.is_cached(piece) {
                        return Ok(Vec::new());
                    }
                    let later = |at| index.at(at).filter(|_| at < stop).map(Arc::as_ref);
                    let found = fetcher.entries_and_ahead(piece, at..stop, left, &later);
                    is_shared.set(fetcher.is_shared(piece));
                    found
                },
            );
            let found = match found {
                Ok(found) => take_up_to(&mut found.iter(), left, must),
                // Return the entries read so far; the next read will hit the error.
                Err(_) if !must => break,
                Err(error) => return Err(error),
            };
            let Some(last) = found.last() else { break };
            at = last.range().end;
            left = found.iter().fold(left, |left, e| left.saturating_sub(e.payload.len()));
            out.extend(found);
        }
        Ok(out)
    }

    fn is_in_memory(&self, from: Offset) -> bool {
        self.state.has_in_tail(from)
    }

    fn locate(&self, from: Offset, until: Offset, bytes_max: usize) -> Option<Reference> {
        self.reference(from, until, bytes_max)
    }

    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        let mut out: Vec<EntryHeader> = Vec::new();
        let mut at = from;
        while at < until && out.len() < entries_max {
            let left = entries_max - out.len();
            let found = self.part(
                at,
                until,
                |entries| entries.take(left).map(EntryHeader::from).collect(),
                |fetcher, _, piece, stop| fetcher.headers(piece, at, stop, left),
            );
            let found = match found {
                Ok(found) => found,
                Err(_) if !out.is_empty() => break,
                Err(error) => return Err(error),
            };
            let Some(last) = found.last() else { break };
            at = last.base_offset.plus(u64::from(last.record_count));
            out.extend(found);
        }
        Ok(out)
    }

    fn span_stored_ms(&self, at: Offset) -> Option<i64> {
        let index = self.state.index(&*self.shared.meta).ok()?;
        index.filed_ms(index.at(at)?)
    }

    fn span(&self, at: Offset) -> Option<(Offset, i64)> {
        let index = self.state.index(&*self.shared.meta).ok()?;
        let piece = index.at(at).or_else(|| Some(index.another(at, &[])?.1))?;
        Some((piece.range.end, piece.max_time.0))
    }

    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        let mut at = from;
        while at < until {
            let tail = self.in_tail(at, until, |entries| {
                let mut late = entries.filter(|entry| entry.max_timestamp >= timestamp);
                late.next().map(|entry| entry.base_offset)
            });
            if let Some(found) = tail {
                return Ok(found);
            }
            let (found, end) = self
                .ask(at, |fetcher, _, piece| fetcher.first_at_time(piece, at, until, timestamp))?;
            if found.is_some() {
                return Ok(found);
            }
            at = end;
        }
        Ok(None)
    }

    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        let mut best: Option<(Offset, i64)> = None;
        let mut at = from;
        while at < until {
            let tail = self.in_tail(at, until, |entries| {
                entries
                    .map(|entry| (entry.base_offset, entry.max_timestamp))
                    .reduce(earliest_largest)
            });
            let (found, end) = match tail {
                Some(found) => (found, until),
                None => self.ask(at, |fetcher, _, piece| fetcher.max_time(piece, at, until))?,
            };
            best = best.into_iter().chain(found).reduce(earliest_largest);
            at = end;
        }
        Ok(best)
    }

    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        let start = self.tail_start(from, until);
        let tail = self.in_tail(start, until, |entries| {
            entries.rev().find(|entry| entry.epoch <= epoch).map(|e| (e.epoch, e.range().end))
        });
        tail.flatten()
            .or_else(|| self.state.index(&*self.shared.meta).ok()?.epoch_end(epoch, from, start))
    }

    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        let mut bytes = 0;
        let mut at = from;
        while at < until {
            let tail = self.in_tail(at, until, |entries| {
                entries.map(|entry| entry.payload.len() as u64).sum::<u64>()
            });
            if let Some(found) = tail {
                return Ok(bytes + found);
            }
            let stop = self.tail_start(at, until);
            let (found, end) =
                self.ask(at, |fetcher, _, piece| fetcher.bytes_between(piece, at, stop))?;
            bytes += found;
            at = end.min(stop);
        }
        Ok(bytes)
    }

    fn copies(&self, offset: Offset) -> Vec<CopyInfo> {
        let waiting = self.in_tail(offset, offset.plus(1), |entries| {
            entries.next().map(|entry| (entry.range(), entry.payload.len() as u64))
        });
        let committed = self.state.lock().committed.end;
        if let Some((range, bytes)) = waiting.flatten().filter(|(range, _)| range.end > committed) {
            return vec![CopyInfo {
                engine: "object",
                state: CopyState::Waiting,
                generation: 0,
                place: String::new(),
                bytes: 0..bytes,
                range,
                checksum: None,
                readers: 0,
            }];
        }
        let Ok(index) = self.state.index(&*self.shared.meta) else { return Vec::new() };
        // Subtract the references held by the log and by this call.
        let readers = Arc::strong_count(&index).saturating_sub(2);
        let forms =
            index.all_at(offset).into_iter().enumerate().map(|(place, (generation, piece))| {
                let state = match place {
                    _ if index.is_shunned(piece.object) => CopyState::Quarantined,
                    0 => CopyState::Read,
                    _ => CopyState::Spare,
                };
                CopyInfo {
                    engine: "object",
                    state,
                    generation,
                    place: piece.object.key().to_string(),
                    bytes: piece.at..piece.at + piece.bytes(),
                    range: piece.range,
                    checksum: Some(piece.index_crc),
                    readers,
                }
            });
        forms.collect()
    }

    fn awaits_repair(&self, from: Offset) -> Option<Offset> {
        let ranges = self.shared.damage.of(self.state.id).into_iter().map(|(_, range)| range);
        ranges.filter(|range| range.end > from).map(|range| range.start.max(from)).min()
    }

    fn repair(&self, source: &dyn Log, held: OffsetRange) {
        self.shared.repair(&self.state, source, held);
    }

    fn trim(&self, before: Offset) {
        let mut inner = self.state.lock();
        if before > inner.trim {
            inner.trim = before;
            inner.forget_tail(before);
            drop(inner);
            self.shared.wants_collecting(&self.state);
        }
    }

    fn discard(&self) {
        let mut inner = self.state.lock();
        inner.discarded = true;
        inner.tail = VecDeque::new();
        drop(inner);
        self.shared.wants_collecting(&self.state);
    }
}

/// Takes entries up to `bytes_max` bytes of payload. With `must`, the first is taken even if it is
/// larger.
fn take_up_to(
    entries: &mut dyn DoubleEndedIterator<Item = &StoredEntry>,
    bytes_max: usize,
    must: bool,
) -> Vec<StoredEntry> {
    let mut left = bytes_max;
    let mut taken = Vec::new();
    for entry in entries {
        let fits = entry.payload.len() <= left;
        let is_first = must && taken.is_empty();
        if !fits && !is_first {
            break;
        }
        left = left.saturating_sub(entry.payload.len());
        taken.push(entry.clone());
    }
    taken
}

/// Of two entries in offset order, the one with the larger timestamp; the first on a tie.
fn earliest_largest(first: (Offset, i64), second: (Offset, i64)) -> (Offset, i64) {
    if second.1 > first.1 { second } else { first }
}
