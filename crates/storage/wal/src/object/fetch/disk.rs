//! A cache of object ranges on a local disk, below the memory cache. It avoids paying twice for a
//! fetch, even across restarts. This module manages the directory and its size. It does not verify
//! what it reads: the decoder checks the bytes and evicts a damaged range.
//!
//! Each cached range, called a part here, is a file with exactly the cached bytes, and its name
//! gives the range (docs/formats/object.md). A full or failing disk only disables the cache until
//! the next start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind::NotFound, ErrorKind::StorageFull, ErrorKind::UnexpectedEof};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use thetis_types::measure::Samples;
use thetis_types::set_of;
use thetis_types::sync::Mutex;

use crate::object::piece::ObjectId;

/// Maximum files in the directory, so that small cached ranges do not use up the inodes.
const FILES_MAX: usize = 100_000;
/// What a file takes on disk is a multiple of this.
const UNIT: u64 = 4096;
const SUFFIX: &str = ".part";

/// Where parts of objects are kept on a local disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskCache {
    /// A dedicated directory, in which the cache creates and deletes files. It is created if it
    /// does not exist.
    pub directory: PathBuf,
    /// The maximum total size of its files.
    pub bytes_max: u64,
}

/// The object of a cached range, and the range's first byte in that object.
type Place = (ObjectId, u64);

pub(super) struct Disk {
    settings: DiskCache,
    state: Mutex<State>,
    /// The error that disabled the cache.
    fault: OnceLock<String>,
    hits: AtomicU64,
    misses: AtomicU64,
}

#[derive(Default)]
struct State {
    parts: BTreeMap<Place, Part>,
    /// The cached ranges, ordered by their last read.
    order: BTreeMap<u64, Place>,
    last_read: u64,
    bytes: u64,
}

#[derive(Clone, Copy)]
struct Part {
    end: u64,
    read: u64,
}

