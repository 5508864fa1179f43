//! All streams of one process. This file has lookup and closing. Its modules open the store, and load, create and delete
//! streams; `crate::lane` operates on a single stream.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::{BATCH_WRITES_MAX, MetaStore};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::{Mutex, RwLock};
use thetis_types::thread::JoinHandle;
use thetis_types::{IdHashes, Profile, StreamId};
use thetis_wal::{FlushError, LogId};

use crate::context::restore_hold::RestoreHold;
use crate::context::{Limits, StoreContext};
use crate::error::{OpenError, Refusal};
use crate::lane::{Stream, Uploader};
use crate::recover::FoundLogs;
use crate::tables::readable_records;
use delete::Deletions;

mod catch_up;
mod cover;
mod create;
mod delete;
mod erase;
mod faults;
mod load;
mod metrics;
mod older_journal;
mod open;
mod own;
mod parts;
mod space;
mod time;
mod tombstones;
mod views;
mod without_bookkeeper;
mod without_journal;

pub use catch_up::was_opened;
pub use create::{NewStream, StreamSpec, plan_elsewhere};
pub use erase::{erase_streams, has_streams};
pub use faults::misses_object_store;
pub use metrics::measure_lag_records;
pub use parts::{NextPart, earlier_parts, part_record, reserve_parts};
pub use time::Timekeeper;
pub use without_bookkeeper::{bookkeeper_outage, withhold_bookkeeper_streams};
pub use without_journal::is_journal_unused;

/// What opening a store found.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// Streams that are not deleted.
    pub streams: usize,
    /// How often the store was opened before.
    pub incarnation: u32,
    /// Logs that no stream references. They are kept but not served.
    pub unknown: Vec<LogId>,
    /// Deleted streams whose bytes an engine still holds.
    pub deleting: usize,
}

/// All streams of one process; in a cluster, of one shard. It knows a stream by the number of its [part](Stream::part).
pub struct Store {
    shared: Arc<StoreContext>,
    streams: Arc<Streams>,
    /// The state of loading; `None` once all streams are loaded.
    unloaded: Mutex<Option<Unloaded>>,
    deletions: Deletions,
    /// See [`Store::withheld`]. They are not in `streams`.
    withheld: Mutex<BTreeMap<StreamId, (Stream, String)>>,
    materializers: Vec<JoinHandle<()>>,
}

/// The recovery state of the streams that are not loaded yet. Its lock is held while a stream is
/// loaded.
#[derive(Default)]
struct Unloaded {
    logs: FoundLogs,
    /// Streams deleted since the store opened. A record that was read earlier may still show them
    /// as existing.
    deleted: HashSet<StreamId, IdHashes>,
}

type Streams = RwLock<HashMap<StreamId, Stream, IdHashes>>;

impl Store {
    /// Whether streams of `profile` can be written here.
    ///
    /// # Errors
    /// The engine that is missing.
    pub fn admit(&self, profile: Profile) -> Result<(), Refusal> {
        self.shared.engines.admit(profile)
    }

    /// The stream, unless it does not exist or is deleted.
    #[must_use]
    pub fn get(&self, id: StreamId) -> Option<Stream> {
        self.streams.read().get(&id).cloned()
    }

    /// Every stream with its label, as metadata has it.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn labels(&self) -> Result<Vec<(StreamId, String)>, OpenError> {
        let mut labels = Vec::new();
        for found in readable_records(&*self.shared.meta) {
            let (id, record) = found?;
            if self.streams.read().contains_key(&id) {
                labels.push((id, record.label));
            }
        }
        Ok(labels)
    }

    /// Makes everything safe at `disk` and closes the engines. Later appends are refused, and all
    /// current and future waits for new records return. The next opening copies what is not in
    /// objects yet.
    ///
    /// # Errors
    /// The last flush failed: what was acknowledged at a weaker level may not survive.
    pub fn close(&self) -> Result<(), FlushError> {
        // Delay shutdown by at most one write. The next open finds any remaining abandoned streams.
        if self.deletions.abandoned.lock().len() <= BATCH_WRITES_MAX {
            self.delete_abandoned();
        }
        self.shared.agenda.close();
        self.note_starts();
        let closed: Vec<_> = self.shared.engines.all().map(|(_, engine)| engine.close()).collect();
        self.shared.is_ended.store(true, Ordering::Release);
        // Wake the listeners that checked the flag before it was set.
        self.streams.read().values().for_each(|stream| stream.lane.changes.raise());
        closed.into_iter().collect()
    }

    /// Whether [`Store::close`] has run.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.shared.is_ended()
    }

    /// Performs the copies to objects that are due. For a store without materializer threads
    /// ([`crate::Materializing::threads`]).
    pub fn materialize(&self) {
        while let Some(id) = self.shared.agenda.take(self.shared.clock.monotonic()) {
            if let Some(stream) = self.get(id) {
                Uploader::of(&stream).copy_some();
            }
        }
    }

    /// Streams that are not deleted.
    #[must_use]
    pub fn len(&self) -> usize {
        self.streams.read().len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The store's settings and limits.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// The metadata store, for the layers that keep names and configurations there.
    #[must_use]
    pub fn meta(&self) -> &Arc<dyn MetaStore> {
        &self.shared.meta
    }

    /// Whether its metadata is from a backup, and that is not confirmed yet.
    #[must_use]
    pub fn restore_hold(&self) -> &RestoreHold {
        &self.shared.restore_hold
    }

    /// The clock.
    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.shared.clock
    }

    /// The source of randomness.
    #[must_use]
    pub fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.shared.entropy
    }
}

/// Stops and joins the store's threads.
impl Drop for Store {
    fn drop(&mut self) {
        self.shared.agenda.close();
        for thread in self.materializers.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a materializer panicked");
            }
        }
    }
}
