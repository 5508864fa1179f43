//! Pulsar's server on each node, put together as the node does it, and the connections of clients to it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use thetis_access::Access;
use thetis_catalog::{Catalog, Change, Environment};
use thetis_compaction::Compactor;
use thetis_isolation::Committed;
use thetis_meta::MemoryStore;
use thetis_pulsar::wire::{self, Command, Connect, Message};
use thetis_pulsar::{Executor as _, Front, Settings, serve_connection, set_executor};
use thetis_types::clock::SeededEntropy;
use thetis_types::{Offset, thread};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::watch;

use super::TOPIC;
use super::executor::{Tasks, wait_for};
use crate::chance::{Tally, below, time_below};
use crate::disk::Line;
use crate::world::Time;

/// Bytes that a connection holds in each direction: more than a history sends.
const CONNECTION_BYTES: usize = 16 << 20;
const READ_BYTES: usize = 64 << 10;
const TRAVEL_MAX: Duration = Duration::from_millis(2);
/// How long a client waits for a response.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);
const MAINTENANCE_PAUSE_MS_MAX: u64 = 600;
/// Longer than any history, so that clients need not answer pings.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);

/// The server of one process.
struct Server {
    front: Arc<Front>,
    catalog: Arc<Catalog>,
    compactor: Arc<Compactor>,
    line: Arc<Line>,
    tasks: Arc<Tasks>,
}

/// The servers of all nodes.
pub(in crate::cluster) struct Servers {
    tally: Arc<Tally>,
    /// No history has users or rules.
    access: Arc<Access>,
    /// Never sent: processes end without it.
    stop: watch::Sender<bool>,
    /// Not a lock of the simulation: nobody else runs while it is held.
    by_node: Mutex<BTreeMap<u32, Weak<Server>>>,
}

impl Servers {
    pub(super) fn new(time: Arc<Time>, tally: Arc<Tally>) -> Servers {
        let (meta, entropy) = (Arc::new(MemoryStore::new(time)), Arc::new(SeededEntropy::new(0)));
        let access = Access::open(meta, entropy, thetis_access::Settings::default());
        Servers {
            tally,
            access: access.expect("memory does not fail"),
            stop: watch::Sender::new(false),
            by_node: Mutex::default(),
        }
    }

    /// Starts the server of a process.
    pub(in crate::cluster) fn start(
        self: &Arc<Self>,
        node: u32,
        catalog: Arc<Catalog>,
        line: Arc<Line>,
    ) -> Arc<Tasks> {
        let tasks = Arc::new(Tasks::new(line.clone()));
        let (servers, own) = (self.clone(), tasks.clone());
        thread::spawn(move || {
            set_executor(own.clone());
            let server = Arc::new(servers.open(catalog, line, own));
            if !server.line.is_cut() {
                servers.by_node.lock().insert(node, Arc::downgrade(&server));
            }
            while !server.line.is_cut() {
                thread::sleep(Duration::from_millis(below(MAINTENANCE_PAUSE_MS_MAX)));
                server.maintain(&servers.tally);
            }
        });
        tasks
    }

    fn open(&self, catalog: Arc<Catalog>, line: Arc<Line>, tasks: Arc<Tasks>) -> Server {
        let Environment { meta, clock, .. } = catalog.environment().clone();
        let committed = Arc::new(Committed::without_broker(meta, clock));
        let listening = Arc::downgrade(&committed);
        catalog.listen(move |change| {
            let Some(committed) = listening.upgrade() else { return };
            match change {
                Change::Moved => committed.pulsar().streams_moved(),
                Change::PartitionsMoved(streams) => committed.pulsar().partitions_moved(streams),
                Change::Planned | Change::Deleted(_) => {}
            }
        });
        let settings = Settings {
            advertised: None,
            advertised_tls: None,
            keeps_service_url: false,
            peers: thetis_net::peer::Peers::default(),
            access: self.access.clone(),
            authenticates: false,
            token_secret: None,
            message_bytes_max: 1 << 20,
            auto_create_topics: false,
            connections_max: usize::MAX,
            clients: thetis_net::Clients::default(),
            cluster: "standalone".to_owned(),
            silence_max: SILENCE_MAX,
        };
        let compactor = Arc::new(Compactor::new(catalog.clone(), committed.clone()));
        let front = Front::new(catalog.clone(), settings, committed, compactor.clone());
        Server { front, catalog, compactor, line, tasks }
    }

    fn running(&self) -> Vec<Arc<Server>> {
        let all: Vec<_> = self.by_node.lock().values().cloned().collect();
        all.iter().filter_map(Weak::upgrade).filter(|it| !it.line.is_cut()).collect()
    }

