//! A copy of `meta.redb` in memory, taken without a lock while another process may commit (docs/design/read-only.md).
//! Owns reading the file as it was at one moment, and refusing writes that would only reach memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redb::{BackendError, StorageBackend};
use thetis_types::clock::Clock;

use super::medium::{Medium, Overlay, PRIVATE, check_not_empty};
use super::{EMBEDDED_FILE, EmbeddedStore, refuse_io};
use crate::{
    Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Refusal, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};

/// redb's page. The first has its header, which every commit changes.
const PAGE_BYTES: usize = 4096;
const ZERO_PAGE: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// Pages that are read at once.
const READ_PAGES: usize = 64;

/// Passes over the whole file, and over its changing pages between two of those, before the writer counts as too busy.
const PASSES_MAX: usize = 16;

/// The metadata of one moment. Writes stay in memory, and are refused after [`MetaSnapshot::freeze`].
pub struct MetaSnapshot {
    store: EmbeddedStore,
    bytes: Arc<Overlay>,
    is_frozen: AtomicBool,
}

#[derive(Debug, thiserror::Error)]
#[error("it is opened read-only")]
struct FrozenSnapshot;

impl MetaSnapshot {
    /// Copies the store in `directory`. `None` if its writer changed too many pages meanwhile; call again.
    ///
    /// # Errors
    /// As [`EmbeddedStore::look`], but never [`Refusal::InUse`].
    pub fn take(directory: &Path, clock: Arc<dyn Clock>) -> Result<Option<Self>, MetaError> {
        let path = directory.join(EMBEDDED_FILE);
        let file = File::open(&path).map_err(refuse_io)?;
        let Some(image) = FileImage::of(&file).map_err(refuse_io)? else { return Ok(None) };
        check_not_empty(&path, image.bytes).map_err(refuse_io)?;
        let bytes = Arc::new(Overlay::over(Arc::new(image)).map_err(refuse_io)?);
        let medium = CopiedFile { path, bytes: Arc::clone(&bytes) };
        let store = EmbeddedStore::attach(Box::new(medium), clock)?;
        Ok(Some(MetaSnapshot { store, bytes, is_frozen: false.into() }))
    }

    /// Refuses all further writes.
    pub fn freeze(&self) {
        self.is_frozen.store(true, Ordering::Release);
    }

    /// Whether `error` is the refusal of a frozen snapshot.
    #[must_use]
    pub fn has_refused(error: &MetaError) -> bool {
        matches!(error, MetaError::Refused(Refusal::Unavailable { cause }) if cause.is::<FrozenSnapshot>())
    }

    /// Writes a frozen snapshot to the new file `path`, and flushes it.
    ///
    /// # Errors
    /// The file exists, or the disk failed.
    pub fn copy_to(&self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path)?;
        let bytes = self.bytes.len()?;
        file.set_len(bytes)?;
        let mut page = ZERO_PAGE;
        for at in (0..bytes).step_by(PAGE_BYTES) {
            self.bytes.read(at, &mut page)?;
            if page != ZERO_PAGE {
                file.write_all_at(&page, at)?;
            }
        }
        file.sync_all()
    }

    fn writable(&self) -> Result<&EmbeddedStore, MetaError> {
        match self.is_frozen.load(Ordering::Acquire) {
            true => Err(Refusal::Unavailable { cause: Arc::new(FrozenSnapshot) }.into()),
            false => Ok(&self.store),
        }
    }
}

impl MetaStore for MetaSnapshot {
    crate::forward_reads_and_leases! {
        store:
        get(key: &Key) -> Option<Versioned>;
        range(range: &KeyRange, limit: usize) -> Page;
        watch(prefix: &Key) -> Watch;
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.writable()?.batch(writes)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.writable()?.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.writable()?.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.writable()?.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.writable()?.sweep()
    }
}

struct CopiedFile {
    path: PathBuf,
    bytes: Arc<Overlay>,
}

impl Medium for CopiedFile {
    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    fn attach(&self) -> io::Result<Arc<dyn StorageBackend>> {
        Ok(self.bytes.clone())
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

/// The bytes of a file.
#[derive(Debug, Default)]
struct FileImage {
    bytes: u64,
    /// By their first byte, and without those that are zeros.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl FileImage {
    /// redb overwrites no page of the commit that its header names. So pages that are read while the header stays the same
    /// are what a crash would have left.
    ///
    /// A busy writer commits faster than a large file is read, but keeps using the same few pages. So only those are read
    /// between two commits. The others count if they are the same before and after.
    fn of(file: &File) -> io::Result<Option<FileImage>> {
        let mut image = FileImage::default();
        let mut changing = BTreeSet::new();
        let mut between_commits = None;
        for pass in 0..PASSES_MAX {
            let header = read_pages(file, 0, 1)?;
            let changed = image.refresh(file)?;
            if read_pages(file, 0, 1)? == header {
                return Ok(Some(image));
            }
            if let Some(FileImage { bytes, pages }) = between_commits
                && changed.is_subset(&changing)
            {
                image.pages.retain(|at, _| !changing.contains(at));
                image.pages.extend(pages);
                return Ok(Some(FileImage { bytes, ..image }));
            }
            changing.extend(changed.into_iter().filter(|_| pass > 0).chain([0]));
            between_commits = FileImage::of_pages(file, &changing)?;
        }
        Ok(None)
    }

    /// Only the pages `wanted`, read between two commits.
    fn of_pages(file: &File, wanted: &BTreeSet<u64>) -> io::Result<Option<FileImage>> {
        for _ in 0..PASSES_MAX {
            let header = read_pages(file, 0, 1)?;
            let mut image = FileImage { bytes: file.metadata()?.len(), pages: BTreeMap::new() };
            for at in wanted {
                image.put(*at, &read_pages(file, *at, 1)?);
            }
            if read_pages(file, 0, 1)? == header {
                return Ok(Some(image));
            }
        }
        Ok(None)
    }

    /// Reads the whole file, and returns the pages that have changed.
    fn refresh(&mut self, file: &File) -> io::Result<BTreeSet<u64>> {
        self.bytes = file.metadata()?.len();
        let mut changed = BTreeSet::from_iter(self.pages.split_off(&self.bytes).into_keys());
        for from in (0..self.bytes).step_by(READ_PAGES * PAGE_BYTES) {
            let pages = read_pages(file, from, READ_PAGES)?;
            let places = (from..self.bytes).step_by(PAGE_BYTES);
            for (at, page) in places.zip(pages.chunks(PAGE_BYTES)) {
                if self.page(at) != page {
                    self.put(at, page);
                    changed.insert(at);
                }
            }
        }
        Ok(changed)
    }

    fn page(&self, at: u64) -> &[u8] {
        self.pages.get(&at).map_or(&ZERO_PAGE, Vec::as_slice)
    }

    fn put(&mut self, at: u64, page: &[u8]) {
        match page == ZERO_PAGE {
            true => self.pages.remove(&at),
            false => self.pages.insert(at, page.to_vec()),
        };
    }
}

/// Zeros beyond the end of the file, which a commit may shorten.
fn read_pages(file: &File, at: u64, count: usize) -> io::Result<Vec<u8>> {
    let mut pages = vec![0; count * PAGE_BYTES];
    let mut done = 0;
    while done < pages.len() {
        match file.read_at(&mut pages[done..], at + done as u64) {
            Ok(0) => break,
            Ok(bytes) => done += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(pages)
}

/// The base of an [`Overlay`], which reads from the start of a page, and never writes.
impl StorageBackend for FileImage {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(&self.page(offset)[..out.len()]);
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem).into())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
        Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem).into())
    }
}
