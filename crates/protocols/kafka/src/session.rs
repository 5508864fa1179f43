//! One connection: frames in, responses out in the order of the requests.
//!
//! Requests run one after the other, as in Apache Kafka, with one exception that clients cannot
//! see: a Produce request hands its batches to the streams as soon as it has arrived, as long as
//! only Produce requests are unanswered before it, so that several share a flush.
//!
//! A Produce request over the limit is refused in a response ([`oversized`]); any other ends the connection.
//!
//! Each request is charged to the node's memory until its response is encoded ([`decode`]).
//!
//! Owns neither what a request means ([`crate::api`]) nor how it is written ([`crate::wire`]).

mod arrivals;
mod decode;
mod gaps;
mod login;
mod misdirected;
mod oversized;
mod responses;
mod stuck_offsets;
mod throttle;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use thetis_access::Caller;
use thetis_net::memory::{PACE_INTERVAL, SMALL_BYTES, TooSlow};
use thetis_net::window::{REQUESTS_MAX, Slot, Window};
use thetis_net::{Connection, LOGIN_BYTES_MAX, Newcomer, Protocol};
use tokio::io::AsyncRead;
use tokio::sync::{Notify, mpsc, watch};

use arrivals::{Arrivals, READ_BYTES};
use decode::{Encoded, USUAL_ELEMENTS_MAX};
use login::{Login, UNFRAMED};
use responses::Responses;
use stuck_offsets::CoordinatorCache;
use throttle::{Metered, Mute, Throttle};

use crate::api::authorize::{Amend, Gate, Verdict, completed};
use crate::api::{self, Client, Consumer, PendingReply, SilentFailure};
use crate::broker::Broker;
use crate::charge::Charge;
use crate::listener::Listener;
use crate::settings::Settings;
use crate::wire::{
    ApiKey, DecodeError, EncodeError, FrameError, Request, RequestHeader, Response, missing,
    split_frame,
};
use crate::zones::zone_in;

/// Requests of one connection that may wait for their responses, whatever their size. See [`Window`].
const ASSURED_REQUESTS: usize = 64;

/// Bytes of a large request that arrive before it gets memory, so that announcing one holds none.
const FIRST_BYTES: usize = 16 << 10;

/// How long a client waits that did not prove who it is: trying out passwords takes that much longer.
const DENIAL_DELAY: Duration = Duration::from_millis(100);

/// How long the connection of another node may be silent, whatever is set for clients.
const NODE_IDLE_MAX: Duration = Duration::from_secs(600);

