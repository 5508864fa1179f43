//! Leader epochs in requests and responses, while a partition moves.

use std::sync::{Arc, mpsc};

use thetis_types::ShardId;
use thetis_types::testing::Deadline;

use super::{Cluster, TOPIC, produce};
use crate::Broker;
use crate::cluster::leader_epoch;
use crate::tests::transactions::ask;
use crate::wire::*;

/// The end of `leader_epoch`, for a client that knows `current_leader_epoch`.
pub(super) async fn end_of(
    node: &Arc<Broker>,
    partition: i32,
    current_leader_epoch: i32,
    leader_epoch: i32,
) -> Result<i64, ErrorCode> {
    let asked = OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch };
    let topics = vec![OffsetForLeaderTopic { topic: TOPIC.into(), partitions: vec![asked] }];
    let response = ask(node, 4, OffsetForLeaderEpochRequest { topics, ..Default::default() }).await;
    let found = &response.topics[0].partitions[0];
    if found.error_code == ErrorCode::None { Ok(found.end_offset) } else { Err(found.error_code) }
}

pub(super) async fn latest(
    node: &Arc<Broker>,
    partition_index: i32,
    current_leader_epoch: i32,
) -> Result<i64, ErrorCode> {
    let asked = ListOffsetsPartition {
        partition_index,
        current_leader_epoch,
        timestamp: LATEST_TIMESTAMP,
        ..Default::default()
    };
    let topics = vec![ListOffsetsTopic { name: TOPIC.into(), partitions: vec![asked] }];
    let response = ask(node, 7, ListOffsetsRequest { topics, ..Default::default() }).await;
    let found = &response.topics[0].partitions[0];
    if found.error_code == ErrorCode::None { Ok(found.offset) } else { Err(found.error_code) }
}

