//! The connecting end: reaches a service of another node, and keeps idle connections for the next call.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use thetis_types::measure::Samples;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::call::Framing;
use super::greeting::{self, Greeted, Greeter, Refusal};
use super::identity::{Identity, Target};
use super::names::Names;
use super::secret::{End, Secret};
use super::traffic::Traffic;
use super::{BlockingConnection, Credentials, Service};
use crate::Connection;
use crate::tls::{NodeFault, NodeTls, READY};

/// How long a node may take to accept a connection and to greet.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a connection waits for the first lookup of a name. Shorter than its callers wait, so that the error names DNS.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(4);
const METADATA_LOOKUP_WAIT_MAX: Duration = Duration::from_millis(600);

/// How long a host may take to refuse a connection.
const REFUSAL_WAIT: Duration = Duration::from_millis(200);

/// How long the other host may acknowledge nothing before the connection ends, and how often it is asked. TCP tries ever
/// more rarely, so after a network failure an old connection stays stuck for seconds in which a new one would work.
const HOST_SILENCE_MAX: Duration = Duration::from_secs(3);
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Idle connections kept to one service of one node.
const IDLE_MAX: usize = 64;

/// How long a connection stays idle before it is closed; at most twice as long. A burst of calls to many nodes leaves thousands.
const IDLE_FOR: Duration = Duration::from_secs(60);

/// A service of the node with this number. Another node may have the same endpoint later.
type Route = (Endpoint, Service, u32);

/// Idle connections with the time of their last use, the latest last.
type Idle = HashMap<Route, Vec<(Instant, Connection)>>;

/// Where a node has a service.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Endpoint {
    /// Its one port, `host:port`.
    Port(String),
    /// The port that a node of 0.2.0 has for this service.
    Released(String),
}

/// What this node knows of the others.
pub trait Directory: Send + Sync {
    /// Where a node has a service; `None` if the node is not there, or lacks the service.
    fn endpoint(&self, node: u32, service: Service) -> Option<Endpoint>;

    /// Whether nodes of 0.2.0, which do not greet, may be among them.
    fn admits_released(&self) -> bool;
}

/// Nodes that stay where they are, each with all services.
impl Directory for HashMap<u32, Endpoint> {
    fn endpoint(&self, node: u32, _: Service) -> Option<Endpoint> {
        self.get(&node).cloned()
    }

    fn admits_released(&self) -> bool {
        self.values().any(|it| matches!(it, Endpoint::Released(_)))
    }
}

/// The other nodes of the cluster, as this one reaches them. Clones share everything.
#[derive(Clone, Default)]
pub struct Peers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    credentials: Credentials,
    cluster: OnceLock<u128>,
    member: OnceLock<u64>,
    node: OnceLock<u32>,
    names: Names,
    directory: OnceLock<Box<dyn Directory>>,
    idle: Mutex<Idle>,
    foreign_calls: watch::Sender<Option<ForeignCall>>,
    traffic: Traffic,
}

/// A node of another cluster has called this node's port. It has proven this node's credentials, if there are any.
#[derive(Clone, Copy, Debug)]
pub struct ForeignCall {
    /// From where.
    pub from: IpAddr,
    /// When.
    pub at: Instant,
}

/// A connection to a service of another node.
#[derive(Debug)]
pub struct Link {
    /// The connection.
    pub connection: Connection,
    /// Whether nothing was said on it since the greeting.
    pub is_new: bool,
    to: Route,
}

impl Link {
    /// Whether it leads to a node of 0.2.0.
    #[must_use]
    pub fn is_released(&self) -> bool {
        matches!(self.to.0, Endpoint::Released(_))
    }
}

type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Connection>> + Send + 'a>>;

impl Peers {
    /// For a node with these credentials.
    #[must_use]
    pub fn new(credentials: Credentials) -> Peers {
        Peers(Arc::new(Shared { credentials, ..Shared::default() }))
    }

