//! A node that has been replaced and does not know it: its replicas no longer confirm it, and its term has ended in metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use thetis_catalog::ShardReplicas;
use thetis_meta::{Guard, Key, MetaError, Refusal, Write};
use thetis_types::ShardId;

use super::epochs::{end_of, fetch, latest};
use super::{Cluster, GROUP, Member, TOPIC, join};
use crate::Broker;
use crate::coordinator::partition_of;
use crate::partition::{End, Producer};
use crate::tests::shares::{Worker, append, beat};
use crate::tests::transactions::{ID, add, ask, begin, end, produce};
use crate::wire::*;

/// The replicas of a shard, as a test wants them.
pub(super) struct Followers {
    pub(super) in_sync: AtomicUsize,
    pub(super) acknowledging: AtomicUsize,
    obey: AtomicBool,
    confirmations: AtomicUsize,
    term: Guard,
}

impl Followers {
    pub(super) fn of(node: &Broker, shard: usize) -> Arc<Followers> {
        let key = Key::of("term");
        let written = node.catalog.environment().meta.write(Write::put(key.clone(), "first"));
        let followers = Arc::new(Followers {
            in_sync: 3.into(),
            acknowledging: 3.into(),
            obey: true.into(),
            confirmations: 0.into(),
            term: Guard { key, version: written.unwrap().done().unwrap() },
        });
        let shard = ShardId(u32::try_from(shard).unwrap());
        node.catalog.leadership.set_replicas(shard, Some(followers.clone()));
        followers
    }

    fn depose(&self, node: &Broker) {
        self.obey.store(false, Ordering::SeqCst);
        let next = Write::put(self.term.key.clone(), "second");
        node.catalog.environment().meta.write(next).unwrap().done().unwrap();
    }
}

impl ShardReplicas for Followers {
    fn in_sync(&self) -> usize {
        self.in_sync.load(Ordering::SeqCst)
    }

    fn wait_for(&self, _wanted: usize) -> usize {
        self.acknowledging.load(Ordering::SeqCst)
    }

    fn confirm(&self) -> bool {
        self.confirmations.fetch_add(1, Ordering::SeqCst);
        self.obey.load(Ordering::SeqCst)
    }

    fn guard(&self) -> Option<Guard> {
        Some(self.term.clone())
    }
}

