//! One connection: requests in, replies out in their order.
//!
//! Requests run one after the other, with one exception that clients cannot see: appends that have
//! arrived together are handed to their streams together and share a flush, and their replies leave
//! in one write. Owns who may speak (AUTH), and when a record given out counts
//! as delivered; what commands mean is `map`'s.

mod following;
mod replies;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use thetis_access::rights::text;
use thetis_access::{ANONYMOUS, Caller};
use thetis_net::memory::{Held, PACE_INTERVAL, Pace, SMALL_BYTES, TooSlow};
use thetis_net::peer::Incoming;
use thetis_net::window::{Slot, Window};
use thetis_net::{Connection, LOGIN_TIME_MAX, Newcomer, Serving, told_to_stop};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::sync::watch;

use self::following::FollowSource;
use crate::allowed::{self, LastRequest};
use crate::command::{self, Command};
use crate::error::Error;
use crate::front::{CommandTarget, Front, Settings};
use crate::map::{self, Placed};
use crate::moves::Request;
use crate::queue::Handed;
use crate::reply::Reply;
use crate::segments::{HeldReply, Segments};
use crate::wire::{Frame, Frames, REQUEST_BYTES_MAX_FIRST};

/// Appends of one connection that may wait for their replies, whatever their size. See [`Window`].
const ASSURED_APPENDS: usize = 256;

/// Room made for arriving bytes at a time.
const READ_BYTES: usize = 64 << 10;

/// Bytes of a request after which its buffer is given back, and not kept for the next one.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// How long a client may leave a reply lying in its socket.
const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How long a client waits that did not prove who it is: trying out passwords takes that much longer.
const DENIAL_DELAY: Duration = Duration::from_millis(100);

/// What a client without TLS is told where it is asked for, in its frame.
const PLAIN_REFUSAL: &[u8] = b"\x31\0\0\0ERR unauthenticated this listener speaks TLS only";

