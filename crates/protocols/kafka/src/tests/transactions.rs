//! Transactions through all of the broker, on a store in memory: what readers see while one is open, after its end, and after
//! a crash.

use std::sync::Arc;

use thetis_types::{Offset, Profile};

use crate::Broker;
use crate::api;
use crate::isolation::{Isolation, Saved};
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::tests::storage::{Node, client};
use crate::transaction::Producer;
use crate::wire::sample::unframed;
use crate::wire::*;

pub(crate) const ID: &str = "billing";
const TOPIC: &str = "orders";
const READ_COMMITTED: i8 = 1;

/// Asks as a client does, through the bytes of the wire.
pub(crate) async fn ask<R: Call + Into<Request>>(
    broker: &Arc<Broker>,
    version: i16,
    request: R,
) -> R::Response {
    let answer = api::respond(broker.clone(), request.into(), version, client());
    let response = answer.await.unwrap().unwrap().response;
    let frame = unframed(response.encode(version, 1).unwrap());
    decode_response::<R>(version, frame).unwrap().1
}

pub(crate) async fn begin(broker: &Arc<Broker>) -> Producer {
    let request = InitProducerIdRequest {
        transactional_id: Some(ID.into()),
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    };
    let began = ask(broker, 4, request).await;
    assert_eq!(began.error_code, ErrorCode::None);
    Producer { id: began.producer_id, epoch: began.producer_epoch }
}

/// Returns when all partitions know of the transaction before.
pub(crate) async fn add(
    broker: &Arc<Broker>,
    producer: Producer,
    partitions: Vec<i32>,
) -> ErrorCode {
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: ID.into(),
        v3_and_below_producer_id: producer.id,
        v3_and_below_producer_epoch: producer.epoch,
        v3_and_below_topics: vec![TxnTopic { name: TOPIC.into(), partitions }],
        ..AddPartitionsToTxnRequest::default()
    };
    let added = ask(broker, 3, request).await;
    added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
}

/// Returns when all partitions know: who asks again waits for that.
pub(crate) async fn end(broker: &Arc<Broker>, producer: Producer, committed: bool) {
    let request = EndTxnRequest {
        transactional_id: ID.into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        committed,
    };
    for _ in 0..2 {
        let mut code = ErrorCode::ConcurrentTransactions;
        while code == ErrorCode::ConcurrentTransactions {
            code = ask(broker, 3, request.clone()).await.error_code;
        }
        assert_eq!(code, ErrorCode::None);
    }
}

pub(crate) async fn produce(
    broker: &Arc<Broker>,
    producer: Producer,
    index: i32,
    sequence: i32,
) -> ProducePartitionResponse {
    produce_as(broker, 9, producer, index, sequence).await
}

pub(crate) async fn produce_as(
    broker: &Arc<Broker>,
    version: i16,
    producer: Producer,
    index: i32,
    sequence: i32,
) -> ProducePartitionResponse {
    let batch = BatchBuilder::new(Attributes::new(Codec::None).transactional());
    let mut batch = batch.producer(producer.id, producer.epoch, sequence);
    batch.push(0, Some(b"key"), Some(b"value"), &[]).unwrap();
    let partition = ProducePartition { index, records: Some(batch.build().unwrap()) };
    let request = ProduceRequest {
        transactional_id: Some(ID.into()),
        acks: -1,
        topic_data: vec![ProduceTopic {
            name: TOPIC.into(),
            partition_data: vec![partition],
            ..ProduceTopic::default()
        }],
        ..ProduceRequest::default()
    };
    ask(broker, version, request).await.responses.remove(0).partition_responses.remove(0)
}

async fn fetch(
    broker: &Arc<Broker>,
    partition: i32,
    isolation_level: i8,
) -> FetchPartitionResponse {
    let partition =
        FetchPartition { partition, partition_max_bytes: 1 << 20, ..FetchPartition::default() };
    let topic =
        FetchTopic { topic: TOPIC.into(), partitions: vec![partition], ..Default::default() };
    let request = FetchRequest { isolation_level, topics: vec![topic], ..FetchRequest::default() };
    ask(broker, 11, request).await.responses.remove(0).partitions.remove(0)
}

