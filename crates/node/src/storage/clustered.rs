//! A node of a cluster: its part of the cluster's metadata, and the shards that it serves. Owns the order in which
//! they start and stop, and what the settings mean to them.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thetis::{SystemClock, SystemEntropy};
use thetis_admin::ClusterMember;
use thetis_catalog::{Defaults, Environment, Node};
use thetis_cluster::{Cluster, Copies, Objects, Options, Serving, Tcp};
use thetis_journal::{Disk, OsDisk};
use thetis_meta::MetaError;
use thetis_net::peer::Service;
use thetis_types::ShardId;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::measure::Samples;

use super::local::{journal_options, materializing, object_options, topic_defaults};
use super::metadata::Metadata;
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::{Address, Listen, OptionalUrl};
use crate::port::NodePort;

/// How far the port for other nodes is above that for Kafka clients, unless cluster.listen says something else.
const PORT_ABOVE: u16 = 1000;

/// The addresses that a node publishes to its cluster.
pub(crate) struct Endpoints {
    /// Where clients of the first Kafka listener connect.
    pub(crate) kafka: Address,
    /// The same for all other listeners, by name or scheme.
    pub(crate) listeners: BTreeMap<String, (String, u16)>,
    /// Where nodes of commit 3401737 send Kafka requests.
    pub(crate) kafka_nodes: Option<Address>,
    /// Where they forward text requests to.
    pub(crate) text: Option<Address>,
}

impl Endpoints {
    /// Only the first Kafka listener.
    pub(crate) fn new(kafka: Address) -> Endpoints {
        Endpoints { kafka, listeners: BTreeMap::new(), kafka_nodes: None, text: None }
    }

    /// Adds a listener under its name or scheme.
    pub(crate) fn add(&mut self, name: &str, address: Address) {
        self.listeners.insert(name.to_owned(), (address.host, address.port));
    }
}

/// A node that is part of a cluster.
pub struct Clustered {
    // In the order in which they are dropped.
    cluster: Cluster,
    _replicas: Serving,
    metadata: Metadata,
    warning: Option<String>,
}

impl Clustered {
    /// Founds a cluster, joins one, or comes back, as the settings and the data directory say. Blocks.
    pub(crate) fn start(
        settings: &Settings,
        endpoints: Endpoints,
        port: &NodePort,
    ) -> Result<Clustered, Error> {
        let Endpoints { kafka, listeners, kafka_nodes, text } = endpoints;
        let failed =
            |error: String| Error::failed(format!("could not become part of the cluster: {error}"));
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let objects = objects(settings, &clock)?;
        let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy);
        let metadata = Metadata::start(settings, &kafka, port, &clock)?;
        port.peers.set_cluster(metadata.cluster());
        if let (Metadata::External(_), Some(objects)) = (&metadata, &objects) {
            check_objects(objects, &*metadata.store())?;
        }
        let network = Arc::new(Tcp(port.peers.clone()));
        let copies = Copies::new(shard_directory(settings.data_dir.clone()), network);
        let serving = Tcp::serve(&copies, port.port.incoming(Service::Replication));
        let serving = serving.map_err(|error| failed(error.to_string()))?;
        let defaults = Defaults::new(topic_defaults(settings));
        let node = Node {
            id: 0,
            kafka: (kafka.host.clone(), kafka.port),
            kafka_nodes: kafka_nodes.map(|at| (at.host, at.port)),
            text: text.map(|text| (text.host, text.port)),
            rack: rack(settings),
            listeners,
            is_draining: false,
        };
        let cluster = Cluster::join(Options {
            environment: Environment {
                meta: metadata.store(),
                clock,
                entropy,
                durability: settings.durability,
            },
            defaults: defaults.map_err(|error| failed(error.to_string()))?,
            name: metadata.name(),
            is_founder: settings.cluster_join == Listen::Off,
            node,
            address: port.address.to_string(),
            copies,
            journal: journal_options(settings),
            objects,
            bookkeeper: super::local::bookkeeper(settings)?,
        });
        let cluster = cluster.map_err(|error| failed(error.to_string()))?;
        port.follow(cluster.catalog());
        Ok(Clustered { cluster, _replicas: serving, metadata, warning: port.warning() })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// What another node names in `cluster.join`; none with an external metadata store.
    pub(crate) fn join_address(&self) -> Option<String> {
        self.metadata.address()
    }

    /// Waits until the node's part of the metadata has stopped. The node must end then: it hears of no change any more, and
    /// others would go on giving it shards.
    pub(crate) async fn failed(&self) -> Error {
        let why = self.metadata.failed().await;
        Error::failed(format!("the cluster's metadata cannot be kept on this node: {why}")).hint(
            "the other nodes go on; make room on its disk or replace that, and start it again",
        )
    }

    /// What keeps the cluster from its work, causes first.
    pub(crate) fn faults(&self) -> Vec<thetis_types::Fault> {
        self.metadata.fault().into_iter().chain(self.cluster.faults()).collect()
    }

    /// Adds what only a cluster has.
    pub(crate) fn measure(&self, into: &mut Samples) {
        self.cluster.measure(into);
        let help = "Messages sent to other nodes about metadata and replicas";
        into.counter("cluster_messages", help, thetis_net::peer::messages_to_nodes());
    }