/// Why a connection was closed by this side.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    /// The socket failed.
    #[error("the socket failed: {0}")]
    Io(#[from] io::Error),
    /// The bytes are no frames.
    #[error("bad frame: {0}")]
    Frame(#[from] FrameError),
    /// The bytes are frames of another protocol.
    #[error("the client speaks {0}, not the Kafka protocol")]
    Foreign(Protocol),
    /// The frame is no request.
    #[error("bad request: {0}")]
    Decode(#[from] DecodeError),
    /// The response does not fit the protocol.
    #[error("the response cannot be sent: {0}")]
    Encode(#[from] EncodeError),
    /// The API is not one of ours.
    #[error("api key {key} is not served")]
    UnknownApi {
        /// Its number.
        key: i16,
    },
    /// The version of the API is not served.
    #[error("{api} version {version} is not served; versions {min} to {max} are")]
    UnsupportedVersion {
        /// The API.
        api: ApiKey,
        /// The version asked for.
        version: i16,
        /// Lowest version served.
        min: i16,
        /// Highest version served.
        max: i16,
    },
    /// The client had better ask another node who leads.
    #[error(
        "the client asks only for what this node does not lead, or cannot confirm that it leads"
    )]
    Misdirected,
    /// Nothing was heard for the idle limit.
    #[error("idle for {0:?}")]
    Idle(Duration),
    /// Memory is short, and the client holds some without using it.
    #[error("others wait for memory (clients.memory), and the client has read nothing for {0:?}")]
    Stalled(Duration),
    /// Memory is short, and the client holds some for a request that it drips.
    #[error(transparent)]
    TooSlow(#[from] TooSlow),
    /// A large frame before the login.
    #[error("a request of {0} bytes is over the limit of {LOGIN_BYTES_MAX} before the login")]
    LargeLogin(usize),
    /// The request asks for too much.
    #[error(
        "{api} would take {bytes} bytes of memory, which is over the limit of {max} (clients.memory); ask for less at a time"
    )]
    Costly {
        /// What it asks for.
        api: ApiKey,
        /// The estimate.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// Responses that clients do not take have used all memory.
    #[error("there is no memory for a response of {0} bytes (clients.memory)")]
    NoMemory(usize),
    /// The client asks for something before it has said who it is, or too late after it.
    #[error("{api} from a client that has to authenticate first")]
    Unauthenticated {
        /// What it asks for.
        api: ApiKey,
    },
    /// The client did not prove who it is.
    #[error("the client did not authenticate: {0}")]
    Denied(String),
    /// This node cannot tell whether the client still has its rights.
    #[error(transparent)]
    Uninformed(#[from] thetis_access::Denied),
    /// A Produce request with acks=0 failed.
    #[error(transparent)]
    SilentProduce(#[from] SilentFailure),
}

/// What the response to a request needs to know of it.
struct RequestContext {
    api: ApiKey,
    /// When it arrived, on the monotonic clock.
    arrived: Duration,
    version: i16,
    correlation_id: i32,
    /// Of its frame.
    bytes: usize,
    metered: Metered,
    charge: Option<Charge>,
}

struct Outstanding {
    asked: RequestContext,
    reply: PendingReply,
    /// Whether it is counted in [`Responses::behind`].
    blocks: bool,
}

/// Serves one connection until either side ends it or `stop` becomes true.
pub(crate) async fn run(
    broker: Arc<Broker>,
    listener: Arc<Listener>,
    connection: Connection,
    peer: SocketAddr,
    stop: watch::Receiver<bool>,
    newcomer: Newcomer,
) -> Result<(), SessionError> {
    let consumer = Consumer::default();
    let login = Login::new(&broker, &listener, connection.subject(), peer.ip())
        .map_err(SessionError::Denied)?;
    let (reader, writer) = tokio::io::split(connection);
    let responses = Responses {
        broker,
        listener,
        consumer: consumer.clone(),
        waiting: AtomicUsize::new(0),
        behind: AtomicUsize::new(0),
        unblocked: Notify::new(),
        load: Arc::default(),
        current: consumer.charge().clone(),
        mute: Mute::default(),
    };
    let (send, receive) = mpsc::channel(REQUESTS_MAX);
    let (gate, throttle) = (Gate::default(), Throttle::default());
    let requests = Requests {
        responses: &responses,
        peer,
        newcomer,
        login,
        gate,
        throttle,
        consumer,
        cache: CoordinatorCache::Unknown,
        window: Window::new(ASSURED_REQUESTS, &responses.broker.settings.clients.account),
        send,
    };
    let writes = responses.write_all(receive, writer);
    tokio::pin!(writes);
    let reads = requests.read(reader, stop);
    tokio::pin!(reads);
    let served = async {
        tokio::select! {
            // A response that cannot be sent ends the connection at once.
            written = &mut writes => written,
            read = &mut reads => {
                // No more requests; what was asked is still answered. `reads` holds the only sender,
                // and is done with it.
                writes.await?;
                read
            }
        }
    };
    tokio::pin!(served);
    std::future::poll_fn(|context| match responses.load.is_large() {
        true => tokio::task::block_in_place(|| served.as_mut().poll(context)),
        false => served.as_mut().poll(context),
    })
    .await
}

struct Requests<'a> {
    responses: &'a Responses,
    peer: SocketAddr,
    newcomer: Newcomer,
    login: Login,
    gate: Gate,
    throttle: Throttle,
    consumer: Consumer,
    cache: CoordinatorCache,
    window: Window,
    send: mpsc::Sender<(Outstanding, Slot)>,
}

impl Requests<'_> {
    async fn read(
        mut self,
        reader: impl AsyncRead + Unpin,
        stop: watch::Receiver<bool>,
    ) -> Result<(), SessionError> {
        let Settings { connection_idle_max: idle_max, request_bytes_max, .. } =
            self.responses.broker.settings;
        let idle_max = if self.responses.listener.is_for_nodes { NODE_IDLE_MAX } else { idle_max };
        let mut arrivals = Arrivals::new(reader, stop, idle_max);
        loop {
            if !self.responses.mute.ended(&self.responses.broker, &mut arrivals.stop).await {
                return Ok(());
            }
            // What would only wait behind a parked request stays in the socket, and holds no memory.
            if !arrivals.buffer.is_empty() && !self.responses.unblocked(&mut arrivals.stop).await {
                return Ok(());
            }
            arrivals.set_idle_max(match self.cache {
                CoordinatorCache::Suspected => idle_max.min(stuck_offsets::SILENCE_MAX),
                _ => idle_max,
            });
            let bytes_max = self.newcomer.request_bytes_max(request_bytes_max);
            let is_open = match split_frame(&mut arrivals.buffer, bytes_max) {
                Ok(Some(frame)) => self.take(frame).await?,
                Err(error) => self.refuse(&mut arrivals, error).await?,
                Ok(None)
                    if missing(&arrivals.buffer) > READ_BYTES
                        && arrivals.buffer.len() >= FIRST_BYTES =>
                {
                    self.take_large(&mut arrivals).await?
                }
                Ok(None) => match arrivals.more().await {
                    // A client that waits for a response is not idle.
                    Err(SessionError::Idle(_)) if self.responses.are_awaited() => true,
                    more => more?,
                },
            };
            if !is_open {
                return Ok(());
            }
        }
    }

    /// Takes a request of which much is still to come, for which there must be memory first; false when the
    /// connection is over.
    async fn take_large(
        &mut self,
        arrivals: &mut Arrivals<impl AsyncRead + Unpin>,
    ) -> Result<bool, SessionError> {
        let Settings { clients, request_bytes_max, .. } = &self.responses.broker.settings;
        let bytes = arrivals.buffer.len() + missing(&arrivals.buffer);
        let mut held = tokio::select! {
            () = thetis_net::told_to_stop(&mut arrivals.stop) => return Ok(false),
            held = clients.memory.request(bytes) => held,
        };
        // Room for all of it at once: a buffer that grows bit by bit is copied each time.
        arrivals.buffer.reserve(bytes + READ_BYTES - arrivals.buffer.len());
        let mut silence = Duration::ZERO;
        while arrivals.buffer.len() < bytes {
            match tokio::time::timeout(PACE_INTERVAL, arrivals.more()).await {
                Ok(more) => {
                    if !more? {
                        return Ok(false);
                    }
                    silence = Duration::ZERO;
                }
                Err(_elapsed) => silence += PACE_INTERVAL,
            }
            if silence >= arrivals.idle_max {
                return Err(SessionError::Idle(silence));
            }
            if arrivals.buffer.len() < bytes {
                held.check_pace(arrivals.buffer.len())?;
            }
        }
        let Some(frame) = split_frame(&mut arrivals.buffer, *request_bytes_max)? else {
            return Ok(true);
        };
        // The rest would keep the frame's allocation for as long as the connection lasts.
        arrivals.buffer = BytesMut::from(&arrivals.buffer[..]);
        let _charge = self.responses.load.charge(0, Some(held));
        self.take(frame).await
    }

    /// Responses a Produce request that is too large; fails for any other frame.
    async fn refuse(
        &self,
        arrivals: &mut Arrivals<impl AsyncRead + Unpin>,
        error: FrameError,
    ) -> Result<bool, SessionError> {
        // The listener hears what is plain; under TLS it can be heard only here.
        if let Some(protocol) = Protocol::of(&arrivals.buffer).filter(|it| *it != Protocol::Kafka) {
            return Err(SessionError::Foreign(protocol));
        }
        let FrameError::TooLarge { bytes, .. } = error else { return Err(error.into()) };
        if self.newcomer.request_bytes_max(usize::MAX) == LOGIN_BYTES_MAX {
            return Err(SessionError::LargeLogin(bytes));
        }
        let Some(frame) = oversized::without_records(arrivals, bytes).await? else {
            return Err(error.into());
        };
        let (header, body) = RequestHeader::decode(frame)?;
        let version = header.api_version;
        match Request::decode_within(ApiKey::Produce, version, body, USUAL_ELEMENTS_MAX)?.0 {
            Request::Produce(produce) if produce.acks != 0 => {
                tracing::info!(peer = %self.peer, client = header.client_id, %error, "refused to append");
                let response = api::too_large(produce, &error);
                self.respond_now(response.into(), version, header.correlation_id, Duration::ZERO)
                    .await
            }
            _ => Err(error.into()),
        }
    }

    /// Takes one request; false when the connection is over.
    async fn take(&mut self, frame: Bytes) -> Result<bool, SessionError> {
        if self.login.expects_unframed() {
            return self.authenticate(&frame, UNFRAMED, 0).await;
        }
        let bytes = frame.len();
        let (header, body) = RequestHeader::decode(frame)?;
        self.newcomer.count_request();
        self.newcomer.name_client(header.client_id.as_deref().unwrap_or_default());
        let (version, correlation_id) = (header.api_version, header.correlation_id);
        let api = header.api().ok_or(SessionError::UnknownApi { key: header.api_key })?;
        let arrived = self.responses.broker.catalog.environment().clock.monotonic();
        if api == ApiKey::ApiVersions && !api.serves(version) {
            // The one request whose version a client cannot know: told in the oldest form.
            let response = api::unsupported_api_versions();
            return self.respond_now(response, 0, correlation_id, Duration::ZERO).await;
        }
        if !api.serves(version) {
            let (min, max) = (api.version_min(), api.version_max());
            return Err(SessionError::UnsupportedVersion { api, version, min, max });
        }
        let broker = &self.responses.broker;
        let caller = match (self.login.caller(arrived), api) {
            (_, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) => {
                return self
                    .log_in(Request::decode(api, version, body)?, version, correlation_id)
                    .await;
            }
            (Some(caller), _) => {
                self.newcomer.admit();
                self.newcomer.name_user(caller.user());
                caller.clone()
            }
            // The one thing that clients ask before.
            (None, ApiKey::ApiVersions) => self.login.nobody(),
            (None, _) => return Err(SessionError::Unauthenticated { api }),
        };
        let mut metered = match self.responses.listener.is_for_nodes {
            true => Metered::default(),
            false => {
                self.throttle.meter(&caller, (api, bytes), header.client_id.as_deref(), arrived)
            }
        };
        // What a producer sends is counted before more of it is read.
        self.responses.mute.extend(broker, metered.wait(arrived), arrived);
        let encoded = Encoded { responses: self.responses, api, version, body };
        let (request, charge) = metered.timed_async(encoded.decode()).await?;
        let charge = Some(charge);
        let asked =
            RequestContext { api, arrived, version, correlation_id, bytes, metered, charge };
        let has_response = !matches!(&request, Request::Produce(produce) if produce.acks == 0);
        // Clients give up after a denial. After a closed connection, they try another node.
        api::authorize::check_informed(&caller, api)?;
        let verdict = self.gate.admit(broker, &caller, request, version);
        let (request, amend) = match verdict {
            Verdict::Granted(request) => (request, None),
            _ if !has_response => return Err(SilentFailure.into()),
            Verdict::Partly(request, amend) => (request, Some(amend)),
            Verdict::Denied(refusal) => {
                let reply = Box::pin(async move { Ok(Some(refusal.into())) });
                let asked = RequestContext { metered: Metered::default(), ..asked };
                return self.respond_later(Outstanding { asked, reply, blocks: false }).await;
            }
        };
        self.perform(request, amend, asked, (header.client_id, caller)).await
    }

    /// Does what is allowed; false when the connection is over. `amend` adds to the response what was not.
    async fn perform(
        &mut self,
        request: Request,
        amend: Option<Amend>,
        mut asked: RequestContext,
        (client_id, caller): (Option<String>, Arc<Caller>),
    ) -> Result<bool, SessionError> {
        let (broker, version) = (&self.responses.broker, asked.version);
        let zone = client_id.as_deref().and_then(zone_in);
        match (request, zone) {
            (Request::Produce(produce), Some(zone)) => {
                let placing =
                    api::place_produce_in_zone(broker, produce, version, zone, &self.consumer);
                let reply = asked.metered.timed_async(Box::pin(placing)).await;
                let reply = completed(reply, amend);
                self.respond_later(Outstanding { asked, reply, blocks: false }).await
            }
            (Request::Produce(produce), None) => {
                if let Some(refusal) = api::send_to_alias(broker, &produce, version, &self.consumer)
                {
                    let reply = completed(Box::pin(async { Ok(Some(refusal.into())) }), amend);
                    return self.respond_later(Outstanding { asked, reply, blocks: false }).await;
                }
                // Boxed: a connection that sends nothing need not hold the room for this.
                let placing = api::place_produce(broker, produce, version);
                let mut placed = asked.metered.timed_async(Box::pin(placing)).await;
                placed.start();
                let reply = completed(placed.reply(), amend);
                self.respond_later(Outstanding { asked, reply, blocks: false }).await
            }
            (request, _) => {
                if self.consumer.is_librdkafka() {
                    self.cache = self.cache.after(&request, &broker.stuck_producers);
                }
                let client = Client {
                    id: client_id.unwrap_or_default(),
                    host: format!("/{}", self.peer.ip()),
                    is_node: self.responses.listener.is_for_nodes,
                    consumer: self.consumer.clone(),
                    caller: Some(caller),
                };
                let reply = api::respond_in_zone(broker.clone(), request, version, client);
                let reply = completed(reply, amend);
                self.respond_later(Outstanding { asked, reply, blocks: true }).await
            }
        }
    }

    /// Responses a step of authentication; false when the connection is over.
    async fn log_in(
        &mut self,
        request: Request,
        version: i16,
        correlation_id: i32,
    ) -> Result<bool, SessionError> {
        match request {
            Request::SaslHandshake(request) => {
                let (response, is_open) = self.login.shake_hands(&request.mechanism, version);
                self.respond_now(response.into(), version, correlation_id, Duration::ZERO).await?;
                Ok(is_open)
            }
            Request::SaslAuthenticate(request) => {
                self.authenticate(&request.auth_bytes, version, correlation_id).await
            }
            _ => Ok(true),
        }
    }

    async fn authenticate(
        &mut self,
        token: &Bytes,
        version: i16,
        correlation_id: i32,
    ) -> Result<bool, SessionError> {
        let now = self.responses.broker.catalog.environment().clock.monotonic();
        let (response, is_open) = self.login.take(token, now).await;
        if let Some(caller) = self.login.caller(now) {
            self.newcomer.admit();
            self.newcomer.name_user(caller.user());
        }
        let why = response.error_message.clone().unwrap_or_default();
        // The user may be new. Clients give up after a refusal, but try another node after a closed connection.
        if !is_open && self.responses.broker.access.doubt_about_logins().is_some() {
            tokio::time::sleep(DENIAL_DELAY).await;
            return Err(SessionError::Denied(why));
        }
        let delay = if is_open { Duration::ZERO } else { DENIAL_DELAY };
        self.respond_now(response.into(), version, correlation_id, delay).await?;
        if is_open { Ok(true) } else { Err(SessionError::Denied(why)) }
    }

    /// Has a response sent that is known, behind those before it.
    async fn respond_now(
        &self,
        response: Response,
        version: i16,
        correlation_id: i32,
        delay: Duration,
    ) -> Result<bool, SessionError> {
        let api = response.api();
        let reply = Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            Ok(Some(response.into()))
        });
        let arrived = self.responses.broker.catalog.environment().clock.monotonic();
        let asked = RequestContext {
            api,
            arrived,
            version,
            correlation_id,
            bytes: 0,
            metered: Metered::default(),
            charge: None,
        };
        self.respond_later(Outstanding { asked, reply, blocks: false }).await
    }

    /// Has a request answered behind those before it, while more are read; false when the connection is over.
    async fn respond_later(&self, mut outstanding: Outstanding) -> Result<bool, SessionError> {
        let RequestContext { api, bytes, charge, .. } = &mut outstanding.asked;
        let decoded_bytes = charge.as_ref().map_or(0, Charge::bytes);
        let slot = self.window.admit(*bytes + decoded_bytes).await;
        // Otherwise thousands of small requests would count as a large one, which takes a thread.
        if slot.is_charged() && *api == ApiKey::Produce && decoded_bytes <= SMALL_BYTES {
            *charge = None;
        }
        self.responses.waiting.fetch_add(1, Ordering::AcqRel);
        self.responses.behind.fetch_add(outstanding.blocks.into(), Ordering::AcqRel);
        Ok(self.send.send((outstanding, slot)).await.is_ok())
    }
}
