//! Reads a stream from an offset: to its end, or following its tail. Named readers are in `readers`.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use thetis_stream::{Lifecycle, Listener, Read};
use thetis_types::{EntryFormat, Offset, StoredEntry};

use crate::blocking::{BlockingQueue, PendingCall};
use crate::error::Error;
use crate::records::{Fetched, Record};
use crate::stream::Stream;

/// Entries fetched at a time while reading, about.
///
/// PERF: the processor's cache still has what was fetched when the application gets it. With 10 000 records of 100 bytes
/// at a time, reading takes a third longer.
const READ_ENTRIES: usize = 512;
/// Bytes of payload fetched at a time: at least so many...
const READ_BYTES_MIN: usize = 32 << 10;
/// ...and at most; a larger entry is fetched alone.
const READ_BYTES_MAX: usize = 1 << 20;

/// How many bytes to fetch where `count` entries have so many.
fn bytes_to_fetch(bytes: u64, count: u64) -> usize {
    let mean = usize::try_from(bytes / count.max(1)).unwrap_or(usize::MAX);
    mean.saturating_mul(READ_ENTRIES).clamp(READ_BYTES_MIN, READ_BYTES_MAX)
}

/// The offset at which reading ends for good, once `stream` takes no more appends. Never waits for an append.
pub(crate) fn final_end(stream: &thetis_stream::Stream) -> Option<Offset> {
    let (is_gone, is_active) = (stream.is_gone(), stream.lifecycle() == Lifecycle::Active);
    let end = stream.visible_end();
    (is_gone || !is_active && end >= stream.committed_end()).then_some(end)
}

/// An iterator over records; see [`Stream::read`]. It ends after an error.
pub struct Records {
    stream: Stream,
    /// Where to fetch from next, and how many bytes.
    at: Offset,
    bytes: usize,
    fetched: Fetched,
    has_failed: bool,
    until: Offset,
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl Records {
    pub(crate) fn new(stream: &Stream, from: Offset) -> Records {
        let head = stream.inner.head();
        // An entry has one record or more. Once some were fetched, their size is known.
        let bytes = bytes_to_fetch(head.bytes, head.end.0);
        Records {
            stream: stream.clone(),
            at: from,
            bytes,
            fetched: Fetched::default(),
            has_failed: false,
            until: Offset(u64::MAX),
        }
    }

    /// Ends the iteration before the offset `end`. With [`Stream::end`], it leaves out what is appended from now on.
    #[must_use]
    pub fn until(self, end: Offset) -> Records {
        Records { until: end, ..self }
    }

    /// What a fetch would get, if that needs neither a disk nor a contended lock. Entries of other protocols may need metadata.
    fn read_recent(&self) -> Option<Read> {
        let is_plain =
            |it: &StoredEntry| matches!(it.format, EntryFormat::Record | EntryFormat::Records);
        let read = self.stream.inner.read_recent(self.at, self.bytes);
        read.filter(|read| !matches!(read, Read::Entries(all) if !all.iter().all(is_plain)))
    }

    /// Fetches more, if there is more. Records that were trimmed meanwhile are an error, not
    /// silence.
    pub(crate) fn fetch(&mut self) -> Result<(), Error> {
        self.stream.store.check_process()?;
        let read =
            self.stream.store.readers.source.read(&self.stream.inner, self.at, self.bytes)?;
        self.accept(read)
    }

    fn accept(&mut self, read: Read) -> Result<(), Error> {
        let from = self.at;
        match read {
            Read::Entries(entries) => {
                let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
                self.bytes = bytes_to_fetch(bytes, entries.len() as u64);
                self.at = entries.last().map_or(from, |last| last.range().end);
                self.fetched = Fetched::open(entries, from)?;
                Ok(())
            }
            Read::End(next) => {
                self.at = from.max(next);
                // A follower may wait here for long, and needs no room for what was read.
                self.fetched = Fetched::default();
                Ok(())
            }
            Read::Trimmed(start) => Err(Error::Trimmed { at: from, start }),
        }
    }

    #[inline]
    fn next_or_end(&mut self) -> Option<Result<Record, Error>> {
        if self.has_failed {
            return None;
        }
        let next = match self.fetched.next() {
            None if self.at >= self.until => None,
            None => self.fetch().map_or_else(|error| Some(Err(error)), |()| self.fetched.next()),
            next => next,
        };
        self.has_failed = matches!(next, Some(Err(_)));
        next.filter(|it| !it.as_ref().is_ok_and(|record| record.offset >= self.until))
    }
}

impl Iterator for Records {
    type Item = Result<Record, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.next_or_end()
    }
}

/// An iterator over records that waits for new ones; see [`Stream::follow`].
#[derive(Debug)]
pub struct Follow {
    pub(crate) records: Records,
    pub(crate) has_ended: bool,
}