    /// Connects to any node that believes it serves the topic, also to one that was replaced long ago.
    pub(super) fn connect_to_leader(&self) -> Option<Connection> {
        self.connect(self.running().into_iter().filter(|it| it.trim_offset().is_some()).collect())
    }

    /// Connects to any node; each is a coordinator of transactions.
    pub(super) fn connect_to_any(&self) -> Option<Connection> {
        self.connect(self.running())
    }

    fn connect(&self, servers: Vec<Arc<Server>>) -> Option<Connection> {
        let chosen = below(servers.len().max(1) as u64);
        let server = servers.get(usize::try_from(chosen).expect("there are few"))?;
        let (socket, accepted) = tokio::io::duplex(CONNECTION_BYTES);
        let (front, stop) = (server.front.clone(), self.stop.subscribe());
        let session = serve_connection(front, accepted, "client".to_owned(), stop);
        server.tasks.clone().spawn(Box::pin(session));
        let mut connection = Connection {
            socket,
            line: server.line.clone(),
            buffer: BytesMut::new(),
            messages: VecDeque::new(),
        };
        let response = connection.ask(&Command::Connect(Connect::default()))?;
        assert!(matches!(response, Command::Connected(_)), "{response:?} to Connect");
        Some(connection)
    }
}

impl Server {
    /// Where the topic begins, if this node believes it serves it.
    fn trim_offset(&self) -> Option<Offset> {
        Some(self.catalog.get(TOPIC)?.here().next()?.trim_offset())
    }

    fn maintain(&self, tally: &Tally) {
        self.front.keep_up();
        self.front.shorten_cursor_logs();
        // Only this topic: the records of the cluster's other clients are dated 1970.
        let topic = self.catalog.get(TOPIC);
        if topic
            .is_some_and(|it| self.catalog.trimmer.retain_topic(&it).is_ok_and(|count| count > 0))
        {
            tally.count("pulsar: trimmed");
        }
        if self.compactor.compact_all(&mut || !self.line.is_cut()) > 0 {
            tally.count("pulsar: compacted");
        }
    }
}

/// A client's end of a connection. Everywhere `None` means that the client has to connect again.
pub(super) struct Connection {
    socket: DuplexStream,
    /// That of the server's process.
    pub(super) line: Arc<Line>,
    buffer: BytesMut,
    /// What has come for its consumer, and was not taken yet.
    pub(super) messages: VecDeque<(Message, Bytes)>,
}

impl Connection {
    pub(super) fn send(&mut self, command: &Command, message: &[u8]) -> Option<()> {
        thread::sleep(time_below(TRAVEL_MAX));
        let frame = [&command.frame(message.len())[..], message].concat();
        wait_for(RESPONSE_WAIT_MAX, self.socket.write_all(&frame))?.ok()
    }

    pub(super) fn ask(&mut self, command: &Command) -> Option<Command> {
        self.send(command, &[])?;
        self.response()
    }

    /// The next command that is no message.
    pub(super) fn response(&mut self) -> Option<Command> {
        loop {
            if let Some(response) = self.take_frames() {
                return Some(response);
            }
            self.read(RESPONSE_WAIT_MAX)?.then_some(())?;
        }
    }

    /// Takes the messages that have come. A client that expects no response is told only that its consumer is closed.
    pub(super) fn poll(&mut self) -> Option<()> {
        while self.read(Duration::ZERO)? {}
        self.take_frames().is_none().then_some(())
    }

    /// Sends a last request, and waits until the server has closed the connection or died. So the request cannot take
    /// effect later. Returns the responses.
    pub(super) fn ask_last(mut self, command: &Command) -> Vec<Command> {
        let mut responses = Vec::new();
        if self.send(command, &[]).is_some() {
            wait_for(RESPONSE_WAIT_MAX, self.socket.shutdown());
            while self.read(RESPONSE_WAIT_MAX).is_some() {
                responses.extend(std::iter::from_fn(|| self.take_frames()));
            }
        }
        responses
    }

    /// Whether anything has come within `time`.
    fn read(&mut self, time: Duration) -> Option<bool> {
        self.buffer.reserve(READ_BYTES);
        let read = wait_for(time, self.socket.read_buf(&mut self.buffer));
        // The threads of a dead process go on for a while, but nobody hears them.
        if self.line.is_cut() || matches!(read, Some(Ok(0) | Err(_))) {
            return None;
        }
        Some(read.is_some())
    }

    /// Puts messages aside until another command comes.
    fn take_frames(&mut self) -> Option<Command> {
        loop {
            let frame = wire::split(&mut self.buffer).expect("the server sends frames")?;
            match frame.command.expect("the server sends known commands") {
                Command::Message(message) => self.messages.push_back((message, frame.message)),
                Command::ActiveConsumerChange(_) => {}
                other => return Some(other),
            }
        }
    }
}