impl Disk {
    /// Opens the cache with the cached ranges that are already in the directory.
    pub(super) fn open(mut settings: DiskCache) -> Disk {
        // The working directory may change later.
        settings.directory = std::path::absolute(&settings.directory).unwrap_or(settings.directory);
        let disk = Disk {
            settings,
            state: Mutex::default(),
            fault: OnceLock::new(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        };
        disk.note(disk.find_parts());
        disk
    }

    /// Indexes the existing cached ranges, and removes incomplete files.
    fn find_parts(&self) -> io::Result<()> {
        fs::create_dir_all(&self.settings.directory)?;
        let mut found: Vec<(SystemTime, Place, u64)> = Vec::new();
        for file in fs::read_dir(&self.settings.directory)? {
            let file = file?;
            let about = file.metadata()?;
            match file.file_name().to_str().and_then(parse) {
                Some((place, end)) if end - place.1 == about.len() => {
                    found.push((about.modified()?, place, end));
                }
                Some(_) => fs::remove_file(file.path())?,
                None => {}
            }
        }
        found.sort_unstable();
        let mut state = self.state.lock();
        for (_, place, end) in found {
            state.add(place, end);
        }
        self.make_room(&mut state)
    }

    /// The end of the cached range that contains byte `at`; `at` itself if there is none.
    pub(super) fn end(&self, (object, at): Place) -> u64 {
        if self.is_off() {
            return at;
        }
        let state = self.state.lock();
        let part = state.parts.range((object, 0)..=(object, at)).next_back();
        part.map_or(at, |(_, part)| part.end.max(at))
    }

    /// The bytes `range` of an object, if all of them are in one cached range.
    pub(super) fn read(&self, object: ObjectId, range: Range<u64>) -> Option<Bytes> {
        if self.is_off() {
            return None;
        }
        let part = self.state.lock().touch((object, range.start));
        let bytes = part.filter(|(_, end)| *end >= range.end).and_then(|(place, end)| {
            let mut bytes = vec![0; usize::try_from(range.end - range.start).ok()?];
            let read = File::open(self.path(place, end))
                .and_then(|file| file.read_exact_at(&mut bytes, range.start - place.1));
            match read {
                Ok(()) => return Some(Bytes::from(bytes)),
                // The file was removed or truncated.
                Err(error) if matches!(error.kind(), NotFound | UnexpectedEof) => {
                    self.forget(place);
                }
                Err(error) => self.note(Err(error)),
            }
            None
        });
        let counter = if bytes.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        bytes
    }

    /// Caches bytes that were just fetched. Writes synchronously, which is cheap next to the fetch
    /// because the file is not flushed.
    pub(super) fn keep(&self, place: Place, bytes: &Bytes) {
        let length = bytes.len() as u64;
        if self.is_off() || length > self.settings.bytes_max {
            return;
        }
        let end = place.1 + length;
        let path = self.path(place, end);
        let kept = fs::write(&path, bytes).and_then(|()| {
            let mut state = self.state.lock();
            let replaced = state.remove(place).filter(|other| *other != end);
            state.add(place, end);
            replaced.map_or(Ok(()), |end| remove(self.path(place, end)))?;
            self.make_room(&mut state)
        });
        if kept.is_err() {
            // A partly written file still takes space.
            let _ = remove(path);
        }
        self.note(kept);
    }

    /// Forgets every cached range that holds the byte `at` of an object.
    pub(super) fn forget(&self, (object, at): Place) {
        self.forget_between(object, at, at);
    }

    /// Forgets all of an object.
    pub(super) fn forget_object(&self, object: ObjectId) {
        self.forget_between(object, 0, u64::MAX);
    }

    /// The objects of which something is cached.
    pub(super) fn objects(&self) -> BTreeSet<ObjectId> {
        set_of(self.state.lock().parts.keys().map(|(object, _)| *object))
    }

    fn forget_between(&self, object: ObjectId, at: u64, last: u64) {
        let parts: Vec<(Place, u64)> = {
            let mut state = self.state.lock();
            let parts = state.parts.range((object, 0)..=(object, last));
            let parts = parts.map(|(place, part)| (*place, part.end));
            let parts: Vec<_> = parts.filter(|(_, end)| *end > at).collect();
            for (place, _) in &parts {
                state.remove(*place);
            }
            parts
        };
        for (place, end) in parts {
            self.note(remove(self.path(place, end)));
        }
    }

    pub(super) fn measure(&self, into: &mut Samples) {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let help = "Reads of objects that the local disk served";
        into.counter("object_disk_cache_hits", help, count(&self.hits));
        let help = "Reads of objects that the local disk could not serve";
        into.counter("object_disk_cache_misses", help, count(&self.misses));
        let help = "Bytes of objects kept on the local disk";
        into.gauge("object_disk_cache_bytes", help, self.state.lock().bytes);
        let help = "Whether the local disk failed and keeps no objects until the next start";
        into.gauge("object_disk_cache_off", help, self.is_off().into());
    }

    fn is_off(&self) -> bool {
        self.fault.get().is_some()
    }

    /// Disables the cache at the first error, and logs that. If the disk is full, also deletes the
    /// cached files, because other data on the disk needs the space.
    fn note(&self, done: io::Result<()>) {
        let Err(error) = done else { return };
        if self.fault.set(error.to_string()).is_err() {
            return;
        }
        let directory = self.settings.directory.display();
        tracing::warn!(%directory, %error, "no objects are cached on disk until the next start");
        if error.kind() == StorageFull {
            let parts = std::mem::take(&mut *self.state.lock()).parts;
            for (place, Part { end, .. }) in parts {
                let _ = remove(self.path(place, end));
            }
        }
    }

    /// Evicts the least recently read ranges until the cache is within its limits.
    fn make_room(&self, state: &mut State) -> io::Result<()> {
        while state.bytes > self.settings.bytes_max || state.parts.len() > FILES_MAX {
            let (_, place) = state.order.first_key_value().expect("what has bytes has parts");
            let place = *place;
            let end = state.remove(place).expect("what has an order is there");
            remove(self.path(place, end))?;
        }
        Ok(())
    }

    fn path(&self, (object, at): Place, end: u64) -> PathBuf {
        let ObjectId { run, sequence } = object;
        let name = format!("{run:016x}-{sequence:016x}-{at:x}-{end:x}{SUFFIX}");
        self.settings.directory.join(name)
    }
}

impl State {
    fn add(&mut self, place: Place, end: u64) {
        self.last_read += 1;
        self.parts.insert(place, Part { end, read: self.last_read });
        self.order.insert(self.last_read, place);
        self.bytes += (end - place.1).next_multiple_of(UNIT);
    }

    /// Removes a cached range and returns its end.
    fn remove(&mut self, place: Place) -> Option<u64> {
        let part = self.parts.remove(&place)?;
        self.order.remove(&part.read);
        self.bytes -= (part.end - place.1).next_multiple_of(UNIT);
        Some(part.end)
    }

    /// Marks the cached range that holds byte `at` as just read, and returns its place and its end.
    fn touch(&mut self, (object, at): Place) -> Option<(Place, u64)> {
        let (place, part) = self.parts.range_mut((object, 0)..=(object, at)).next_back()?;
        if part.end <= at {
            return None;
        }
        self.order.remove(&part.read);
        self.last_read += 1;
        part.read = self.last_read;
        self.order.insert(part.read, *place);
        Some((*place, part.end))
    }
}

/// Deletes the cached ranges in the directory of a [`DiskCache`] that is not in use. Other files stay.
///
/// # Errors
/// The directory exists and cannot be read, or a file cannot be deleted.
pub fn empty_disk_cache(directory: &Path) -> io::Result<()> {
    if !directory.is_dir() {
        return Ok(());
    }
    for file in fs::read_dir(directory)? {
        let file = file?;
        if file.file_name().to_str().and_then(parse).is_some() {
            remove(file.path())?;
        }
    }
    Ok(())
}

/// Parses a file name into the start and the end of its cached range.
fn parse(name: &str) -> Option<(Place, u64)> {
    let mut numbers = name.strip_suffix(SUFFIX)?.split('-').map(|hex| u64::from_str_radix(hex, 16));
    let mut next = || numbers.next()?.ok();
    let object = ObjectId { run: next()?, sequence: next()? };
    let (at, end) = (next()?, next()?);
    (at < end).then_some(((object, at), end))
}

fn remove(path: PathBuf) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == NotFound => Ok(()),
        done => done,
    }
}
