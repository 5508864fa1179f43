//! The WebSocket to a client: text messages in and out, pings, and how it closes. Owns how much memory each direction takes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Sink as _, Stream as _};
use thetis_net::Connection;
use thetis_net::memory::{Held, Memory, SMALL_BYTES, TooSlow};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Interval, MissedTickBehavior, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use super::client::Client;
use crate::error::Refused;
use crate::wire::ServerError;

/// Bytes of the buffers in which small messages are gathered.
const BUFFER_BYTES: usize = 16 << 10;

/// Bytes of a request besides its payload.
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// Bytes of the header of a short frame from a client.
const HEADER_BYTES: usize = 6;

/// Unsent bytes at which a client gets no more messages; one more message may follow.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// Bytes of unsent responses at which no more requests are read.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How often the token and the client's silence are checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How often a client is pinged, and how long it may be silent before it is disconnected. Some clients respond to a ping only
/// when their application reads.
const PING_EVERY: Duration = Duration::from_secs(30);
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// How long a client may take to read its last messages and to close.
const LINGER_MAX: Duration = Duration::from_secs(1);

/// How long receipts and acknowledgements may take when a socket closes, and when the node stops. The listener waits longer
/// than the latter.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(30);
const STOP_WAIT_MAX: Duration = Duration::from_secs(3);

/// Bytes of the reason in a close frame (RFC 6455).
const REASON_BYTES_MAX: usize = 123;

/// Pulsar's error codes, as far as they occur after the handshake.
#[derive(Clone, Copy)]
pub(super) enum ErrorCode {
    Json = 3,
    Authentication = 5,
    Authorization = 6,
    Payload = 7,
    Unknown = 8,
}

/// Why a socket closes.
pub(super) struct Ending {
    code: u16,
    reason: String,
    /// How long the endpoint may take to close.
    pub(super) wait_max: Duration,
}

impl Ending {
    const NORMAL: u16 = 1000;
    const GOING_AWAY: u16 = 1001;
    const PROTOCOL_ERROR: u16 = 1002;
    const UNSUPPORTED_DATA: u16 = 1003;
    const TOO_BIG: u16 = 1009;
    /// Pulsar's codes are added to this. By themselves they are no valid close codes, and clients reject the frame.
    const PRIVATE: u16 = 4000;

    fn new(code: u16, reason: impl Into<String>) -> Ending {
        Ending { code, reason: reason.into(), wait_max: CLOSE_WAIT_MAX }
    }

    pub(super) fn normal() -> Ending {
        Ending::new(Ending::NORMAL, "")
    }

    pub(super) fn stopping() -> Ending {
        Ending {
            wait_max: STOP_WAIT_MAX,
            ..Ending::new(Ending::GOING_AWAY, "the node stops; connect again")
        }
    }

    pub(super) fn failed(code: ErrorCode, reason: impl Into<String>) -> Ending {
        Ending::new(Ending::PRIVATE + code as u16, reason)
    }

    pub(super) fn reason(&self) -> &str {
        &self.reason
    }
}

impl From<Refused> for Ending {
    fn from(refused: Refused) -> Ending {
        let code = match refused.error {
            ServerError::AuthorizationError => ErrorCode::Authorization,
            _ => ErrorCode::Unknown,
        };
        Ending::failed(code, refused.message)
    }
}

impl From<Error> for Ending {
    fn from(error: Error) -> Ending {
        match error {
            Error::Capacity(why) => Ending::new(Ending::TOO_BIG, why.to_string()),
            error => Ending::new(Ending::PROTOCOL_ERROR, error.to_string()),
        }
    }
}

/// A client's socket.
pub(super) struct Socket {
    client: Client,
    stream: WebSocketStream<Budgeted>,
    queue: VecDeque<Message>,
    /// Since everything was last written: all bytes, and those that requests have caused.
    unsent_bytes: usize,
    response_bytes: usize,
    checks: Interval,
    heard: Instant,
    pinged: Instant,
}

impl Socket {
    /// `received` is what was read from the connection already.
    pub(super) async fn new(client: Client, connection: Connection, received: Bytes) -> Socket {
        let settings = &client.front.settings;
        let payload_bytes = usize::try_from(settings.message_bytes_max).unwrap_or(0);
        // In base64.
        let request_bytes_max = payload_bytes.div_ceil(3) * 4 + ENVELOPE_BYTES_MAX;
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(BUFFER_BYTES)
            .max_frame_size(Some(request_bytes_max))
            .max_message_size(Some(request_bytes_max));
        let memory = settings.clients.memory.clone();
        let budgeted =
            Budgeted { connection, memory, request_bytes_max, read_bytes: 0, room: Room::None };
        let stream = WebSocketStream::from_partially_read(
            budgeted,
            received.into(),
            Role::Server,
            Some(config),
        );
        let mut checks = tokio::time::interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Socket {
            client,
            stream: stream.await,
            queue: VecDeque::new(),
            unsent_bytes: 0,
            response_bytes: 0,
            checks,
            heard: Instant::now(),
            pinged: Instant::now(),
        }
    }

    /// Whether the client does not read what it was sent.
    pub(super) fn is_full(&self) -> bool {
        self.unsent_bytes >= UNSENT_BYTES_MAX
    }

    /// Sends a message. The caller looks at [`Socket::is_full`] first.
    pub(super) fn send(&mut self, text: String) {
        self.unsent_bytes += text.len();
        self.queue.push_back(Message::text(text));
    }

