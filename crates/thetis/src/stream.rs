//! A stream as an application sees it: append, read forward, follow the tail, trim.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::{AppendSource, Catalog, Format, Topic, TrimCause, config};
use thetis_os::ProcessLocal;
use thetis_stream::{Append, Fate, Read, Session};
use thetis_types::{AttemptId, Durability, Entry, Offset, OffsetRange, Receipt};

use crate::error::Error;
use crate::readers::{Reader, ReaderInfo, Readers, Saves};
use crate::records::{self, Fetched, Record};
use crate::trim::trim;

/// Entries fetched at a time while reading, about.
///
/// PERF: the processor's cache still has what was fetched when the application gets it. With 10 000 records of 100 bytes
/// at a time, reading takes a third longer.
const READ_ENTRIES: usize = 512;
/// Bytes of payload fetched at a time: at least so many...
const READ_BYTES_MIN: usize = 32 << 10;
/// ...and at most; a larger entry is fetched alone.
const READ_BYTES_MAX: usize = 1 << 20;

/// Limits on what a stream keeps; see [`Stream::set_retention`]. The default keeps everything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// Records older than this are deleted.
    pub age: Option<Duration>,
    /// The oldest records are deleted as long as at least this many bytes remain.
    pub bytes: Option<u64>,
}

/// A named, append-only sequence of records. Clones are the same stream.
#[derive(Clone)]
pub struct Stream {
    inner: thetis_stream::Stream,
    readers: Arc<Readers>,
    catalog: Arc<Catalog>,
    /// As it was when this handle was made.
    topic: Arc<Topic>,
}

impl Stream {
    pub(crate) fn new(
        inner: thetis_stream::Stream,
        topic: &Arc<Topic>,
        catalog: &Arc<Catalog>,
        readers: &Arc<Readers>,
    ) -> Stream {
        Stream { inner, readers: readers.clone(), catalog: catalog.clone(), topic: topic.clone() }
    }

    /// Refuses a topic that a Kafka or Pulsar client has created.
    pub(crate) fn only_plain(self, name: &str) -> Result<Stream, Error> {
        (self.topic.format == Format::Plain)
            .then_some(self)
            .ok_or_else(|| Error::NotPlain { name: name.to_owned() })
    }

    pub(crate) fn inner(&self) -> &thetis_stream::Stream {
        &self.inner
    }