pub(super) async fn fetch(node: &Arc<Broker>, asked: FetchPartition) -> FetchPartitionResponse {
    let topic = FetchTopic { topic: TOPIC.into(), partitions: vec![asked], ..Default::default() };
    let request = FetchRequest { topics: vec![topic], ..FetchRequest::default() };
    ask(node, 12, request).await.responses.remove(0).partitions.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_epoch_that_metadata_has_told_has_its_end() {
    let mut cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let mut epochs = Vec::new();
    for (sequence, node) in (0..).zip([0, 1, 0]) {
        // A term passes in which the shard is not opened.
        cluster.shards.skip_term(0);
        cluster.shards.serve(0, u32::try_from(node).unwrap());
        cluster.nodes[node].cluster.terms.record();
        cluster.produce(node, index, sequence).await.unwrap();
        epochs.push(cluster.leader(index).await.leader_epoch);
    }
    let leader = &cluster.nodes[0];
    let current = epochs[2];
    for (end, epoch) in (1..).zip(epochs) {
        assert_eq!(end_of(leader, index, current, epoch).await, Ok(end));
    }
    assert_eq!(end_of(leader, index, current, current + 1).await, Ok(-1), "it has not begun");
    assert_eq!(end_of(leader, index, current, 1).await, Ok(1), "that of the first record");
    assert_eq!(end_of(leader, index, current, 77).await, Ok(3), "committed in another cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_another_current_epoch_is_refused() {
    let mut cluster = Cluster::new();
    let partition = cluster.partition_in(0).await;
    cluster.produce(0, partition, 0).await.unwrap();
    cluster.shards.serve(0, 1);
    let leader = cluster.leader(partition).await;
    let current = leader.leader_epoch;
    let node = &cluster.nodes[1];
    for (known, expected) in [
        (current - 1, Err(ErrorCode::FencedLeaderEpoch)),
        (current, Ok(1)),
        (current + 1, Err(ErrorCode::UnknownLeaderEpoch)),
        (-1, Ok(1)),
    ] {
        assert_eq!(latest(node, partition, known).await, expected);
        assert_eq!(end_of(node, partition, known, current).await, expected);
        let asked = FetchPartition {
            partition,
            current_leader_epoch: known,
            last_fetched_epoch: current,
            ..FetchPartition::default()
        };
        let fetched = fetch(node, asked).await;
        assert_eq!(fetched.error_code, expected.err().unwrap_or_default());
        assert_eq!(fetched.diverging_epoch, DivergingEpoch::default());
        if fetched.error_code == ErrorCode::FencedLeaderEpoch {
            assert_eq!(fetched.current_leader, leader);
        }
    }
}

/// Clients ignore leaders of a lower epoch than they know, and know those of records.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_epoch_rises_with_each_move() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let topic = cluster.nodes[0].catalog.get(TOPIC).unwrap();
    let index = topic.partitions.iter().position(|it| it.id().shard() == ShardId(0)).unwrap();
    let mut known = leader_epoch(topic.partitions[index].here().unwrap());
    let index = i32::try_from(index).unwrap();
    for node in [1, 0, 1] {
        cluster.shards.serve(0, node);
        let leader = cluster.leader(index).await;
        assert_eq!(leader.leader_id, i32::try_from(node).unwrap());
        assert!(leader.leader_epoch > known, "{} after {known}", leader.leader_epoch);
        known = leader.leader_epoch;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_follow_a_planned_move_without_an_error() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let topic = cluster.nodes[0].catalog.get(TOPIC).unwrap();
    let index = topic.partitions.iter().position(|it| it.id().shard() == ShardId(0)).unwrap();
    let index = i32::try_from(index).unwrap();
    let before = cluster.leader(index).await;
    assert!(cluster.send(0, index, 0).await.node_endpoints.is_empty());

    cluster.shards.plan(0, 1);
    let next = cluster.leader(index).await;
    assert_eq!((next.leader_id, next.leader_epoch), (1, before.leader_epoch + 1));
    let response = cluster.send(0, index, 1).await;
    let endpoint = &response.node_endpoints[0];
    assert_eq!((endpoint.node_id, endpoint.host.as_str()), (1, "node-1"));
    let partition = &response.responses[0].partition_responses[0];
    assert_eq!((partition.base_offset, &partition.current_leader), (1, &next));

    let broker = Arc::clone(&cluster.nodes[1]);
    let early = tokio::spawn(async move { produce(&broker, index, 2).await });
    let deadline = Deadline::new("the request waits");
    while cluster.nodes[1].catalog.changed.listener_count() == 0 {
        tokio::time::sleep(deadline.pause()).await;
    }
    cluster.shards.serve(0, 1);
    let response = early.await.unwrap();
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 2);
    assert_eq!(cluster.leader(index).await, next);
}

/// Incident: clients based on librdkafka were refused for ever, with FENCED_LEADER_EPOCH.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_goes_on_where_its_partition_is() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let topic = cluster.nodes[0].catalog.get(TOPIC).unwrap();
    let index = topic.partitions.iter().position(|it| it.id().shard() == ShardId(0)).unwrap();
    let epoch = leader_epoch(topic.partitions[index].here().unwrap());
    let index = i32::try_from(index).unwrap();
    cluster.produce(0, index, 0).await.unwrap();
    assert_eq!(cluster.fetch(0, index, 0, epoch).await, Ok(1));
    cluster.shards.serve(0, 1);
    assert_eq!(cluster.fetch(0, index, 1, epoch).await, Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(cluster.fetch(1, index, 1, epoch).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_session_stops_reading_a_lost_shard_before_the_brokers_task_runs() {
    let cluster = Cluster::new();
    let (partition, node) = (cluster.partition_in(0).await, &cluster.nodes[0]);
    let (has_begun, (_release, released)) =
        (tokio::sync::oneshot::channel(), mpsc::channel::<()>());
    tokio::spawn(async move { (has_begun.0.send(()), released.recv()) });
    has_begun.1.await.unwrap();
    let partitions = vec![FetchPartition { partition, ..Default::default() }];
    let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    let request = FetchRequest { topics, session_epoch: 0, ..Default::default() };
    let session_id = ask(node, 12, request.clone()).await.session_id;
    assert_ne!(session_id, 0);
    // The store stays open, so its streams do not tell.
    let _store = node.catalog.leave(ShardId(0));
    let response = ask(node, 12, FetchRequest { session_id, session_epoch: 1, ..request }).await;
    // A task that had left the worker before it was taken may have ended the session already.
    if response.error_code != ErrorCode::FetchSessionIdNotFound {
        assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::NotLeaderOrFollower);
    }
}
