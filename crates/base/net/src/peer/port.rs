//! The accepting end: one listener, whose connections go to the service that they ask for.
//!
//! It has a thread of its own, so that a node whose clients keep it busy still hears from the others. That thread only
//! greets: a service moves each connection to its own runtime or thread.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::greeting::{self, MAGIC, Refusal, is_hang_up};
use super::released::{self, FIRST_BYTES};
use super::secret::End;
use super::{BlockingConnection, Peers, Service, renewal};
use crate::listener::linger;
use crate::tls::NodeTls;
use crate::{Clients, Connection, Options, serve_clients, told_to_stop};

/// Connections that are being greeted at a time, and how long each may take, including TLS. One more closes the oldest.
const GREETINGS_MAX: usize = 1024;
const GREETING_WAIT_MAX: Duration = Duration::from_secs(20);

/// Connections that wait for one service, such as while it starts.
const WAITING_MAX: usize = 1024;

/// Pause between two looks at first bytes that arrive in pieces.
const PEEK_AGAIN: Duration = Duration::from_millis(20);

/// A greeted connection, and where it comes from.
type Accepted = (Connection, SocketAddr);

type Queues = Mutex<HashMap<Service, mpsc::Sender<Accepted>>>;

/// The port of this node. It listens until it and all its [`Incoming`]s are dropped.
pub struct Port {
    listening: Arc<Listening>,
    untaken: Mutex<HashMap<Service, mpsc::Receiver<Accepted>>>,
}

struct Listening {
    address: SocketAddr,
    queues: Arc<Queues>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

/// The connections for one service. Once the last clone is dropped, the port refuses that service.
#[derive(Clone)]
pub struct Incoming {
    service: Service,
    queue: Arc<tokio::sync::Mutex<mpsc::Receiver<Accepted>>>,
    listening: Arc<Listening>,
}

impl Port {
    /// Accepts nodes that have the credentials of `peers`.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn open(listener: std::net::TcpListener, peers: &Peers) -> io::Result<Port> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let queues = Arc::new(Queues::default());
        let mut untaken = HashMap::new();
        for service in Service::ALL {
            let (sender, receiver) = mpsc::channel(WAITING_MAX);
            queues.lock().insert(service, sender);
            untaken.insert(service, receiver);
        }
        let (stop, stopped) = watch::channel(false);
        let (started, start) = std::sync::mpsc::sync_channel(1);
        let acceptor = Acceptor { peers: peers.clone(), queues: Arc::clone(&queues) };
        // The runtime lives and ends on that thread: the caller may be on a thread of another one.
        let thread = thread::Builder::new().name("cluster-port".into()).spawn(move || {
            let listen = || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
                Ok((runtime, listener))
            };
            match listen() {
                Ok((runtime, listener)) => {
                    let _ = started.send(Ok(()));
                    runtime.block_on(acceptor.run(listener, stopped));
                }
                Err(error) => drop(started.send(io::Result::Err(error))),
            }
        })?;
        start.recv().map_err(io::Error::other)??;
        let listening = Listening { address, queues, stop, thread: Some(thread) };
        Ok(Port { listening: Arc::new(listening), untaken: Mutex::new(untaken) })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.listening.address
    }

    /// The connections for a service, with those that have waited for it.
    ///
    /// # Panics
    /// When asked twice for the same service.
    #[must_use]
    pub fn incoming(&self, service: Service) -> Incoming {
        let queue = self.untaken.lock().remove(&service).expect("a service is started once");
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        Incoming { service, queue, listening: Arc::clone(&self.listening) }
    }
}

impl Drop for Listening {
    /// Returns when the address is free again.
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Incoming {
    /// Where the port listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.listening.address
    }

