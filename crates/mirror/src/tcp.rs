//! The real network: TCP, under TLS if the nodes have certificates. Owns the listener and its threads; knows no message.

use std::collections::HashMap;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_net::NodeSocket;
use thetis_net::tls::NodeTls;
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::thread::{self, JoinHandle};

use crate::network::{Network, SILENCE_MAX, Socket};
use crate::service::Copies;

/// Connections served at once.
const CONNECTIONS_MAX: usize = 4096;
/// How long a host may take to refuse a connection.
const REFUSAL_WAIT: Duration = Duration::from_millis(200);

/// The real network.
#[derive(Clone, Default)]
pub struct Tcp {
    /// With it, everything between this node and others is encrypted.
    pub tls: Option<NodeTls>,
}

impl Tcp {
    /// Has `copies` answer every node that connects to `listener`, until the returned value is dropped.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn serve(&self, copies: &Arc<Copies>, listener: TcpListener) -> io::Result<Serving> {
        let address = listener.local_addr()?;
        let shared = Arc::new(Connections::default());
        let (tcp, copies, connections) = (self.clone(), Arc::clone(copies), Arc::clone(&shared));
        let accept = move || accept(&tcp, &copies, &connections, &listener);
        let thread = thread::Builder::new().name("copies".into()).spawn(accept)?;
        Ok(Serving { address, connections: shared, thread: Some(thread) })
    }

    fn accept(&self, socket: TcpStream) -> io::Result<NodeSocket> {
        socket.set_nodelay(true)?;
        limit_silence(&socket)?;
        NodeSocket::accept(socket, self.tls.as_ref())
    }
}

fn limit_silence(socket: &TcpStream) -> io::Result<()> {
    socket.set_read_timeout(Some(SILENCE_MAX))?;
    socket.set_write_timeout(Some(SILENCE_MAX))
}

impl Network for Tcp {
    fn connect(&self, address: &str) -> io::Result<Arc<dyn Socket>> {
        let socket = NodeSocket::connect(address, self.tls.as_ref())?;
        limit_silence(socket.socket())?;
        Ok(Arc::new(socket))
    }

    fn is_refused(&self, address: &str) -> bool {
        let addresses: Vec<_> = address.to_socket_addrs().into_iter().flatten().collect();
        let is_refused = |address: &SocketAddr| {
            let connected = TcpStream::connect_timeout(address, REFUSAL_WAIT);
            connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        };
        // A name may stand for several, of which the node listens on one.
        !addresses.is_empty() && addresses.iter().all(is_refused)
    }
}

impl Socket for NodeSocket {
    fn receive(mut self: &Self, into: &mut [u8]) -> io::Result<usize> {
        self.read(into)
    }

    fn send(mut self: &Self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write_vectored(parts)
    }

    fn set_patience(&self, patience: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(patience))
    }

    fn hang_up(&self) {
        let _ = self.socket().shutdown(Shutdown::Both);
    }
}

/// Connections being served.
#[derive(Default)]
struct Connections {
    is_over: AtomicBool,
    open: Mutex<HashMap<u64, TcpStream>>,
    /// One was closed.
    closed: Condvar,
}

impl Connections {
    fn close(&self, number: u64) {
        self.open.lock().remove(&number);
        self.closed.notify_all();
    }
}

/// Answers while it lives. Dropping it cuts every connection, and returns when none changes a directory any more.
pub struct Serving {
    address: SocketAddr,
    connections: Arc<Connections>,
    thread: Option<JoinHandle<()>>,
}

impl Serving {
    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.connections.is_over.store(true, Ordering::Release);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let mut open = self.connections.open.lock();
        for stream in open.values() {
            let _ = stream.shutdown(Shutdown::Both);
        }
        while !open.is_empty() {
            self.connections.closed.wait(&mut open);
        }
    }
}

fn accept(tcp: &Tcp, copies: &Arc<Copies>, connections: &Arc<Connections>, listener: &TcpListener) {
    let mut number = 0;
    loop {
        let accepted = listener.accept();
        if connections.is_over.load(Ordering::Acquire) {
            return;
        }
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection for copies");
                thread::sleep(Duration::from_millis(100));
                continue;
            }
        };
        let Ok(second) = stream.try_clone() else { continue };
        number += 1;
        {
            let mut open = connections.open.lock();
            if open.len() >= CONNECTIONS_MAX {
                tracing::warn!(CONNECTIONS_MAX, "refused a connection: too many are open");
                continue;
            }
            open.insert(number, second);
        }
        let (tcp, copies, others) = (tcp.clone(), Arc::clone(copies), Arc::clone(connections));
        let answer = move || {
            if let Err(error) = tcp.accept(stream).and_then(|socket| copies.answer(&socket)) {
                tracing::debug!(%error, "a connection for copies ended");
            }
            drop(copies);
            others.close(number);
        };
        if let Err(error) = thread::Builder::new().name("copy".into()).spawn(answer) {
            tracing::warn!(%error, "no thread for a connection; the other side tries again");
            connections.close(number);
        }
    }
}
