//! The cursors of subscriptions that outlive the process: the changes of all of a store's cursors, in a stream of its own
//! (docs/formats/cursor-log.md). Owns that form.
//!
//! A change is made in memory, and gives the caller a record to append to [`Cursors::log`]: it is durable once that is. Who
//! appends waits in its own way, as a thread or as a task. A record that replaces or deletes a cursor must keep its order among
//! the others, so the caller appends it in a callback, under the cursor's lock.
//!
//! Cursors are kept by [`Stream::part`], so a partition that moves away and comes back does not find its old ones.

mod backup;
mod handover;
mod notes;
mod position;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_stream::{
    Append, AppendBackoff, AppendError, Appending, ReadError, Store, Stream, StreamError,
    replay_entries,
};
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::sync::quiet::{Mutex, RwLock};
use thetis_types::{
    Entry, Offset, OffsetRange, Profile, StreamId, planted, sync, thread, within_reach,
};

use crate::cursor::{Cursor, RANGE_BYTES};
pub use notes::{Cutting, Notes};
pub use position::Unwritten;

/// The envelope of a record of the log.
const CHANGE: RecordKind = RecordKind { kind: 0x0301, schema: 4 };

/// A change has the first schema that knew it, so that earlier releases read it.
const CHANGE_V1: RecordKind = RecordKind { schema: 1, ..CHANGE };
const CHANGE_V3: RecordKind = RecordKind { schema: 3, ..CHANGE };

/// Changes after which all cursors are written anew and the log before them is trimmed, unless there are more cursors.
const SHORTEN_AFTER: u64 = 50_000;
const SHORTEN_AFTER_SIMULATED: u64 = 30;
/// After this time fewer changes are enough, because old ones keep their journal files and objects.
const SHORTEN_AFTER_MS: i64 = 24 * 60 * 60 * 1_000;

/// Bytes of one read while the log is loaded.
const LOAD_READ_BYTES: usize = 4 << 20;

/// Bytes of memory for a subscription, besides its name and notes.
const SUBSCRIPTION_BYTES: usize = 8 << 10;

/// How often the name and the notes count: they are in memory several times.
const TEXT_WEIGHT: usize = 4;

/// About how much memory a durable subscription takes whose name and notes have so many bytes.
#[must_use]
pub fn subscription_bytes(text_bytes: usize) -> usize {
    SUBSCRIPTION_BYTES + TEXT_WEIGHT * text_bytes
}

