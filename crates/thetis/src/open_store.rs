//! What all handles of a directory share, and how the directory is closed: by a call, or when the last handle is dropped.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thetis_catalog::Catalog;
use thetis_os::{Directory, Forked, ProcessLocal};
use thetis_types::Fault;
use thetis_types::jobs::Jobs;

use crate::blocking::BlockingQueue;
use crate::error::Error;
use crate::process;
use crate::readers::{IntervalSaver, Registry};
use crate::reclaimer::Reclaimer;

/// In a forked child it leaks its parts, so that no part of the store is dropped there.
pub(crate) struct OpenStore {
    pub(crate) readers: ProcessLocal<Arc<Registry>>,
    pub(crate) reclaimer: ProcessLocal<Arc<Reclaimer>>,
    pub(crate) catalog: ProcessLocal<Arc<Catalog>>,
    pub(crate) jobs: ProcessLocal<Jobs>,
    pub(crate) saver: IntervalSaver,
    /// The async appends that found no room, and all appends behind them.
    pub(crate) appends: BlockingQueue,
    /// The memory of that queue from which async appends are refused. Their callers may have given up long ago.
    pub(crate) queued_bytes_max: u64,
    /// An earlier process may have been killed before it freed what it had deleted. The first append sees to that.
    pub(crate) has_leftovers: AtomicBool,
    /// False in a server, which decides itself how it ends.
    pub(crate) closes_on_drop: AtomicBool,
    /// Absolute, and as it was at the open.
    pub(crate) path: PathBuf,
    pub(crate) is_read_only: bool,
}

impl OpenStore {
    pub(crate) fn new(
        catalog: Arc<Catalog>,
        queued_bytes_max: u64,
        dir: &Path,
    ) -> Result<OpenStore, Error> {
        let readers = Arc::new(Registry::open(catalog.store().clone())?);
        Ok(OpenStore {
            reclaimer: ProcessLocal::new(Arc::new(Reclaimer::new(&catalog, &readers))),
            readers: ProcessLocal::new(readers),
            catalog: ProcessLocal::new(catalog),
            jobs: ProcessLocal::new(process::jobs()),
            saver: IntervalSaver::default(),
            appends: BlockingQueue::default(),
            queued_bytes_max,
            has_leftovers: AtomicBool::new(false),
            closes_on_drop: AtomicBool::new(false),
            path: Directory::lasting_path(dir).unwrap_or_else(|_| dir.to_owned()),
            is_read_only: false,
        })
    }

    /// Refuses a call in a forked child. Call it before taking a lock, which no thread would release there.
    #[inline]
    pub(crate) fn check_process(&self) -> Result<(), Forked> {
        self.catalog.owned().map(drop)
    }

    /// [`OpenStore::check_process`] for a change. A read-only store refuses changes anyway, in its metadata and its journal;
    /// this makes the refusal early, and independent of the arguments.
    pub(crate) fn check_writable(&self) -> Result<(), Error> {
        self.check_process()?;
        if self.is_read_only { Err(Error::ReadOnly) } else { Ok(()) }
    }

    /// Call it before anything that deletes records, now or later. Blocks.
    pub(crate) fn expect_deletions(&self) {
        // An earlier process may have ended before its reclaimer ran.
        if !self.is_read_only && self.reclaimer.start(&self.jobs) {
            self.reclaimer.free_files();
        }
    }

    /// Does not block.
    #[cold]
    pub(crate) fn free_leftovers(&self) {
        self.has_leftovers.store(false, Ordering::Relaxed);
        self.reclaimer.wake(&self.jobs);
    }

    pub(crate) fn flush(&self) -> Result<(), Error> {
        let topics = self.catalog.list();
        Ok(topics.iter().flat_map(|topic| topic.here()).try_for_each(|stream| stream.flush())?)
    }

    /// Saves no reader.
    pub(crate) fn close(&self) -> Result<(), Error> {
        self.appends.await_earlier();
        self.reclaimer.finish();
        let store = self.catalog.store();
        store.engines().release();
        let closed = store.close();
        // After it, damage in the last change is told from a write that a crash tore. Where it fails
        // nothing is lost.
        let _ = store.meta().sweep();
        closed.map_err(|error| Error::Flush { detail: error.to_string() })?;
        let lost = store.meta().fault().filter(Fault::is_stopped);
        lost.map_or(Ok(()), |lost| Err(Error::Flush { detail: lost.what }))
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        let Ok(jobs) = self.jobs.owned() else { return };
        jobs.stop();
        self.appends.await_earlier();
        if *self.closes_on_drop.get_mut() && !self.catalog.store().is_closed() {
            // A program may go on with the catalog alone.
            let is_shared = Arc::strong_count(&self.catalog) > 1;
            if let Err(error) = if is_shared { self.flush() } else { self.close() } {
                tracing::error!(%error, "a dropped directory could not be flushed");
            }
        }
    }
}
