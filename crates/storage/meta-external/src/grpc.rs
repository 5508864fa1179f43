//! As much of gRPC as the engines need: one message out, one or many back, over one connection to one of several
//! endpoints. Never sends a request twice, and tells a request that was not sent from one that was not answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::{HeaderMap, Request};
use parking_lot::Mutex;
use percent_encoding::percent_decode;
use thetis_types::causes::explain;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::Trouble;
use crate::http2::{Connection, Dialer, RequestBody, ResponseBody};
use crate::shape::{ITEMS_MAX, ResponseMessage};

/// Bytes of one answer from a store: room for the largest values of all keys of one request.
const ANSWER_BYTES_MAX: usize = 160 << 20;
/// How long one endpoint may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// How long an endpoint is waited for before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);
/// Pause after all endpoints have refused.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Before each message: whether it is compressed, and its length.
const FRAME_HEADER_BYTES: usize = 5;

/// What a request carries beside its message.
pub(crate) struct Call<'a> {
    pub(crate) path: &'a str,
    pub(crate) headers: Vec<(&'static str, String)>,
    /// The longest wait for each part of the answer.
    pub(crate) timeout: Duration,
    /// Whether the request is a stream. It stays open then: etcd's proxy ends a stream that is half-closed.
    pub(crate) is_stream: bool,
}

/// Endpoints of which any can answer.
pub(crate) struct Channel {
    endpoints: Vec<String>,
    dialer: Arc<dyn Dialer>,
    /// Calls wait out this much of an outage, so that a restart fails few of them. Later ones try each endpoint once.
    outage_wait_max: Duration,
    link: Mutex<Option<Link>>,
    /// Held while a connection is made. Since when none could be.
    connecting: tokio::sync::Mutex<Option<Instant>>,
}

/// A connection.
#[derive(Clone)]
struct Link {
    endpoint: String,
    connection: Arc<dyn Connection>,
    /// Set when a call has failed: new calls and watches go to the next endpoint, others may still be answered.
    is_left: watch::Sender<bool>,
}

/// The messages that answer one request.
pub(crate) struct ResponseStream {
    link: Link,
    body: ResponseBody,
    /// Keeps a request that is a stream open.
    request: oneshot::Sender<()>,
    buffer: BytesMut,
    timeout: Duration,
    /// Whether the server has said that it sent everything.
    is_complete: bool,
}

/// How much of an answer was decoded.
#[derive(Default)]
struct Spent {
    items: usize,
    bytes: usize,
}

impl Channel {
    pub(crate) fn new(
        endpoints: Vec<String>,
        dialer: Arc<dyn Dialer>,
        outage_wait_max: Duration,
    ) -> Channel {
        let (link, connecting) = Default::default();
        Channel { endpoints, dialer, outage_wait_max, link, connecting }
    }

