//! The file of a store that runs alone, in a directory that the store holds. Owns noticing that the file was deleted,
//! replaced or overwritten. From then on nothing is written: the next open would not find it.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use rustix::fs::OFlags;
use thetis_os::{Directory, FileId};
use thetis_types::{Fault, FaultCode};

use super::EMBEDDED_FILE;
use super::medium::{Medium, check_not_empty, settle};
use crate::forward::forward_file_locks;

/// redb's header is written on its own, and is shorter than this page.
const PAGE_BYTES: usize = 4096;

/// `meta.redb` in a directory. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct HeldFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directory: Directory,
    path: PathBuf,
    /// The file that was attached first.
    id: OnceLock<FileId>,
    /// redb's header as it was written last; empty if that is unknown. Every commit changes it, so a copy that overwrites
    /// the file has another one.
    header: Mutex<Vec<u8>>,
    /// What has happened to the file, for operators.
    loss: OnceLock<String>,
    is_overwritten: AtomicBool,
}

impl HeldFile {
    pub(super) fn new(directory: Directory) -> HeldFile {
        HeldFile(Arc::new(Shared {
            path: directory.path().join(EMBEDDED_FILE),
            directory,
            id: OnceLock::new(),
            header: Mutex::default(),
            loss: OnceLock::new(),
            is_overwritten: AtomicBool::new(false),
        }))
    }
}

impl Shared {
    fn lose(&self, what: impl Display) {
        self.loss.get_or_init(|| {
            let loss = format!(
                "the metadata file {} {what} while it was in use, so it accepts no changes; put it back, or restore the whole \
                 data directory from a backup, and restart",
                self.path.display()
            );
            tracing::error!("{loss}");
            loss
        });
    }

    /// Fails once the file is lost, even if it comes back.
    fn check_name(&self) -> io::Result<()> {
        if let Some(id) = self.id.get()
            && let Err(lost) = self.directory.check_name(EMBEDDED_FILE.as_ref(), *id)
        {
            self.lose(lost);
        }
        self.loss.get().map_or(Ok(()), |loss| Err(io::Error::other(loss.clone())))
    }

    /// Checks the name of `file`, and that its header is ours.
    fn check(&self, file: &FileBackend) -> io::Result<()> {
        self.check_name()?;
        let header = self.header.lock();
        let mut found = vec![0; header.len()];
        let is_ours = match file.read(0, &mut found) {
            Ok(()) => found == *header,
            // A device that fails says nothing about who wrote the file.
            Err(error) => io::Error::from(error).kind() != io::ErrorKind::UnexpectedEof,
        };
        if is_ours {
            return Ok(());
        }
        self.is_overwritten.store(true, Ordering::Relaxed);
        self.lose("was overwritten");
        self.check_name()
    }
}

impl Medium for HeldFile {
    fn settle(&self) -> io::Result<()> {
        settle(self.0.directory.open(EMBEDDED_FILE, OFlags::RDWR, 0)?)
    }

    fn attach(&self) -> io::Result<Arc<dyn StorageBackend>> {
        self.0.check_name()?;
        let file = self.0.directory.open(EMBEDDED_FILE, OFlags::RDWR, 0)?;
        check_not_empty(&self.0.path, file.metadata()?.len())?;
        let id = FileId::of(&file)?;
        self.0.id.get_or_init(|| id);
        let file = FileBackend::new(file);
        self.0.check(&file)?;
        Ok(Arc::new(Attached { file, shared: Arc::clone(&self.0), is_checked: false.into() }))
    }

    fn path(&self) -> &Path {
        &self.0.path
    }

    fn check(&self) -> io::Result<()> {
        self.0.check_name()?;
        // Without a descriptor to spare, this is left to the check before the first write.
        let file = self.0.directory.open(EMBEDDED_FILE, OFlags::RDONLY, 0).ok();
        file.map_or(Ok(()), |file| self.0.check(&FileBackend::new(file)))
    }

    fn fault(&self) -> Option<Fault> {
        if let Err(loss) = self.0.check_name() {
            return Some(Fault::new(FaultCode::StorageStopped, "metadata", loss.to_string()));
        }
        self.0.directory.check_path().err()?;
        let what = format!(
            "the data directory, with its metadata and journal, is no longer at {}; it is still in use and loses nothing, but a \
             restart would not find it; move it back, or name its new place at the next start",
            self.0.directory.path().display()
        );
        Some(Fault::new(FaultCode::MetadataDamaged, "metadata", what))
    }
}

/// The file as redb uses it. Checked before the first write after a flush, and after each flush.
#[derive(Debug)]
struct Attached {
    file: FileBackend,
    shared: Arc<Shared>,
    /// Whether the file was checked since the last flush.
    is_checked: AtomicBool,
}

impl Attached {
    /// redb also writes when it is dropped, which would ruin a backup that was copied over the file.
    fn before_change(&self) -> io::Result<()> {
        if !self.is_checked.load(Ordering::Relaxed) || self.shared.loss.get().is_some() {
            self.shared.check(&self.file)?;
            self.is_checked.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl StorageBackend for Attached {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        // A file that has only lost its name is still read, so that its records can be rescued.
        if self.shared.is_overwritten.load(Ordering::Relaxed) {
            self.shared.check_name()?;
        }
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.before_change()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.is_checked.store(false, Ordering::Relaxed);
        self.file.sync_data()?;
        Ok(self.shared.check_name()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.before_change()?;
        if offset >= PAGE_BYTES as u64 {
            return self.file.write(offset, data);
        }
        let mut header = self.shared.header.lock();
        // A write that fails leaves anything.
        header.clear();
        self.file.write(offset, data)?;
        if offset == 0 && data.len() < PAGE_BYTES {
            header.extend_from_slice(data);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    forward_file_locks!(file);
}
