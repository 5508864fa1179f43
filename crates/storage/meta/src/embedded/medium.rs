//! Where the file of the embedded engine lives. Owns attaching to it, again after a fault, noticing
//! a failed flush, and reading while nothing can be written; does not know what is written.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use rustix::fs::SeekFrom;
use thetis_os::system;
use thetis_types::Fault;

use super::tables::Owner;
use crate::forward::forward_file_locks;

/// Something that holds one database file. Attached once at a time.
pub(crate) trait Medium: Send + Sync {
    /// Makes what is read from here on what the device has. A process that ended after a failed flush left
    /// pages that the system shows, calls written, and will lose.
    fn settle(&self) -> io::Result<()>;
    /// Attaches to the file, which exists.
    fn attach(&self) -> io::Result<Arc<dyn StorageBackend>>;
    /// What to call it in errors.
    fn path(&self) -> &Path;
    /// Whose file it has to be, unless anybody's will do.
    fn owner(&self) -> Option<Owner> {
        Some(Owner::Alone)
    }
    /// Fails if the file was deleted, replaced or overwritten since it was first attached.
    fn check(&self) -> io::Result<()> {
        Ok(())
    }
    /// For [`crate::MetaStore::fault`].
    fn fault(&self) -> Option<Fault> {
        None
    }
}

/// A smaller file is not worth a thread that reads ahead.
const READ_AHEAD_BYTES_MIN: u64 = 4 << 20;

/// The mode of files with metadata, which has the hashes of passwords.
pub(crate) const PRIVATE: u32 = 0o600;

/// Refuses a file of no bytes, in which the engine would begin a new store. A file gets its name only when it is whole.
pub(crate) fn check_not_empty(path: &Path, bytes: u64) -> io::Result<()> {
    match bytes {
        0 => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} is empty", path.display())))
        }
        _ => Ok(()),
    }
}

/// [`Medium::settle`] for a file of the operating system.
pub(crate) fn settle(file: File) -> io::Result<()> {
    // Earlier releases left it open to others. Only its owner can change that, and others may still use it.
    let _ = file.set_permissions(Permissions::from_mode(PRIVATE));
    file.sync_data()?;
    system::forget(&file, 0, None)?;
    if file.metadata()?.len() < READ_AHEAD_BYTES_MIN {
        return Ok(());
    }
    // Without a thread, or where it fails, each page is read when it is needed.
    let ahead = thread::Builder::new().name("thetis-ahead".into());
    let _ = ahead.spawn(move || read_ahead(&file));
    Ok(())
}

/// Has the system read the file in large pieces, while the engine checks it page by page in the order of its trees. With a
/// million of keys that halves the time.
fn read_ahead(file: &File) -> io::Result<()> {
    /// The system takes no more of one piece of advice than it reads ahead of itself, 128 KiB by default.
    const PIECE_BYTES: usize = 128 << 10;
    let mut at = 0;
    // The file has large holes. Behind the last bytes there is an error.
    while let Ok(data) = rustix::fs::seek(file, SeekFrom::Data(at)) {
        at = rustix::fs::seek(file, SeekFrom::Hole(data))?;
        for piece in (data..at).step_by(PIECE_BYTES) {
            let bytes = NonZeroU64::new((PIECE_BYTES as u64).min(at - piece));
            system::will_read(file, piece, bytes)?;
        }
    }
    Ok(())
}

/// A file that stays as it is: what is written is kept in memory, and lost.
pub(crate) struct LookedAt(pub(crate) PathBuf);

impl Medium for LookedAt {
    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    fn attach(&self) -> io::Result<Arc<dyn StorageBackend>> {
        let file = OpenOptions::new().read(true).write(true).open(&self.0)?;
        check_not_empty(&self.0, file.metadata()?.len())?;
        Ok(Arc::new(Overlay::over(Arc::new(FileBackend::new(file)))?))
    }

    fn path(&self) -> &Path {
        &self.0
    }

    fn owner(&self) -> Option<Owner> {
        None
    }
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// A backend that remembers whether a flush ever failed. After that the operating system may have
/// dropped pages it shows as written, so nothing read back proves anything.
#[derive(Debug, Clone)]
pub(crate) struct Watched {
    pub(crate) inner: Arc<dyn StorageBackend>,
    pub(crate) flush_failed: Arc<AtomicBool>,
}

impl StorageBackend for Watched {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.inner.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.inner.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let flushed = self.inner.sync_data();
        if flushed.is_err() {
            self.flush_failed.store(true, Ordering::Release);
        }
        flushed
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.inner.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.inner.close()
    }

