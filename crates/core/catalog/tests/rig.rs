//! A catalog over the models of WAL and metadata, opened as often as a test likes, with faults that
//! strike the records of one layer.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::{Catalog, CatalogError, Defaults, Format, TopicSpec};
use thetis_meta::{
    Cause, Change, Key, KeyRange, LeaseId, MemoryStore, MetaError, MetaStore, Page, Refusal,
    Renewal, Versioned, Watch, Write, WriteOutcome,
};
use thetis_stream::{Append, Engines, Limits, Store, Stream};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::sync::Mutex;
use thetis_types::{Entry, EntryFormat, Receipt};
use thetis_wal::Wal;
use thetis_wal::memory::MemoryWal;

pub(crate) struct Rig {
    pub(crate) wal: MemoryWal,
    objects: MemoryWal,
    pub(crate) meta: Arc<FaultyMeta>,
    pub(crate) clock: Arc<ManualClock>,
    opened: Mutex<u64>,
}

impl Rig {
    pub(crate) fn new() -> Rig {
        let clock = Arc::new(ManualClock::default());
        let store = MemoryStore::new(clock.clone());
        let meta = Arc::new(FaultyMeta {
            store,
            fault: Mutex::new(None),
            racing_delete: Mutex::new(None),
            is_down: AtomicBool::new(false),
            has_lost: AtomicBool::new(false),
            batches: AtomicU64::new(0),
            reads: AtomicU64::new(0),
        });
        Rig {
            wal: MemoryWal::default(),
            objects: MemoryWal::default(),
            meta,
            clock,
            opened: Mutex::new(0),
        }
    }

    /// Opens it, as after a restart.
    pub(crate) fn open(&self) -> Catalog {
        self.open_with(None, &[]).unwrap()
    }

    /// Opens it with a second engine, and with defaults that a server configures.
    pub(crate) fn open_with_objects(&self, defaults: &[(&str, &str)]) -> Catalog {
        self.open_with(Some(Arc::new(self.objects.clone())), defaults).unwrap()
    }

    pub(crate) fn open_with(
        &self,
        objects: Option<Arc<dyn Wal>>,
        defaults: &[(&str, &str)],
    ) -> Result<Catalog, CatalogError> {
        let catalog = self.open_unloaded(objects, defaults)?;
        catalog.load()?;
        Ok(catalog)
    }

    /// Opens it without its topics and streams.
    pub(crate) fn open_unloaded(
        &self,
        objects: Option<Arc<dyn Wal>>,
        defaults: &[(&str, &str)],
    ) -> Result<Catalog, CatalogError> {
        let mut opened = self.opened.lock();
        *opened += 1;
        let entropy = Arc::new(SeededEntropy::new(*opened));
        let (meta, clock) = (self.meta.clone(), self.clock.clone());
        let engines = Engines::new(Arc::new(self.wal.clone()), objects);
        let store = Store::open_unloaded(engines, meta, clock, entropy, Limits::default()).unwrap();
        Catalog::open_unloaded(Arc::new(store), Defaults::new(configs(defaults)).unwrap(), None)
    }
}

pub(crate) fn configs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

pub(crate) fn spec(name: &str, partitions: u32) -> TopicSpec {
    TopicSpec { name: name.into(), partitions, format: Format::Kafka, configs: [].into() }
}

/// Appends one record with this timestamp; `what` makes its bytes differ from others.
pub(crate) fn append(stream: &Stream, timestamp: i64, what: u8) -> Receipt {
    append_payload(stream, timestamp, Bytes::copy_from_slice(&[what]))
}

/// Appends one record of so many bytes.
pub(crate) fn append_bytes(stream: &Stream, timestamp: i64, bytes: usize) -> Receipt {
    append_payload(stream, timestamp, vec![b'x'; bytes].into())
}

fn append_payload(stream: &Stream, max_timestamp: i64, payload: Bytes) -> Receipt {
    let entry = Entry { record_count: 1, max_timestamp, format: EntryFormat::Record, payload };
    stream.append(&Append::of(entry)).unwrap().wait().unwrap()
}

#[derive(Clone, Copy)]
enum Fault {
    RefusePuts,
    /// From the first put that is struck on, every put is refused, whatever its key.
    RefusePutsFromThen,
    /// Writes are performed and their answers lost; from the first on, the reads that would tell are
    /// refused.
    LoseAnswers,
    Overtake,
}

