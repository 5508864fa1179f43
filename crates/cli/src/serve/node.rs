//! The parts of a running node and the order in which they start and stop: listeners, store, fronts,
//! upkeep. This is the one place that knows all of them; `serve.rs` knows only [`Node`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use thetis_access::Access;
use thetis_admin::Doorkeeper;
use thetis_kafka::Broker;
use thetis_net::memory::Memory;
use thetis_net::tls::NodeTls;
use thetis_net::{Clients, descriptors};
use thetis_text::Front;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::clustered::{self, Clustered};
use super::fronts::{
    access, further_listener, kafka_settings, node_tls, text_front, text_settings,
};
use super::pulsar;
use super::sight::{ADMIN_LISTENER, Sight};
use super::storage::Storage;
use super::store::{load, open};
use super::upkeep::{compact, keep_up};
use crate::config::settings::Settings;
use crate::config::value::{Address, Advertised, Listen};
use crate::exit::{Exit, Failure};

/// What the node found out while starting, for the banner and the ready line.
pub(super) struct Facts {
    /// The address the Kafka listener is bound to, with the port the kernel chose.
    pub(super) kafka: SocketAddr,
    /// The address clients are told to come back to.
    pub(super) advertised: Address,
    /// The addresses of further Kafka listeners, by name.
    pub(super) listeners: Vec<(String, SocketAddr)>,
    /// The address the text listener is bound to, if there is one.
    pub(super) text: Option<SocketAddr>,
    /// The addresses of the listeners for Pulsar, by how clients write them.
    pub(super) pulsar: Vec<String>,
    /// The address the admin listener is bound to, if there is one.
    pub(super) admin: Option<SocketAddr>,
    /// How the journal writes, and why so.
    pub(super) io_path: String,
}

/// A node whose listeners accept.
pub(super) struct Node {
    /// What is said about it.
    pub(super) facts: Facts,
    storage: Storage,
    loading: JoinHandle<Result<(), Failure>>,
    broker: Arc<Broker>,
    stop: watch::Sender<bool>,
    kafka: JoinHandle<()>,
    text: Option<Text>,
    pulsar: JoinHandle<()>,
    admin: Option<JoinHandle<()>>,
    upkeep: JoinHandle<()>,
}

/// The text front and its listener.
struct Text {
    front: Arc<Front>,
    server: JoinHandle<()>,
}

impl Node {
    /// Opens the store, then accepts clients; when this returns, every listener does.
    ///
    /// Cancel safety: a cancelled start leaves nothing running; an opened store is closed by its
    /// drop and recovers at the next start.
    pub(super) async fn start(settings: &Settings) -> Result<Node, Failure> {
        let (listener, bound) = bind(&settings.kafka_listen, "kafka").await?;
        let advertised = advertised(settings, bound);
        let clients = clients(settings);
        let mut kafka_settings = kafka_settings(settings, &advertised, &clients)?;
        let further = further_listeners(settings).await?;
        let nodes = node_tls(settings)?;
        let text = match &settings.text_listen {
            Listen::Off => None,
            Listen::At(address) => {
                let settings = text_settings(settings, &clients, nodes.clone())?;
                Some((bind(address, "text").await?, settings))
            }
        };
        let pulsar = pulsar::Listeners::bind(settings).await?;
        let admin = bind_if(&settings.admin_listen, "admin").await?;
        let text_bound = text.as_ref().map(|((_, bound), _)| *bound);
        kafka_settings.nodes.clone_from(&nodes);
        let admin_bound = admin.as_ref().map(|(_, bound)| *bound);
        let listeners = named(&further, &pulsar, admin_bound, settings, &advertised);
        let (storage, for_nodes) =
            join(settings, &advertised, listeners, text_bound, nodes).await?;
        let (kafka_for_nodes, text_for_nodes) =
            for_nodes.map_or((None, None), |it| (Some(it.kafka), it.text));
        if let Storage::Clustered(_) = storage {
            kafka_settings.node_id = storage.node();
        }
        let loading = load_later(&storage, settings);
        let access = tokio::task::block_in_place(|| access(&storage, settings))?;
        kafka_settings.access = Some(access.clone());
        let broker = Broker::open(storage.catalog().clone(), kafka_settings)
            .map_err(|error| Failure::new(Exit::Failed, format!("the Kafka front: {error}")))?;
        let (stop, stopped) = watch::channel(false);
        let text = match text {
            None => None,
            Some(((listener, bound), settings)) => {
                let front = text_front(&storage, &access, &broker, bound, settings)?;
                let server = serve_text(front.clone(), listener, text_for_nodes, stopped.clone());
                Some(Text { front, server: tokio::spawn(server) })
            }
        };
        let (pulsar, front, at) =
            pulsar.serve(settings, &storage, &access, broker.clone(), &stopped)?;
        if let Some(listener) = kafka_for_nodes {
            tokio::spawn(thetis_kafka::serve_nodes(broker.clone(), listener, stopped.clone()));
        }
        let listeners = further.iter().map(|it| (it.name.clone(), it.bound)).collect();
        let kafka = tokio::spawn(serve_kafka(broker.clone(), listener, further, stopped.clone()));
        let admin = admin.map(|(listener, _)| {
            let (storage, settings, broker) = (storage.clone(), settings.clone(), broker.clone());
            let sight = Sight { storage, settings, broker, pulsar: front, clients };
            tokio::spawn(serve_admin(sight, access, listener, stopped.clone()))
        });
        tokio::spawn(compact(broker.clone(), settings.upkeep_interval, stopped.clone()));
        let upkeep = tokio::spawn(keep_up(storage.clone(), settings.upkeep_interval, stopped));
        let facts = Facts {
            kafka: bound,
            advertised,
            listeners,
            text: text_bound,
            pulsar: at,
            admin: admin_bound,
            io_path: storage.io_path(),
        };
        Ok(Node { facts, storage, loading, broker, stop, kafka, text, pulsar, admin, upkeep })
    }

