//! Opens the object engine: reads the index heads from metadata, after they have caught up if they are from a backup.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use thetis_meta::{Key, KeyRange, MetaError, MetaStore, keyspace, pages};
use thetis_object::ObjectStore;
use thetis_object::metered::{MeteredObjects, Purpose};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::{Condvar, Mutex, RwLock};
use thetis_types::{ErrorKind, Offset};

use super::checkpoint::Recorded;
use super::damage::DamageList;
use super::fetch::Fetcher;
use super::log::LogState;
use super::owned::OwnedBucket;
use super::record::{self, IndexHead};
use super::spending::Ledger;
use super::{Figures, Logs, ObjectWal, Options, Queue, Shared, rebuild, uploads};
use crate::LogId;
use crate::ownership::{Behind, OwnershipError};

/// Why the engine did not open. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The metadata store did not respond.
    #[error("the index of the object log cannot be read: {0}")]
    Meta(#[from] MetaError),
    /// A record cannot be understood.
    #[error("the index of {log} is damaged: {detail}")]
    Record {
        /// Of which log.
        log: LogId,
        /// What is wrong with it.
        detail: String,
    },
    /// A commit record cannot be understood.
    #[error("the commit record {key} of the object log is damaged: {detail}")]
    Commit {
        /// Its key in metadata.
        key: String,
        /// What is wrong with it.
        detail: String,
    },
    /// The metadata has to catch up with a bucket that is not this store's, or does not respond.
    #[error("the metadata is from a backup, and cannot catch up: {0}")]
    Ownership(#[from] OwnershipError),
    /// The same, because the objects cannot be read.
    #[error("the metadata is from a backup, and cannot catch up: {0}")]
    Survey(#[from] rebuild::SurveyError),
}

impl OpenError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            OpenError::Meta(error) => error.kind(),
            OpenError::Ownership(error) => error.kind(),
            OpenError::Survey(_) => ErrorKind::Unavailable,
            OpenError::Record { .. } | OpenError::Commit { .. } => ErrorKind::Corrupt,
        }
    }
}

impl ObjectWal {
    /// Opens the logs recorded in `meta`. Writes nothing and sends no request to the object store.
    ///
    /// Another engine may still be running on the same stores. Once one of the two engines has
    /// written to a log, the other's appends to that log are refused.
    ///
    /// # Errors
    /// The metadata store did not respond, or a record is invalid.
    pub fn open(
        objects: Arc<dyn ObjectStore>,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        options: Options,
    ) -> Result<ObjectWal, OpenError> {
        let run = entropy.next_u64();
        ObjectWal::open_run(objects, meta, clock, entropy, options, run)
    }

    /// [`ObjectWal::open`] on `objects`, which wrap `bucket`. If the metadata is [`Behind`], its index is rebuilt first.
    ///
    /// # Errors
    /// As [`ObjectWal::open`], or the bucket is needed for that and does not respond.
    pub fn open_owned(
        objects: Arc<dyn ObjectStore>,
        bucket: OwnedBucket,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        options: Options,
    ) -> Result<ObjectWal, OpenError> {
        let entropy = Arc::clone(bucket.identity.entropy());
        let mut starts = Vec::new();
        if Behind::read(&*meta)?.is_some() {
            bucket.owner.iter().try_for_each(|owner| owner.admit().and_then(|()| owner.check()))?;
            starts =
                rebuild::catch_up(&*objects, &*meta, &found(&*meta)?.logs, &*clock, &*entropy)?;
        }
        let run = bucket.identity.opening();
        let mut wal = ObjectWal::open_run(objects, meta, clock, entropy, options, run)?;
        wal.bucket = Some(bucket);
        wal.starts = starts;
        Ok(wal)
    }

