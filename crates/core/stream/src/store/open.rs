//! Opening a store: its new epochs, noticing restored metadata, and starting its threads. `load` then loads the streams.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use thetis_meta::keyspace::STREAMS;
use thetis_meta::{KeyRange, MetaStore};
use thetis_types::IdHashes;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::{Mutex, RwLock};
use thetis_types::thread::{self, JoinHandle};

use super::delete::Deletions;
use super::{OpenReport, Store, Streams, Unloaded, catch_up, was_opened};
use crate::context::arrivals::ArrivalMarks;
use crate::context::backed_up::BackedUp;
use crate::context::calendar::TrustedTime;
use crate::context::outcomes::AppendOutcomes;
use crate::context::resolved::ResolvedAttempts;
use crate::context::restore_hold::RestoreHold;
use crate::context::waits::ClientWaits;
use crate::context::{Limits, StoreContext};
use crate::earlier::SharedCalls;
use crate::engines::Engines;
use crate::error::OpenError;
use crate::lane::Uploader;
use crate::recover::FoundLogs;
use crate::tables::{OPENINGS, is_done};

impl Store {
    /// Opens a store from its engines and its metadata. Appends nothing, but records the opening
    /// and its time, so that this opening gets new epochs. `engines` may be just a journal.
    ///
    /// # Errors
    /// Metadata failed or cannot be decoded. At most the record of the opening was written.
    pub fn open(
        engines: impl Into<Engines>,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Result<(Store, OpenReport), OpenError> {
        let store = Store::open_unloaded(engines, meta, clock, entropy, limits)?;
        let report = store.load()?;
        Ok((store, report))
    }

    /// [`Store::open`] without loading the streams, which may be very many. [`Store::load`] MUST be
    /// called next. Until it returns, [`Store::find`] works for every stream, but [`Store::get`]
    /// and operations on all streams see only the loaded ones.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_unloaded(
        engines: impl Into<Engines>,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Result<Store, OpenError> {
        let first = limits.shard.first_stream();
        let mut shared = StoreContext {
            engines: engines.into(),
            restore_hold: RestoreHold::load(Arc::clone(&meta))?,
            time: TrustedTime::new(Arc::clone(&clock)),
            meta,
            clock,
            entropy,
            limits,
            agenda: Arc::default(),
            outcomes: AppendOutcomes::default(),
            waits: ClientWaits::default(),
            backed_up: BackedUp::default(),
            calls: SharedCalls::default(),
            arrivals: ArrivalMarks::default(),
            waiting: OnceLock::new(),
            bookkeeper_outage: OnceLock::new(),
            misses_object_store: AtomicBool::new(false),
            resolved: ResolvedAttempts::default(),
            has_stale_replica: OnceLock::new(),
            incarnation: 0,
            free_ids: Mutex::default(),
            above_logs: first.0,
            in_flight_bytes: AtomicU64::new(0),
            is_ended: AtomicBool::new(false),
            broken: OnceLock::new(),
        };
        let logs = FoundLogs::of(&shared.engines);
        let is_behind = shared.is_behind(&logs)?;
        // What a recovery has just written is older than the journal, but not out of date.
        let is_restored = is_behind && was_opened(&*shared.meta)?;
        if is_restored {
            shared.restore_hold.begin()?;
        }
        let least = if is_behind { catch_up::last_epoch(&logs).0.saturating_add(1) } else { 0 };
        shared.incarnation = next_incarnation(&shared, least)?;
        shared.backed_up = BackedUp::load(&*shared.meta)?;
        let last =
            shared.engines.all().filter_map(|(_, it)| it.last_log()).chain(logs.last()).max();
        shared.above_logs = first.0.max(last.map_or(0, |last| last.0.saturating_add(1)));
        if is_restored {
            shared.skip_forgotten_ids()?;
        }
        if is_behind {
            shared.catch_up(&logs)?;
        }
        let shared = Arc::new(shared);
        let streams = HashMap::with_capacity_and_hasher(logs.len(), IdHashes::default());
        let streams = Arc::new(RwLock::new(streams));
        let unloaded = Mutex::new(Some(Unloaded { logs, ..Unloaded::default() }));
        let materializers = start_materializers(&shared, &streams);
        Ok(Store {
            shared,
            streams,
            unloaded,
            deletions: Deletions::default(),
            withheld: Mutex::default(),
            materializers,
        })
    }
}

/// Starts the threads that copy to objects, if there is an object store. They hold a stream only
/// while they copy it.
fn start_materializers(shared: &StoreContext, streams: &Arc<Streams>) -> Vec<JoinHandle<()>> {
    let threads = match shared.engines.objects {
        Some(_) => shared.limits.materializing.threads,
        None => 0,
    };
    let start = |_| {
        let (agenda, clock) = (shared.agenda.clone(), shared.clock.clone());
        let streams = Arc::downgrade(streams);
        let work = move || {
            while let Some(id) = agenda.wait(&*clock) {
                let stream = streams.upgrade().and_then(|streams| streams.read().get(&id).cloned());
                if let Some(stream) = stream {
                    Uploader::of(&stream).copy_some();
                }
            }
        };
        let thread = thread::Builder::new().name("thetis-objects".into()).spawn(work);
        // Without these threads, streams lag and eventually refuse appends.
        thread.inspect_err(|error| tracing::error!(%error, "cannot copy to objects")).ok()
    };
    (0..threads).filter_map(start).collect()
}

/// Durably increments the count of openings, and returns its previous value, or `least` if that is more.
fn next_incarnation(shared: &StoreContext, least: u32) -> Result<u32, OpenError> {
    let before = OPENINGS.get(&*shared.meta, &OPENINGS.key())?.unwrap_or(0).max(least);
    let token = shared.entropy.next_u64() | 1;
    let write = OPENINGS.put(OPENINGS.key(), &before.saturating_add(1)).with_token(token);
    let streams = KeyRange::under(STREAMS.key());
    let is_new = before == 0 && shared.meta.range(&streams, 1)?.items.is_empty();
    is_done(&*shared.meta, shared.time.load(&*shared.meta, is_new)?, write)?;
    Ok(before)
}
