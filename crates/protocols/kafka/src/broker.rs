//! Assembles the features of one node, and has them follow the catalog. Only the handlers of requests and the sessions know
//! a [`Broker`]; each feature gets the parts that it needs.

mod lag;
mod metrics;
mod promised;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thetis_access::Access;
use thetis_catalog::{Catalog, CatalogError, Change, Environment, Format, Topic, TopicSpec};
use thetis_isolation::Committed;
use thetis_stream::Stream;
use thetis_types::{StreamId, boxed, jobs, set_of};
use tokio::sync::mpsc::unbounded_channel;

pub use self::lag::GroupLag;
pub(crate) use self::lag::ask_ends;
use self::metrics::RequestTimes;
use self::promised::PromisedConnections;
use crate::cluster::absent::Absent;
use crate::cluster::all_topics::AllTopics;
use crate::cluster::epochs::Terms;
use crate::cluster::{Cluster, cluster_id};
use crate::configs::GroupConfigs;
use crate::coordinator::memory::CoordinatorMemory;
use crate::coordinator::profile;
use crate::deletion::Cleanup;
use crate::fetch::Fetcher;
use crate::group::{Groups, OFFSETS_TOPIC};
use crate::partition::{ActiveProducer, Refused, Registry};
use crate::peers::Peers;
use crate::settings::Settings;
use crate::share::Shares;
use crate::share::progress::ProgressStore;
use crate::transaction::{MarkerWriter, ProducerIds, TRANSACTIONS_TOPIC, Transactions};
use crate::zones::Zones;
use crate::zones::staging::Stager;

/// Changes of the catalog that are followed in one step.
const CHANGES_MAX: usize = 10_000;

/// One node as Kafka clients know it.
pub struct Broker {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) settings: Settings,
    pub(crate) access: Arc<Access>,
    pub(crate) committed: Arc<Committed>,
    pub(crate) cluster_id: String,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) zones: Arc<Zones>,
    pub(crate) partitions: Arc<Registry>,
    /// The producers that may hang in sending offsets (`session/stuck_offsets.rs`).
    pub(crate) stuck_producers: parking_lot::Mutex<std::collections::HashSet<i64>>,
    pub(crate) promised_connections: parking_lot::Mutex<PromisedConnections>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) group_configs: Arc<GroupConfigs>,
    pub(crate) transactions: Transactions,
    pub(crate) coordinator_memory: Arc<CoordinatorMemory>,
    pub(crate) markers: Arc<MarkerWriter>,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) fetcher: Fetcher,
    pub(crate) shares: Arc<Shares>,
    pub(crate) cleanup: Arc<Cleanup>,
    pub(crate) request_times: RequestTimes,
    has_current_profiles: AtomicBool,
}

impl Broker {
    /// A node over `catalog`. Reads the internal topics, if there are any. Needs a tokio runtime with more than one
    /// thread, on which it keeps the timers of groups and transactions.
    ///
    /// # Errors
    /// The internal topics cannot be read.
    pub fn open(catalog: Arc<Catalog>, settings: Settings) -> Result<Arc<Broker>, CatalogError> {
        let broker = Arc::new(Broker::assemble(catalog, settings)?);
        broker.committed.register_kafka(broker.partitions.clone());
        broker.upgrade_profiles();
        broker.follow_catalog();
        broker.catalog.hooks.register(Arc::<Cleanup>::downgrade(&broker.cleanup));
        broker.catalog.deletions.finish_if_local(broker.cleanup.clone());
        Ok(broker)
    }

    fn assemble(catalog: Arc<Catalog>, settings: Settings) -> Result<Broker, CatalogError> {
        let environment = catalog.environment().clone();
        let cluster = cluster(&catalog, &settings);
        let peers = peers(&cluster, &settings);
        let account = &settings.clients.account;
        let partitions =
            Arc::new(Registry::new(catalog.clone(), settings.producer_expiration, account));
        let group_configs = Arc::new(GroupConfigs::new(&environment, settings.consumer_times));
        let coordinator_memory =
            Arc::new(CoordinatorMemory::new(settings.coordinator_bytes_max, account));
        let groups =
            groups(&cluster, &settings, group_configs.clone(), coordinator_memory.clone())?;
        let markers = Arc::new(MarkerWriter {
            catalog: catalog.clone(),
            partitions: partitions.clone(),
            groups: groups.clone(),
            peers: peers.clone(),
        });
        let transactions = Transactions::open(
            &cluster.catalog,
            settings.transactions.clone(),
            settings.offsets_partitions,
            peers.clone(),
            &markers,
            coordinator_memory.clone(),
        )?;
        let committed = committed(&environment, &settings);
        let Settings { ref clients, fetch_bytes_max, .. } = settings;
        let fetcher = Fetcher::new(
            zones(&cluster, &settings),
            peers.clone(),
            partitions.clone(),
            committed.clone(),
            clients.clone(),
            fetch_bytes_max,
        );
        let shares = Arc::new(Shares::new(
            cluster.clone(),
            progress_store(&cluster, &groups, &peers),
            group_configs.clone(),
            committed.clone(),
            clients.clone(),
            fetch_bytes_max,
        ));
        Ok(Broker {
            cleanup: cleanup(&markers, &shares, &settings),
            cluster_id: cluster_id(&catalog)?,
            access: access(&environment, &settings)?,
            producer_ids: ProducerIds::new(catalog.clone()),
            has_current_profiles: AtomicBool::new(false),
            request_times: RequestTimes::default(),
            catalog,
            settings,
            committed,
            cluster,
            peers,
            zones: fetcher.zones.clone(),
            partitions,
            stuck_producers: parking_lot::Mutex::default(),
            promised_connections: parking_lot::Mutex::default(),
            groups,
            group_configs,
            transactions,
            coordinator_memory,
            markers,
            fetcher,
            shares,
        })
    }

