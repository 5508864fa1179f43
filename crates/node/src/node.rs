//! A running node, and the order in which its parts start and stop: listeners, storage, services. This is the one place
//! that knows all services.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_admin::Phase;
use thetis_admin::api::readers::find_unread;
use thetis_catalog::{Change, Environment, StateFileProgress};
use thetis_compaction::Compactor;
use thetis_isolation::Committed;
use thetis_net::memory::Memory;
use thetis_net::{Clients, descriptors};
use thetis_schema::registry::Registry;
use thetis_schema_records::Resolver;
use thetis_types::account::Account;
use thetis_types::jobs::Jobs;
use tokio::task::block_in_place;

use crate::check::storage_access;
use crate::config::settings::Settings;
use crate::config::shared::shared_settings;
use crate::config::value::{Address, Listen};
use crate::port::NodePort;
use crate::reload::Reloads;
use crate::service::{Context, Listening, Protocol, Service};
use crate::services::admin::{Admin, Servers};
use crate::services::checksums::ChecksumService;
use crate::services::disk::DiskHealth;
use crate::services::links::LinkService;
use crate::services::maintenance::Maintenance;
use crate::services::{
    compaction, expiry, kafka, peers, pulsar, registry, sampling, sharing, tables, text,
};
use crate::startup::Startup;
use crate::storage::bookies::{self, Bookies};
use crate::storage::clustered::{Clustered, describe, is_clustered};
use crate::storage::stopping::Watchdog;
use crate::storage::{Storage, cache, local};
use crate::supervisor::{Tasks, blocking};
use crate::{Error, Process, access, memory};

/// Marks a data directory that `thetis recover` made from a cluster's bucket.
const RECOVERED_CLUSTER_FILE: &str = "recovered-cluster";

/// A node whose listeners accept clients. Dropping it without [`Node::stop`] is like a crash: the next start recovers.
pub struct Node {
    // In the order in which they are dropped.
    /// The admin listener and the watch over files, which stop after all other tasks.
    probes: Tasks,
    phase: Phase,
    tasks: Tasks,
    services: Vec<Arc<dyn Service>>,
    storage: Storage,
    reloads: Reloads,
    advertised: Address,
}

/// The bound listeners of the services.
struct Sockets {
    kafka: kafka::Sockets,
    text: Option<text::Sockets>,
    pulsar: pulsar::Sockets,
    registry: Option<registry::Sockets>,
    port: Option<NodePort>,
}

impl Node {
    /// Opens the storage, then accepts clients; when this returns, every listener does. The admin listener responds to
    /// probes before that. A node of a cluster waits without end for its seeds and for a quorum. Needs a tokio runtime
    /// with several threads. Raises the process's limit of open files as far as it may.
    ///
    /// Cancel safety: a cancelled start leaves nothing running once a blocking thread has ended its current attempt.
    ///
    /// # Errors
    /// A port, a file, the data directory or the cluster cannot be used. Nothing runs then.
    pub async fn start(settings: &Settings) -> Result<Node, Error> {
        Node::start_in(settings, Process::default()).await
    }

    /// The same in a program that tells the API of its configuration and its log.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_in(settings: &Settings, process: Process) -> Result<Node, Error> {
        block_in_place(|| tables::check(settings))?;
        let (startup, _is_awaited) = Startup::begin();
        let is_clustered_by_settings = is_clustered(settings);
        let settings = &with_recovered_cluster(settings);
        let clients = clients(settings);
        let mut probes = Tasks::new();
        // From the first moment: a node may wait for its cluster until its certificate is replaced.
        let reloads = Reloads::default();
        reloads.run(&mut probes);
        memory::warn_of_refusals(clients.account.clone(), &mut probes);
        resolve(settings, &startup, std::slice::from_ref(&settings.admin_listen)).await;
        let phase = startup.phase.clone();
        let admin = Admin::listen(
            settings,
            &process,
            clients.clone(),
            phase.clone(),
            &reloads,
            &mut probes,
        )
        .await?;
        // Ports first: the cluster learns them when the node joins, and one that is taken is found before any data is touched.
        resolve(settings, &startup, &other_listeners(settings)).await;
        let kafka = kafka::Sockets::bind(settings, &reloads).await?;
        let text = text::Sockets::bind(settings, &reloads).await?;
        let pulsar = pulsar::Sockets::bind(settings, &kafka.advertised, &reloads).await?;
        let registry = registry::Sockets::bind(settings, &process, &reloads).await?;
        let port = NodePort::open(settings, &reloads, is_clustered(settings)).await?;

