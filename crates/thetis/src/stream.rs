//! A stream as an application sees it: append, read forward, follow the tail, trim.

use std::fmt;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::{Format, Topic, TrimCause, config};
use thetis_stream::{Append, Fate, Session};
use thetis_types::{AttemptId, Durability, Entry, Offset, Receipt};

use crate::append::Appending;
use crate::error::Error;
use crate::open_store::OpenStore;
use crate::readers::{Reader, ReaderInfo, Saves};
use crate::reading::{Follow, FollowAsync, Records};
use crate::records;
use crate::trim::trim;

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
    pub(crate) inner: thetis_stream::Stream,
    /// As it was when this handle was made.
    pub(crate) topic: Arc<Topic>,
    /// Only for a plain topic that has a retention. A server applies that of other topics. Also set in a read-only
    /// store, so that refusing its appends costs other appends nothing.
    pub(crate) starts_retention: Option<Arc<Once>>,
    pub(crate) store: Arc<OpenStore>,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("name", &self.topic.name).finish_non_exhaustive()
    }
}

impl Stream {
    pub(crate) fn new(
        inner: thetis_stream::Stream,
        topic: &Arc<Topic>,
        store: &Arc<OpenStore>,
    ) -> Stream {
        let has_retention = topic.format == Format::Plain && topic.sets_retention();
        Stream {
            inner,
            starts_retention: (has_retention || store.is_read_only).then(|| Arc::new(Once::new())),
            store: store.clone(),
            topic: topic.clone(),
        }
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
        Ok(self.place(self.one(value), None)?.started())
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

    /// [`Stream::append`] for async code. While the disk has no room for the record, it waits on another thread.
    ///
    /// # Errors
    /// As [`Stream::append`]; with kind `Throttled` while twice the journal's `tail_cache_bytes` wait there.
    ///
    /// Cancel safety: once the future was polled, the record is appended even if the future is dropped.
    pub async fn append_async(&self, value: impl AsRef<[u8]>) -> Result<Receipt, Error> {
        self.submit_async(self.one(value)).await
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
        self.submit_async(entry).await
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

    /// Makes all acknowledged records survive a loss of power, whatever the stream's durability. Returns an offset below which
    /// all records do.
    ///
    /// # Errors
    /// The disk failed: records that were acknowledged at `os` or `memory` may be lost.
    pub fn flush(&self) -> Result<Offset, Error> {
        self.store.check_writable()?;
        let end = self.end();
        self.inner.flush()?;
        Ok(end)
    }

    /// The offset below which all records survive a loss of power now. Unlike [`Stream::flush`], it flushes nothing.
    ///
    /// It is exact for records in the journal. If a stream's profile writes straight to objects and acknowledges earlier,
    /// it is [`Stream::start`] while an upload is outstanding.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        self.inner.durable_end()
    }

    /// Returns an id for one call of [`Stream::append_with`], whose outcome [`Stream::recover_append`] then
    /// tells.
    #[must_use]
    pub fn attempt(&self) -> AttemptId {
        self.inner.attempt()
    }

    /// Returns the outcome of an append that failed with `MayHaveCommitted` or was interrupted by a crash. Once
    /// that call has ended, the answer is final.
    ///
    /// # Errors
    /// Stored records cannot be read, or the journal has failed: open the directory again, then ask.
    pub fn recover_append(&self, attempt: AttemptId) -> Result<Fate, Error> {
        self.store.check_writable()?;
        Ok(self.inner.recover_append(attempt)?)
    }

    /// Returns the records from `from` to the end of the stream, including those that are appended meanwhile. So a loop
    /// that appends to the same stream needs [`Records::until`].
    ///
    /// # Errors
    /// [`Error::Trimmed`] if `from` is below [`Stream::start`]. Damaged records are errors among the items.
    pub fn read(&self, from: Offset) -> Result<Records, Error> {
        self.store.check_process()?;
        let mut records = Records::new(self, from);
        records.fetch()?;
        Ok(records)
    }

    /// Returns the records from `from` on and waits for new ones. Ends only when the stream is sealed or
    /// deleted, or the directory is closed ([`Thetis::close`](crate::Thetis::close)). If `from` is past [`Stream::end`], it waits for
    /// that offset.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn follow(&self, from: Offset) -> Result<Follow, Error> {
        Ok(Follow { records: self.read(from)?, has_ended: false })
    }

