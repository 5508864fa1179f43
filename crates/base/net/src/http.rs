//! The HTTP/1.1 server under the admin interface and Pulsar's: TLS, credentials, timeouts and graceful stop. An
//! [`Authenticator`] decides who a client is, and a handler makes the responses.
//!
//! ```text
//! listener -> head -> sites -> Authenticator -> body -> handler -> outbox -> perhaps another protocol (`upgrade`)
//! ```

mod body;
mod credentials;
mod deadline;
mod outbox;
mod sites;
mod upgrade;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::header::{CONNECTION, CONTENT_SECURITY_POLICY, USER_AGENT, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue, Request, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::listener::Said;
use crate::tls::Tls;
use crate::{Clients, Connection, Newcomer, Serving, told_to_stop};
pub use body::BODY_BYTES_MAX;
pub use credentials::{Authorization, Credentials};
use deadline::{Deadline, Phase, Watched};
use outbox::{Outbox, Unsent};
pub use outbox::{Unrepeatable, charged};
use sites::Exposure;
pub use sites::{ANY_SITE, Sites};
use upgrade::Agreed;
pub use upgrade::{Upgraded, upgrade};

/// Bytes of the head of a request: its address and headers.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// How long a client with wrong credentials waits for its response: trying out passwords takes that much longer.
const DENIAL_DELAY: Duration = Duration::from_millis(100);

/// How an HTTP listener behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// The listener's name in the log and in metrics.
    pub protocol: &'static str,
    /// Connections at a time. One more closes the oldest that has sent no acceptable request, or else is closed itself.
    pub connections_max: usize,
    /// Counts the connections, and limits those of all listeners together.
    pub clients: Clients,
    /// Whether its connections are accepted even if there are too many clients.
    pub is_reserved: bool,
    /// The certificate; without one nothing is encrypted.
    pub tls: Option<Tls>,
    /// Its names, and the web pages that may use it.
    pub sites: Sites,
    /// Whether the authenticator refuses clients without credentials.
    pub requires_login: bool,
    /// How long clients may take.
    pub timeouts: Timeouts,
    /// Writes an error in the form that this listener's clients read.
    pub error: fn(StatusCode, &str) -> Response,
}

/// How long a client may hold a connection without making progress. The handler's own time is not limited.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// From the connection's start, or the first byte of a later request, to the end of the request's head.
    pub head: Duration,
    /// For the whole body of a request.
    pub body: Duration,
    /// Between two requests, and while the client reads nothing of a response.
    pub idle: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            head: Duration::from_secs(10),
            body: Duration::from_secs(30),
            // Above the minute after which Prometheus scrapes again and Pulsar's clients close idle connections.
            idle: Duration::from_secs(120),
        }
    }
}

/// Decides who sent a request.
pub trait Authenticator: Send + Sync + 'static {
    /// What the handler learns about the client.
    type Caller: Send + 'static;

    /// Who sent a request for `path`; `None` refuses it. Called for every request, before its body is read, on a thread
    /// that may block.
    fn authenticate(&self, path: &str, credentials: &Credentials) -> Option<Self::Caller>;

    /// Bytes of the body of a request for `path`.
    #[must_use]
    fn body_bytes_max(_path: &str) -> usize {
        BODY_BYTES_MAX
    }

    /// Its name in the list of clients.
    fn user(_caller: &Self::Caller) -> Option<&str> {
        None
    }

    /// The token in the address of a request, where clients that cannot set headers may put it. It counts as a bearer
    /// token if the request has no other.
    fn token_in(&self, _uri: &Uri) -> Option<String> {
        None
    }

    /// The response to a refused request for `path`.
    fn unauthorized(&self, path: &str) -> Response;

    /// Why a refused password may be right after all, if it may. The client is then told to retry. May block.
    fn doubt(&self) -> Option<&'static str>;
}

/// Serves the requests that `authenticator` accepts with `handler`, until told to stop. A response that is under way
/// then is finished.
pub fn serve<A, H, F>(
    socket: TcpListener,
    options: Options,
    authenticator: A,
    handler: H,
    stop: watch::Receiver<bool>,
) -> Serving
where
    A: Authenticator,
    H: Fn(A::Caller, Request<Bytes>) -> F + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    let exposure = Exposure {
        is_loopback: socket.local_addr().is_ok_and(|it| it.ip().to_canonical().is_loopback()),
        has_tls: options.tls.is_some(),
        requires_login: options.requires_login,
    };
    let listener = crate::Options {
        protocol: options.protocol,
        connections_max: options.connections_max,
        clients: options.clients.clone(),
        is_reserved: options.is_reserved,
        tls: options.tls.clone(),
        plain_refusal: TLS_REQUIRED,
        limits_error_log: false,
    };
    let lasting = Arc::new(Semaphore::new(options.connections_max / 2));
    let (timeouts, said) = (options.timeouts, Said::default());
    let server = Server { authenticator, handler, options, exposure, said, lasting };
    listen(socket, listener, timeouts, Arc::new(server), stop)
}

