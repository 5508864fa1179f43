//! A database file whose every read is verified. Owns a checksum of each block, kept in memory, and the scrub.
//!
//! redb verifies its own checksums only when it opens a file. Later it would serve a changed page, or copy it into a
//! new one under a fresh checksum. The opening reads every page in use, so each is known here from then on.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::backends::FileBackend;
use redb::{BackendError, Database, StorageBackend};
use thetis_os::system;

use crate::embedded::medium::{Overlay, Watched, settle};
use crate::embedded::refuse_io;
use crate::embedded::tables::Fault;
use crate::forward::forward_file_locks;
use crate::{MetaError, Refusal};

/// redb's page. Its header is shorter.
const BLOCK_BYTES: usize = 4096;

/// Blocks that the scrub reads from the device in one piece.
const PIECE_BLOCKS: usize = 64;

/// What an opening may do to a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Reads and writes.
    Write,
    /// The file stays as it is: writes are kept in memory, and lost.
    Look,
}

/// An open file.
#[derive(Debug)]
pub struct CheckedFile {
    inner: Arc<dyn StorageBackend>,
    file: File,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Of each block, as it was written or first read.
    checksums: Vec<Option<u32>>,
    /// redb's header, as it was written last. Only an opening reads it, and an idle member does not write it again.
    header: Vec<u8>,
    /// The length of the file; unknown after a change that failed.
    bytes: Option<u64>,
    /// The first damage that was found.
    damage: Option<String>,
    /// The block at which the scrub goes on.
    scrubbed: usize,
    is_closed: bool,
}

impl CheckedFile {
    /// Opens a file that must exist.
    ///
    /// # Errors
    /// [`Refusal::Corrupt`] when it is missing or empty; [`Refusal::Unavailable`].
    pub fn open(path: &Path, access: Access) -> Result<Arc<CheckedFile>, MetaError> {
        let file = match OpenOptions::new().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(corrupt(format!("{} is lost", path.display())));
            }
            opened => opened.map_err(refuse_io)?,
        };
        if file.metadata().map_err(refuse_io)?.len() == 0 {
            return Err(corrupt(format!("{} is empty", path.display())));
        }
        if access == Access::Write {
            File::open(path).and_then(settle).map_err(refuse_io)?;
        }
        CheckedFile::over(file, access)
    }

    pub(super) fn over(file: File, access: Access) -> Result<Arc<CheckedFile>, MetaError> {
        let backend = FileBackend::new(file.try_clone().map_err(refuse_io)?);
        let mut inner: Arc<dyn StorageBackend> = Arc::new(backend);
        if access == Access::Look {
            inner = Arc::new(Overlay::over(inner).map_err(refuse_io)?);
        }
        let bytes = inner.len().map_err(|error| refuse_io(error.into()))?;
        let state = State { bytes: Some(bytes), ..State::default() };
        Ok(Arc::new(CheckedFile { inner, file, state: Mutex::new(state) }))
    }

    /// The database in this file, which is at `path`, with all its pages verified.
    ///
    /// # Errors
    /// [`Refusal::Corrupt`], [`Refusal::InUse`], [`Refusal::Full`], [`Refusal::Unavailable`].
    pub fn database(
        self: &Arc<Self>,
        path: &Path,
        cache_bytes: usize,
    ) -> Result<Database, MetaError> {
        let backend = Watched { inner: self.clone(), flush_failed: Arc::default() };
        let mut builder = Database::builder();
        builder.set_cache_size(cache_bytes).set_check_integrity_on_open(true);
        open_checked(path, || Ok(builder.create_with_backend(backend)?))
    }

    /// The first damage that a read or the scrub has found.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        self.state.lock().damage.clone()
    }

    /// Verifies the file's place at `path`, its length and its header, and reads its next `bytes_max` from the device.
    pub fn scrub(&self, path: &Path, bytes_max: usize) {
        for _ in 0..bytes_max / BLOCK_BYTES {
            let mut state = self.state.lock();
            let index = state.scrubbed;
            if index >= state.checksums.len() {
                state.scrubbed = 0;
                break;
            }
            state.scrubbed += 1;
            drop(state);
            self.scrub_block(index);
        }
        self.scrub_outline(path);
    }

    /// The same for all of the file, wherever [`CheckedFile::scrub`] has got to. Returns its length.
    pub fn scrub_all(&self, path: &Path) -> u64 {
        let blocks = self.state.lock().checksums.len();
        (0..blocks).for_each(|index| self.scrub_block(index));
        self.scrub_outline(path);
        self.state.lock().bytes.unwrap_or(0)
    }

    fn scrub_block(&self, index: usize) {
        let offset = (index * BLOCK_BYTES) as u64;
        if index.is_multiple_of(PIECE_BLOCKS) {
            let piece = NonZeroU64::new((PIECE_BLOCKS * BLOCK_BYTES) as u64);
            let _ = system::forget(&self.file, offset, piece);
            let _ = system::will_read(&self.file, offset, piece);
        }
        if !self.state.lock().has_checksum(index) {
            return;
        }
        let mut block = [0; BLOCK_BYTES];
        // The first read waits for the device without holding up writes.
        let _ = self.inner.read(offset, &mut block);
        let mut state = self.state.lock();
        if state.has_checksum(index) {
            // It notes what it finds.
            let _ = self.read_verified(&mut state, offset, &mut block);
        }
    }

    /// Checks that the file is still the one at `path`, and notes it as damage otherwise.
    ///
    /// # Errors
    /// It was deleted or replaced.
    pub fn check_name(&self, path: &Path) -> io::Result<()> {
        self.check_place(&mut *self.open_state()?, path)
    }

    fn check_place(&self, state: &mut State, path: &Path) -> io::Result<()> {
        let damage = match (self.file.metadata(), fs::metadata(path)) {
            (Ok(here), Ok(there)) if here.ino() != there.ino() => {
                "another file has taken its place"
            }
            (_, Err(error)) if error.kind() == io::ErrorKind::NotFound => "it was deleted",
            _ => return Ok(()),
        };
        Err(state.note(damage.to_owned()))
    }

    /// Verifies what the checksums of blocks do not cover: the file's place, its length and its header.
    fn scrub_outline(&self, path: &Path) {
        let Ok(mut state) = self.open_state() else { return };
        if self.check_place(&mut state, path).is_err() {
            return;
        }
        let mut header = vec![0; state.header.len()];
        let damage = match state.bytes.zip(self.inner.len().ok()) {
            Some((expected, found)) if found != expected => {
                format!("it has {found} bytes instead of {expected}")
            }
            _ => match self.inner.read(0, &mut header) {
                Ok(()) if header == state.header => return,
                Ok(()) => "its header has changed".to_owned(),
                Err(error) => format!("its header cannot be read: {error}"),
            },
        };
        state.note(damage);
    }

    /// Lets go of the file at once, so that it can be opened again. All later reads and writes fail.
    pub fn release(&self) {
        let _ = StorageBackend::close(self);
    }

    fn open_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.is_closed { Err(io::Error::other("the file is closed")) } else { Ok(state) }
    }

    fn read_verified(&self, state: &mut State, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if let Err(error) = self.inner.read(offset, out) {
            return Err(state.note(format!("it cannot be read at byte {offset}: {error}")));
        }
        for (index, block) in whole_blocks(offset, out) {
            let found = crc32c::crc32c(block);
            if *state.checksum(index).get_or_insert(found) != found {
                let at = index * BLOCK_BYTES;
                return Err(state.note(format!("the block at byte {at} has changed")));
            }
        }
        Ok(())
    }
}