        let advertised = kafka.advertised.clone();
        let mut published = describe(settings, &advertised);
        if let Some(port) = &port {
            kafka.publish(&mut published);
            pulsar.publish(settings, &mut published);
            admin.iter().for_each(|admin| admin.publish(&mut published));
            port.publish(&mut published, text.as_ref().map(|it| it.bound), pulsar.has_listeners());
        }
        let single = text.iter().map(|it| &it.socket).chain(registry.iter().map(|it| &it.socket));
        let listeners = Vec::from_iter(kafka.listeners().chain(pulsar.listeners()).chain(single));
        let (has_peers, shared) =
            (port.is_some(), shared_settings(settings, &process.omitted_guards));
        let (storage, port) = tokio::select! {
            opened = open_storage(settings.clone(), (published, shared), port, startup.clone()) => opened?,
            never = crate::socket::turn_away(&listeners), if has_peers => match never {},
        };
        if is_clustered_by_settings {
            // Other nodes may join now, so a start without these settings has to be refused. Mostly there is no such file.
            let _ = std::fs::remove_file(settings.data_dir.join(RECOVERED_CLUSTER_FILE));
        }
        phase.wait_for("its services to open");
        let mut node = Node {
            probes,
            phase,
            tasks: Tasks::new(),
            services: Vec::new(),
            storage,
            reloads,
            advertised,
        };

