//! The connection to one bookie, on a thread of its own. Every request is answered once, in time, by the bookie or by an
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
use thetis_net::tls::ClientConfig;
use thetis_types::clock::Clock;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;

use super::registry::Registry;
use super::sasl::Login;
use super::wire::{self, Request, Response};

/// Requests that may wait to be sent. More fail, so that a slow bookie does not fill the memory.
const QUEUED_MAX: usize = 1024;
/// How long requests fail at once after the connection did.
const RECONNECT_AFTER: Duration = Duration::from_millis(250);
/// How long a bookie that failed, and has not answered since, is avoided and reported.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

/// What it takes to connect.
pub(super) struct Dialer {
    pub(super) registry: Arc<Registry>,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
    pub(super) timeout: Duration,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) connections: AtomicU64,
}

impl Dialer {
    /// How many connections to bookies have been made. They are numbered from 1.
    pub(super) fn connections(&self) -> u64 {
        self.connections.load(Ordering::SeqCst)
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

trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

pub(super) struct Bookie {
    calls: mpsc::Sender<Call>,
    line: Arc<Line>,
}

/// The side of the thread.
struct Line {
    name: String,
    dialer: Arc<Dialer>,
    /// The last failure, and when it was.
    trouble: Mutex<Option<(String, Duration)>>,
    /// Requests that were sent, by number, and when.
    sent: Mutex<BTreeMap<u64, (Caller, Duration)>>,
}

impl Bookie {
    pub(super) fn new(name: &str, dialer: &Arc<Dialer>) -> Bookie {
        let (calls, queue) = mpsc::channel(QUEUED_MAX);
        let (name, dialer) = (name.to_owned(), Arc::clone(dialer));
        let line =
            Arc::new(Line { name, dialer, trouble: Mutex::default(), sent: Mutex::default() });
        let theirs = Arc::clone(&line);
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map(|runtime| runtime.block_on(theirs.run(queue)))
        };
        if let Err(error) = std::thread::Builder::new().name("bookie".into()).spawn(run) {
            line.fail(&error.to_string());
        }
        Bookie { calls, line }
    }

    /// Sends `request` without waiting.
    pub(super) fn ask(&self, request: Request, tag: usize, reply: &Sender<TaggedResponse>) {
        if let Err(refused) = self.calls.try_send((request, Caller { tag, reply: reply.clone() })) {
            refused.into_inner().1.fail(self.line.fail("too many requests wait for it"));
        }
    }

    /// How it has failed lately.
    pub(super) fn trouble(&self) -> Option<String> {
        let now = self.line.dialer.clock.monotonic();
        let (what, at) = self.line.trouble.lock().clone()?;
        (now < at + AVOIDED_FOR).then_some(what)
    }
}

impl Line {
    fn fail(&self, why: &str) -> String {
        let what = format!("bookie {} is unavailable: {why}", self.name);
        if self.trouble.lock().replace((what.clone(), self.dialer.clock.monotonic())).is_none() {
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
            for caller in sent.into_values().map(|it| it.0).chain(first.map(|it| it.1)) {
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
        let Dialer { clock, timeout, .. } = &*self.dialer;
        let late = |hint| io::Error::other(format!("no response within {timeout:?}{hint}"));
        let hint = self
            .dialer
            .login
            .as_ref()
            .map_or("", |_| "; it is also silent if the password of login_file is wrong");
        let socket =
            tokio::time::timeout(*timeout, self.connect()).await.map_err(|_| late(hint))??;
        let connection = self.dialer.connections.fetch_add(1, Ordering::SeqCst) + 1;
        let (from, to) = tokio::io::split(socket);
        let (mut from, mut to) = (BufReader::new(from), BufWriter::new(to));
        let send = async {
            for number in 1.. {
                let call = if first.is_some() { first.take() } else { queue.recv().await };
                let Some((request, caller)) = call else { break };
                self.sent.lock().insert(number, (caller, clock.monotonic()));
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
        let is_late = || {
            self.sent
                .lock()
                .values()
                .next()
                .is_some_and(|(_, at)| clock.monotonic() > *at + *timeout)
        };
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
        let Some((caller, _)) = self.sent.lock().remove(&response.header.number) else { return };
        if let Some(why) = wire::complaint(response.status) {
            return caller.fail(self.fail(&why));
        }
        *self.trouble.lock() = None;
        caller.tell(Ok(response), connection);
    }

    async fn connect(&self) -> io::Result<Box<dyn Socket>> {
        let (host, port) = self.dialer.registry.address(&self.name)?;
        let socket = TcpStream::connect((host.as_str(), port)).await?;
        socket.set_nodelay(true)?;
        let mut socket: Box<dyn Socket> = Box::new(socket);
        if let Some(login) = &self.dialer.login {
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
        if let Some(tls) = &self.dialer.tls {
            exchange(&mut socket, Request::start_tls(), "it does not offer TLS").await?;
            let name = host.try_into().map_err(io::Error::other)?;
            socket = Box::new(TlsConnector::from(Arc::clone(tls)).connect(name, socket).await?);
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
