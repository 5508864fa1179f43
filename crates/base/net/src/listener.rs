//! Accepting: each connection gets a session of its own, until told to stop.

use std::collections::HashMap;
use std::fmt::Display;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::clients::{Kind, Place};
use crate::peer::Incoming;
use crate::presence::Presence;
use crate::repoll::repolled;
use crate::tls::{HANDSHAKE_START, NodeFault, READY, Tls, TlsFault};
use crate::usage::Listed;
use crate::{Clients, Connection, FIRST_BYTES, Newcomer, Outcomes, Protocol, probe};

/// Pause after an accept that failed, such as for want of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// At most one log line in this time says that clients are turned away, or why those of one address are.
const REFUSALS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What [`Outcomes`] calls a client's attempt to connect.
const CONNECTION: &str = "connection";

/// Addresses and reasons that are remembered for that; others are not logged.
const SAID_MAX: usize = 1024;

/// How long a client may take to agree on TLS; without TLS, how long its first bytes are waited for
/// before it gets its session anyway.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// How long answers that are on their way may take when the listener stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client that is refused may take to hear so.
const REFUSAL_MAX: Duration = Duration::from_secs(2);

/// Bytes read from a client that is refused, so that it sees the refusal.
const REFUSED_BYTES_MAX: u64 = 64 << 10;

/// Bytes of answers that may wait in a socket until the client has room for them.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// A listener at work. Boxed, because an `async fn` is compiled in the crate that awaits it: all sessions would be compiled in
/// the node's crate, and without the optimisation of their own.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Begins the session of a connection. Not generic, so that all listeners share the code that accepts.
type Sessions =
    dyn Fn(Connection, SocketAddr, watch::Receiver<bool>, Newcomer) -> Session + Send + Sync;
type Session = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// How a listener behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// What is spoken here, for log lines.
    pub protocol: &'static str,
    /// Connections at a time; one more closes the oldest [`Newcomer`], or else is closed at once.
    pub connections_max: usize,
    /// Counts the connections, and limits those of all listeners together.
    pub clients: Clients,
    /// Whether its connections are accepted even if there are too many clients: those of operators.
    pub is_reserved: bool,
    /// The certificate; without one nothing is encrypted.
    pub tls: Option<Tls>,
    /// What is said, in the protocol's own form, to a client that does not begin with TLS where it
    /// has to; nothing when empty. The connection is closed then.
    pub plain_refusal: &'static [u8],
    /// Whether sessions from one address that fail in the same way are logged only now and then.
    pub limits_error_log: bool,
}

impl Options {
    /// For a service on the port between nodes. Its connections are accepted however many clients there are.
    #[must_use]
    pub fn for_nodes(protocol: &'static str, connections_max: usize, clients: Clients) -> Options {
        Options {
            protocol,
            connections_max,
            clients,
            is_reserved: true,
            tls: None,
            plain_refusal: b"",
            limits_error_log: false,
        }
    }

    /// Whether it serves the admin API, to operators or to the nodes that ask on their behalf.
    fn is_for_operators(&self) -> bool {
        self.is_reserved && (self.is_for_clients() || self.protocol == "api-nodes")
    }

    /// Whether clients and operators connect here, and not other nodes.
    fn is_for_clients(&self) -> bool {
        !self.is_reserved || Protocol::Http.is_of(self.protocol)
    }
}

/// Where the connections of a listener come from.
pub enum Source {
    /// A socket of its own.
    Socket(TcpListener),
    /// The port between nodes, which has seen to TLS already.
    Port(Incoming),
}

impl From<TcpListener> for Source {
    fn from(socket: TcpListener) -> Source {
        Source::Socket(socket)
    }
}

impl From<Incoming> for Source {
    fn from(incoming: Incoming) -> Source {
        Source::Port(incoming)
    }
}

/// A connection that has no session yet.
enum Accepted {
    Socket(TcpStream),
    Greeted(Connection),
}

impl Source {
    /// Cancel safe.
    async fn accept(&self) -> io::Result<(Accepted, SocketAddr)> {
        match self {
            Source::Socket(socket) => {
                let (socket, peer) = socket.accept().await?;
                Ok((Accepted::Socket(socket), peer))
            }
            Source::Port(incoming) => {
                let (connection, peer) = incoming.accept().await?;
                Ok((Accepted::Greeted(connection), peer))
            }
        }
    }
}