    /// How this node proves itself.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.0.credentials
    }

    /// Names the cluster, once the node knows it. Nodes of other clusters are refused from then on.
    pub fn set_cluster(&self, cluster: u128) {
        let _ = self.0.cluster.set(cluster);
    }

    /// Gives this node's id as a member of the metadata to the nodes that call it.
    pub fn set_member(&self, member: u64) {
        let _ = self.0.member.set(member);
    }

    /// Gives this node's number to the nodes that call it. Until then, its port accepts only the metadata service.
    pub fn set_node(&self, node: u32) {
        let _ = self.0.node.set(node);
    }

    /// The last call from another cluster, and later ones.
    #[must_use]
    pub fn foreign_calls(&self) -> watch::Receiver<Option<ForeignCall>> {
        self.0.foreign_calls.subscribe()
    }

    pub(super) fn note_foreign_call(&self, from: IpAddr) {
        self.0.foreign_calls.send_replace(Some(ForeignCall { from, at: Instant::now() }));
    }

    /// Says where nodes are, by their numbers. Only the first call counts.
    pub fn set_directory(&self, directory: impl Directory + 'static) {
        let _ = self.0.directory.set(Box::new(directory));
    }

    /// As [`Directory::endpoint`].
    #[must_use]
    pub fn endpoint(&self, node: u32, service: Service) -> Option<Endpoint> {
        self.0.directory.get()?.endpoint(node, service)
    }

    /// An idle connection to a service of a node, or a new one.
    ///
    /// # Errors
    /// `AddrNotAvailable` without an [endpoint](Peers::endpoint); otherwise as [`Peers::connect_at`].
    pub async fn connect(&self, node: u32, service: Service) -> io::Result<Link> {
        let endpoint = self.endpoint(node, service).ok_or(io::ErrorKind::AddrNotAvailable)?;
        let to = (endpoint, service, node);
        if let Some(connection) = self.take_idle(&to) {
            return Ok(Link { connection, is_new: false, to });
        }
        let connection = self.dial(&to.0, node, service).await?;
        Ok(Link { connection, is_new: true, to })
    }

    /// Boxed, so that the handshakes are compiled in this crate only.
    fn dial<'a>(&'a self, endpoint: &'a Endpoint, node: u32, service: Service) -> Connecting<'a> {
        match endpoint {
            Endpoint::Port(address) => self.connect_at(Target::Node(node), address, service),
            Endpoint::Released(address) => Box::pin(async move {
                self.check_without_greeting()?;
                let opened = async {
                    let socket = self.0.names.connect(address, LOOKUP_WAIT_MAX).await?;
                    open(socket, service, self.0.credentials.tls.as_ref()).await
                };
                Ok(self.counted(timeout(CONNECT_WAIT_MAX, opened).await??, address, service))
            }),
        }
    }

    /// Sends a request, receives a response of at most `bytes_max`, and keeps the connection. Sets no time limit.
    ///
    /// # Errors
    /// The connection has failed, or the response is too large. The request may have been carried out.
    pub async fn exchange(
        &self,
        mut link: Link,
        framing: Framing,
        request: &[u8],
        bytes_max: usize,
    ) -> io::Result<Bytes> {
        framing.send(&mut link.connection, request).await?;
        let response = framing.receive(&mut link.connection, bytes_max).await?;
        self.keep(link);
        Ok(response)
    }

    /// Keeps a connection for the next call. No response may be outstanding on it.
    pub fn keep(&self, link: Link) {
        let mut idle = self.0.idle.lock();
        // Only this task empties the table, and it ends then.
        if idle.is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            let shared = Arc::downgrade(&self.0);
            runtime.spawn(async move {
                let close = |shared| Peers(shared).close_idle(Instant::now());
                while shared.upgrade().is_some_and(close) {
                    sleep(IDLE_FOR).await;
                }
            });
        }
        let same = idle.entry(link.to).or_default();
        if same.len() < IDLE_MAX {
            same.push((Instant::now(), link.connection));
        }
    }

    /// Closes the connections that have been idle for too long at `now`. Returns whether any are left.
    pub(super) fn close_idle(&self, now: Instant) -> bool {
        let mut idle = self.0.idle.lock();
        idle.retain(|_, same| {
            same.retain(|(since, _)| now.duration_since(*since) < IDLE_FOR);
            !same.is_empty()
        });
        !idle.is_empty()
    }

    /// A new connection to a service of `target`, which should be at `address`, `host:port`.
    ///
    /// # Errors
    /// The node cannot be reached, another node is there, or one of the two refuses the other: a [`NodeFault`] or a
    /// [`Refusal`]. The service has received nothing.
    pub fn connect_at<'a>(
        &'a self,
        target: Target,
        address: &'a str,
        service: Service,
    ) -> Connecting<'a> {
        Box::pin(async move { Ok(self.reach(target, address, service).await?.0) })
    }

    async fn reach(
        &self,
        target: Target,
        address: &str,
        service: Service,
    ) -> io::Result<(Connection, Identity)> {
        let wait = match service {
            Service::Metadata => METADATA_LOOKUP_WAIT_MAX,
            _ => LOOKUP_WAIT_MAX,
        };
        let reached = self.0.names.reach(address, target, wait, |at| self.greet(at, service));
        let (connection, identity) = timeout(CONNECT_WAIT_MAX, Box::pin(reached)).await??;
        Ok((self.counted(connection, address, service), identity))
    }

    /// Tries each secret, and none if that is allowed. So the other node may be a step behind, or of an earlier release.
    async fn greet(&self, at: SocketAddr, service: Service) -> io::Result<(Connection, Identity)> {
        let Credentials { keyring, is_secret_optional, .. } = &self.0.credentials;
        let secrets = keyring.secrets();
        let mut untried = secrets.as_slice();
        loop {
            let mut connection = self.open_at(at, service).await?;
            let error = match self.greeter(untried).greet(&mut connection, service).await {
                Ok(Greeted::Agreed(identity, proven)) => {
                    keyring.register(&mut connection, End::Connecting, proven)?;
                    return Ok((connection, identity));
                }
                Ok(Greeted::HungUp) if self.check_without_greeting().is_ok() => {
                    return Ok((self.open_at(at, service).await?, Identity::default()));
                }
                Ok(Greeted::HungUp) => return Err(greeting::no_node()),
                Err(error) => error,
            };
            untried = match cause(&error) {
                Some(Refusal::WrongSecret) if untried.len() > 1 => &untried[1..],
                Some(Refusal::OneSecret) if *is_secret_optional && !untried.is_empty() => &[],
                _ => return Err(error),
            };
        }
    }

    /// [`Peers::connect_at`] for a thread that is in no runtime. Reads and writes have no time limit.
    ///
    /// # Errors
    /// As [`Peers::connect_at`].
    pub fn connect_blocking(
        &self,
        target: Target,
        address: &str,
        service: Service,
    ) -> io::Result<BlockingConnection> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (connection, identity) = runtime.block_on(self.reach(target, address, service))?;
        let mut connection = BlockingConnection::new(connection)?;
        connection.node = identity.node;
        Ok(connection)
    }

    /// Whether the host of `target` refuses connections, because no process listens there. For a name, only the address at
    /// which the node has proven its identity counts: DNS may give another host. Blocks briefly.
    #[must_use]
    pub fn is_refused(&self, target: Target, address: &str) -> bool {
        self.0.names.proven(address, target).is_some_and(|at| {
            let connected = std::net::TcpStream::connect_timeout(&at, REFUSAL_WAIT);
            connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        })
    }

    /// Adds the bytes exchanged with other racks. `is_other_rack` tells about the node at an address; while it does not know,
    /// those bytes wait for a later call.
    pub fn measure_racks(&self, is_other_rack: &dyn Fn(&str) -> Option<bool>, into: &mut Samples) {
        self.0.traffic.measure(is_other_rack, into);
    }

    pub(super) fn greeter<'a>(&self, secrets: &'a [Secret]) -> Greeter<'a> {
        let cluster = self.0.cluster.get().copied().unwrap_or(0);
        let identity =
            Identity { member: self.0.member.get().copied(), node: self.0.node.get().copied() };
        let is_secret_optional = self.0.credentials.is_secret_optional;
        Greeter { cluster, identity, secrets, is_secret_optional }
    }

    /// Whether this node talks to nodes that do not greet.
    pub(super) fn check_without_greeting(&self) -> Result<(), Refusal> {
        if !self.0.credentials.keyring.secrets().is_empty() {
            return Err(Refusal::OneSecret);
        }
        // A node that starts learns the level from metadata, for which it has to talk to the others first.
        match self.0.directory.get().is_none_or(|it| it.admits_released()) {
            true => Ok(()),
            false => Err(Refusal::Version),
        }
    }

    fn take_idle(&self, to: &Route) -> Option<Connection> {
        let mut idle = self.0.idle.lock();
        let same = idle.get_mut(to)?;
        std::iter::from_fn(|| same.pop()).find_map(|(_, mut it)| it.is_open().then_some(it))
    }

    fn counted(&self, connection: Connection, address: &str, service: Service) -> Connection {
        Connection::Counted(Box::new(connection), self.0.traffic.counts(address, service))
    }

    /// Connects with TLS if this node has a certificate. If TLS is optional and the other node has none, again without.
    pub(super) async fn open_at(&self, at: SocketAddr, service: Service) -> io::Result<Connection> {
        let tls = self.0.credentials.tls.as_ref();
        let is_optional = tls.is_some_and(NodeTls::is_optional);
        match open(TcpStream::connect(at).await?, service, tls).await {
            Err(error) if is_optional && matches!(cause(&error), Some(NodeFault::Plain)) => {
                open(TcpStream::connect(at).await?, service, None).await
            }
            opened => opened,
        }
    }
}

fn cause<E: std::error::Error + 'static>(error: &io::Error) -> Option<&E> {
    error.get_ref()?.downcast_ref()
}

/// Agrees on TLS if it is given. Small-packet delay is off.
async fn open(
    socket: TcpStream,
    service: Service,
    tls: Option<&NodeTls>,
) -> io::Result<Connection> {
    socket.set_nodelay(true)?;
    // A replica with a slow disk takes nothing for longer than that, and replication has a ping of its own.
    if service != Service::Replication {
        let options = SockRef::from(&socket);
        let probes = TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY);
        options.set_tcp_keepalive(&probes)?;
        options.set_tcp_user_timeout(Some(HOST_SILENCE_MAX))?;
    }
    let Some(tls) = tls else { return Ok(Connection::Plain(socket)) };
    let agreed = async {
        let connector = TlsConnector::from(tls.client());
        let mut stream = connector.connect(NodeTls::name(), socket).await?;
        stream.read_exact(&mut [0; READY.len()]).await?;
        Ok(Connection::Tls(Box::new(stream.into())))
    };
    agreed.await.map_err(NodeFault::explain)
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("credentials", &self.0.credentials).finish_non_exhaustive()
    }
}