/// Not generic, so that hyper's server is compiled once, in this crate.
fn listen(
    socket: TcpListener,
    options: crate::Options,
    timeouts: Timeouts,
    server: Arc<dyn Responder>,
    stop: watch::Receiver<bool>,
) -> Serving {
    let outbox = Arc::new(Outbox::new(options.clients.memory.clone()));
    let session = move |connection, peer, stop, newcomer| {
        serve_connection(server.clone(), outbox.clone(), timeouts, connection, peer, stop, newcomer)
    };
    // The head and the body have their own timeouts, whose responses say more.
    let first_request_max = 2 * (timeouts.head + timeouts.body);
    crate::serve_clients(socket, options, Some(first_request_max), stop, session)
}

/// What a client without TLS gets. The body ends with the connection.
const TLS_REQUIRED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n\
{\"error\":\"this listener accepts HTTPS alone\"}\n";

/// Why a connection was closed.
#[derive(Debug, thiserror::Error)]
enum Closed {
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("the head of a request did not arrive within {0:?}")]
    SlowHead(Duration),
    #[error(
        "others wait for memory (clients.memory), and the client has read nothing for {:?}",
        outbox::STALL_MAX
    )]
    Stalled,
}

struct Server<A, H> {
    authenticator: A,
    handler: H,
    options: Options,
    exposure: Exposure,
    said: Said,
    /// Half of the listener's places may be kept between requests. So idle clients never fill it.
    lasting: Arc<Semaphore>,
}

/// A connection's place on its listener.
struct Place {
    newcomer: Newcomer,
    lasting: OnceLock<Option<OwnedSemaphorePermit>>,
}

impl Place {
    /// Whether the connection may stay open after a response.
    fn may_last(&self, lasting: &Arc<Semaphore>) -> bool {
        self.lasting.get_or_init(|| lasting.clone().try_acquire_owned().ok()).is_some()
    }
}

async fn serve_connection(
    server: Arc<dyn Responder>,
    outbox: Arc<Outbox>,
    timeouts: Timeouts,
    connection: Connection,
    peer: SocketAddr,
    mut stop: watch::Receiver<bool>,
    newcomer: Newcomer,
) -> Result<(), Closed> {
    let place = &Place { newcomer, lasting: OnceLock::new() };
    let subject = connection.subject();
    let deadline = Deadline::new(timeouts);
    let agreed = &Agreed::default();
    let outbox = &*outbox;
    let unsent = &Unsent::default();
    let service = service_fn(|mut request: Request<Incoming>| {
        let credentials = Credentials::read(request.headers(), peer, subject.clone());
        let server = server.clone();
        let deadline = deadline.clone();
        async move {
            deadline.enter(Phase::Handling);
            let asked = hyper::upgrade::on(&mut request);
            let response = server.clone().respond(credentials, request, place).await;
            let mut response =
                outbox.charge(response, unsent).await.unwrap_or_else(|| server.no_room());
            keep_inert(&mut response);
            agreed.note(asked, &mut response);
            deadline.enter(Phase::Idle);
            Ok::<_, Infallible>(response)
        }
    });
    let connection = TokioIo::new(Watched { connection, deadline: deadline.clone() });
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX);
    let served = builder.serve_connection(connection, service).with_upgrades();
    let mut served = std::pin::pin!(served);
    tokio::select! {
        biased;
        ended = served.as_mut() => ended?,
        () = outbox.stalled(unsent, &deadline) => return Err(Closed::Stalled),
        phase = deadline.passed() => return match phase {
            Phase::Head => Err(Closed::SlowHead(timeouts.head)),
            Phase::Handling | Phase::Idle => Ok(()),
        },
        () = told_to_stop(&mut stop) => {
            served.as_mut().graceful_shutdown();
            // The listener bounds this wait.
            served.await?;
        }
    }
    Ok(agreed.run(stop).await?)
}

type Responding<'a> = Pin<Box<dyn Future<Output = Response> + Send + 'a>>;

/// A [`Server`] of any types.
trait Responder: Send + Sync {
    fn respond<'a>(
        self: Arc<Self>,
        credentials: Credentials,
        request: Request<Incoming>,
        place: &'a Place,
    ) -> Responding<'a>;

    fn no_room(&self) -> Response;
}

impl<A, H, F> Responder for Server<A, H>
where
    A: Authenticator,
    H: Fn(A::Caller, Request<Bytes>) -> F + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    fn respond<'a>(
        self: Arc<Self>,
        credentials: Credentials,
        request: Request<Incoming>,
        place: &'a Place,
    ) -> Responding<'a> {
        Box::pin(self.handle(credentials, request, place))
    }

    fn no_room(&self) -> Response {
        let refusal = (self.options.error)(StatusCode::SERVICE_UNAVAILABLE, outbox::NO_ROOM);
        ([(CONNECTION, "close")], refusal).into_response()
    }
}

