//! The API of the Walrus engine (crate `walrus-rust`) on a Thetis directory. Programs change their import:
//! `use thetis::walrus::{Walrus, ReadConsistency, FsyncSchedule};`.
//!
//! The engine's data files are not read: drain its topics with the old program first.
//!
//! Differences from the engine:
//!
//! - Concurrent appends and batches to one topic wait for each other instead of failing with `WouldBlock`.
//! - After a crash a batch is complete or absent. It is flushed according to the schedule.
//! - Damaged records are an error, not the end of the topic.
//! - Only one instance at a time can open a directory.
//! - A topic's name has 1 to 249 bytes without control characters; other names fail with `InvalidInput`.
//! - The threads of an instance end when it is dropped. It prints nothing, so `WALRUS_QUIET` has no effect.
//!
//! ```
//! use thetis::walrus::{FsyncSchedule, ReadConsistency, Walrus};
//! # fn main() -> std::io::Result<()> {
//! # let dir = tempfile::tempdir()?;
//! let wal = Walrus::builder()
//!     .data_dir(dir.path().into())
//!     .consistency(ReadConsistency::AtLeastOnce { persist_every: 100 })
//!     .fsync_schedule(FsyncSchedule::SyncEach)
//!     .build()?;
//! wal.append_for_topic("orders", b"a coffee")?;
//! let entry = wal.read_next("orders", true)?.unwrap();
//! assert_eq!(entry.data, b"a coffee");
//! # Ok(())
//! # }
//! ```

mod clean;
mod index;
mod place;
mod settings;
mod topic;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use thetis_types::ErrorKind;
use thetis_types::limits::ENTRY_BYTES_MAX;

pub use index::{BlockPos, WalIndex};
pub use place::PREFIX_META_SIZE;
pub use settings::{FsyncSchedule, ReadConsistency, WalrusBuilder};
use topic::Topic;

use crate::error::Error;
use crate::open::Thetis;
use crate::records::Record;

/// Entries of one batch read, as in the engine.
const BATCH_READ_ENTRIES_MAX: usize = 2_000;
/// Bytes consumed after which dead files are looked for: a file's worth.
const RECLAIM_AFTER_BYTES: u64 = 64 << 20;

/// An entry of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The bytes that were appended.
    pub data: Vec<u8>,
}

/// A set of topics, each with one durable cursor. The module lists the differences from the engine.
pub struct Walrus {
    thetis: Thetis,
    consistency: ReadConsistency,
    topics: RwLock<HashMap<String, Arc<Topic>>>,
    consumed_bytes: AtomicU64,
}

impl fmt::Debug for Walrus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Walrus").field("consistency", &self.consistency).finish_non_exhaustive()
    }
}

impl Walrus {
    /// Opens the directory in `WALRUS_DATA_DIR`, otherwise `./wal_files`, with `StrictlyAtOnce` and a flush every
    /// 200 ms. If `WALRUS_INSTANCE_KEY` is set, the instance has its own directory in there.
    ///
    /// # Errors
    /// The directory cannot be used or is in use.
    pub fn new() -> io::Result<Walrus> {
        Walrus::builder().build()
    }

    /// [`Walrus::new`] with another read consistency.
    ///
    /// # Errors
    /// As [`Walrus::new`].
    pub fn with_consistency(mode: ReadConsistency) -> io::Result<Walrus> {
        Walrus::builder().consistency(mode).build()
    }

    /// [`Walrus::new`] with another read consistency and flush schedule. The schedule applies to this instance
    /// only.
    ///
    /// # Errors
    /// As [`Walrus::new`].
    pub fn with_consistency_and_schedule(
        mode: ReadConsistency,
        fsync_schedule: FsyncSchedule,
    ) -> io::Result<Walrus> {
        Walrus::builder().consistency(mode).fsync_schedule(fsync_schedule).build()
    }

    /// [`Walrus::new`] for the instance named `key`, in a directory of its own ([`crate::keyed_dir`]).
    ///
    /// # Errors
    /// As [`Walrus::new`], or the key is too long.
    pub fn new_for_key(key: &str) -> io::Result<Walrus> {
        Walrus::builder().key(key).build()
    }

    /// [`Walrus::new_for_key`] with another read consistency.
    ///
    /// # Errors
    /// As [`Walrus::new_for_key`].
    pub fn with_consistency_for_key(key: &str, mode: ReadConsistency) -> io::Result<Walrus> {
        Walrus::builder().key(key).consistency(mode).build()
    }

    /// [`Walrus::new_for_key`] with another read consistency and flush schedule.
    ///
    /// # Errors
    /// As [`Walrus::new_for_key`].
    pub fn with_consistency_and_schedule_for_key(
        key: &str,
        mode: ReadConsistency,
        fsync_schedule: FsyncSchedule,
    ) -> io::Result<Walrus> {
        Walrus::builder().key(key).consistency(mode).fsync_schedule(fsync_schedule).build()
    }

    /// Returns a builder with the default settings.
    #[must_use]
    pub fn builder() -> WalrusBuilder {
        WalrusBuilder::default()
    }