    /// Appends one record and waits until it is committed and durable.
    ///
    /// # Errors
    /// [`Error::Append`]; [`Error::outcome`] says whether the record may have been appended.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Result<Receipt, Error> {
        self.place(self.one(value), None)?.wait()
    }

    /// Appends several records. All of them become readable or none, also after a crash.
    ///
    /// # Errors
    /// As [`Stream::append`], or the batch is empty.
    pub fn append_batch<T: AsRef<[u8]>>(
        &self,
        values: impl IntoIterator<Item = T>,
    ) -> Result<Receipt, Error> {
        self.place(records::batch(values, self.now_ms())?, None)?.wait()
    }

    /// Appends one record only if the stream ends at `expected` (compare-and-set).
    ///
    /// # Errors
    /// As [`Stream::append`]; with kind `Conflict` if the stream ends elsewhere.
    pub fn append_at(&self, expected: Offset, value: impl AsRef<[u8]>) -> Result<Receipt, Error> {
        self.place(self.one(value), Some(expected))?.wait()
    }

    /// Appends one record without waiting. Its offset is assigned; wait for the returned [`Appending`] to know
    /// that it is durable. Many appends may be in progress; they commit in the order of these calls.
    ///
    /// # Errors
    /// The record was not appended.
    pub fn start_append(&self, value: impl AsRef<[u8]>) -> Result<Appending, Error> {
        let mut appending = self.place(self.one(value), None)?;
        appending.inner.start();
        Ok(appending)
    }

    /// Appends one or more records with all options: expected end, session ([`Stream::acquire`]) and attempt
    /// ([`Stream::attempt`]).
    ///
    /// # Errors
    /// As [`Stream::append`].
    pub fn append_with<T: AsRef<[u8]>>(
        &self,
        values: impl IntoIterator<Item = T>,
        expected: Option<Offset>,
        session: Option<Session>,
        attempt: AttemptId,
    ) -> Result<Receipt, Error> {
        let entry = records::batch(values, self.now_ms())?;
        self.submit(Append { expected, session, attempt, ..Append::of(entry) })?.wait()
    }

    /// [`Stream::append`] for async code.
    ///
    /// # Errors
    /// As [`Stream::append`].
    ///
    /// Cancel safety: once the future was polled, the record is appended even if the future is dropped.
    pub async fn append_async(&self, value: impl AsRef<[u8]>) -> Result<Receipt, Error> {
        self.place(self.one(value), None)?.await
    }

    /// [`Stream::append_batch`] for async code.
    ///
    /// # Errors
    /// As [`Stream::append_batch`].
    ///
    /// Cancel safety: once the future was polled, the batch is appended even if the future is dropped.
    pub async fn append_batch_async<T: AsRef<[u8]>>(
        &self,
        values: impl IntoIterator<Item = T>,
    ) -> Result<Receipt, Error> {
        let entry = records::batch(values, self.now_ms())?;
        self.place(entry, None)?.await
    }

    fn now_ms(&self) -> i64 {
        self.inner.stamp_ms()
    }

    fn one(&self, value: impl AsRef<[u8]>) -> Entry {
        records::single(Bytes::copy_from_slice(value.as_ref()), self.now_ms())
    }

    fn place(&self, entry: Entry, expected: Option<Offset>) -> Result<Appending, Error> {
        self.submit(Append { expected, ..Append::of(entry) })
    }

    fn submit(&self, append: Append) -> Result<Appending, Error> {
        self.readers.check_process()?;
        let partition = self.catalog.partition(&self.inner);
        let checked = partition.check(&self.topic, AppendSource::Library, append)?;
        Ok(Appending { inner: ProcessLocal::new(partition.admit(&checked)?.place()?) })
    }

    /// Returns an id for one call of [`Stream::append_with`], whose outcome [`Stream::recover_append`] then
    /// tells.
    #[must_use]
    pub fn attempt(&self) -> AttemptId {
        self.inner.attempt()
    }

    /// Returns the outcome of an append that failed with `MayHaveCommitted` or was interrupted by a crash. The
    /// answer is final.
    ///
    /// # Errors
    /// Stored records cannot be read, or the journal has failed: open the directory again, then ask.
    pub fn recover_append(&self, attempt: AttemptId) -> Result<Fate, Error> {
        self.readers.check_process()?;
        Ok(self.inner.recover_append(attempt)?)
    }

    /// Returns the records from `from` to the end of the stream.
    ///
    /// # Errors
    /// [`Error::Trimmed`] if `from` is below [`Stream::start`]. Damaged records are errors among the items.
    pub fn read(&self, from: Offset) -> Result<Records, Error> {
        self.readers.check_process()?;
        let fetched = Fetched::default();
        let (stream, head) = (self.clone(), self.inner.head());
        // An entry has one record or more. Once some were fetched, their size is known.
        let bytes = bytes_to_fetch(head.bytes, head.end.0);
        let mut records = Records { stream, at: from, bytes, fetched, has_failed: false };
        records.fetch()?;
        Ok(records)
    }

    /// Returns the records from `from` on and waits for new ones. Ends only when the stream is sealed or
    /// deleted, or the directory is closed ([`Thetis::close`](crate::Thetis::close)).
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn follow(&self, from: Offset) -> Result<Follow, Error> {
        Ok(Follow { records: self.read(from)? })
    }

    /// [`Stream::follow`] for async code.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn follow_async(&self, from: Offset) -> Result<FollowAsync, Error> {
        Ok(FollowAsync { records: self.read(from)? })
    }

    /// The first offset that can be read.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.inner.trim_offset()
    }

    /// The offset of the next record.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.inner.committed_end()
    }

    /// The offset of the first record appended at or after `timestamp_ms`, to the precision of whole batches.
    ///
    /// # Errors
    /// Stored records cannot be read.
    pub fn offset_at(&self, timestamp_ms: i64) -> Result<Option<Offset>, Error> {
        self.readers.check_process()?;
        let found = self.inner.times().first_at_time(timestamp_ms)?;
        Ok(found.map(|offset| offset.max(self.start())))
    }

    /// Deletes all records below `before` and returns the new start. Durable when it returns.
    ///
    /// # Errors
    /// `before` is past the end, or the metadata store failed: call again.
    pub fn trim(&self, before: Offset) -> Result<Offset, Error> {
        self.readers.check_process()?;
        trim(&self.catalog, &self.topic, &self.inner, before, TrimCause::Request)
    }

    /// Makes the stream read-only for ever and returns its final end.
    ///
    /// # Errors
    /// The metadata store or the journal failed: call again.
    pub fn seal(&self) -> Result<Offset, Error> {
        self.readers.check_process()?;
        self.topic.check_not_copy("sealed")?;
        Ok(self.inner.seal()?)
    }

    /// Takes the exclusive right to append until `lease` ends. The previous holder cannot append any more. Append
    /// with [`Stream::append_with`].
    ///
    /// # Errors
    /// The stream is sealed or deleted, or the metadata store or the journal failed: call again.
    pub fn acquire(&self, lease: Duration) -> Result<Session, Error> {
        self.readers.check_process()?;
        Ok(self.inner.sessions().acquire(lease)?)
    }

    /// Extends a session: it now ends after `lease`.
    ///
    /// # Errors
    /// The session was taken over, released, or has expired.
    pub fn renew(&self, session: Session, lease: Duration) -> Result<(), Error> {
        self.readers.check_process()?;
        Ok(self.inner.sessions().renew(session, lease)?)
    }

    /// Ends a session.
    ///
    /// # Errors
    /// The session was taken over, released, or has expired.
    pub fn release(&self, session: Session) -> Result<(), Error> {
        self.readers.check_process()?;
        Ok(self.inner.sessions().release(session)?)
    }

    /// Returns the reader of this name, and creates it at [`Stream::start`] if it does not exist. Its position is
    /// saved before each read returns.
    ///
    /// # Errors
    /// The name is empty or too long, the stream has too many readers, or the metadata store failed.
    pub fn reader(&self, name: &str) -> Result<Reader, Error> {
        self.reader_with(name, Saves::Each)
    }

    /// [`Stream::reader`], with a choice of when its position is saved.
    ///
    /// # Errors
    /// As [`Stream::reader`].
    pub fn reader_with(&self, name: &str, saves: Saves) -> Result<Reader, Error> {
        self.readers.check_process()?;
        Reader::open(&self.readers, &self.topic, &self.inner, name, saves)
    }

    /// Lists all readers, sorted by name.
    #[must_use]
    pub fn readers(&self) -> Vec<ReaderInfo> {
        self.readers.registry().of(&self.inner).list()
    }

    /// Deletes a reader. Records that only it had not read can then be trimmed ([`Stream::trim_when_read`]).
    ///
    /// # Errors
    /// [`Error::NoReader`], or the metadata store failed: call again.
    pub fn drop_reader(&self, name: &str) -> Result<(), Error> {
        self.readers.check_process()?;
        self.readers.registry().of(&self.inner).drop_reader(name)
    }

    /// Sets whether records are deleted once all named readers have read them. The setting is stored; it is off
    /// by default. A stream without readers keeps everything.
    ///
    /// Up to 1 MiB of records that were read may remain; [`Stream::trim_read`] and
    /// [`Thetis::reclaim`](crate::Thetis::reclaim) delete these too.
    ///
    /// # Errors
    /// The metadata store failed: call again.
    pub fn trim_when_read(&self, trims: bool) -> Result<(), Error> {
        self.readers.check_process()?;
        self.readers.registry().of(&self.inner).set_trims(trims)
    }

    /// Whether records are deleted once all readers have read them.
    #[must_use]
    pub fn is_trimmed_when_read(&self) -> bool {
        self.readers.registry().of(&self.inner).trims()
    }

    /// Deletes the records that all readers have read, if [`Stream::trim_when_read`] is on. Returns the start.
    ///
    /// # Errors
    /// The metadata store failed: call again.
    pub fn trim_read(&self) -> Result<Offset, Error> {
        self.readers.check_process()?;
        self.readers.registry().of(&self.inner).trim_passed(&self.catalog, &self.topic)
    }

    /// Size of the records that can be read, to the precision of whole batches.
    ///
    /// # Errors
    /// The journal's index cannot be read.
    pub fn size_bytes(&self) -> Result<u64, Error> {
        self.readers.check_process()?;
        Ok(self.inner.readable_bytes()?)
    }

    /// What an acknowledged record survives.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.inner.durability()
    }

    /// Sets what an acknowledged record survives, from the next append on. `None` uses the default of the
    /// directory. Stored as the topic setting `thetis.durability`.
    ///
    /// # Errors
    /// The stream was deleted, or the metadata store failed: call again.
    pub fn set_durability(&self, durability: Option<Durability>) -> Result<(), Error> {
        self.readers.check_process()?;
        let value = durability.map(Durability::name);
        self.catalog.change_configs(self.topic.id, &[(config::DURABILITY, value)])?;
        Ok(())
    }

    /// Limits the age and the size of what the stream keeps, whether it was read or not.
    /// [`Thetis::reclaim`](crate::Thetis::reclaim) applies the limits, to the precision of whole batches. Stored as
    /// the topic settings `retention.ms` and `retention.bytes`.
    ///
    /// Without this call the library keeps everything. A server that opens the directory applies its own
    /// defaults.
    ///
    /// # Errors
    /// The stream was deleted, or the metadata store failed: call again.
    pub fn set_retention(&self, retention: Retention) -> Result<(), Error> {
        self.readers.check_process()?;
        let number = |limit: Option<i64>| limit.unwrap_or(-1).to_string();
        let age_ms = number(retention.age.map(|age| i64::try_from(age.as_millis()).unwrap_or(-1)));
        let bytes = number(retention.bytes.map(|bytes| i64::try_from(bytes).unwrap_or(-1)));
        let changes = [
            (config::RETENTION_MS, Some(age_ms.as_str())),
            (config::RETENTION_BYTES, Some(bytes.as_str())),
        ];
        self.catalog.change_configs(self.topic.id, &changes)?;
        Ok(())
    }
}

