//! One reader's place in its stream: what is next, what is saved, and the order of the two.
//!
//! ```text
//! offset   0          saved               next          ahead ends          end
//!          |  passed  |  seen again after |  read ahead  |  not fetched yet  |
//!                        a crash
//! ```
//!
//! Strict: `saved` moves to the far side of the records in hand, durably, before they are handed
//! out. Relaxed: `saved` moves up to the near side of them at most, so that a crash repeats and
//! never skips. Owns nothing of other readers of the stream; trimming is `super::set`'s.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_cursor::bookmark::Bookmark;
use thetis_stream::{Read, Signal, Stream};
use thetis_types::{Offset, OffsetRange, jobs};

use super::Saves;
use super::in_hand::{ReaderHandleId, RecordsInHand};
use crate::error::Error;
use crate::records::{Fetched, Record};
use crate::source::Source;

/// Payload bytes read ahead of a reader; a larger entry is fetched alone.
const AHEAD_BYTES: usize = 1 << 20;
/// The most records that one batch read returns.
pub const READER_BATCH_RECORDS_MAX: usize = 65_536;
/// What a record counts for beside its payload when passed bytes are added up.
pub(super) const RECORD_OVERHEAD_BYTES: u64 = 64;
/// Bytes passed after which the stream is trimmed, if it is trimmed when read. Each trim is a
/// metadata write.
pub(crate) const TRIM_AFTER_BYTES: u64 = 1 << 20;

/// How much a call takes.
#[derive(Clone, Copy)]
pub(crate) struct Want {
    pub(crate) bytes_max: usize,
    pub(crate) records_max: usize,
}

impl Want {
    pub(crate) const ONE: Want = Want { bytes_max: 0, records_max: 1 };
}

/// One reader. `saved` is read without the lock by whoever trims; it is written only with both the
/// lock and the set's held when it goes back (`super::set::ReaderSet::seek`).
pub(crate) struct Cursor {
    name: String,
    stream: Stream,
    source: Arc<Source>,
    /// Its position is `next`, and moves only under the lock.
    pub(crate) bookmark: Bookmark,
    /// Raised when it has moved other than by a read, or was deleted.
    pub(crate) moved: Signal,
    state: Mutex<State>,
}

/// What the lock guards.
pub(crate) struct State {
    /// Records from `next` on.
    ahead: VecDeque<Record>,
    in_hand: RecordsInHand,
    /// Where the records end that manual handles have returned. Only a commit passes them.
    manual_end: Offset,
    /// Lives as long as any manual handle.
    manual_handles: Weak<()>,
    /// When the oldest advance was made that is not saved.
    unsaved_since: Option<Duration>,
    /// The shortest interval any handle asked for.
    interval: Option<Duration>,
    /// Bytes passed since the last trim.
    passed_bytes: u64,
    pub(crate) is_dropped: bool,
}

/// Records taken, and whether it is worth trimming.
pub(crate) struct Taken {
    pub(crate) records: Vec<Record>,
    pub(crate) wants_trim: bool,
}

