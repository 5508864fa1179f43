//! Two nodes over one metadata store, each with a shard: any of them takes any command, wherever the topic is.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde_json::Value;
use thetis_catalog::{Catalog, Defaults, MoveRequest, Node as Peer, Partition};
use thetis_net::peer::{Endpoint, Peers, Port, Service};
use thetis_stream::MOVE_WAIT_MAX;
use thetis_types::testing::Deadline;
use thetis_types::{Offset, ShardId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::wire::{LENGTH_BYTES, frame};
use crate::{Front, Settings, serve, serve_nodes};

#[path = "../../../../core/catalog/tests/house/nodes.rs"]
mod nodes;
use nodes::{Nodes, environment};

pub(super) struct Cluster {
    pub(super) ports: [u16; 2],
    shards: Nodes,
    pub(super) clients: Vec<thetis_net::Clients>,
    /// Nodes go on until it is dropped.
    _stop: watch::Sender<bool>,
}

impl Cluster {
    /// Node 0 serves shard 0, and node 1 serves shard 1.
    async fn new() -> Cluster {
        Cluster::with(None).await
    }

    pub(super) async fn with(access: Option<Arc<thetis_access::Access>>) -> Cluster {
        let environment = environment();
        let (stop, stopped) = watch::channel(false);
        let (mut ports, mut catalogs) = ([0; 2], Vec::new());
        let mut clients = Vec::new();
        let others = Peers::default();
        let mut directory = HashMap::new();
        for node_id in 0..2 {
            let catalog = Catalog::open_clustered(environment.clone(), Defaults::default());
            let catalog = Arc::new(catalog.unwrap());
            let token = Some("secret".to_owned());
            let settings = Settings {
                node_id,
                token,
                peers: others.clone(),
                access: access.clone(),
                ..Settings::default()
            };
            clients.push(settings.clients.clone());
            let front = Front::open(catalog.clone(), settings).unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            ports[node_id as usize] = listener.local_addr().unwrap().port();
            let own = Peers::default();
            own.set_node(node_id);
            let port =
                Port::open(std::net::TcpListener::bind("127.0.0.1:0").unwrap(), &own).unwrap();
            directory.insert(node_id, Endpoint::Port(port.address().to_string()));
            tokio::spawn(serve_nodes(front.clone(), port.incoming(Service::Text), stopped.clone()));
            tokio::spawn(serve(front, listener, stopped.clone()));
            catalogs.push(catalog);
        }
        others.set_directory(directory);
        let peers = [0, 1].map(|id| Peer {
            id,
            kafka: ("127.0.0.1".into(), 1),
            text: Some(("127.0.0.1".into(), ports[id as usize])),
            rack: None,
            kafka_nodes: None,
            listeners: Default::default(),
            is_draining: false,
        });
        let catalogs = catalogs.try_into().ok().unwrap();
        let shards = Nodes::new(environment, catalogs, peers, vec![0, 1]);
        Cluster { ports, shards, clients, _stop: stop }
    }

    async fn client(&self, node: usize) -> Client {
        let socket = TcpStream::connect(("127.0.0.1", self.ports[node])).await.unwrap();
        let mut client = Client { socket };
        assert_eq!(client.ask("AUTH secret").await, "OK");
        client
    }

    fn shard_of(&self, topic: &str) -> usize {
        let topic = self.shards.catalogs[0].find(topic).unwrap().unwrap();
        topic.partitions.first().map(Partition::id).unwrap().shard().0 as usize
    }
}

struct Client {
    socket: TcpStream,
}

impl Client {
    async fn send(&mut self, body: &str) {
        self.socket.write_all(&frame(body.as_bytes())).await.unwrap();
    }

    async fn receive(&mut self) -> String {
        let mut length = [0; LENGTH_BYTES];
        self.socket.read_exact(&mut length).await.unwrap();
        let mut body = BytesMut::zeroed(u32::from_le_bytes(length) as usize);
        self.socket.read_exact(&mut body).await.unwrap();
        String::from_utf8(Bytes::from(body).to_vec()).unwrap()
    }

    async fn ask(&mut self, body: &str) -> String {
        self.send(body).await;
        self.receive().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_takes_any_command() {
    let cluster = Cluster::new().await;
    let mut clients = [cluster.client(0).await, cluster.client(1).await];
    for topic in ["a", "b"] {
        assert_eq!(clients[0].ask(&format!("REGISTER {topic}")).await, "OK");
        assert_eq!(clients[1].ask(&format!("REGISTER {topic} durability=disk")).await, "OK");
        let differs = clients[1].ask(&format!("REGISTER {topic} durability=os")).await;
        assert!(differs.starts_with("ERR exists "), "{differs}");
        for (node, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.ask(&format!("PUT {topic} from {node}")).await, "OK");
            assert_eq!(client.ask(&format!("CURSOR {topic} c{node}")).await, "OK 0");
            let state: Value =
                serde_json::from_str(&client.ask(&format!("STATE {topic}")).await).unwrap();
            assert_eq!(state["leader_node"], cluster.shard_of(topic));
        }
        let [first, second] = &mut clients;
        assert_eq!(first.ask(&format!("GET {topic}")).await, "OK from 0");
        assert_eq!(second.ask(&format!("GET {topic}")).await, "OK from 1");
        assert_eq!(first.ask(&format!("GET {topic}")).await, "EMPTY");
        assert_eq!(first.ask(&format!("CURSORS {topic}")).await, "OK\nc0 0\nc1 0");
        assert_eq!(second.ask("PUT nowhere x").await, "ERR unknown topic nowhere");
    }
    assert_ne!(cluster.shard_of("a"), cluster.shard_of("b"));
    for (node, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.ask("TOPICS").await, "OK\na\nb");
        let told: Value = serde_json::from_str(&client.ask("METRICS").await).unwrap();
        assert_eq!((&told["id"], &told["current_leader"]), (&node.into(), &0.into()));
        let membership = &told["membership_config"]["membership"];
        assert_eq!(membership["configs"], serde_json::json!([[0, 1]]));
        let address = format!("127.0.0.1:{}", cluster.ports[1]);
        assert_eq!(membership["nodes"]["1"]["addr"], address);
    }
    // A node that deletes a topic, and another that makes it again at once.
    assert_eq!(clients[0].ask("DROP a").await, "OK");
    assert_eq!(clients[1].ask("REGISTER a").await, "OK");
    assert_eq!(clients[1].ask("GET a").await, "EMPTY");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_goes_through_any_node() {
    let cluster = Cluster::new().await;
    let mut clients = [cluster.client(0).await, cluster.client(1).await];
    assert_eq!(clients[0].ask("REGISTER t").await, "OK");
    let owner = cluster.shard_of("t");
    let [first, second] = &mut clients;
    let (near, far) = if owner == 0 { (first, second) } else { (second, first) };
    assert_eq!(far.ask("FOLLOW t start").await, "OK 0");
    for offset in 0..3 {
        assert_eq!(near.ask(&format!("PUT t {offset}")).await, "OK");
        assert_eq!(far.receive().await, format!("OK {offset} {} 1\n{offset}", offset + 1));
    }
    assert_eq!(far.ask("STOP").await, "END 3");
    assert_eq!(far.ask("FOLLOW t 1 records=1").await, "OK 1");
    assert_eq!(far.receive().await, "OK 1 2 1\n1");
    assert_eq!(far.receive().await, "OK 2 3 1\n2");
    assert_eq!(far.ask("STATE nowhere").await, "END 3");
    assert_eq!(far.receive().await, "ERR unknown topic nowhere");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_and_cursors_move_with_their_topic() {
    let mut cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert_eq!(client.ask("REGISTER t").await, "OK");
    for record in 0..5 {
        assert_eq!(client.ask(&format!("PUT t {record}")).await, "OK");
    }
    let shard = cluster.shard_of("t");
    assert_eq!(client.ask("CURSOR t c").await, "OK 0");
    for (turn, owner) in [(1, 1), (2, 0), (3, 1)] {
        assert_eq!(client.ask(&format!("ACK t c {turn}")).await, format!("OK {turn}"));
        cluster.shards.leave(shard);
        let refused = client.ask("PUT t x").await;
        assert!(refused.starts_with("ERR forward append failed: unavailable "), "{refused}");
        cluster.shards.serve(shard, owner);
        assert_eq!(client.ask("CURSORS t").await, format!("OK\nc {turn}"));
    }
    assert_eq!(client.ask("READ t @c records=1").await, "OK 3 4 1\n3");
}

/// A record would be lost if the node that forwards GET could not hand it on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_comes_again_if_the_forwarding_node_is_gone() {
    let cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert_eq!(client.ask("REGISTER t").await, "OK");
    assert_eq!(client.ask("PUT t only").await, "OK");
    let owner = cluster.shard_of("t");
    let mut forwarding = cluster.client(owner).await;
    assert_eq!(forwarding.ask("PEER").await, "OK");
    assert_eq!(forwarding.ask("GET t").await, "OK only");
    assert_eq!(client.ask("GET t").await, "EMPTY");
    drop(forwarding);
    while client.ask("GET t").await != "OK only" {
        tokio::task::yield_now().await;
    }
    // What it was told of has reached its client.
    let mut forwarding = cluster.client(1 - owner).await;
    assert_eq!(forwarding.ask("PEER").await, "OK");
    let refused = forwarding.ask("GET t").await;
    assert!(refused.starts_with("ERR unavailable "), "{refused}");
}

/// Each segment is on another node than the one before, and clients see one topic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_goes_on_from_node_to_node() {
    let cluster = Cluster::new().await;
    let mut clients = [cluster.client(0).await, cluster.client(1).await];
    assert_eq!(clients[0].ask("REGISTER t segment=2").await, "OK");
    let first = cluster.shard_of("t");
    assert_eq!(clients[0].ask("FOLLOW t start").await, "OK 0");
    for record in 0..7 {
        assert_eq!(clients[1].ask(&format!("PUT t {record}")).await, "OK");
        let followed = clients[0].receive().await;
        assert_eq!(followed, format!("OK {record} {} 1\n{record}", record + 1));
    }
    assert_eq!(clients[0].ask("STOP").await, "END 7");
    for client in &mut clients {
        let state: Value = serde_json::from_str(&client.ask("STATE t").await).unwrap();
        assert_eq!(state["current_segment"], 4);
        assert_eq!(state["sealed_segments"], serde_json::json!({ "1": 2, "2": 2, "3": 2 }));
        let (this, other) = (first, 1 - first);
        let leaders = serde_json::json!({ "1": this, "2": other, "3": this, "4": other });
        assert_eq!((&state["segment_leaders"], &state["leader_node"]), (&leaders, &other.into()));
        assert_eq!(
            (&state["start"], &state["end"], &state["bytes"]),
            (&0.into(), &7.into(), &7.into())
        );
    }
    for record in 0..5 {
        assert_eq!(clients[record % 2].ask("GET t").await, format!("OK {record}"));
    }
    for client in &mut clients {
        assert_eq!(client.ask("READ t 3").await, "OK 3 4 1\n3");
        assert_eq!(client.ask("FETCH t 1 4").await, "OK 5 4");
        assert_eq!(client.ask("READ t 7").await, "EMPTY 7");
        let past = "ERR invalid offset 8 is past the end 7 of the topic";
        assert_eq!(client.ask("READ t 8").await, past);
        assert_eq!(client.ask("CURSOR t c 3").await, "OK 3");
        assert_eq!(client.ask("ACK t c 8").await, past);
    }
    assert_eq!(clients[0].ask("ACK t c 5").await, "OK 5");
    assert_eq!(clients[1].ask("READ t @c").await, "OK 5 6 1\n5");
    assert_eq!(clients[0].ask("SEEK t c end").await, "OK 7");
    assert_eq!(clients[0].ask("APPEND t expect=7 1 1\nab").await, "OK 7 9 disk");
    assert!(clients[1].ask("APPEND t expect=8 1\na").await.starts_with("ERR conflict "));
    assert!(clients[1].ask("ACQUIRE t 1000").await.starts_with("ERR invalid "));
    // What is trimmed is passed over by the queue, and its segments go, but for the first.
    assert_eq!(clients[1].ask("TRIM t 6").await, "OK 6");
    assert_eq!(clients[0].ask("GET t").await, "OK 6");
    assert_eq!(clients[0].ask("READ t start records=1").await, "OK 6 7 1\n6");
    assert!(clients[0].ask("READ t 2").await.starts_with("ERR trimmed "));
    assert!(clients[0].ask("READ t 0").await.ends_with("the topic begins at 6"));
    for catalog in &cluster.shards.catalogs {
        catalog.retain();
    }
    // Node 0 has not heard yet that the other one has removed segments.
    assert_eq!(clients[0].ask("READ t start records=1").await, "OK 6 7 1\n6");
    let state: Value = serde_json::from_str(&clients[0].ask("STATE t").await).unwrap();
    assert_eq!(state["sealed_segments"], serde_json::json!({ "1": 2, "4": 3 }));
    assert_eq!(
        clients[0].ask("REGISTER t segment=3").await,
        "ERR exists topic t exists with segment=2"
    );
    assert_eq!(clients[0].ask("DROP t").await, "OK");
    assert_eq!(clients[1].ask("GET t").await, "ERR unknown topic t");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_size_limit_is_for_all_segments_together() {
    for (limit, is_protected, start) in [("1", "false", 8), ("4", "false", 5), ("4", "true", 0)] {
        let cluster = Cluster::new().await;
        let mut client = cluster.client(0).await;
        assert_eq!(client.ask("REGISTER t segment=3").await, "OK");
        let catalogs = &cluster.shards.catalogs;
        let id = catalogs[0].get("t").unwrap().id;
        catalogs[0].change_configs(id, &[("retention.bytes", Some(limit))]).unwrap();
        catalogs[0].change_configs(id, &[("thetis.protected", Some(is_protected))]).unwrap();
        for record in 0..9 {
            assert_eq!(client.ask(&format!("PUT t {record}")).await, "OK");
        }
        for catalog in catalogs {
            catalog.look("t").unwrap();
            catalog.retain();
        }
        let first = format!("OK {start} {} 1\n{start}", start + 1);
        assert_eq!(client.ask("READ t start records=1").await, first);
    }
}

/// A crash may come between the end of a segment and the next one. Segments are opened again where they began.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_outlive_crashes() {
    let mut cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert_eq!(client.ask("REGISTER t segment=2").await, "OK");
    for record in 0..3 {
        assert_eq!(client.ask(&format!("PUT t {record}")).await, "OK");
    }
    for catalog in &cluster.shards.catalogs {
        let topic = catalog.look("t").unwrap().unwrap();
        if let Some(open) = topic.partitions.last().and_then(Partition::here) {
            assert_eq!(open.seal().unwrap(), Offset(3));
        }
    }
    for (shard, owner) in [(0, 1), (1, 0)] {
        cluster.shards.serve(shard, owner);
    }
    assert_eq!(client.ask("READ t 3").await, "EMPTY 3");
    assert_eq!(client.ask("PUT t 3").await, "OK");
    let state: Value = serde_json::from_str(&client.ask("STATE t").await).unwrap();
    assert_eq!(state["sealed_segments"], serde_json::json!({ "1": 2, "2": 1 }));
    for (shard, owner) in [(0, 0), (1, 0)] {
        cluster.shards.serve(shard, owner);
    }
    assert_eq!(client.ask("PUT t 4").await, "OK");
    for record in 0..5 {
        assert_eq!(client.ask("GET t").await, format!("OK {record}"));
    }
    assert_eq!(client.ask("GET t").await, "EMPTY");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_moves_no_cursor_and_gives_no_reply_from_memory() {
    let mut cluster = Cluster::new().await;
    let [mut old, mut new] = [cluster.client(0).await, cluster.client(1).await];
    assert_eq!(old.ask("REGISTER t").await, "OK");
    assert_eq!(old.ask("APPEND t 1 1\nab").await, "OK 0 2 disk");
    assert_eq!(old.ask("CURSOR t c").await, "OK 0");
    let mut follower = cluster.client(0).await;
    assert_eq!(follower.ask("FOLLOW t end").await, "OK 2");
    cluster.shards.depose(0);
    assert_eq!(new.ask("ACK t c 2").await, "OK 2");
    let commands = [
        "ACK t c 1",
        "ACK t c 0",
        "ACK t c 3",
        "SEEK t c 0",
        "CURSOR t c",
        "CURSORS t",
        "FORGET t c",
    ];
    for command in
        commands.into_iter().chain(["STATE t", "GET t", "READ t 2", "FETCH t 1 2", "TRIM t 0"])
    {
        let reply = old.ask(command).await;
        assert!(reply.starts_with("ERR unavailable "), "{command}: {reply}");
    }
    assert!(follower.receive().await.starts_with("ERR unavailable "));
    assert_eq!(follower.receive().await, "END 2");
    cluster.shards.serve(0, 1);
    assert_eq!(new.ask("CURSORS t").await, "OK\nc 2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_is_not_acknowledged_with_too_few_replicas() {
    let cluster = Cluster::new().await;
    let mut client = cluster.client(1).await;
    assert_eq!(cluster.client(0).await.ask("REGISTER t").await, "OK");
    let configs = [("min.insync.replicas".to_owned(), "3".to_owned())];
    cluster.shards.catalogs[0].set_configs("t", configs.into()).unwrap();
    assert_eq!(client.ask("PUT t a").await, "OK");
    let outcomes =
        [(&cluster.shards.reached, "uncertain"), (&cluster.shards.in_sync, "unavailable")];
    for (replicas, word) in outcomes {
        replicas.store(2, std::sync::atomic::Ordering::SeqCst);
        let reply = client.ask("APPEND t 1\nb").await;
        assert!(reply.starts_with(&format!("ERR {word} ")), "{reply}");
        assert!(reply.contains("3 replicas, and only 2"), "{reply}");
        assert_eq!(client.ask("READ t end").await, "EMPTY 2");
    }
}

impl Cluster {
    /// Moves a stream of the topic "t" to the other shard. Only its leader hears of that.
    fn move_on(&self, index: usize) {
        let led = self.shards.catalogs.iter().find_map(|catalog| {
            catalog.moves.refresh_places().unwrap();
            let topic = catalog.look("t").unwrap()?;
            Some((catalog, topic.partitions[index].here()?.clone(), topic))
        });
        let (catalog, stream, topic) = led.unwrap();
        let to = ShardId(1 - stream.part().shard().0);
        let request = MoveRequest { to, drains: false, replicas: Vec::new() };
        catalog.moves.move_now(&topic, &stream, &request).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_for_a_move_and_no_record_comes_twice() {
    for (options, second_owner) in [("", 1), ("", 0), (" segment=3", 1)] {
        let mut cluster = Cluster::new().await;
        cluster.shards.serve(1, second_owner);
        let mut clients = [cluster.client(0).await, cluster.client(1).await];
        let mut followers = [cluster.client(0).await, cluster.client(1).await];
        assert_eq!(clients[0].ask(&format!("REGISTER t{options}")).await, "OK");
        assert_eq!(clients[0].ask("CURSOR t c").await, "OK 0");
        for follower in &mut followers {
            assert_eq!(follower.ask("FOLLOW t @c records=1").await, "OK 0");
        }
        for record in 0..8 {
            let (client, next) = (&mut clients[record / 2 % 2], record + 1);
            let open = if options.is_empty() { 0 } else { record / 3 };
            let steps = [
                (open, format!("PUT t {record}"), "OK".to_owned()),
                (0, "GET t".to_owned(), format!("OK {record}")),
                (0, "CURSORS t".to_owned(), format!("OK\nc {record}")),
                (
                    open,
                    format!("READ t {record} wait=9000"),
                    format!("OK {record} {next} 1\n{record}"),
                ),
                (0, format!("ACK t c {next} relaxed"), format!("OK {next}")),
            ];
            for (stream, request, reply) in steps {
                tokio::task::block_in_place(|| cluster.move_on(stream));
                assert_eq!(client.ask(&request).await, reply, "{request}{options}");
                // Behind this, a record of GET is known to be delivered.
                assert_eq!(client.ask("HELLO").await, "OK thetis 2");
            }
            for follower in &mut followers {
                assert_eq!(follower.receive().await, format!("OK {record} {next} 1\n{record}"));
            }
        }
        for follower in &mut followers {
            assert_eq!(follower.ask("STOP").await, "END 8");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_ends_a_session_and_keeps_attempts() {
    let cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert_eq!(client.ask("REGISTER t").await, "OK");
    let attempt = client.ask("ATTEMPT t").await.split_off(3);
    assert_eq!(client.ask(&format!("APPEND t attempt={attempt} 1\na")).await, "OK 0 1 disk");
    let session = client.ask("ACQUIRE t 60000").await.split_off(3);
    tokio::task::block_in_place(|| cluster.move_on(0));
    let refused = client.ask(&format!("APPEND t session={session} 1\nb")).await;
    assert!(refused.starts_with("ERR fenced "), "{refused}");
    assert_eq!(client.ask(&format!("RESOLVE t {attempt}")).await, "OK committed 0 1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_reply_of_another_node_waits_for_memory_here() {
    let cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert_eq!(client.ask("HELLO").await, "OK thetis 2");
    assert_eq!(client.ask("REGISTER large").await, "OK");
    let value = "x".repeat(200_000);
    assert_eq!(client.ask(&format!("PUT large {value}")).await, "OK");
    let far = 1 - cluster.shard_of("large");
    let (mut client, memory) = (cluster.client(far).await, &cluster.clients[far].memory);
    // Less than the reply needs is left, and a waiting reply gets that much.
    let most = memory.whole_answer(memory.bytes_max() / 2 - 100_000).await;
    client.send("READ large 0").await;
    let deadline = Deadline::new("the reply waits for memory");
    while !memory.is_short_for_answers() {
        tokio::time::sleep(deadline.pause()).await;
    }
    drop(most);
    assert!(client.receive().await.ends_with(&value));
    assert!(client.ask("LIMITS").await.starts_with("OK"));
    assert_eq!(memory.held_bytes(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_outlasts_a_long_pause() {
    let cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert_eq!(client.ask("REGISTER t").await, "OK");
    let catalog = &cluster.shards.catalogs[cluster.shard_of("t")];
    let stream = catalog.find("t").unwrap().unwrap().partition(0).unwrap().clone();
    let departure = stream.depart().unwrap();
    client.send("PUT t a").await;
    // The stream refuses it after half of this. Silence can only be seen by waiting.
    let reply = tokio::time::timeout(2 * MOVE_WAIT_MAX, client.socket.peek(&mut [0])).await.is_ok();
    assert!(!reply, "{}", client.receive().await);
    drop(departure);
    assert_eq!(client.receive().await, "OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_does_not_name_its_end() {
    let mut cluster = Cluster::new().await;
    assert_eq!(cluster.client(0).await.ask("REGISTER t").await, "OK");
    let shard = cluster.shard_of("t");
    let mut client = cluster.client(shard).await;
    assert_eq!(client.ask("PUT t a").await, "OK");
    cluster.shards.depose(shard);
    assert_eq!(cluster.client(1 - shard).await.ask("PUT t b").await, "OK");
    let reply = client.ask("FOLLOW t end").await;
    assert!(reply.starts_with("ERR unavailable"), "{reply}");
}