        let (settings, sockets) =
            (settings.clone(), Sockets { kafka, text, pulsar, registry, port });
        blocking(move || node.serve(&settings, sockets, clients, process, &startup).map(|()| node))
            .await
    }

    /// Opens the services and runs them. Blocks while the cluster's metadata is unavailable.
    fn serve(
        &mut self,
        settings: &Settings,
        sockets: Sockets,
        clients: Clients,
        process: Process,
        startup: &Startup,
    ) -> Result<(), Error> {
        let Sockets { kafka, text, pulsar, registry: registry_api, port } = sockets;
        let storage = &self.storage.clone();
        let reloads = self.reloads.clone();
        self.run(ChecksumService::open(storage, settings, startup, port.as_ref())?);
        let access = access::open(storage, settings, &reloads, startup, &mut self.tasks)?;
        access::guard_restores(storage.catalog(), &access);
        self.prepare_for_clients(settings, &clients, &process);
        let committed = committed(storage);
        let peers = port.as_ref().map(|port| port.peers.clone()).unwrap_or_default();
        let compactor = Arc::new(Compactor::new(storage.catalog().clone(), committed.clone()));
        let registry = schema_registry(storage, &clients);
        let (catalog, account) = (storage.catalog().clone(), clients.account.clone());
        let resolver =
            Resolver::new(catalog, registry.clone(), settings.access_enforce_acls, account);
        let context = Context {
            settings,
            storage,
            startup,
            access,
            committed,
            compactor,
            resolver,
            registry,
            clients,
            peers,
            reloads,
        };
        // First: it registers its transactions with the filter, before another protocol reads through that.
        let kafka = kafka.open(&context, &process)?;
        let text = text.map(|text| text.open(&context)).transpose()?;
        let pulsar = pulsar.open(&context)?;
        let tables = tables::TableService::open(&context)?;
        let links = LinkService::open(&context, kafka.broker.clone());
        let servers = Servers {
            links: links.0.clone(),
            broker: kafka.broker.clone(),
            pulsar: pulsar.server.clone(),
            text: text.as_ref().map(|it| it.server.clone()),
        };
        let registry_api = registry_api.map(|it| it.open(&context, kafka.broker.cluster_id()));

        self.run(Maintenance::open(&context));
        self.run(DiskHealth::open(&context));
        compaction::run(&context, pulsar.server.clone(), &mut self.tasks);
        expiry::run(&context, &servers, pulsar.sockets.has_listeners(), &mut self.tasks);
        self.run(tables.clone());
        self.run(links);
        self.run(kafka);
        text.into_iter().for_each(|text| self.run(text));
        self.run(pulsar);
        sharing::run(&context, &mut self.tasks);
        registry_api.into_iter().for_each(|service| self.run(service));
        if let Some(NodePort { port, .. }) = port {
            let (phase, clients) = (self.phase.clone(), context.clients.clone());
            peers::run(port, &servers, phase, clients, &mut self.tasks);
        }
        // Last: it reports the metrics of the others.
        let backend =
            Admin::backend(&context, process, servers, self.services.clone(), self.jobs());
        let backend = Arc::new(tables.add_to(backend));
        sampling::run(&backend, &mut self.tasks);
        self.phase.run(backend);
        Ok(())
    }

    fn prepare_for_clients(&self, settings: &Settings, clients: &Clients, process: &Process) {
        let (catalog, phase) = (self.storage.catalog(), self.phase.clone());
        if process.applies_state_file {
            catalog.creation_hold.set(StateFileProgress::Pending);
        }
        catalog.limit_partitions(settings.topic_partitions_total_max as usize);
        catalog.charge_to(&clients.account);
        catalog.losses.search_readers_with(move |cuts| find_unread(&phase, cuts));
        if let Some(node) = self.storage.clustered() {
            clients.node_name.get_or_init(|| node.metadata.name());
        }
    }

    fn run(&mut self, mut service: impl Service) {
        service.run(&mut self.tasks);
        self.services.push(Arc::new(service));
    }

    /// All jobs but those of links, which come and go.
    fn jobs(&self) -> Vec<Jobs> {
        let of_cluster = self.storage.clustered().map(|node| node.cluster().jobs());
        [&self.probes.jobs, &self.tasks.jobs].into_iter().chain(of_cluster).cloned().collect()
    }

    /// All listeners for clients. The first of [`Protocol::Kafka`] is that of `kafka.listen`.
    #[must_use]
    pub fn listeners(&self) -> Vec<Listening> {
        self.tasks.listeners.iter().chain(&self.probes.listeners).cloned().collect()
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
        self.storage.clustered()?.metadata.address()
    }

    /// The certificates, keys and logins that the node reads again when their files change, and on request.
    #[must_use]
    pub fn reloads(&self) -> Reloads {
        self.reloads.clone()
    }

    /// The admin API within this process. It needs no listener.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase.clone()
    }

    /// Whether it belongs to a cluster.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        self.storage.clustered().is_some()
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
        tokio::select! {
            error = self.tasks.failed() => error,
            error = self.probes.failed() => error,
        }
    }

    /// Ready when the node has to be stopped and started again, because it has started without BookKeeper, which is back.
    pub fn restart_due(&self) -> impl Future<Output = ()> + use<> {
        let outage = match &self.storage {
            Storage::Alone(it) => thetis_stream::bookkeeper_outage(it.catalog().store()).cloned(),
            Storage::Clustered(_) => None,
        };
        async move {
            match outage {
                Some(outage) => bookies::await_end(&outage).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Accepts no more clients, lets requests in flight finish, flushes and closes the storage. A node of a cluster hands
    /// its shards over.
    ///
    /// # Errors
    /// The last flush failed. The node is stopped all the same.
    pub async fn stop(self) -> Result<(), Error> {
        let Node { probes, phase, tasks, services, storage, .. } = self;
        phase.stop();
        let watchdog = storage.clustered().map(Watchdog::start);
        tasks.end().await;
        let closed = block_in_place(move || {
            services.iter().for_each(|service| service.close());
            let closed = storage.close();
            drop(watchdog);
            closed
        });
        probes.end().await;
        closed.map_err(|error| {
            Error::failed(format!("the last flush failed: {error}"))
                .hint("what was acknowledged at level os or memory may be gone; start again")
        })
    }
}

/// A directory that `thetis recover` made from a cluster's bucket has several shards. Until it is started with an
/// address for other nodes, it runs as a cluster of one node whose port is on loopback.
fn with_recovered_cluster(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    if !is_clustered(&settings) && settings.data_dir.join(RECOVERED_CLUSTER_FILE).exists() {
        settings.cluster_listen = Listen::At(Address { host: "127.0.0.1".to_owned(), port: 0 });
    }
    settings
}

/// The listeners besides the admin listener.
fn other_listeners(settings: &Settings) -> Vec<Listen> {
    let further = settings.kafka_listeners.0.iter().map(|it| &it.listen);
    let kafka = further.chain([&settings.kafka_listen]).cloned().map(Listen::At);
    let others = [
        &settings.cluster_listen,
        &settings.text_listen,
        &settings.pulsar_listen,
        &settings.pulsar_tls_listen,
        &settings.pulsar_http_listen,
        &settings.pulsar_https_listen,
        &settings.registry_listen,
    ];
    kafka.chain(others.into_iter().cloned()).collect()
}

/// A node of a cluster waits until the hosts of these listeners resolve. For one that runs alone, an unknown name is
/// more likely a mistake.
async fn resolve(settings: &Settings, startup: &Startup, listeners: &[Listen]) {
    for listener in listeners {
        if let (Listen::At(address), true) = (listener, is_clustered(settings)) {
            startup.resolve(address).await;
        }
    }
}

/// Opens the data directory, and joins the cluster if there is a port for one.
async fn open_storage(
    settings: Settings,
    published: (thetis_catalog::Node, thetis_cluster::SharedSettings),
    port: Option<NodePort>,
    startup: Startup,
) -> Result<(Storage, Option<NodePort>), Error> {
    startup.phase.wait_for("its data directory to open");
    blocking(move || {
        let opened = match &port {
            Some(port) => Clustered::start(&settings, published, port, &startup)
                .map(|joined| Storage::Clustered(Arc::new(joined))),
            None => open_alone(&settings),
        };
        let storage = opened.map_err(|error| {
            match storage_access(&settings.data_dir, settings.objects_url.0.as_deref()) {
                Err(cause) if error.remedy().is_none() => error.explain_access(&cause),
                _ => error,
            }
        })?;
        if settings.objects_disk_cache.0 == 0
            && let Err(error) = cache::empty_others(&settings.data_dir, &[])
        {
            tracing::warn!(%error, "the unused cache of objects cannot be emptied");
        }
        Ok((storage, port))
    })
    .await
}

fn open_alone(settings: &Settings) -> Result<Storage, Error> {
    let has_run = settings.data_dir.join(thetis_meta::EMBEDDED_FILE).exists();
    let bookies = Bookies::connect(settings, has_run && settings.data_restored.is_empty())?;
    let opener = thetis::Opener::Owner(&settings.data_restored);
    Ok(Storage::Alone(local::open(settings, opener, bookies.as_ref())?))
}

/// The filter of transactions. It forgets what it knows of streams when they move between nodes.
fn committed(storage: &Storage) -> Arc<Committed> {
    let Environment { meta, clock, .. } = storage.catalog().environment().clone();
    let committed = Arc::new(Committed::without_broker(meta, clock));
    // Weak, because the filter reaches the catalog through Kafka's partitions.
    let listening = Arc::downgrade(&committed);
    storage.catalog().listen(move |change| {
        let Some(committed) = listening.upgrade() else { return };
        match change {
            Change::Moved => committed.pulsar().streams_moved(),
            Change::PartitionsMoved(streams) => committed.pulsar().partitions_moved(streams),
            Change::Planned | Change::Deleted(_) => {}
        }
    });
    committed
}

fn schema_registry(storage: &Storage, clients: &Clients) -> Arc<Registry> {
    let Environment { meta, clock, entropy, .. } = storage.catalog().environment().clone();
    let registry = Registry::new(meta, clock, entropy);
    registry.charge_to(&clients.account);
    Arc::new(registry)
}

/// The limits that all services share for their clients.
fn clients(settings: &Settings) -> Clients {
    let mut clients = Clients::of_descriptors(descriptors::raise_limit());
    let memory_bytes = usize::try_from(settings.clients_memory.0).unwrap_or(usize::MAX);
    clients.memory = Memory::new(memory_bytes);
    let kept_bytes = usize::try_from(settings.node_memory.kept().0).unwrap_or(usize::MAX);
    clients.account = Account::new(kept_bytes);
    clients
}

#[cfg(test)]
mod tests;
