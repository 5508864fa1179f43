//! Changing one cursor. Each change is made in memory, and gives the record that makes it durable.

use std::sync::atomic::Ordering;

use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};
use thetis_types::account::Account;
use thetis_types::{Offset, OffsetRange, StreamId, planted};

use super::{
    Change, Cursors, Finished, Kept, Notes, Placed, Position, entry_of, is, noted,
    subscription_bytes,
};
use crate::cursor::Cursor;

/// Ranges that one cursor has finished in memory, and that have no record yet.
#[derive(Debug, Default)]
pub struct Unwritten {
    life: u32,
    /// Starts and counts.
    ranges: Vec<(u64, u64)>,
    was_unplaced: bool,
}

impl Unwritten {
    /// Whether [`Position::place`] has to come before its record.
    #[must_use]
    pub fn needs_place(&self) -> bool {
        self.was_unplaced
    }
}

impl Cursors {
    /// Tries to append one record for the changes of several of these cursors. `None` if the log has no room now. Pass more than
    /// one only if no node of 0.4.0 can load the log.
    ///
    /// # Errors
    /// As [`Stream::try_append`].
    pub fn try_append_all<'a>(
        &self,
        all: impl ExactSizeIterator<Item = (&'a Position, &'a Unwritten)>,
        backoff: &mut AppendBackoff,
    ) -> Result<Option<Placed>, AppendError> {
        let mut changes = Vec::with_capacity(all.len());
        changes.extend(all.filter_map(|(position, unwritten)| position.change_of(unwritten)));
        let change = match changes.len() {
            0 => return Ok(Some(Placed::Before(None))),
            1 => Change::Finished(changes.remove(0)),
            _ => Change::FinishedMany(changes),
        };
        let Some(appending) = self.log.try_append(&entry_of(&change), backoff)? else {
            return Ok(None);
        };
        self.written.fetch_add(change.count(), Ordering::Relaxed);
        Ok(Some(Placed::Now(appending)))
    }
}

impl Position {
    /// A cursor that nobody keeps.
    #[must_use]
    pub fn passing(stream: StreamId, mark: Offset, account: &Account) -> Position {
        let kept = Kept::shared(Cursor::at(mark), account);
        Position { stream, name: String::new(), kept, cursors: None }
    }

