//! The storage engines of a shard: its journal, its objects and its ledgers. `server` decides when they are opened.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_catalog::{Catalog, Maintenance};
use thetis_meta::keyspace::OLDER_JOURNAL;
use thetis_meta::{Guard, MetaStore, Write};
use thetis_stream::{Engines, Limits, OpenError, Store};
use thetis_types::{Home, ShardId};
use thetis_wal::journal::JournalWal;
use thetis_wal::ownership::Expected;
use thetis_wal::{EngineOutage, Wal};

use crate::Error;
use crate::copies::CopyCheck;
use crate::local::LocalNode;
use crate::objects::Bucket;
use crate::served::Served;

/// Bytes of a journal's first file. Clients wait while it is made, on a quorum of the replicas.
const FIRST_FILE_BYTES: u64 = 256 << 10;

/// A node's way to BookKeeper.
pub struct BookKeeper {
    /// Opens the journal that a shard has there.
    pub open: thetis_wal::OpenWal,
    /// The id of BookKeeper's cluster, if that has responded by now.
    pub instance: Option<String>,
    /// Whether enough bookies have responded lately. Does no I/O.
    pub is_reachable: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Opens the engines of shards with this node's settings.
pub struct ShardStorage {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) journal: thetis_journal::Options,
    pub(crate) objects: Option<Bucket>,
    pub(crate) bookkeeper: Option<BookKeeper>,
    /// Whether this cluster or a copy of it owns the bucket and the ledgers.
    pub copies: Arc<CopyCheck>,
    pub(crate) has_external_metadata: bool,
    /// Told when the journal of a shard has much to reclaim.
    pub(crate) reclaimer: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
}

impl ShardStorage {
    /// Calls `notify` whenever the journal of a shard has much to reclaim. Only the first call counts.
    pub fn when_worth_reclaiming(&self, notify: impl Fn() + Send + Sync + 'static) {
        let _ = self.reclaimer.set(Box::new(notify));
    }

    /// What [`Catalog::maintain`] has to cover on this node.
    #[must_use]
    pub fn maintenance(&self, interval: Duration) -> Maintenance {
        let (has_bucket, has_bookkeeper) = (self.objects.is_some(), self.bookkeeper.is_some());
        Maintenance { interval, applies_defaults: true, has_bucket, has_bookkeeper }
    }

    /// Whether the metadata and the records of new topics are outside the nodes.
    pub(crate) fn keeps_records_elsewhere(&self) -> bool {
        self.has_external_metadata
            && self.catalog.defaults().typed().profile.home() != Home::Journal
    }

    /// Whether a restored cluster has taken the bucket. The node then serves no shard, so local topics stop too.
    pub(crate) fn is_fenced(&self) -> bool {
        self.objects.as_ref().is_some_and(|bucket| bucket.fence.is_raised())
    }

    pub(crate) fn open_journal(
        &self,
        shard: ShardId,
        served: &Served,
    ) -> Result<Arc<JournalWal>, Error> {
        let disk = Arc::clone(&served.disk);
        let options =
            thetis_journal::Options { first_file_bytes: FIRST_FILE_BYTES, ..self.journal.clone() };
        let (journal, recovery) = JournalWal::open(disk, options).map_err(std::io::Error::other)?;
        *served.journal.lock() = Some(journal.journal().clone());
        let reclaimer = Arc::clone(&self.reclaimer);
        journal
            .journal()
            .when_worth_reclaiming(move || reclaimer.get().map_or((), |notify| notify()));
        for damage in &recovery.damage {
            tracing::error!(%shard, file = damage.file, at = damage.at, why = damage.why, "damage");
        }
        Ok(Arc::new(journal))
    }

    /// Opens the engines of a shard beside `journal`. Loads no stream. If that journal has records, it does not wait for BookKeeper.
    pub(crate) fn open_store(
        &self,
        shard: ShardId,
        journal: Option<(Arc<JournalWal>, Expected)>,
        guard: Guard,
    ) -> Result<Store, Error> {
        let environment = self.local.environment.clone();
        let meta = self.local.shard_meta(shard, Some(guard));
        let identity = self.copies.identity(&meta);
        if let Some((journal, expected)) = &journal {
            let expected = if may_be_older(&*meta)? { Expected::Older } else { *expected };
            if journal.identify(&identity, expected).map_err(std::io::Error::from)? {
                let _ = meta.write(Write::put(OLDER_JOURNAL.key(), ""))?;
            }
        }
        let has_local_records = matches!(journal, Some((_, Expected::Current)));
        let journal = journal.map(|(journal, _)| journal as Arc<dyn Wal>);
        let mut limits = Limits {
            shard,
            durability: environment.durability,
            has_external_metadata: self.has_external_metadata,
            ..Limits::default()
        };
        let opened = self.bookkeeper.as_ref().map(|it| (it.open)(Arc::clone(&meta), &identity));
        let (bookkeeper, outage) = match opened.transpose() {
            Err(error) if has_local_records => {
                (None, Some(EngineOutage::behind(&error).ok_or(error)?))
            }
            opened => (opened?, None),
        };
        let mut engines = Engines { journal, bookkeeper, objects: None };
        let (clock, entropy) = (environment.clock, environment.entropy);
        if let Some(bucket) = &self.objects {
            limits.materializing = bucket.objects.materializing.clone();
            engines.objects = Some(bucket.open_shard(shard, &meta, &identity, &self.catalog)?);
        }
        let store = Store::open_unloaded(engines, meta, clock, entropy, limits);
        let store = store.map_err(std::io::Error::other)?;
        if let Some(outage) = outage {
            thetis_stream::withhold_bookkeeper_streams(&store, outage)
                .map_err(std::io::Error::other)?;
        }
        Ok(store)
    }
}

/// Whether BookKeeper is back for a store that was opened without it.
pub(crate) fn is_bookkeeper_back(store: &Store) -> bool {
    thetis_stream::bookkeeper_outage(store).is_some_and(EngineOutage::has_ended)
}

/// Whether an operator has accepted that the journal of the shard with the metadata `meta` may be older.
pub(crate) fn may_be_older(meta: &dyn MetaStore) -> Result<bool, thetis_meta::MetaError> {
    Ok(meta.get(&OLDER_JOURNAL.key())?.is_some())
}

/// At the first open after a way back, takes the shard's streams back to what its journal has. `meta` is the shard's part.
pub(crate) fn accept_older_journal(store: &Store, meta: &dyn MetaStore) -> Result<(), OpenError> {
    let key = OLDER_JOURNAL.key();
    if meta.get(&key)?.is_some() {
        store.accept_older_journal()?;
        let _ = meta.write(Write::delete(key))?;
    }
    Ok(())
}
