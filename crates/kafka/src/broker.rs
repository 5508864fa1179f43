//! What all connections of one node share: the catalog, the settings a client can see, the state of
//! producers and groups. Owns no socket and no bytes of the wire.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_access::Access;
use thetis_catalog::{
    Catalog, CatalogError, Change, Environment, Format, Topic, TopicId, TopicSpec,
};
use thetis_committed::Committed;
use thetis_meta::record::RecordKind;
use thetis_meta::{Condition, Key, MetaError, Refusal, Write};
use thetis_net::Clients;
use thetis_net::tls::NodeTls;
use thetis_stream::{Signal, Stream};
use tokio::sync::mpsc::unbounded_channel;

use crate::coordinators::{Groups, Transactions};
use crate::fetch_sessions::Sessions;
use crate::group;
use crate::map::{FetchPartitions, GroupSettings, Shares};
use crate::measure::RequestTimes;
use crate::partition::{Partition, Registry};
use crate::peers::Peers;
use crate::server::Listener;
use crate::transaction;
use crate::wire::Uuid;

/// The envelope of the smallest producer id never given to a producer.
const NEXT_PRODUCER: RecordKind = RecordKind { kind: 0x0401, schema: 1 };

/// The envelope of the cluster's name for itself.
const CLUSTER_ID: RecordKind = RecordKind { kind: 0x0402, schema: 1 };

/// Producer ids reserved with one metadata write.
const PRODUCER_IDS_PER_BLOCK: i64 = 1_000;

/// What clients of this node see and what it keeps to.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's number; in a cluster, that of its [`thetis_catalog::Node`].
    pub node_id: i32,
    /// Where its data is.
    pub directory: PathBuf,
    /// Where clients are told to connect: host and port.
    pub advertised: (String, u16),
    /// Where the node stands, if it runs alone.
    pub rack: Option<String>,
    /// Partitions of a topic that does not say.
    pub default_partitions: u32,
    /// Whether asking for metadata of an unknown topic creates it.
    pub auto_create_topics: bool,
    /// Partitions of the topics of the server's own, those of offsets and of transactions, when they are created.
    pub offsets_partitions: u32,
    /// How long an idle producer is remembered.
    pub producer_expiration: Duration,
    /// How long a connection may be silent.
    pub connection_idle_max: Duration,
    /// Connections at a time.
    pub connections_max: usize,
    /// The clients of all listeners of the process.
    pub clients: Clients,
    /// The first listener, as tools are told.
    pub listener: Listener,
    /// Users and rules; those in metadata, and no others, where there is none.
    pub access: Option<Arc<Access>>,
    /// The node's filter of transactions, with which the broker registers; without one it makes its own.
    pub committed: Option<Arc<Committed>>,
    /// By what nodes of a cluster prove themselves to each other; without it they do not.
    pub nodes: Option<NodeTls>,
    /// Bytes of one request.
    pub request_bytes_max: usize,
    /// Bytes of records in one Fetch answer, whatever the client asks.
    pub fetch_bytes_max: usize,
    /// Settings of groups.
    pub groups: group::Settings,
    /// Settings of transactions.
    pub transactions: transaction::Settings,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            node_id: 1,
            directory: PathBuf::new(),
            advertised: ("127.0.0.1".into(), 9092),
            rack: None,
            default_partitions: 4,
            auto_create_topics: true,
            offsets_partitions: 50,
            producer_expiration: Duration::from_secs(24 * 3_600),
            connection_idle_max: Duration::from_secs(600),
            connections_max: 10_000,
            clients: Clients::default(),
            nodes: None,
            listener: Listener::default(),
            access: None,
            committed: None,
            request_bytes_max: 100 << 20,
            fetch_bytes_max: 55 << 20,
            groups: group::Settings::default(),
            transactions: transaction::Settings::default(),
        }
    }
}

