//! The connection to one bookie. All share one thread. Every request is answered once, in time, by the bookie or by an
//! error. None is sent twice; the next one connects again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use thetis_types::clock::{Clock, Entropy};
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsConnector;

use super::Url;
use super::condition::{BookieCondition, Standing};
use super::registry::Registry;
use super::sasl::Login;
use super::wire::{self, Request, Response};

/// Requests that may wait to be sent. More fail, so that a slow bookie does not fill the memory.
const QUEUED_MAX: usize = 1024;
/// How long requests fail at once after the connection did.
const RECONNECT_AFTER: Duration = Duration::from_millis(250);
/// An add that takes this long is slow.
pub(super) const SLOW_ADD: Duration = Duration::from_secs(1);
/// A bookie that has responded within this time needs no probe.
const PROBE_AFTER: Duration = Duration::from_secs(1);

/// What it takes to connect.
pub(super) struct Dialer {
    pub(super) registry: Arc<Registry>,
    pub(super) url: Url,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    connections: AtomicU64,
    /// The last [`BookieCondition::incident`] of any bookie.
    incidents: AtomicU64,
    runtime: Handle,
    /// The thread of `runtime` ends when this is dropped.
    _running: oneshot::Sender<()>,
}

impl Dialer {
    pub(super) fn start(
        registry: Arc<Registry>,
        url: Url,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> io::Result<Dialer> {
        let own = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (runtime, (_running, ended)) = (own.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name("bookie-io".into()).spawn(move || own.block_on(ended))?;
        let (connections, incidents) = Default::default();
        Ok(Dialer { registry, url, clock, entropy, connections, incidents, runtime, _running })
    }

    /// How many connections to bookies have been made. They are numbered from 1.
    pub(super) fn connections(&self) -> u64 {
        self.connections.load(Ordering::SeqCst)
    }

    fn next_incident(&self) -> u64 {
        self.incidents.fetch_add(1, Ordering::Relaxed)
    }
}

/// What became of the request that the caller knows by `tag`.
pub(super) struct TaggedResponse {
    pub(super) tag: usize,
    pub(super) outcome: Result<Response, String>,
    /// The number of the connection on which the bookie responded.
    pub(super) connection: u64,
}

/// Where an answer goes.
struct Caller {
    tag: usize,
    reply: Sender<TaggedResponse>,
}

impl Caller {
    fn tell(self, outcome: Result<Response, String>, connection: u64) {
        // A caller that has its quorum does not listen any more.
        let _ = self.reply.send(TaggedResponse { tag: self.tag, outcome, connection });
    }

    fn fail(self, why: String) {
        self.tell(Err(why), 0);
    }
}

type Call = (Request, Caller);

/// A request that waits for its response.
struct SentRequest {
    caller: Caller,
    at: Duration,
    is_add: bool,
    is_read: bool,
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub(super) struct Bookie {
    calls: mpsc::Sender<Call>,
    line: Arc<Line>,
}

/// The side of the connection's task.
struct Line {
    name: String,
    dialer: Arc<Dialer>,
    condition: Mutex<BookieCondition>,
    /// By number.
    sent: Mutex<BTreeMap<u64, SentRequest>>,
}

impl Bookie {
    pub(super) fn new(name: &str, dialer: &Arc<Dialer>) -> Bookie {
        let (calls, queue) = mpsc::channel(QUEUED_MAX);
        let (name, dialer) = (name.to_owned(), Arc::clone(dialer));
        let (incident, asked_at) = (dialer.next_incident(), dialer.clock.monotonic());
        let condition = Mutex::new(BookieCondition::new(incident, asked_at));
        let line = Arc::new(Line { name, dialer, condition, sent: Mutex::default() });
        let theirs = Arc::clone(&line);
        line.dialer.runtime.spawn(async move { theirs.run(queue).await });
        Bookie { calls, line }
    }

    /// Sends `request` without waiting.
    pub(super) fn ask(&self, request: Request, tag: usize, reply: &Sender<TaggedResponse>) {
        self.line.condition.lock().asked_at = self.line.now();
        if let Err(refused) = self.calls.try_send((request, Caller { tag, reply: reply.clone() })) {
            refused.into_inner().1.fail(self.line.fail("too many requests wait for it"));
        }
    }

    /// Finds out whether it responds, unless it has just done so.
    pub(super) fn probe(&self) {
        if !self.is_responding(PROBE_AFTER) {
            self.ask(Request::info(), 0, &std::sync::mpsc::channel().0);
        }
    }

    /// How it has failed lately.
    pub(super) fn trouble(&self) -> Option<(Standing, String)> {
        let condition = self.line.condition.lock();
        condition.trouble(self.line.now()).map(|(standing, what)| (standing, what.to_owned()))
    }

    /// `None` while it does not respond.
    pub(super) fn incident(&self) -> Option<u64> {
        let condition = self.line.condition.lock();
        condition.failure.is_none().then_some(condition.incident)
    }

    pub(super) fn has_responded_within(&self, time: Duration) -> bool {
        self.line.condition.lock().has_responded_within(time, self.line.now())
    }

    /// The same, and it has not failed since.
    pub(super) fn is_responding(&self, time: Duration) -> bool {
        self.incident().is_some() && self.has_responded_within(time)
    }

    pub(super) fn is_steady(&self) -> bool {
        self.line.condition.lock().is_steady(self.line.now())
    }

    pub(super) fn has_failed_within(&self, time: Duration) -> bool {
        self.line.condition.lock().failed_at.is_some_and(|at| self.line.now() <= at + time)
    }

    pub(super) fn was_asked_within(&self, time: Duration) -> bool {
        self.line.now() <= self.line.condition.lock().asked_at + time
    }

    pub(super) fn read_time(&self) -> Duration {
        self.line.condition.lock().read_time(self.line.now())
    }

    /// A read has taken this long, and has not ended.
    pub(super) fn note_late_read(&self, time: Duration) {
        let (mut condition, now) = (self.line.condition.lock(), self.line.now());
        condition.read = Some((condition.read_time(now).max(time), now));
    }

    pub(super) fn note_slow_add(&self) {
        self.line.refuse(&format!("it has not stored an entry within {SLOW_ADD:?}"));
    }

    pub(super) fn forget_refusal(&self) {
        self.line.condition.lock().refusal = None;
    }
}

impl Line {
    fn now(&self) -> Duration {
        self.dialer.clock.monotonic()
    }

    /// It serves no request.
    fn fail(&self, why: &str) -> String {
        self.note(why, |condition, what, now| {
            condition.failed_at = Some(now);
            condition.failure.replace((what, now)).is_none()
        })
    }

    /// It takes no entries.
    fn refuse(&self, why: &str) -> String {
        self.note(why, BookieCondition::note_refusal)
    }

    fn note(
        &self,
        why: &str,
        record: fn(&mut BookieCondition, String, Duration) -> bool,
    ) -> String {
        let what = format!("bookie {} is unavailable: {why}", self.name);
        let mut condition = self.condition.lock();
        condition.incident = self.dialer.next_incident();
        let is_new = record(&mut condition, what.clone(), self.now());
        drop(condition);
        if is_new {
            tracing::warn!(bookie = self.name, why, "a bookie is unavailable");
        }
        what
    }

    async fn run(&self, mut queue: mpsc::Receiver<Call>) {
        while let Some(first) = queue.recv().await {
            let mut first = Some(first);
            let Err(error) = self.serve(&mut first, &mut queue).await else { return };
            let what = self.fail(&error.to_string());
            let sent = std::mem::take(&mut *self.sent.lock());
            for caller in sent.into_values().map(|it| it.caller).chain(first.map(|it| it.1)) {
                caller.fail(what.clone());
            }
            let refuse = async {
                while let Some((_, caller)) = queue.recv().await {
                    caller.fail(what.clone());
                }
            };
            let _ = tokio::time::timeout(RECONNECT_AFTER, refuse).await;
        }
    }

    /// One connection, until it fails or the client is gone.
    async fn serve(
        &self,
        first: &mut Option<Call>,
        queue: &mut mpsc::Receiver<Call>,
    ) -> io::Result<()> {
        let Url { timeout, login_file, .. } = &self.dialer.url;
        let late = |hint| io::Error::other(format!("no response within {timeout:?}{hint}"));
        let hint = login_file
            .as_ref()
            .map_or("", |_| "; it is also silent if the password of login_file is wrong");
        let socket =
            tokio::time::timeout(*timeout, self.connect()).await.map_err(|_| late(hint))??;
        let connection = self.dialer.connections.fetch_add(1, Ordering::SeqCst) + 1;
        // It may have restarted.
        self.condition.lock().refusal = None;
        let (from, to) = tokio::io::split(socket);
        let (mut from, mut to) = (BufReader::new(from), BufWriter::new(to));
        let send = async {
            for number in 1.. {
                let call = if first.is_some() { first.take() } else { queue.recv().await };
                let Some((request, caller)) = call else { break };
                let (is_add, is_read) = (request.add.is_some(), request.read.is_some());
                self.sent
                    .lock()
                    .insert(number, SentRequest { caller, at: self.now(), is_add, is_read });
                to.write_all(&request.frame(number)).await?;
                if queue.is_empty() {
                    to.flush().await?;
                }
            }
            Ok(())
        };
        let listen = async {
            loop {
                self.deliver(receive(&mut from).await?, connection);
            }
        };
        let is_late =
            || self.sent.lock().values().next().is_some_and(|it| self.now() > it.at + *timeout);
        let watch = async {
            while !is_late() {
                tokio::time::sleep(*timeout / 8).await;
            }
        };
        tokio::select! {
            outcome = send => outcome,
            outcome = listen => outcome,
            () = watch => Err(late("")),
        }
    }

    fn deliver(&self, response: Response, connection: u64) {
        let Some(sent) = self.sent.lock().remove(&response.header.number) else { return };
        let complaint = wire::complaint(response.status);
        if let Some(why) = complaint.as_ref().filter(|_| !sent.is_add) {
            return sent.caller.fail(self.fail(why));
        }
        let (mut condition, now) = (self.condition.lock(), self.now());
        let time = now.saturating_sub(sent.at);
        condition.note_response(now);
        if sent.is_read {
            condition.read = Some((time, now));
        } else if sent.is_add && complaint.is_none() && time < SLOW_ADD {
            condition.refusal = None;
        }
        drop(condition);
        match complaint {
            Some(why) => sent.caller.fail(self.refuse(&why)),
            None => sent.caller.tell(Ok(response), connection),
        }
    }

    async fn connect(&self) -> io::Result<Box<dyn Socket>> {
        let (dialer, name) = (Arc::clone(&self.dialer), self.name.clone());
        // Metadata and files may be slow, and the other bookies must not wait for them.
        let prepare = move || -> io::Result<_> {
            let Dialer { registry, url, entropy, .. } = &*dialer;
            let tls = if url.bookie_tls { url.tls()? } else { None };
            Ok((registry.address(&name)?, Login::read(url.login_file.as_deref(), entropy)?, tls))
        };
        let ((host, port), login, tls) = tokio::task::spawn_blocking(prepare).await??;
        let socket = TcpStream::connect((host.as_str(), port)).await?;
        socket.set_nodelay(true)?;
        let mut socket: Box<dyn Socket> = Box::new(socket);
        if let Some(login) = login {
            let refusal = "it does not accept the user and password of login_file";
            let challenge = exchange(&mut socket, Request::sasl(Vec::new()), refusal).await?;
            // Under another name it says that it asks for no password.
            if challenge.plugin == "sasl" {
                let proof = login.answer(&challenge.bytes, "bookkeeper/bookkeeper");
                let last = exchange(&mut socket, Request::sasl(proof.ours.into()), refusal).await?;
                if last.bytes != proof.theirs.as_bytes() {
                    return Err(io::Error::other(refusal));
                }
            }
        }
        // A bookie that asks for a password agrees on TLS only after it has checked that.
        if let Some(tls) = tls {
            exchange(&mut socket, Request::start_tls(), "it does not offer TLS").await?;
            let name = host.try_into().map_err(io::Error::other)?;
            socket = Box::new(TlsConnector::from(tls).connect(name, socket).await?);
        }
        Ok(socket)
    }
}

/// One step of a handshake. A bookie may refuse it by hanging up.
async fn exchange(
    socket: &mut impl Socket,
    request: Request,
    refusal: &str,
) -> io::Result<wire::Token> {
    socket.write_all(&request.frame(0)).await?;
    socket.flush().await?;
    match receive(socket).await {
        Ok(response) if response.status == wire::OK => Ok(response.token),
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Err(io::Error::other(refusal)),
    }
}

pub(super) async fn receive(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Response> {
    let length = from.read_u32().await.map_err(|error| match error.kind() {
        kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "it closed the connection"),
        _ => error,
    })?;
    if length > wire::FRAME_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it sends a frame of {length} bytes; is it a bookie?"
        )));
    }
    let mut frame = vec![0; length as usize];
    from.read_exact(&mut frame).await?;
    Ok(Response::decode(Bytes::from(frame))?)
}
