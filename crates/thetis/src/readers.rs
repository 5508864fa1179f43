//! Named readers: durable positions in a stream, shared by the threads of the process.
//!
//! This file has the public interface. `cursor` decides the order of saving a position and returning
//! records, `set` knows what all readers of a stream have read. A reader prevents trimming only with
//! [`Stream::trim_when_read`].

mod asynchronous;
mod cursor;
mod in_hand;
pub(crate) mod record;
mod saver;
mod set;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use thetis_cursor::bookmark::Bookmarks;
use thetis_stream::{Listener, Store};
use thetis_types::Offset;

pub use asynchronous::ReaderAsync;
pub use cursor::READER_BATCH_RECORDS_MAX;
pub(crate) use cursor::TRIM_AFTER_BYTES;
use cursor::{Cursor, Taken, Want};
use in_hand::ReaderHandleId;
pub(crate) use saver::IntervalSaver;
pub use set::{READER_NAME_BYTES_MAX, READERS_MAX};
pub(crate) use set::{ReaderSet, Registry};

use crate::error::Error;
use crate::reading::final_end;
use crate::records::Record;
use crate::stream::Stream;

/// When a reader's position is saved.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Saves {
    /// Before each read returns: at most once. After a crash no record is returned again, even if the program
    /// had not processed it yet.
    #[default]
    Each,
    /// From time to time, and only for records of earlier reads: at least once. After a crash some records are
    /// returned again, none is skipped. Records count as finished when the thread that got them reads again, even at the end
    /// of the stream: through the same [`Reader`], or through another one of that name after the first was dropped without a panic.
    ///
    /// - A thread that reads no more holds the saved position back until [`Reader::commit`], [`Reader::save`] or
    ///   [`Thetis::close`](crate::Thetis::close). If the thread has ended, its records also count as finished once 100 000 further
    ///   records were read, or 64 further threads have ended with records in hand.
    /// - If records are processed by other threads or tasks than the one that reads them, use [`Stream::manual_reader`].
    Every {
        /// The most records that are returned again, or all from the oldest unfinished batch on if those are more. Zero
        /// counts as one.
        records: u32,
        /// If set, a background thread also saves the position, so that records finished longer ago than this
        /// are not returned again (accurate to half the interval).
        interval: Option<Duration>,
    },
}

/// A reader, as [`Stream::readers`] lists it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReaderInfo {
    /// Its name.
    pub name: String,
    /// The offset it returns next.
    pub position: Offset,
    /// Where it continues after a crash; at most `position`.
    pub saved: Offset,
    /// Records it has not returned yet.
    pub unread: u64,
}

/// A named reader of one stream. Clones and readers of the same name share one position: each record is
/// returned to one of them, in order. Threads take turns; with [`Saves::Each`] each turn includes a flush of
/// the position.
#[derive(Clone)]
pub struct Reader {
    set: Arc<ReaderSet>,
    cursor: Arc<Cursor>,
    /// `None` for a manual reader.
    saves: Option<Saves>,
    _manual: Option<Arc<()>>,
    id: ReaderHandleId,
    /// Keeps the directory open.
    stream: Stream,
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("stream", &self.stream)
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

impl Reader {
    pub(crate) fn open(stream: &Stream, name: &str, saves: Option<Saves>) -> Result<Reader, Error> {
        let store = &stream.store;
        let set = store.readers.of(&stream.inner);
        let cursor = set.open(name)?;
        if let Some(Saves::Every { interval: Some(interval), .. }) = saves {
            store.saver.look_within(interval, &store.readers, &store.jobs)?;
            cursor.save_within(interval);
        }
        if set.trims() {
            store.expect_deletions();
        }
        let _manual = saves.is_none().then(|| cursor.open_manually()).transpose()?;
        Ok(Reader {
            _manual,
            set,
            cursor,
            saves,
            id: ReaderHandleId::default(),
            stream: stream.clone(),
        })
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.cursor.name()
    }

    /// Returns the next record, or `None` at the end of the stream. Does not wait.
    ///
    /// # Errors
    /// [`Error::Trimmed`] if the reader's position was trimmed: use [`Reader::seek`]. The record is damaged, or the
    /// metadata store failed. The reader has not moved; call again.
    pub fn read_next(&self) -> Result<Option<Record>, Error> {
        Ok(self.take(Want::ONE)?.pop())
    }

