//! Objects as files of a directory, named as they are. Owns their way onto the disk; what a file
//! holds is the affair of who creates it.
//!
//! An object is whole or absent whatever ends the process or the power, and there for good once
//! `create` has returned:
//!
//! 1. The bytes are written to a file in `~unfinished`, and synced.
//! 2. The file takes its name, unless that is taken: the object is there, whole.
//! 3. The directories above it are synced: it stays. Now `create` returns.
//!
//! A crash before 2 leaves an unfinished file, deleted when the directory is opened a day later; one
//! between 2 and 3 leaves the object or nothing, which is what an answer that never came means.
//!
//! A missing directory is made with the first object, not when it is opened: its file system may not be
//! mounted, and the caller has to find out first whether there were objects. A directory that disappears
//! later is not made again: until it is back, every call fails.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rustix::io::Errno;
use tempfile::{NamedTempFile, PersistError};
use thetis_types::clock::Clock;
use thetis_types::sync::Mutex;

use crate::{
    Cause, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request, beyond,
    page_keys, size_of,
};

/// Where files grow. No object can have this name.
const UNFINISHED: &str = "~unfinished";
/// How old an unfinished file is when it is taken for what a crash left: another process may be
/// writing a younger one.
const UNFINISHED_AGE_MIN: Duration = Duration::from_secs(24 * 60 * 60);
/// Tries to put a file into a directory that deletions keep removing.
const NAMING_TRIES_MAX: usize = 16;

/// What the system says where it does not know a call, or the file system does not.
const UNSUPPORTED: [Option<i32>; 5] = [
    Some(Errno::PERM.raw_os_error()),
    Some(Errno::INVAL.raw_os_error()),
    Some(Errno::NOSYS.raw_os_error()),
    Some(Errno::OPNOTSUPP.raw_os_error()),
    // Another number on macOS.
    Some(Errno::NOTSUP.raw_os_error()),
];

/// A store in a directory. Several processes may share it.
pub struct LocalObjects {
    root: PathBuf,
    /// The directory's device and inode. `None` if it was missing when it was opened, and no object was created since.
    identity: Mutex<Option<(u64, u64)>>,
    /// The permissions of new files, before the umask.
    mode: u32,
}

fn identity_of(directory: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(directory).map(|it| (it.dev(), it.ino()))
}

impl LocalObjects {
    /// Opens the directory `root`, which is made with the first object where it is missing.
    ///
    /// # Errors
    /// It is no directory, or cannot be read or synced.
    pub fn open(root: impl Into<PathBuf>, clock: &Arc<dyn Clock>) -> io::Result<LocalObjects> {
        // The working directory may change later.
        let root = std::path::absolute(Path::new(".").join(root.into()))?;
        let unfinished = root.join(UNFINISHED);
        let files = found(fs::read_dir(&unfinished))?;
        let identity = Mutex::new(files.as_ref().map(|_| identity_of(&root)).transpose()?);
        let old = clock.wall_ms().saturating_sub(ms(UNFINISHED_AGE_MIN));
        for file in files.into_iter().flatten() {
            let file = file?;
            // Another process may have just named it, or deleted it.
            if file.metadata().is_ok_and(|metadata| modified_ms(&metadata) < old) {
                let _gone = fs::remove_file(file.path());
            }
        }
        // A process that was killed between the steps 2 and 3 left names that the power could take
        // back after somebody has relied on them.
        found(thetis_os::system::sync_names_below(&root))?;
        Ok(LocalObjects { root, identity, mode: 0o600 })
    }

    /// Lets other users read new objects, as far as the umask allows.
    #[must_use]
    pub fn readable_by_others(self) -> LocalObjects {
        LocalObjects { mode: 0o644, ..self }
    }

    fn path(&self, key: &ObjectKey) -> PathBuf {
        self.root.join(key.as_str())
    }