    forward_file_locks!(inner);
}

/// Granule of an [`Overlay`], in bytes: the page of the engine.
const BLOCK_BYTES: usize = 4096;

/// Blocks an [`Overlay`] holds at most; opening a file writes a few.
const OVERLAY_BLOCKS_MAX: usize = 16_384;

/// A backend that keeps writes in memory, over a medium that takes none. The engine writes while
/// it opens a file that was not closed in order; with this it can, and reads go on. Whatever is
/// written here is lost, so no caller's write may be: the store refuses them.
#[derive(Debug)]
pub(crate) struct Overlay {
    base: Arc<dyn StorageBackend>,
    state: Mutex<OverlayState>,
}

#[derive(Debug)]
struct OverlayState {
    len: u64,
    /// Bytes of the base beyond this are hidden: the file was shortened here.
    base_len: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    /// Lays itself over what `base` holds.
    pub(crate) fn over(base: Arc<dyn StorageBackend>) -> io::Result<Overlay> {
        let len = base.len()?;
        let state = OverlayState { len, base_len: len, blocks: BTreeMap::new() };
        Ok(Overlay { base, state: Mutex::new(state) })
    }

    /// The block as it reads now.
    fn block(&self, state: &OverlayState, index: u64) -> io::Result<Vec<u8>> {
        if let Some(block) = state.blocks.get(&index) {
            return Ok(block.clone());
        }
        let mut block = vec![0; BLOCK_BYTES];
        let start = index * BLOCK_BYTES as u64;
        let held = usize::try_from(state.base_len.saturating_sub(start)).unwrap_or(usize::MAX);
        let held = held.min(BLOCK_BYTES);
        if held > 0 {
            self.base.read(start, &mut block[..held])?;
        }
        Ok(block)
    }

    /// Calls `visit` with each block that overlaps the range, where in the block the range lies,
    /// and where that part lies in the range.
    fn pieces(
        offset: u64,
        len: usize,
        mut visit: impl FnMut(u64, std::ops::Range<usize>, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut done = 0;
        while done < len {
            let at = offset + done as u64;
            let inside = usize::try_from(at % BLOCK_BYTES as u64).map_err(io::Error::other)?;
            let count = (BLOCK_BYTES - inside).min(len - done);
            visit(at / BLOCK_BYTES as u64, inside..inside + count, done)?;
            done += count;
        }
        Ok(())
    }

    fn check_end(state: &OverlayState, offset: u64, len: usize) -> io::Result<()> {
        match offset.checked_add(len as u64) {
            Some(end) if end <= state.len => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.state.lock();
        Overlay::check_end(&state, offset, out.len())?;
        Ok(Overlay::pieces(offset, out.len(), |index, inside, done| {
            let block = self.block(&state, index)?;
            out[done..done + inside.len()].copy_from_slice(&block[inside]);
            Ok(())
        })?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let state = &mut *self.state.lock();
        if len < state.len {
            let whole = len / BLOCK_BYTES as u64;
            let mut cut = self.block(state, whole)?;
            let kept = usize::try_from(len % BLOCK_BYTES as u64).map_err(io::Error::other)?;
            cut[kept..].fill(0);
            state.blocks.retain(|index, _| *index < whole);
            state.blocks.insert(whole, cut);
            state.base_len = state.base_len.min(len);
        }
        state.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let state = &mut *self.state.lock();
        Overlay::check_end(state, offset, data.len())?;
        Ok(Overlay::pieces(offset, data.len(), |index, inside, done| {
            let mut block = self.block(state, index)?;
            let count = inside.len();
            block[inside].copy_from_slice(&data[done..done + count]);
            state.blocks.insert(index, block);
            if state.blocks.len() > OVERLAY_BLOCKS_MAX {
                return Err(io::ErrorKind::StorageFull.into());
            }
            Ok(())
        })?)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.base.close()
    }

    forward_file_locks!(base: try_lock_range -> bool; unlock_range -> (););
}