/// A record of the log.
#[derive(Serialize, Deserialize, Debug, PartialEq)]
enum Change<'a> {
    /// The cursor is as this says, whatever it was.
    Is {
        stream: u64,
        name: &'a str,
        life: u32,
        mark: u64,
        /// Starts and counts.
        finished: Vec<(u64, u64)>,
    },
    /// More is finished.
    Finished(Finished<'a>),
    /// There is no such cursor any more.
    Gone { stream: u64, name: &'a str },
    /// `Noted` of schema 2. Only read.
    NotedV2 { stream: u64, name: &'a str, notes: notes::WithoutCutting },
    /// The cursor has these notes.
    Noted { stream: u64, name: &'a str, notes: Notes },
    /// More is finished in several cursors.
    FinishedMany(Vec<Finished<'a>>),
}

/// Counts for a cursor of the same life only: it may have been set to an older place since.
#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Finished<'a> {
    stream: u64,
    name: &'a str,
    life: u32,
    /// Starts and counts.
    ranges: Cow<'a, [(u64, u64)]>,
}

impl Change<'_> {
    /// How many changes it counts as towards shortening the log.
    fn count(&self) -> u64 {
        if let Change::FinishedMany(all) = self { all.len() as u64 } else { 1 }
    }
}

/// Why the cursors cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CursorsError {
    /// Their stream is not there.
    #[error("the stream of the cursors: {0}")]
    Stream(#[from] StreamError),
    /// It cannot be read.
    #[error("the cursors cannot be read: {0}")]
    Read(#[from] ReadError),
    /// It took no record.
    #[error("the cursors cannot be written: {0}")]
    Append(#[from] AppendError),
    /// They are stored, but the bucket does not have them yet.
    #[error("the cursors are not in the object store yet; try again")]
    NotBackedUp,
    /// A newer release has written them.
    #[error("a cursor at {at}: {why}")]
    Record {
        /// Where in their stream.
        at: Offset,
        /// Why.
        why: String,
    },
    /// A newer release has handed them over.
    #[error("the cursors of a moved partition cannot be read: {why}")]
    Handover {
        /// Why.
        why: String,
    },
}

/// A record has its place in the log.
#[must_use = "it may not be durable yet"]
pub enum Placed {
    /// By this call.
    Now(Appending),
    /// By an earlier call, at this offset; none if there is nothing to wait for.
    Before(Option<Offset>),
}

#[derive(Debug, Default)]
struct Kept {
    cursor: Cursor,
    /// How often it was set to another place.
    life: u32,
    notes: Notes,
    /// It was forgotten. Its records would bring it back, or count for the next cursor of its name.
    is_gone: bool,
    /// The log has no record that begins this life, so its other records would be skipped.
    is_unplaced: bool,
    /// Where that record is, if this process has appended it.
    placed_at: Option<Offset>,
    /// See [`Position::note_refusal`].
    was_refused: bool,
    /// For the ranges of the cursor.
    ranges: Charge,
}

impl Kept {
    fn shared(cursor: Cursor, account: &Account) -> Arc<Mutex<Kept>> {
        let ranges = account.count(Purpose::Deliveries, 0);
        Arc::new(Mutex::new(Kept { cursor, is_unplaced: true, ranges, ..Kept::default() }))
    }

    fn count_ranges(&mut self) {
        self.ranges.set(self.cursor.ranges().len() * RANGE_BYTES);
    }
}

type All = BTreeMap<(StreamId, String), Arc<Mutex<Kept>>>;

/// The cursors of one stream, with their names.
fn of_stream(all: &All, stream: StreamId) -> impl Iterator<Item = (&String, &Arc<Mutex<Kept>>)> {
    let its = all.range((stream, String::new())..).take_while(move |((of, _), _)| *of == stream);
    its.map(|((_, name), kept)| (name, kept))
}

/// All cursors of a store.
pub struct Cursors {
    log: Stream,
    all: RwLock<All>,
    arrivals: handover::Arrivals,
    /// Changes since all cursors were written.
    written: AtomicU64,
    /// When that was, or when the log was opened.
    rewritten_ms: AtomicI64,
    /// Where all cursors were written, until the log is trimmed before that.
    rewritten: Mutex<Option<OffsetRange>>,
    /// See [`Cursors::back_up`], which holds this lock while it waits.
    backed_up_by: sync::Mutex<Option<Offset>>,
    has_lost_changes: AtomicBool,
    account: Account,
    /// For all of them, without their ranges. Locked last.
    charge: Mutex<Charge>,
}

/// A cursor. Clones are the same one.
#[derive(Clone)]
pub struct Position {
    stream: StreamId,
    name: String,
    kept: Arc<Mutex<Kept>>,
    /// None of a cursor that ends with its subscription.
    cursors: Option<Arc<Cursors>>,
}

impl Cursors {
    /// Reads the cursors of `store`. Blocks. A stream for them is made with `profile` if there is none. An existing one takes
    /// `profile` if that uses objects.
    ///
    /// # Errors
    /// They cannot be read, or a newer release has written them.
    pub fn open(store: &Store, profile: Profile) -> Result<Arc<Cursors>, CursorsError> {
        Cursors::open_in(store, profile, &Account::default())
    }

    /// Whether the log was damaged when it was read, so that cursors may be missing.
    #[must_use]
    pub fn has_lost_changes(&self) -> bool {
        self.has_lost_changes.load(Ordering::Acquire)
    }

    /// Whether [`Cursors::shorten`] waits for [`Cursors::forget_lost_changes`]: its trim would remove the only sign of the loss.
    #[must_use]
    pub fn is_held_by_loss(&self) -> bool {
        self.has_lost_changes() && self.rewritten.lock().is_some()
    }

    /// To be called once the loss is recorded elsewhere.
    pub fn forget_lost_changes(&self) {
        self.has_lost_changes.store(false, Ordering::Release);
    }

    /// [`Cursors::open`], with their memory counted in `account`. The caller checks for room before it adds to them.
    ///
    /// # Errors
    /// As [`Cursors::open`].
    pub fn open_in(
        store: &Store,
        profile: Profile,
        account: &Account,
    ) -> Result<Arc<Cursors>, CursorsError> {
        let log = store.own("cursors", profile)?;
        // A backup ends if the node no longer has an object store.
        if profile.needs_objects()
            || (log.profile().needs_objects() && !log.uploads().has_object_store())
        {
            log.set_profile(profile)?;
        }
        let mut all = All::new();
        let (written, has_lost_changes) = replay(&log, &mut all)?;
        let mut exists = BTreeMap::new();
        all.retain(|(stream, _), _| {
            // One that cannot be read is not gone.
            *exists.entry(*stream).or_insert_with(|| !matches!(store.find(*stream), Ok(None)))
        });
        let mut bytes = 0;
        for ((_, name), kept) in &all {
            let mut kept = kept.lock();
            kept.ranges = account.count(Purpose::Deliveries, 0);
            kept.count_ranges();
            bytes += subscription_bytes(name.len() + kept.notes.bytes());
        }
        let cursors = Cursors {
            rewritten_ms: AtomicI64::new(log.believed_ms()),
            log,
            all: RwLock::new(all),
            arrivals: handover::Arrivals::default(),
            written: AtomicU64::new(written),
            rewritten: Mutex::new(None),
            backed_up_by: sync::Mutex::new(None),
            has_lost_changes: has_lost_changes.into(),
            account: account.clone(),
            charge: Mutex::new(account.count(Purpose::Subscriptions, bytes)),
        };
        cursors.cut_back(store)?;
        let needs_backup = |part| store.get(part).is_some_and(|it| cursors.needs_backup(&it));
        if cursors.parts().into_iter().any(needs_backup) {
            cursors.back_up()?;
        } else if cursors.has_earlier_profile() {
            // Later records commit behind these. Waiting and trimming are left to `shorten`.
            drop(cursors.rewrite_all()?);
        }
        Ok(Arc::new(cursors))
    }

    /// Takes back what cursors have finished behind the end of their stream. A power loss or a forced election may have
    /// removed those records, and the next ones at their offsets would never be delivered.
    fn cut_back(&self, store: &Store) -> Result<(), CursorsError> {
        for ((id, name), kept) in &*self.all.read() {
            let Some(stream) = store.get(*id).filter(Stream::is_end_known) else { continue };
            let mut locked = kept.lock();
            if locked.cursor.cut_at(stream.committed_end()) {
                locked.count_ranges();
                locked.life = locked.life.wrapping_add(1);
                drop(locked);
                if let Some(appending) = self.rewrite(kept, |kept| Some(is(*id, name, kept)))? {
                    let _ = appending.wait()?;
                }
            }
        }
        Ok(())
    }

    /// Where the records of changes go.
    #[must_use]
    pub fn log(&self) -> &Stream {
        &self.log
    }

    /// The cursor of this name.
    #[must_use]
    pub fn get(self: &Arc<Self>, stream: StreamId, name: &str) -> Option<Position> {
        let kept = self.all.read().get(&(stream, name.to_owned()))?.clone();
        Some(Position { stream, name: name.to_owned(), kept, cursors: Some(self.clone()) })
    }

    /// The cursor of this name. A new one is at `mark`, and in memory only until [`Position::place`].
    #[must_use]
    pub fn get_or_make(self: &Arc<Self>, stream: StreamId, name: &str, mark: Offset) -> Position {
        let mut all = self.all.write();
        let kept = all.entry((stream, name.to_owned()));
        let make = || {
            self.recount(0, subscription_bytes(name.len()));
            Kept::shared(Cursor::at(mark), &self.account)
        };
        let kept = kept.or_insert_with(make).clone();
        Position { stream, name: name.to_owned(), kept, cursors: Some(self.clone()) }
    }

    /// Deletes a cursor, if `append` gives the record for that a place in the log. None if it does not.
    ///
    /// # Errors
    /// Those of `append`. The cursor stays.
    pub fn delete(
        &self,
        stream: StreamId,
        name: &str,
        append: impl FnOnce(&Stream, &Append) -> Result<Option<Appending>, AppendError>,
    ) -> Result<Option<Placed>, AppendError> {
        let (mut all, key) = (self.all.write(), (stream, name.to_owned()));
        let Some(kept) = all.get(&key).cloned() else { return Ok(Some(Placed::Before(None))) };
        let mut kept = kept.lock();
        let record = self.append_of(&Change::Gone { stream: stream.0, name });
        let Some(appending) = append(&self.log, &record)? else { return Ok(None) };
        self.mark_gone(name, &mut kept);
        all.remove(&key);
        Ok(Some(Placed::Now(appending)))
    }

    fn forget(&self, stream: StreamId, name: &str) {
        if let Some(kept) = self.all.write().remove(&(stream, name.to_owned())) {
            self.mark_gone(name, &mut kept.lock());
        }
    }

    fn mark_gone(&self, name: &str, kept: &mut Kept) {
        kept.is_gone = true;
        self.recount(subscription_bytes(name.len() + kept.notes.bytes()), 0);
    }

    /// A cursor that took `before` bytes takes `after`.
    fn recount(&self, before: usize, after: usize) {
        let mut charge = self.charge.lock();
        let bytes = charge.bytes() + after - before;
        charge.set(bytes);
    }

    /// About how much memory their subscriptions take, without the ranges.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.charge.lock().bytes()
    }

    /// Whether a stream has at least so many cursors.
    #[must_use]
    pub fn has_at_least(&self, stream: StreamId, count: usize) -> bool {
        let all = self.all.read();
        all.len() >= count && of_stream(&all, stream).take(count).count() == count
    }

    /// The names of a stream's cursors.
    #[must_use]
    pub fn names(&self, stream: StreamId) -> Vec<String> {
        of_stream(&self.all.read(), stream).map(|(name, _)| name.clone()).collect()
    }

    /// Whether [`Cursors::names`] would give these.
    #[must_use]
    pub fn has_names(&self, stream: StreamId, names: &[String]) -> bool {
        of_stream(&self.all.read(), stream).map(|(name, _)| name).eq(names)
    }

    /// The smallest mark of a stream's cursors: nobody with a cursor needs what lies below.
    #[must_use]
    pub fn needed_from(&self, stream: StreamId) -> Option<Offset> {
        of_stream(&self.all.read(), stream).map(|(_, kept)| kept.lock().cursor.mark()).min()
    }

    /// The first record that `stream` still has and one of its cursors has not finished; none if it has no cursors. A mark
    /// may lie far before that: a trim does not move it.
    #[must_use]
    pub fn backlog_from(&self, stream: &Stream) -> Option<Offset> {
        let start = stream.trim_offset();
        let all = self.all.read();
        of_stream(&all, stream.part())
            .map(|(_, kept)| kept.lock().cursor.first_unfinished(start))
            .min()
    }

    /// The most ranges that one cursor has.
    #[must_use]
    pub fn most_ranges(&self) -> usize {
        self.all.read().values().map(|kept| kept.lock().cursor.ranges().len()).max().unwrap_or(0)
    }

    fn append_of(&self, change: &Change<'_>) -> Append {
        self.written.fetch_add(change.count(), Ordering::Relaxed);
        entry_of(change)
    }

    /// Writes all cursors anew and trims the log before them, if it has grown long or old. Blocks.
    ///
    /// # Errors
    /// Something was not written: nothing is lost, and a later call tries again.
    pub fn shorten(&self) -> Result<(), CursorsError> {
        let cursors = self.all.read().len() as u64;
        let now_ms = self.log.believed_ms();
        let is_old = now_ms - self.rewritten_ms.load(Ordering::Relaxed) >= SHORTEN_AFTER_MS;
        let changes = if is_old { 1 } else { within_reach(SHORTEN_AFTER, SHORTEN_AFTER_SIMULATED) };
        let due_after = changes.max(2 * cursors);
        // Records of an earlier profile may not be in the bucket, and later ones mean nothing without them.
        let is_due =
            || self.written.load(Ordering::Relaxed) >= due_after || self.has_earlier_profile();
        if !self.trim_rewritten()? || !is_due() {
            return Ok(());
        }
        self.written.store(cursors, Ordering::Relaxed);
        self.rewritten_ms.store(now_ms, Ordering::Relaxed);
        // Before the cursors are listed, so that the first record of a newer one lies behind it.
        let first = self.log.committed_end();
        if let Some(last) = self.rewrite_all()? {
            let _ = last.wait()?;
        }
        *self.rewritten.lock() = Some(OffsetRange::new(first, self.log.committed_end()));
        self.trim_rewritten().map(drop)
    }

    /// Writes all cursors anew, and returns the last append.
    fn rewrite_all(&self) -> Result<Option<Appending>, AppendError> {
        let all: Vec<_> =
            self.all.read().iter().map(|(key, kept)| (key.clone(), kept.clone())).collect();
        let mut last = None;
        for ((stream, name), kept) in all {
            if planted("cursors: the log is trimmed before it is rewritten") {
                break;
            }
            let place = self.rewrite(&kept, |kept| Some(is(stream, &name, kept)))?;
            let notes = self.rewrite(&kept, |kept| {
                (kept.notes != Notes::default()).then(|| noted(stream, &name, kept))
            })?;
            last = notes.or(place).or(last);
        }
        Ok(last)
    }

    fn has_earlier_profile(&self) -> bool {
        self.log.profile().needs_objects()
            && self.log.trim_offset() < self.log.segments().open_from()
    }

    /// Trims the log before the cursors that were written anew. False while they wait for their copy to objects: after a
    /// trim, a recovery from the bucket would find neither them nor the older records.
    fn trim_rewritten(&self) -> Result<bool, CursorsError> {
        let Some(range) = *self.rewritten.lock() else { return Ok(true) };
        let uploads = self.log.uploads();
        if self.has_lost_changes()
            || (uploads.lag().is_some() && uploads.materialized() < Some(range.end))
        {
            return Ok(false);
        }
        self.log.trim(range.start)?;
        *self.rewritten.lock() = None;
        Ok(true)
    }

    /// Writes what `change` says of a cursor, unless the cursor is gone. Under its lock: a change made before must not come
    /// behind it and be missing in it.
    fn rewrite<'a>(
        &self,
        kept: &Mutex<Kept>,
        change: impl Fn(&Kept) -> Option<Change<'a>>,
    ) -> Result<Option<Appending>, AppendError> {
        let mut backoff = AppendBackoff::default();
        loop {
            let kept = kept.lock();
            let Some(change) = change(&kept).filter(|_| !kept.is_gone) else { return Ok(None) };
            if let Some(appending) = self.log.try_append(&entry_of(&change), &mut backoff)? {
                return Ok(Some(appending));
            }
            drop(kept);
            thread::sleep(backoff.pause());
        }
    }
}

fn is<'a>(stream: StreamId, name: &'a str, kept: &Kept) -> Change<'a> {
    let finished = kept.cursor.ranges().map(|range| (range.start.0, range.count())).collect();
    let (stream, mark) = (stream.0, kept.cursor.mark().0);
    Change::Is { stream, name, life: kept.life, mark, finished }
}