/// Base offsets of the batches that a reader of committed records gets, first offsets of the transactions it drops, and the
/// last stable offset.
pub(crate) async fn seen(broker: &Arc<Broker>, partition: i32) -> (Vec<i64>, Vec<i64>, i64) {
    let found = fetch(broker, partition, READ_COMMITTED).await;
    let batches = found.records.parts.into_iter().flat_map(crate::records::Batches::new);
    let aborted = found.aborted_transactions.unwrap();
    (
        batches.map(|batch| batch.unwrap().header.base_offset).collect(),
        aborted.into_iter().map(|aborted| aborted.first_offset).collect(),
        found.last_stable_offset,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_of_committed_records_see_what_was_committed_also_after_a_crash() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    let early = produce(broker, producer, 0, 0).await;
    assert_eq!(early.error_code, ErrorCode::InvalidTxnState, "its coordinator does not know yet");
    let early = produce_as(broker, 11, producer, 0, 0).await;
    assert_eq!(
        early.error_code,
        ErrorCode::TransactionAbortable,
        "for a client that knows this code"
    );
    assert_eq!(add(broker, producer, vec![0]).await, ErrorCode::None);
    assert_eq!(produce(broker, producer, 0, 0).await.base_offset, 0);
    assert_eq!(seen(broker, 0).await, (vec![], vec![], 0));
    assert!(fetch(broker, 0, 0).await.records.len_bytes() > 0);
    end(broker, producer, false).await;
    assert_eq!(seen(broker, 0).await, (vec![0, 1], vec![0], 2));
    add(broker, producer, vec![0]).await;
    assert_eq!(produce(broker, producer, 0, 1).await.base_offset, 2);
    end(broker, producer, true).await;
    add(broker, producer, vec![0]).await;
    assert_eq!(produce(broker, producer, 0, 2).await.base_offset, 4);
    let open = (vec![0, 1, 2, 3], vec![0], 4);
    assert_eq!(seen(broker, 0).await, open);
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    assert_eq!(seen(&node.broker, 0).await, open);
    end(&node.broker, producer, true).await;
    assert_eq!(seen(&node.broker, 0).await, (vec![0, 1, 2, 3, 4, 5], vec![0], 6));
    // What was saved says the same as the log.
    node.broker.close();
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    assert_eq!(seen(&node.broker, 0).await, (vec![0, 1, 2, 3, 4, 5], vec![0], 6));
}

/// In the newer protocol (KIP-890) nobody waits for the markers of the transaction before: its end must not cover the next.
#[tokio::test(flavor = "multi_thread")]
async fn partitions_come_into_a_transaction_with_their_first_batch() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let mut producer = begin(broker).await;
    for (committed, base_offset) in [(true, 0), (false, 2), (true, 4)] {
        let placed = produce_as(broker, 12, producer, 0, 0).await;
        assert_eq!((placed.error_code, placed.base_offset), (ErrorCode::None, base_offset));
        let request = EndTxnRequest {
            transactional_id: ID.into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            committed,
        };
        let ended = ask(broker, 5, request).await;
        assert_eq!((ended.error_code, ended.producer_id), (ErrorCode::None, producer.id));
        assert_eq!(ended.producer_epoch, producer.epoch + 1);
        producer.epoch = ended.producer_epoch;
    }
    assert_eq!(produce_as(broker, 12, producer, 0, 0).await.base_offset, 6);
    assert_eq!(seen(broker, 0).await, (vec![0, 1, 2, 3, 4, 5], vec![2], 6));
    let late = produce_as(broker, 12, Producer { epoch: 2, ..producer }, 0, 1).await;
    assert_eq!(late.error_code, ErrorCode::InvalidProducerEpoch);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_of_a_transaction_count_when_it_commits() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    let read = async |broker: &Arc<Broker>, require_stable| {
        let partition_indexes = vec![0];
        let topic =
            OffsetFetchTopic { name: TOPIC.into(), partition_indexes, ..Default::default() };
        let request = OffsetFetchRequest {
            group_id: "readers".into(),
            topics: Some(vec![topic]),
            require_stable,
            ..OffsetFetchRequest::default()
        };
        let found = ask(broker, 7, request).await.topics.remove(0).partitions.remove(0);
        (found.error_code, found.committed_offset)
    };
    let commit_as = async |version, offset| {
        let partition = TxnOffsetCommitPartition { committed_offset: offset, ..Default::default() };
        let topic = TxnOffsetCommitTopic {
            name: TOPIC.into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id: ID.into(),
            group_id: "readers".into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topics: vec![topic],
            ..TxnOffsetCommitRequest::default()
        };
        ask(broker, version, request).await.topics[0].partitions[0].error_code
    };
    let commit = async |offset| commit_as(3, offset).await;
    let add_offsets = async || {
        let request = AddOffsetsToTxnRequest {
            transactional_id: ID.into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            group_id: "readers".into(),
        };
        ask(broker, 3, request).await.error_code
    };
    assert_eq!(commit(5).await, ErrorCode::InvalidTxnState);
    assert_eq!(commit_as(4, 5).await, ErrorCode::TransactionAbortable);
    assert_eq!(add_offsets().await, ErrorCode::None);
    assert_eq!(commit(5).await, ErrorCode::None);
    assert_eq!(read(broker, false).await, (ErrorCode::None, -1));
    assert_eq!(read(broker, true).await, (ErrorCode::UnstableOffsetCommit, -1));
    end(broker, producer, true).await;
    assert_eq!(read(broker, true).await, (ErrorCode::None, 5));
    add_offsets().await;
    assert_eq!(commit(9).await, ErrorCode::None);
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    assert_eq!(read(&node.broker, true).await, (ErrorCode::UnstableOffsetCommit, -1));
    end(&node.broker, producer, false).await;
    assert_eq!(read(&node.broker, true).await, (ErrorCode::None, 5));
}

