//! Two nodes over one metadata store, each with a shard, and a client that sends single commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use thetis_access::Access;
use thetis_catalog::{Catalog, Defaults, Environment, Node};
use thetis_isolation::Committed;
use thetis_records::pulsar::Metadata;
use thetis_types::clock::ManualClock;
use thetis_types::testing::WAIT_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::names::TopicName;
use crate::partition::Partition;
use crate::wire::{self, Command, ServerError};
use crate::{Front, PLAIN, Settings};

mod bounds;
mod compaction;
mod copies;
mod deduplication;
mod dispatch;
mod expiry;
mod fencing;
mod lookups;
mod lost_cursors;
mod many_deleted;
mod memory;
mod moves;
#[path = "../../../core/catalog/tests/house/nodes.rs"]
mod nodes;
mod objects;
mod parts;
mod rates;
mod readers;
mod rights;

struct Cluster {
    fronts: Vec<Arc<Front>>,
    shards: nodes::Nodes,
    clock: Arc<ManualClock>,
    /// Nodes go on until it is dropped.
    _stop: watch::Sender<bool>,
}

impl Cluster {
    /// Node 0 serves shard 0, which gets the first topic that it creates, and node 1 serves shard 1.
    async fn new() -> Cluster {
        Cluster::with(thetis_access::Settings::default()).await
    }

    async fn with(access: thetis_access::Settings) -> Cluster {
        Cluster::with_limits(access, [1 << 20; 2]).await
    }

    /// With the largest message of each node.
    async fn with_limits(access: thetis_access::Settings, message_bytes: [u64; 2]) -> Cluster {
        let clock = Arc::new(ManualClock::default());
        let environment = Environment { clock: clock.clone(), ..nodes::environment() };
        let Environment { meta, entropy, .. } = &environment;
        let (stop, stopped) = watch::channel(false);
        let open = |_| Catalog::open_clustered(environment.clone(), Defaults::default()).unwrap();
        let catalogs = [0, 1].map(open).map(Arc::new);
        let mut peers = [0, 1].map(|id| Node { id, ..Node::default() });
        let mut fronts = Vec::new();
        for (catalog, peer) in catalogs.iter().zip(&mut peers) {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
            peer.listeners.insert(PLAIN.into(), address.clone());
            let mut clients = thetis_net::Clients::default();
            clients.account = thetis_types::account::Account::new(1 << 30);
            let settings = Settings {
                advertised: Some(address),
                advertised_tls: None,
                keeps_service_url: false,
                peers: thetis_net::peer::Peers::default(),
                access: Access::open(meta.clone(), entropy.clone(), access.clone()).unwrap(),
                authenticates: false,
                token_secret: None,
                message_bytes_max: message_bytes[fronts.len()],
                auto_create_topics: true,
                connections_max: 100,
                clients,
                cluster: "standalone".to_owned(),
                silence_max: 2 * WAIT_MAX,
            };
            let committed = Arc::new(Committed::without_broker(meta.clone(), clock.clone()));
            let compactor = thetis_compaction::Compactor::new(catalog.clone(), committed.clone());
            let front = Front::new(catalog.clone(), settings, committed, Arc::new(compactor));
            tokio::spawn(crate::serve(front.clone(), listener, None, stopped.clone()));
            fronts.push(front);
        }
        let shards = nodes::Nodes::new(environment, catalogs, peers, vec![0, 1]);
        Cluster { fronts, shards, clock, _stop: stop }
    }

    async fn client(&self, node: usize) -> Client {
        let address = self.fronts[node].settings.advertised.clone().unwrap();
        let socket = TcpStream::connect(address).await.unwrap();
        let mut client = Client { socket, buffer: BytesMut::new() };
        let connected = client.ask(Command::Connect(wire::Connect::default())).await;
        assert!(matches!(connected, Command::Connected(_)));
        client
    }

    /// A client with a producer of the topic "t".
    async fn producer(&self, node: usize) -> Client {
        let mut client = self.client(node).await;
        let response = client.ask(Command::Producer(Box::new(producer("p")))).await;
        assert!(matches!(response, Command::ProducerSuccess(_)));
        client
    }

    /// The topic "t" on a node, which creates it if need be.
    fn partition(&self, node: usize) -> Arc<Partition> {
        self.fronts[node].partitions.open(&name("t"), true).unwrap()
    }
}

fn name(topic: &str) -> TopicName {
    TopicName::parse(topic).unwrap()
}

fn producer(name: &str) -> wire::Producer {
    wire::Producer { topic: "t".into(), producer_name: Some(name.into()), ..Default::default() }
}

fn subscribe(topic: &str) -> Command {
    let subscription = "s".into();
    Command::Subscribe(Box::new(wire::Subscribe {
        topic: topic.into(),
        subscription,
        consumer_id: 7,
        ..Default::default()
    }))
}

fn look_up(topic: &str) -> Command {
    Command::LookupTopic(wire::LookupTopic { topic: topic.into(), ..Default::default() })
}

fn metadata(sequence_id: u64) -> Metadata {
    let publish_time = ManualClock::START_MS.cast_unsigned();
    Metadata { producer_name: "p".into(), sequence_id, publish_time, ..Metadata::default() }
}

/// The error in a response, if it has one.
fn error_of(response: &Command) -> Option<ServerError> {
    let number = match response {
        Command::Error(it) => it.error,
        Command::SendError(it) => it.error,
        Command::LookupTopicResponse(it) => it.error?,
        _ => return None,
    };
    number.try_into().ok()
}

struct Client {
    socket: TcpStream,
    buffer: BytesMut,
}

impl Client {
    async fn ask(&mut self, command: Command) -> Command {
        self.socket.write_all(&command.frame(0)).await.unwrap();
        self.receive().await
    }

    /// Sends a message, and does not wait for its receipt.
    async fn send(&mut self, sequence_id: u64) {
        self.socket.write_all(&Client::send_frame(sequence_id)).await.unwrap();
    }

    fn send_frame(sequence_id: u64) -> Vec<u8> {
        let metadata = metadata(sequence_id).encode_to_vec();
        let mut message = BytesMut::new();
        message.put_u32(metadata.len().try_into().unwrap());
        message.put_slice(&metadata);
        let send = Command::Send(wire::Send { sequence_id, ..Default::default() });
        let frame: [Bytes; 2] = [send.frame(message.len()), message.freeze()];
        frame.concat()
    }

    async fn receive(&mut self) -> Command {
        loop {
            if let Some(frame) = wire::split(&mut self.buffer).unwrap() {
                return frame.command.unwrap();
            }
            let read = tokio::time::timeout(WAIT_MAX, self.socket.read_buf(&mut self.buffer)).await;
            assert!(read.unwrap().unwrap() > 0);
        }
    }

    /// The next frame that is not the closing of a producer or consumer.
    async fn response(&mut self) -> Command {
        loop {
            match self.receive().await {
                Command::CloseProducer(_) | Command::CloseConsumer(_) => {}
                response => return response,
            }
        }
    }
}
