//! The real network: the port between nodes. Owns the thread of each connection; knows no message.

use std::collections::HashMap;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use thetis_net::peer::{BlockingConnection, Incoming, Peers, Service, Target};
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::thread::{self, JoinHandle};

use crate::network::{Network, SILENCE_MAX, Socket};
use crate::peer::Peer;
use crate::service::ReplicaService;

/// Connections served at once.
const CONNECTIONS_MAX: usize = 4096;

/// The real network.
#[derive(Clone, Default)]
pub struct Tcp(pub Peers);

impl Tcp {
    /// Makes `service` serve every connection of `incoming`, until the returned value is dropped.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn serve(service: &Arc<ReplicaService>, incoming: Incoming) -> io::Result<Serving> {
        let connections = Arc::new(Connections::default());
        let accept = {
            let service = Arc::clone(service);
            let connections = Arc::clone(&connections);
            let incoming = incoming.clone();
            move || accept(&service, &connections, &incoming)
        };
        let thread = thread::Builder::new().name("replicas".into()).spawn(accept)?;
        Ok(Serving { incoming, connections, thread: Some(thread) })
    }
}

fn limit_silence(socket: &TcpStream) -> io::Result<()> {
    socket.set_read_timeout(Some(SILENCE_MAX))?;
    socket.set_write_timeout(Some(SILENCE_MAX))
}

fn target(peer: &Peer) -> Target {
    peer.node.map_or(Target::Any, |node| Target::Node(u32::try_from(node).unwrap_or(u32::MAX)))
}

impl Network for Tcp {
    fn connect(&self, peer: &Peer) -> io::Result<Arc<dyn Socket>> {
        let connection =
            self.0.connect_blocking(target(peer), &peer.address, Service::Replication)?;
        limit_silence(connection.socket())?;
        Ok(Arc::new(connection))
    }

    fn is_refused(&self, peer: &Peer) -> bool {
        self.0.is_refused(target(peer), &peer.address)
    }

    fn identify(&self, node: u32) {
        self.0.set_node(node);
    }
}

impl Socket for BlockingConnection {
    fn node(&self) -> Option<u64> {
        BlockingConnection::node(self).map(u64::from)
    }

    fn receive(mut self: &Self, into: &mut [u8]) -> io::Result<usize> {
        self.read(into)
    }

    fn send(mut self: &Self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write_vectored(parts)
    }

    fn try_send(&self, parts: &[IoSlice<'_>]) -> Option<usize> {
        self.try_write(parts)
    }

    fn finish_sending(mut self: &Self) -> io::Result<()> {
        self.flush()
    }

    fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(timeout))
    }

    fn hang_up(&self) {
        let _ = self.socket().shutdown(Shutdown::Both);
    }
}

/// Connections being served.
#[derive(Default)]
struct Connections {
    open: Mutex<HashMap<u64, TcpStream>>,
    /// Notified when a connection is closed.
    closed: Condvar,
}

impl Connections {
    fn close(&self, number: u64) {
        self.open.lock().remove(&number);
        self.closed.notify_all();
    }
}

/// A running server. Dropping it closes every connection, and waits until none of them can change a directory any more.
pub struct Serving {
    incoming: Incoming,
    connections: Arc<Connections>,
    thread: Option<JoinHandle<()>>,
}

impl Serving {
    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.incoming.address()
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.incoming.close();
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

fn accept(service: &Arc<ReplicaService>, connections: &Arc<Connections>, incoming: &Incoming) {
    let mut number = 0;
    while let Some(accepted) = incoming.accept_blocking() {
        let accepted = accepted.and_then(|connection| {
            limit_silence(connection.socket())?;
            Ok((connection.socket().try_clone()?, connection))
        });
        let (second, connection) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection for replication");
                continue;
            }
        };
        number += 1;
        {
            let mut open = connections.open.lock();
            if open.len() >= CONNECTIONS_MAX {
                tracing::warn!(CONNECTIONS_MAX, "refused a connection: too many are open");
                continue;
            }
            open.insert(number, second);
        }
        let service = Arc::clone(service);
        let others = Arc::clone(connections);
        let serve = move || {
            if let Err(error) = service.answer(&connection) {
                tracing::debug!(%error, "a connection for replication ended");
            }
            drop(service);
            others.close(number);
        };
        if let Err(error) = thread::Builder::new().name("replica".into()).spawn(serve) {
            tracing::warn!(%error, "no thread for a connection; the other side tries again");
            connections.close(number);
        }
    }
}