    /// Removes the nodes that were where others reach this one. Their directory is gone, or this one would be them.
    pub(crate) fn remove_replaced(&self) -> Result<(), thetis_cluster::Error> {
        for name in self.metadata.replaced()? {
            // The membership last: without it, another try would not find the node.
            if let Some(node) = self.cluster.named(name)? {
                self.cluster.forget(node)?;
                tracing::info!(node, "removed a node that this one has taken the place of");
            }
            self.metadata.remove(name)?;
        }
        Ok(())
    }

    /// Hands over what the node serves.
    pub(crate) fn leave(&self) {
        self.cluster.leave();
    }
}

impl ClusterMember for Clustered {
    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn external_store(&self) -> Option<String> {
        self.metadata.place()
    }

    fn warnings(&self) -> Vec<String> {
        self.warning.iter().cloned().collect()
    }

    fn voters(&self) -> Vec<u64> {
        self.metadata.voters()
    }

    fn give_vote(&self, name: u64) -> Result<(), MetaError> {
        self.metadata.give_vote(name)
    }

    fn remove_member(&self, name: u64) -> Result<(), MetaError> {
        self.metadata.remove(name)
    }
}

/// Whether the settings make the node part of a cluster.
pub(crate) fn is_clustered(settings: &Settings) -> bool {
    settings.cluster_listen != Listen::Off
        || settings.cluster_join != Listen::Off
        || settings.metadata_url.is_some()
}

/// Where the node stands, if that was said.
pub(crate) fn rack(settings: &Settings) -> Option<String> {
    Some(settings.cluster_rack.clone()).filter(|rack| !rack.is_empty())
}

/// The directory of a shard's journal.
fn shard_directory(data: PathBuf) -> impl Fn(ShardId) -> io::Result<Arc<dyn Disk>> + Send + Sync {
    move |shard| {
        // That of the first shard may be older than the cluster.
        let name = match shard {
            ShardId(0) => "journal".to_owned(),
            ShardId(number) => format!("journal-{number}"),
        };
        Ok(Arc::new(OsDisk::new(data.join(name))?))
    }
}

/// The object store, if there is one. Checked once here, because a shard that cannot be opened later only says so in the
/// log.
fn objects(settings: &Settings, clock: &Arc<dyn Clock>) -> Result<Option<Objects>, Error> {
    let OptionalUrl(Some(url)) = &settings.objects_url else { return Ok(None) };
    let failed = |why: String| Error::failed(format!("objects.url: {why}"));
    if url.starts_with("memory:") {
        let failure = failed("the memory of one node is no object store of a cluster".to_owned());
        return Err(failure.hint("name a bucket, or a directory that all nodes share"));
    }
    let (url, clock) = (url.clone(), Arc::clone(clock));
    let place = move |shard| {
        let defaults = thetis_object::Settings::default();
        thetis_object::open(&place_of(&url, shard), &defaults, &clock).map_err(io::Error::other)
    };
    let first = place(ShardId(0)).map_err(|error| failed(error.to_string()))?;
    let is_new = !settings.data_dir.join(thetis_meta::EMBEDDED_FILE).exists();
    let founds = is_new && settings.cluster_join == Listen::Off && settings.metadata_url.is_none();
    if founds && !is_unused(&*first) {
        return Err(objects_of_another());
    }
    let (options, materializing) = (object_options(settings), materializing(settings));
    Ok(Some(Objects { place: Box::new(place), options, materializing }))
}

/// Refuses a used object store for a cluster that has no shard yet. With external metadata, no setting says which node
/// is the first. The objects are looked at first, because another node may found its shard and write some meanwhile.
fn check_objects(objects: &Objects, meta: &dyn thetis_meta::MetaStore) -> Result<(), Error> {
    if !(objects.place)(ShardId(0)).is_ok_and(|first| !is_unused(&*first)) {
        return Ok(());
    }
    let view = thetis_cluster::view(meta).map_err(|it| Error::failed(it.to_string()))?;
    if view.shards.is_empty() { Err(objects_of_another()) } else { Ok(()) }
}

fn objects_of_another() -> Error {
    Error::failed("objects.url: it has the objects of another node or cluster")
        .hint("name another prefix, or mount the data directory that belongs to it")
}

/// Whether nobody keeps objects there, as far as the store says.
fn is_unused(store: &dyn thetis_object::ObjectStore) -> bool {
    thetis_wal::object::marker::is_unused(store).unwrap_or(true)
}

/// The address of a shard's part of the store. The first one has what its node stored when it ran alone.
fn place_of(url: &str, shard: ShardId) -> String {
    let (place, parameters) = url.split_at(url.find('?').unwrap_or(url.len()));
    match shard {
        ShardId(0) => url.to_owned(),
        shard => format!("{}/{shard}{parameters}", place.trim_end_matches('/')),
    }
}

/// Where other nodes reach this one: the same place at each start, since they remember it.
pub(crate) fn listen(settings: &Settings) -> Address {
    match &settings.cluster_listen {
        Listen::At(address) => address.clone(),
        Listen::Off => {
            let Address { host, port } = settings.kafka_listen.clone();
            Address { host, port: if port == 0 { 0 } else { port.saturating_add(PORT_ABOVE) } }
        }
    }
}
