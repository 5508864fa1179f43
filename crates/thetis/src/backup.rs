//! Copies a store while it is in use (docs/design/read-only.md#backups). Owns the target directory, and the order of its
//! files. `read_only` finds the state that is copied.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use thetis_journal::JournalSnapshot;
use thetis_meta::{EMBEDDED_FILE, MetaSnapshot, MetaStore, keyspace};

use crate::assemble::JOURNAL;
use crate::clock::SystemClock;
use crate::directory_id::UNFINISHED_FILE;
use crate::error::Error;
use crate::open::{Options, Thetis};
use crate::read_only::StoreSnapshot;

/// Snapshots that one backup may need, because the writer removes files before they are copied. Each keeps what the earlier
/// ones have copied.
const SNAPSHOTS_MAX: usize = 100;

/// The directory in a store that has one for each [`crate::walrus::WalIndex`].
pub(crate) const INDEXES: &str = "index";

impl Thetis {
    /// Copies the store into the directory `to`, which must be new or empty. Appends, trims and reclaiming go on meanwhile.
    ///
    /// The backup has the streams, their settings, the saved positions of their readers, each `WalIndex`, and every record that was acknowledged
    /// before the call and is not deleted. It is durable when the call returns, and [`Thetis::open`] or a server opens it as it is.
    /// Only its owner can read its records.
    ///
    /// A [read-only](Thetis::open_read_only) handle also copies the store as it is now, not as the handle shows it. It cannot
    /// flush the writer, so its backup may lack records that were acknowledged at `memory`.
    ///
    /// # Errors
    /// [`Error::BackupTarget`], [`Error::Backup`], or as [`Thetis::open_read_only`]. The store is unchanged. What a failure or
    /// a crash leaves in `to` does not open; delete it.
    pub fn backup(&self, to: impl AsRef<Path>) -> Result<(), Error> {
        self.store.check_process()?;
        let to = to.as_ref();
        let failed = |source| Error::Backup { path: to.display().to_string(), source };
        let target = BackupTarget::of(to).map_err(failed)?;
        if let Some(fault) = target.fault(&self.store.path).map_err(failed)? {
            return Err(Error::BackupTarget { path: to.display().to_string(), fault });
        }
        // Before the log, so that no position lies past its end.
        let indexes = snapshot_indexes(&self.store.path.join(INDEXES)).map_err(failed)?;
        let first = self.snapshot()?;
        target.begin().map_err(failed)?;
        let copied = copy_indexes(&indexes, &target.path.join(INDEXES)).map_err(failed);
        let copied = copied.and_then(|()| self.copy(first, &target.path, failed));
        if copied.is_err() {
            // The target may share a disk with the store, and have filled it.
            let _ = fs::remove_dir_all(target.path.join(JOURNAL));
            let _ = fs::remove_file(target.path.join(EMBEDDED_FILE));
        }
        copied.and_then(|()| target.finish().map_err(failed))
    }

    /// The path is looked up again, so it may lead to another store by now.
    fn snapshot(&self) -> Result<StoreSnapshot, Error> {
        let (path, own) = (&self.store.path, self.catalog().store().meta());
        let unusable = |why: String| Error::Directory {
            path: path.display().to_string(),
            source: io::Error::other(why),
        };
        if let Some(fault) = own.fault() {
            return Err(unusable(fault.what));
        }
        let engines = self.catalog.store().engines();
        if engines.objects.is_some() || engines.bookkeeper.is_some() {
            return Err(Error::RemoteRecords { path: path.display().to_string() });
        }
        let writer = (!self.is_read_only()).then_some(&*self.store);
        let snapshot = StoreSnapshot::take(path, &Options::default(), writer)?;
        let id = |meta: &dyn MetaStore| {
            meta.get(&keyspace::STORE_ID.key()).map(|found| found.map(|it| it.value))
        };
        // A store that only releases before 0.6.0 have written gets a new id in each snapshot.
        match snapshot.had_id && id(&*snapshot.meta)? != id(&**own)? {
            true => Err(unusable("another store has taken its place; open it again".to_owned())),
            false => Ok(snapshot),
        }
    }