impl State {
    fn has_checksum(&self, index: usize) -> bool {
        !self.is_closed && self.checksums.get(index).is_some_and(Option::is_some)
    }

    fn checksum(&mut self, index: usize) -> &mut Option<u32> {
        if self.checksums.len() <= index {
            self.checksums.resize(index + 1, None);
        }
        &mut self.checksums[index]
    }

    fn note(&mut self, damage: String) -> io::Error {
        self.damage.get_or_insert_with(|| damage.clone());
        io::Error::new(io::ErrorKind::InvalidData, damage)
    }
}

impl StorageBackend for CheckedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.read_verified(&mut *self.open_state()?, offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.open_state()?;
        state.checksums.truncate(block_of(len));
        state.bytes = None;
        self.inner.set_len(len)?;
        state.bytes = Some(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        drop(self.open_state()?);
        self.inner.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.open_state()?;
        // A write that fails leaves anything in its blocks.
        let end = (offset + data.len() as u64).next_multiple_of(BLOCK_BYTES as u64);
        for index in block_of(offset)..block_of(end) {
            *state.checksum(index) = None;
        }
        if offset < BLOCK_BYTES as u64 {
            state.header.clear();
        }
        let bytes = state.bytes.take();
        self.inner.write(offset, data)?;
        state.bytes = bytes.map(|bytes| bytes.max(offset + data.len() as u64));
        if offset == 0 && data.len() < BLOCK_BYTES {
            state.header = data.to_vec();
        }
        for (index, block) in whole_blocks(offset, data) {
            *state.checksum(index) = Some(crc32c::crc32c(block));
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        let was_closed = std::mem::replace(&mut self.state.lock().is_closed, true);
        if was_closed { Ok(()) } else { self.inner.close() }
    }

    forward_file_locks!(inner);
}

fn block_of(offset: u64) -> usize {
    usize::try_from(offset / BLOCK_BYTES as u64)
        .expect("a file has fewer blocks than memory has bytes")
}

/// The blocks that `bytes`, which are at `offset`, cover entirely.
fn whole_blocks(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let first = offset.next_multiple_of(BLOCK_BYTES as u64);
    let skipped = usize::try_from(first - offset).expect("less than a block");
    let (blocks, _) = bytes.get(skipped..).unwrap_or_default().as_chunks::<BLOCK_BYTES>();
    (block_of(first)..).zip(blocks.iter().map(|block| &block[..]))
}

fn corrupt(what: String) -> MetaError {
    Refusal::Corrupt { what }.into()
}

/// Why a file did not open. What redb objects to is damage, unless the medium refused a write.
fn refuse_opening(fault: Fault, path: &Path) -> MetaError {
    use redb::Error::{DatabaseAlreadyOpen, Io, PreviousIo};
    let refusal = match fault {
        Fault::Engine(error) if !matches!(error, Io(_) | PreviousIo | DatabaseAlreadyOpen) => {
            Refusal::Corrupt { what: error.to_string() }
        }
        fault => fault.at_opening(path),
    };
    match refusal {
        Refusal::Corrupt { what } => corrupt(format!("{}: {what}", path.display())),
        refusal => refusal.into(),
    }
}

/// Opens a file. redb asserts some properties of a header before it has verified a checksum.
pub(super) fn open_checked<T>(
    path: &Path,
    open: impl FnOnce() -> Result<T, Fault>,
) -> Result<T, MetaError> {
    let opened = catch_unwind(AssertUnwindSafe(open));
    let opened = opened.map_err(|_| corrupt(format!("{} is invalid", path.display())))?;
    opened.map_err(|fault| refuse_opening(fault, path))
}