/// Why there was no session.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("no TLS was agreed on: {0}")]
    Failed(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] TlsFault),
    #[error("the client does not speak TLS, and this listener accepts nothing else")]
    Plain,
    #[error(transparent)]
    OfNode(NodeFault),
    #[error(
        "the client speaks TLS, and this listener has no certificate: connect without TLS, or set one"
    )]
    Tls,
    #[error(
        "the client speaks {0}, which is not spoken here: it has the address of another listener"
    )]
    Foreign(Protocol),
    #[error("the client did not agree on TLS within {HANDSHAKE_MAX:?}")]
    Slow,
    #[error("another node has asked who listens here")]
    Probe,
}

/// Why a [`Newcomer`] was closed.
#[derive(Debug, thiserror::Error)]
enum Dismissed {
    #[error("the client did not log in within the limit of {0:?}")]
    Late(Duration),
    #[error("there are too many connections, and this is the oldest without a login or a request")]
    Evicted,
}

/// Waits until `stop` becomes true or its sender is gone. Cancel safe.
pub async fn told_to_stop(stop: &mut watch::Receiver<bool>) {
    // The guard that comes back must not live across an await of the caller.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Gives each connection of `source` a session until `stop` becomes true or its sender is gone; then
/// accepts no more, gives sessions, which are to watch `stop` themselves, a few seconds to end, and
/// returns. Small-packet delay is turned off on every connection.
///
/// For connections that need no login, such as those that the port between nodes has greeted.
pub fn serve<S, F, E>(
    source: impl Into<Source>,
    options: Options,
    stop: watch::Receiver<bool>,
    session: S,
) -> Serving
where
    S: Fn(Connection, SocketAddr, watch::Receiver<bool>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    let session = move |connection, peer, stop, newcomer: Newcomer| {
        newcomer.admit();
        session(connection, peer, stop)
    };
    serve_clients(source, options, None, stop, session)
}

/// As [`serve`], but a connection is a [`Newcomer`] until its session admits it. `login_time_max` is given if clients
/// have to log in, usually as [`LOGIN_TIME_MAX`](crate::LOGIN_TIME_MAX).
pub fn serve_clients<S, F, E>(
    source: impl Into<Source>,
    options: Options,
    login_time_max: Option<Duration>,
    stop: watch::Receiver<bool>,
    session: S,
) -> Serving
where
    S: Fn(Connection, SocketAddr, watch::Receiver<bool>, Newcomer) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    let session = Arc::new(session);
    let sessions = move |connection, peer, stop, newcomer| -> Session {
        let session = session.clone();
        Box::pin(async move {
            session(connection, peer, stop, newcomer).await.map_err(|error| error.to_string())
        })
    };
    listen(source.into(), options, login_time_max, stop, Arc::new(sessions))
}

/// Not generic, so that [`accept`] is compiled in this crate.
fn listen(
    source: Source,
    options: Options,
    login_time_max: Option<Duration>,
    stop: watch::Receiver<bool>,
    session: Arc<Sessions>,
) -> Serving {
    Box::pin(accept(source, options, login_time_max, stop, session))
}