/// The snapshot knew the transaction as open, and its marker was compacted away: it stayed open for ever.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_outlives_its_marker_and_an_older_snapshot() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create(TOPIC, &[("cleanup.policy", "compact")]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    add(broker, producer, vec![0]).await;
    produce(broker, producer, 0, 0).await;
    let older = broker.partitions.of(topic.partition(0).unwrap()).snapshot();
    end(broker, producer, true).await;
    assert_eq!(tokio::task::block_in_place(|| broker.compact(|| true)), 1);
    let meta = node.meta.clone();
    thetis_meta::write_all(&*meta, older).unwrap();
    drop(topic);
    assert_eq!(seen(&node.reopen(meta).broker, 0).await, (vec![0, 1], vec![], 2));
}

/// Records behind an open transaction counted as compacted, and waited for further writes.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_round_had_to_leave_out_is_compacted_by_the_next() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[("cleanup.policy", "compact")]);
    let broker = &node.broker;
    let compact = || tokio::task::block_in_place(|| broker.compact(|| true));
    let producer = begin(broker).await;
    add(broker, producer, vec![0]).await;
    produce(broker, producer, 0, 0).await;
    end(broker, producer, true).await;
    add(broker, producer, vec![0]).await;
    for sequence in 1..10 {
        produce(broker, producer, 0, sequence).await;
    }
    assert_eq!(compact(), 1);
    end(broker, producer, true).await;
    assert_eq!(compact(), 1);
    assert_eq!(seen(broker, 0).await, (vec![10, 11], vec![], 12));
}

/// A snapshot knows a transaction whose first batch is still in flight. When a crash lost the batch, the transaction stayed
/// open at an offset that another producer got.
#[tokio::test(flavor = "multi_thread")]
async fn a_saved_transaction_whose_batch_was_lost_is_not_open() {
    let node = Node::new(Profile::WalOnly);
    let stream = node.create(TOPIC, &[]).partition(0).unwrap().clone();
    let producer = begin(&node.broker).await;
    add(&node.broker, producer, vec![0]).await;
    produce(&node.broker, producer, 0, 0).await;
    end(&node.broker, producer, true).await;
    // The snapshots of a short, whole log are not read.
    stream.trim(Offset(1)).unwrap();
    let mut isolation = Isolation::default();
    isolation.wrote(producer.id + 1, Offset(2));
    let meta = node.meta.clone();
    let saved = Saved::default().update(stream.id(), &mut isolation, Offset(2), Offset(1));
    thetis_meta::write_all(&*meta, saved).unwrap();
    drop(stream);
    let broker = &node.reopen(meta).broker;
    add(broker, producer, vec![0]).await;
    assert_eq!(produce(broker, producer, 0, 0).await.base_offset, 2);
    end(broker, producer, true).await;
    let topic = broker.cluster.topic(TOPIC).unwrap();
    assert_eq!(broker.partitions.of(topic.partition(0).unwrap()).stable_end().unwrap(), Offset(4));
}

/// Sends the commit marker of a producer to the first partition.
pub(crate) async fn write_marker(
    broker: &Arc<Broker>,
    producer: Producer,
    coordinator_epoch: i32,
    transaction_version: i8,
) -> ErrorCode {
    let marker = WritableTxnMarker {
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        transaction_result: true,
        topics: vec![WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0] }],
        coordinator_epoch,
        transaction_version,
    };
    let written = ask(broker, 2, WriteTxnMarkersRequest { markers: vec![marker] }).await;
    written.markers[0].topics[0].partitions[0].error_code
}

/// The coordinator epoch of the last marker in the first partition.
pub(crate) async fn coordinator_epoch(broker: &Arc<Broker>) -> i32 {
    let batches = fetch(broker, 0, 0).await.records.parts.into_iter();
    let batches = batches.flat_map(crate::records::Batches::new);
    batches.filter_map(|batch| batch.unwrap().coordinator_epoch()).last().unwrap()
}

