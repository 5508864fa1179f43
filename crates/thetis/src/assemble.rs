//! Opens the parts of a directory, and checks that they belong together (docs/design/ownership.md). The server uses this too, so a directory
//! of the library can be served later, and the other way round.
//!
//! ```text
//! DIR/journal/     the journal (docs/formats/journal.md)
//! DIR/meta.redb    metadata (docs/formats/meta.md)
//! ```

use std::io::ErrorKind::NotFound;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use thetis_catalog::bucket::backup::Backup;
use thetis_catalog::bucket::refresh::{RefreshOptions, refresh};
use thetis_catalog::bucket::series::Scope;
use thetis_catalog::config::RETENTION_MS;
use thetis_catalog::{Catalog, Defaults};
use thetis_journal::{Disk, OpenError, OsDisk, ProcessResources, Recovery};
use thetis_meta::{EMBEDDED_FILE, EmbeddedStore, MetaError, MetaStore, Refusal};
use thetis_object::ObjectStore;
use thetis_os::Directory;
use thetis_stream::{Engines, Limits, Store};
use thetis_types::clock::{Clock, Entropy};
use thetis_wal::journal::JournalWal;
use thetis_wal::object::owned::OwnedBucket;
use thetis_wal::object::{ObjectWal, marker};
use thetis_wal::ownership::{
    Behind, Claimant, Expected, Identity, OwnershipError, accepts_journal_loss,
};
use thetis_wal::{EngineOutage, OpenWal, Wal};

use crate::clock::{SystemClock, SystemEntropy};
use crate::directory_id::{check_finished, check_own_parts, note_directory};
use crate::error::Error;
use crate::open::{Objects, Options};
use crate::recover::RECOVERED_CLUSTER_FILE;

pub(crate) const JOURNAL: &str = "journal";

/// Whether `dir` certainly has no part of a store. Opening it reports a single missing part, or a refused access.
pub(crate) fn has_no_store(dir: &Path) -> bool {
    let is_missing = |error: std::io::Error| error.kind() == NotFound;
    let is_own = |file: std::fs::DirEntry| file.path().extension().is_some_and(|it| it == JOURNAL);
    dir.join(EMBEDDED_FILE).metadata().map_or_else(is_missing, |it| it.len() == 0)
        && dir.join(JOURNAL).read_dir().map_or_else(is_missing, |it| !it.flatten().any(is_own))
}

/// The longest that an open waits for what this process is letting go of, about.
const IN_USE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Time between two looks whether it still is.
const IN_USE_LOOK: Duration = Duration::from_millis(5);

pub(crate) struct Assembled {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) wal: Arc<JournalWal>,
    pub(crate) recovery: Recovery,
}

/// How long a server that stops waits for the uploads of unacknowledged records.
const SERVER_CLOSING_WAIT: Duration = Duration::from_secs(5);

/// What opens a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Opener<'a> {
    /// A program or a node, with the name of a restore, which may be empty.
    Owner(&'a str),
    /// A command that works on the directory of a stopped node.
    Command,
}

impl Opener<'_> {
    fn claimant(self, dir: &Path) -> Claimant {
        match self {
            Opener::Owner(restored) => Claimant::at(dir, restored),
            Opener::Command => Claimant::of_command(dir),
        }
    }
}

