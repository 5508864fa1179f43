//! What the operations work on: the catalog, the cluster, the users, and the little that only the node itself has.

use std::sync::Arc;

use thetis_access::Access;
use thetis_catalog::{Catalog, Topic};
use thetis_isolation::Committed;
use thetis_meta::MetaError;
use thetis_net::Clients;
use thetis_net::peer::Peers;
use thetis_types::Fault;
use thetis_types::measure::Samples;

use crate::api::Error;
use crate::api::events::Events;
use crate::api::records::Producer;
use crate::api::session::Sessions;
use crate::api::settings::NodeSetting;
use crate::{Lags, Prices, Reclaimed, Traffic, Verified};

/// The number of a node that runs alone. It keeps that when it founds a cluster.
const LONE_NODE: u32 = 1;

type TopicInNamespace = Box<
    dyn Fn(&str, u32) -> Result<thetis_catalog::TopicSpec, thetis_report::Failure> + Send + Sync,
>;

/// The parts of a node that operators can look at and change.
pub struct Backend {
    /// All topics.
    pub catalog: Arc<Catalog>,
    /// `None` where the node runs alone.
    pub member: Option<Arc<dyn ClusterMember>>,
    /// Users and ACLs.
    pub access: Arc<Access>,
    /// What the object store charges.
    pub prices: Prices,
    /// The other nodes.
    pub peers: Peers,
    /// Whether the API serves only users who log in.
    pub requires_login: bool,
    /// The sessions of the API.
    pub sessions: Sessions,
    /// The lists that clients of the API are paging through.
    pub listings: crate::api::Listings,
    /// The recent lines of the log.
    pub events: Events,
    /// When this node's faults began.
    pub known_faults: crate::KnownFaults,
    /// Whether `/caught-up` has succeeded since the node started.
    pub has_caught_up: std::sync::atomic::AtomicBool,
    /// The connections, and the memory for clients.
    pub clients: Clients,
    /// The filter of transactions.
    pub committed: Arc<Committed>,
    /// Appends records.
    pub producer: Box<dyn Producer>,
    /// What the protocols know of readers, producers and transactions.
    pub sources: crate::api::readers::Sources,
    /// The tables of topics; `None` in a build without them.
    pub tables: Option<Arc<dyn thetis_report::Tables>>,
    /// The links that copy topics from other clusters.
    pub links: Arc<dyn thetis_report::links::Links>,
    /// Checks a new topic in one of Pulsar's namespaces, by its name and partitions.
    pub topic_in_namespace: TopicInNamespace,
    /// Pulsar's tenants and namespaces.
    pub spaces: Arc<dyn thetis_report::Spaces>,
    /// The subjects of the schema registry.
    pub registry: Arc<thetis_schema::registry::Registry>,
    /// Finds the schemas of records.
    pub resolver: Arc<thetis_schema_records::Resolver>,
    /// The policies for the Pulsar schemas of topics.
    pub schema_policies: Arc<dyn thetis_schema::topic::SchemaPolicies>,
    /// `None` where tables are committed to a foreign catalog.
    #[cfg(feature = "tables")]
    pub warehouse: Option<crate::OpenWarehouse>,
    /// Its rates, sizes and clients.
    pub traffic: Arc<Traffic>,
    /// The partitions of a new topic whose creator names no number.
    pub default_partitions: u32,
    /// The node as a whole.
    pub node: Box<dyn Node>,
}

/// What needs all parts of a node, its protocols too. Every method may block.
pub trait Node: Send + Sync {
    /// What keeps the node from its work; empty when it is well.
    fn faults(&self) -> Vec<Fault>;

    /// How its background jobs are doing.
    fn jobs(&self) -> Vec<thetis_types::jobs::JobReport>;

    /// The metrics of all its parts.
    fn metrics(&self) -> Samples;

    /// Its settings.
    fn settings(&self) -> Vec<NodeSetting>;

    /// The files of its listeners' certificates, and when those in use expire, in seconds since 1970.
    fn certificates(&self) -> Vec<(String, u64)>;

    /// How far consumer groups are behind.
    fn lags(&self) -> Lags;

    /// Applies retention and reclaims space, as a round of maintenance does.
    ///
    /// # Errors
    /// Some space was not reclaimed; the next round goes on.
    fn reclaim(&self) -> Result<Reclaimed, String>;
}

/// A node's part in its cluster. Members of the metadata store go by the names of [`thetis_cluster::NodeOverview::name`].
pub trait ClusterMember: Send + Sync {
    /// The nodes and their shards.
    fn cluster(&self) -> &thetis_cluster::Cluster;

    /// The address of the external metadata store, if there is one.
    fn external_store(&self) -> Option<String>;

    /// What is unsafe about how the nodes are set up, though they work.
    fn warnings(&self) -> Vec<Fault>;

    /// Reads this node's files of the cluster's metadata now, and waits a while for the repair of those that are damaged. Names
    /// no node.
    ///
    /// # Errors
    /// The node is stopping.
    fn verify_metadata(&self) -> Result<Verified, MetaError>;

    /// The members that vote.
    fn voters(&self) -> Vec<u64>;

    /// Gives a member a vote, unless enough have one.
    ///
    /// # Errors
    /// The voters did not agree.
    fn give_vote(&self, name: u64) -> Result<(), MetaError>;

    /// Ends a membership.
    ///
    /// # Errors
    /// The voters did not agree.
    fn remove_member(&self, name: u64) -> Result<(), MetaError>;
}

impl Backend {
    /// The number of this node.
    pub(crate) fn node_id(&self) -> u32 {
        self.member.as_ref().map_or(LONE_NODE, |member| member.cluster().node())
    }

    /// The numbers of all nodes, also of those that are away.
    pub(crate) fn node_ids(&self) -> Vec<u32> {
        match &self.member {
            Some(member) => member.cluster().overview.nodes().iter().map(|it| it.node.id).collect(),
            None => vec![LONE_NODE],
        }
    }

    /// The node that a request names, or else this one.
    pub(crate) fn node_or_this(&self, named: Option<u32>) -> Result<u32, Error> {
        match named {
            Some(node) if !self.node_ids().contains(&node) => Err(Error::not_found(format!(
                "there is no node {node}; `thetis cluster status` shows all"
            ))),
            _ => Ok(named.unwrap_or_else(|| self.node_id())),
        }
    }

    /// Milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> i64 {
        self.catalog.environment().clock.wall_ms()
    }

    pub(crate) fn topic(&self, name: &str) -> Result<Arc<Topic>, Error> {
        self.catalog.find(name).map_err(Error::unavailable)?.ok_or_else(|| {
            let remedy = match name.contains("://") {
                true => "use the name that `thetis topic list` shows, not Pulsar's full name",
                false => "`thetis topic list` shows all",
            };
            Error::not_found(format!("there is no topic {name:?}; {remedy}"))
        })
    }

    pub(crate) fn member(&self) -> Result<&dyn ClusterMember, Error> {
        self.member.as_deref().ok_or_else(|| Error::not_found("the node runs alone"))
    }
}