    /// Whether it outlives the process.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.cursors.is_some()
    }

    /// Who keeps it.
    #[must_use]
    pub fn cursors(&self) -> Option<&Cursors> {
        self.cursors.as_deref()
    }

    /// Where records of its changes go; nowhere if nobody keeps it.
    #[must_use]
    pub fn log(&self) -> Option<&Stream> {
        self.cursors.as_ref().map(|cursors| &cursors.log)
    }

    /// What `ask` says of the cursor. It must be quick.
    pub fn with_cursor<T>(&self, ask: impl FnOnce(&Cursor) -> T) -> T {
        ask(&self.kept.lock().cursor)
    }

    /// Takes `ranges` as finished. Returns what makes that durable; nothing if it was so before, or nobody keeps it.
    pub fn finish(&self, ranges: &[OffsetRange]) -> Option<Append> {
        let mut unwritten = Unwritten::default();
        self.finish_into(ranges, &mut unwritten);
        self.record_of(&unwritten)
    }

    /// Takes `ranges` as finished, and adds the new ones to `unwritten`, so that several changes share one record. Returns the mark.
    pub fn finish_into(&self, ranges: &[OffsetRange], unwritten: &mut Unwritten) -> Offset {
        let mut kept = self.kept.lock();
        // A seek has undone the earlier ones.
        if std::mem::replace(&mut unwritten.life, kept.life) != kept.life {
            unwritten.ranges.clear();
        }
        for range in ranges.iter().filter(|range| kept.cursor.finish(**range)) {
            match unwritten.ranges.last_mut() {
                Some((start, count)) if *start + *count == range.start.0 => *count += range.count(),
                _ => unwritten.ranges.push((range.start.0, range.count())),
            }
        }
        if let Some(all) = all_after_refusal(&mut kept) {
            unwritten.ranges = all;
        }
        unwritten.was_unplaced = kept.is_unplaced;
        kept.count_ranges();
        kept.cursor.mark()
    }

    /// The record that makes `unwritten` durable; `None` if it has no ranges, or the cursor is deleted or not durable.
    #[must_use]
    pub fn record_of(&self, unwritten: &Unwritten) -> Option<Append> {
        Some(self.cursors()?.append_of(&Change::Finished(self.change_of(unwritten)?)))
    }

    fn change_of<'a>(&'a self, unwritten: &'a Unwritten) -> Option<Finished<'a>> {
        let Unwritten { life, ranges, .. } = unwritten;
        let (stream, name) = (self.stream.0, &self.name[..]);
        (!ranges.is_empty() && !self.kept.lock().is_gone).then(|| Finished {
            stream,
            name,
            life: *life,
            ranges: ranges.into(),
        })
    }

    /// [`Position::finish`] for a client that is told when `ranges` are durable. The record names all of them: what is
    /// finished in memory may be only in a record that the log has refused, or that is not appended yet.
    pub fn finish_for_receipt(&self, ranges: &[OffsetRange]) -> Option<Append> {
        let mut kept = self.kept.lock();
        let named = ranges.iter().filter(|range| {
            kept.cursor.finish(**range) || !planted("cursors: a repeat is not written")
        });
        let named = Vec::from_iter(named.map(|it| (it.start.0, it.count())));
        let ranges = all_after_refusal(&mut kept).unwrap_or(named).into();
        kept.count_ranges();
        let (stream, name, life) = (self.stream.0, &self.name[..], kept.life);
        let cursors = self.cursors.as_ref().filter(|_| !kept.is_gone)?;
        Some(cursors.append_of(&Change::Finished(Finished { stream, name, life, ranges })))
    }

    /// Sets the cursor to another place, which may be before the one where it is. That is in memory only until
    /// [`Position::place`].
    pub fn set(&self, cursor: Cursor) {
        let mut kept = self.kept.lock();
        kept.cursor = cursor;
        kept.count_ranges();
        kept.life = kept.life.wrapping_add(1);
        kept.is_unplaced = true;
    }

    /// The log has refused a change. The next one then names all that is finished.
    pub fn note_refusal(&self) {
        self.kept.lock().was_refused = true;
    }

    /// Has `append` put the whole cursor into the log, unless it is there since it was created or set. None if `append` gives
    /// it no place. To be called before any other record of the cursor is appended.
    ///
    /// # Errors
    /// Those of `append`. The next call tries again.
    pub fn place(
        &self,
        append: impl FnOnce(&Stream, &Append) -> Result<Option<Appending>, AppendError>,
    ) -> Result<Option<Placed>, AppendError> {
        let mut kept = self.kept.lock();
        let Some(cursors) = self.cursors.as_ref().filter(|_| kept.is_unplaced && !kept.is_gone)
        else {
            return Ok(Some(Placed::Before(kept.placed_at)));
        };
        let record = cursors.append_of(&is(self.stream, &self.name, &kept));
        let appended = append(&cursors.log, &record);
        kept.is_unplaced =
            appended.is_ok() || !planted("cursors: a refused one is not written again");
        let Some(appending) = appended? else { return Ok(None) };
        kept.is_unplaced = false;
        kept.placed_at = Some(appending.range().start);
        Ok(Some(Placed::Now(appending)))
    }

    /// Its notes.
    #[must_use]
    pub fn notes(&self) -> Notes {
        self.kept.lock().notes.clone()
    }

    /// Replaces its notes. The caller appends the records in the order of the calls, and calls this only if no node of
    /// 0.2.0 can load the log.
    pub fn set_notes(&self, notes: Notes) -> Option<Append> {
        let mut kept = self.kept.lock();
        let before = std::mem::replace(&mut kept.notes, notes);
        let cursors = self.cursors.as_ref().filter(|_| !kept.is_gone)?;
        cursors.recount(subscription_bytes(before.bytes()), subscription_bytes(kept.notes.bytes()));
        Some(cursors.append_of(&noted(self.stream, &self.name, &kept)))
    }
}

/// All that is finished, as pairs of start and count, once after each [`Position::note_refusal`].
fn all_after_refusal(kept: &mut Kept) -> Option<Vec<(u64, u64)>> {
    std::mem::take(&mut kept.was_refused).then(|| {
        let above = kept.cursor.ranges().map(|it| (it.start.0, it.count()));
        [(0, kept.cursor.mark().0)].into_iter().chain(above).collect()
    })
}