/// Loads no stream. A server has no `resources`: its journal has threads and sizes of its own.
pub(crate) fn assemble(
    dir: &Path,
    options: Options,
    bookkeeper: Option<OpenWal>,
    opener: Opener<'_>,
    resources: Option<&'static ProcessResources>,
) -> Result<Assembled, Error> {
    let defaults = topic_defaults(&options)?;
    let directory = |source| Error::Directory { path: dir.display().to_string(), source };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    check_directory(dir, &options, opener)?;
    std::fs::create_dir_all(dir).map_err(directory)?;
    let data = Directory::hold(dir).map_err(directory)?;
    let disk = OsDisk::inside(&data, JOURNAL).map_err(directory)?;
    let disk = Arc::new(if resources.is_none() {
        disk.with_shared_reserve()
    } else {
        disk.with_few_descriptors()
    });
    let open = || JournalWal::open_sharing(disk.clone(), options.journal.clone(), resources);
    let (opened, meta) = beside_meta(&data, &clock, || when_free(open, is_journal_held));
    let (wal, recovery) = opened?;
    let wal = Arc::new(wal);
    wal.journal().keep_file_list();
    let meta = match meta {
        Some(Ok(meta)) => meta,
        // The store that had the journal has let go of it, and does so of the rest.
        _ => when_free(|| EmbeddedStore::open_in(&data, clock.clone()), is_meta_in_use)?,
    };
    let mut meta: Arc<dyn MetaStore> = Arc::new(meta);
    let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy);
    let identity = Identity::new(&meta, clock.clone(), entropy.clone(), opener.claimant(dir));
    // Closing removes the file that the open has added to a journal that is refused.
    let is_older = wal.identify(&identity, Expected::Current).inspect_err(|_| drop(wal.close()))?;
    note_directory(dir);
    let materializing = options.objects.as_ref().map(|objects| objects.materializing.clone());
    let limits = Limits {
        durability: options.durability,
        materializing: materializing.unwrap_or_default(),
        ..Limits::default()
    };
    let bookkeeper = bookkeeper.map(|open| open(meta.clone(), &identity));
    let (bookkeeper, outage) = match bookkeeper.transpose() {
        Err(error) if let Some(outage) = EngineOutage::behind(&error) => (None, Some(outage)),
        opened => (opened.map_err(directory)?, None),
    };
    let objects =
        options.objects.map(|it| open_objects(it, &mut meta, &identity, &defaults, &clock));
    let (objects, bucket) = objects.transpose()?.unzip();
    // A server exits next, which ends its uploads. A program may open the store again.
    let objects = objects.map(|it| match resources {
        None => Arc::new(it.with_closing_wait(SERVER_CLOSING_WAIT)) as Arc<dyn Wal>,
        Some(_) => Arc::new(it),
    });
    let engines = Engines { journal: Some(wal.clone()), bookkeeper, objects };
    // Catching up needs all logs.
    if let Some(outage) = &outage
        && (is_older || matches!(opener, Opener::Command) || Behind::read(&*meta)?.is_some())
    {
        return Err(directory(outage.clone().into()));
    }
    let store = Store::open_unloaded(engines, meta, clock, entropy, limits)?;
    if let Some(outage) = outage {
        thetis_stream::withhold_bookkeeper_streams(&store, outage)?;
    }
    if is_older {
        store.accept_older_journal()?;
    }
    let catalog = Arc::new(Catalog::open_unloaded(Arc::new(store), defaults, bucket)?);
    catalog.reset_lost_positions(thetis_types::ShardId(0))?;
    Ok(Assembled { catalog, wal, recovery })
}

fn topic_defaults(options: &Options) -> Result<Defaults, Error> {
    let mut defaults = options.topic_defaults.clone();
    // A program does not know a server's default, so a topic with only a size limit keeps records of any age.
    defaults.entry(RETENTION_MS.to_owned()).or_insert_with(|| "-1".to_owned());
    Ok(Defaults::new(defaults)?)
}

/// The object engine, and the store for topics.
type OpenObjects = (ObjectWal, Arc<dyn ObjectStore>);

