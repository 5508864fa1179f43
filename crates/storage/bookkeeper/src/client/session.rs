//! A session with one server of ZooKeeper: its frames, its login, and the choice of the server.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use thetis_net::Socket;
use thetis_types::clock::Entropy;

use super::Url;
use super::outage::Outage;
use super::sasl::Login;

const ANSWER_BYTES_MAX: u32 = 4 << 20;
/// What a session asks for; the server may grant less.
const SESSION_MS: i32 = 120_000;
/// How long a server is waited for before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);

const SASL: i32 = 102;

pub(super) const NO_NODE: i32 = -101;
const OTHER_VERSION: i32 = -103;
const EXISTS: i32 = -110;

/// The body of an answer, or one of the three refusals above.
pub(super) type Reply = Result<Bytes, i32>;

/// A connection to a server.
pub(super) trait Connection: Read + Write + Send {}
impl<T: Read + Write + Send> Connection for T {}

/// Connects to a host and port.
pub(super) type Dial = Box<dyn Fn(&str, u16) -> io::Result<Box<dyn Connection>> + Send + Sync>;

/// The network, with TLS if the address asks for it.
pub(super) fn network(url: &Url) -> Dial {
    let (url, timeout) = (url.clone(), Some(url.timeout));
    Box::new(move |host, port| {
        let tls = if url.zookeeper_tls { url.tls()? } else { None };
        let socket = Socket::connect(host, port, tls.as_ref())?;
        socket.set_timeouts(timeout, timeout)?;
        Ok(Box::new(socket))
    })
}

/// The servers of an ensemble.
pub(super) struct Servers {
    pub(super) addresses: Vec<(String, u16)>,
    pub(super) dial: Dial,
    /// Read for each session.
    pub(super) login_file: Option<PathBuf>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) outage: Outage,
}

pub(super) struct Session {
    socket: Box<dyn Connection>,
    /// The place of its server among the addresses.
    pub(super) server: usize,
    pub(super) idle_max: Duration,
}

impl Servers {
    /// A session with the server that grants one first. The one at place `first` has a head start. Fails with what each
    /// server did.
    pub(super) fn begin(self: &Arc<Servers>, first: usize) -> Result<Session, String> {
        let count = self.addresses.len();
        // The others stop trying when this is dropped.
        let wanted = Arc::new(());
        if count == 1 {
            return self.insist(0, &Arc::downgrade(&wanted));
        }
        let (tell, outcomes) = mpsc::channel();
        let mut failures = Vec::new();
        for server in (first..first + count).map(|turn| turn % count) {
            let (servers, tell, wanted) = (Arc::clone(self), tell.clone(), Arc::downgrade(&wanted));
            let thread = std::thread::Builder::new().name("zookeeper".into());
            thread
                .spawn(move || drop(tell.send(servers.insist(server, &wanted))))
                .map_err(|error| error.to_string())?;
            match outcomes.recv_timeout(HEAD_START) {
                Ok(Ok(session)) => return Ok(session),
                Ok(Err(failure)) => failures.push(failure),
                Err(_) => {}
            }
        }
        drop(tell);
        let session = outcomes.iter().find_map(|it| it.map_err(|why| failures.push(why)).ok());
        session.ok_or_else(|| failures.join("; "))
    }

    /// During an election, all servers close new connections.
    fn insist(&self, server: usize, wanted: &Weak<()>) -> Result<Session, String> {
        loop {
            match self.begin_at(server) {
                Err(error)
                    if !is_denied(&error) && wanted.strong_count() > 0 && self.outage.waits() => {}
                outcome => return outcome.map_err(|error| self.failure(server, &error)),
            }
        }
    }

    pub(super) fn failure(&self, server: usize, error: &io::Error) -> String {
        let (host, port) = &self.addresses[server];
        format!("{host}:{port}: {error}")
    }

    fn begin_at(&self, server: usize) -> io::Result<Session> {
        let (host, port) = &self.addresses[server];
        let socket = (self.dial)(host, *port)?;
        let mut session = Session { socket, server, idle_max: Duration::ZERO };
        let granted = session.exchange(&[
            &[0; 12],
            &SESSION_MS.to_be_bytes(),
            &[0; 8],
            &sized([0; 16]),
            &[0],
        ])?;
        session.idle_max =
            Duration::from_millis(number_at(&granted, 4)?.unsigned_abs().into()) * 2 / 3;
        match &Login::read(self.login_file.as_deref(), &self.entropy)? {
            Some(login) if !session.log_in(login)? => {
                Err(denied("it does not accept the user and password of zookeeper_login_file"))
            }
            _ => Ok(session),
        }
    }
}

impl Session {
    fn exchange(&mut self, parts: &[&[u8]]) -> io::Result<Bytes> {
        self.socket.write_all(&sized(parts.concat()))?;
        self.socket.flush()?;
        let mut length = [0; 4];
        self.socket.read_exact(&mut length).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("it closed the connection"),
            io::ErrorKind::WouldBlock => io::Error::other("no response in time"),
            _ => error,
        })?;
        let length = Some(u32::from_be_bytes(length)).filter(|it| *it <= ANSWER_BYTES_MAX);
        let mut answer = vec![0; length.ok_or_else(garbled)? as usize];
        self.socket.read_exact(&mut answer)?;
        Ok(answer.into())
    }

    pub(super) fn call(&mut self, operation: i32, body: &[u8]) -> io::Result<Reply> {
        let answer = self.exchange(&[&1_i32.to_be_bytes(), &operation.to_be_bytes(), body])?;
        match number_at(&answer, 12)? {
            0 => Ok(Ok(answer.slice(16..))),
            code @ (NO_NODE | OTHER_VERSION | EXISTS) => Ok(Err(code)),
            -102 | -115 | -124 => {
                Err(denied("it does not accept this client; check zookeeper_login_file"))
            }
            code => Err(io::Error::other(format!("it responds with error {code}"))),
        }
    }

    fn log_in(&mut self, login: &Login) -> io::Result<bool> {
        let mut step =
            |token: &str| take_sized(&mut self.call(SASL, &sized(token))?.unwrap_or_default());
        let proof = login.answer(&step("")?, "zookeeper/zk-sasl-md5");
        Ok(step(&proof.ours).is_ok_and(|last| last == proof.theirs))
    }
}

fn denied(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// Whether a retry would be refused as well.
pub(super) fn is_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

pub(super) fn garbled() -> io::Error {
    io::Error::other("its response is not that of ZooKeeper; check the port and the option tls")
}

/// Bytes after their length.
pub(super) fn sized(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    [&i32::try_from(bytes.len()).unwrap_or(i32::MAX).to_be_bytes(), bytes].concat()
}

pub(super) fn take_sized(from: &mut Bytes) -> io::Result<Bytes> {
    // A negative length stands for none.
    let length = usize::try_from(from.try_get_i32()?).unwrap_or(0);
    if length > from.len() { Err(garbled()) } else { Ok(from.split_to(length)) }
}

pub(super) fn take_text(from: &mut Bytes) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&take_sized(from)?).into_owned())
}

pub(super) fn number_at(bytes: &[u8], at: usize) -> io::Result<i32> {
    bytes.get(at..).and_then(|mut rest| rest.try_get_i32().ok()).ok_or_else(garbled)
}