impl<A, H, F> Server<A, H>
where
    A: Authenticator,
    H: Fn(A::Caller, Request<Bytes>) -> F + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    /// Operators are left out: their probes fail because of a fault that is reported already.
    fn note_outcome(&self, request: &'static str, status: StatusCode) {
        let Options { protocol, clients, is_reserved, .. } = &self.options;
        if status.is_success() {
            clients.outcomes.succeeded((protocol, request));
        } else if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED && !is_reserved
        {
            clients.outcomes.failed((protocol, request), &status);
        }
    }

    async fn handle(
        self: Arc<Self>,
        credentials: Credentials,
        request: Request<Incoming>,
        place: &Place,
    ) -> Response {
        let (head, body) = request.into_parts();
        place.newcomer.count_request();
        if let Some(program) = head.headers.get(USER_AGENT).and_then(|it| it.to_str().ok()) {
            place.newcomer.name_client(program);
        }
        let caller = match self.authenticate(&head, credentials).await {
            Ok(caller) => caller,
            Err(refusal) => return refusal,
        };
        if let Some(user) = A::user(&caller) {
            place.newcomer.name_user(user);
        }
        let body =
            body::read(body, A::body_bytes_max(head.uri.path()), &self.options.clients.memory);
        match tokio::time::timeout(self.options.timeouts.body, body).await {
            Ok(Ok((body, _held))) => {
                place.newcomer.admit();
                let request = if head.method.is_safe() { "read" } else { "change" };
                let mut response = (self.handler)(caller, Request::from_parts(head, body)).await;
                self.note_outcome(request, response.status());
                let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                if !is_upgrade && !place.may_last(&self.lasting) {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            }
            Ok(Err(unread)) => (self.options.error)(unread.status(), &unread.to_string()),
            Err(_) => {
                let why =
                    format!("the body did not arrive within {:?}", self.options.timeouts.body);
                (self.options.error)(StatusCode::REQUEST_TIMEOUT, &why)
            }
        }
    }

    async fn authenticate(
        self: &Arc<Self>,
        head: &Parts,
        mut credentials: Credentials,
    ) -> Result<A::Caller, Response> {
        let in_address = || self.authenticator.token_in(&head.uri).map(Authorization::Bearer);
        credentials.authorization = credentials.authorization.or_else(in_address);
        let has_token = matches!(credentials.authorization, Some(Authorization::Bearer(_)));
        if let Err(foreign) = self.options.sites.check(self.exposure, head, has_token) {
            if self.said.is_news(credentials.address, "foreign".to_owned()) {
                let why = foreign.to_string();
                tracing::warn!(address = credentials.host, why, "refused an HTTP request");
            }
            return Err((self.options.error)(StatusCode::FORBIDDEN, &foreign.to_string()));
        }
        // Browsers and some tools first ask without credentials, and are not trying any out.
        let has_tried = credentials.authorization.is_some();
        let server = self.clone();
        let uri = head.uri.clone();
        let decide = move || {
            let has_password =
                matches!(credentials.authorization, Some(Authorization::Basic { .. }));
            let caller = server.authenticator.authenticate(uri.path(), &credentials);
            caller.ok_or_else(|| has_password.then(|| server.authenticator.doubt()).flatten())
        };
        match tokio::task::spawn_blocking(decide).await {
            Ok(Ok(caller)) => Ok(caller),
            Ok(Err(doubt)) => {
                if has_tried {
                    tokio::time::sleep(DENIAL_DELAY).await;
                }
                Err(match doubt {
                    Some(doubt) => (self.options.error)(StatusCode::SERVICE_UNAVAILABLE, doubt),
                    None => self.authenticator.unauthorized(head.uri.path()),
                })
            }
            Err(error) => {
                tracing::error!(%error, "the authentication of a request failed unexpectedly");
                let why = "the request failed unexpectedly; see the log";
                Err((self.options.error)(StatusCode::INTERNAL_SERVER_ERROR, why))
            }
        }
    }
}

/// Responses contain what users have written. A browser must not take that for a page or a script.
fn keep_inert(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let nothing = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'");
    // A page of our own brings its policy.
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(nothing);
}

/// The extensions of a response that writes the header `name` in exactly this case, for clients that overlook any other.
/// hyper writes lower case unless it has a note of the spelling, and makes such a note only for a message that it parses.
pub async fn header_spelling(name: &str) -> Extensions {
    let sample = format!("GET / HTTP/1.0\r\n{name}: 0\r\n\r\n");
    let noted = parking_lot::Mutex::new(Extensions::new());
    let note = service_fn(|request: Request<Incoming>| {
        *noted.lock() = request.extensions().clone();
        std::future::ready(Ok::<_, Infallible>(().into_response()))
    });
    let sample = TokioIo::new(tokio::io::join(sample.as_bytes(), tokio::io::sink()));
    // Without the note, other clients still understand the response.
    let _ = http1::Builder::new().preserve_header_case(true).serve_connection(sample, note).await;
    noted.into_inner()
}

#[cfg(test)]
mod tests;
