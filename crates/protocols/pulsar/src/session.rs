//! One connection: commands in, answers and messages out. Owns who the client is, and its producers and consumers; what
//! the commands mean is in `requests`, `lookups`, `produce`, `consume`, `transact` and `watchers`. `input` reads them,
//! `deferred` batches their work, `opening` and `prefetch` hold back what needs the metadata or remote storage, `responses`
//! orders what takes a while, and `metered` counts them.

mod consume;
mod deferred;
mod input;
mod lookups;
mod metered;
mod opening;
mod prefetch;
mod produce;
mod requests;
mod responses;
pub(crate) mod rights;
mod schemas;
mod sequences;
mod transact;
mod validate;
mod watchers;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use thetis_access::Caller;
use thetis_access::rights::Protocol;
use thetis_cursor::ConsumerId;
use thetis_net::memory::{STALL_MAX, TooSlow};
use thetis_net::tls::Tls;
use thetis_net::window::Window;
use thetis_net::{Connection, LOGIN_TIME_MAX, Newcomer, Serving};
use thetis_records::pulsar::KeyValue;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::allowance::Charge;
use crate::error::Refused;
use crate::front::Front;
use crate::login::{self, Identity, Offer};
use crate::outbox::Outbox;
use crate::partition::Peer;
use crate::partition::subscription::Subscription;
use crate::partition::subscription::leaving::keep_start;
use crate::runtime;
use crate::wire::{
    AuthChallenge, AuthData, Command, Connect, Connected, FeatureFlags, Frame, FrameError,
    ServerError,
};
use produce::Writer;

/// Messages of one queue, and other requests of one connection, that may be unanswered whatever their size. See [`Window`].
const ASSURED_REQUESTS: usize = 1_000;

/// Bytes that are kept of a client's version; each of its producers and consumers has a copy.
const VERSION_BYTES_MAX: usize = 128;

/// Producers and consumers above which a connection ends on a thread that serves nobody else.
const QUICK_ENDPOINTS_MAX: usize = 1_000;

/// How long a client waits that did not prove who it is: trying out passwords takes that much longer.
pub(crate) const DENIAL_DELAY: Duration = Duration::from_millis(100);

/// The challenge that has a client show a new token.
const REFRESH: &str = "PulsarAuthRefresh";

/// Seconds that it has for that.
const REFRESH_SECONDS_MAX: i64 = 10;

/// The newest version of the protocol that is spoken here.
const PROTOCOL_VERSION: i32 = 21;

/// Why a connection was closed by this side.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("the socket failed: {0}")]
    Io(#[from] std::io::Error),
    #[error("bad frame: {0}")]
    Frame(#[from] FrameError),
    #[error("nothing was received for {0:?}, not even a response to a ping")]
    Silent(Duration),
    #[error(transparent)]
    TooSlow(#[from] TooSlow),
    #[error("the client has not read its responses for {STALL_MAX:?}")]
    Unread,
    #[error(
        "others need the memory (clients.memory), and the client has read nothing for {STALL_MAX:?}"
    )]
    Stalled,
    #[error("the client did not identify itself")]
    Unconnected,
    #[error("the client did not authenticate")]
    Denied,
    #[error("a message for an unknown producer")]
    NoProducer,
}

/// Serves `front` on a bound socket until `stop` becomes true or its sender is gone; with `tls`, to clients that speak TLS.
pub fn serve(
    front: Arc<Front>,
    socket: TcpListener,
    tls: Option<Tls>,
    stop: watch::Receiver<bool>,
) -> Serving {
    let options = thetis_net::Options {
        protocol: "pulsar",
        connections_max: front.settings.connections_max,
        clients: front.settings.clients.clone(),
        is_reserved: false,
        tls,
        plain_refusal: b"",
        limits_error_log: false,
    };
    front.inflow.start_sampling();
    let login_time_max = front.settings.authenticates.then_some(LOGIN_TIME_MAX);
    let session = move |connection: Connection, peer: SocketAddr, stop, newcomer| {
        let host = peer.ip().to_canonical().to_string();
        let origin = Origin { host, subject: connection.subject(), user: None, newcomer };
        run(front.clone(), connection, origin, stop)
    };
    thetis_net::serve_clients(socket, options, login_time_max, stop, session)
}