    /// Waits until a part fails that the node cannot run without.
    ///
    /// Cancel safety: safe; the failure stays for the next caller.
    pub(super) async fn failed(&mut self) -> Failure {
        let text = async {
            match &mut self.text {
                Some(text) => (&mut text.server).await,
                None => std::future::pending().await,
            }
        };
        let loading = async {
            match (&mut self.loading).await {
                Ok(Ok(())) => std::future::pending().await,
                Ok(Err(failure)) => failure,
                Err(error) => Failure::new(Exit::Failed, format!("loading streams: {error}")),
            }
        };
        let member = async {
            match self.storage.clustered() {
                Ok(node) => node.failed().await,
                Err(_) => std::future::pending().await,
            }
        };
        let (name, ended) = tokio::select! {
            failure = member => return failure,
            failure = loading => return failure,
            ended = &mut self.kafka => ("Kafka", ended),
            ended = text => ("text", ended),
        };
        let why = ended.err().map(|error| format!(": {error}")).unwrap_or_default();
        Failure::new(Exit::Failed, format!("the {name} listener ended{why}"))
    }

    /// Accepts no more clients, lets requests in flight finish, flushes and closes the store.
    pub(super) async fn stop(self) -> Result<(), Failure> {
        let Node { storage, broker, stop, kafka, text, pulsar, admin, upkeep, .. } = self;
        // Both end with this; if one is gone already there is nothing to wait for.
        let _ = stop.send(true);
        if !kafka.is_finished() {
            let _ = kafka.await;
        }
        let text = match text {
            Some(Text { front, server }) => {
                if !server.is_finished() {
                    let _ = server.await;
                }
                Some(front)
            }
            None => None,
        };
        let _ = pulsar.await;
        if let Some(admin) = admin {
            let _ = admin.await;
        }
        let _ = upkeep.await;
        tokio::task::block_in_place(move || {
            broker.close();
            if let Some(front) = text {
                front.close();
            }
            storage.close()
        })
        .map_err(|error| {
            Failure::new(Exit::Failed, format!("the last flush failed: {error}"))
                .hint("what was acknowledged at level os or memory may be gone; start again")
        })
    }
}

/// What all fronts share for their clients.
fn clients(settings: &Settings) -> Clients {
    let mut clients = Clients::of_descriptors(descriptors::raise_limit());
    let memory_bytes = usize::try_from(settings.clients_memory.0).unwrap_or(usize::MAX);
    clients.memory = Memory::new(memory_bytes);
    clients
}

fn load_later(storage: &Storage, settings: &Settings) -> JoinHandle<Result<(), Failure>> {
    let (storage, settings) = (storage.clone(), settings.clone());
    tokio::task::spawn_blocking(move || match &storage {
        Storage::Alone(thetis) => load(&settings, thetis),
        // It loads a shard when it begins to serve it.
        Storage::Clustered(_) => Ok(()),
    })
}

/// Listeners for the other nodes of a cluster.
struct ForNodes {
    /// Where they ask in the Kafka protocol.
    kafka: TcpListener,
    /// Where they forward text requests to, if they do so over TLS: the listener for clients may have no certificate, or
    /// one that proves nothing to nodes.
    text: Option<TcpListener>,
}

pub(super) fn is_clustered(settings: &Settings) -> bool {
    let cluster = (&settings.cluster_listen, &settings.cluster_join, &settings.metadata_url);
    cluster != (&Listen::Off, &Listen::Off, &None)
}