/// The model of metadata, with one fault that strikes keys under one word.
pub(crate) struct FaultyMeta {
    store: MemoryStore,
    fault: Mutex<Option<(&'static str, Fault)>>,
    racing_delete: Mutex<Option<(&'static str, Key)>>,
    is_down: AtomicBool,
    has_lost: AtomicBool,
    batches: AtomicU64,
    reads: AtomicU64,
}

impl FaultyMeta {
    /// Batches that were asked for: each is a flush.
    pub(crate) fn batches(&self) -> u64 {
        self.batches.load(Ordering::Relaxed)
    }

    /// Values and pages that were asked for: in a cluster each is a message.
    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub(crate) fn refuse_puts_under(&self, word: &'static str) {
        *self.fault.lock() = Some((word, Fault::RefusePuts));
    }

    pub(crate) fn refuse_all_puts_from(&self, word: &'static str) {
        *self.fault.lock() = Some((word, Fault::RefusePutsFromThen));
    }

    pub(crate) fn lose_answers_under(&self, word: &'static str) {
        *self.fault.lock() = Some((word, Fault::LoseAnswers));
    }

    /// Loses the response to a write, and has another node write the record again before it is read back.
    pub(crate) fn overtake_under(&self, word: &'static str) {
        *self.fault.lock() = Some((word, Fault::Overtake));
    }

    /// Has another node delete all under `deleted`, just before the next write under `word`.
    pub(crate) fn delete_before(&self, word: &'static str, deleted: Key) {
        *self.racing_delete.lock() = Some((word, deleted));
    }

    pub(crate) fn heal(&self) {
        *self.fault.lock() = None;
        self.is_down.store(false, Ordering::Relaxed);
        self.has_lost.store(false, Ordering::Relaxed);
    }

    fn look(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        match self.strikes(key) {
            Some(Fault::LoseAnswers) if self.has_lost.load(Ordering::Relaxed) => {
                Err(Refusal::Unavailable { cause: cause() }.into())
            }
            _ => self.store.get(key),
        }
    }

    fn strikes(&self, key: &Key) -> Option<Fault> {
        let fault = *self.fault.lock();
        fault.filter(|(word, _)| key.is_under(&Key::of(word))).map(|(_, fault)| fault)
    }
}

fn cause() -> Cause {
    Arc::new(io::Error::other("injected fault"))
}

impl MetaStore for FaultyMeta {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.look(key)
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        keys.iter().map(|key| self.look(key)).collect()
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.store.range(range, limit)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.batches.fetch_add(1, Ordering::Relaxed);
        let is_written = |word| writes.iter().any(|it| it.key.is_under(&Key::of(word)));
        if let Some((_, deleted)) = self.racing_delete.lock().take_if(|it| is_written(it.0)) {
            thetis_meta::delete_under(&self.store, deleted, |_| true)?;
        }
        let puts = || writes.iter().any(|write| matches!(write.change, Change::Put { .. }));
        if self.is_down.load(Ordering::Relaxed) && puts() {
            return Err(Refusal::Unavailable { cause: cause() }.into());
        }
        let struck = writes.iter().find_map(|write| Some((write, self.strikes(&write.key)?)));
        match struck {
            Some((write, Fault::RefusePuts)) if matches!(write.change, Change::Put { .. }) => {
                Err(Refusal::Unavailable { cause: cause() }.into())
            }
            Some((_, Fault::RefusePutsFromThen)) if puts() => {
                self.is_down.store(true, Ordering::Relaxed);
                Err(Refusal::Unavailable { cause: cause() }.into())
            }
            Some((_, Fault::LoseAnswers)) => {
                self.has_lost.store(true, Ordering::Relaxed);
                self.store.batch(writes)?;
                Err(MetaError::Unknown { cause: cause() })
            }
            Some((write, Fault::Overtake)) => {
                let other = write.clone().only_if(thetis_meta::Condition::Any).with_token(1);
                self.store.batch([writes, vec![other]].concat())?;
                Err(MetaError::Unknown { cause: cause() })
            }
            _ => self.store.batch(writes),
        }
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.store.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.store.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.store.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.store.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.store.sweep()
    }
}