/// Serves one client on a connection that is no socket, as the simulation has them.
pub async fn serve_connection(
    front: Arc<Front>,
    connection: impl AsyncRead + AsyncWrite,
    host: String,
    stop: watch::Receiver<bool>,
) {
    if let Err(error) = run(front, connection, Origin { host, ..Origin::default() }, stop).await {
        tracing::debug!(%error, "a connection was closed");
    }
}

/// What is known of a client before its first command.
#[derive(Default)]
struct Origin {
    host: String,
    /// The name in its certificate.
    subject: Option<String>,
    /// Who it is, if a gateway has authenticated it.
    user: Option<Identity>,
    newcomer: Newcomer,
}

/// Serves the connection of a gateway with the rights of its client. It begins without `Connect`.
pub(crate) async fn run_for(
    front: Arc<Front>,
    connection: impl AsyncRead + AsyncWrite,
    identity: Identity,
    stop: watch::Receiver<bool>,
) -> Result<(), SessionError> {
    let origin = Origin { host: identity.host.clone(), user: Some(identity), ..Origin::default() };
    run(front, connection, origin, stop).await
}

async fn run(
    front: Arc<Front>,
    connection: impl AsyncRead + AsyncWrite,
    origin: Origin,
    stop: watch::Receiver<bool>,
) -> Result<(), SessionError> {
    let Origin { host, subject, user, newcomer } = origin;
    let (reader, writer) = tokio::io::split(connection);
    let (outbox, mut packets) = Outbox::new(&front.allowances.sending);
    let (waiting, prefetched) = prefetch::WaitingCommands::new();
    let mut session = Session {
        waiting,
        openings: opening::Openings::default(),
        window: Window::new(ASSURED_REQUESTS, &front.settings.clients.account),
        front,
        outbox: outbox.clone(),
        responses: responses::Responses::default(),
        deferred: deferred::Deferred::default(),
        sequences: sequences::SequenceLoader::default(),
        host,
        caller: None,
        rules_checked: 0,
        outdated_since: None,
        namespaces_checked: 0,
        subject,
        version: String::new(),
        proof: Proof::default(),
        newcomer,
        stalled: None,
        lookups: None,
        watchers: HashMap::new(),
        watchers_turn: Arc::default(),
        joined: HashMap::new(),
        producers: BTreeMap::new(),
        consumers: BTreeMap::new(),
    };
    if let Some(user) = user {
        session.caller = Some(Arc::new(user.caller(&session.front.settings.access)));
        // The gateway closes the connection when the token expires.
        session.proof.expires = login::NEVER;
        session.version = "WebSocket".to_owned();
    }
    let known = Arc::downgrade(&outbox);
    drop(outbox);
    let writes = packets.write(&known, writer);
    tokio::pin!(writes);
    let first =
        runtime::either(writes.as_mut(), pin!(session.serve(reader, prefetched, stop.clone())))
            .await;
    let read = match first {
        Either::Left(written) => {
            session.end();
            session.submit().await;
            session.responses.abort();
            return Ok(written?);
        }
        Either::Right(read) => read,
    };
    let is_stopping = *stop.borrow();
    if is_stopping {
        session.save_readers().await;
    }
    session.end();
    // No more requests; what was sent before is still answered.
    drop(session);
    if matches!(read, Err(SessionError::Unread | SessionError::Stalled)) {
        return read;
    }
    runtime::timeout(STALL_MAX, writes).await.map_err(|_| SessionError::Unread)??;
    read
}

/// How long a client counts as the user that it has proved to be.
#[derive(Default)]
struct Proof {
    /// Of the client itself, also if that is a proxy.
    user: Identity,
    method: String,
    /// In seconds since 1970.
    expires: i64,
    /// Whether the client can be asked for another one, and has not been asked yet.
    is_renewable: bool,
}