/// An append in progress. Await it, or call [`Appending::wait`]. Dropping it does not undo the append.
#[must_use = "the append is not acknowledged before this is waited for"]
pub struct Appending {
    inner: ProcessLocal<thetis_stream::Appending>,
}

impl Appending {
    /// The offsets that the records have if the append succeeds.
    #[must_use]
    pub fn range(&self) -> OffsetRange {
        self.inner.range()
    }

    /// Blocks until the append is committed and durable.
    ///
    /// # Errors
    /// [`Error::outcome`] says whether it may have been appended.
    pub fn wait(self) -> Result<Receipt, Error> {
        Ok(self.inner.into_owned()?.wait()?)
    }
}

impl IntoFuture for Appending {
    type Output = Result<Receipt, Error>;
    type IntoFuture = std::pin::Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.inner.into_owned()?.committed().await?) })
    }
}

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

impl Records {
    /// Fetches more, if there is more. Records that were trimmed meanwhile are an error, not
    /// silence.
    fn fetch(&mut self) -> Result<(), Error> {
        self.stream.readers.check_process()?;
        let from = self.at;
        match self.stream.readers.registry().source.read(&self.stream.inner, from, self.bytes)? {
            Read::Entries(entries) => {
                let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
                self.bytes = bytes_to_fetch(bytes, entries.len() as u64);
                self.at = entries.last().map_or(from, |last| last.range().end);
                self.fetched = Fetched::open(entries, from)?;
                Ok(())
            }
            Read::End(next) => {
                self.at = from.max(next);
                // Who follows may wait here for long, and needs no room for what was read.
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
pub struct Follow {
    records: Records,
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
            let Stream { inner, catalog, .. } = &self.records.stream;
            let left = timeout.map(|timeout| {
                let now = catalog.store().clock().monotonic();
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
}

impl FollowAsync {
    /// Waits for the next record. Returns `None` when everything was read and the stream is sealed or deleted or the
    /// directory closed.
    ///
    /// Cancel safety: no record is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Record, Error>> {
        let mut seen = Offset(0);
        loop {
            let next = self.records.next_or_end();
            if next.is_some() || self.records.has_failed {
                return next;
            }
            let at = self.records.at.max(seen);
            seen = self.records.stream.inner.wait_beyond(at).await;
            if seen <= at {
                return None;
            }
        }
    }
}