    /// Has this node's state follow the streams that it serves, and the topics that are deleted.
    fn follow_catalog(self: &Arc<Self>) {
        let (tell, mut changes) = unbounded_channel();
        let moved = self.cluster.moved.clone();
        let partitions = Arc::downgrade(&self.partitions);
        self.catalog.listen_from_start(move |change| {
            // The task below may be waiting for metadata, and fetch sessions must not read a stream that has left.
            if let Some(partitions) = partitions.upgrade() {
                partitions.invalidate_lookups();
            }
            // The fetches that wait for a partition hear of its move from its stream. All others stay asleep.
            if !matches!(change, Change::PartitionsMoved(_)) {
                moved.raise();
            }
            let _ = tell.send(change.clone());
        });
        let broker = Arc::downgrade(self);
        tokio::spawn(boxed(async move {
            let mut arrived = Vec::new();
            while changes.recv_many(&mut arrived, CHANGES_MAX).await > 0 {
                let Some(broker) = broker.upgrade() else { return };
                let mut deleted = Vec::new();
                for change in arrived.drain(..) {
                    match change {
                        Change::Moved => broker.follow_streams().await,
                        Change::PartitionsMoved(streams) => broker.follow_moves(&streams).await,
                        Change::Planned => broker.record_terms(),
                        Change::Deleted(topic) => deleted.push(topic),
                    }
                }
                broker.follow_deletions(&deleted).await;
            }
        }));
    }

    /// Drops what was kept for streams that this node no longer serves, and loads the coordinators that have come.
    async fn follow_streams(&self) {
        self.partitions.retain_served();
        self.fetcher.end_sessions();
        self.record_terms();
        // Consumers go on while metadata is away, and would wait for it each time.
        let committed = self.committed.clone();
        tokio::task::spawn_blocking(move || committed.pulsar().load());
        // First: producers and consumers wait for their markers, and groups may have to wait for metadata.
        self.transactions.follow().await;
        self.groups.follow().await;
    }

    /// [`Broker::follow_streams`] for single partitions.
    async fn follow_moves(&self, streams: &[StreamId]) {
        self.partitions.remove_left(streams);
        let (partitions, arrived) = (self.partitions.clone(), streams.to_vec());
        tokio::task::spawn_blocking(move || partitions.load_arrived(&arrived));
        let has_moved = |name: &str| {
            let topic = self.catalog.get(name);
            topic.is_some_and(|it| it.partitions.iter().any(|it| streams.contains(&it.id())))
        };
        if has_moved(TRANSACTIONS_TOPIC) {
            self.transactions.follow().await;
        }
        if has_moved(OFFSETS_TOPIC) {
            self.groups.follow().await;
        }
    }

    /// Notes the leader epochs in which this node leads, without making anybody wait.
    fn record_terms(&self) {
        let cluster = self.cluster.clone();
        tokio::task::spawn_blocking(move || cluster.terms.record());
    }

    /// Drops the partitions of deleted topics. [`Cleanup`] does the rest, unless a node of an earlier release deleted them.
    async fn follow_deletions(&self, topics: &[Arc<Topic>]) {
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        self.partitions.remove(partitions.map(thetis_catalog::Partition::id));
        self.groups.forget_if_deleted(set_of(topics.iter().map(|topic| topic.name.clone()))).await;
    }

    /// Has `compactor` save the state of producers before it removes their batches.
    pub fn join_compaction(&self, compactor: &thetis_compaction::Compactor) {
        compactor.register(Arc::<Registry>::downgrade(&self.partitions));
    }

    /// Has the partitions forget producers that were idle for [`Settings::producer_expiration`].
    pub fn expire_producers(&self) {
        self.partitions.expire_producers();
    }

    /// Saves the producers of partitions in objects, if that is due. To be called every few seconds. Blocks.
    pub fn checkpoint(&self) {
        self.upgrade_profiles();
        if let Err(error) = self.partitions.checkpoint() {
            jobs::delayed("Kafka's producers", error);
        }
    }

