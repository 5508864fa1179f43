//! What one client can make large: batches that expand, requests that ask for much, the state of coordinators.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thetis_net::LOGIN_BYTES_MAX;
use thetis_records::limits::{NEW_EXPANDED_BYTES_MAX, USUAL_BYTES_MAX};
use thetis_records::pulsar::client::{Compression, pack};
use thetis_records::pulsar::{Metadata, SingleMetadata};
use thetis_stream::Append;
use thetis_types::{Entry, EntryFormat};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::fetch::{broker, broker_with, create};
use super::lookups::{list, produce_batch};
use super::shares::{ACCEPT, Worker, beat};
use super::transactions::ask;
use crate::records::{Attributes, BatchBuilder, Batches, Codec};
use crate::wire::*;
use crate::{Broker, Listener, Settings};

const TOPIC: &str = "orders";
const MIB: usize = 1 << 20;

/// A broker on a socket, until it is dropped.
struct Served {
    address: SocketAddr,
    _stop: watch::Sender<bool>,
}

impl Served {
    async fn start(broker: &Arc<Broker>, listener: Listener) -> Served {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let (_stop, stopped) = watch::channel(false);
        tokio::spawn(crate::serve(broker.clone(), listener, socket, stopped));
        Served { address, _stop }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }
}

/// `None` if the node closes the connection.
async fn call<R: Call>(socket: &mut TcpStream, version: i16, request: &R) -> Option<R::Response> {
    socket.write_all(&encode_request(version, 1, None, request).unwrap().concat()).await.ok()?;
    let mut frame = vec![0; socket.read_u32().await.ok()? as usize];
    socket.read_exact(&mut frame).await.unwrap();
    Some(decode_response::<R>(version, frame.into()).unwrap().1)
}

fn zeros(bytes: usize) -> Bytes {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::Zstd));
    batch.push(7, None, Some(&vec![0; bytes]), &[]).unwrap();
    batch.build().unwrap()
}

/// Stores one compressed batch of Pulsar with ten messages of a MiB.
fn store_large_entry(broker: &Broker) {
    let single = SingleMetadata { payload_size: 1 << 20, ..SingleMetadata::default() };
    let metadata = Metadata { num_messages_in_batch: Some(10), ..Metadata::default() };
    let payload =
        pack(metadata, &vec![(single, vec![0; MIB].into()); 10], Compression::Zstd).unwrap();
    let entry =
        Entry { record_count: 10, max_timestamp: 0, format: EntryFormat::PulsarMessage, payload };
    let topic = broker.catalog.get(TOPIC).unwrap();
    topic.partition(0).unwrap().append(&Append::of(entry)).unwrap().wait().unwrap();
}