    /// [`Reader::read_next`] that waits up to `timeout` for a record.
    ///
    /// # Errors
    /// As [`Reader::read_next`], or [`Error::Ended`] if none can come any more.
    pub fn next_within(&self, timeout: Duration) -> Result<Option<Record>, Error> {
        self.stream.store.check_process()?;
        let (stream, store) = (&self.stream.inner, self.stream.store.catalog.store());
        let deadline = store.clock().monotonic().saturating_add(timeout);
        loop {
            // All before the read, so that no change falls between it and the wait.
            let changes = [stream.listen(), self.cursor.moved.listen()];
            let has_ended = final_end(stream).is_some() || store.is_closed();
            let left = deadline.saturating_sub(store.clock().monotonic());
            match self.read_next()? {
                None if has_ended => return Err(Error::Ended),
                None if !left.is_zero() => await_any(changes, left),
                next => return Ok(next),
            }
        }
    }

    /// Returns the next records: as many as fit into `bytes_max` bytes, but at least one and at most
    /// [`READER_BATCH_RECORDS_MAX`]. Empty at the end of the stream.
    ///
    /// # Errors
    /// As [`Reader::read_next`]. Records before a damaged one are returned first.
    pub fn read_batch(&self, bytes_max: usize) -> Result<Vec<Record>, Error> {
        self.read_batch_of(bytes_max, READER_BATCH_RECORDS_MAX)
    }

    pub(crate) fn read_batch_of(
        &self,
        bytes_max: usize,
        records_max: usize,
    ) -> Result<Vec<Record>, Error> {
        self.take(Want { bytes_max, records_max })
    }

    /// Returns what [`Reader::read_next`] would return, without moving the reader.
    ///
    /// # Errors
    /// As [`Reader::read_next`].
    pub fn peek(&self) -> Result<Option<Record>, Error> {
        self.stream.store.check_process()?;
        Ok(self.cursor.peek(Want::ONE)?.pop())
    }

    /// Returns what [`Reader::read_batch`] would return, without moving the reader.
    ///
    /// # Errors
    /// As [`Reader::read_batch`].
    pub fn peek_batch(&self, bytes_max: usize) -> Result<Vec<Record>, Error> {
        self.peek_batch_of(bytes_max, READER_BATCH_RECORDS_MAX)
    }

    pub(crate) fn peek_batch_of(
        &self,
        bytes_max: usize,
        records_max: usize,
    ) -> Result<Vec<Record>, Error> {
        self.stream.store.check_process()?;
        self.cursor.peek(Want { bytes_max, records_max })
    }

    /// Moves the reader to `to`, forward or back, and saves the position.
    ///
    /// # Errors
    /// [`Error::Trimmed`] below the start, [`Error::PastEnd`] past the end, or the metadata store failed. The reader
    /// has not moved.
    pub fn seek(&self, to: Offset) -> Result<(), Error> {
        self.stream.store.check_process()?;
        self.set.seek(&self.cursor, to)
    }

    /// Saves that all records before `next` are finished: after a crash the reader continues there. It does not move now, and an
    /// offset below [`Reader::saved`] changes nothing.
    ///
    /// # Errors
    /// [`Error::PastEnd`] if `next` is past [`Reader::position`], or the metadata store failed: call again.
    pub fn commit(&self, next: Offset) -> Result<(), Error> {
        self.stream.store.check_process()?;
        self.cursor.commit(next)
    }

    /// [`Reader::commit`] of all that this reader and its clones have returned.
    ///
    /// # Errors
    /// The metadata store failed: call again.
    pub fn save(&self) -> Result<(), Error> {
        self.stream.store.check_process()?;
        self.cursor.save()
    }

    /// The offset returned next.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.cursor.next()
    }

    /// Where this reader continues after a crash; at most [`Reader::position`].
    #[must_use]
    pub fn saved(&self) -> Offset {
        self.cursor.saved()
    }

    /// Its lag: the number of records it has not returned yet.
    #[must_use]
    pub fn unread(&self) -> u64 {
        self.cursor.unread()
    }

    fn take(&self, want: Want) -> Result<Vec<Record>, Error> {
        self.stream.store.check_process()?;
        let Taken { records, wants_trim } = self.cursor.take(want, self.saves, &self.id)?;
        if wants_trim {
            // The records in hand matter more than the space: a later trim goes on.
            let _ = self.set.trim_passed(&self.stream.store.catalog, &self.stream.topic);
        }
        Ok(records)
    }
}

struct UnparkThread(Thread);

impl Wake for UnparkThread {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks until one of `listeners` fires, at most for `timeout`. May return earlier.
fn await_any(mut listeners: [Listener; 2], timeout: Duration) {
    let waker = Waker::from(Arc::new(UnparkThread(thread::current())));
    let mut context = Context::from_waker(&waker);
    if listeners.iter_mut().all(|it| Pin::new(it).poll(&mut context).is_pending()) {
        thread::park_timeout(timeout);
    }
}

/// Where a store keeps the records of readers.
pub(crate) fn bookmarks(store: &Store) -> Bookmarks {
    Bookmarks::new(store.meta().clone(), store.entropy().clone(), record::POSITION)
}
