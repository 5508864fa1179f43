//! The state that all threads and callers of a journal share, with its locks and condition variables.
//!
//! Each module that uses this state implements its own part of the methods.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_os::Process;
use thetis_types::measure::Latency;
use thetis_types::sync::{Condvar, Mutex, RwLock};

use crate::disk::{Disk, File, IoPath};
use crate::files::{Handles, JournalFile};
use crate::format::family::FileFamily;
use crate::index::Streams;
use crate::options::Options;
use crate::space::free_space::{Measured, Room};
use crate::space::reclaim_policy::Garbage;
use crate::space::regroup_policy;
use crate::space::reserve::Space;
use crate::write::file_supply::FileRequest;
use crate::write::watermarks::Marks;
use crate::write::worker::Worker;
use crate::write::writer::Writer;

/// What every handle shares.
pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    /// Checked before any lock is taken: in a forked child, no thread would release it.
    pub(crate) process: Process,
    pub(crate) options: Options,
    pub(crate) io_path: IoPath,
    pub(crate) streams: Streams,
    pub(crate) files: RwLock<BTreeMap<u64, Arc<JournalFile>>>,
    pub(crate) family: FileFamily,
    pub(crate) handles: Handles,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) marks: Arc<Marks>,
    /// Leads flushes for callbacks.
    pub(crate) lead: Worker,
    /// The ticker, which runs background flushes.
    pub(crate) tick: Worker,
    /// The preparer, which creates the next files.
    pub(crate) prepare: Worker,
    /// Wakes threads that wait for a prepared file.
    pub(crate) prepared: Condvar,
    /// Wakes appends that wait for the device.
    pub(crate) pace: Condvar,
    /// The sealer, which writes the footers of full files.
    pub(crate) seal: Worker,
    /// Durations of the flushes that made data durable.
    pub(crate) flush_times: Latency,
    /// Tracks the work for reclaims, and when a reclaim is worthwhile.
    pub(crate) garbage: Garbage,
    pub(crate) regrouping: regroup_policy::State,
    pub(crate) room: Room,
    pub(crate) measured: Measured,
    /// The lock on the directory; `None` once closed.
    pub(crate) lock: Mutex<Option<Box<dyn Any + Send + Sync>>>,
}

impl Shared {
    pub(crate) fn io(&self, file: &Arc<JournalFile>) -> io::Result<Arc<dyn File>> {
        self.handles.io(&*self.disk, file)
    }

    /// Measures the free space. Must not be called under the writer's lock.
    pub(crate) fn measure(&self) -> Space {
        let (space, measured) = (self.disk.space(self.options.file_bytes), &self.measured);
        measured.file_bytes_max.store(space.file_bytes_max(), Ordering::Relaxed);
        measured.free_bytes_peak.fetch_max(space.free_bytes, Ordering::Relaxed);
        let is_full = space.is_full(measured.is_full());
        match (measured.is_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => {
                tracing::warn!(why = %space, "the disk is full; producers are refused");
                self.garbage.lacks_room();
            }
            (true, false) => tracing::info!("the disk has room again; producers are accepted"),
            _ => {}
        }
        space
    }

    /// The reason to refuse appends, if the disk is out of space.
    pub(crate) fn lack_of_room(&self) -> Option<Arc<str>> {
        let is_lacking = self.room.is_lacking(&*self.disk, || self.garbage.lacks_room());
        is_lacking.then(|| io::Error::from(io::ErrorKind::StorageFull).to_string().into())
    }

    /// Tries again to prepare a file if the disk was too full for the last one, also if no append needs it. Only a new
    /// file ends that refusal.
    pub(crate) fn retry_file(&self) {
        let mut writer = self.writer.lock();
        if writer.supply.full.is_none() {
            return;
        }
        if !matches!(writer.supply.request, FileRequest::Wanted(_)) {
            writer.supply.request = FileRequest::Wanted(0);
        }
        if self.marks.used().is_none() {
            self.marks.ask(writer.supply.last_level());
        }
        self.prepare.notify_one();
    }

    /// Called after files were removed. Retries preparing a file if that had failed because the disk was full.
    pub(crate) fn made_room(&self) {
        let mut writer = self.writer.lock();
        if matches!(writer.supply.request, FileRequest::Failed { full: true, .. }) {
            writer.supply.request = FileRequest::Idle;
            drop(writer);
            self.prepare.notify_one();
        }
    }
}
