//! The port through which leaders and replicas reach each other. `tcp` is the real network; a simulation has its own.

use std::fmt::Debug;
use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use thetis_types::sync::mpsc;
use thetis_types::thread;

use crate::peer::Peer;

/// How long the other side may send nothing, or accept nothing. A leader pings each replica every second.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Opens connections to other nodes.
pub trait Network: Send + Sync {
    /// Connects to the replicas of `peer`.
    ///
    /// # Errors
    /// The node cannot be reached, or either node refuses the other.
    fn connect(&self, peer: &Peer) -> io::Result<Arc<dyn Socket>>;
    /// Whether the host of `peer` is reachable and refuses connections, because no process listens there.
    fn is_refused(&self, peer: &Peer) -> bool;
    /// Gives this node's number to the nodes that call it from now on.
    fn identify(&self, _node: u32) {}
}

/// Connects, but waits only for `timeout`. The attempt goes on in a thread of its own.
pub(crate) fn connect_within(
    network: &Arc<dyn Network>,
    peer: &Peer,
    timeout: Duration,
) -> io::Result<Arc<dyn Socket>> {
    let (sender, connected) = mpsc::sync_channel(1);
    let network = Arc::clone(network);
    let peer = peer.clone();
    // The caller may have given up by then.
    let connect = move || drop(sender.try_send(peer.connect(&*network)));
    thread::Builder::new().name("replica-connect".into()).spawn(connect)?;
    connected.recv_timeout(timeout).map_err(|_| io::ErrorKind::TimedOut)?
}

/// A connection. Bytes arrive in order and exactly once, until it ends. One thread may receive while another one sends.
pub trait Socket: Send + Sync + Debug {
    /// The number that the called node has given; `None` for a node before 0.5.0.
    fn node(&self) -> Option<u64> {
        None
    }
    /// As [`Read::read`].
    ///
    /// # Errors
    /// The connection is broken, or nothing came in time: [`SILENCE_MAX`] unless another limit was set.
    fn receive(&self, into: &mut [u8]) -> io::Result<usize>;
    /// As [`Write::write_vectored`].
    ///
    /// # Errors
    /// The connection is broken, or took nothing for [`SILENCE_MAX`].
    fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Sends as much of `parts` as possible without blocking. Returns `None` if everything was sent. Otherwise returns
    /// the bytes accepted; the caller continues with [`Socket::send`] and [`Socket::finish_sending`], which also report
    /// any failure.
    fn try_send(&self, parts: &[IoSlice<'_>]) -> Option<usize> {
        let _ = parts;
        Some(0)
    }
    /// Waits until all accepted bytes have been sent.
    ///
    /// # Errors
    /// As [`Socket::send`].
    fn finish_sending(&self) -> io::Result<()> {
        Ok(())
    }
    /// Sets how long [`Socket::receive`] waits.
    ///
    /// # Errors
    /// The connection is broken.
    fn set_timeout(&self, timeout: Duration) -> io::Result<()>;
    /// Ends the connection, also for threads that wait on it.
    fn hang_up(&self);
}

impl Read for &dyn Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.receive(into)
    }
}

impl Write for &dyn Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.send(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.finish_sending()
    }
}