impl Cursor {
    pub(crate) fn new(
        name: String,
        stream: Stream,
        source: Arc<Source>,
        bookmark: Bookmark,
    ) -> Cursor {
        let state = State {
            ahead: VecDeque::new(),
            in_hand: RecordsInHand::default(),
            manual_end: Offset(0),
            manual_handles: Weak::new(),
            unsaved_since: None,
            interval: None,
            passed_bytes: 0,
            is_dropped: false,
        };
        Cursor {
            name,
            stream,
            source,
            bookmark,
            moved: Signal::default(),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn saved(&self) -> Offset {
        self.bookmark.saved()
    }

    pub(crate) fn next(&self) -> Offset {
        let _not_moving = self.state.lock();
        self.bookmark.position()
    }

    pub(crate) fn state(&self) -> &Mutex<State> {
        &self.state
    }

    /// Records that are committed and not handed out.
    pub(crate) fn unread(&self) -> u64 {
        let next = self.next();
        self.stream.committed_end().since(next.max(self.stream.trim_offset()))
    }

    /// The next records, without moving.
    pub(crate) fn peek(&self, want: Want) -> Result<Vec<Record>, Error> {
        let mut state = self.live()?;
        let (count, _) = self.gather(&mut state, want)?;
        Ok(state.ahead.iter().take(count).cloned().collect())
    }

    /// The next records, moving past them. After an error nothing has moved.
    pub(crate) fn take(
        &self,
        want: Want,
        saves: Option<Saves>,
        handle: &ReaderHandleId,
    ) -> Result<Taken, Error> {
        let mut state = self.live()?;
        state.in_hand.finish(handle, self.bookmark.position());
        if state.unsaved_since.is_none() && self.finished(&state) > self.saved() {
            state.unsaved_since = Some(self.source.store.clock().monotonic());
        }
        let (count, bytes) = self.gather(&mut state, want)?;
        if count == 0 {
            return Ok(Taken { records: Vec::new(), wants_trim: false });
        }
        let after = state.ahead[count - 1].offset.plus(1);
        match saves {
            Some(Saves::Each) => self.save_at(&mut state, after)?,
            Some(Saves::Every { records, .. }) => {
                let first = self.bookmark.position();
                if first.since(self.saved()) + count as u64 > u64::from(records.max(1)) {
                    self.save_finished(&mut state)?;
                }
                state.in_hand.hold(OffsetRange::new(first, after), handle);
            }
            None => state.manual_end = after,
        }
        self.bookmark.set(after);
        let overhead = RECORD_OVERHEAD_BYTES * count as u64;
        state.passed_bytes = state.passed_bytes.saturating_add(bytes as u64 + overhead);
        let wants_trim = state.passed_bytes >= TRIM_AFTER_BYTES;
        if wants_trim {
            state.passed_bytes = 0;
        }
        let records = state.ahead.drain(..count).collect();
        Ok(Taken { records, wants_trim })
    }

    /// How many records from `next` on make up what is wanted, and their bytes; they are in
    /// `ahead`. Damage behind good records is told when it is next.
    fn gather(&self, state: &mut State, want: Want) -> Result<(usize, usize), Error> {
        let start = self.stream.trim_offset();
        if self.bookmark.position() < start {
            state.ahead.clear();
            return Err(Error::Trimmed { at: self.bookmark.position(), start });
        }
        let records_max = want.records_max.min(READER_BATCH_RECORDS_MAX);
        let (mut count, mut bytes) = (0_usize, 0_usize);
        while count < records_max {
            if count == state.ahead.len() {
                match self.fetch(state) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(_) if count > 0 => break,
                    Err(error) => return Err(error),
                }
            }
            let Some(record) = state.ahead.get(count) else { break };
            let with = bytes.saturating_add(record.value.len());
            if count > 0 && with > want.bytes_max {
                break;
            }
            bytes = with;
            count += 1;
        }
        Ok((count, bytes))
    }

    /// Reads further ahead; false at the end of the stream.
    fn fetch(&self, state: &mut State) -> Result<bool, Error> {
        let at = state.ahead.back().map_or(self.bookmark.position(), |last| last.offset.plus(1));
        match self.source.read(&self.stream, at, AHEAD_BYTES)? {
            Read::Entries(entries) => {
                // Damage behind good records is told when it is next.
                let records = Fetched::open(entries, at)?.map_while(Result::ok);
                state.ahead.extend(records);
                Ok(true)
            }
            Read::End(end) => {
                // Offsets without records, such as the marker of the last transaction, are not left as lag.
                if state.ahead.is_empty() {
                    self.bookmark.advance(end);
                }
                Ok(false)
            }
            Read::Trimmed(start) => Err(Error::Trimmed { at, start }),
        }
    }

    /// Goes elsewhere, durably.
    pub(crate) fn move_to(&self, state: &mut State, to: Offset) -> Result<(), Error> {
        self.save_at(state, to)?;
        state.manual_end = Offset(0);
        state.ahead.clear();
        self.moved.raise();
        Ok(())
    }

    /// Saves everything handed out.
    pub(crate) fn save(&self) -> Result<(), Error> {
        let mut state = self.live()?;
        let next = self.bookmark.position();
        self.save_at(&mut state, next)
    }

    /// The same at the close of the directory, unless the program commits itself, or a worker has panicked.
    pub(crate) fn save_at_close(&self) -> Result<(), Error> {
        let mut state = self.live()?;
        if state.manual_end > self.saved() {
            return Ok(());
        }
        match state.in_hand.first_failed() {
            Some(failed) => self.save_behind(failed),
            None => self.save_at(&mut state, self.bookmark.position()),
        }
    }

    /// The token for a new manual handle. If it is the only one, the records that earlier ones have not committed come again.
    /// So do those of a worker that has panicked.
    pub(crate) fn open_manually(&self) -> Result<Arc<()>, Error> {
        let mut state = self.live()?;
        let others = state.manual_handles.upgrade();
        if others.is_none() && state.manual_end > self.saved() {
            self.move_to(&mut state, self.saved())?;
        } else if let Some(failed) = state.in_hand.first_failed().filter(|_| others.is_none()) {
            let unfinished = state.in_hand.first().unwrap_or(failed);
            self.move_to(&mut state, unfinished.max(self.saved()))?;
        }
        let token = others.unwrap_or_default();
        state.manual_handles = Arc::downgrade(&token);
        Ok(token)
    }

    pub(crate) fn commit(&self, next: Offset) -> Result<(), Error> {
        let mut state = self.live()?;
        match self.bookmark.position() {
            end if next > end => Err(Error::PastEnd { at: next, end }),
            _ => self.save_behind(next).map(|()| state.in_hand.finish_before(next)),
        }
    }

    /// [`Cursor::commit`] for a handle that reads by itself, and may be ahead of the position.
    pub(crate) fn commit_ahead(&self, next: Offset) -> Result<(), Error> {
        let mut state = self.live()?;
        match next > self.bookmark.position() {
            true => self.move_to(&mut state, next),
            false => self.save_behind(next),
        }
    }

    /// The offset before which the program has finished all records.
    fn finished(&self, state: &State) -> Offset {
        if state.manual_end > self.saved() {
            return self.saved();
        }
        state.in_hand.first().unwrap_or(self.bookmark.position())
    }

    fn save_finished(&self, state: &mut State) -> Result<(), Error> {
        self.save_behind(self.finished(state))?;
        state.unsaved_since = None;
        Ok(())
    }

    /// Advances `saved`, and leaves `next`. Needs the lock.
    fn save_behind(&self, at: Offset) -> Result<(), Error> {
        if at > self.saved() {
            let next = self.bookmark.position();
            self.bookmark.save_at(at)?;
            self.bookmark.set(next);
        }
        Ok(())
    }

    /// Saves what was finished longer ago than the interval. After a failure, the next call or the next
    /// read tries again.
    pub(crate) fn save_if_due(&self, now: Duration) {
        let mut state = self.state.lock();
        let (Some(since), Some(interval)) = (state.unsaved_since, state.interval) else { return };
        if !state.is_dropped
            && now.saturating_sub(since) >= interval
            && let Err(error) = self.save_finished(&mut state)
        {
            jobs::delayed("a reader", error);
        }
    }

    pub(crate) fn save_within(&self, interval: Duration) {
        let mut state = self.state.lock();
        state.interval = Some(state.interval.map_or(interval, |has| has.min(interval)));
    }

    fn save_at(&self, state: &mut State, at: Offset) -> Result<(), Error> {
        self.bookmark.save_at(at)?;
        state.in_hand = RecordsInHand::default();
        state.unsaved_since = None;
        Ok(())
    }

    pub(crate) fn live(&self) -> Result<parking_lot::MutexGuard<'_, State>, Error> {
        let state = self.state.lock();
        match state.is_dropped {
            true => Err(Error::NoReader { name: self.name.clone() }),
            false => Ok(state),
        }
    }
}
