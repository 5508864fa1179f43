//! The same requests to a real Apache Kafka and to Thetis: both must answer alike, field by field, but for what
//! docs/protocols/kafka.md lists as different. Requests are generated from a fixed seed, good and bad ones, for each version
//! that both serve.
//!
//! `cargo xtask experiment answers kafka` sends many more.

mod members;
mod response;
mod transactions;
mod words;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::{Catalog, Defaults};
use thetis_e2e::apache::Apache;
use thetis_meta::MemoryStore;
use thetis_stream::{Engines, Limits, Store};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::testing::eventually;
use thetis_wal::memory::MemoryWal;
use tokio::sync::watch;

use self::response::{Difference, Value, compare};
use self::words::{REPEATED, TOPICS, id_of, word};
use crate::wire::sample::{Sample, Source, for_each_api};
use crate::wire::*;
use crate::{Broker, Settings};

const DOCUMENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/protocols/kafka.md");

/// Where the document lists what differs.
const HEADING: &str = "## Responses that differ from Apache Kafka's";

/// The variable that says how many requests of each version are sent.
const REQUESTS: &str = "THETIS_KAFKA_ANSWERS";

/// How long a response may take.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// A server and a connection to it.
struct Server {
    address: String,
    connection: Option<TcpStream>,
    /// The ids of [`TOPICS`].
    ids: Vec<Uuid>,
    /// What stands for the open transaction in generated requests, and what this server calls it.
    transaction: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Server {
    fn new(address: String) -> Server {
        Server { address, connection: None, ids: Vec::new(), transaction: Vec::new() }
    }

    /// The response; none if the server closes the connection instead, or is silent.
    fn ask<R: Call + Debug>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        let frame = encode_request(version, 1, Some("test"), request).unwrap().concat();
        let answered = self.exchange(&self.with_ids(frame));
        match answered {
            Ok(frame) => Some(decode_response::<R>(version, frame).unwrap().1),
            Err(error) => {
                if error.kind() == io::ErrorKind::WouldBlock {
                    eprintln!("{} does not answer v{version} {request:?}", self.address);
                }
                self.connection = None;
                None
            }
        }
    }

    fn exchange(&mut self, frame: &[u8]) -> io::Result<Bytes> {
        if self.connection.is_none() {
            let connection = TcpStream::connect(&self.address)?;
            connection.set_nodelay(true)?;
            connection.set_read_timeout(Some(ANSWER_WAIT))?;
            self.connection = Some(connection);
        }
        let connection = self.connection.as_mut().expect("connected above");
        connection.write_all(frame)?;
        let mut length = [0; 4];
        connection.read_exact(&mut length)?;
        let mut response = vec![0; usize::try_from(i32::from_be_bytes(length)).unwrap()];
        connection.read_exact(&mut response)?;
        Ok(response.into())
    }

    /// Puts this server's ids where generated ones stand for them.
    fn with_ids(&self, mut frame: Vec<u8>) -> Vec<u8> {
        let topics =
            self.ids.iter().enumerate().map(|(topic, id)| (id_of(topic).to_vec(), id.0.to_vec()));
        for (stand_in, id) in topics.chain(self.transaction.iter().cloned()) {
            let places =
                frame.windows(id.len()).enumerate().filter(|(_, bytes)| *bytes == stand_in);
            let places: Vec<usize> = places.map(|(place, _)| place).collect();
            places.into_iter().for_each(|at| frame[at..at + id.len()].copy_from_slice(&id));
        }
        frame
    }

    /// What a response says, with names in place of ids.
    fn read(&self, answer: Option<impl Debug>) -> Value {
        let mut printed = answer.map_or("closed".to_owned(), |answer| format!("{answer:#?}"));
        for ((name, _), id) in TOPICS.iter().zip(&self.ids) {
            printed = printed.replace(&id.to_string(), name);
        }
        Value::parse(&printed)
    }

    fn topics(&mut self) -> Vec<MetadataTopic> {
        let request = MetadataRequest { allow_auto_topic_creation: false, ..Default::default() };
        self.ask(10, &request).expect("an answer").topics.to_vec()
    }

