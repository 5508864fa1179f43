//! Opens a directory for reading only, also beside its writer (docs/design/read-only.md). Owns the order in which the
//! metadata and the journal are read, and when that is repeated. `rewind` makes the two fit.

mod rewind;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Defaults};
use thetis_journal::{JournalSnapshot, OpenError};
use thetis_meta::{EMBEDDED_FILE, KeyRange, MetaSnapshot, MetaStore, keyspace};
use thetis_stream::{Engines, Limits, Store};
use thetis_types::clock::{Clock, Entropy};
use thetis_wal::journal::JournalWal;
use thetis_wal::ownership::{Claimant, Expected, Identity};

use crate::assemble::{JOURNAL, Opener, check_alone, check_complete, check_journal, has_no_store};
use crate::clock::{SystemClock, SystemEntropy};
use crate::directory_id::check_not_overlaid;
use crate::error::Error;
use crate::open::{Opened, Options, Thetis};
use crate::open_store::OpenStore;
use rewind::{MetadataFit, rewind};

/// Attempts to read a store that keeps changing.
const ATTEMPTS_MAX: usize = 200;

/// The first attempts, in which the deletion of a stream is a reason for another.
const EXACT_ATTEMPTS_MAX: usize = 8;

/// The pause after an attempt.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(1);

/// A store as it was at one moment, and the parts from which it reads.
pub(crate) struct StoreSnapshot {
    thetis: Thetis,
    opened: Opened,
    pub(crate) meta: Arc<MetaSnapshot>,
    pub(crate) journal: Arc<JournalSnapshot>,
    /// Whether the store's id is from its directory.
    pub(crate) had_id: bool,
}

impl Thetis {
    /// Opens the store in `dir` for reading. It may be closed, have crashed, be on a read-only mount, or be in use by a writer
    /// in any process. Nothing in `dir` is changed, created or locked.
    ///
    /// The handle shows the store as it was during this call, with every record that was acknowledged at `disk` or `os`
    /// before. It may also show records that are not yet durable. Open the store again to see newer ones:
    /// [`Stream::follow`](crate::Stream::follow) ends after the last record, as in a closed directory.
    ///
    /// Calls that would change something fail with [`Error::ReadOnly`], and [`Thetis::close`] saves no reader.
    /// A read of records that the writer has since deleted, or moved to another file, returns them or fails with the kind
    /// `Unavailable`. The handle keeps up to 64 of the journal's files open, and their space is not freed until it is dropped.
    ///
    /// # Errors
    /// [`Error::NoStore`], [`Error::RemoteRecords`], [`Error::KeptChanging`], or as [`Thetis::open`].
    pub fn open_read_only(dir: impl AsRef<Path>) -> Result<Thetis, Error> {
        Ok(Thetis::open_read_only_with(dir, Options::default())?.0)
    }

    /// [`Thetis::open_read_only`] with `options`, which also returns what was found. The options of writing have no effect.
    ///
    /// # Errors
    /// As [`Thetis::open_read_only`]; [`Error::RemoteRecords`] also if `options` has an object store.
    pub fn open_read_only_with(
        dir: impl AsRef<Path>,
        options: Options,
    ) -> Result<(Thetis, Opened), Error> {
        let StoreSnapshot { thetis, opened, .. } =
            StoreSnapshot::take(dir.as_ref(), &options, None)?;
        Ok((thetis, opened))
    }

    /// Whether this handle is from [`Thetis::open_read_only`].
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.store.is_read_only
    }
}

impl StoreSnapshot {
    /// With the store's `writer`, it also has the records that were acknowledged at `memory`.
    pub(crate) fn take(
        dir: &Path,
        options: &Options,
        writer: Option<&OpenStore>,
    ) -> Result<StoreSnapshot, Error> {
        check_directory(dir, options)?;
        let mut last_finding = None;
        for attempt in 0..ATTEMPTS_MAX {
            let taken = StoreSnapshot::try_take(dir, options, writer, attempt < EXACT_ATTEMPTS_MAX);
            if let Some(taken) = taken.transpose() {
                // Beside a writer, anything wrong counts only if it is found twice.
                let finding = taken.as_ref().map_or_else(|it| Some(it.to_string()), Self::finding);
                if finding.is_none() || finding == last_finding {
                    return taken;
                }
                last_finding = finding;
            }
            std::thread::sleep(ATTEMPT_PAUSE);
        }
        Err(Error::KeptChanging { path: dir.display().to_string(), attempts: ATTEMPTS_MAX })
    }

    fn finding(&self) -> Option<String> {
        let (damage, unknown) = (&self.opened.recovery.damage, &self.opened.streams.unknown);
        (!damage.is_empty() || !unknown.is_empty()).then(|| format!("{damage:?} {unknown:?}"))
    }

