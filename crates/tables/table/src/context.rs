//! What all tables of a node share: their warehouse, the settings, and how the memory is divided.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use thetis_iceberg::{Table, Warehouse};
use thetis_stream::Payer;
use thetis_types::thread;

use crate::Error;

/// Files of one step that are read, written or deleted at a time.
const REQUESTS_MAX: usize = 32;
/// Files that are worth a thread.
const FILES_PER_THREAD: usize = 16;

/// The sizes and times of a node's tables.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Bytes of records in one commit.
    pub batch_bytes: usize,
    /// Bytes up to which files are merged.
    pub file_bytes: u64,
    /// Bytes of the key indexes of all tables.
    pub index_bytes: usize,
    /// Time between two rounds of upkeep of one table.
    pub upkeep_interval: Duration,
    /// Age at which a snapshot expires.
    pub snapshot_age: Duration,
    /// Age at which a file that no snapshot refers to is deleted.
    pub orphan_age: Duration,
}

impl Settings {
    /// Those with which all tables together take about so much memory.
    #[must_use]
    pub fn with_memory(bytes: usize) -> Settings {
        Settings {
            batch_bytes: bytes / 12,
            file_bytes: bytes as u64 / 4,
            index_bytes: bytes / 4,
            upkeep_interval: Duration::from_secs(30),
            snapshot_age: Duration::from_secs(86_400),
            orphan_age: Duration::from_secs(3_600),
        }
    }
}

/// What has happened since the node started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) commits: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    pub(crate) rows: AtomicU64,
    pub(crate) merged_bytes: AtomicU64,
}

/// What all tables of a node share.
pub struct Context {
    pub(crate) warehouse: Warehouse,
    pub(crate) settings: Settings,
    pub(crate) seed: u64,
    pub(crate) counters: Counters,
    pub(crate) index_bytes: AtomicUsize,
    pub(crate) is_stopped: AtomicBool,
}

impl Context {
    /// `seed` is random, so that no producer can choose keys with the same digest.
    #[must_use]
    pub fn new(warehouse: Warehouse, settings: Settings, seed: u64) -> Arc<Context> {
        let (counters, index_bytes, is_stopped) = Default::default();
        Arc::new(Context { warehouse, settings, seed, counters, index_bytes, is_stopped })
    }

    pub(crate) fn check_running(&self) -> Result<(), Error> {
        if self.is_stopped.load(Ordering::Relaxed) { Err(Error::Stopped) } else { Ok(()) }
    }

    /// What `request` gives for each of `files`, in order. Many files share several threads, because each waits for the store.
    /// No request begins after one has failed.
    pub(crate) fn each<T: Sync, R: Send>(
        &self,
        files: &[T],
        request: impl Fn(&T) -> Result<R, Error> + Sync,
    ) -> Result<Vec<R>, Error> {
        let has_failed = AtomicBool::new(false);
        let payer = Payer::current();
        let unless_failed = |file: &T| {
            (!has_failed.load(Ordering::Relaxed)).then(|| {
                let result = self.check_running().and_then(|()| payer.pays(|| request(file)));
                result.inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
            })
        };
        match files.len().div_ceil(FILES_PER_THREAD).min(REQUESTS_MAX) {
            0 | 1 => files.iter().filter_map(unless_failed).collect(),
            threads => thread::each(files, threads, unless_failed).into_iter().flatten().collect(),
        }
    }

    /// The table of `topic` as it is now. `known` saves reading what has not changed.
    pub(crate) fn load(&self, topic: &str, known: Option<Table>) -> Result<Option<Table>, Error> {
        match known.map(|table| table.reload()) {
            Some(Err(thetis_iceberg::Error::Gone(_))) | None => Ok(self.warehouse.load(topic)?),
            Some(table) => Ok(Some(table?)),
        }
    }
}