/// One node as Kafka clients know it.
pub struct Broker {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) settings: Settings,
    pub(crate) access: Arc<Access>,
    /// The cluster's name for itself: made once, kept in metadata.
    pub(crate) cluster_id: String,
    pub(crate) groups: Groups,
    pub(crate) transactions: Transactions,
    /// When the settings of groups were read, and what they were.
    pub(crate) group_settings: Mutex<HashMap<String, (Duration, GroupSettings)>>,
    pub(crate) shares: Shares,
    pub(crate) peers: Peers,
    pub(crate) request_times: RequestTimes,
    pub(crate) fetch_sessions: Mutex<Sessions<FetchPartitions>>,
    pub(crate) committed: Arc<Committed>,
    /// Tells that streams have come or gone, or are about to.
    pub(crate) moved: Arc<Signal>,
    pub(crate) partitions: Arc<Registry>,
    producer_ids: Mutex<std::ops::Range<i64>>,
}

impl Broker {
    /// A node over `catalog`. Reads the topics of the server's own, if there are any. Needs a tokio runtime with
    /// more than one thread, on which it keeps the timers of groups and transactions.
    ///
    /// # Errors
    /// The server's own topics cannot be read.
    pub fn open(catalog: Arc<Catalog>, settings: Settings) -> Result<Arc<Broker>, CatalogError> {
        let cluster_id = cluster_id(&catalog)?;
        let groups = Groups::open(&catalog, &settings)?;
        let (transactions, ends) = Transactions::open(&catalog, &settings)?;
        let access = match &settings.access {
            Some(access) => Arc::clone(access),
            None => {
                let Environment { meta, entropy, .. } = catalog.environment();
                Access::open(meta.clone(), entropy.clone(), thetis_access::Settings::default())?
            }
        };
        let Environment { meta, clock, .. } = catalog.environment().clone();
        let partitions = Arc::new(Registry::new(meta.clone(), settings.producer_expiration));
        let own = || Arc::new(Committed::without_broker(meta, clock));
        let committed = settings.committed.clone().unwrap_or_else(own);
        committed.register_kafka(partitions.clone());
        let broker = Arc::new(Broker {
            cluster_id,
            access,
            catalog,
            settings,
            groups,
            transactions,
            group_settings: Mutex::default(),
            shares: Shares::default(),
            peers: Peers::default(),
            request_times: RequestTimes::default(),
            fetch_sessions: Mutex::default(),
            committed,
            moved: Arc::default(),
            partitions,
            producer_ids: Mutex::new(0..0),
        });
        tokio::spawn(Transactions::end_all(Arc::downgrade(&broker), ends));
        if broker.catalog.is_clustered() {
            broker.follow_catalog();
        }
        Ok(broker)
    }