    /// Deletes all topics that clients made, and makes [`TOPICS`].
    fn reset(&mut self) {
        let old = self.topics().into_iter().filter(|topic| !topic.is_internal);
        let topic_names = old.filter_map(|topic| topic.name).collect();
        let delete = DeleteTopicsRequest { topic_names, timeout_ms: 5_000, ..Default::default() };
        self.ask(4, &delete).expect("an answer");
        let topics = TOPICS.map(|(name, num_partitions)| CreatableTopic {
            name: name.to_owned(),
            num_partitions,
            replication_factor: 1,
            ..CreatableTopic::default()
        });
        let create = CreateTopicsRequest { topics: topics.to_vec(), ..Default::default() };
        let created = self.ask(7, &create).expect("an answer").topics;
        assert!(created.iter().all(|topic| topic.error_code == ErrorCode::None), "{created:?}");
        let id =
            |(name, _): &(&str, i32)| created.iter().find(|it| it.name == *name).unwrap().topic_id;
        self.ids = TOPICS.iter().map(id).collect();
        // Apache Kafka answers before its brokers know of it, and of the leaders.
        eventually(&format!("{} has the new topics", self.address), || {
            let all = self.topics();
            let mut topics = all.iter().filter(|topic| !topic.is_internal);
            let is_ready = |topic: &MetadataTopic| {
                self.ids.contains(&topic.topic_id)
                    && topic.partitions.iter().all(|partition| partition.leader_id >= 0)
            };
            if topics.clone().count() == TOPICS.len() && topics.all(is_ready) && self.leads() {
                return Ok(());
            }
            Err(all)
        });
    }
}

impl Server {
    /// The first question after a coordinator has it made, with the topic that it needs.
    fn await_coordinator(&mut self) {
        let request = FindCoordinatorRequest { key: "readers".to_owned(), ..Default::default() };
        let transactions = FindCoordinatorRequest { key_type: 1, ..request.clone() };
        eventually(&format!("{} has a coordinator", self.address), || {
            let found = self.ask(3, &transactions).expect("an answer");
            if found.error_code != ErrorCode::None {
                return false;
            }
            let found = self.ask(3, &request).expect("an answer");
            let fetch = OffsetFetchRequest { group_id: request.key.clone(), ..Default::default() };
            found.error_code == ErrorCode::None
                && self.ask(7, &fetch).expect("an answer").error_code == ErrorCode::None
        });
    }
}

impl Server {
    /// Whether it serves all partitions, which metadata may say a moment before.
    fn leads(&mut self) -> bool {
        let partition = |partition_index| {
            let timestamp = LATEST_TIMESTAMP;
            ListOffsetsPartition { partition_index, timestamp, ..Default::default() }
        };
        let topics = TOPICS.map(|(name, partitions)| ListOffsetsTopic {
            name: name.to_owned(),
            partitions: (0..partitions).map(partition).collect(),
        });
        let request = ListOffsetsRequest { topics: topics.to_vec(), ..Default::default() };
        let answered = self.ask(5, &request).expect("an answer").topics;
        let mut partitions = answered.iter().flat_map(|topic| &topic.partitions);
        partitions.all(|partition| partition.error_code == ErrorCode::None)
    }
}

/// Both servers, and where their responses differed.
struct Pair {
    apache: Server,
    thetis: Server,
    /// Versions that Apache Kafka serves.
    served: BTreeMap<i16, (i16, i16)>,
    requests: u64,
    asked: u64,
    /// With the first request that showed it, and how many did.
    found: BTreeMap<Difference, (String, u64)>,
}

impl Pair {
    fn compare<R: Call + Debug>(&mut self, version: i16, request: &R)
    where
        R::Response: Debug,
    {
        self.asked += 1;
        let theirs = self.apache.ask(version, request);
        let theirs = self.apache.read(theirs);
        let ours = self.thetis.ask(version, request);
        let ours = self.thetis.read(ours);
        self.note(R::API.name(), &theirs, &ours, || format!("v{version} {request:?}"));
    }

    fn note(&mut self, path: &str, theirs: &Value, ours: &Value, request: impl Fn() -> String) {
        let mut found = Vec::new();
        compare(path, theirs, ours, &same, &mut found);
        for difference in found {
            self.found.entry(difference).or_insert_with(|| (request(), 0)).1 += 1;
        }
    }