    fn open_run(
        objects: Arc<dyn ObjectStore>,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        options: Options,
        run: u64,
    ) -> Result<ObjectWal, OpenError> {
        let Found { logs, wanted, commit_records } = found(&*meta)?;
        let damage = DamageList::read(&*meta)?;
        let recovered: Vec<_> = logs.values().filter_map(|log| log.recovered()).collect();
        let workers = options.creates_in_flight_max.clamp(1, uploads::CREATES_WITHOUT_NOTE);
        let metered = MeteredObjects::new(objects, Arc::clone(&clock));
        let ledger: Arc<Ledger> = Arc::default();
        let shared = Arc::new(Shared {
            fetcher: Fetcher::with(
                metered.for_purpose(Purpose::Read),
                options.cache_bytes_max,
                options.disk_cache.clone(),
                Arc::clone(&ledger),
            ),
            run,
            metered,
            ledger,
            opened_ms: clock.wall_ms(),
            meta,
            clock,
            entropy,
            options,
            sequence: AtomicU64::new(0),
            unprepared: Mutex::default(),
            logs: RwLock::new(logs),
            queue: Mutex::new(Queue { workers, ..Queue::default() }),
            workers: Mutex::default(),
            has_note: Mutex::new(false),
            work: Condvar::new(),
            turn: Condvar::new(),
            progress: Condvar::new(),
            retry: Condvar::new(),
            past: AtomicU64::new(0),
            has_earlier_logs: !recovered.is_empty(),
            promised: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            publishing: Mutex::new(()),
            may_write_commit_records: OnceLock::new(),
            may_pack_records: OnceLock::new(),
            commit_records: Mutex::new(commit_records),
            checkpointing: Mutex::new(()),
            settled: Mutex::default(),
            unclaimed: Mutex::default(),
            collector: Mutex::default(),
            backlog: Mutex::default(),
            is_erasure_ordered: AtomicBool::new(false),
            starts: Mutex::default(),
            wanted: Mutex::new(wanted),
            unfinished: Mutex::default(),
            suspects: Mutex::new(damage.starts()),
            damage,
            findings: Mutex::default(),
            figures: Figures::default(),
        });
        for number in 0..workers {
            shared.start_worker(number).expect("a thread can be started while opening");
        }
        Ok(ObjectWal { shared, recovered, bucket: None, starts: Vec::new(), closing_wait: None })
    }

    /// Commits each object by one write to metadata instead of one for each of its logs, whenever `is_understood`
    /// says that every process that may open these logs can read commit records.
    ///
    /// The engine MUST be the only writer of its metadata store: no write of an earlier engine may
    /// take effect after this one has opened, and no write of this engine after the next one has
    /// opened. That is ensured if only one process can use the metadata store, or if the shard's
    /// term guards its writes.
    #[must_use]
    pub fn with_commit_records(
        self,
        is_understood: impl Fn() -> bool + Send + Sync + 'static,
    ) -> ObjectWal {
        self.shared.may_write_commit_records.get_or_init(|| Box::new(is_understood));
        self
    }

    /// Writes packed records to metadata whenever `is_understood` says that every process that may open these logs can read them.
    #[must_use]
    pub fn with_packed_records(
        self,
        is_understood: impl Fn() -> bool + Send + Sync + 'static,
    ) -> ObjectWal {
        self.shared.may_pack_records.get_or_init(|| Box::new(is_understood));
        self
    }
}

impl Shared {
    pub(crate) fn form(&self) -> record::Form {
        match self.may_pack_records.get().is_some_and(|may| may()) {
            true => record::Form::Packed,
            false => record::Form::Plain,
        }
    }
}

/// The state read from metadata.
pub(super) struct Found {
    pub(super) logs: Logs,
    /// Logs whose collection or erasure may have been interrupted.
    wanted: BTreeSet<LogId>,
    commit_records: Vec<Key>,
}

pub(super) fn found(meta: &dyn MetaStore) -> Result<Found, OpenError> {
    let mut recorded = Recorded::read(meta)?;
    let mut logs = Logs::default();
    let mut wanted = BTreeSet::new();
    for page in pages(
        meta,
        KeyRange::under(keyspace::INDEX_HEADS.key()).starting_at(record::head_key(LogId(0))),
    ) {
        for item in page? {
            let number = record::numbers_in(&item.key);
            let log = LogId(number.as_ref().map(|(_, last)| *last).unwrap_or_default());
            let head = number.and_then(|_| IndexHead::decode(&item.stored.value, log));
            let mut head =
                head.map_err(|error| OpenError::Record { log, detail: error.to_string() })?;
            if head.discarded_ms != 0 || !head.left.is_empty() || head.start > Offset(0) {
                wanted.insert(log);
            }
            if head != IndexHead::empty(head.stream) {
                let unsaved = recorded.take_unsaved(log, &head)?;
                head.catch_up(&unsaved);
                let state = LogState::new(log, head.stream, Some(&head));
                state.lock().unsaved = unsaved;
                logs.insert(log, Arc::new(state));
            }
        }
    }
    Ok(Found { logs, wanted, commit_records: recorded.keys })
}
