//! One connection of the gateway to a session: in this process, or on another node (docs/design/peer-port.md). Owns both
//! ends of it, and knows nothing of the commands that it carries.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use thetis_net::Connection;
use thetis_net::Serving;
use thetis_net::peer::{Incoming, Service};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};

use super::client::Client;
use crate::front::Front;
use crate::login::Identity;
use crate::outbox::{Outbox, Packets};
use crate::session;
use crate::settings::Settings;
use crate::wire::{Command, Frame, Nothing, missing, split};

/// Room made for arriving bytes at a time.
const READ_BYTES: usize = 64 << 10;

/// How often the session hears from the gateway. It checks the client's rights then.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);

/// How often it is checked that the cluster still has the other node. One that is paused leaves its connections open.
const NODE_CHECK_EVERY: Duration = Duration::from_millis(500);

/// How long another node may take to say who its client is.
const IDENTITY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Where a session runs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Leader {
    Here,
    Node(u32),
}

/// What a connection reports.
pub(super) enum Arrival {
    Frames(Vec<Frame>),
    /// Its last report.
    Ended(Leader),
}

/// A connection that is yet to be made. What is put in its outbox waits for that.
pub(super) struct Link {
    pub(super) client: Client,
    pub(super) leader: Leader,
    pub(super) outbox: Arc<Outbox>,
    pub(super) packets: Packets,
    pub(super) arrivals: mpsc::Sender<Arrival>,
}

impl Link {
    /// Connects, and carries frames until the connection fails.
    pub(super) async fn run(mut self) {
        let front = self.client.front.clone();
        let ended = match self.leader {
            Leader::Here => self.run_here().await,
            Leader::Node(node) => tokio::select! {
                ended = self.run_at(node) => ended,
                () = is_lost(&front, node) => Err(io::Error::other("the cluster has lost the node")),
            },
        };
        if let Err(error) = ended {
            tracing::debug!(leader = ?self.leader, %error, "a gateway's connection has ended");
        }
        // Nobody is left to be told if the socket has closed.
        let _ = self.arrivals.send(Arrival::Ended(self.leader)).await;
    }

    async fn run_here(&mut self) -> io::Result<()> {
        let (ours, theirs) = tokio::io::duplex(READ_BYTES);
        let Client { front, identity, .. } = self.client.clone();
        // A task of its own, so that it leaves its partitions in order when this end is dropped. It outlasts an orderly stop
        // until then: the socket's last messages and acknowledgements need it.
        tokio::spawn(async move {
            let (_running, stop) = watch::channel(false);
            let _ = session::run_for(front, theirs, identity, stop).await;
        });
        self.carry(ours).await
    }

    async fn run_at(&mut self, node: u32) -> io::Result<()> {
        let peers = &self.client.front.settings.peers;
        let mut connection = peers.connect(node, Service::PulsarGateway).await?.connection;
        let identity = serde_json::to_vec(&self.client.identity)?;
        connection.write_u16(u16::try_from(identity.len()).map_err(io::Error::other)?).await?;
        connection.write_all(&identity).await?;
        self.carry(connection).await
    }

    async fn carry(&mut self, connection: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let (reader, writer) = tokio::io::split(connection);
        let outbox = Arc::downgrade(&self.outbox);
        // Unasked, because a ping of the session may wait behind messages that the client does not take.
        let heartbeat = async {
            loop {
                tokio::time::sleep(HEARTBEAT_EVERY).await;
                if !self.outbox.is_full() {
                    self.outbox.send(&Command::Pong(Nothing {}));
                }
            }
        };
        tokio::select! {
            ended = self.packets.write(&outbox, writer) => ended,
            ended = read_all(reader, &self.arrivals) => ended,
            ended = heartbeat => ended,
        }
    }
}

async fn read_all(
    mut reader: impl AsyncRead + Unpin,
    arrivals: &mpsc::Sender<Arrival>,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(missing(&buffer).max(READ_BYTES));
        if reader.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
        let frames = std::iter::from_fn(|| split(&mut buffer).transpose());
        let frames: Vec<Frame> = frames.collect::<Result<_, _>>().map_err(io::Error::other)?;
        if !frames.is_empty() && arrivals.send(Arrival::Frames(frames)).await.is_err() {
            return Ok(());
        }
    }
}

async fn is_lost(front: &Front, node: u32) {
    while front.catalog.view().nodes.contains_key(&node) {
        tokio::time::sleep(NODE_CHECK_EVERY).await;
    }
}

/// Serves the WebSocket clients of other nodes on the partitions that this one leads, until told to stop.
#[inline] // Off the path of a record, so the node's crate compiles it, with less optimisation.
pub fn serve_gateways(
    front: Arc<Front>,
    incoming: Incoming,
    stop: watch::Receiver<bool>,
) -> Serving {
    let Settings { connections_max, clients, .. } = &front.settings;
    let options =
        thetis_net::Options::for_nodes("pulsar-gateways", *connections_max, clients.clone());
    let session = move |connection, _, stop| serve_gateway(front.clone(), connection, stop);
    thetis_net::serve(incoming, options, stop, session)
}

async fn serve_gateway(
    front: Arc<Front>,
    mut connection: Connection,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let identity = async {
        let mut json = vec![0; connection.read_u16().await?.into()];
        connection.read_exact(&mut json).await?;
        io::Result::Ok(serde_json::from_slice::<Identity>(&json)?)
    };
    let identity = tokio::time::timeout(IDENTITY_WAIT_MAX, identity).await??;
    session::run_for(front, connection, identity, stop).await.map_err(io::Error::other)
}