    /// Appends one entry. Creates the topic if it does not exist.
    ///
    /// # Errors
    /// `InvalidInput` if the name is not allowed or the entry exceeds 1 GiB less 4 bytes: nothing was appended.
    /// Otherwise the disk failed or is full; the inner error ([`crate::Error::outcome`]) says whether the entry
    /// may have been appended.
    pub fn append_for_topic(&self, topic: &str, raw_bytes: &[u8]) -> io::Result<()> {
        // With its length, like those of a batch: `place` counts on it.
        self.batch_append_for_topic(topic, &[raw_bytes])
    }

    /// Appends several entries. All of them become readable or none, also after a crash. An empty batch does
    /// nothing.
    ///
    /// Unlike in the engine, a batch may have more than 2000 entries, but at most 1 GiB (not 10 GiB), including
    /// 4 bytes per entry.
    ///
    /// # Errors
    /// As [`Walrus::append_for_topic`].
    pub fn batch_append_for_topic(&self, topic: &str, batch: &[&[u8]]) -> io::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let beside = size_of::<u32>();
        check_size(
            batch.iter().fold(0, |sum: usize, part| sum.saturating_add(part.len() + beside)),
        )?;
        self.made(topic)?.stream.append_batch(batch).map_err(to_io)?;
        Ok(())
    }

    /// Returns the next entry of a topic, or `None` at its end or if it does not exist. With `checkpoint` the
    /// topic's cursor moves past the entry. If several threads read a topic, each entry goes to one of them.
    ///
    /// # Errors
    /// `InvalidData` if the entry is damaged, or the disk failed. The cursor has not moved.
    pub fn read_next(&self, topic: &str, checkpoint: bool) -> io::Result<Option<Entry>> {
        Ok(self.read(topic, 0, 1, checkpoint)?.pop())
    }

    /// Returns the next entries of a topic: as many as fit into `max_bytes`, but at least one and at most 2000.
    /// With `checkpoint` the cursor moves past them.
    ///
    /// `start_offset` reads from a byte position instead and ignores the cursor. Positions are counted from the
    /// first entry ever appended, with [`PREFIX_META_SIZE`] bytes per entry for its header, so the position of an
    /// entry never changes. Reading begins with the entry that contains the byte. 0 is the first entry that is
    /// still stored; at or past the end nothing is returned.
    ///
    /// # Errors
    /// As [`Walrus::read_next`]; also `InvalidInput` if the entry at a `start_offset` above 0 was consumed and
    /// deleted.
    pub fn batch_read_for_topic(
        &self,
        topic: &str,
        max_bytes: usize,
        checkpoint: bool,
        start_offset: Option<u64>,
    ) -> io::Result<Vec<Entry>> {
        let Some(at) = start_offset else {
            return self.read(topic, max_bytes, BATCH_READ_ENTRIES_MAX, checkpoint);
        };
        let Some(topic) = self.found(topic)? else { return Ok(Vec::new()) };
        let Some(from) = place::entry_at(&topic.stream, at)? else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        let mut left = max_bytes;
        for record in topic.stream.read(from).map_err(to_io)?.take(BATCH_READ_ENTRIES_MAX) {
            let record = record.map_err(to_io)?;
            if !entries.is_empty() && record.value.len() > left {
                break;
            }
            left = left.saturating_sub(record.value.len());
            entries.push(entry(record));
        }
        Ok(entries)
    }

    /// Number of entries of a topic that were not consumed.
    #[must_use]
    pub fn get_topic_entry_count(&self, topic: &str) -> u64 {
        self.found(topic).ok().flatten().map_or(0, |topic| topic.unread())
    }

    /// [`Walrus::get_topic_entry_count`] of every topic.
    #[must_use]
    pub fn get_topic_entry_counts(&self) -> HashMap<String, u64> {
        let names = self.list_topics().into_iter();
        names.map(|name| (name.clone(), self.get_topic_entry_count(&name))).collect()
    }

    /// Size of a topic's stored entries, including [`PREFIX_META_SIZE`] bytes per entry, to the precision of whole
    /// batches. Zero if it is unknown.
    #[must_use]
    pub fn get_topic_size(&self, topic: &str) -> u64 {
        let kept = |topic: Arc<Topic>| {
            let entries = topic.stream.end().since(topic.stream.start());
            Some(place::measure(topic.stream.size_bytes().ok()?, entries))
        };
        self.found(topic).ok().flatten().and_then(kept).unwrap_or(0)
    }

    /// Returns the names of all topics, sorted. Not in the engine.
    #[must_use]
    pub fn list_topics(&self) -> Vec<String> {
        self.thetis.names()
    }

    /// Deletes a topic with its cursor and frees its space. Not in the engine.
    ///
    /// # Errors
    /// `NotFound`, or the disk failed: call again.
    pub fn delete_topic(&self, topic: &str) -> io::Result<()> {
        self.check_process()?;
        let mut topics = self.topics.write();
        self.thetis.delete(topic).map_err(to_io)?;
        topics.remove(topic);
        drop(topics);
        self.thetis.reclaim().map_err(to_io)?;
        Ok(())
    }

    /// The underlying store. Each topic is a stream there.
    #[must_use]
    pub fn thetis(&self) -> &Thetis {
        &self.thetis
    }

    fn read(
        &self,
        name: &str,
        bytes_max: usize,
        entries_max: usize,
        checkpoint: bool,
    ) -> io::Result<Vec<Entry>> {
        let Some(topic) = self.found(name)? else { return Ok(Vec::new()) };
        let reader = topic.reader(self.consistency).map_err(to_io)?;
        if checkpoint {
            topic.prepare_consuming().map_err(to_io)?;
        }
        let read = || match checkpoint {
            true => reader.read_batch_of(bytes_max, entries_max),
            false => reader.peek_batch_of(bytes_max, entries_max),
        };
        let records = match read() {
            // This API has no seek. The program has trimmed these entries, or set a retention.
            Err(Error::Trimmed { start, .. }) => {
                topic.pass_trimmed(&reader, start).and_then(|()| read())
            }
            records => records,
        };
        let entries: Vec<Entry> = records.map_err(to_io)?.into_iter().map(entry).collect();
        if checkpoint {
            self.consumed(entries.iter().map(|entry| entry.data.len() as u64).sum());
        }
        Ok(entries)
    }

    /// Looks for dead files once a file's worth was consumed.
    fn consumed(&self, bytes: u64) {
        let before = self.consumed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before / RECLAIM_AFTER_BYTES != (before + bytes) / RECLAIM_AFTER_BYTES {
            // The entries in hand matter more than the space: a later call goes on.
            let _ = self.thetis.reclaim();
        }
    }

    /// The topic, if this instance has used it and it still exists.
    fn known(&self, name: &str) -> Option<Arc<Topic>> {
        let topic = self.topics.read().get(name)?.clone();
        if !topic.is_deleted() {
            return Some(topic);
        }
        self.topics.write().retain(|_, it| !it.is_deleted());
        None
    }

    /// The topic, if it exists.
    fn found(&self, name: &str) -> io::Result<Option<Arc<Topic>>> {
        self.check_process()?;
        if let Some(topic) = self.known(name) {
            return Ok(Some(topic));
        }
        // Whoever polls a topic that does not exist must not hold up those that do.
        if self.thetis.find(name).map_err(to_io)?.is_none() {
            return Ok(None);
        }
        // Under the lock, so that a topic deleted meanwhile is not remembered.
        let mut topics = self.topics.write();
        let Some(stream) = self.thetis.find(name).map_err(to_io)? else { return Ok(None) };
        // Reading would delete records that the consumers of another protocol need.
        let stream = stream.only_plain(name).map_err(to_io)?;
        let new = || Arc::new(Topic::new(stream));
        Ok(Some(topics.entry(name.into()).or_insert_with(new).clone()))
    }

    /// The topic, made if it does not exist.
    fn made(&self, name: &str) -> io::Result<Arc<Topic>> {
        self.check_process()?;
        if let Some(topic) = self.known(name) {
            return Ok(topic);
        }
        let mut topics = self.topics.write();
        let stream = self.thetis.stream(name).and_then(|it| it.only_plain(name)).map_err(to_io)?;
        Ok(topics.entry(name.into()).or_insert_with(|| Arc::new(Topic::new(stream))).clone())
    }

    /// Refuses a call in a forked child, before it takes a lock.
    fn check_process(&self) -> io::Result<()> {
        self.thetis.store.check_process().map_err(|forked| to_io(forked.into()))
    }
}

