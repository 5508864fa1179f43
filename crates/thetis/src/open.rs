//! An open directory, and its options. `crate::assemble` opens its parts.
//!
//! Several such directories under one root, by key, are named in `crate::keyed`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::config::{RETENTION_BYTES, RETENTION_MS};
use thetis_catalog::{Catalog, CatalogError, Format, Partition, Partitions, Topic, TopicSpec};
use thetis_journal::{Journal, Recovery};
use thetis_object::ObjectStore;
use thetis_stream::{Materializing, OpenReport};
use thetis_types::Durability;
use thetis_wal::journal::JournalWal;
use thetis_wal::{AppendError, OpenWal, Reclaimed};

use crate::assemble::{Assembled, Opener, assemble, has_no_store};
use crate::error::Error;
use crate::keyed::keyed_dir;
use crate::open_store::OpenStore;
use crate::process;
use crate::stream::Stream;

/// How long bytes wait for a flush that nobody asks for: [`Flush::Never`]. A full file is sealed,
/// and can be given back, only after it was flushed, so this is not for ever.
const NEVER: Duration = Duration::from_secs(10);

/// The shortest time between two flushes that nobody asks for.
const FLUSH_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// When appended records are flushed to the device. Sets the default [`Durability`]; a stream may have
/// its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flush {
    /// Before each append returns; concurrent appends share a flush. Durability `disk`.
    Each,
    /// At this interval, at least 1 ms. An append returns when the operating system has the record; a loss
    /// of power may take the records of the last interval. Durability `os`.
    Every(Duration),
    /// Every 10 s, because full files can be reclaimed only after a flush, and when the directory is closed.
    /// An append returns when the operating system has the record. Durability `os`; to return even earlier,
    /// use [`Durability::Memory`].
    Never,
}

/// An object store for the profiles that need one.
#[derive(Clone)]
pub struct Objects {
    /// The store, for example from [`Objects::open`]. Nothing else may write under its prefix.
    pub store: Arc<dyn ObjectStore>,
    /// How objects are written and read.
    pub options: thetis_wal::object::Options,
    /// How streams are copied there from the journal.
    pub materializing: Materializing,
}

/// How a directory is opened.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Durability of streams that do not set their own; `disk` by default.
    pub durability: Durability,
    /// Defaults of topic settings, by their names in the manual, such as `thetis.profile`. `retention.ms` and
    /// `retention.bytes` become the own settings of streams that are created from now on.
    pub topic_defaults: BTreeMap<String, String>,
    /// Settings of the journal. Sizes that are left at their defaults start small, and stay within the
    /// [`memory_budget`](crate::memory_budget).
    pub journal: thetis_journal::Options,
    /// The object store, if there is one. A directory that was opened with one needs it again, because
    /// some of its records may be only there.
    pub objects: Option<Objects>,
}

impl Options {
    /// Sets durability and flush interval according to `flush`.
    #[must_use]
    pub fn flush(mut self, flush: Flush) -> Options {
        let (durability, interval) = match flush {
            Flush::Each => (Durability::Disk, self.journal.os_flush_interval),
            Flush::Every(interval) => (Durability::Os, interval.max(FLUSH_INTERVAL_MIN)),
            Flush::Never => (Durability::Os, NEVER),
        };
        self.durability = durability;
        self.journal.os_flush_interval = interval;
        self
    }
}

/// What was found when the directory was opened.
#[derive(Debug)]
#[non_exhaustive]
pub struct Opened {
    /// Found by the journal.
    pub recovery: Recovery,
    /// Found by the stream core.
    pub streams: OpenReport,
}

/// An open directory of streams. Clones share it.
///
/// When its last clone, stream and reader are dropped, the directory is flushed and closed, which blocks. Unlike with
/// [`Thetis::close`], a failure is only logged, and readers start from their last saved position.
#[derive(Clone)]
pub struct Thetis {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) wal: Arc<JournalWal>,
    /// Dropped last: it closes only a catalog that has no other user.
    pub(crate) store: Arc<OpenStore>,
}

impl fmt::Debug for Thetis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Thetis").finish_non_exhaustive()
    }
}

impl Thetis {
    /// Opens `dir` with the default options, and creates it if it does not exist. If this process has just
    /// dropped the directory, unfinished appends may still use it; the call waits up to 5 s for them.
    ///
    /// # Errors
    /// Another process uses the directory, a newer release wrote it, or the disk failed; or a part of it is missing, an
    /// older copy or another store's ([`Error::Mismatch`]).
    pub fn open(dir: impl AsRef<Path>) -> Result<Thetis, Error> {
        Ok(Thetis::open_with(dir, Options::default())?.0)
    }

    /// Opens `dir` with `options`, and also returns what was found.
    ///
    /// # Errors
    /// As [`Thetis::open`].
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<(Thetis, Opened), Error> {
        Thetis::open_restored(dir, options, "")
    }

