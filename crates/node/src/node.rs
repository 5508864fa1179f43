//! A running node, and the order in which its parts start and stop: listeners, storage, services. This is the one place
//! that knows all services.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Change, Environment};
use thetis_isolation::Committed;
use thetis_net::memory::Memory;
use thetis_net::{Clients, descriptors};
use tokio::task::block_in_place;

use crate::config::settings::Settings;
use crate::config::value::Address;
use crate::port::NodePort;
use crate::service::{Context, Listening, Protocol, Service};
use crate::services::maintenance::Maintenance;
use crate::services::peers::ForNodes;
use crate::services::{admin, kafka, pulsar, text};
use crate::storage::clustered::{Clustered, Endpoints};
use crate::storage::{Storage, local};
use crate::supervisor::Tasks;
use crate::{Error, access};

/// A node whose listeners accept clients. Dropping it without [`Node::stop`] is like a crash: the next start recovers.
pub struct Node {
    // In the order in which they are dropped.
    tasks: Tasks,
    services: Vec<Arc<dyn Service>>,
    storage: Storage,
    advertised: Address,
    maintenance_interval: Duration,
}

impl Node {
    /// Opens the storage, then accepts clients; when this returns, every listener does. Needs a tokio runtime with
    /// several threads. Raises the process's limit of open files as far as it may.
    ///
    /// Cancel safety: a cancelled start leaves nothing running.
    ///
    /// # Errors
    /// A port, a file, the data directory or the cluster cannot be used. Nothing runs then.
    pub async fn start(settings: &Settings) -> Result<Node, Error> {
        let clients = clients(settings);
        // Ports first: the cluster learns them when the node joins, and one that is taken is found before any data is touched.
        let kafka = kafka::Sockets::bind(settings).await?;
        let text = text::Sockets::bind(settings).await?;
        let pulsar = pulsar::Sockets::bind(settings).await?;
        let admin = admin::Sockets::bind(settings).await?;
        let port = NodePort::open(settings).await?;

        let advertised = kafka.advertised.clone();
        let storage = match &port {
            Some(port) => {
                let mut endpoints = Endpoints::new(advertised.clone());
                kafka.publish(&mut endpoints);
                pulsar.publish(settings, &mut endpoints);
                admin.iter().for_each(|admin| admin.publish(&mut endpoints));
                port.publish(
                    &mut endpoints,
                    text.as_ref().map(|it| it.bound),
                    pulsar.has_listeners(),
                );
                let joined = block_in_place(|| Clustered::start(settings, endpoints, port))?;
                Storage::Clustered(Arc::new(joined))
            }
            None => Storage::Alone(local::open(settings)?),
        };
        let mut node = Node {
            tasks: Tasks::default(),
            services: Vec::new(),
            storage: storage.clone(),
            advertised,
            maintenance_interval: settings.maintenance_interval,
        };

        let access = block_in_place(|| access::open(&storage, settings))?;
        let committed = committed(&storage);
        let peers = port.as_ref().map(|port| port.peers.clone()).unwrap_or_default();
        let context = Context { settings, storage: &storage, access, committed, clients, peers };
        // First: it registers its transactions with the filter, before another protocol reads through that.
        let kafka = kafka.open(&context)?;
        let text = text.map(|text| text.open(&context)).transpose()?;
        let pulsar = pulsar.open(&context)?;
        let for_nodes = port.map(|it| ForNodes::open(it.port, &kafka, text.as_ref(), &pulsar));
        let broker = kafka.broker.clone();

        node.run(Maintenance::open(&context));
        node.run(kafka);
        text.into_iter().for_each(|text| node.run(text));
        node.run(pulsar);
        for_nodes.into_iter().for_each(|service| node.run(service));
        // Last: it reports the metrics of the others.
        if let Some(admin) = admin {
            node.run(admin.open(&context, broker, node.services.clone()));
        }
        Ok(node)
    }

    fn run(&mut self, mut service: impl Service) {
        service.run(&mut self.tasks);
        let service = Arc::new(service);
        self.tasks.maintain(service.clone(), self.maintenance_interval);
        self.services.push(service);
    }

    /// All listeners for clients. The first of [`Protocol::Kafka`] is that of `kafka.listen`.
    #[must_use]
    pub fn listeners(&self) -> Vec<Listening> {
        self.services.iter().flat_map(|service| service.listeners()).collect()
    }

    /// The address of the first listener of a protocol.
    #[must_use]
    pub fn address(&self, protocol: Protocol) -> Option<SocketAddr> {
        self.listeners().iter().find(|it| it.protocol == protocol).map(|it| it.bound)
    }

    /// Where clients of the first Kafka listener are told to connect.
    #[must_use]
    pub fn advertised(&self) -> &Address {
        &self.advertised
    }

    /// What another node names in `cluster.join`. `None` if this one runs alone or has an external metadata store.
    #[must_use]
    pub fn join_address(&self) -> Option<String> {
        self.storage.clustered()?.join_address()
    }

    /// How the journal writes, and why so.
    #[must_use]
    pub fn io_path(&self) -> String {
        self.storage.io_path()
    }

    /// Waits until a task of the node fails, ends or panics. The caller then has to [stop](Node::stop) the node.
    ///
    /// Cancel safety: safe; the error stays for the next call.
    pub async fn failed(&mut self) -> Error {
        self.tasks.failed().await
    }

    /// Accepts no more clients, lets requests in flight finish, flushes and closes the storage. A node of a cluster hands
    /// its shards over.
    ///
    /// # Errors
    /// The last flush failed. The node is stopped all the same.
    pub async fn stop(self) -> Result<(), Error> {
        let Node { tasks, services, storage, .. } = self;
        tasks.end().await;
        block_in_place(move || {
            services.iter().for_each(|service| service.close());
            storage.close()
        })
        .map_err(|error| {
            Error::failed(format!("the last flush failed: {error}"))
                .hint("what was acknowledged at level os or memory may be gone; start again")
        })
    }
}

/// The filter of transactions. It forgets what it knows of streams when they move between nodes.
fn committed(storage: &Storage) -> Arc<Committed> {
    let Environment { meta, clock, .. } = storage.catalog().environment().clone();
    let committed = Arc::new(Committed::without_broker(meta, clock));
    // Weak, because the filter reaches the catalog through Kafka's partitions.
    let listening = Arc::downgrade(&committed);
    storage.catalog().listen(move |change| {
        if let (Change::Moved, Some(committed)) = (change, listening.upgrade()) {
            committed.pulsar().streams_moved();
        }
    });
    committed
}

/// The limits that all services share for their clients.
fn clients(settings: &Settings) -> Clients {
    let mut clients = Clients::of_descriptors(descriptors::raise_limit());
    let memory_bytes = usize::try_from(settings.clients_memory.0).unwrap_or(usize::MAX);
    clients.memory = Memory::new(memory_bytes);
    clients
}

#[cfg(test)]
mod tests;