    /// Syncs the directories from that of `path` up to the root: a name is durable when the names of
    /// all directories above it are.
    fn sync_names(&self, path: &Path) -> io::Result<()> {
        for directory in path.ancestors().skip(1) {
            if directory == self.root {
                return File::open(directory)?.sync_all();
            }
            match found(File::open(directory))? {
                Some(directory) => directory.sync_all()?,
                // It has gone with its last object.
                None => self.must_be_there()?,
            }
        }
        Ok(())
    }

    /// Makes the directory if it is new, and makes sure that it is there.
    fn make(&self) -> io::Result<()> {
        let mut identity = self.identity.lock();
        if identity.is_none() {
            fs::create_dir_all(self.root.join(UNFINISHED))?;
            *identity = Some(identity_of(&self.root)?);
        }
        drop(identity);
        self.must_be_there()
    }

    /// An object that is not found is missing only if the directory is there: a file system that is not
    /// mounted any more has its objects still.
    fn must_be_there(&self) -> io::Result<()> {
        let (identity, unfinished) = (*self.identity.lock(), self.root.join(UNFINISHED));
        if identity.is_none() || unfinished.is_dir() {
            return Ok(());
        }
        // A job that removes empty directories has left the objects alone.
        if identity_of(&self.root).ok() == identity && fs::read_dir(&self.root)?.next().is_some() {
            return fs::create_dir_all(unfinished);
        }
        let root = self.root.display();
        Err(io::Error::other(format!(
            "the objects in {root} are gone; is its file system mounted?"
        )))
    }

