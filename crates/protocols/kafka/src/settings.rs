//! The settings of a broker, and their defaults.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thetis_access::Access;
use thetis_isolation::Committed;
use thetis_net::Clients;
use thetis_net::peer::Peers;
use thetis_stream::{Resolver, Staging};

use crate::configs::ConsumerTimes;
use crate::group;
use crate::host::{Loggers, Quorum};
use crate::listener::Listener;
use crate::principal_mapping::PrincipalMapping;
use crate::transaction;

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
    /// Partitions of the internal topics, those of offsets and of transactions, when they are created.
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
    /// Users and ACLs; those in metadata, and no others, where there is none.
    pub access: Option<Arc<Access>>,
    /// The node's filter of transactions, with which the broker registers; without one it makes its own.
    pub committed: Option<Arc<Committed>>,
    /// The other nodes of its cluster.
    pub peers: Peers,
    /// None if the node runs alone, or has its metadata in an external store.
    pub quorum: Option<Arc<dyn Quorum>>,
    /// None if the log belongs to a program that embeds the node.
    pub loggers: Option<Arc<dyn Loggers>>,
    /// Clients whose id contains one of these words get only legal Kafka names in lists of topics; `*` matches all.
    pub legal_names_for: Vec<String>,
    /// As how many brokers this node shows itself, at most, to an idempotent producer of librdkafka.
    pub aliases_max: usize,
    /// Which user a client certificate is.
    pub principal_mapping: PrincipalMapping,
    /// Reads the records of partitions that other nodes lead. Without it, clients use the leaders in any rack.
    pub resolver: Option<Arc<Resolver>>,
    /// Takes batches to leaders in other zones. Without it, a zone in a client id changes no route.
    pub staging: Option<Arc<Staging>>,
    /// How long such a batch waits for others to share its object.
    pub staging_linger: Duration,
    /// Bytes of one request.
    pub request_bytes_max: usize,
    /// Bytes of records in one Fetch response, whatever the client asks.
    pub fetch_bytes_max: usize,
    /// Bytes of memory for all groups and transactional ids, beyond which they do not grow.
    pub coordinator_bytes_max: usize,
    /// Whether every compressed batch is expanded to check the largest timestamp in its header.
    pub checks_compressed_timestamps: bool,
    /// The times of groups of the consumer protocol.
    pub consumer_times: ConsumerTimes,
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
            peers: Peers::default(),
            quorum: None,
            loggers: None,
            legal_names_for: Vec::new(),
            aliases_max: 32,
            principal_mapping: PrincipalMapping::default(),
            resolver: None,
            staging: None,
            staging_linger: Duration::ZERO,
            listener: Listener::default(),
            access: None,
            committed: None,
            request_bytes_max: 100 << 20,
            fetch_bytes_max: 55 << 20,
            coordinator_bytes_max: 512 << 20,
            checks_compressed_timestamps: true,
            consumer_times: ConsumerTimes::default(),
            groups: group::Settings::default(),
            transactions: transaction::Settings::default(),
        }
    }
}