fn noted<'a>(stream: StreamId, name: &'a str, kept: &Kept) -> Change<'a> {
    Change::Noted { stream: stream.0, name, notes: kept.notes.clone() }
}

fn entry_of(change: &Change<'_>) -> Append {
    let envelope = match change {
        Change::FinishedMany(_) => CHANGE,
        Change::Noted { .. } => CHANGE_V3,
        _ => CHANGE_V1,
    };
    // PERF: most changes are acknowledgements of a few ranges, and need no buffer on the heap.
    let sealed = match postcard::to_slice(change, &mut [0; 1024]) {
        Ok(payload) => envelope.seal(payload),
        Err(_) => envelope
            .seal(&postcard::to_vec(change).expect("numbers and text can always be written")),
    };
    Append::bookkeeping(Entry::of_record(sealed, -1))
}

/// Reads the log from its start; returns the number of changes, and whether any are lost. A record that is damaged for good is
/// passed over: its cursor is as it was before, or is absent.
fn replay(log: &Stream, all: &mut All) -> Result<(u64, bool), CursorsError> {
    let has_lost = std::cell::Cell::new(false);
    let warn = |error: &ReadError| {
        has_lost.set(true);
        tracing::warn!(%error, "cursors are loaded without a lost record");
    };
    let mut count = 0;
    for entry in replay_entries(log, log.trim_offset(), None, LOAD_READ_BYTES, &warn) {
        let entry = entry?;
        let record = |why: String| CursorsError::Record { at: entry.base_offset, why };
        let (_, payload) =
            CHANGE.open(&entry.payload).map_err(|error| record(error.to_string()))?;
        let change: Change<'_> =
            postcard::from_bytes(&payload).map_err(|error| record(error.to_string()))?;
        count += change.count();
        apply(all, change);
    }
    Ok((count, has_lost.get()))
}