struct Session {
    front: Arc<Front>,
    outbox: Arc<Outbox>,
    responses: responses::Responses,
    deferred: deferred::Deferred,
    openings: opening::Openings,
    waiting: prefetch::WaitingCommands,
    sequences: sequences::SequenceLoader,
    /// Limits the responses to come, except receipts.
    window: Window,
    host: String,
    /// Who it is; none before it has said so.
    caller: Option<Arc<Caller>>,
    /// The generation of the rules under which its producers and consumers were last checked.
    rules_checked: u64,
    /// Since when the node may have missed a change of the client's rights.
    outdated_since: Option<Duration>,
    /// The generation of the policies of namespaces under which they were last checked.
    namespaces_checked: u64,
    /// The name in its certificate.
    subject: Option<String>,
    /// Which client it is.
    version: String,
    proof: Proof,
    newcomer: Newcomer,
    /// What it had read when it was first found to keep memory that others need, and when that was.
    stalled: Option<(usize, Duration)>,
    /// From the first lookup that has to wait.
    lookups: Option<lookups::Lookups>,
    watchers: HashMap<u64, tokio::task::JoinHandle<()>>,
    watchers_turn: Arc<tokio::sync::Mutex<()>>,
    joined: transact::Joined,
    producers: BTreeMap<u64, Writer>,
    consumers: BTreeMap<u64, (ConsumerId, Arc<Subscription>, Charge)>,
}

impl Session {
    async fn take(&mut self, frame: Frame) -> Result<(), SessionError> {
        let Frame { r#type, command, message } = frame;
        self.newcomer.count_request();
        // A frame may have waited long since it arrived.
        self.check_rights();
        if self.outdated_since.is_some() {
            Box::pin(self.await_current_rights()).await;
        }
        self.check_subscriptions();
        match (command, &self.caller) {
            (Some(Command::Connect(connect)), None) => self.connect(connect).await,
            (Some(Command::AuthResponse(said)), Some(_)) => {
                self.renew(said.response.unwrap_or_default()).await
            }
            (Some(Command::Pong(_)), _) => Ok(()),
            (_, None) => Err(SessionError::Unconnected),
            (Some(Command::Send(send)), Some(_)) => self.send(send, message).await,
            (Some(Command::Ack(ack)), Some(_)) if deferred::can_defer(&ack) => {
                self.defer_ack(&ack);
                Ok(())
            }
            (Some(command), Some(caller)) => {
                let caller = caller.clone();
                self.act(command, &caller).await;
                Ok(())
            }
            (None, _) => {
                // A client that waits for an answer goes on without what it asked for.
                tracing::debug!(r#type, "a command is not served");
                Ok(())
            }
        }
    }

    async fn connect(&mut self, connect: Connect) -> Result<(), SessionError> {
        self.newcomer.name_client(&connect.client_version);
        let method = connect.auth_method_name.as_deref().unwrap_or_default();
        let data = connect.auth_data.as_deref().unwrap_or_default();
        let original = connect.original_principal.as_deref();
        let (user, expires, identity) = match self.identify(method, data, original).await {
            Ok(identified) => identified,
            Err(refused) => return self.turn_away(refused).await,
        };
        let caller = self.caller.insert(Arc::new(identity.caller(&self.front.settings.access)));
        self.newcomer.name_user(caller.user());
        let is_renewable = connect.feature_flags.is_some_and(|it| it.supports_auth_refresh());
        self.proof = Proof { user, method: method.to_owned(), expires, is_renewable };
        self.newcomer.admit();
        let kept = connect.client_version.floor_char_boundary(VERSION_BYTES_MAX);
        self.version = connect.client_version[..kept].to_owned();
        let version = connect.protocol_version.unwrap_or(0).min(PROTOCOL_VERSION);
        self.outbox.send(&Command::Connected(Connected {
            server_version: format!("Thetis {}", env!("CARGO_PKG_VERSION")),
            protocol_version: Some(version),
            max_message_size: i32::try_from(self.front.settings.message_bytes_max).ok(),
            feature_flags: Some(FeatureFlags {
                supports_partial_producer: Some(true),
                supports_topic_watchers: Some(true),
                supports_metadata_without_creation: Some(true),
                ..FeatureFlags::default()
            }),
        }));
        Ok(())
    }

    /// The user that the client proves to be, until when, and for whom it acts.
    async fn identify(
        &self,
        method: &str,
        data: &[u8],
        original: Option<&str>,
    ) -> Result<(Identity, i64, Identity), Refused> {
        let settings = &self.front.settings;
        let (user, expires) = self.offer(method, data).check(settings).await.ok_or_else(|| {
            match settings.access.doubt_about_logins() {
                Some(doubt) => Refused::new(ServerError::ServiceNotReady, doubt),
                None => Refused::new(
                    ServerError::AuthenticationError,
                    "the client did not authenticate",
                ),
            }
        })?;
        Ok((user.clone(), expires, user.acting_for(original, &settings.access, Protocol::Pulsar)?))
    }

    fn offer<'a>(&'a self, method: &'a str, data: &'a [u8]) -> Offer<'a> {
        let subject = self.subject.as_deref();
        Offer { protocol: Protocol::Pulsar, host: &self.host, method, data, subject }
    }