    /// [`Thetis::open_with`] that creates nothing, so a mistyped path or a missing mount does not look like an empty log.
    ///
    /// # Errors
    /// [`Error::NoStore`], or as [`Thetis::open`].
    pub fn open_existing(
        dir: impl AsRef<Path>,
        options: Options,
    ) -> Result<(Thetis, Opened), Error> {
        if has_no_store(dir.as_ref()) {
            return Err(Error::NoStore { path: dir.as_ref().display().to_string() });
        }
        Thetis::open_with(dir, options)
    }

    /// [`Thetis::open_with`] for servers, which returns before streams are loaded, of which there may be very many.
    /// [`thetis_catalog::Registry::find`] finds them, and [`Catalog::load`] MUST be called next, on a thread of its own.
    ///
    /// # Errors
    /// As [`Thetis::open`].
    #[doc(hidden)]
    pub fn open_unloaded(
        dir: impl AsRef<Path>,
        options: Options,
        bookkeeper: Option<OpenWal>,
    ) -> Result<(Thetis, Recovery), Error> {
        Thetis::open_for_server(dir.as_ref(), options, bookkeeper, Opener::Owner(""))
    }

    /// [`Thetis::open_with`] for a directory that was restored from a backup, and whose original is stopped for good. It
    /// takes over the bucket, and accepts a journal or a bucket that is older than the metadata, with the loss of their
    /// newer records. `name` names this restore, for example by its date; each name has that effect only once.
    ///
    /// # Errors
    /// As [`Thetis::open`].
    pub fn open_restored(
        dir: impl AsRef<Path>,
        options: Options,
        name: &str,
    ) -> Result<(Thetis, Opened), Error> {
        let resources = Some(process::resources());
        let assembled = assemble(dir.as_ref(), options, None, Opener::Owner(name), resources)?;
        let (thetis, recovery) = Thetis::of(dir.as_ref(), assembled)?;
        let streams = thetis.catalog.load()?;
        thetis.store.has_leftovers.store(recovery.files > 0, Ordering::Relaxed);
        thetis.store.closes_on_drop.store(true, Ordering::Relaxed);
        Ok((thetis, Opened { recovery, streams }))
    }

    /// [`Thetis::open_unloaded`] for the server and its commands.
    #[doc(hidden)]
    pub fn open_for_server(
        dir: &Path,
        options: Options,
        bookkeeper: Option<OpenWal>,
        opener: Opener<'_>,
    ) -> Result<(Thetis, Recovery), Error> {
        Thetis::of(dir, assemble(dir, options, bookkeeper, opener, None)?)
    }

    fn of(
        dir: &Path,
        Assembled { catalog, wal, recovery }: Assembled,
    ) -> Result<(Thetis, Recovery), Error> {
        let queued_bytes_max = wal.journal().backlog_bytes_max().saturating_mul(2);
        let store = Arc::new(OpenStore::new(catalog.clone(), queued_bytes_max, dir)?);
        Ok((Thetis { catalog, wal, store }, recovery))
    }

    /// Opens the directory that belongs to `key` under `root` ([`keyed_dir`]), with the default options.
    /// Directories of different keys are independent.
    ///
    /// # Errors
    /// As [`Thetis::open`], or the key is too long.
    pub fn open_keyed(root: impl AsRef<Path>, key: &str) -> Result<Thetis, Error> {
        Thetis::open(keyed_dir(root, key)?)
    }

    /// [`Thetis::open_keyed`] with `options`.
    ///
    /// # Errors
    /// As [`Thetis::open_keyed`].
    pub fn open_keyed_with(
        root: impl AsRef<Path>,
        key: &str,
        options: Options,
    ) -> Result<(Thetis, Opened), Error> {
        Thetis::open_with(keyed_dir(root, key)?, options)
    }

    /// Returns the stream of this name, and creates it if it does not exist.
    ///
    /// # Errors
    /// The name is not allowed, it is [`Error::NotPlain`] or has several partitions, or the metadata
    /// store failed.
    pub fn stream(&self, name: &str) -> Result<Stream, Error> {
        self.store.check_process()?;
        let topic = match self.catalog.find(name)? {
            Some(topic) => topic,
            None => {
                let spec = TopicSpec {
                    name: name.to_owned(),
                    partitions: 1,
                    format: Format::Plain,
                    configs: self.default_retention(),
                };
                match self.catalog.create(spec) {
                    Err(CatalogError::Exists { .. }) => return self.stream(name),
                    made => made?,
                }
            }
        };
        check_served(&topic)?;
        match &topic.partitions {
            Partitions::One(Partition::Here(only)) => {
                Ok(Stream::new(only.clone(), &topic, &self.store))
            }
            _ => Err(Error::Partitioned {
                name: name.to_owned(),
                partitions: topic.partition_count(),
            }),
        }
    }

    /// The limits among the defaults. The library deletes only by a stream's own settings.
    fn default_retention(&self) -> BTreeMap<String, String> {
        let mut limits = self.catalog.node_defaults().retention();
        limits.retain(|key, limit| {
            [RETENTION_MS, RETENTION_BYTES].contains(&&key[..]) && *limit >= 0
        });
        limits.into_iter().map(|(key, limit)| (key, limit.to_string())).collect()
    }