fn apply(all: &mut All, change: Change<'_>) {
    match change {
        Change::Is { stream, name, life, mark, finished } => {
            let mut cursor = Cursor::at(Offset(mark));
            finish_ranges(&mut cursor, &finished);
            let mut kept = all.entry((StreamId(stream), name.to_owned())).or_default().lock();
            kept.cursor = cursor;
            kept.life = life;
        }
        Change::Finished(one) => apply_finished(all, &one),
        Change::FinishedMany(many) => many.iter().for_each(|one| apply_finished(all, one)),
        Change::Gone { stream, name } => {
            all.remove(&(StreamId(stream), name.to_owned()));
        }
        Change::NotedV2 { stream, name, notes } => set_notes(all, stream, name, notes.into()),
        Change::Noted { stream, name, notes } => set_notes(all, stream, name, notes),
    }
}

fn apply_finished(all: &All, Finished { stream, name, life, ranges }: &Finished<'_>) {
    // One that is not known yet is written whole further on.
    if let Some(kept) = all.get(&(StreamId(*stream), (*name).to_owned())) {
        let mut kept = kept.lock();
        if kept.life == *life {
            finish_ranges(&mut kept.cursor, ranges);
        }
    }
}

fn finish_ranges(cursor: &mut Cursor, ranges: &[(u64, u64)]) {
    for (start, count) in ranges {
        cursor.finish(OffsetRange::at(Offset(*start), *count));
    }
}

fn set_notes(all: &All, stream: u64, name: &str, notes: Notes) {
    if let Some(kept) = all.get(&(StreamId(stream), name.to_owned())) {
        kept.lock().notes = notes;
    }
}

#[cfg(test)]
mod tests;
