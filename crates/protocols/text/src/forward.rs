//! Requests for topics that other nodes of the cluster lead: sends them there and returns the response as it is. Owns
//! what it means when the connection fails.
//!
//! A connection begins with PEER, by which the other node responds for its own topics only: no request goes further
//! than one node. A record that GET takes there counts as delivered with the next request on the connection. Should
//! the client be gone, the connection ends instead, and the record goes back to its queue.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use thetis_net::memory::{Held, Memory, SMALL_BYTES};
use thetis_net::peer::{CallError, Framing, Link, Peers, Service};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::front::Settings;
use crate::wire::LENGTH_BYTES;

/// How long a node may take to accept a connection.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a node may take to respond: longer than any READ waits there.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(120);

/// A connection to another node.
pub(crate) struct Peer {
    link: Link,
    /// What has arrived and was not taken.
    buffer: BytesMut,
    memory: Memory,
    /// For a large response that is arriving.
    arriving: Option<Held>,
    /// For the last one, until the next is asked for.
    held: Option<Held>,
}

/// Sends the body of a request to a node. Returns the body of the response, and the connection,
/// for [`Peer::keep`] once the response has reached the client.
///
/// Cancel safety: the request may be done or not.
pub(crate) async fn ask(
    settings: &Settings,
    node: u32,
    body: &[u8],
) -> Result<(Bytes, Peer), CallError> {
    let connected = within(CONNECT_WAIT_MAX, Peer::connect(settings, node)).await;
    let mut peer = connected.map_err(CallError::NotSent)?;
    peer.send(body).await.map_err(CallError::NotSent)?;
    let response = within(RESPONSE_WAIT_MAX, peer.receive()).await;
    Ok((response.map_err(CallError::NoResponse)?, peer))
}

impl Peer {
    async fn connect(settings: &Settings, node: u32) -> io::Result<Peer> {
        let link = settings.peers.connect(node, Service::Text).await?;
        let memory = settings.clients.memory.clone();
        let mut peer = Peer { link, buffer: BytesMut::new(), memory, arriving: None, held: None };
        if !peer.link.is_new {
            return Ok(peer);
        }
        // A node of 0.2.0 takes these requests at its listener for clients.
        let token = settings.token.as_ref();
        let login = token.filter(|_| peer.link.is_released()).map(|token| format!("AUTH {token}"));
        for request in login.into_iter().chain(["PEER".to_owned(), "HELLO".to_owned()]) {
            peer.send(request.as_bytes()).await?;
            let response = peer.receive().await?;
            if !response.starts_with(b"OK") {
                return Err(io::Error::other(String::from_utf8_lossy(&response).into_owned()));
            }
        }
        Ok(peer)
    }

    /// Keeps the connection for the next request, unless the other node has sent something unasked.
    pub(crate) fn keep(self, peers: &Peers) {
        if self.buffer.is_empty() {
            peers.keep(self.link);
        }
    }

    /// Fails only if the request has not left as a whole, and so is none.
    async fn send(&mut self, body: &[u8]) -> io::Result<()> {
        Framing::LittleEndian.send(&mut self.link.connection, body).await
    }

    /// The memory of the last response, for a caller that keeps that longer than the connection.
    pub(crate) fn take_held(&mut self) -> Option<Held> {
        self.held.take()
    }

    /// The body of the next response. A large one stays in the socket until the node has room for it. Cancel safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Bytes> {
        self.held = None;
        loop {
            if let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() {
                let whole = LENGTH_BYTES + u32::from_le_bytes(*length) as usize;
                if self.buffer.len() >= whole {
                    let mut framed = self.buffer.split_to(whole);
                    framed.advance(LENGTH_BYTES);
                    self.held = self.arriving.take();
                    if self.held.is_some() {
                        // What is left would keep the whole allocation.
                        self.buffer = BytesMut::from(&self.buffer[..]);
                    }
                    return Ok(framed.freeze());
                }
                // For the reply and for its frame.
                if 2 * whole > SMALL_BYTES && self.arriving.is_none() {
                    self.arriving = Some(self.memory.whole_answer(2 * whole).await);
                    self.buffer.reserve(whole - self.buffer.len());
                }
            }
            if self.link.connection.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Tells the node that the last response has reached its client; false when the connection is over.
    pub(crate) async fn confirm(&mut self) -> bool {
        let told = async {
            self.send(b"PEER").await?;
            self.receive().await
        };
        within(RESPONSE_WAIT_MAX, told).await.is_ok()
    }
}

/// A topic that a client follows on another node.
pub(crate) struct Relay {
    peer: Peer,
    /// What is read next there.
    at: u64,
}

impl Relay {
    /// From the response to FOLLOW on.
    pub(crate) fn new(peer: Peer, response: &Bytes) -> Relay {
        Relay { peer, at: next_of(response).unwrap_or(0) }
    }

    /// Where it goes on.
    pub(crate) fn at(&self) -> u64 {
        self.at
    }

    /// What the node sends next. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Bytes> {
        let body = self.peer.receive().await?;
        self.at = next_of(&body).unwrap_or(self.at);
        Ok(body)
    }

    /// Asks for the end, behind what is on its way.
    pub(crate) async fn stop(&mut self) -> io::Result<()> {
        self.peer.send(b"STOP").await
    }
}

/// Whether nothing follows.
pub(crate) fn is_end(body: &Bytes) -> bool {
    body.starts_with(b"END ")
}

/// The offset to go on from: of `OK <offset>` the only number, of `OK <first> <next> ...` the second.
fn next_of(body: &Bytes) -> Option<u64> {
    let header = body.split(|byte| *byte == b'\n').next()?;
    let mut words = std::str::from_utf8(header).ok()?.strip_prefix("OK ")?.split(' ');
    let first = words.next()?;
    words.next().unwrap_or(first).parse().ok()
}

async fn within<T>(wait: Duration, act: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(wait, act).await.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
}