impl Follow {
    /// Returns the next record, or `None` if there is none within `timeout`. Once it [has ended](Follow::has_ended), it
    /// returns `None` without waiting.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<Record, Error>> {
        self.next_before(Some(timeout))
    }

    /// Whether a read has found that no more records will come: the stream is sealed or deleted, the directory is closed, or
    /// a read has failed. It tells the end from a timeout.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended || self.records.has_failed
    }

    fn next_before(&mut self, timeout: Option<Duration>) -> Option<Result<Record, Error>> {
        let (mut seen, mut began) = (Offset(0), None);
        loop {
            let next = self.records.next_or_end();
            if next.is_some() || self.records.has_failed {
                return next;
            }
            let Stream { inner, store, .. } = &self.records.stream;
            let left = timeout.map(|timeout| {
                let now = store.catalog.store().clock().monotonic();
                timeout.saturating_sub(now.saturating_sub(*began.get_or_insert(now)))
            });
            // At an open transaction the stream goes on, but has nothing to read.
            let at = self.records.at.max(seen);
            let is_over = seen > self.records.at && left == Some(Duration::ZERO);
            seen = inner.block_beyond(at, left);
            if seen <= at || is_over {
                self.has_ended = final_end(inner).is_some_and(|end| end <= at);
                return None;
            }
        }
    }
}

impl Iterator for Follow {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_before(None)
    }
}

/// Records one after the other, for async code; see [`Stream::follow_async`]. With the feature `futures`, it is a `futures::Stream`.
pub struct FollowAsync {
    records: Records,
    /// These outlast a future that is dropped.
    reading: Option<PendingCall<Result<Read, Error>>>,
    change: Option<Listener>,
    /// The stream's end before the last fetch. It is past `records.at` at an open transaction.
    seen: Offset,
    /// The last fetch found nothing.
    is_drained: bool,
}

impl fmt::Debug for FollowAsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FollowAsync").field("records", &self.records).finish_non_exhaustive()
    }
}

impl FollowAsync {
    pub(crate) fn new(stream: &Stream, from: Offset) -> FollowAsync {
        let records = Records::new(stream, from);
        FollowAsync { records, reading: None, change: None, seen: from, is_drained: false }
    }

    /// Waits for the next record. Returns `None` when everything was read and the stream is sealed or deleted or the
    /// directory closed, and after an error.
    ///
    /// Cancel safety: no record is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Record, Error>> {
        poll_fn(|context| self.poll_record(context)).await
    }

    pub(crate) fn poll_record(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Record, Error>>> {
        if self.records.has_failed {
            return Poll::Ready(None);
        }
        let next = ready!(self.poll_fetched(context)).transpose();
        self.records.has_failed = matches!(next, Some(Err(_)));
        Poll::Ready(next)
    }

    fn poll_fetched(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Record>, Error>> {
        loop {
            if let Some(next) = self.records.fetched.next() {
                return Poll::Ready(next.map(Some));
            }
            self.records.stream.store.check_process()?;
            if self.is_drained && !ready!(self.poll_growth(context)) {
                return Poll::Ready(Ok(None));
            }
            self.is_drained = false;
            let read = ready!(self.poll_read(context))?;
            self.is_drained = matches!(read, Read::End(_));
            self.records.accept(read)?;
        }
    }

    /// Waits until the stream has grown since the last fetch. False if it never will.
    fn poll_growth(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let (stream, at) = (&self.records.stream.inner, self.records.at.max(self.seen));
        loop {
            // Before the checks, so that no change falls between them and the wait.
            let change = self.change.get_or_insert_with(|| stream.listen());
            let has_ended = final_end(stream).is_some();
            let has_grown = stream.visible_end() > at;
            if has_grown || has_ended {
                self.change = None;
                return Poll::Ready(has_grown);
            }
            ready!(Pin::new(change).poll(context));
            self.change = None;
        }
    }

    /// Reads on another thread, unless the records are in memory.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<Read, Error>> {
        let Records { stream, at, bytes, .. } = &self.records;
        let reading = match &mut self.reading {
            Some(reading) => reading,
            None => {
                self.seen = stream.inner.visible_end();
                if let Some(read) = self.records.read_recent() {
                    return Poll::Ready(Ok(read));
                }
                let source = stream.store.readers.source.clone();
                let (stream, at, bytes) = (stream.inner.clone(), *at, *bytes);
                let read = move || source.read(&stream, at, bytes);
                self.reading.insert(BlockingQueue::default().push(0, read)?)
            }
        };
        let read = ready!(Pin::new(reading).poll(context));
        self.reading = None;
        Poll::Ready(read)
    }
}

#[cfg(feature = "futures")]
impl futures_core::Stream for FollowAsync {
    type Item = Result<Record, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_record(context)
    }
}
