//! A rule that is added to the catalog's admission holds for every way into a partition.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use parking_lot::Mutex;
use serde_json::{Value, json};
use thetis_catalog::{AppendSource, Catalog, ExtraRule, Format, Topic, TopicSpec, TrimCause};
use thetis_kafka::records::{Attributes, BatchBuilder, Codec};
use thetis_kafka::wire::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, ProducePartition,
    ProduceRequest, ProduceTopic,
};
use thetis_pulsar::wire::{self, Command};
use thetis_records::pulsar::{Metadata, SingleMetadata, build};
use thetis_stream::{Append, Stream};
use thetis_types::Entry;

use super::*;

/// The refusals so far, by the name of each frozen topic.
#[derive(Default)]
struct FrozenTopics(Mutex<BTreeMap<String, usize>>);

impl FrozenTopics {
    fn refuse(&self, topic: &Topic) -> Option<String> {
        *self.0.lock().get_mut(&topic.name)? += 1;
        Some("the topic is frozen".to_owned())
    }
}

impl ExtraRule for FrozenTopics {
    fn refuse_append(&self, topic: &Topic, _: AppendSource) -> Option<String> {
        self.refuse(topic)
    }

    fn refuse_trim(&self, topic: &Topic, _: TrimCause) -> Option<String> {
        self.refuse(topic)
    }
}

/// The catalogs of a node, a cluster or the library, all with the rule.
struct RuledCatalogs {
    catalogs: Vec<Arc<Catalog>>,
    rule: Arc<FrozenTopics>,
}

impl RuledCatalogs {
    fn new(catalogs: Vec<Arc<Catalog>>) -> RuledCatalogs {
        let rule = Arc::new(FrozenTopics::default());
        catalogs.iter().for_each(|it| it.admission.set_extra_rule(rule.clone()));
        RuledCatalogs { catalogs, rule }
    }

    fn of(nodes: &[Node]) -> RuledCatalogs {
        RuledCatalogs::new(nodes.iter().map(|it| it.storage.catalog().clone()).collect())
    }

    fn stream(&self, topic: &str) -> Stream {
        let served = |catalog: &Arc<Catalog>| catalog.get(topic)?.partition(0).cloned();
        eventually("the topic has a leader", || self.catalogs.iter().find_map(served))
    }

    fn freeze(&self, topic: &str) {
        self.rule.0.lock().insert(topic.to_owned(), 0);
    }

    /// Creates a frozen topic with one old record.
    fn create(&self, topic: &str, retention_ms: &str) {
        self.freeze(topic);
        let format = if topic.contains("://") { Format::Pulsar } else { Format::Plain };
        let configs = BTreeMap::from([("retention.ms".to_owned(), retention_ms.to_owned())]);
        let spec = TopicSpec { name: topic.to_owned(), partitions: 1, format, configs };
        let catalog = &self.catalogs[0];
        eventually(topic, || catalog.get(topic).map_or_else(|| catalog.create(spec.clone()), Ok));
        let append = Append::of(Entry::of_record("old".into(), 1));
        eventually("a record is stored", || self.stream(topic).append(&append)?.wait());
    }

    /// `attempt` must meet the rule and leave `offset` as it is, and must advance it once the topic is thawed.
    fn assert_holds(&self, topic: &str, offset: fn(&Stream) -> Offset, attempt: &dyn Fn()) {
        let before = offset(&self.stream(topic));
        // Twice: background work has then finished its first attempt.
        eventually(&format!("the rule refuses {topic}"), || {
            attempt();
            let refusals = self.rule.0.lock()[topic];
            assert_eq!(offset(&self.stream(topic)), before, "{topic} bypasses the rule");
            refusals >= 2
        });
        self.rule.0.lock().remove(topic);
        eventually(&format!("{topic} works without the rule"), || {
            attempt();
            offset(&self.stream(topic)) > before
        });
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
    socket
}

fn http(address: SocketAddr, request: &str, body: &Value) -> String {
    let body = body.to_string();
    let mut socket = connect(address);
    let headers = format!("Host: {address}\r\nConnection: close\r\nContent-Type: application/json");
    let request =
        format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).unwrap();
    io::read_to_string(socket).unwrap_or_else(|error| error.to_string())
}

fn post(node: &Node, path: &str, body: &Value) -> String {
    http(node.address(Protocol::Admin).unwrap(), &format!("POST /api/v1/{path}"), body)
}

fn text(node: &Node, command: &str) {
    let port = node.address(Protocol::Text).unwrap().port();
    let mut client = Client::connect_within("127.0.0.1", port, None, WAIT_MAX).unwrap();
    let _ = client.ask(command.as_bytes());
}

fn pulsar_address(node: &Node, scheme: &str) -> SocketAddr {
    let is_it = |it: &&Listening| it.protocol == Protocol::Pulsar && it.name == scheme;
    node.listeners().iter().find(is_it).unwrap().bound
}

fn kafka_produce(node: &Node, topic: &str) {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    batch.push(1, None, Some(b"new"), &[]).unwrap();
    let partition_data = vec![ProducePartition { index: 0, records: batch.build().ok() }];
    let topic_data =
        vec![ProduceTopic { name: topic.to_owned(), partition_data, ..Default::default() }];
    kafka::ask(node, 9, &ProduceRequest { acks: -1, topic_data, ..Default::default() });
}

fn kafka_delete_records(node: &Node, topic: &str) {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: topic.to_owned(), partitions }];
    kafka::ask(node, 2, &DeleteRecordsRequest { topics, timeout_ms: 30_000 });
}