/// From now on, `meta` is backed up to the bucket.
fn open_objects(
    objects: Objects,
    meta: &mut Arc<dyn MetaStore>,
    identity: &Arc<Identity>,
    defaults: &Defaults,
    clock: &Arc<dyn Clock>,
) -> Result<OpenObjects, Error> {
    let bucket = OwnedBucket::open(objects.store, identity)?;
    let store = bucket.store.clone();
    let behind = Behind::read(&**meta)?;
    if behind == Some(Behind::Restored) {
        let options = RefreshOptions {
            defaults,
            guard: None,
            now_ms: clock.wall_ms(),
            gives_up_shards: false,
        };
        refresh(&*store, &**meta, &options).map_err(|cause| {
            OwnershipError::unavailable(format!(
                "the metadata is from a backup, and cannot catch up: {cause}"
            ))
        })?;
    }
    let backup = Backup::start(meta.clone(), store.clone(), Scope::Node);
    let backup = backup.map_err(|source| Error::Thread { source })?;
    if behind == Some(Behind::OtherBucket) {
        backup.outdate_other_buckets();
    }
    let records = backup.gate(store.clone(), Weak::new());
    *meta = backup;
    let wal = ObjectWal::open_owned(records, bucket, meta.clone(), clock.clone(), objects.options)?;
    // This process has the directory, and its metadata, for itself.
    Ok((wal.with_commit_records(|| true).with_packed_records(|| true), store))
}

/// Refuses a directory that is a cluster's.
pub(crate) fn check_alone(dir: &Path) -> Result<(), Error> {
    if dir.join(RECOVERED_CLUSTER_FILE).exists() {
        return Err(Error::RecoveredCluster { path: dir.display().to_string() });
    }
    // Before the journal is opened, which would make its files differ from those of the other replicas.
    if dir.join("member.id").exists() {
        return Err(MetaError::from(Refusal::OfMember).into());
    }
    Ok(())
}

/// Refuses a directory that is a cluster's, or lacks a half. Changes nothing, so that the half can be put back.
fn check_directory(dir: &Path, options: &Options, opener: Opener<'_>) -> Result<(), Error> {
    check_alone(dir)?;
    check_complete(dir, opener)?;
    if !dir.join(EMBEDDED_FILE).exists() {
        return options.objects.iter().try_for_each(|objects| check_unused(&*objects.store, dir));
    }
    Ok(())
}

/// Checks that the directory of a store that is in no cluster has all its files, and only its own. Changes nothing.
///
/// # Errors
/// It has not, or its metadata cannot be read.
pub fn check_complete(dir: &Path, opener: Opener<'_>) -> Result<(), Error> {
    let (journal, meta) = (dir.join(JOURNAL), dir.join(EMBEDDED_FILE));
    check_finished(dir)?;
    // Opening the journal reports a directory that cannot be read.
    let disk = OsDisk::existing(&journal).ok();
    let disk = disk.as_ref().map(|it| it as &dyn Disk);
    let is_used = || disk.is_some_and(|it| thetis_journal::is_blank(it).is_ok_and(|it| !it));
    if !meta.exists() && is_used() {
        return Err(OwnershipError::Mismatch(format!(
            "the metadata {} is missing, but the journal has been used. Put it back, from a backup if need be, or run \
             `thetis recover` if there is a bucket. To begin empty, name another directory",
            meta.display()
        ))
        .into());
    }
    check_own_parts(dir)?;
    check_own_files(&journal, disk)?;
    let Some(loss) = loss_of(&journal, disk).filter(|_| meta.exists()) else { return Ok(()) };
    let clock = Arc::new(SystemClock::default());
    let meta = when_free(|| EmbeddedStore::look(dir, clock.clone()), is_meta_in_use)?;
    if !thetis_stream::was_opened(&meta)? || accepts_journal_loss(&opener.claimant(dir), &meta)? {
        return Ok(());
    }
    Err(OwnershipError::Mismatch(format!(
        "the journal {} {loss}. To go on without those records, whose offsets are then used again, set data.restored to \
         a new name",
        journal.display()
    ))
    .into())
}

/// [`check_complete`] for the journal of a store that is only read, and so accepts no loss.
pub(crate) fn check_journal(journal: &Path, disk: Option<&dyn Disk>) -> Result<(), Error> {
    check_own_files(journal, disk)?;
    let Some(loss) = loss_of(journal, disk) else { return Ok(()) };
    Err(OwnershipError::Mismatch(format!("the journal {} {loss}", journal.display())).into())
}