    pub(crate) async fn send(
        &self,
        call: Call<'_>,
        message: &[u8],
    ) -> Result<ResponseStream, Trouble> {
        let link = self.link(call.timeout).await?;
        let scheme = self.dialer.scheme();
        let mut request = Request::post(format!("{scheme}://{}{}", link.endpoint, call.path))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in call.headers {
            request = request.header(name, value);
        }
        let length = u32::try_from(message.len()).expect("requests are cut far below 4 GiB");
        let data = Some(Bytes::from([&[0][..], &length.to_be_bytes(), message].concat()));
        let (open, until) = oneshot::channel();
        let body = RequestBody { data, until: call.is_stream.then_some(until) };
        let request = request.body(body).map_err(|it| Trouble::Setup(it.to_string()))?;
        let response = match timeout(call.timeout, link.connection.send(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(link.broke(&explain(&error))),
            Err(_) => return Err(link.broke(&format!("silent for {:?}", call.timeout))),
        };
        if !response.status().is_success() {
            return Err(link.broke(&format!("HTTP status {}", response.status())));
        }
        let is_complete = link.status(response.headers())?;
        let (body, buffer) = (response.into_body(), BytesMut::new());
        Ok(ResponseStream { link, body, request: open, buffer, timeout: call.timeout, is_complete })
    }

    /// Connects, unless it is connected.
    pub(crate) async fn connect(&self, at_most: Duration) -> Result<(), Trouble> {
        self.link(at_most).await.map(drop)
    }

    pub(crate) fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    /// Connects, and returns what makes later calls go to the next endpoint. If several calls use that, no endpoint is skipped.
    pub(crate) async fn exit(&self, at_most: Duration) -> Result<impl FnOnce() + use<>, Trouble> {
        let is_left = self.link(at_most).await?.is_left;
        Ok(move || _ = is_left.send_replace(true))
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.current().is_some()
    }

    /// Whether this is the channel to `endpoint` alone.
    pub(crate) fn leads_to(&self, endpoint: &str) -> bool {
        self.endpoints == [endpoint]
    }

    /// Ends the watches on the present connection.
    pub(crate) fn leave(&self) {
        if let Some(link) = self.current() {
            link.is_left.send_replace(true);
        }
    }

    fn current(&self) -> Option<Link> {
        self.link
            .lock()
            .clone()
            .filter(|link| !link.connection.is_closed() && !*link.is_left.borrow())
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
                Err(trouble) if since.elapsed() >= self.outage_wait_max.min(at_most) => {
                    return Err(trouble);
                }
                Err(_) => drop(away_since),
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// The endpoint of the last connection comes first, or last if a call has failed there.
    fn in_order(&self) -> Vec<String> {
        let mut endpoints = self.endpoints.clone();
        if let Some(last) = &*self.link.lock() {
            let place = endpoints.iter().position(|it| *it == last.endpoint).unwrap_or(0);
            endpoints.rotate_left(place + usize::from(*last.is_left.borrow()));
        }
        endpoints
    }

    async fn connect_to_any(&self) -> Result<Link, Trouble> {
        let (mut untried, mut tries) = (self.in_order().into_iter(), JoinSet::new());
        let mut reasons = Vec::new();
        loop {
            if let Some(endpoint) = untried.next() {
                tries.spawn(Link::connect(Arc::clone(&self.dialer), endpoint));
            }
            match timeout(HEAD_START, tries.join_next()).await {
                Ok(Some(Ok(Ok(link)))) => return Ok(link),
                Ok(Some(Ok(Err(reason)))) => reasons.push(reason),
                Ok(Some(Err(error))) => reasons.push(error.to_string()),
                Ok(None) => return Err(Trouble::Unreachable(reasons.join(", "))),
                Err(_) => {}
            }
        }
    }
}

impl Link {
    async fn connect(dialer: Arc<dyn Dialer>, endpoint: String) -> Result<Link, String> {
        match timeout(CONNECT_MAX, dialer.connect(&endpoint)).await {
            Ok(Ok(connection)) => {
                Ok(Link { endpoint, connection, is_left: watch::Sender::new(false) })
            }
            Ok(Err(error)) => Err(format!("{endpoint}: {}", explain(&*error))),
            Err(_) => Err(format!("{endpoint}: silent for {CONNECT_MAX:?}")),
        }
    }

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
        if trouble.is_retryable() && !trouble.is_read_only() {
            self.is_left.send_replace(true);
        }
        Err(trouble)
    }
}

impl ResponseStream {
    /// The next message; `None` after the last.
    pub(crate) async fn next<M: ResponseMessage>(&mut self) -> Result<Option<M>, Trouble> {
        let bytes = self.read_in_time().await?;
        bytes.map(|bytes| self.decode(bytes, &mut Spent::default())).transpose()
    }

    /// All messages. The limits of one hold for their sum.
    pub(crate) async fn all<M: ResponseMessage>(mut self) -> Result<Vec<M>, Trouble> {
        let (mut all, mut spent) = (Vec::new(), Spent::default());
        while let Some(bytes) = self.read_in_time().await? {
            all.push(self.decode(bytes, &mut spent)?);
        }
        Ok(all)
    }

    /// The only message.
    pub(crate) async fn only<M: ResponseMessage>(mut self) -> Result<M, Trouble> {
        let message = self.next().await?.ok_or_else(Trouble::incomplete)?;
        // Otherwise the stream would be reset, which servers count against a client.
        let ResponseStream { mut body, request, timeout: at_most, .. } = self;
        drop(request);
        tokio::spawn(timeout(
            at_most,
            async move { while let Some(Ok(_)) = body.frame().await {} },
        ));
        Ok(message)
    }

    /// The next message of an endless stream, however long it takes.
    pub(crate) async fn event<M: ResponseMessage>(&mut self) -> Result<M, Trouble> {
        let mut is_left = self.link.is_left.subscribe();
        let bytes = tokio::select! {
            read = self.read() => read?,
            _ = is_left.wait_for(|is_left| *is_left) => None,
        };
        self.decode(bytes.ok_or_else(Trouble::incomplete)?, &mut Spent::default())
    }

    fn decode<M: ResponseMessage>(&self, bytes: Bytes, spent: &mut Spent) -> Result<M, Trouble> {
        let items = M::SHAPE.count(&bytes);
        spent.items += 1 + items.ok_or_else(|| self.link.broke("its response is garbled"))?;
        spent.bytes += bytes.len();
        if spent.items > ITEMS_MAX || spent.bytes > ANSWER_BYTES_MAX {
            return Err(Trouble::TooLarge(spent.bytes));
        }
        M::decode(bytes).map_err(|error| self.link.broke(&error.to_string()))
    }

    async fn read_in_time(&mut self) -> Result<Option<Bytes>, Trouble> {
        let read = timeout(self.timeout, self.read()).await;
        read.map_err(|_| self.link.broke(&format!("silent for {:?}", self.timeout)))?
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
            let frame = frame.ok_or_else(|| self.link.broke("the response is cut short"))?;
            let frame = frame.map_err(|error| self.link.broke(&explain(&error)))?;
            if let Some(data) = frame.data_ref() {
                self.buffer.extend_from_slice(data);
            } else if let Some(trailers) = frame.trailers_ref() {
                self.is_complete = self.link.status(trailers)?;
            }
        }
    }
}