/// Why a connection was closed by this side.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    /// The socket failed.
    #[error("the socket failed: {0}")]
    Io(#[from] io::Error),
    /// Nothing was heard for the idle limit.
    #[error("idle for {0:?}")]
    Idle(Duration),
    /// The client has not sent AUTH again in time.
    #[error("the token has expired")]
    Expired,
    /// A reply was not taken.
    #[error("the client has not read a reply for {WRITE_STALL_MAX:?}")]
    Stalled,
    /// Memory is short, and the client holds some without using it.
    #[error(transparent)]
    TooSlow(#[from] TooSlow),
}

/// Serves `front` on a bound socket until `stop` becomes true or its sender is gone; then takes no
/// more requests, sends the answers that are on their way, and returns. Needs tokio's runtime of
/// several threads.
pub fn serve(front: Arc<Front>, socket: TcpListener, stop: watch::Receiver<bool>) -> Serving {
    let options = thetis_net::Options {
        protocol: "text",
        connections_max: front.settings.connections_max,
        clients: front.settings.clients.clone(),
        is_reserved: false,
        tls: front.settings.tls.clone(),
        plain_refusal: PLAIN_REFUSAL,
        limits_error_log: false,
    };
    let is_open = front.settings.token.is_none() && !front.settings.authenticates;
    let session = move |connection, peer: SocketAddr, stop, newcomer| {
        let host = peer.ip().to_canonical().to_string();
        let caller = is_open.then(|| Caller::new(&front.access, ANONYMOUS, host.clone()));
        run(front.clone(), connection, caller, host, newcomer, stop)
    };
    let login_time_max = (!is_open).then_some(LOGIN_TIME_MAX);
    thetis_net::serve_clients(socket, options, login_time_max, stop, session)
}

/// The same for the requests that other nodes forward. Those nodes have checked their clients' rights.
pub fn serve_nodes(front: Arc<Front>, incoming: Incoming, stop: watch::Receiver<bool>) -> Serving {
    let Settings { connections_max, clients, .. } = &front.settings;
    let options = thetis_net::Options::for_nodes("text-nodes", *connections_max, clients.clone());
    let session = move |connection, _, stop| {
        let caller = Some(Caller::free(&front.access));
        run(front.clone(), connection, caller, String::new(), Newcomer::default(), stop)
    };
    thetis_net::serve(incoming, options, stop, session)
}

/// Serves one connection until either side ends it or `stop` becomes true.
///
/// Cancel safety: a record on its way to the client goes back to its queue.
async fn run(
    front: Arc<Front>,
    connection: Connection,
    caller: Option<Caller>,
    host: String,
    newcomer: Newcomer,
    stop: watch::Receiver<bool>,
) -> Result<(), SessionError> {
    let mut session = Session {
        connection,
        window: Window::new(ASSURED_APPENDS, &front.settings.clients.account),
        slots: Vec::new(),
        request_bytes: 0,
        front,
        pace: Pace::default(),
        stop,
        frames: Frames::default(),
        has_said_hello: false,
        caller: caller.map(Arc::new),
        expires: None,
        newcomer,
        host,
        unanswered: Vec::new(),
        following: None,
        followed: None,
        asked: LastRequest::default(),
        is_peer: false,
        handed: None,
    };
    session.serve().await
}

struct Session {
    front: Arc<Front>,
    connection: Connection,
    /// How quickly the client takes answers.
    pace: Pace,
    stop: watch::Receiver<bool>,
    frames: Frames,
    has_said_hello: bool,
    /// Who it is; none before AUTH, where that is asked for.
    caller: Option<Arc<Caller>>,
    /// When its token expires, in seconds since 1970.
    expires: Option<i64>,
    newcomer: Newcomer,
    /// From where.
    host: String,
    /// Appends in the order of their requests, the replies still to come.
    unanswered: Vec<Placed>,
    window: Window,
    /// Their places in it.
    slots: Vec<Slot>,
    /// Of the last request.
    request_bytes: usize,
    following: Option<FollowSource>,
    /// The request for that.
    followed: Option<Request>,
    /// What the last request has left to check or to record.
    asked: LastRequest,
    /// Whether it is another node's, which is answered for topics of this one only.
    is_peer: bool,
    /// A record on its way to that node's client.
    handed: Option<Handed>,
}

/// What became of one attempt at a request: its reply is written or on its way, or here is a refusal that is not.
type Attempt = Result<Option<Reply>, SessionError>;

/// What woke a session.
enum Woken {
    Stopped,
    Arrived(io::Result<usize>),
    Idle,
    /// There is something to push, or there never will be again.
    Ready(bool),
    /// The node that serves the followed topic has sent this.
    Relayed(io::Result<Bytes>),
    /// The followed topic of several segments has this.
    Read(HeldReply),
    /// The client may no longer read the followed topic.
    Revoked(Reply),
}

impl Session {
    async fn serve(&mut self) -> Result<(), SessionError> {
        let mut buffer = BytesMut::new();
        // For the rest of a request that is larger than what is read at a time.
        let mut held: Option<Held> = None;
        let idle_max = self.front.settings.connection_idle_max;
        let mut silence = Duration::ZERO;
        loop {
            while let Some(frame) = self.frames.next(&mut buffer) {
                let is_large =
                    matches!(&frame, Frame::Request(body) if body.len() > KEPT_BYTES_MAX);
                self.check_expiry()?;
                self.admit();
                self.newcomer.count_request();
                self.take(frame).await?;
                // After the request, which may be a login.
                if let Some(caller) = &self.caller {
                    self.newcomer.name_user(caller.user());
                }
                held = None;
                if is_large {
                    buffer = BytesMut::from(&buffer[..]);
                }
            }
            let missing = self.frames.missing(&buffer);
            if missing <= READ_BYTES && self.read_further_appends(&mut buffer) {
                continue;
            }
            self.answer_appends().await?;
            let memory = &self.front.settings.clients.memory;
            // Not for a length alone, which costs the client nothing.
            if held.is_none() && missing > READ_BYTES && buffer.len() >= SMALL_BYTES {
                held = Some(memory.request(buffer.len() + missing).await);
            }
            // All at once: a buffer that grows bit by bit is copied each time.
            buffer.reserve(if held.is_some() { missing } else { READ_BYTES });
            let timeout = if held.is_some() { idle_max.min(PACE_INTERVAL) } else { idle_max };
            let at = self.next_followed();
            let woken = self.wait(&mut buffer, timeout).await;
            self.check_expiry()?;
            match woken {
                Woken::Stopped | Woken::Arrived(Ok(0)) => return Ok(()),
                Woken::Arrived(read) => {
                    read?;
                    silence = Duration::ZERO;
                }
                Woken::Idle => {
                    silence += timeout;
                    if silence >= idle_max {
                        return Err(SessionError::Idle(idle_max));
                    }
                }
                Woken::Revoked(refusal) => self.end_following(refusal, at).await?,
                Woken::Relayed(_) | Woken::Read(_) if self.end_if_revoked(at).await? => {}
                Woken::Ready(is_more) => self.push(is_more).await?,
                Woken::Relayed(sent) => self.relay(sent).await?,
                Woken::Read(answer) => self.push_segments(answer).await?,
            }
            held.iter_mut().try_for_each(|held| held.check_pace(buffer.len()))?;
        }
    }

    /// Reads what has arrived behind unanswered appends to objects, so that it shares their object. Returns whether anything had.
    fn read_further_appends(&mut self, buffer: &mut BytesMut) -> bool {
        if !self.unanswered.last().is_some_and(Placed::awaits_objects) || *self.stop.borrow() {
            return false;
        }
        buffer.reserve(READ_BYTES);
        let read = std::pin::pin!(self.connection.read_buf(buffer));
        // The next wait finds a connection that has ended.
        matches!(read.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(1..)))
    }

    fn check_expiry(&self) -> Result<(), SessionError> {
        match (self.expires, self.front.access.issuer()) {
            (Some(end), Some(issuer)) if issuer.has_expired(end) => Err(SessionError::Expired),
            _ => Ok(()),
        }
    }

    /// Lifts the limits of a connection without a login, if the client is known.
    fn admit(&mut self) {
        if self.caller.is_some() {
            self.newcomer.admit();
            if self.has_said_hello {
                self.frames.allow_large();
            }
        }
    }

    /// Waits for something to do, for as long as `timeout`, or without end while a topic is followed.
    async fn wait(&mut self, buffer: &mut BytesMut, timeout: Duration) -> Woken {
        let Session { front, pace, connection, stop, following, caller, asked, .. } = self;
        // Of a request that came whole the answer is the acknowledgement.
        if !buffer.is_empty() {
            connection.acknowledge_at_once();
        }
        let is_following = following.is_some();
        let following = following.as_mut().map(|source| (source, Segments::new(front, pace, stop)));
        let followed = async {
            let Some((source, segments)) = following else { return std::future::pending().await };
            match source {
                FollowSource::Local(reader) => Woken::Ready(reader.ready().await),
                FollowSource::Relayed(relay) => Woken::Relayed(relay.next().await),
                FollowSource::Segments(topic, read, at) => {
                    Woken::Read(segments.read_next(*topic, read, *at).await)
                }
            }
        };
        let next = async {
            tokio::select! {
                () = told_to_stop(stop) => Woken::Stopped,
                arrived = connection.read_buf(buffer) => Woken::Arrived(arrived),
                woken = followed => woken,
                () = tokio::time::sleep(timeout), if !is_following => Woken::Idle,
            }
        };
        tokio::select! {
            // First, so that no record is taken once the right is gone.
            biased;
            refusal = asked.revoked(caller.as_deref()), if is_following => Woken::Revoked(refusal),
            woken = next => woken,
        }
    }

    /// Takes one request and answers it, unless it is an append: those are answered together.
    async fn take(&mut self, frame: Frame) -> Result<(), SessionError> {
        let command = match &frame {
            Frame::BadLength(1..) if self.has_said_hello && self.caller.is_none() => Err(format!(
                "unauthenticated before AUTH, the limit of a request is {REQUEST_BYTES_MAX_FIRST} bytes"
            )),
            Frame::BadLength(_) => Err("invalid frame length".to_owned()),
            Frame::Request(body) => command::parse(body).map_err(|fault| fault.to_string()),
        };
        if let Some(handed) = self.handed.take() {
            handed.delivered();
        }
        let has_followed = self.stop_following().await?;
        let command = match command {
            Ok(Command::Auth(_) | Command::Hello) | Err(_) => command,
            Ok(command) => match &self.caller {
                None => Err(self.front.how_to_authenticate().to_owned()),
                Some(caller) => self.asked.begin(caller, &command).map(|()| command),
            },
        };
        let body = match frame {
            Frame::Request(body) => body,
            Frame::BadLength(_) => Bytes::new(),
        };
        self.request_bytes = body.len();
        match command {
            Ok(command) => {
                self.see_through(Request::new(&self.front, command, body), has_followed).await
            }
            Err(fault) => {
                self.answer_appends().await?;
                self.write(&Reply::error(fault)).await
            }
        }
    }

    /// Does a request where its topic is, and again if that moves meanwhile.
    async fn see_through(
        &mut self,
        mut request: Request,
        has_followed: bool,
    ) -> Result<(), SessionError> {
        if matches!(request.command, Command::Follow(_)) {
            self.answer_appends().await?;
            let followed = self.follow(request).await;
            return self
                .write(&followed.map_or_else(|refusal| refusal, |at| Reply::ok_with(at.0)))
                .await;
        }
        while let Some(refusal) = self.attempt(&request, has_followed).await? {
            if !request.is_to_repeat(&self.front, &refusal).await {
                return self.conclude(&refusal).await;
            }
        }
        Ok(())
    }

    async fn attempt(&mut self, request: &Request, has_followed: bool) -> Attempt {
        match (self.front.target_of(&request.command), &request.command) {
            (CommandTarget::Node(node), _) if !self.is_peer => self.forward(node, request).await,
            (CommandTarget::Segments, command) => self.act_on_segments(command).await,
            (CommandTarget::Segment, command) => self.act_on_segment(command).await,
            (_, Command::Put { topic, value }) => {
                self.append(&command::Append::put(topic.clone(), value.clone()), true).await
            }
            (_, Command::Append(append)) => self.append(append, false).await,
            (_, command) => {
                // Replies keep the order of their requests.
                self.answer_appends().await?;
                self.act(command.clone(), has_followed).await
            }
        }
    }

    /// Writes the reply to a request, unless the request may have to be done again.
    async fn offer(&mut self, reply: Reply) -> Attempt {
        if reply.is_retryable() {
            return Ok(Some(reply));
        }
        self.conclude(&reply).await.map(|()| None)
    }

    async fn append(&mut self, append: &command::Append, is_put: bool) -> Attempt {
        match self.window.try_admit(self.request_bytes) {
            Some(slot) => self.slots.push(slot),
            None => self.answer_appends().await?,
        }
        let placed = Placed::new(&self.front, append, is_put, &mut self.unanswered).await;
        if let Some(refusal) = placed.refusal().filter(Reply::is_retryable) {
            return self.answer_appends().await.map(|()| Some(refusal));
        }
        self.unanswered.push(placed);
        Ok(None)
    }

    /// Waits for all appends under way and writes their replies at once.
    async fn answer_appends(&mut self) -> Result<(), SessionError> {
        let _slots = std::mem::take(&mut self.slots);
        let mut placed = std::mem::take(&mut self.unanswered);
        if placed.is_empty() {
            return Ok(());
        }
        placed.iter_mut().for_each(Placed::start);
        let mut replies = Vec::with_capacity(placed.len());
        for placed in placed {
            let name = if placed.is_put { text::PUT.name } else { text::APPEND.name };
            let reply = placed.reply().await;
            self.note_outcome(name, &reply);
            replies.push(reply);
        }
        self.write_all(&replies).await
    }

    async fn act(&mut self, command: Command, has_followed: bool) -> Attempt {
        match command {
            Command::Hello => {
                self.has_said_hello = true;
                self.admit();
                self.offer(Reply::ok_with("thetis 2")).await
            }
            Command::Peer => {
                self.is_peer = true;
                self.offer(Reply::ok()).await
            }
            Command::Auth(secret) => {
                let reply = match allowed::authenticate(&self.front, &secret, &self.host).await {
                    Some((caller, expires)) => {
                        self.expires = expires;
                        self.caller = Some(Arc::new(caller));
                        self.admit();
                        Reply::ok()
                    }
                    None => {
                        tokio::time::sleep(DENIAL_DELAY).await;
                        let what = secret.user.map_or("the token is", |_| "user or password are");
                        match self.front.access.doubt_about_logins() {
                            Some(doubt) => Reply::error(format_args!("unavailable {doubt}")),
                            None => Reply::error(format_args!("unauthenticated {what} wrong")),
                        }
                    }
                };
                self.offer(reply).await
            }
            Command::Topics => {
                let topics = || self.caller.as_ref().map(|it| map::topics(&self.front, it));
                let (reply, (), _held) =
                    self.reply_in_budget(|| (topics().unwrap_or_else(Reply::ok), ())).await;
                self.offer(reply).await
            }
            Command::Fetch { .. } | Command::Cursors { .. } => {
                let act = || map::act(&self.front, command.clone()).unwrap_or_else(|it| it.reply());
                let (reply, (), _held) = self.reply_in_budget(|| (act(), ())).await;
                self.offer(reply).await
            }
            // The END that was sent is its answer.
            Command::Stop if has_followed => Ok(None),
            Command::Stop => self.offer(Reply::error("invalid STOP: nothing is followed")).await,
            Command::Get { topic } => {
                let get = || map::get(&self.front, &topic).unwrap_or_else(|it| (it.reply(), None));
                let (reply, handed, _held) = self.reply_in_budget(get).await;
                self.hand(reply, handed).await
            }
            Command::Read(read) => {
                match map::read(&self.front, &read, &self.pace, &mut self.stop).await {
                    Ok((reply, _held)) => self.offer(reply).await,
                    Err(error) => self.offer(error.reply()).await,
                }
            }
            command => {
                let done = tokio::task::block_in_place(|| map::act(&self.front, command));
                self.offer(done.unwrap_or_else(|error| error.reply())).await
            }
        }
    }

    /// Writes the answer to GET, upon which its record is delivered.
    async fn hand(&mut self, reply: Reply, handed: Option<Handed>) -> Attempt {
        let refusal = self.offer(reply).await?;
        match handed {
            Some(handed) if self.is_peer => self.handed = Some(handed),
            Some(handed) => handed.delivered(),
            None => {}
        }
        Ok(refusal)
    }

    /// Does a command for a topic of several segments, after the replies to earlier appends.
    async fn act_on_segments(&mut self, command: &Command) -> Attempt {
        self.answer_appends().await?;
        let segments = Segments::new(&self.front, &self.pace, &self.stop);
        match command {
            Command::Get { topic } => match segments.get(topic).await {
                Ok((reply, handed)) => self.hand(reply, handed).await,
                Err(refused) => self.offer(refused).await,
            },
            command => {
                let (reply, _held) = segments.act(command).await;
                self.offer(reply).await
            }
        }
    }

    /// Does another node's command for one segment. To clients, its name is that of no topic.
    async fn act_on_segment(&mut self, command: &Command) -> Attempt {
        self.answer_appends().await?;
        if !self.is_peer {
            let name = command.topic().unwrap_or_default().to_owned();
            return self.offer(Error::UnknownTopic { name }.reply()).await;
        }
        let segments = Segments::new(&self.front, &self.pace, &self.stop);
        let (reply, _held) = segments.act_here(command.clone()).await;
        self.offer(reply).await
    }

    /// Has another node do a command, after the replies to earlier appends.
    async fn forward(&mut self, leader: Result<u32, Error>, request: &Request) -> Attempt {
        let Request { command, body, .. } = request;
        self.answer_appends().await?;
        let asked = map::forward(&self.front, leader, command, body, &mut self.stop).await;
        let (answer, mut peer) = match asked {
            Ok(asked) => asked,
            Err(error) if matches!(command, Command::Put { .. }) => {
                return self.offer(error.reply_to_put()).await;
            }
            Err(error) => return self.offer(error.reply()).await,
        };
        // If this fails, so does the connection to the node, which takes a record back.
        let refusal = self.offer(Reply::of(answer)).await?;
        if !matches!(command, Command::Get { .. }) || peer.confirm().await {
            peer.keep(&self.front.settings.peers);
        }
        Ok(refusal)
    }
}
