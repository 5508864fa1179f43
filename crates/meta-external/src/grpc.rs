//! As much of gRPC as the engines need: one message out, one or many back, over one connection to one of several
//! endpoints. Never sends a request twice, and tells a request that was not sent from one that was not answered.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use percent_encoding::percent_decode;
use prost::Message;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::url::host;
use crate::{StoreUrl, Trouble};

/// Bytes of one message from a store: room for the largest values of all keys of one request.
const ANSWER_BYTES_MAX: usize = 160 << 20;
/// How long one endpoint may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Pause after all endpoints have refused.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How often a silent connection with a watch is tested. Servers close connections that ask much more often.
const PING_EVERY: Duration = Duration::from_secs(30);
/// Before each message: whether it is compressed, and its length.
const FRAME_HEADER_BYTES: usize = 5;

type AnyError = Box<dyn Error + Send + Sync>;

/// What a request carries beside its message.
pub(crate) struct Call<'a> {
    pub(crate) path: &'a str,
    pub(crate) headers: Vec<(&'static str, String)>,
    /// The longest wait for each part of the answer.
    pub(crate) timeout: Duration,
}

/// Endpoints of which any can answer.
pub(crate) struct Channel {
    endpoints: Vec<String>,
    tls: Option<TlsConnector>,
    /// Calls wait out this much of an outage, so that a restart fails few of them. Later ones try each endpoint once.
    patience: Duration,
    /// Counts the endpoints that were tried, so that each is followed by the next.
    turn: AtomicUsize,
    link: Mutex<Option<Link>>,
    /// Held while a connection is made. Since when none could be.
    connecting: tokio::sync::Mutex<Option<Instant>>,
}

/// A connection.
#[derive(Clone)]
struct Link {
    endpoint: String,
    sender: SendRequest<Full<Bytes>>,
    /// Set when a call has failed: new calls and watches go to the next endpoint, others may still be answered.
    is_left: watch::Sender<bool>,
}

/// The messages that answer one request.
pub(crate) struct Answers {
    link: Link,
    body: Incoming,
    buffer: BytesMut,
    timeout: Duration,
    /// Whether the server has said that it sent everything.
    is_complete: bool,
}

impl Channel {
    pub(crate) fn new(
        endpoints: Vec<String>,
        tls: Option<TlsConnector>,
        patience: Duration,
    ) -> Channel {
        let (turn, link, connecting) = Default::default();
        Channel { endpoints, tls, patience, turn, link, connecting }
    }