    /// Does nothing once it has succeeded. Blocks.
    fn upgrade_profiles(&self) {
        if self.has_current_profiles.load(Ordering::Relaxed) {
            return;
        }
        let upgrade = |topic| profile::upgrade(&self.catalog, topic);
        match upgrade(OFFSETS_TOPIC).and(upgrade(TRANSACTIONS_TOPIC)) {
            Ok(()) => self.has_current_profiles.store(true, Ordering::Relaxed),
            Err(error) => jobs::failed("the profile of Kafka's internal topics", error),
        }
    }

    /// The topic of this name, created if that is allowed and it does not exist.
    pub(crate) fn topic_or_create(&self, name: &str) -> Result<Arc<Topic>, CatalogError> {
        if let Some(topic) = self.catalog.find(name)? {
            return Ok(topic);
        }
        let spec = TopicSpec {
            name: name.to_owned(),
            partitions: self.settings.default_partitions,
            format: Format::Kafka,
            configs: Default::default(),
        };
        match self.catalog.create(spec) {
            // Someone else was faster.
            Err(CatalogError::Exists { .. }) => self
                .catalog
                .get(name)
                .ok_or_else(|| CatalogError::NotFound { name: name.to_owned() }),
            made => made,
        }
    }

    /// Who writes to a partition of `topic`.
    pub(crate) fn active_producers(
        &self,
        topic: &str,
        stream: &Stream,
    ) -> Result<Vec<ActiveProducer>, Refused> {
        match topic {
            OFFSETS_TOPIC => Ok(self.groups.active_producers(stream.id())),
            _ => self.partitions.of(stream).active_producers(),
        }
    }

    /// The id of the cluster, as clients are told it.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// What clients of this node see and what it keeps to.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Saves what would otherwise have to be found by walking the log at the next start.
    pub fn close(&self) {
        if let Err(error) = self.partitions.save() {
            tracing::warn!(%error, "the snapshots of partitions were not saved");
        }
    }
}

fn cluster(catalog: &Arc<Catalog>, settings: &Settings) -> Arc<Cluster> {
    Arc::new(Cluster {
        catalog: catalog.clone(),
        node_id: settings.node_id,
        advertised: settings.advertised.clone(),
        rack: settings.rack.clone(),
        moved: Arc::default(),
        absent: Absent::of(catalog),
        all_topics: AllTopics::new(catalog.clone()),
        terms: Terms::new(catalog.clone(), settings.node_id),
    })
}

fn groups(
    cluster: &Cluster,
    settings: &Settings,
    configs: Arc<GroupConfigs>,
    memory: Arc<CoordinatorMemory>,
) -> Result<Arc<Groups>, CatalogError> {
    let count = settings.offsets_partitions;
    Groups::open(&cluster.catalog, settings.groups.clone(), configs, count, memory).map(Arc::new)
}

fn progress_store(
    cluster: &Arc<Cluster>,
    groups: &Arc<Groups>,
    peers: &Arc<Peers>,
) -> ProgressStore {
    ProgressStore { cluster: cluster.clone(), groups: groups.clone(), peers: peers.clone() }
}

fn peers(cluster: &Cluster, settings: &Settings) -> Arc<Peers> {
    let Cluster { catalog, node_id, .. } = cluster;
    Arc::new(Peers::new(catalog.clone(), *node_id, settings.peers.clone(), catalog.changed.clone()))
}

/// What removes the state of deleted topics, from all that markers are written to.
fn cleanup(markers: &MarkerWriter, shares: &Arc<Shares>, settings: &Settings) -> Arc<Cleanup> {
    Arc::new(Cleanup {
        catalog: markers.catalog.clone(),
        partitions: markers.partitions.clone(),
        groups: markers.groups.clone(),
        shares: shares.clone(),
        peers: markers.peers.clone(),
        runtime: tokio::runtime::Handle::current(),
        node_id: settings.node_id,
    })
}

fn zones(cluster: &Arc<Cluster>, settings: &Settings) -> Arc<Zones> {
    let stager = settings.staging.clone().map(|it| Stager::start(it, settings.staging_linger));
    Arc::new(Zones::new(cluster.clone(), settings.resolver.clone(), stager))
}

fn committed(environment: &Environment, settings: &Settings) -> Arc<Committed> {
    let Environment { meta, clock, .. } = environment.clone();
    settings.committed.clone().unwrap_or_else(|| Arc::new(Committed::without_broker(meta, clock)))
}

fn access(environment: &Environment, settings: &Settings) -> Result<Arc<Access>, CatalogError> {
    let Environment { meta, entropy, .. } = environment.clone();
    match &settings.access {
        Some(access) => Ok(access.clone()),
        None => Ok(Access::open(meta, entropy, thetis_access::Settings::default())?),
    }
}