    fn compare_members(&mut self) {
        for version in 0..=9 {
            let theirs = members::live(&mut self.apache, version);
            let ours = members::live(&mut self.thetis, version);
            for (step, (theirs, ours)) in theirs.iter().zip(&ours).enumerate() {
                self.note(&format!("member.{step}"), theirs, ours, || format!("v{version}"));
            }
        }
    }
}

/// What a value is compared as: what must differ between two servers is only there or not.
fn same(field: &str, value: &str) -> String {
    let is_other = match field {
        "cluster_id"
        | "host"
        | "port"
        | "member_id"
        | "leader"
        | "producer_id"
        | "parts"
        | "log_dir"
        | "session_id"
        | "total_bytes"
        | "usable_bytes"
        | "partition_size"
        | "documentation"
        | "transaction_start_time_ms"
        | "last_timestamp" => true,
        // Ours name the value and the remedy, also where Apache Kafka says nothing.
        "error_message" | "batch_index_error_message" => return String::new(),
        // Thetis counts each start, and its own topics have no fixed ids.
        "leader_epoch" | "committed_leader_epoch" => value != "-1",
        "topic_id" => value.chars().any(|digit| digit != '0') && !value.starts_with("aaaa"),
        _ => false,
    };
    let is_nothing = matches!(value, "None" | "\"\"" | "-1");
    if is_other && !is_nothing { "something".to_owned() } else { value.to_owned() }
}

/// Whether an API is about the controllers, which the real one must keep.
fn is_left_out(api: ApiKey) -> bool {
    matches!(api, ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter | ApiKey::UnregisterController)
}

/// Whether requests of an API change what the others ask for.
fn changes_topics(api: ApiKey) -> bool {
    use ApiKey::*;
    matches!(
        api,
        CreateTopics
            | DeleteTopics
            | CreatePartitions
            | AlterConfigs
            | IncrementalAlterConfigs
            | DeleteRecords
            | Produce
            | Metadata
    )
}

/// Takes out of a request what Apache Kafka fails at or answers in any order; false for one that it does not answer at all.
fn make_comparable(request: &mut (impl Any + Debug), version: i16) -> bool {
    let printed = format!("{request:?}");
    let request: &mut dyn Any = request;
    if let Some(request) = request.downcast_mut::<WriteTxnMarkersRequest>() {
        request.markers.truncate(1);
        return request
            .markers
            .iter()
            .all(|marker| marker.producer_id >= 0 && marker.producer_epoch >= 0);
    }
    if let Some(request) = request.downcast_mut::<AlterClientQuotasRequest>() {
        request.entries.truncate(1);
        for entry in &mut request.entries {
            entry.entity.sort_by_key(|part| part.entity_type.clone());
            entry.entity.dedup_by_key(|part| part.entity_type.clone());
            entry.ops.truncate(1);
        }
    }
    if let Some(request) = request.downcast_mut::<DescribeShareGroupOffsetsRequest>() {
        request.groups.iter_mut().for_each(|group| group.topics = None);
    }
    if let Some(request) = request.downcast_mut::<AlterShareGroupOffsetsRequest>() {
        request.topics.clear();
    }
    if let Some(request) = request.downcast_mut::<DeleteShareGroupOffsetsRequest>() {
        request.topics.clear();
    }
    if let Some(request) = request.downcast_mut::<DescribeTopicPartitionsRequest>() {
        let is_asked = |name: &str| {
            request.topics.is_empty() || request.topics.iter().any(|it| it.name == name)
        };
        request.cursor.take_if(|cursor| !is_asked(&cursor.topic_name));
    }
    !(printed.contains("records: None") || version >= 4 && printed.contains("{ transactions: []"))
}