    /// Sends the response to a request.
    pub(super) fn respond(&mut self, text: String) {
        self.response_bytes += text.len();
        self.send(text);
    }

    /// Writes what was sent, and waits for the next request if it `reads`. Returns none when a full socket has room again.
    /// Cancel safe.
    pub(super) async fn next(&mut self, reads: bool) -> Result<Option<Utf8Bytes>, Ending> {
        poll_fn(|context| self.poll_next(context, reads)).await
    }

    fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        reads: bool,
    ) -> Poll<Result<Option<Utf8Bytes>, Ending>> {
        while self.checks.poll_tick(context).is_ready() {
            self.check(reads)?;
        }
        loop {
            let was_full = self.is_full();
            if self.poll_write(context)?.is_ready() && was_full {
                return Poll::Ready(Ok(None));
            }
            if !reads || self.response_bytes >= RESPONSE_BYTES_MAX {
                return Poll::Pending;
            }
            let message = ready!(Pin::new(&mut self.stream).poll_next(context)).transpose()?;
            self.heard = Instant::now();
            match message {
                Some(Message::Text(text)) => {
                    self.stream.get_mut().finish_request();
                    return Poll::Ready(Ok(Some(text)));
                }
                Some(Message::Ping(data) | Message::Pong(data)) => {
                    let (bytes, budgeted) = (HEADER_BYTES + data.len(), self.stream.get_mut());
                    budgeted.read_bytes = budgeted.read_bytes.saturating_sub(bytes);
                    // The library responds to a ping by itself.
                    self.response_bytes += bytes;
                }
                Some(Message::Binary(_) | Message::Frame(_)) => {
                    let reason = "send JSON in text frames, not binary ones";
                    return Poll::Ready(Err(Ending::new(Ending::UNSUPPORTED_DATA, reason)));
                }
                Some(Message::Close(_)) | None => return Poll::Ready(Err(Ending::normal())),
            }
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while !self.queue.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_ready(context))?;
            if let Some(message) = self.queue.pop_front() {
                Pin::new(&mut self.stream).start_send(message)?;
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.unsent_bytes = 0;
        self.response_bytes = 0;
        Poll::Ready(Ok(()))
    }

    fn check(&mut self, reads: bool) -> Result<(), Ending> {
        if self.client.now_ms() / 1_000 > self.client.expires {
            let reason = "the token has expired; connect again with a new one";
            return Err(Ending::failed(ErrorCode::Authentication, reason));
        }
        if !reads {
            self.heard = Instant::now();
        }
        if self.heard.elapsed() >= SILENCE_MAX {
            let reason = format!("nothing was received for {SILENCE_MAX:?}; respond to pings");
            return Err(Ending::new(Ending::GOING_AWAY, reason));
        }
        if reads && self.stream.get_mut().check_pace().is_err() {
            let reason =
                "others wait for memory (clients.memory), and a large request arrives too slowly";
            return Err(Ending::new(Ending::GOING_AWAY, reason));
        }
        if self.pinged.elapsed() >= PING_EVERY && self.queue.is_empty() {
            self.pinged = Instant::now();
            self.queue.push_back(Message::Ping(Bytes::new()));
        }
        Ok(())
    }

    /// Sends what is left, and closes.
    pub(super) async fn close(mut self, ending: Ending) {
        let Ending { code, mut reason, .. } = ending;
        tracing::debug!(host = self.client.identity.host, code, reason, "a WebSocket closes");
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        let frame = CloseFrame { code: code.into(), reason: reason.into() };
        self.queue.push_back(Message::Close(Some(frame)));
        let closed = async {
            if poll_fn(|context| self.poll_write(context)).await.is_err() {
                // The client has closed first. The library has the response to that.
                poll_fn(|context| Pin::new(&mut self.stream).poll_flush(context)).await.ok()?;
            }
            let connection = &mut self.stream.get_mut().connection;
            connection.shutdown().await.ok()?;
            // A socket that is closed with bytes unread takes back what it has sent.
            tokio::io::copy(connection, &mut tokio::io::sink()).await.ok()
        };
        let _ = timeout(LINGER_MAX, closed).await;
    }
}

/// A connection that reads a large request only with room in the node's memory budget.
struct Budgeted {
    connection: Connection,
    memory: Memory,
    /// The room that is asked for: the library does not tell how large a request will be.
    request_bytes_max: usize,
    /// Since the last whole request.
    read_bytes: usize,
    room: Room,
}

enum Room {
    None,
    Awaited(Pin<Box<dyn Future<Output = Held> + Send>>),
    Held(Held),
}

impl Budgeted {
    fn finish_request(&mut self) {
        self.read_bytes = 0;
        self.room = Room::None;
    }

    fn check_pace(&mut self) -> Result<(), TooSlow> {
        match &mut self.room {
            Room::Held(held) => held.check_pace(self.read_bytes),
            _ => Ok(()),
        }
    }
}

impl AsyncRead for Budgeted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read_bytes > SMALL_BYTES && matches!(self.room, Room::None) {
            let (memory, bytes) = (self.memory.clone(), self.request_bytes_max);
            self.room = Room::Awaited(Box::pin(async move { memory.request(bytes).await }));
        }
        if let Room::Awaited(awaited) = &mut self.room {
            let held = ready!(awaited.as_mut().poll(context));
            self.room = Room::Held(held);
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.connection).poll_read(context, buffer);
        self.read_bytes += buffer.filled().len() - before;
        read
    }
}

impl AsyncWrite for Budgeted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