    /// [`Stream::follow`] for async code.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn follow_async(&self, from: Offset) -> Result<FollowAsync, Error> {
        self.store.check_process()?;
        match self.start() {
            start if from < start => Err(Error::Trimmed { at: from, start }),
            _ => Ok(FollowAsync::new(self, from)),
        }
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
        self.store.check_process()?;
        let found = self.inner.times().first_at_time(timestamp_ms)?;
        Ok(found.map(|offset| offset.max(self.start())))
    }

    /// Deletes all records below `before` and returns the new start. Durable when it returns.
    ///
    /// No call deletes the newest records instead: offsets never change, so the tail cannot be truncated, as the log of
    /// Raft requires.
    ///
    /// # Errors
    /// `before` is past the end, or the metadata store failed: call again.
    #[doc(alias = "truncate")]
    pub fn trim(&self, before: Offset) -> Result<Offset, Error> {
        self.store.check_writable()?;
        self.store.expect_deletions();
        trim(&self.store.catalog, &self.topic, &self.inner, before, TrimCause::Request)
    }

    /// Makes the stream read-only for ever and returns its final end.
    ///
    /// # Errors
    /// The metadata store or the journal failed: call again.
    pub fn seal(&self) -> Result<Offset, Error> {
        self.store.check_writable()?;
        self.topic.check_not_copy("sealed")?;
        Ok(self.inner.seal()?)
    }

    /// Takes the exclusive right to append until `lease` ends. The previous holder cannot append any more. Append
    /// with [`Stream::append_with`].
    ///
    /// # Errors
    /// The stream is sealed or deleted, or the metadata store or the journal failed: call again.
    pub fn acquire(&self, lease: Duration) -> Result<Session, Error> {
        self.store.check_writable()?;
        Ok(self.inner.sessions().acquire(lease)?)
    }

    /// Extends a session: it now ends after `lease`.
    ///
    /// # Errors
    /// The session was taken over, released, or has expired.
    pub fn renew(&self, session: Session, lease: Duration) -> Result<(), Error> {
        self.store.check_writable()?;
        Ok(self.inner.sessions().renew(session, lease)?)
    }

    /// Ends a session.
    ///
    /// # Errors
    /// The session was taken over, released, or has expired.
    pub fn release(&self, session: Session) -> Result<(), Error> {
        self.store.check_writable()?;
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
        self.store.check_process()?;
        Reader::open(self, name, Some(saves))
    }

    /// [`Stream::reader`] for a program that says itself what it has finished, with [`Reader::commit`]. Neither reading nor
    /// [`Thetis::close`](crate::Thetis::close) saves the position. Once all its handles are dropped, the next one begins at the last commit.
    ///
    /// # Errors
    /// As [`Stream::reader`].
    pub fn manual_reader(&self, name: &str) -> Result<Reader, Error> {
        self.store.check_process()?;
        Reader::open(self, name, None)
    }

    /// Lists all readers, sorted by name.
    #[must_use]
    pub fn readers(&self) -> Vec<ReaderInfo> {
        self.store.readers.of(&self.inner).list()
    }

    /// Deletes a reader. Records that only it had not read can then be trimmed ([`Stream::trim_when_read`]).
    ///
    /// # Errors
    /// [`Error::NoReader`], or the metadata store failed: call again.
    pub fn drop_reader(&self, name: &str) -> Result<(), Error> {
        self.store.check_writable()?;
        if self.is_trimmed_when_read() {
            self.store.expect_deletions();
        }
        self.store.readers.of(&self.inner).drop_reader(name)
    }

    /// Sets whether records are deleted once all named readers have read them. The setting is stored; it is off
    /// by default. A stream without readers keeps everything. Only the library's readers count, not a server's
    /// groups, subscriptions or text cursors.
    ///
    /// Up to 1 MiB of records that were read may remain; [`Stream::trim_read`] and
    /// [`Thetis::reclaim`](crate::Thetis::reclaim) delete these too.
    ///
    /// # Errors
    /// The stream is a protected topic, and the setting is off. Or the metadata store failed: call again.
    pub fn trim_when_read(&self, trims: bool) -> Result<(), Error> {
        self.store.check_writable()?;
        if trims && !self.is_trimmed_when_read() {
            self.check_unprotected()?;
        }
        if trims {
            self.store.expect_deletions();
        }
        self.store.readers.of(&self.inner).set_trims(trims)
    }

    pub(crate) fn check_unprotected(&self) -> Result<(), Error> {
        let topic = self.store.catalog.get_by_id(self.topic.id);
        Ok(topic.map_or(Ok(()), |it| it.check_unprotected("trimmed"))?)
    }

    /// Whether records are deleted once all readers have read them.
    #[must_use]
    pub fn is_trimmed_when_read(&self) -> bool {
        self.store.readers.of(&self.inner).trims()
    }

    /// Deletes the records that all readers have read, if [`Stream::trim_when_read`] is on. Returns the start.
    ///
    /// # Errors
    /// The metadata store failed: call again.
    pub fn trim_read(&self) -> Result<Offset, Error> {
        self.store.check_writable()?;
        self.store.expect_deletions();
        self.store.readers.of(&self.inner).trim_passed(&self.store.catalog, &self.topic)
    }

    /// Size of the records that can be read, to the precision of whole batches.
    ///
    /// # Errors
    /// The journal's index cannot be read.
    pub fn size_bytes(&self) -> Result<u64, Error> {
        self.store.check_process()?;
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
        self.store.check_writable()?;
        let value = durability.map(Durability::name);
        self.store.catalog.change_configs(self.topic.id, &[(config::DURABILITY, value)])?;
        Ok(())
    }

    /// Limits the age and the size of what the stream keeps, whether it was read or not.
    /// A process that has set the limits, or appends to the stream, applies them every few seconds and at its close.
    /// [`Thetis::reclaim`](crate::Thetis::reclaim) applies them at once. They cut between whole batches. Stored as
    /// the topic settings `retention.ms` and `retention.bytes`.
    ///
    /// Without this call the library keeps everything. A server that opens the directory applies its own
    /// defaults.
    ///
    /// # Errors
    /// The stream was deleted, or the metadata store failed: call again.
    pub fn set_retention(&self, retention: Retention) -> Result<(), Error> {
        self.store.check_writable()?;
        let number = |limit: Option<i64>| limit.unwrap_or(-1).to_string();
        let age_ms = number(retention.age.map(|age| i64::try_from(age.as_millis()).unwrap_or(-1)));
        let bytes = number(retention.bytes.map(|bytes| i64::try_from(bytes).unwrap_or(-1)));
        let changes = [
            (config::RETENTION_MS, Some(age_ms.as_str())),
            (config::RETENTION_BYTES, Some(bytes.as_str())),
        ];
        self.store.catalog.change_configs(self.topic.id, &changes)?;
        self.store.reclaimer.apply_retention_of(self.topic.id, &self.store.jobs);
        Ok(())
    }
}