async fn accept(
    source: Source,
    options: Options,
    login_time_max: Option<Duration>,
    mut stop: watch::Receiver<bool>,
    session: Arc<Sessions>,
) {
    let options = Arc::new(options);
    let kind = Kind { is_reserved: options.is_reserved, needs_login: login_time_max.is_some() };
    let gate = options.clients.gate(options.protocol, options.connections_max, kind);
    let said = Arc::new(Said::default());
    let outcomes = options.clients.outcomes.clone();
    let mut turned_away =
        TurnedAway { protocol: options.protocol, outcomes, said: None, unsaid: 0 };
    let mut sessions = JoinSet::new();
    let session_stop = stop.clone();
    loop {
        tokio::select! {
            () = told_to_stop(&mut stop) => break,
            Some(_) = sessions.join_next() => {}
            accepted = source.accept() => match accepted {
                Ok((accepted, peer)) => {
                    // Before the gate, so that a client shows even if it is always refused.
                    let listed = options.is_for_clients().then(|| options.clients.usage.open(options.protocol, peer));
                    let entered = match gate.enter() {
                        Ok(entered) => entered,
                        Err(why) => {
                            turned_away.one_more(&why.to_string());
                            continue;
                        }
                    };
                    options.clients.outcomes.succeeded((options.protocol, CONNECTION));
                    let meter = listed.as_ref().map(|it| it.meter.clone());
                    let newcomer = Newcomer { place: Some(entered.0.clone()), meter };
                    // A greeted node never makes room, not even before its task has run.
                    if matches!(accepted, Accepted::Greeted(_)) {
                        newcomer.admit();
                    }
                    let (options, said, session) = (options.clone(), said.clone(), session.clone());
                    let session = move |connection, peer, stop| session(newcomer.counted(connection), peer, stop, newcomer);
                    let stop = session_stop.clone();
                    sessions.spawn(async move {
                        let served = std::pin::pin!(one(&options, &said, (accepted, listed), peer, stop, session));
                        if let Err(error) = unless_dismissed(served, &entered.0, login_time_max).await
                            && said.is_news(peer.ip(), error.to_string())
                        {
                            tracing::info!(protocol = options.protocol, %peer, %error, "connection closed");
                        }
                        drop(entered);
                    });
                }
                Err(error) => {
                    turned_away.one_more(&error.to_string());
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
    drop(source);
    let drained = async { while sessions.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        sessions.shutdown().await;
    }
}

/// Serves a connection to its end, unless it is too late or has to make room before it is admitted.
async fn unless_dismissed(
    mut served: Pin<&mut impl Future<Output = ()>>,
    place: &Place,
    login_time_max: Option<Duration>,
) -> Result<(), Dismissed> {
    let is_admitted = async {
        let Some(max) = login_time_max else { return Ok(place.is_admitted().await) };
        tokio::time::timeout(max, place.is_admitted())
            .await
            .map_err(|_elapsed| Dismissed::Late(max))
    };
    tokio::select! {
        () = &mut served => return Ok(()),
        is_admitted = is_admitted => if !is_admitted? {
            return Err(Dismissed::Evicted);
        },
    }
    repolled(served).await;
    Ok(())
}

/// Clients that got no session, for the log: they may come by the thousand.
struct TurnedAway {
    protocol: &'static str,
    outcomes: Arc<Outcomes>,
    said: Option<Instant>,
    /// How many since then.
    unsaid: usize,
}

impl TurnedAway {
    fn one_more(&mut self, why: &str) {
        self.outcomes.failed((self.protocol, CONNECTION), &why);
        self.unsaid += 1;
        if self.said.is_none_or(|said| said.elapsed() >= REFUSALS_LOG_INTERVAL) {
            let (protocol, clients) = (self.protocol, self.unsaid);
            tracing::warn!(protocol, clients, why, "client connections were refused");
            (self.said, self.unsaid) = (Some(Instant::now()), 0);
        }
    }
}

/// Why connections did not begin, for the log: some clients try again without a pause.
#[derive(Default)]
pub(crate) struct Said(Mutex<HashMap<(IpAddr, String), Instant>>);

impl Said {
    /// Whether the log has not said so of this address for a while.
    pub(crate) fn is_news(&self, peer: IpAddr, why: String) -> bool {
        let mut said = self.0.lock();
        said.retain(|_, when| when.elapsed() < REFUSALS_LOG_INTERVAL);
        let is_news = said.len() < SAID_MAX && !said.contains_key(&(peer, why.clone()));
        if is_news {
            said.insert((peer, why), Instant::now());
        }
        is_news
    }
}

/// One connection from its first byte to its last.
async fn one(
    options: &Options,
    said: &Said,
    (accepted, listed): (Accepted, Option<Listed>),
    peer: SocketAddr,
    mut stop: watch::Receiver<bool>,
    session: impl FnOnce(Connection, SocketAddr, watch::Receiver<bool>) -> Session,
) {
    let protocol = options.protocol;
    let begun = async {
        match accepted {
            Accepted::Socket(socket) => begin(options, socket, peer).await,
            Accepted::Greeted(connection) => Ok(connection),
        }
    };
    let begun = tokio::select! {
        () = told_to_stop(&mut stop) => return,
        begun = begun => begun,
    };
    let mut connection = match begun {
        Ok(connection) => connection,
        Err(HandshakeError::Probe) => return listed.into_iter().for_each(Listed::forget),
        Err(error) => {
            if said.is_news(peer.ip(), error.to_string()) {
                tracing::info!(protocol, %peer, %error, "connection closed");
            }
            return;
        }
    };
    let presence = Presence::of(&mut connection);
    let registered =
        (!options.is_for_operators()).then(|| options.clients.suspension.register(presence));
    if matches!(registered, Some(None)) {
        return;
    }
    match presence.scope(session(connection, peer, stop)).await {
        Ok(()) => tracing::debug!(protocol, %peer, "connection ended"),
        Err(error) if options.limits_error_log && !said.is_news(peer.ip(), error.clone()) => {}
        Err(error) => tracing::info!(protocol, %peer, %error, "connection closed"),
    }
}

/// Sets a new socket up, and agrees on TLS if the listener has a certificate.
async fn begin(
    options: &Options,
    socket: TcpStream,
    peer: SocketAddr,
) -> Result<Connection, HandshakeError> {
    let protocol = options.protocol;
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(protocol, %peer, %error, "could not turn off small-packet delay");
    }
    // Otherwise the system takes megabytes of an answer that a client leaves lying, on no budget. What is on its way
    // does not count, so clients far away are as fast as before.
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::debug!(protocol, %peer, %error, "could not limit the socket's unsent bytes");
    }
    match &options.tls {
        None => hear(options, socket).await,
        Some(tls) => {
            let agreed = tokio::time::timeout(HANDSHAKE_MAX, shake_hands(options, tls, socket));
            agreed.await.unwrap_or(Err(HandshakeError::Slow))
        }
    }
}

/// Turns away a client that begins with another listener's protocol.
async fn hear(options: &Options, socket: TcpStream) -> Result<Connection, HandshakeError> {
    let mut first = [0; FIRST_BYTES];
    let heard = tokio::time::timeout(HANDSHAKE_MAX, socket.peek(&mut first)).await;
    // A socket that fails fails the session, too.
    let seen = heard.map_or(0, Result::unwrap_or_default);
    if first == probe::START {
        let name = options.clients.node_name.get().copied();
        let _ = tokio::time::timeout(REFUSAL_MAX, probe::respond(socket, name)).await;
        return Err(HandshakeError::Probe);
    }
    match Protocol::of(&first[..seen]) {
        Some(foreign) if !foreign.is_of(options.protocol) => {
            let answer = http_refusal(options, foreign).unwrap_or_default();
            refuse(socket, answer.as_bytes()).await;
            Err(match foreign {
                Protocol::Tls => HandshakeError::Tls,
                _ => HandshakeError::Foreign(foreign),
            })
        }
        _ => Ok(Connection::Plain(socket)),
    }
}

/// Agrees on TLS, or tells the client that it has to.
async fn shake_hands(
    options: &Options,
    tls: &Tls,
    socket: TcpStream,
) -> Result<Connection, HandshakeError> {
    let mut first = [0; FIRST_BYTES];
    let seen = socket.peek(&mut first).await?;
    if seen == 0 {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    let start = seen.min(HANDSHAKE_START.len());
    if first[..start] != HANDSHAKE_START[..start] {
        if tls.is_optional || first == probe::START {
            return hear(options, socket).await;
        }
        let spoken = Protocol::of(&first[..seen]);
        let answer = spoken.and_then(|spoken| http_refusal(options, spoken));
        refuse(socket, answer.as_ref().map_or(options.plain_refusal, String::as_bytes)).await;
        return Err(match tls.is_for_nodes {
            true => HandshakeError::OfNode(NodeFault::Plain),
            false => HandshakeError::Plain,
        });
    }
    let accepted = tls.acceptor().accept(socket).await;
    if !tls.is_for_nodes {
        return Ok(Connection::Tls(Box::new(accepted.map_err(TlsFault::of_client)?.into())));
    }
    let mut stream = accepted.map_err(NodeFault::explain)?;
    stream.write_all(&READY).await?;
    stream.flush().await?;
    Ok(Connection::Tls(Box::new(stream.into())))
}

/// What a browser, `curl` or a health check is told at a port that does not speak HTTP; clients of the
/// other protocols understand a closed connection better than any answer.
fn http_refusal(options: &Options, spoken: Protocol) -> Option<String> {
    let protocol = options.protocol;
    if spoken != Protocol::Http || spoken.is_of(protocol) {
        return None;
    }
    let body =
        format!("{{\"error\":\"this is the {protocol} listener, which does not speak HTTP\"}}\n");
    let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close";
    Some(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
}

/// Says a last word, if the client is still there to hear it.
async fn refuse(mut socket: TcpStream, answer: &[u8]) {
    if tokio::time::timeout(REFUSAL_MAX, socket.write_all(answer)).await.is_ok() {
        linger(socket).await;
    }
}

/// Ends a connection so that what was written arrives: a socket that is closed with bytes unread takes that back.
pub(crate) async fn linger(mut socket: impl AsyncRead + AsyncWrite + Unpin) {
    let ended = async {
        socket.shutdown().await?;
        tokio::io::copy(&mut socket.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(REFUSAL_MAX, ended).await;
}