    fn copy(
        &self,
        mut snapshot: StoreSnapshot,
        to: &Path,
        failed: impl Fn(io::Error) -> Error,
    ) -> Result<(), Error> {
        let mut copied = BTreeSet::new();
        for _ in 0..SNAPSHOTS_MAX {
            match snapshot.journal.copy_to(&to.join(JOURNAL), &mut copied) {
                Ok(()) => return snapshot.meta.copy_to(&to.join(EMBEDDED_FILE)).map_err(failed),
                Err(error) if JournalSnapshot::is_outdated(&error) => drop(snapshot),
                Err(error) => return Err(failed(error)),
            }
            snapshot = self.snapshot()?;
        }
        let path = self.store.path.display().to_string();
        Err(Error::KeptChanging { path, attempts: SNAPSHOTS_MAX })
    }
}

/// Each index with the name of its directory.
fn snapshot_indexes(root: &Path) -> io::Result<Vec<(OsString, MetaSnapshot)>> {
    let mut indexes = Vec::new();
    if !root.is_dir() {
        return Ok(indexes);
    }
    for entry in root.read_dir()? {
        let (name, dir) = entry.map(|it| (it.file_name(), it.path()))?;
        if dir.join(EMBEDDED_FILE).exists() {
            let take = |_| MetaSnapshot::take(&dir, Arc::new(SystemClock::default())).transpose();
            let taken = (0..SNAPSHOTS_MAX).find_map(take).ok_or(ErrorKind::ResourceBusy)?;
            let snapshot = taken.map_err(io::Error::other)?;
            snapshot.freeze();
            indexes.push((name, snapshot));
        }
    }
    Ok(indexes)
}

fn copy_indexes(indexes: &[(OsString, MetaSnapshot)], root: &Path) -> io::Result<()> {
    for (name, snapshot) in indexes {
        let dir = root.join(name);
        fs::create_dir_all(&dir)?;
        snapshot.copy_to(&dir.join(EMBEDDED_FILE))?;
        File::open(&dir)?.sync_all()?;
        File::open(root)?.sync_all()?;
    }
    Ok(())
}

struct BackupTarget {
    /// Absolute, and without links.
    path: PathBuf,
    /// The last directory of that path that existed before the backup.
    existing: PathBuf,
}

impl BackupTarget {
    fn of(to: &Path) -> io::Result<BackupTarget> {
        let to = std::path::absolute(to)?;
        let found = to.ancestors().find(|it| it.exists()).ok_or(ErrorKind::NotFound)?;
        let existing = found.canonicalize()?;
        let mut path = existing.clone();
        path.extend(to.components().skip(found.components().count()));
        Ok(BackupTarget { path, existing })
    }

    /// Why it cannot take a backup of the store in `dir`.
    fn fault(&self, dir: &Path) -> io::Result<Option<&'static str>> {
        let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        // The journal may be a link to another disk.
        let own = [id(dir), id(&dir.join(JOURNAL))];
        Ok(if self.path.components().any(|it| it == Component::ParentDir) {
            Some("leads through a directory that does not exist")
        } else if self.existing.ancestors().filter_map(id).any(|it| own.contains(&Some(it))) {
            Some("is inside the store")
        } else if !self.existing.is_dir() {
            Some("is not a directory")
        } else if self.path == self.existing && self.path.read_dir()?.next().is_some() {
            Some("is not empty")
        } else {
            None
        })
    }

    fn begin(&self) -> io::Result<()> {
        fs::create_dir_all(&self.path)?;
        let marker = self.path.join(UNFINISHED_FILE);
        // Of two backups into one directory, the second fails here or at the journal.
        File::create_new(&marker)?;
        let mut changed = self.path.ancestors().take_while(|it| it.starts_with(&self.existing));
        changed.try_for_each(sync_directory)?;
        // The caller may just have created it. One whose parent cannot be read is most likely older.
        let _ = self.existing.parent().map(sync_directory);
        // As the metadata. The store's directory may be all that keeps others from its records.
        fs::DirBuilder::new().mode(0o700).create(self.path.join(JOURNAL)).inspect_err(|error| {
            if error.kind() == ErrorKind::AlreadyExists {
                let _ = fs::remove_file(&marker);
            }
        })
    }

    fn finish(&self) -> io::Result<()> {
        sync_directory(&self.path)?;
        let marker = self.path.join(UNFINISHED_FILE);
        fs::remove_file(&marker)?;
        sync_directory(&self.path).inspect_err(|_| drop(File::create(&marker)))
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