    /// Returns the stream of this name if it exists.
    ///
    /// # Errors
    /// As [`Thetis::stream`].
    pub fn find(&self, name: &str) -> Result<Option<Stream>, Error> {
        self.store.check_process()?;
        self.catalog.find(name)?.map(|topic| self.stream(&topic.name)).transpose()
    }

    /// Returns one partition of a topic, if both exist. Partitions are numbered from 0.
    ///
    /// # Errors
    /// [`Error::NotPlain`], the topic has segments, or the metadata store failed.
    pub fn partition(&self, name: &str, index: u32) -> Result<Option<Stream>, Error> {
        self.store.check_process()?;
        let Some(topic) = self.catalog.find(name)? else { return Ok(None) };
        check_served(&topic)?;
        let stream = i32::try_from(index).ok().and_then(|index| topic.partition(index));
        Ok(stream.map(|stream| Stream::new(stream.clone(), &topic, &self.store)))
    }

    /// Returns the names of all streams, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.catalog.list().iter().map(|topic| topic.name.clone()).collect()
    }

    /// Deletes the stream of this name and its readers. The name can be used again at once; a later
    /// [`Thetis::reclaim`] frees the space.
    ///
    /// # Errors
    /// There is no such stream, or the metadata store failed: call again.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        self.store.check_writable()?;
        self.store.expect_deletions();
        let topic = self.catalog.delete(name)?;
        for stream in topic.here().filter(|_| self.catalog.kept_topic(name, topic.id).is_none()) {
            // The stream is gone, so what fails here is found and deleted at the next open.
            let _ = self.store.readers.delete(stream);
        }
        Ok(())
    }

    /// Applies [`Stream::trim_when_read`] and [`Stream::set_retention`], then frees the space of trimmed and
    /// deleted records. Returns what was freed since the last call. Local space also comes back by itself; with a
    /// bucket, call this from time to time, or use [`Thetis::maintain`].
    ///
    /// # Errors
    /// The disk or the metadata store failed. No other record is affected; a later call continues. Or records
    /// are due, but wait for [`Thetis::confirm_restore`].
    pub fn reclaim(&self) -> Result<Reclaimed, Error> {
        self.store.check_writable()?;
        self.store.readers.trim_all(&self.catalog, 0)?;
        self.catalog.retain_chosen();
        let mut unreported = self.store.reclaimer.unreported.lock();
        let mut reclaimed = self.catalog.store().reclaim().map_err(|error| {
            // Its own words are those of an append.
            let detail = match error {
                AppendError::Io { detail } => detail,
                other => other.to_string(),
            };
            Error::Space { detail }
        })?;
        if self.catalog.store().restore_hold().is_deletion_waiting() {
            let detail =
                "the metadata is from a backup, so nothing expires until the restore is confirmed";
            return Err(Error::Space { detail: detail.to_owned() });
        }
        let earlier = std::mem::take(&mut *unreported);
        reclaimed.files += earlier.files;
        reclaimed.bytes += earlier.bytes;
        Ok(reclaimed)
    }

    /// Accepts a `meta.redb` that was restored from a backup. Until then, retention and [`Stream::trim_when_read`] delete
    /// nothing, because their settings and readers may be out of date, and a stream that the backup lacks cannot be
    /// created again. Returns whether there was a restore to confirm.
    ///
    /// # Errors
    /// The metadata store failed: call again.
    pub fn confirm_restore(&self) -> Result<bool, Error> {
        self.store.check_writable()?;
        Ok(!thetis_catalog::confirm_restore(&self.catalog)?.is_empty())
    }

    /// [`Stream::flush`] for all streams.
    ///
    /// # Errors
    /// As there.
    pub fn flush(&self) -> Result<(), Error> {
        self.store.check_writable()?;
        self.store.flush()
    }

    /// Flushes all records and reader positions to disk and closes the journal. Remaining clones and streams
    /// refuse appends, and their followers end. The directory can be opened again once all of them are
    /// dropped.
    ///
    /// # Errors
    /// The last flush failed: records acknowledged at `os` or `memory` may be lost. Or the journal or the metadata was
    /// deleted or replaced while it was open.
    pub fn close(self) -> Result<(), Error> {
        self.store.check_process()?;
        let saved = if self.is_read_only() { Ok(()) } else { self.store.readers.save_all() };
        self.store.close().and(saved)
    }

    /// The topics, for protocol servers.
    #[doc(hidden)]
    #[must_use]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// The journal, for its statistics.
    #[doc(hidden)]
    #[must_use]
    pub fn journal(&self) -> &Journal {
        self.wal.journal()
    }
}

/// Refuses topics whose streams the library must not use.
fn check_served(topic: &Topic) -> Result<(), Error> {
    if topic.is_internal() || topic.format != Format::Plain && !cfg!(feature = "convert") {
        return Err(Error::NotPlain { name: topic.name.clone() });
    }
    if topic.segments().is_some() {
        return Err(Error::Partitioned {
            name: topic.name.clone(),
            partitions: topic.partition_count(),
        });
    }
    Ok(())
}