    /// Step 1.
    fn prepare(&self, parts: &[Bytes]) -> io::Result<NamedTempFile> {
        self.make()?;
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(self.mode))
            .tempfile_in(self.root.join(UNFINISHED))?;
        for part in parts {
            file.write_all(part)?;
        }
        file.as_file().sync_all()?;
        Ok(file)
    }

    /// Step 2. A deletion may remove the empty directory at any moment until the file is in it.
    fn name(
        &self,
        mut file: NamedTempFile,
        path: &Path,
        rename: impl Fn(NamedTempFile) -> Result<File, PersistError>,
    ) -> io::Result<()> {
        let mut tries = 1..NAMING_TRIES_MAX;
        loop {
            let made = self.make_parents(path);
            let Err(failure) = rename(file) else { return Ok(()) };
            if failure.error.kind() != io::ErrorKind::NotFound {
                return Err(failure.error);
            }
            if tries.next().is_none() {
                let cause = made.err().filter(|it| it.kind() != io::ErrorKind::AlreadyExists);
                return Err(cause.unwrap_or(failure.error));
            }
            self.must_be_there()?;
            file = failure.file;
        }
    }

    /// Never makes the root: one that has just been moved away or unmounted must be able to come back.
    fn make_parents(&self, path: &Path) -> io::Result<()> {
        let Some(parent) = path.parent().filter(|it| *it != self.root && !it.is_dir()) else {
            return Ok(());
        };
        self.make_parents(parent)?;
        match fs::create_dir(parent) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => made,
        }
    }

    /// Removes the directories above `path` that are empty. Nothing depends on it.
    fn prune(&self, path: &Path) {
        let mut above = path.ancestors().skip(1).take_while(|it| *it != self.root);
        let _first_in_use = above.try_for_each(fs::remove_dir);
    }

    /// Steps 1 and 2; whether the name was free.
    fn write(&self, path: &Path, parts: &[Bytes]) -> io::Result<bool> {
        match self.name(self.prepare(parts)?, path, |it| it.persist_noclobber(path)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The file of an object, if there is one.
    fn file(&self, key: &ObjectKey) -> io::Result<Option<(File, fs::Metadata)>> {
        let opened = File::open(self.path(key)).and_then(|file| {
            let metadata = file.metadata()?;
            Ok((file, metadata))
        });
        match opened {
            Ok((file, metadata)) => Ok(metadata.is_file().then_some((file, metadata))),
            Err(error) if is_missing(&error) => self.must_be_there().map(|()| None),
            Err(error) => Err(error),
        }
    }
}

impl ObjectStore for LocalObjects {
    fn place(&self) -> Option<Place> {
        Some(Place::Directory(self.root.clone()))
    }

    fn url(&self) -> Option<String> {
        // Not escaped: Hadoop and Arrow take the path as it stands.
        Some(format!("file://{}", self.root.to_str()?.trim_end_matches('/')))
    }

    fn overwrite(&self, key: &ObjectKey, bytes: Bytes) -> Result<(), ObjectError> {
        let path = self.path(key);
        self.prepare(&[bytes])
            .and_then(|file| self.name(file, &path, |it| it.persist(&path)))
            .map_err(|error| refused(Request::Create, key, &error))?;
        self.sync_names(&path).map_err(|error| unknown(Request::Create, key, &error))
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        size_of(key, parts)?;
        let path = self.path(key);
        let is_new =
            self.write(&path, parts).map_err(|error| refused(Request::Create, key, &error))?;
        // Also for who comes second: what exists must not be gone after a crash.
        let synced = self.sync_names(&path);
        match (is_new, synced) {
            (true, Ok(())) => Ok(()),
            (false, Ok(())) => Err(ObjectError::Exists { key: key.clone() }),
            (true, Err(error)) => Err(unknown(Request::Create, key, &error)),
            (false, Err(error)) => Err(refused(Request::Create, key, &error)),
        }
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let failed = |error: &io::Error| refused(Request::Read, key, error);
        let found = self.file(key).map_err(|error| failed(&error))?;
        let (file, metadata) = found.ok_or_else(|| ObjectError::Missing { key: key.clone() })?;
        let size = metadata.len();
        let bytes = range.end.checked_sub(range.start).filter(|_| range.end <= size);
        let Some(bytes) = bytes.and_then(|bytes| usize::try_from(bytes).ok()) else {
            return Err(beyond(key, &range, size));
        };
        let mut buffer = vec![0; bytes];
        file.read_exact_at(&mut buffer, range.start).map_err(|error| failed(&error))?;
        Ok(Bytes::from(buffer))
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        let found = self.file(key).and_then(|found| {
            let Some((_, metadata)) = found else { return Ok(None) };
            // Whoever asks after a lost answer relies on what is said here.
            self.sync_names(&self.path(key))?;
            Ok(Some(info(key.clone(), &metadata)))
        });
        found.map_err(|error| refused(Request::Head, key, &error))
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        let keys_max = page_keys(keys_max);
        let after = after.map_or("", ObjectKey::as_str);
        let mut objects = Vec::new();
        // One more tells whether there is more.
        walk(&self.path(prefix), prefix.as_str(), after, keys_max + 1, &mut objects)
            .and_then(|()| self.must_be_there())
            .map_err(|error| refused(Request::List, prefix, &error))?;
        let is_cut = objects.len() > keys_max;
        objects.truncate(keys_max);
        Ok(Page { objects, is_cut })
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        let path = self.path(key);
        match fs::remove_file(&path) {
            Ok(()) => self
                .sync_names(&path)
                .map(|()| self.prune(&path))
                .map_err(|error| unknown(Request::Delete, key, &error)),
            Err(error) if is_missing(&error) => {
                self.must_be_there().map_err(|error| refused(Request::Delete, key, &error))
            }
            Err(error) => Err(refused(Request::Delete, key, &error)),
        }
    }
}

/// Adds the objects in `directory`, whose keys begin with `prefix` and come after `after`, until there
/// are `keys_max`.
fn walk(
    directory: &Path,
    prefix: &str,
    after: &str,
    keys_max: usize,
    objects: &mut Vec<ObjectInfo>,
) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if is_missing(&error) => return Ok(()),
        Err(error) => return Err(error),
    };
    // A directory stands where the keys beneath it do: by its name and the slash.
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let slash = if entry.file_type()?.is_dir() { "/" } else { "" };
        // What is no key is none of ours.
        if let Ok(key) = ObjectKey::new(format!("{prefix}/{}", entry.file_name().to_string_lossy()))
        {
            found.push((format!("{key}{slash}"), key));
        }
    }
    found.sort();
    for (sorted_as, key) in found {
        if objects.len() == keys_max {
            break;
        }
        let path = directory.join(&key.as_str()[prefix.len() + 1..]);
        if sorted_as.ends_with('/') {
            // All beneath it come before `after`, unless that is beneath it too.
            if sorted_as.as_str() > after || after.starts_with(&sorted_as) {
                walk(&path, key.as_str(), after, keys_max, objects)?;
            }
        } else if sorted_as.as_str() > after {
            match fs::metadata(&path) {
                Ok(metadata) => objects.push(info(key, &metadata)),
                // Deleted since the directory was read.
                Err(error) if is_missing(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn info(key: ObjectKey, metadata: &fs::Metadata) -> ObjectInfo {
    ObjectInfo { key, size: metadata.len(), created_ms: modified_ms(metadata) }
}

/// When a file was written: objects are not changed afterwards.
fn modified_ms(metadata: &fs::Metadata) -> i64 {
    let since =
        metadata.modified().ok().and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
    since.map_or(0, ms)
}

fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Whether that means that there is no such object: nothing there, or another where a directory would be.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// What there is, if there is something.
fn found<T>(looked: io::Result<T>) -> io::Result<Option<T>> {
    match looked {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        looked => looked.map(Some),
    }
}

fn cause(error: &io::Error) -> Cause {
    match error.kind() {
        // A file system that cannot give a name only where it is free: it has no hard links either.
        _ if UNSUPPORTED.contains(&error.raw_os_error()) => Cause::Unfit,
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Cause::Denied,
        _ => Cause::Internal,
    }
}

fn refused(request: Request, key: &ObjectKey, error: &io::Error) -> ObjectError {
    let cause = cause(error);
    let detail = match cause {
        Cause::Unfit => format!(
            "{error}: its file system cannot create a file under a condition; use another one"
        ),
        _ => error.to_string(),
    };
    ObjectError::refused(request, key, cause, detail)
}

fn unknown(request: Request, key: &ObjectKey, error: &io::Error) -> ObjectError {
    ObjectError::unknown(request, key, cause(error), error.to_string())
}

#[cfg(test)]
mod tests {
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::conformance::{self, key};

    fn open(root: &Path) -> LocalObjects {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        LocalObjects::open(root, &clock).unwrap()
    }

    #[test]
    fn keeps_the_contract() {
        let home = tempfile::tempdir().unwrap();
        let next = std::cell::Cell::new(0);
        conformance::suite(&|| {
            next.set(next.get() + 1);
            Arc::new(open(&home.path().join(next.get().to_string())))
        });
    }

    #[test]
    fn a_directory_goes_with_its_last_object_and_fails_no_other_writer() {
        let home = tempfile::tempdir().unwrap();
        let store = &open(home.path());
        std::thread::scope(|scope| {
            for name in ["log/run/a", "log/run/b"] {
                scope.spawn(move || {
                    for _ in 0..30 {
                        store.create(&key(name), &[Bytes::from_static(b"x")]).unwrap();
                        store.delete(&key(name)).unwrap();
                    }
                });
            }
        });
        assert!(!home.path().join("log").exists());
    }

    #[test]
    fn what_a_crash_left_unfinished_is_no_object_and_goes_after_a_day() {
        let home = tempfile::tempdir().unwrap();
        open(home.path()).create(&key("wal/a"), &[Bytes::from_static(b"whole")]).unwrap();
        let left = home.path().join(UNFINISHED).join(".tmp17");
        fs::write(&left, b"ha").unwrap();
        let clock = Arc::new(ManualClock::default());
        let written = modified_ms(&fs::metadata(&left).unwrap());
        let reopen = |age: i64| {
            let at = u64::try_from(written + age - clock.wall_ms()).unwrap();
            clock.advance(Duration::from_millis(at));
            let clock: Arc<dyn Clock> = clock.clone();
            LocalObjects::open(home.path(), &clock).unwrap()
        };
        reopen(ms(UNFINISHED_AGE_MIN));
        assert!(left.exists(), "it may be growing");
        let store = reopen(ms(UNFINISHED_AGE_MIN) + 1);
        assert!(!left.exists());
        assert_eq!(store.read(&key("wal/a"), 0..5).unwrap(), "whole");
    }

    #[test]
    fn removing_empty_directories_stops_nothing() {
        let home = tempfile::tempdir().unwrap();
        let store = open(home.path());
        store.create(&key("log/a"), &[]).unwrap();
        fs::remove_dir(home.path().join(UNFINISHED)).unwrap();
        assert_eq!(store.head(&key("log/b")), Ok(None));
        store.create(&key("log/b"), &[]).unwrap();
    }

    #[test]
    fn a_directory_that_goes_during_a_creation_is_not_made_again() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("objects");
        let store = open(&root);
        let file = store.prepare(&[]).unwrap();
        fs::rename(&root, home.path().join("away")).unwrap();
        let path = root.join("log/a");
        assert!(store.name(file, &path, |it| it.persist(&path)).is_err());
        assert!(!root.exists());
    }

    /// Where a file system was to be mounted, objects would lie beneath it, and be gone once it is.
    #[test]
    fn a_directory_is_made_with_the_first_object_and_not_again() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("mnt/objects");
        let store = open(&root);
        assert_eq!(store.head(&key("a")), Ok(None));
        assert_eq!(store.list(&key("log"), None, 10), Ok(Page::default()));
        assert!(!root.exists(), "looking makes nothing");
        store.create(&key("a"), &[]).unwrap();
        assert!(root.join("a").is_file());
        let reopened = open(&root);
        let unmounted = home.path().join("elsewhere");
        fs::rename(&root, &unmounted).unwrap();
        fs::create_dir(&root).unwrap();
        for store in [&store, &reopened] {
            let failures = [
                store.create(&key("b"), &[]),
                store.read(&key("a"), 0..0).map(drop),
                store.head(&key("a")).map(drop),
                store.list(&key("a"), None, 1).map(drop),
                store.delete(&key("a")),
            ];
            for failure in failures.map(Result::unwrap_err) {
                assert!(matches!(failure, ObjectError::Refused { .. }), "{failure}");
                assert!(failure.to_string().contains("is its file system mounted?"), "{failure}");
            }
            assert_eq!(fs::read_dir(&root).unwrap().count(), 0, "nothing is written beneath");
        }
        fs::remove_dir(&root).unwrap();
        fs::rename(&unmounted, &root).unwrap();
        assert_eq!(store.read(&key("a"), 0..0), Ok(Bytes::new()), "it goes on where it is back");
    }

    /// A process that dies in the middle of a write, or a full disk, must leave nothing behind that has
    /// the name of an object.
    #[test]
    fn a_directory_in_the_way_refuses_the_creation() {
        let home = tempfile::tempdir().unwrap();
        let store = open(home.path());
        store.create(&key("a/b"), &[]).unwrap();
        let refused = store.create(&key("a/b/c"), &[]).unwrap_err();
        assert!(matches!(refused, ObjectError::Refused { .. }), "{refused}");
        assert_eq!(store.head(&key("a/b/c")), Ok(None));
        assert_eq!(store.head(&key("a")), Ok(None));
        let left = fs::read_dir(home.path().join(UNFINISHED)).unwrap().count();
        assert_eq!(left, 0);
    }
}