    async fn turn_away(&self, refused: Refused) -> Result<(), SessionError> {
        tokio::time::sleep(DENIAL_DELAY).await;
        // It hears that before the connection ends.
        self.outbox.refuse(u64::MAX, refused);
        tokio::time::sleep(DENIAL_DELAY).await;
        Err(SessionError::Denied)
    }

    fn now_ms(&self) -> i64 {
        self.front.catalog.environment().clock.wall_ms()
    }

    /// Asks a client whose token has expired for a new one, and ends the session if none comes.
    fn check_proof(&mut self) -> Result<(), SessionError> {
        let now = self.now_ms() / 1_000;
        if self.caller.is_none() || now <= self.proof.expires {
            return Ok(());
        }
        if !std::mem::take(&mut self.proof.is_renewable) {
            return Err(SessionError::Denied);
        }
        self.proof.expires = now + REFRESH_SECONDS_MAX;
        let challenge = AuthData {
            auth_method_name: Some(self.proof.method.clone()),
            auth_data: Some(REFRESH.into()),
        };
        self.outbox.send(&Command::AuthChallenge(AuthChallenge { challenge: Some(challenge) }));
        Ok(())
    }

    /// Takes a new token of the same user. If its groups differ the session ends, and the client connects with its new rights.
    async fn renew(&mut self, said: AuthData) -> Result<(), SessionError> {
        let data = said.auth_data.unwrap_or_default();
        let proved = self.offer(&self.proof.method, &data).check(&self.front.settings).await;
        let proved = proved.filter(|(user, _)| *user == self.proof.user);
        let (_, expires) = proved.ok_or(SessionError::Denied)?;
        // Clocks differ, so a token may be accepted that has just expired. The client is not asked again at once.
        self.proof.expires = expires.max(self.now_ms() / 1_000);
        self.proof.is_renewable = true;
        Ok(())
    }

    fn peer(&self, metadata: Vec<KeyValue>) -> Peer {
        Peer {
            host: self.host.clone(),
            version: self.version.clone(),
            since_ms: self.now_ms(),
            metadata,
        }
    }

    fn end(&mut self) {
        match self.producers.len() + self.consumers.len() > QUICK_ENDPOINTS_MAX {
            true => tokio::task::block_in_place(|| self.leave_all()),
            false => self.leave_all(),
        }
    }

    fn leave_all(&mut self) {
        self.watchers.drain().for_each(|(_, watcher)| watcher.abort());
        for (id, writer) in std::mem::take(&mut self.producers) {
            writer.partition.leave(&self.outbox, id, &writer.name);
        }
        for (_, (id, subscription, _)) in std::mem::take(&mut self.consumers) {
            keep_start(&subscription, &self.front.partitions.context.resumptions);
            subscription.leave(id);
        }
    }
}