fn offsets_in(records: &Records) -> Vec<i64> {
    let batches = Batches::new(records.parts.concat().into()).map(Result::unwrap);
    batches.flat_map(|it| it.records(0).unwrap()).map(|it| it.unwrap().offset).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_gets_a_large_entry_of_pulsar_in_pieces() {
    let broker = broker();
    create(&broker, TOPIC);
    store_large_entry(&broker);
    store_large_entry(&broker);
    let mut offsets: Vec<i64> = Vec::new();
    while offsets.len() < 20 {
        let fetch_offset = offsets.last().map_or(0, |last| last + 1);
        let partition =
            FetchPartition { fetch_offset, partition_max_bytes: i32::MAX, ..Default::default() };
        let topics = vec![FetchTopic {
            topic: TOPIC.into(),
            partitions: vec![partition],
            ..Default::default()
        }];
        let response = ask(&broker, 12, FetchRequest { topics, ..Default::default() }).await;
        let records = &response.responses[0].partitions[0].records;
        assert!((MIB..USUAL_BYTES_MAX + MIB).contains(&records.len_bytes()));
        offsets.extend(offsets_in(records));
    }
    assert_eq!(offsets, Vec::from_iter(0..20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_acquires_only_the_piece_that_it_gets() {
    let broker = broker();
    create(&broker, TOPIC);
    beat(&broker, "one", 0).await;
    let mut worker = Worker::new(&broker, "one", 0);
    assert_eq!(worker.fetch(100).await, []);
    store_large_entry(&broker);
    for (first, last) in [(0, 3), (4, 7), (8, 9)] {
        let response = worker.send(100, 0, Vec::new()).await.unwrap();
        let acquired = response.acquired_records.iter().map(|it| (it.first_offset, it.last_offset));
        assert_eq!(Vec::from_iter(acquired), [(first, last)]);
        assert_eq!(offsets_in(&response.records), Vec::from_iter(first..=last));
        assert_eq!(worker.acknowledge(first, &[ACCEPT]).await, ErrorCode::None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_expands_far_is_stored_and_searched_up_to_the_limit() {
    let broker = broker();
    create(&broker, TOPIC);
    produce_batch(&broker, zeros(2 * USUAL_BYTES_MAX)).await;
    let found = list(&broker, 7, 5, 1).await;
    assert_eq!((found.error_code, found.offset, found.timestamp), (ErrorCode::None, 0, 7));

    let partition_data =
        vec![ProducePartition { index: 0, records: Some(zeros(NEW_EXPANDED_BYTES_MAX)) }];
    let topic_data =
        vec![ProduceTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
    let response =
        ask(&broker, 9, ProduceRequest { acks: -1, topic_data, ..Default::default() }).await;
    let refused = &response.responses[0].partition_responses[0];
    assert_eq!(refused.error_code, ErrorCode::MessageTooLarge);
    assert!(refused.error_message.as_ref().unwrap().contains("limit of 67108864"));
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_login_a_large_request_ends_the_connection() {
    let served =
        Served::start(&broker(), Listener { authenticates: true, ..Listener::default() }).await;
    let mut socket = served.connect().await;
    assert!(call(&mut socket, 0, &ApiVersionsRequest::default()).await.is_some());
    socket.write_u32(u32::try_from(LOGIN_BYTES_MAX + 1).unwrap()).await.unwrap();
    assert!(matches!(socket.read(&mut [0]).await, Ok(0) | Err(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_are_dropped_and_a_costly_request_is_refused() {
    let broker = broker();
    create(&broker, TOPIC);
    let served = Served::start(&broker, Listener::default()).await;
    let mut socket = served.connect().await;
    let topic = MetadataRequestTopic { name: Some(TOPIC.into()), ..Default::default() };
    let repeated = MetadataRequest { topics: Some(vec![topic; 10_000]), ..Default::default() };
    assert_eq!(call(&mut socket, 9, &repeated).await.unwrap().topics.len(), 9);

    // The id of the group would stand in the record of each offset.
    let partitions = vec![OffsetCommitPartition::default(); 3_000];
    let topics = vec![OffsetCommitTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    let mut commit = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
    assert!(call(&mut socket, 8, &commit).await.is_some());
    commit.group_id = "g".repeat(STRING_BYTES_MAX);
    assert!(call(&mut socket, 8, &commit).await.is_none());
    assert_eq!(broker.settings.clients.memory.held_bytes(), 0);
}

pub(super) async fn commit(broker: &Arc<Broker>, group: usize) -> ErrorCode {
    let partitions = vec![OffsetCommitPartition::default()];
    let topics = vec![OffsetCommitTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    let request =
        OffsetCommitRequest { group_id: format!("{group:03}"), topics, ..Default::default() };
    ask(broker, 8, request).await.topics[0].partitions[0].error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn full_coordinators_take_nothing_new_and_serve_what_they_have() {
    let broker = broker_with(Settings { coordinator_bytes_max: 64 << 10, ..Settings::default() });
    create(&broker, TOPIC);
    let mut count = 0;
    while commit(&broker, count).await == ErrorCode::None {
        count += 1;
        assert!(count < 100, "there is no limit");
    }
    assert_eq!(commit(&broker, 0).await, ErrorCode::None);
    let begin = InitProducerIdRequest {
        transactional_id: Some("new".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    assert_eq!(
        ask(&broker, 4, begin.clone()).await.error_code,
        ErrorCode::CoordinatorLoadInProgress
    );

    let groups_names = (0..count).map(|group| format!("{group:03}")).collect();
    ask(&broker, 2, DeleteGroupsRequest { groups_names }).await;
    assert_eq!(broker.coordinator_memory.used_bytes(), 0);
    assert_eq!(commit(&broker, count).await, ErrorCode::None);
    assert_eq!(ask(&broker, 4, begin).await.error_code, ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_partitions_are_made_beyond_the_limit_for_all_topics() {
    let broker = broker();
    broker.catalog.limit_partitions(5);
    let topic = |name: &str| CreatableTopic {
        name: name.into(),
        num_partitions: 3,
        replication_factor: -1,
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic(TOPIC), topic("more")], ..Default::default() };
    let created = ask(&broker, 7, request).await.topics;
    assert_eq!(
        [created[0].error_code, created[1].error_code],
        [ErrorCode::None, ErrorCode::PolicyViolation]
    );
    assert!(created[1].error_message.as_ref().unwrap().contains("topic.partitions_total_max"));
    assert!(broker.catalog.add_partitions(TOPIC, 6).is_err());
    broker.catalog.add_partitions(TOPIC, 5).unwrap();
    assert_eq!(commit(&broker, 0).await, ErrorCode::None, "the offsets topic is made anyway");
    broker.catalog.delete(TOPIC).unwrap();
    assert_eq!(broker.catalog.partition_count(), 1);
}