/// [`Walrus::get_topic_entry_count`].
#[must_use]
pub fn topic_entry_count(walrus: &Walrus, topic: &str) -> u64 {
    walrus.get_topic_entry_count(topic)
}

/// [`Walrus::get_topic_entry_counts`].
#[must_use]
pub fn topic_entry_counts(walrus: &Walrus) -> HashMap<String, u64> {
    walrus.get_topic_entry_counts()
}

/// Does nothing: the I/O method is chosen automatically.
pub fn enable_fd_backend() {}

/// Does nothing; see [`enable_fd_backend`].
pub fn disable_fd_backend() {}

fn entry(record: Record) -> Entry {
    Entry { data: record.value.into() }
}

fn check_size(bytes: usize) -> io::Result<()> {
    match bytes > ENTRY_BYTES_MAX {
        true => Err(to_io(Error::RecordTooLarge { bytes })),
        false => Ok(()),
    }
}

/// The error as `io::Error`; the one within is [`crate::Error`].
fn to_io(error: Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Invalid | ErrorKind::Trimmed => io::ErrorKind::InvalidInput,
        ErrorKind::NotFound => io::ErrorKind::NotFound,
        ErrorKind::Exists => io::ErrorKind::AlreadyExists,
        ErrorKind::Corrupt => io::ErrorKind::InvalidData,
        ErrorKind::Throttled => io::ErrorKind::WouldBlock,
        ErrorKind::Conflict
        | ErrorKind::Fenced
        | ErrorKind::Sealed
        | ErrorKind::Unavailable
        | ErrorKind::Internal => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}