fn visit<R: Call + Sample + Debug + Any>(pair: &mut Pair)
where
    R::Response: Debug,
{
    let Some((min, max)) = pair.served.get(&R::API.key()).copied() else { return };
    if is_left_out(R::API) {
        return;
    }
    for version in R::API.version_min().max(min)..=R::API.version_max().min(max) {
        for number in 0..pair.requests {
            let seed = number << 32 | u64::from(R::API.key().unsigned_abs()) << 16;
            let seed = seed | u64::from(version.unsigned_abs());
            let mut source = Source::with(seed, version, word);
            let mut request = R::sample(&mut source, false);
            if source.given.contains(REPEATED) || !make_comparable(&mut request, version) {
                continue;
            }
            if transactions::needs_one(R::API) {
                // While a transaction is open, Apache Kafka tells a new producer to come back.
                let is_open = R::API != ApiKey::InitProducerId;
                pair.apache.begin(pair.asked, is_open);
                pair.thetis.begin(pair.asked, is_open);
            }
            pair.compare(version, &request);
        }
        if changes_topics(R::API) {
            pair.apache.reset();
            pair.thetis.reset();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "ci: java"]
async fn both_answer_alike() {
    let apache = match Apache::start() {
        Ok(apache) => apache,
        Err(why) => {
            eprintln!("SKIPPED tests::apache::both_answer_alike: {why}");
            return;
        }
    };
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let thetis = Server::new(socket.local_addr().unwrap().to_string());
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(crate::serve(thetis_broker(), Default::default(), socket, stopped));
    let apache_server = Server::new(apache.address.clone());
    let found = tokio::task::spawn_blocking(move || {
        let requests = std::env::var(REQUESTS).map_or(3, |times| times.parse().unwrap());
        let (served, found) = Default::default();
        let mut pair = Pair { apache: apache_server, thetis, served, requests, asked: 0, found };
        let versions = pair.apache.ask(0, &ApiVersionsRequest::default()).unwrap();
        let versions = versions.api_keys.into_iter();
        pair.served =
            versions.map(|api| (api.api_key, (api.min_version, api.max_version))).collect();
        for server in [&mut pair.apache, &mut pair.thetis] {
            server.reset();
            server.await_coordinator();
        }
        for_each_api!(visit, &mut pair);
        pair.compare_members();
        pair.compare_ends();
        eprintln!("{} requests", pair.asked);
        pair.found
    });
    let mut unknown = found.await.unwrap();
    let document = std::fs::read_to_string(DOCUMENT).unwrap();
    unknown.retain(|difference, _| !is_listed(&document, difference));
    let lines = unknown.iter().map(|((path, theirs, ours), (request, times))| {
        format!("| `{path}` | {theirs} | {ours} | {times} times, first by {request:.600}\n")
    });
    let lines: String = lines.collect();
    assert!(lines.is_empty(), "responses differ and {HEADING:?} does not say so:\n{lines}");
}

/// Whether the document has a row for the difference; `any` in it stands for every value.
fn is_listed(document: &str, (path, theirs, ours): &Difference) -> bool {
    let section = document.split_once(HEADING).map_or("", |(_, section)| section);
    let section = section.split("\n## ").next().unwrap_or_default();
    section.lines().filter(|line| line.starts_with("| `")).any(|line| {
        let cells: Vec<&str> =
            line.split(" | ").map(|cell| cell.trim_matches(['|', ' ', '`'])).collect();
        let is = |cell: &str, value: &str| cell == "any" || cell == value;
        cells[0].split(", ").any(|field| field.trim_matches('`') == path)
            && is(cells[1], theirs)
            && is(cells[2], ours)
    })
}

/// A node in memory, with Apache Kafka's defaults where Thetis has its own.
fn thetis_broker() -> Arc<Broker> {
    let clock = Arc::new(ManualClock::default());
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let engines = Engines::new(Arc::new(MemoryWal::default()), None);
    let entropy = Arc::new(SeededEntropy::new(1));
    let store = Store::open(engines, meta, clock, entropy, Limits::default()).unwrap().0;
    let catalog = Catalog::open(Arc::new(store), Defaults::default()).unwrap();
    let mut settings = Settings {
        directory: std::env::temp_dir(),
        default_partitions: 1,
        offsets_partitions: 1,
        auto_create_topics: false,
        ..Settings::default()
    };
    settings.groups.initial_rebalance_delay = Duration::ZERO;
    Broker::open(Arc::new(catalog), settings).unwrap()
}
