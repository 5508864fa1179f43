//! Reads a stream from an offset: to its end, or following its tail. Named readers are in `readers`.

use std::fmt;
use std::time::Duration;

use thetis_catalog::Format;
use thetis_stream::Read;
use thetis_types::Offset;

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

/// An iterator over records; see [`Stream::read`]. It ends after an error.
pub struct Records {
    stream: Stream,
    /// Where to fetch from next, and how many bytes.
    at: Offset,
    bytes: usize,
    fetched: Fetched,
    has_failed: bool,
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
        }
    }

    /// Whether a fetch needs no disk. The transactions of other protocols may need metadata.
    fn is_in_memory(&self) -> bool {
        self.stream.topic.format == Format::Plain && self.stream.inner.is_in_memory(self.at)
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
            None => self.fetch().map_or_else(|error| Some(Err(error)), |()| self.fetched.next()),
            next => next,
        };
        self.has_failed = matches!(next, Some(Err(_)));
        next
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
}

impl Follow {
    /// Returns the next record, or `None` if there is none within `timeout`.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<Record, Error>> {
        self.next_before(Some(timeout))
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

/// Records one after the other, for async code; see [`Stream::follow_async`].
pub struct FollowAsync {
    records: Records,
    /// It outlasts a future that is dropped.
    reading: Option<PendingCall<Result<Read, Error>>>,
}

impl fmt::Debug for FollowAsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FollowAsync").field("records", &self.records).finish_non_exhaustive()
    }
}

impl FollowAsync {
    pub(crate) fn new(records: Records) -> Result<FollowAsync, Error> {
        let (at, start) = (records.at, records.stream.start());
        if at < start {
            return Err(Error::Trimmed { at, start });
        }
        Ok(FollowAsync { records, reading: None })
    }

    /// [`Records::fetch`], on another thread if it may wait for a disk.
    async fn fetch(&mut self) -> Result<(), Error> {
        let records = &mut self.records;
        records.stream.store.check_process()?;
        let reading = match &mut self.reading {
            Some(reading) => reading,
            None if records.is_in_memory() => return records.fetch(),
            None => {
                let source = records.stream.store.readers.source.clone();
                let (stream, at, bytes) = (records.stream.inner.clone(), records.at, records.bytes);
                self.reading.insert(
                    BlockingQueue::default().push(0, move || source.read(&stream, at, bytes))?,
                )
            }
        };
        let read = reading.await;
        self.reading = None;
        records.accept(read?)
    }

    /// Waits for the next record. Returns `None` when everything was read and the stream is sealed or deleted or the
    /// directory closed.
    ///
    /// Cancel safety: no record is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Record, Error>> {
        let mut seen = Offset(0);
        loop {
            if self.records.has_failed {
                return None;
            }
            let mut next = self.records.fetched.next();
            if next.is_none() {
                next = self.fetch().await.err().map(Err).or_else(|| self.records.fetched.next());
            }
            if let Some(next) = next {
                self.records.has_failed = next.is_err();
                return Some(next);
            }
            let at = self.records.at.max(seen);
            seen = self.records.stream.inner.wait_beyond(at).await;
            if seen <= at {
                return None;
            }
        }
    }
}
