//! Many partitions in an object store that is slow: what is in flight, what a fetch waits for, and what a new leader reads.

use std::sync::mpsc;

use thetis_types::testing::WAIT_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::tests::transactions::{self, ID, ask};
use crate::transaction::TRANSACTIONS_TOPIC;
use crate::wire::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, encode_request};

const OBJECTS: Profile = Profile::ObjectWalSyncObject;

/// A node whose topic has a batch of producer 7 in each partition.
async fn filled(partitions: u32) -> Node {
    let node = Node::new(OBJECTS);
    let spec =
        TopicSpec { name: TOPIC.into(), partitions, format: Format::Kafka, configs: [].into() };
    node.broker.catalog.create(spec).unwrap();
    ask(&node.broker, 9, request(0..partitions.cast_signed(), batch().producer(7, 0, 0))).await;
    node
}

fn batch() -> BatchBuilder {
    BatchBuilder::new(Attributes::new(Codec::None))
}

fn request(partitions: std::ops::Range<i32>, mut batch: BatchBuilder) -> ProduceRequest {
    batch.push(0, None, Some(b"value"), &[]).unwrap();
    let records = Some(batch.build().unwrap());
    let partition_data =
        partitions.map(|index| ProducePartition { index, records: records.clone() }).collect();
    let topic_data =
        vec![ProduceTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
    ProduceRequest { acks: -1, topic_data, ..Default::default() }
}

fn restart(node: Node, profile: Profile) -> Node {
    drop(node.broker);
    Node::open(profile, node.clock, node.meta, node.journal, node.objects)
}

/// The next read of objects hangs until the result is dropped.
fn hang(node: &Node) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    node.objects.interrupt_next_read(move || released.iter().for_each(drop));
    release
}

async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, wait).await.unwrap();
}