    pub(crate) async fn send(&self, call: Call<'_>, message: &[u8]) -> Result<Answers, Trouble> {
        let mut link = self.link(call.timeout).await?;
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let mut request = Request::post(format!("{scheme}://{}{}", link.endpoint, call.path))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in call.headers {
            request = request.header(name, value);
        }
        let length = u32::try_from(message.len()).expect("requests are cut far below 4 GiB");
        let body = Bytes::from([&[0][..], &length.to_be_bytes(), message].concat());
        let request = request.body(Full::new(body)).map_err(|it| Trouble::Setup(it.to_string()))?;
        let response = match timeout(call.timeout, link.sender.send_request(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(link.broke(&explain(&error))),
            Err(_) => return Err(link.broke(&format!("silent for {:?}", call.timeout))),
        };
        if !response.status().is_success() {
            return Err(link.broke(&format!("HTTP status {}", response.status())));
        }
        let is_complete = link.status(response.headers())?;
        let (body, buffer) = (response.into_body(), BytesMut::new());
        Ok(Answers { link, body, buffer, timeout: call.timeout, is_complete })
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.current().is_some()
    }

    fn current(&self) -> Option<Link> {
        self.link.lock().clone().filter(|link| !link.sender.is_closed() && !*link.is_left.borrow())
    }

    async fn link(&self, at_most: Duration) -> Result<Link, Trouble> {
        loop {
            if let Some(link) = self.current() {
                return Ok(link);
            }
            let Ok(mut away_since) = timeout(at_most, self.connecting.lock()).await else {
                return Err(Trouble::Unreachable(format!("no connection within {at_most:?}")));
            };
            if let Some(link) = self.current() {
                return Ok(link);
            }
            let since = *away_since.get_or_insert_with(Instant::now);
            match self.connect_to_any().await {
                Ok(link) => {
                    *away_since = None;
                    *self.link.lock() = Some(link.clone());
                    return Ok(link);
                }
                Err(trouble) if since.elapsed() >= self.patience.min(at_most) => {
                    return Err(trouble);
                }
                Err(_) => drop(away_since),
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn connect_to_any(&self) -> Result<Link, Trouble> {
        let mut reasons = Vec::new();
        for _ in &self.endpoints {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            let endpoint = self.endpoints[turn % self.endpoints.len()].clone();
            match timeout(CONNECT_MAX, self.connect(&endpoint)).await {
                Ok(Ok(sender)) => {
                    return Ok(Link { endpoint, sender, is_left: watch::Sender::new(false) });
                }
                Ok(Err(error)) => reasons.push(format!("{endpoint}: {}", explain(&*error))),
                Err(_) => reasons.push(format!("{endpoint}: silent for {CONNECT_MAX:?}")),
            }
        }
        Err(Trouble::Unreachable(reasons.join(", ")))
    }

    async fn connect(&self, endpoint: &str) -> Result<SendRequest<Full<Bytes>>, AnyError> {
        trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
        impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

        let socket = TcpStream::connect(endpoint).await?;
        socket.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match &self.tls {
            None => Box::new(socket),
            Some(tls) => {
                let name = ServerName::try_from(host(endpoint).unwrap_or_default())?;
                Box::new(tls.connect(name, socket).await?)
            }
        };
        let mut builder = Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY);
        let (sender, connection) = builder.handshake(TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

impl Link {
    fn broke(&self, why: &str) -> Trouble {
        self.is_left.send_replace(true);
        Trouble::Unanswered(format!("{}: {why}", self.endpoint))
    }

    /// Whether these headers end the answer.
    fn status(&self, headers: &HeaderMap) -> Result<bool, Trouble> {
        let code = headers.get("grpc-status").and_then(|it| it.to_str().ok()?.parse().ok());
        let Some(code @ 1..) = code else { return Ok(code.is_some()) };
        let message = headers.get("grpc-message").map_or(&[][..], |it| it.as_bytes());
        let message = percent_decode(message).decode_utf8_lossy().into_owned();
        let trouble = Trouble::Status { code, message };
        if trouble.passes() {
            self.is_left.send_replace(true);
        }
        Err(trouble)
    }
}

impl Answers {
    /// The next message; `None` after the last.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Trouble> {
        let read = timeout(self.timeout, self.read()).await;
        let read = read.map_err(|_| self.link.broke(&format!("silent for {:?}", self.timeout)))?;
        read?.map(|bytes| self.decode(bytes)).transpose()
    }

    /// The only message.
    pub(crate) async fn only<M: Message + Default>(mut self) -> Result<M, Trouble> {
        let message = self.next().await?.ok_or_else(Trouble::incomplete)?;
        // Otherwise the stream would be reset, which servers count against a client.
        self.next::<()>().await?;
        Ok(message)
    }

    /// The next message of an endless stream, however long it takes.
    pub(crate) async fn event<M: Message + Default>(&mut self) -> Result<M, Trouble> {
        let mut is_left = self.link.is_left.subscribe();
        let bytes = tokio::select! {
            read = self.read() => read?,
            _ = is_left.wait_for(|is_left| *is_left) => None,
        };
        self.decode(bytes.ok_or_else(Trouble::incomplete)?)
    }

    fn decode<M: Message + Default>(&self, bytes: Bytes) -> Result<M, Trouble> {
        M::decode(bytes).map_err(|error| self.link.broke(&error.to_string()))
    }

    async fn read(&mut self) -> Result<Option<Bytes>, Trouble> {
        loop {
            if let Some([_, length @ ..]) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > ANSWER_BYTES_MAX {
                    return Err(Trouble::TooLarge(length));
                }
                if self.buffer.len() >= FRAME_HEADER_BYTES + length {
                    self.buffer.advance(FRAME_HEADER_BYTES);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
            }
            if self.is_complete && self.buffer.is_empty() {
                return Ok(None);
            }
            let frame = self.body.frame().await;
            let frame = frame.ok_or_else(|| self.link.broke("the answer breaks off"))?;
            let frame = frame.map_err(|error| self.link.broke(&explain(&error)))?;
            if let Some(data) = frame.data_ref() {
                self.buffer.extend_from_slice(data);
            } else if let Some(trailers) = frame.trailers_ref() {
                self.is_complete = self.link.status(trailers)?;
            }
        }
    }
}

/// An error with its causes.
fn explain(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// TLS as the address asks for it.
pub(crate) fn tls(url: &StoreUrl) -> Result<Option<TlsConnector>, Trouble> {
    let Some(ca) = &url.ca else { return Ok(None) };
    let config = match (&url.certificate, &url.key) {
        (Some(certificate), Some(key)) => {
            thetis_net::tls::client_with_certificate(ca, certificate, key)
        }
        _ => thetis_net::tls::client(ca),
    };
    let mut config =
        Arc::unwrap_or_clone(config.map_err(|error| Trouble::Setup(error.to_string()))?);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(config).into()))
}