/// No `data.restored` accepts a foreign file, because its records would be served as this store's.
fn check_own_files(journal: &Path, disk: Option<&dyn Disk>) -> Result<(), Error> {
    let foreign = disk.and_then(|it| thetis_journal::foreign_files(it).ok()).unwrap_or_default();
    let Some(first) = foreign.first() else { return Ok(()) };
    Err(OwnershipError::Mismatch(format!(
        "the journal {} has {} of the files of another store, such as {first}. Restore it from one backup, into \
         an empty directory",
        journal.display(),
        foreign.len()
    ))
    .into())
}

/// Which files the journal lacks and the remedy, in words.
fn loss_of(journal: &Path, disk: Option<&dyn Disk>) -> Option<String> {
    if journal.read_dir().map_or_else(|it| it.kind() == NotFound, |mut it| it.next().is_none()) {
        return Some("is missing or empty. Put it back".to_owned());
    }
    let missing = thetis_journal::missing_files(disk?).ok()?;
    Some(format!(
        "lacks {} of its files, such as {}. Put them back",
        missing.len(),
        missing.first()?
    ))
}

/// Refuses a bucket that has what another directory wrote: a new one would give the same numbers to
/// other logs, and its topics would take the place of those that can still be recovered.
fn check_unused(objects: &dyn ObjectStore, dir: &Path) -> Result<(), Error> {
    match marker::is_unused(objects) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::BucketInUse { path: dir.display().to_string() }),
        Err(source) => Err(Error::Bucket { source }),
    }
}

/// What `open` gives, and metadata that was opened meanwhile: of very many streams, either takes long. A directory
/// without metadata gets none before the journal is there.
fn beside_meta<T>(
    data: &Directory,
    clock: &Arc<dyn Clock>,
    open: impl FnOnce() -> T,
) -> (T, Option<Result<EmbeddedStore, MetaError>>) {
    if !data.path().join(EMBEDDED_FILE).exists() {
        return (open(), None);
    }
    thread::scope(|scope| {
        let meta = thread::Builder::new().name("thetis-open".into());
        let meta = meta.spawn_scoped(scope, || EmbeddedStore::open_in(data, clock.clone()));
        let opened = open();
        // Without a thread, or where it failed, it is opened afterwards.
        (opened, meta.ok().and_then(|meta| meta.join().ok()))
    })
}

/// Another process that has the directory keeps it, this one may be letting go of it.
fn is_journal_held(error: &OpenError) -> bool {
    matches!(error, OpenError::Held)
}

fn is_meta_in_use(error: &MetaError) -> bool {
    matches!(error, MetaError::Refused(Refusal::InUse { .. }))
}

/// What `open` gives once nobody else has the directory, or its refusal when that takes too long.
/// Whoever drops the last handle cannot wait for what the store still owes: it may be a task, or the
/// thread that the answer comes from. So whoever opens does.
fn when_free<T, E>(open: impl Fn() -> Result<T, E>, is_in_use: fn(&E) -> bool) -> Result<T, E> {
    for _ in 0..IN_USE_WAIT_MAX.as_millis() / IN_USE_LOOK.as_millis() {
        match open() {
            Err(error) if is_in_use(&error) => thread::sleep(IN_USE_LOOK),
            opened => return opened,
        }
    }
    open()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Each half of the directory has a lock of its own, and is let go of after the first refusal.
    #[test]
    fn an_open_waits_for_what_is_being_let_go_of() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(OsDisk::new(dir.path()).unwrap());
        let journal = || JournalWal::open(disk.clone(), thetis_journal::Options::default());
        let clock = Arc::new(SystemClock::default());
        let meta = || EmbeddedStore::open(dir.path(), clock.clone());
        let held = RefCell::new((Some(journal().unwrap()), Some(meta().unwrap())));
        let journal = || journal().inspect_err(|_| drop(held.borrow_mut().0.take()));
        let meta = || meta().inspect_err(|_| drop(held.borrow_mut().1.take()));
        assert!(when_free(journal, is_journal_held).is_ok());
        assert!(when_free(meta, is_meta_in_use).is_ok());
        assert!(held.borrow().0.is_none() && held.borrow().1.is_none(), "both were in use");
    }
}