    /// Has this node's state follow the streams that it serves, and the topics that others delete.
    fn follow_catalog(self: &Arc<Self>) {
        let (tell, mut changes) = unbounded_channel();
        // Whoever told nothing yet may have changed something.
        let _ = tell.send(Change::Moved);
        let moved = Arc::clone(&self.moved);
        let committed = Arc::clone(&self.committed);
        self.catalog.listen(move |change| {
            if matches!(change, Change::Moved) {
                committed.pulsar().streams_moved();
            }
            moved.raise();
            let _ = tell.send(change.clone());
        });
        let broker = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(change) = changes.recv().await {
                let Some(broker) = broker.upgrade() else { return };
                match change {
                    Change::Moved => broker.follow_streams().await,
                    Change::Planned => {}
                    Change::Deleted(topic) => {
                        broker.groups.forget_topic(&broker, &topic.name).await
                    }
                }
            }
        });
    }

    /// Lets go of all that was kept for streams which this node serves no more.
    async fn follow_streams(&self) {
        self.partitions.retain_served(&self.catalog);
        // Clients name all their partitions again, and are told which of them have left.
        *self.fetch_sessions.lock() = Sessions::default();
        self.groups.follow(self).await;
        self.transactions.follow(self).await;
    }

    /// What this front keeps beside a partition's stream.
    pub(crate) fn partition(&self, stream: &Stream) -> Arc<Partition> {
        self.partitions.of(stream)
    }

    /// The topic of this name, also if it is not known here yet.
    pub(crate) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        let known = self.catalog.get(name);
        if known.is_some() {
            return known;
        }
        let found = tokio::task::block_in_place(|| self.catalog.find(name));
        found.unwrap_or_else(|error| {
            tracing::warn!(topic = name, %error, "could not look for a topic");
            None
        })
    }

    /// The topic with this id.
    pub(crate) fn topic_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        let id = TopicId::from_bytes(id.0);
        let known = self.catalog.get_by_id(id);
        known.or_else(|| tokio::task::block_in_place(|| self.catalog.find_by_id(id)))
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

    /// Deletes a topic and what this front keeps beside it.
    pub(crate) fn delete_topic(&self, name: &str) -> Result<Arc<Topic>, CatalogError> {
        let topic = self.catalog.delete(name)?;
        if let Err(error) = self.partitions.remove(&topic) {
            tracing::warn!(topic = name, %error, "the snapshots of a deleted topic stay");
        }
        Ok(topic)
    }

    /// A producer id that nobody had before, across restarts too.
    pub(crate) fn next_producer_id(&self) -> Result<i64, MetaError> {
        let mut ids = self.producer_ids.lock();
        if ids.is_empty() {
            *ids = self.reserve_producer_ids()?;
        }
        let id = ids.start;
        ids.start += 1;
        Ok(id)
    }

    /// A lost answer costs a block of ids, of which there are enough: the next try reads what is
    /// there and goes on behind it.
    fn reserve_producer_ids(&self) -> Result<std::ops::Range<i64>, MetaError> {
        let meta = &self.catalog.environment().meta;
        let key = Key::of("kafka").word("next-producer");
        loop {
            let stored = meta.get(&key)?;
            let (next, condition) = match &stored {
                None => (0, Condition::Absent),
                Some(stored) => {
                    let next = NEXT_PRODUCER.open(&stored.value).ok().and_then(|(_, payload)| {
                        Some(i64::from_le_bytes(payload[..].try_into().ok()?))
                    });
                    let next = next.ok_or_else(|| Refusal::Corrupt {
                        what: "the record kafka/next-producer is not a number".into(),
                    })?;
                    (next, Condition::Version(stored.version))
                }
            };
            let next = next.max(self.first_producer_id());
            let end = next + PRODUCER_IDS_PER_BLOCK;
            let write = Write::put(key.clone(), NEXT_PRODUCER.seal(&end.to_le_bytes()));
            if meta.write(write.only_if(condition))?.done().is_some() {
                return Ok(next..end);
            }
        }
    }

    /// The logs may know more producers than metadata, which was lost and made again, or is an older copy that was
    /// put back: no producer may meet another with its id, whose batches would be taken for repeats. Nobody gives out
    /// 65 536 ids a millisecond.
    fn first_producer_id(&self) -> i64 {
        self.catalog.environment().clock.wall_ms().clamp(0, i64::MAX >> 17) << 16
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

    /// The node's filter of transactions.
    #[must_use]
    pub fn committed(&self) -> &Arc<Committed> {
        &self.committed
    }
}

/// The cluster's name for itself, as metadata has it; 22 characters, as Apache Kafka's are.
fn cluster_id(catalog: &Catalog) -> Result<String, MetaError> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let Environment { meta, entropy, .. } = catalog.environment();
    let key = Key::of("kafka").word("cluster-id");
    loop {
        if let Some(stored) = meta.get(&key)? {
            let opened = CLUSTER_ID.open(&stored.value).ok();
            let text = opened.and_then(|(_, payload)| String::from_utf8(payload.to_vec()).ok());
            return text.ok_or_else(|| {
                let what = "the record kafka/cluster-id is not text".to_owned();
                Refusal::Corrupt { what }.into()
            });
        }
        let digit = |_| char::from(ALPHABET[(entropy.next_u64() >> 58) as usize]);
        let made: String = (0..22).map(digit).collect();
        // On a command line it would be taken for a flag.
        if made.starts_with('-') {
            continue;
        }
        let put = Write::put(key.clone(), CLUSTER_ID.seal(made.as_bytes()));
        // Whoever was first, what is stored is read next.
        let _ = meta.write(put.only_if(Condition::Absent))?;
    }
}