/// Fetches the first batch of each partition in `unread`, and leaves those there that got none.
async fn fetch(node: &Node, consumer: &api::Consumer, unread: &mut Vec<i32>) {
    let partition = |it: &i32| FetchPartition {
        partition: *it,
        partition_max_bytes: 1 << 10,
        ..Default::default()
    };
    let partitions = unread.iter().map(partition).collect();
    let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        isolation_level: 1,
        topics,
        ..Default::default()
    };
    let client = Client { consumer: consumer.clone(), ..client() };
    let reply = tokio::spawn(api::respond(node.broker.clone(), request.into(), 11, client));
    let reply = tokio::time::timeout(WAIT_MAX, reply).await.unwrap().unwrap().unwrap().unwrap();
    let mut sizes = sizes(&reply).into_iter();
    unread.retain(|_| sizes.next() == Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_has_hundreds_of_small_requests_in_flight() {
    const COUNT: usize = 500;
    let node = filled(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    tokio::spawn(crate::serve(node.broker.clone(), Default::default(), listener, stopped));
    let local = node.create("local", &[("thetis.profile", "WAL_ONLY")]);
    let mut last = request(0..1, batch());
    let frame = |request: &ProduceRequest| encode_request(9, 1, None, request).unwrap().concat();
    node.objects.hold();
    socket.write_all(&frame(&last).repeat(COUNT)).await.unwrap();
    last.topic_data[0].name = "local".into();
    socket.write_all(&frame(&last)).await.unwrap();
    until(|| local.partition(0).unwrap().committed_end() == Offset(1)).await;
    node.objects.release();
    for _ in 0..=COUNT {
        let mut response = vec![0; socket.read_u32().await.unwrap() as usize];
        socket.read_exact(&mut response).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_responds_without_a_partition_that_hangs_and_a_later_one_has_it() {
    for is_loaded in [true, false] {
        let node = filled(100).await;
        let node = if is_loaded { node } else { restart(node, OBJECTS) };
        let (consumer, mut unread) = (api::Consumer::default(), Vec::from_iter(0..100));
        let (hanging, before) = (hang(&node), node.objects.reads());
        while unread.len() > 1 {
            fetch(&node, &consumer, &mut unread).await;
        }
        assert_eq!(unread.len(), 1);
        drop(hanging);
        while !unread.is_empty() {
            fetch(&node, &consumer, &mut unread).await;
        }
        assert_eq!(
            node.objects.reads() - before,
            if is_loaded { 100 } else { 200 },
            "none is repeated"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn local_records_do_not_wait_for_objects() {
    let node = filled(1).await;
    let bytes = append(&node.create("local", &[("thetis.profile", "WAL_ONLY")]), 10);
    let _hanging = hang(&node);
    let reply =
        tokio::time::timeout(WAIT_MAX, tokio::spawn(node.fetch(&[TOPIC, "local"], 1))).await;
    assert_eq!(sizes(&reply.unwrap().unwrap()), [0, bytes]);
}

#[tokio::test(flavor = "multi_thread")]
async fn times_are_looked_up_in_parallel() {
    let node = filled(8).await;
    let partition = |partition_index| ListOffsetsPartition {
        partition_index,
        timestamp: 0,
        ..Default::default()
    };
    let topics =
        vec![ListOffsetsTopic { name: TOPIC.into(), partitions: (0..8).map(partition).collect() }];
    let (hanging, before, broker) = (hang(&node), node.objects.reads(), node.broker.clone());
    let request = ListOffsetsRequest { topics, ..Default::default() };
    let listed = tokio::spawn(async move { ask(&broker, 5, request).await });
    until(|| node.objects.reads() >= before + 7).await;
    drop(hanging);
    let found = listed.await.unwrap().topics.remove(0).partitions;
    assert!(found.iter().map(|it| (it.partition_index, it.offset)).eq((0..8).map(|it| (it, 0))));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_batch_after_a_restart_has_the_whole_topic_loaded() {
    let node = restart(filled(50).await, OBJECTS);
    assert_eq!(node.produce(0).await.await.base_offset, 0);
    let topic = node.broker.catalog.get(TOPIC).unwrap();
    until(|| topic.here().all(|it| node.broker.partitions.of(it).is_loaded())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_checkpoint_a_new_leader_knows_producers_and_transactions_without_a_read() {
    let node = filled(20).await;
    let producer = transactions::begin(&node.broker).await;
    assert_eq!(transactions::produce_as(&node.broker, 12, producer, 3, 0).await.base_offset, 1);
    node.broker.checkpoint();
    node.clock.advance(Duration::from_secs(30));
    node.broker.checkpoint();
    let node = restart(node, OBJECTS);
    let before = node.objects.reads();
    let repeated = ask(&node.broker, 9, request(0..20, batch().producer(7, 0, 0))).await;
    assert!(repeated.responses[0].partition_responses.iter().all(|it| it.base_offset == 0));
    let topic = node.broker.catalog.get(TOPIC).unwrap();
    assert_eq!(
        node.broker.partitions.of(topic.partition(3).unwrap()).stable_end().unwrap(),
        Offset(1)
    );
    assert_eq!(node.objects.reads(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_partitions_of_a_request_join_a_transaction_with_one_write() {
    let node = filled(10).await;
    let producer = transactions::begin(&node.broker).await;
    let log = node.broker.catalog.get(TRANSACTIONS_TOPIC).unwrap().partition(0).unwrap().clone();
    let before = log.committed_end();
    let batch = BatchBuilder::new(Attributes::new(Codec::None).transactional());
    let mut request = request(0..10, batch.producer(producer.id, producer.epoch, 0));
    request.transactional_id = Some(ID.into());
    let response = ask(&node.broker, 12, request).await;
    assert!(response.responses[0].partition_responses.iter().all(|it| it.base_offset == 1));
    assert_eq!(log.committed_end(), before.plus(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_weaker_profile_of_an_earlier_release_is_undone_but_not_that_of_an_operator() {
    let (key, weaker) = ("thetis.profile", "WAL_ASYNC_OBJECT");
    let profile = |node: &Node| {
        node.broker.catalog.get(OFFSETS_TOPIC).unwrap().partition(0).unwrap().profile()
    };
    let node = Node::new(Profile::WalSyncObject);
    let id = node.create(OFFSETS_TOPIC, &[(key, weaker)]).id;
    let node = restart(node, Profile::WalSyncObject);
    assert_eq!(profile(&node), Profile::WalSyncObject);
    node.broker.catalog.change_configs(id, &[(key, Some(weaker))]).unwrap();
    assert_eq!(profile(&restart(node, Profile::WalSyncObject)), Profile::WalAsyncObject);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_is_written_when_objects_have_its_records() {
    let node = Node::new(Profile::WalAsyncObject);
    let stream = node.create(TOPIC, &[]).partition(0).unwrap().id();
    let is_saved = || {
        node.broker.checkpoint();
        node.meta.get(&Key::of("kafka").word("producers").number(stream.0)).unwrap().is_some()
    };
    node.produce(0).await.await;
    assert!(!is_saved());
    node.clock.advance(Duration::from_secs(30));
    assert!(!is_saved());
    node.broker.catalog.store().materialize();
    assert!(is_saved());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_waits_for_its_upload_is_not_fetched() {
    let node = Node::new(Profile::WalSyncObject);
    let (topic, broker) = (node.create(TOPIC, &[]), node.broker.clone());
    let produced = tokio::spawn(async move { _ = ask(&broker, 9, request(0..1, batch())).await });
    until(|| topic.partition(0).unwrap().committed_end() == Offset(1)).await;
    let (consumer, mut unread) = (api::Consumer::default(), vec![0]);
    fetch(&node, &consumer, &mut unread).await;
    assert_eq!(unread, [0]);
    let upload = || {
        node.broker.catalog.store().materialize();
        produced.is_finished()
    };
    until(upload).await;
    fetch(&node, &consumer, &mut unread).await;
    assert!(unread.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stable_offset_that_is_not_known_in_time_is_not_guessed() {
    let node = restart(filled(1).await, OBJECTS);
    append(&node.create("local", &[("thetis.profile", "WAL_ONLY")]), 10);
    let _hanging = hang(&node);
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 10, ..Default::default() }];
    let topic = |name: &str| FetchTopic {
        topic: name.into(),
        partitions: partitions.clone(),
        ..Default::default()
    };
    let topics = vec![topic(TOPIC), topic("local")];
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        isolation_level: 1,
        topics,
        ..Default::default()
    };
    let response = tokio::spawn(async move { ask(&node.broker, 11, request).await }).await.unwrap();
    let late = response.responses.iter().find(|it| it.topic == TOPIC).unwrap();
    assert_eq!(late.partitions[0].error_code, ErrorCode::NotLeaderOrFollower);
}

/// What `request` returns. It must write to the coordinators' `topic`, and return only once that is uploaded.
async fn after_upload<T: Send + 'static>(
    node: &Node,
    topic: &str,
    request: impl Future<Output = T> + Send + 'static,
) -> T {
    let log = node.broker.catalog.get(topic).unwrap().partition(0).unwrap().clone();
    let written = log.committed_end().plus(1);
    let task = tokio::spawn(async move { (request.await, log.uploads().materialized()) });
    let upload = || {
        node.broker.catalog.store().materialize();
        task.is_finished()
    };
    until(upload).await;
    let (response, uploaded) = task.await.unwrap();
    assert!(uploaded >= Some(written), "{topic}: {uploaded:?}");
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_transactions_wait_for_objects_only_if_their_topic_does() {
    let node = Node::new(Profile::WalOnly);
    let id = node.create(TOPIC, &[]).id;
    let set = |it| node.broker.catalog.change_configs(id, &[("thetis.profile", it)]).unwrap();
    let committed = node.commit(1).await;
    let (producer, broker) = (transactions::begin(&node.broker).await, node.broker.clone());
    set(Some(OBJECTS.name()));
    assert_eq!(after_upload(&node, OFFSETS_TOPIC, node.commit(2)).await, committed);
    let produce = async move { transactions::produce_as(&broker, 12, producer, 0, 0).await };
    assert_eq!(after_upload(&node, TRANSACTIONS_TOPIC, produce).await.base_offset, 0);

    let log = node.broker.catalog.get(OFFSETS_TOPIC).unwrap().partition(0).unwrap().clone();
    let before = log.committed_end();
    let waiting = tokio::spawn(node.commit(3));
    log.wait_committed(before).await;
    // The first repeat may come while the record is still under way, and is then written too.
    for _ in 0..2 {
        let repeated = tokio::time::timeout(Duration::from_millis(100), node.commit(3)).await;
        assert_ne!(repeated.ok().as_ref(), Some(&committed), "the bucket lacks the offset");
    }
    set(None);
    for offset in 4..9 {
        assert_eq!(node.commit(offset).await, committed);
    }
    waiting.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reloaded_transaction_waits_for_the_upload_that_it_was_waiting_for() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[("thetis.profile", OBJECTS.name())]);
    let producer = transactions::begin(&node.broker).await;
    let log = |it: &Node| {
        it.broker.catalog.get(TRANSACTIONS_TOPIC).unwrap().partition(0).unwrap().clone()
    };
    let add = |it: &Node| {
        let (broker, log) = (it.broker.clone(), log(it));
        tokio::spawn(async move {
            (broker.transactions.add(ID, producer, TOPIC, 0).await, log.uploads().materialized())
        })
    };
    let (before, first) = (log(&node).committed_end(), add(&node));
    let end = log(&node).wait_committed(before).await;
    first.abort();
    let node = restart(node, Profile::WalOnly);
    let repeated = add(&node);
    let upload = || {
        node.broker.catalog.store().materialize();
        repeated.is_finished()
    };
    until(upload).await;
    assert_eq!(repeated.await.unwrap(), (Ok(()), Some(end)));
}