fn pulsar_send(node: &Node, topic: &str) -> io::Result<()> {
    let mut socket = connect(pulsar_address(node, "pulsar://"));
    let mut ask = |command: Command, message: &[u8]| {
        socket.write_all(&[&command.frame(message.len())[..], message].concat())?;
        let mut length = [0; 4];
        socket.read_exact(&mut length)?;
        socket.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize])
    };
    ask(Command::Connect(wire::Connect { protocol_version: Some(19), ..Default::default() }), &[])?;
    let topic = format!("persistent://public/default/{topic}");
    ask(Command::Producer(Box::new(wire::Producer { topic, ..Default::default() })), &[])?;
    let metadata = Metadata {
        producer_name: "test".to_owned(),
        num_messages_in_batch: Some(1),
        ..Default::default()
    };
    let single = SingleMetadata { payload_size: 3, ..Default::default() };
    ask(Command::Send(wire::Send::default()), &build(metadata, &[(single, "new".into())]))
}

fn pulsar_truncate(node: &Node, topic: &str) {
    let request = format!("DELETE /admin/v2/persistent/public/default/{topic}/truncate");
    http(pulsar_address(node, "http://"), &request, &Value::Null);
}

fn assert_holds_for_clients(site: &RuledCatalogs, nodes: &[Node]) {
    let holds = |topic: &str, offset: fn(&Stream) -> Offset, send: fn(&Node, &str)| {
        site.create(topic, "-1");
        site.assert_holds(topic, offset, &|| nodes.iter().for_each(|node| send(node, topic)));
    };
    let end = Stream::committed_end;
    holds("kafka-append", end, kafka_produce);
    holds("pulsar-append", end, |node, topic| drop(pulsar_send(node, topic)));
    holds("text-append", end, |node, topic| text(node, &format!("PUT {topic} new")));
    holds("http-append", end, |node, topic| {
        post(node, &format!("topics/{topic}/records"), &json!({ "records": [{ "value": "new" }] }));
    });
    let start = Stream::trim_offset;
    holds("kafka-trim", start, kafka_delete_records);
    holds("pulsar-trim", start, pulsar_truncate);
    holds("text-trim", start, |node, topic| text(node, &format!("TRIM {topic} 1")));
    holds("http-trim", start, |node, topic| {
        post(node, &format!("topics/{topic}/trim"), &json!({ "before": "end" }));
    });
    holds("non-persistent://public/default/delivered", start, |_, _| ());
    site.create("retention", "1");
    site.assert_holds("retention", start, &|| site.catalogs.iter().for_each(|it| _ = it.retain()));
}

fn assert_holds_for_links(site: &RuledCatalogs, node: &Node, source: &Node) {
    write(source, "copied", "first");
    site.freeze("copied");
    let link = json!({ "name": "east", "source": [source.address(Protocol::Kafka).unwrap()] });
    eventually("the link has created its copy", || {
        let response = post(node, "links", &link);
        site.catalogs[0].get("copied").ok_or(response)
    });
    site.assert_holds("copied", Stream::committed_end, &|| ());
    site.freeze("copied");
    site.assert_holds("copied", Stream::trim_offset, &|| text(source, "TRIM copied 1"));
}

async fn assert_holds_on(node_count: usize) {
    let data = tempfile::tempdir().unwrap();
    let source = Node::start(&settings(&data.path().join("source"), &[])).await.unwrap();
    let mut nodes: Vec<Node> = Vec::new();
    for number in 0..node_count {
        let founder = nodes.first().and_then(Node::join_address);
        let mut more = vec![("pulsar.http_listen", ANY_PORT), ("maintenance.interval", "500ms")];
        more.extend((node_count > 1).then_some(("cluster.listen", ANY_PORT)));
        more.extend(founder.as_deref().map(|address| ("cluster.join", address)));
        nodes.push(
            Node::start(&settings(&data.path().join(number.to_string()), &more)).await.unwrap(),
        );
    }
    block_in_place(|| {
        let site = RuledCatalogs::of(&nodes);
        assert_holds_for_clients(&site, &nodes);
        assert_holds_for_links(&site, &nodes[0], &source);
    });
    // A node that stops without a quorum waits for one.
    let voters = Vec::from_iter(nodes.iter().map(|it| it.storage.clone()));
    for node in nodes.into_iter().chain([source]) {
        node.stop().await.unwrap();
    }
    block_in_place(|| drop(voters));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_rule_holds_for_all_protocols_and_links_on_one_node() {
    assert_holds_on(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_rule_holds_for_all_protocols_and_links_on_three_nodes() {
    assert_holds_on(3).await;
}

#[test]
fn one_rule_holds_for_the_library() {
    let data = tempfile::tempdir().unwrap();
    let library = thetis::Thetis::open(data.path()).unwrap();
    let site = RuledCatalogs::new(vec![library.catalog().clone()]);
    let [appended, trimmed, consumed] = ["append", "trim", "consume"].map(|topic| {
        site.create(topic, "-1");
        library.stream(topic).unwrap()
    });
    assert_eq!(appended.append("new").unwrap_err().to_string(), "the topic is frozen");
    site.assert_holds("append", Stream::committed_end, &|| drop(appended.append("new")));
    site.assert_holds("trim", Stream::trim_offset, &|| drop(trimmed.trim(Offset(1))));
    consumed.trim_when_read(true).unwrap();
    consumed.reader("only").unwrap().read_next().unwrap();
    site.assert_holds("consume", Stream::trim_offset, &|| drop(library.reclaim()));
}