/// The markers of a coordinator that had been replaced committed the producer's next transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_marker_ends_no_later_transaction() {
    for is_compacted in [false, true] {
        let node = Node::new(Profile::WalOnly);
        node.create(TOPIC, &[("cleanup.policy", "compact")]);
        let producer = begin(&node.broker).await;
        let commit = async |broker: Arc<Broker>, sequence| {
            let broker = &broker;
            add(broker, producer, vec![0]).await;
            produce(broker, producer, 0, sequence).await;
            end(broker, producer, true).await;
            coordinator_epoch(broker).await
        };
        let deposed = commit(node.broker.clone(), 0).await;
        let meta = node.meta.clone();
        let node = node.reopen(meta.clone());
        assert!(commit(node.broker.clone(), 1).await > deposed);
        if is_compacted {
            // The markers of commits go, so only the snapshot knows their epochs.
            assert_eq!(tokio::task::block_in_place(|| node.broker.compact(|| true)), 1);
        }
        add(&node.broker, producer, vec![0]).await;
        assert_eq!(produce(&node.broker, producer, 0, 2).await.base_offset, 4);
        let fenced = ErrorCode::TransactionCoordinatorFenced;
        assert_eq!(write_marker(&node.broker, producer, deposed, 0).await, fenced);
        let broker = &node.reopen(meta).broker;
        assert_eq!(write_marker(broker, producer, deposed, 0).await, fenced);
        assert_eq!(seen(broker, 0).await.2, 4, "the transaction is still open");
        // During an upgrade, a coordinator without epochs may follow one that has them.
        assert_eq!(write_marker(broker, producer, 0, 0).await, ErrorCode::None);
        assert_eq!(seen(broker, 0).await.2, 6);
    }
}

/// Under KIP-890 a marker has the producer epoch of the next transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_marker_does_not_end_the_transaction_of_its_own_epoch() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    produce_as(broker, 12, producer, 0, 0).await;
    assert_eq!(write_marker(broker, producer, 0, 2).await, ErrorCode::InvalidProducerEpoch);
    assert_eq!(seen(broker, 0).await.2, 0, "the transaction is still open");
    let next = Producer { epoch: producer.epoch + 1, ..producer };
    assert_eq!(write_marker(broker, next, 0, 2).await, ErrorCode::None);
}

/// A partition learned of a producer from its batches only. It took any sequence number after a marker, and told a fenced
/// producer that its aborted batch was stored.
#[tokio::test(flavor = "multi_thread")]
async fn a_marker_makes_its_producer_and_epoch_known_also_after_a_crash() {
    for has_batch in [false, true] {
        let mut node = Node::new(Profile::WalOnly);
        node.create(TOPIC, &[]);
        let fenced = begin(&node.broker).await;
        add(&node.broker, fenced, vec![0]).await;
        if has_batch {
            assert_eq!(produce(&node.broker, fenced, 0, 0).await.base_offset, 0);
        }
        let producer = begin(&node.broker).await;
        add(&node.broker, producer, vec![0]).await;
        // As it runs, after a replay, and from a snapshot.
        for trims in [false, true, false] {
            let repeat = produce(&node.broker, fenced, 0, 0).await;
            assert_eq!(repeat.error_code, ErrorCode::InvalidProducerEpoch);
            let gap = produce(&node.broker, producer, 0, 1).await;
            assert_eq!(gap.error_code, ErrorCode::OutOfOrderSequenceNumber);
            if trims {
                node.broker.close();
                let topic = node.broker.cluster.topic(TOPIC).unwrap();
                let stream = topic.partition(0).unwrap();
                stream.trim(stream.committed_end()).unwrap();
            }
            let meta = node.meta.clone();
            node = node.reopen(meta);
        }
        assert_eq!(produce(&node.broker, producer, 0, 0).await.error_code, ErrorCode::None);
    }
}

/// A new batch with the sequence number of an aborted one was acknowledged as its repeat, and so was lost.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_batch_of_the_open_transaction_is_acknowledged_again() {
    let mut node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let producer = begin(&node.broker).await;
    add(&node.broker, producer, vec![0]).await;
    for sequence in 0..6 {
        produce(&node.broker, producer, 0, sequence).await;
    }
    end(&node.broker, producer, false).await;
    add(&node.broker, producer, vec![0]).await;
    // Before the next transaction has a batch here, after it has, and after a crash.
    for crashes in [false, true, false] {
        // The offset of the first is no longer remembered.
        for sequence in [0, 5] {
            let reused = produce(&node.broker, producer, 0, sequence).await;
            assert_eq!(reused.error_code, ErrorCode::UnknownProducerId);
        }
        assert_eq!(produce(&node.broker, producer, 0, 6).await.base_offset, 7);
        if crashes {
            let meta = node.meta.clone();
            node = node.reopen(meta);
        }
    }
}