const NOBODY: Member = Member { id: String::new(), generation: -1 };

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_group_coordinator_responds_to_nothing_from_memory() {
    let cluster = Cluster::new();
    cluster.create(0, -1).await;
    let at = cluster.coordinator(0).await.unwrap();
    let node = &cluster.nodes[at];
    let followers = Followers::of(node, at);
    let member = join(node).await;
    assert_eq!(cluster.commit(at, &member, 17).await, ErrorCode::None);
    // This one waits for the first member, which never joins again.
    let waiting = tokio::spawn({
        let node = node.clone();
        async move { super::ask(&node, super::join_request(""), 3).await }
    });
    while cluster.heartbeat(at, &member).await != ErrorCode::RebalanceInProgress {}

    followers.depose(node);
    let Response::JoinGroup(released) = waiting.await.unwrap() else { panic!() };
    assert_eq!(released.error_code, ErrorCode::NotCoordinator);
    assert_eq!(cluster.committed(at).await, Err(ErrorCode::NotCoordinator));
    assert_eq!(cluster.heartbeat(at, &member).await, ErrorCode::NotCoordinator);
    assert_eq!(cluster.coordinator(at).await, Err(ErrorCode::CoordinatorNotAvailable));
    let request = DescribeGroupsRequest { groups: vec![GROUP.into()], ..Default::default() };
    assert_eq!(ask(node, 5, request).await.groups[0].error_code, ErrorCode::NotCoordinator);
    let listed = ask(node, 4, ListGroupsRequest::default()).await;
    assert_eq!(listed.error_code, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(node.group_lags(9), (vec![], 1));
    // Its successor may have offsets of this transaction, which would never get their marker.
    let producer = Producer { id: 7, epoch: 0 };
    let end = End { producer, coordinator_epoch: 0, commits: true, is_epoch_bumped: false };
    let index = i32::try_from(partition_of(GROUP, 4)).unwrap();
    assert_eq!(node.groups.end_transaction(index, end).await, Err(ErrorCode::NotLeaderOrFollower));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_transaction_coordinator_lets_no_batch_into_a_transaction() {
    let cluster = Cluster::new();
    let log =
        tokio::task::block_in_place(|| cluster.nodes[0].transactions.coordinators.topic()).unwrap();
    let at = log.partitions[partition_of(ID, log.partitions.len())].id().shard().0 as usize;
    let index = cluster.partition_in(1 - at).await;
    let node = &cluster.nodes[at];
    let followers = Followers::of(node, at);
    let producer = begin(node).await;
    add(node, producer, vec![index]).await;
    end(node, producer, true).await;
    assert_eq!(add(node, producer, vec![index]).await, ErrorCode::None);

    followers.depose(node);
    let refused = produce(&cluster.nodes[1 - at], producer, index, 0).await;
    assert_eq!(refused.error_code, ErrorCode::NotEnoughReplicas);
    assert_eq!(add(node, producer, vec![index]).await, ErrorCode::NotCoordinator);
    let request = DescribeTransactionsRequest { transactional_ids: vec![ID.into()] };
    let described = ask(node, 0, request).await;
    assert_eq!(described.transaction_states[0].error_code, ErrorCode::NotCoordinator);
    let listed = ask(node, 0, ListTransactionsRequest::default()).await;
    assert_eq!(listed.error_code, ErrorCode::CoordinatorNotAvailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_tells_no_end_and_resets_no_consumer() {
    let cluster = Cluster::new();
    let partition = cluster.partition_in(0).await;
    let node = &cluster.nodes[0];
    let followers = Followers::of(node, 0);
    let at = |fetch_offset| FetchPartition { partition, fetch_offset, ..Default::default() };
    cluster.produce(0, partition, 0).await.unwrap();
    assert_eq!(fetch(node, at(0)).await.high_watermark, 1);
    assert_eq!(followers.confirmations.load(Ordering::SeqCst), 0, "records need no round trip");
    assert_eq!(fetch(node, at(5)).await.error_code, ErrorCode::OffsetOutOfRange);

    followers.depose(node);
    let not_leader = ErrorCode::NotLeaderOrFollower;
    assert_eq!(fetch(node, at(5)).await.error_code, not_leader);
    assert_eq!(latest(node, partition, -1).await, Err(not_leader));
    assert_eq!(end_of(node, partition, -1, 0).await, Err(not_leader));
    let partitions = vec![DeleteRecordsPartition { partition_index: partition, offset: 0 }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
    let deleted = ask(node, 2, DeleteRecordsRequest { topics, ..Default::default() }).await;
    assert_eq!(deleted.topics[0].partitions[0].error_code, not_leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_delivers_nothing_to_a_share_group() {
    let cluster = Cluster::new();
    let is_second = beat(&cluster.nodes[0], "a", 0).await.error_code == ErrorCode::NotCoordinator;
    beat(&cluster.nodes[usize::from(is_second)], "a", 0).await;
    let at = usize::from(!is_second);
    let partition = cluster.partition_in(at).await;
    let node = &cluster.nodes[at];
    let followers = Followers::of(node, at);
    let mut worker = Worker::new(node, "a", partition);
    assert_eq!(worker.fetch(9).await, []);
    append(node, partition, 3);
    followers.depose(node);
    let response = worker.send(9, 0, Vec::new()).await.unwrap();
    assert_eq!(response.error_code, ErrorCode::NotLeaderOrFollower);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_saves_no_snapshot() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let node = cluster.nodes[0].clone();
    let followers = Followers::of(&node, 0);
    cluster.produce(0, index, 0).await.unwrap();
    let stream = node.catalog.get(TOPIC).unwrap().partition(index).unwrap().clone();
    let partition = node.partitions.of(&stream);
    partition.save().unwrap();
    cluster.produce(0, index, 1).await.unwrap();
    followers.depose(&node);
    let is_fenced = |saved| matches!(saved, Err(MetaError::Refused(Refusal::Fenced)));
    assert!(is_fenced(node.partitions.save()), "when it stops");
    assert!(is_fenced(partition.save()), "before a compaction");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_share_a_confirmation_that_began_after_they_arrived() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let node = &cluster.nodes[0];
    let followers = Followers::of(node, 0);
    let topic = node.catalog.get(TOPIC).unwrap();
    let stream = topic.partition(index).unwrap();
    let handle = node.catalog.partition(stream);
    let arrived = node.catalog.confirmations.now();
    for _ in 0..3 {
        handle.confirm_since(arrived).await.unwrap();
    }
    assert_eq!(followers.confirmations.load(Ordering::SeqCst), 1);
    followers.depose(node);
    handle.confirm_since(node.catalog.confirmations.now()).await.unwrap_err();
}

/// The deleting node stalls, another one finishes the deletion, and the name is used again.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_deletion_leaves_the_offsets_of_the_next_topic() {
    let cluster = Cluster::new();
    cluster.create(0, -1).await;
    let at = cluster.coordinator(0).await.unwrap();
    assert_eq!(cluster.commit(at, &NOBODY, 17).await, ErrorCode::None);
    let topics = Arc::new([TOPIC.to_owned()].into());
    cluster.nodes[at].groups.forget_topics(partition_of(GROUP, 4), &topics).await.unwrap();
    assert_eq!(cluster.committed(at).await, Ok(17));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_coordinator_reports_the_lag_in_the_partitions_of_all_nodes() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let at = cluster.coordinator(0).await.unwrap();
    let mut partitions = Vec::new();
    for (partition_index, leader) in (0..).zip(cluster.leaders(0).await) {
        append(&cluster.nodes[usize::try_from(leader).unwrap()], partition_index, 10);
        let committed_offset = (3 - partition_index).into();
        partitions.push(OffsetCommitPartition {
            partition_index,
            committed_offset,
            ..Default::default()
        });
    }
    let request = OffsetCommitRequest {
        group_id: GROUP.into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitTopic { name: TOPIC.into(), partitions, ..Default::default() }],
        ..OffsetCommitRequest::default()
    };
    let node = cluster.nodes[at].clone();
    ask(&node, 8, request).await;
    // On a busy machine the other node may be late; its partitions count as omitted then.
    let lags = |max, shown| loop {
        let (lags, omitted) = node.group_lags(max);
        assert_eq!(lags.len() + omitted, 4);
        if lags.len() >= shown {
            break lags.iter().map(|it| it.records).collect::<Vec<_>>();
        }
    };
    assert_eq!(lags(9, 4), [7, 8, 9, 10]);
    assert_eq!(lags(3, 3), [10, 9, 8]);
    assert_eq!(cluster.nodes[1 - at].group_lags(9), (vec![], 0));
    cluster.shards.leave(1 - at);
    assert_eq!(lags(9, 2).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_wait_behind_each_other_share_a_failed_confirmation() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let node = &cluster.nodes[0];
    let followers = Followers::of(node, 0);
    followers.depose(node);
    let stream = node.catalog.get(TOPIC).unwrap().partition(index).unwrap().clone();
    let arrived = node.catalog.confirmations.now();
    for _ in 0..5 {
        let commit = std::future::pending::<()>();
        assert!(
            node.catalog.partition(&stream).while_leading_since(arrived, commit).await.is_err()
        );
    }
    assert_eq!(followers.confirmations.load(Ordering::SeqCst), 1);
}