/// Opens the data directory, or becomes part of a cluster.
async fn join(
    settings: &Settings,
    advertised: &Address,
    listeners: BTreeMap<String, (String, u16)>,
    text: Option<SocketAddr>,
    tls: Option<NodeTls>,
) -> Result<(Storage, Option<ForNodes>), Failure> {
    if !is_clustered(settings) {
        return Ok((Storage::Alone(open(settings)?), None));
    }
    let any_port = Address { port: 0, ..clustered::listen(settings) };
    let (kafka, kafka_bound) = bind(&any_port, "cluster").await?;
    let (text, listener) = match (text, &tls) {
        (Some(_), Some(_)) => {
            let (listener, bound) = bind(&any_port, "cluster").await?;
            (Some(Address { port: bound.port(), ..any_port }), Some(listener))
        }
        (text, _) => {
            let host = advertised.host.clone();
            (text.map(|bound| Address { host, port: bound.port() }), None)
        }
    };
    let port = kafka_bound.port();
    let start = || Clustered::start(settings, advertised, listeners, text, port, tls.as_ref());
    let storage = Storage::Clustered(Arc::new(tokio::task::block_in_place(start)?));
    Ok((storage, Some(ForNodes { kafka, text: listener })))
}

/// Where clients of further Kafka listeners, Pulsar clients and operators are told to connect, by the listeners' names.
fn named(
    further: &[Further],
    pulsar: &pulsar::Listeners,
    admin: Option<SocketAddr>,
    settings: &Settings,
    advertised: &Address,
) -> BTreeMap<String, (String, u16)> {
    let admin = admin.map(|at| {
        let host =
            if at.ip().is_unspecified() { advertised.host.clone() } else { at.ip().to_string() };
        (ADMIN_LISTENER.to_owned(), (host, at.port()))
    });
    let others = further.iter().filter_map(|it| it.listener.other.clone());
    let others = others.map(|it| (it.name, it.advertised));
    others.chain(pulsar.advertised_all(settings)).chain(admin).collect()
}

/// Serves operators and monitoring.
async fn serve_admin(
    sight: Sight,
    access: Arc<Access>,
    listener: TcpListener,
    stop: watch::Receiver<bool>,
) {
    let door = Doorkeeper { access, authenticates: sight.settings.admin_authenticate };
    let clients = sight.clients.clone();
    thetis_admin::serve(Arc::new(sight), door, None, clients, listener, stop).await;
}

/// Serves text clients, and nodes that forward what theirs ask.
async fn serve_text(
    front: Arc<Front>,
    clients: TcpListener,
    nodes: Option<TcpListener>,
    stop: watch::Receiver<bool>,
) {
    let for_nodes = async {
        if let Some(nodes) = nodes {
            thetis_text::serve_nodes(front.clone(), nodes, stop.clone()).await;
        }
    };
    tokio::join!(thetis_text::serve(front.clone(), clients, stop.clone()), for_nodes);
}

/// A Kafka listener beside the first.
struct Further {
    name: String,
    listener: thetis_kafka::Listener,
    socket: TcpListener,
    bound: SocketAddr,
}

async fn further_listeners(settings: &Settings) -> Result<Vec<Further>, Failure> {
    let mut further = Vec::new();
    for wish in &settings.kafka_listeners.0 {
        let (socket, bound) = bind(&wish.listen, "kafka-listeners").await?;
        let here = || Address { host: wish.listen.host.clone(), port: bound.port() };
        let advertised = wish.advertised.clone().unwrap_or_else(here);
        let listener = further_listener(settings, wish, &advertised)?;
        further.push(Further { name: wish.name.clone(), listener, socket, bound });
    }
    Ok(further)
}

/// Serves Kafka clients on all listeners.
async fn serve_kafka(
    broker: Arc<Broker>,
    first: TcpListener,
    further: Vec<Further>,
    stop: watch::Receiver<bool>,
) {
    let further = further.into_iter().map(|it| (it.listener, it.socket));
    let listeners = [(broker.settings().listener.clone(), first)].into_iter().chain(further);
    let serve = |(listener, socket)| {
        tokio::spawn(thetis_kafka::serve(broker.clone(), listener, socket, stop.clone()))
    };
    for served in listeners.map(serve).collect::<Vec<_>>() {
        let _ = served.await;
    }
}

/// Binds a listener if it has an address.
pub(super) async fn bind_if(
    listen: &Listen,
    flag: &str,
) -> Result<Option<(TcpListener, SocketAddr)>, Failure> {
    match listen {
        Listen::Off => Ok(None),
        Listen::At(address) => bind(address, flag).await.map(Some),
    }
}

/// Binds a listener, the flag being the one that chooses its address.
pub(super) async fn bind(
    listen: &Address,
    flag: &str,
) -> Result<(TcpListener, SocketAddr), Failure> {
    let bound = async {
        let listener = TcpListener::bind((listen.host.as_str(), listen.port)).await?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound.await.map_err(|error: std::io::Error| {
        let failure = Failure::new(Exit::Failed, format!("could not listen on {listen}: {error}"));
        failure.hint(match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("another process has the port; choose one with --{flag} HOST:PORT")
            }
            _ => format!("choose an address of this machine with --{flag} HOST:PORT"),
        })
    })
}

/// The advertised address; the listener's own when none is set.
fn advertised(settings: &Settings, bound: SocketAddr) -> Address {
    match &settings.kafka_advertised {
        Advertised::At(address) => address.clone(),
        Advertised::Listen => {
            Address { host: settings.kafka_listen.host.clone(), port: bound.port() }
        }
    }
}