    /// `None` if the writer got in the way.
    fn try_take(
        dir: &Path,
        options: &Options,
        writer: Option<&OpenStore>,
        is_exact: bool,
    ) -> Result<Option<StoreSnapshot>, Error> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let Some(earlier) = MetaSnapshot::take(dir, clock.clone())? else { return Ok(None) };
        check_local(dir, &earlier)?;
        // After that copy, whose trims and positions may rely on such records.
        writer.map(OpenStore::flush).transpose()?;
        let path = dir.join(JOURNAL);
        check_journal(&path, None)?;
        let journal = match JournalSnapshot::take(&path) {
            Err(error) if JournalSnapshot::is_outdated(&error) => return Ok(None),
            taken => Arc::new(taken.map_err(unusable(&path))?),
        };
        let Some(meta) = MetaSnapshot::take(dir, clock.clone())? else { return Ok(None) };
        check_local(dir, &meta)?;
        check_journal(&path, Some(&*journal))?;
        let resources = Some(crate::process::resources());
        let opened = JournalWal::open_sharing(journal.clone(), options.journal.clone(), resources);
        let (wal, recovery) = match opened {
            Err(OpenError::Io { source, .. }) if JournalSnapshot::is_outdated(&source) => {
                return Ok(None);
            }
            opened => opened?,
        };
        match rewind(&meta, &earlier, &recovery)? {
            MetadataFit::LacksStream if is_exact => return Ok(None),
            MetadataFit::Rewritten => return Ok(None),
            MetadataFit::Exact | MetadataFit::LacksStream => drop(earlier),
        }
        let had_id = meta.get(&keyspace::STORE_ID.key())?.is_some();
        let (meta, wal) = (Arc::new(meta), Arc::new(wal));
        let catalog = open_catalog(dir, options, meta.clone(), &wal, clock)?;
        let mut store = OpenStore::new(catalog.clone(), 0, dir)?;
        store.is_read_only = true;
        let streams = catalog.load()?;
        // From here on nothing can be acknowledged into memory: the metadata refuses writes, and the journal is closed.
        meta.freeze();
        // Ends the followers, which would wait for ever.
        catalog.store().close().map_err(|error| Error::Flush { detail: error.to_string() })?;
        let thetis = Thetis { catalog, wal, store: Arc::new(store) };
        let opened = Opened { recovery, streams };
        Ok(Some(StoreSnapshot { thetis, opened, meta, journal, had_id }))
    }
}

/// As an ordinary open does. What that writes stays in the snapshot of the metadata.
fn open_catalog(
    dir: &Path,
    options: &Options,
    meta: Arc<dyn MetaStore>,
    wal: &Arc<JournalWal>,
    clock: Arc<dyn Clock>,
) -> Result<Arc<Catalog>, Error> {
    let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy);
    let identity = Identity::new(&meta, clock.clone(), entropy.clone(), Claimant::of_command(dir));
    wal.identify(&identity, Expected::Current)?;
    let limits = Limits { durability: options.durability, ..Limits::default() };
    let engines = Engines { journal: Some(wal.clone()), bookkeeper: None, objects: None };
    let store = Store::open_unloaded(engines, meta, clock, entropy, limits)?;
    let defaults = Defaults::new(options.topic_defaults.clone())?;
    Ok(Arc::new(Catalog::open_unloaded(Arc::new(store), defaults, None)?))
}

fn unusable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::Directory { path: path.display().to_string(), source }
}

fn check_directory(dir: &Path, options: &Options) -> Result<(), Error> {
    let path = dir.display().to_string();
    if options.objects.is_some() {
        return Err(Error::RemoteRecords { path });
    }
    check_alone(dir)?;
    let has_meta = dir.join(EMBEDDED_FILE).try_exists().map_err(unusable(dir))?;
    if !has_meta {
        // Tells lost metadata from a store that was never used.
        check_complete(dir, Opener::Command)?;
    }
    if !has_meta || has_no_store(dir) {
        return Err(Error::NoStore { path });
    }
    check_not_overlaid(dir)
}

/// Without its bucket or its ledgers, a store would show streams that end too early.
fn check_local(dir: &Path, meta: &dyn MetaStore) -> Result<(), Error> {
    let has_marker = meta.get(&keyspace::BUCKET_MARKER.key())?.is_some();
    let has_any = |table: &thetis_meta::Declaration| {
        meta.range(&KeyRange::under(table.key()), 1).map(|page| !page.items.is_empty())
    };
    match has_marker
        || has_any(&keyspace::STORE_CLAIMS)?
        || has_any(&keyspace::INDEX_HEADS)?
        || has_any(&keyspace::LEDGERS)?
    {
        true => Err(Error::RemoteRecords { path: dir.display().to_string() }),
        false => Ok(()),
    }
}
