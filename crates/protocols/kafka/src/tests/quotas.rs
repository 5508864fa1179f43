//! Quotas, through connections. The broker's clock moves only when a test says so.

use std::net::SocketAddr;
use std::time::Duration;

use thetis_access::{Change, Entity, Limit, Who};
use thetis_types::Profile;
use thetis_types::testing::WAIT_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::shares::{GROUP, append, beat};
use super::storage::Node;
use crate::cluster::wire_id;
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::*;

const TOPIC: &str = "orders";

/// A node with one topic, on a socket.
struct Served {
    node: Node,
    address: SocketAddr,
    _stop: watch::Sender<bool>,
}

struct Connection(TcpStream);

impl Served {
    async fn new() -> Served {
        let node = Node::new(Profile::WalOnly);
        node.create(TOPIC, &[]);
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(crate::serve(node.broker.clone(), Default::default(), socket, stopped));
        Served { node, address, _stop: stop }
    }

    fn set(&self, limit: Limit, rate: f64) {
        let entity = Entity { user: None, client_id: Some(Who::Default) };
        self.node.broker.access.change(vec![Change::SetQuota(entity, limit, rate)]).unwrap();
    }

    async fn connect(&self) -> Connection {
        Connection(TcpStream::connect(self.address).await.unwrap())
    }
}

impl Connection {
    async fn ask<R: Call>(&mut self, version: i16, request: &R) -> R::Response {
        let frame = encode_request(version, 1, Some("slow"), request).unwrap().concat();
        self.0.write_all(&frame).await.unwrap();
        let length = tokio::time::timeout(WAIT_MAX, self.0.read_u32()).await.unwrap().unwrap();
        let mut frame = vec![0; length as usize];
        self.0.read_exact(&mut frame).await.unwrap();
        decode_response::<R>(version, frame.into()).unwrap().1
    }

    /// The bytes of records, and the wait, of a fetch that asks for everything.
    async fn fetch(&mut self) -> (usize, i32) {
        let partitions =
            vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
        let response = self.ask(11, &FetchRequest { topics, ..FetchRequest::default() }).await;
        (response.responses[0].partitions[0].records.len_bytes(), response.throttle_time_ms)
    }
}

/// A response was as large as the consumer asked for, and what it owed beyond 30 s was forgiven.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_gets_a_second_of_its_quota_or_one_batch_and_pays_for_all() {
    let served = Served::new().await;
    (0..10).for_each(|_| append(&served.node.broker, 0, 50));
    let batch = served.connect().await.fetch().await.0 / 10;
    let batch_ms = i32::try_from(batch).unwrap() * 1_000;
    served.set(Limit::Consumed, 2.0 * f64::from(batch_ms / 1_000));
    assert_eq!(served.connect().await.fetch().await, (2 * batch, 1_000));

    served.set(Limit::Consumed, 1.0);
    let mut first = served.connect().await;
    assert_eq!(first.fetch().await, (batch, batch_ms));
    served.node.clock.advance(Duration::from_secs(60));
    assert_eq!(served.connect().await.fetch().await, (0, batch_ms - 60_000), "another connection");
    served.node.clock.advance(Duration::from_secs(batch as u64));
    assert_eq!(first.fetch().await.0, batch);
}

#[tokio::test(flavor = "multi_thread")]
async fn so_does_a_member_of_a_share_group() {
    let served = Served::new().await;
    let broker = &served.node.broker;
    beat(broker, "a", 0).await;
    let topic_id = wire_id(broker.cluster.topic(TOPIC).unwrap().id);
    let request = ShareFetchRequest {
        group_id: Some(GROUP.into()),
        member_id: Some("a".into()),
        max_records: 1_000,
        max_bytes: 1 << 20,
        topics: vec![ShareTopic { topic_id, partitions: vec![SharePartition::default()] }],
        ..ShareFetchRequest::default()
    };
    let acquired = |response: &ShareFetchResponse| {
        let runs = response.responses[0].partitions[0].acquired_records.iter();
        runs.map(|run| run.last_offset - run.first_offset + 1).sum::<i64>()
    };
    // The group begins at the end.
    let mut first = served.connect().await;
    first.ask(2, &request).await;
    (0..10).for_each(|_| append(broker, 0, 50));
    served.set(Limit::Consumed, 1.0);
    let response = first.ask(2, &request).await;
    assert_eq!((acquired(&response), response.throttle_time_ms > 60_000), (50, true));
    let other = served.connect().await.ask(2, &request).await;
    assert_eq!((acquired(&other), other.throttle_time_ms), (0, response.throttle_time_ms));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_waits_for_all_that_it_has_sent_or_until_its_quota_changes() {
    let served = Served::new().await;
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    batch.push(0, None, Some(&[0; 1_000]), &[]).unwrap();
    let partition_data = vec![ProducePartition { index: 0, records: Some(batch.build().unwrap()) }];
    let topic = ProduceTopic { name: TOPIC.into(), partition_data, ..ProduceTopic::default() };
    let request = ProduceRequest { acks: -1, topic_data: vec![topic], ..Default::default() };
    served.set(Limit::Produced, 1.0);
    let mut connection = served.connect().await;
    assert!(connection.ask(9, &request).await.throttle_time_ms > 1_000_000);
    served.set(Limit::Produced, 1e12);
    assert_eq!(connection.ask(9, &request).await.throttle_time_ms, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_counts_against_the_quota_of_time() {
    let served = Served::new().await;
    let request = MetadataRequest::default();
    assert_eq!(served.connect().await.ask(12, &request).await.throttle_time_ms, 0);
    // A microsecond in 100 s.
    served.set(Limit::RequestTime, 1e-6);
    assert_eq!(served.connect().await.ask(12, &request).await.throttle_time_ms, 1_000);
    assert_eq!(served.connect().await.fetch().await.1, 1_000);
}
