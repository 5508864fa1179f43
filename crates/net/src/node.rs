//! Connections between the nodes of a cluster, encrypted when they have certificates. Owns how they are made and how two
//! threads share one; knows no protocol.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::{ClientConnection, ServerConnection};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt as _;
use tokio::net::ToSocketAddrs;
use tokio_rustls::TlsConnector;

use crate::Connection;
use crate::socket::dial;
use crate::tls::{HANDSHAKE_START, NodeFault, NodeTls, READY};

/// How long a node may take to agree on TLS.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

/// How long the other host may acknowledge nothing before the connection ends, and how often it is asked. TCP tries ever
/// more rarely, so after a network failure an old connection stays stuck for seconds in which a new one would work.
const HOST_SILENCE_MAX: Duration = Duration::from_secs(3);
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Bytes read from the socket at a time, under TLS.
const READ_BYTES: usize = 64 << 10;

static MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Counts a message to another node. Each sender calls this.
pub fn count_message() {
    MESSAGES.fetch_add(1, Ordering::Relaxed);
}

/// Messages that this process has sent to other nodes.
#[must_use]
pub fn messages_to_nodes() -> u64 {
    MESSAGES.load(Ordering::Relaxed)
}

/// Connects to the node at `address`. Small-packet delay is off.
///
/// # Errors
/// The node cannot be reached, or one of the two refuses the other: a [`NodeFault`].
pub async fn connect_to_node(
    address: impl ToSocketAddrs,
    tls: Option<&NodeTls>,
) -> io::Result<Connection> {
    let socket = tokio::net::TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let options = SockRef::from(&socket);
    options.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY),
    )?;
    options.set_tcp_user_timeout(Some(HOST_SILENCE_MAX))?;
    let Some(tls) = tls else { return Ok(Connection::Plain(socket)) };
    let agreed = async {
        let connector = TlsConnector::from(Arc::clone(&tls.client));
        let mut stream = connector.connect(NodeTls::name(), socket).await?;
        stream.read_exact(&mut [0; READY.len()]).await?;
        Ok(Connection::Tls(Box::new(stream.into())))
    };
    agreed.await.map_err(NodeFault::explain)
}

/// The same for threads that block: one may read while another one writes.
#[derive(Debug)]
pub struct NodeSocket {
    socket: TcpStream,
    tls: Option<Box<Session>>,
}

#[derive(Debug)]
struct Session {
    /// Never held while the other side is waited for.
    state: Mutex<rustls::Connection>,
    /// What has arrived and is still encrypted. Held by the thread that reads.
    arrived: Mutex<Arrived>,
    /// Records that are to leave in their order. Held by the thread that writes.
    leaving: Mutex<Vec<u8>>,
}

#[derive(Debug, Default)]
struct Arrived {
    bytes: Vec<u8>,
    taken: usize,
}

impl NodeSocket {
    /// Connects to the node at `address`, `host:port`. Small-packet delay is off, and nothing has a time limit.
    ///
    /// # Errors
    /// As [`connect_to_node`].
    pub fn connect(address: &str, tls: Option<&NodeTls>) -> io::Result<NodeSocket> {
        let mut socket = dial(address)?;
        socket.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(NodeSocket { socket, tls: None }) };
        let session = ClientConnection::new(Arc::clone(&tls.client), NodeTls::name());
        let mut session = session.map_err(io::Error::other)?;
        socket.set_read_timeout(Some(HANDSHAKE_WAIT))?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(NodeFault::explain)?;
        }
        let node = NodeSocket::encrypted(socket, session.into());
        (&node).read_exact(&mut [0; READY.len()]).map_err(NodeFault::explain)?;
        node.socket.set_read_timeout(None)?;
        Ok(node)
    }

    /// Serves a node that has connected. The limits of `socket` hold for the handshake, too.
    ///
    /// # Errors
    /// The socket failed, or one of the two refuses the other: a [`NodeFault`]. With [`NodeFault::Plain`], nothing was
    /// read or said.
    pub fn accept(mut socket: TcpStream, tls: Option<&NodeTls>) -> io::Result<NodeSocket> {
        let mut start = [0; HANDSHAKE_START.len()];
        let seen = socket.peek(&mut start)?;
        let speaks_tls = seen > 0 && start[..seen] == HANDSHAKE_START[..seen];
        let refuse = |fault| Err(io::Error::new(io::ErrorKind::InvalidData, fault));
        let tls = match tls {
            None if speaks_tls => return refuse(NodeFault::Encrypted),
            None => return Ok(NodeSocket { socket, tls: None }),
            Some(_) if !speaks_tls => return refuse(NodeFault::Plain),
            Some(tls) => tls,
        };
        let session = ServerConnection::new(Arc::clone(&tls.server));
        let mut session = session.map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(NodeFault::explain)?;
        }
        let node = NodeSocket::encrypted(socket, session.into());
        (&node).write_all(&READY)?;
        Ok(node)
    }

    fn encrypted(socket: TcpStream, session: rustls::Connection) -> NodeSocket {
        let (arrived, leaving) = (Mutex::default(), Mutex::default());
        let session = Session { state: Mutex::new(session), arrived, leaving };
        NodeSocket { socket, tls: Some(Box::new(session)) }
    }

    /// The socket below, to set limits and to cut the connection; not to read or write.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

impl Read for &NodeSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.tls {
            None => (&self.socket).read(buffer),
            Some(session) => session.read(&self.socket, buffer),
        }
    }
}

impl Write for &NodeSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match &self.tls {
            None => (&self.socket).write_vectored(parts),
            Some(session) => session.write(&self.socket, parts),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Session {
    fn read(&self, mut socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        let mut arrived = self.arrived.lock();
        let Arrived { bytes, taken } = &mut *arrived;
        loop {
            {
                let mut state = self.state.lock();
                loop {
                    match state.reader().read(buffer) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        read => return read,
                    }
                    if *taken == bytes.len() {
                        break;
                    }
                    *taken += state.read_tls(&mut &bytes[*taken..])?;
                    state.process_new_packets().map_err(io::Error::other)?;
                }
            }
            bytes.resize(READ_BYTES, 0);
            let read = socket.read(bytes);
            bytes.truncate(*read.as_ref().unwrap_or(&0));
            *taken = 0;
            if read? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn write(&self, mut socket: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut leaving = self.leaving.lock();
        leaving.clear();
        let mut state = self.state.lock();
        let written = state.writer().write_vectored(parts)?;
        while state.wants_write() {
            state.write_tls(&mut *leaving)?;
        }
        drop(state);
        socket.write_all(&leaving)?;
        Ok(written)
    }
}

#[cfg(test)]
#[path = "node_test.rs"]
mod tests;