    /// The next connection, moved to the caller's runtime. Cancel safe.
    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        let Some((mut connection, from)) = self.queue.lock().await.recv().await else {
            return std::future::pending().await;
        };
        let socket = connection.socket();
        // The keyring knows the socket by its descriptor, so the duplicate only stands in while it moves.
        let duplicate = TcpStream::from_std(SockRef::from(&*socket).try_clone()?.into())?;
        *socket = TcpStream::from_std(std::mem::replace(socket, duplicate).into_std()?)?;
        Ok((connection, from))
    }

    /// The next connection, for a thread that is in no runtime. `None` after [`Incoming::close`].
    #[must_use]
    pub fn accept_blocking(&self) -> Option<io::Result<BlockingConnection>> {
        let (connection, _) = self.queue.blocking_lock().blocking_recv()?;
        Some(BlockingConnection::new(connection))
    }

    /// Has the port refuse the service from now on.
    pub fn close(&self) {
        self.listening.queues.lock().remove(&self.service);
    }
}

/// What the port's thread works with.
#[derive(Clone)]
struct Acceptor {
    peers: Peers,
    queues: Arc<Queues>,
}

impl Acceptor {
    async fn run(self, listener: TcpListener, stop: watch::Receiver<bool>) {
        let options = Options {
            tls: self.peers.credentials().tls.as_ref().map(NodeTls::listener),
            plain_refusal: &released::TLS_NEEDED,
            // A node that is refused tries again and again.
            limits_error_log: true,
            ..Options::for_nodes("cluster", GREETINGS_MAX, Clients::default())
        };
        tokio::spawn(renewal::run(self.peers.clone()));
        // A connection stays a newcomer for as long as it is here.
        let session = move |connection, from, mut stop, _newcomer| {
            let acceptor = self.clone();
            async move {
                tokio::select! {
                    () = told_to_stop(&mut stop) => Ok(()),
                    passed = acceptor.pass_on(connection, from) => passed,
                }
            }
        };
        serve_clients(listener, options, Some(GREETING_WAIT_MAX), stop, session).await;
    }

    /// Greets a node, and gives its connection to the service.
    async fn pass_on(&self, mut connection: Connection, from: SocketAddr) -> io::Result<()> {
        // Nodes connect without a byte to see whether this process is there.
        let Some(first) = peek(&mut connection).await? else { return Ok(()) };
        let place = if first.starts_with(&MAGIC) {
            let keyring = &self.peers.credentials().keyring;
            let reserve = |service| match service {
                Service::Renewal => Some(None),
                _ => self.reserve(service).map(Some),
            };
            let secrets = keyring.secrets();
            let greeted = self.peers.greeter(&secrets).respond(&mut connection, reserve).await?;
            if let Err(Refusal::OtherCluster) = greeted {
                self.peers.note_foreign_call(from.ip());
            }
            let (place, proven) = greeted?;
            let Some(place) = place else {
                let secret = proven.ok_or(Refusal::OneSecret)?.secret;
                return renewal::respond(keyring, connection, &secret).await;
            };
            keyring.register(&mut connection, End::Accepting, proven)?;
            place
        } else {
            let service = released::service_of(&first).ok_or_else(greeting::no_node)?;
            if let Err(refusal) = self.peers.check_without_greeting() {
                if service == Service::Metadata {
                    connection.write_all(&released::UPGRADE_NEEDED).await?;
                    linger(connection).await;
                }
                return Err(refusal.into());
            }
            self.reserve(service).ok_or(Refusal::Unavailable)?
        };
        place.send((connection, from));
        Ok(())
    }

    fn reserve(&self, service: Service) -> Option<mpsc::OwnedPermit<Accepted>> {
        self.queues.lock().get(&service)?.clone().try_reserve_owned().ok()
    }
}

/// The first bytes, which stay unread; `None` if the connection ends before any.
async fn peek(connection: &mut Connection) -> io::Result<Option<[u8; FIRST_BYTES]>> {
    match connection {
        Connection::Tls(stream) => match stream.fill_buf().await {
            Ok([]) => Ok(None),
            // A node writes them at once, so they are in one record.
            Ok(record) => record.first_chunk().copied().map(Some).ok_or_else(greeting::no_node),
            Err(error) if is_hang_up(&error) => Ok(None),
            Err(error) => Err(error),
        },
        plain => loop {
            let mut first = [0; FIRST_BYTES];
            match plain.socket().peek(&mut first).await? {
                0 => return Ok(None),
                FIRST_BYTES => return Ok(Some(first)),
                _ => sleep(PEEK_AGAIN).await,
            }
        },
    }
}
