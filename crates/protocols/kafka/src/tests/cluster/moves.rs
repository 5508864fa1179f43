//! Single partitions that move to another shard, of the other node or of the same one.

use std::sync::Arc;

use thetis_catalog::{MoveRequest, Topic};
use thetis_types::testing::Deadline;
use thetis_types::{ShardId, StreamId};
use tokio::task::{block_in_place, yield_now};

use super::epochs::{end_of, latest};
use super::{Cluster, GROUP, TOPIC, join, produce};
use crate::Broker;
use crate::coordinator::partition_of;
use crate::group::OFFSETS_TOPIC;
use crate::tests::shares::{ACCEPT, Worker, append, beat};
use crate::tests::transactions::{self, ID, add, ask, begin, end, seen};
use crate::transaction::TRANSACTIONS_TOPIC;
use crate::wire::*;

impl Cluster {
    fn partition(&self, topic: &str, index: i32) -> (Arc<Topic>, StreamId) {
        let topic = self.nodes[0].cluster.topic(topic).unwrap();
        let id = topic.place(index).unwrap().id();
        (topic, id)
    }

    fn shard_of(&self, topic: &str, index: i32) -> usize {
        self.nodes[0].catalog.view().place(self.partition(topic, index).1).shard().0 as usize
    }

    /// The node that serves a partition.
    fn node_of(&self, topic: &str, index: i32) -> Arc<Broker> {
        let serves = |node: &&Arc<Broker>| {
            node.cluster.topic(topic).unwrap().place(index).unwrap().here().is_some()
        };
        self.nodes.iter().find(serves).unwrap().clone()
    }

    /// Moves a partition to the other shard. Only its last leader knows.
    fn move_unnoticed(&self, name: &str, index: i32) {
        let to = ShardId(u32::from(self.shard_of(name, index) == 0));
        let request = MoveRequest { to, ..MoveRequest::default() };
        block_in_place(|| self.shards.try_move(name, index, &request)).unwrap();
    }

    /// Moves a partition to the other shard; the node that serves it then.
    fn move_over(&self, topic: &str, index: i32) -> Arc<Broker> {
        self.move_unnoticed(topic, index);
        self.shards.follow();
        self.node_of(topic, index)
    }
}

fn index_of(key: &str) -> i32 {
    i32::try_from(partition_of(key, 4)).unwrap()
}

async fn offset(node: &Arc<Broker>, index: i32, sequence: i32) -> Result<i64, ErrorCode> {
    let response = &produce(node, index, sequence).await.responses[0].partition_responses[0];
    match response.error_code {
        ErrorCode::None => Ok(response.base_offset),
        code => Err(code),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_is_sent_to_the_next_leader_which_knows_its_batches() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let mut epoch = cluster.leader(index).await.leader_epoch;
    for (sequence, from) in (0..).zip([0, 1, 0]) {
        assert_eq!(cluster.produce(from, index, sequence).await, Ok(sequence.into()));
        cluster.move_unnoticed(TOPIC, index);
        let response = cluster.send(from, index, sequence + 1).await;
        let refused = &response.responses[0].partition_responses[0];
        assert_eq!(refused.error_code, ErrorCode::NotLeaderOrFollower);
        assert_eq!(response.node_endpoints[0].host, format!("node-{}", 1 - from));
        assert!(refused.current_leader.leader_epoch > epoch);
        epoch = refused.current_leader.leader_epoch;
        // This node hears of the move only through the client.
        let repeat = loop {
            match cluster.produce(1 - from, index, sequence).await {
                Err(ErrorCode::NotLeaderOrFollower) => yield_now().await,
                repeat => break repeat,
            }
        };
        assert_eq!(repeat, Ok(sequence.into()), "a repeat is not stored again");
        assert_eq!(cluster.leader(index).await, refused.current_leader);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_batch_is_stored_once_while_a_partition_moves_between_the_shards_of_a_node() {
    let mut cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    cluster.shards.serve(1, 0);
    let node = cluster.nodes[0].clone();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let producer = tokio::spawn(async move {
        let mut sequence = 0;
        while !*stopped.borrow() {
            match offset(&node, index, sequence).await {
                Ok(offset) => assert_eq!(offset, i64::from(sequence)),
                // The machine is so busy that a wait has ended.
                Err(ErrorCode::NotLeaderOrFollower) => continue,
                Err(code) => panic!("{code:?}"),
            }
            sequence += 1;
            yield_now().await;
        }
        sequence
    });
    for round in 1..=6 {
        while latest(&cluster.nodes[0], index, -1).await.unwrap() < 5 * round {
            assert!(!producer.is_finished());
            yield_now().await;
        }
        cluster.move_over(TOPIC, index);
    }
    stop.send_replace(true);
    let sent = producer.await.unwrap();
    assert_eq!(latest(&cluster.nodes[0], index, -1).await, Ok(sent.into()));
}

/// Two partitions over one stream would each store a producer's batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_a_move_has_overtaken_goes_on_with_the_partition_that_is_served() {
    let mut cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    cluster.shards.serve(1, 0);
    let stream = || cluster.partition(TOPIC, index).0.place(index).unwrap().here().unwrap().clone();
    let left = stream();
    let node = cluster.move_over(TOPIC, index);
    let served = node.partitions.of(&stream());
    node.partitions.of(&left);
    let next = node.catalog.partition(&left).successor(node.cluster.node()).await.unwrap();
    assert!(Arc::ptr_eq(&served, &node.partitions.of(&next)));
}

/// Reading them would make the pause grow with the partition.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_takes_batches_without_reading_old_records() {
    let mut cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    append(&cluster.nodes[0], index, 3);
    let node = cluster.move_over(TOPIC, index);
    cluster.shards.leave(0);
    assert_eq!(offset(&node, index, 0).await, Ok(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_outlive_the_moves_of_their_partition_and_their_coordinator() {
    for shards_share_a_node in [false, true] {
        let mut cluster = Cluster::new();
        let index = cluster.partition_in(0).await;
        block_in_place(|| cluster.nodes[0].transactions.coordinators.topic()).unwrap();
        if shards_share_a_node {
            cluster.shards.serve(1, 0);
        }
        let mut coordinator = cluster.node_of(TRANSACTIONS_TOPIC, index_of(ID));
        let producer = begin(&coordinator).await;
        let (mut aborted, mut epoch) = (Vec::new(), 0);
        for (round, commits) in (0..).zip([false, true, false]) {
            let first = 3 * i64::from(round);
            assert_eq!(add(&coordinator, producer, vec![index]).await, ErrorCode::None);
            let mut leader = cluster.node_of(TOPIC, index);
            let response = transactions::produce(&leader, producer, index, 2 * round).await;
            assert_eq!(response.base_offset, first);
            leader = cluster.move_over(TOPIC, index);
            assert_eq!(seen(&leader, index).await.2, first, "the transaction is still open");
            let response = transactions::produce(&leader, producer, index, 2 * round + 1).await;
            assert_eq!(response.base_offset, first + 1);
            coordinator = cluster.move_over(TRANSACTIONS_TOPIC, index_of(ID));
            end(&coordinator, producer, commits).await;
            aborted.extend((!commits).then_some(first));
            let topic = leader.catalog.get(TOPIC).unwrap();
            let partition = leader.partitions.of(topic.place(index).unwrap().here().unwrap());
            let marked = partition.active_producers().unwrap()[0].coordinator_epoch;
            assert!(marked > epoch, "coordinator epoch {marked} after {epoch}");
            epoch = marked;
        }
        let leader = cluster.move_over(TOPIC, index);
        let topic = leader.catalog.get(TOPIC).unwrap();
        let partition = leader.partitions.of(topic.place(index).unwrap().here().unwrap());
        let found = partition.aborted_in(thetis_types::Offset(0), thetis_types::Offset(9)).unwrap();
        assert_eq!(found.iter().map(|it| it.first.0.cast_signed()).collect::<Vec<_>>(), aborted);
        let (batches, dropped, stable_end) = seen(&leader, index).await;
        assert_eq!((batches[0], dropped[0], stable_end), (0, 0, 9));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_and_its_lag_move_with_their_partitions() {
    let cluster = Cluster::new();
    cluster.create(0, -1).await;
    append(&cluster.node_of(TOPIC, 0), 0, 30);
    let mut node = cluster.coordinator(0).await.unwrap();
    let member = join(&cluster.nodes[node]).await;
    for offset in [17, 20] {
        assert_eq!(cluster.commit(node, &member, offset).await, ErrorCode::None);
        cluster.move_over(OFFSETS_TOPIC, index_of(GROUP));
        assert_eq!(cluster.commit(node, &member, 1).await, ErrorCode::NotCoordinator);
        node = 1 - node;
        assert_eq!(cluster.coordinator(0).await, Ok(node));
        assert_eq!(cluster.heartbeat(node, &member).await, ErrorCode::None);
        assert_eq!(cluster.committed(node).await, Ok(offset));
        for _ in 0..2 {
            cluster.move_over(TOPIC, 0);
            let lags = loop {
                if let (lags, 0) = cluster.nodes[node].group_lags(9) {
                    break lags;
                }
            };
            assert_eq!(lags[0].records.cast_signed(), 30 - offset);
        }
        assert_eq!(cluster.nodes[1 - node].group_lags(9), (Vec::new(), 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_goes_on_behind_what_it_has_acknowledged() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let is_second = beat(&cluster.nodes[0], "a", 0).await.error_code == ErrorCode::NotCoordinator;
    beat(&cluster.nodes[usize::from(is_second)], "a", 0).await;
    let mut worker = Worker::new(&cluster.nodes[0], "a", index);
    assert_eq!(worker.fetch(9).await, []);
    append(&cluster.nodes[0], index, 3);
    assert_eq!(worker.fetch(9).await, [(0, 2, 1)]);
    assert_eq!(worker.acknowledge(0, &[ACCEPT]).await, ErrorCode::None);
    let next = cluster.move_over(TOPIC, index);
    assert_eq!(worker.acknowledge(1, &[ACCEPT]).await, ErrorCode::NotLeaderOrFollower);
    let acquired = Worker::new(&next, "a", index).fetch(9).await;
    assert_eq!(acquired.iter().map(|it| (it.0, it.1)).collect::<Vec<_>>(), [(1, 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_leader_epoch_goes_back_or_ends_before_its_records() {
    let mut cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    // The shards have very different epochs and numbers of openings.
    (0..5).for_each(|_| cluster.shards.serve(0, 0));
    let (mut terms, mut of_records) = (Vec::new(), Vec::new());
    for (sequence, moves) in (0..).zip([true, false, true, false, false, true]) {
        let node = cluster.node_of(TOPIC, index);
        node.cluster.terms.record();
        assert_eq!(offset(&node, index, sequence).await, Ok(sequence.into()));
        terms.push(cluster.leader(index).await.leader_epoch);
        let topic = node.catalog.get(TOPIC).unwrap();
        of_records.push(crate::cluster::leader_epoch(topic.place(index).unwrap().here().unwrap()));
        let shard = cluster.shard_of(TOPIC, index);
        match moves {
            true => drop(cluster.move_over(TOPIC, index)),
            false => cluster.shards.serve(shard, u32::try_from(shard).unwrap()),
        }
        let (node, current) = (cluster.node_of(TOPIC, index), cluster.leader(index).await);
        node.cluster.terms.record();
        let current = current.leader_epoch;
        for (end, (term, of_record)) in (1..).zip(terms.iter().zip(&of_records)) {
            assert_eq!(latest(&node, index, *term).await, Err(ErrorCode::FencedLeaderEpoch));
            let found = end_of(&node, index, current, *term).await.unwrap();
            assert!((end..=i64::from(sequence) + 1).contains(&found), "{found} for {end}");
            assert_eq!(end_of(&node, index, current, *of_record).await, Ok(end));
        }
    }
    assert!(terms.is_sorted_by(|a, b| a < b) && of_records.is_sorted_by(|a, b| a < b));
    // Without the shard that has the old records, their epochs end as late as they can.
    let node = cluster.node_of(TOPIC, index);
    cluster.shards.leave(1 - cluster.shard_of(TOPIC, index));
    assert_eq!(end_of(&node, index, -1, of_records[4]).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_session_hears_only_of_the_partition_that_has_moved() {
    let cluster = Cluster::new();
    cluster.create(0, -1).await;
    let here: Vec<i32> = (0..4).filter(|index| cluster.shard_of(TOPIC, *index) == 0).collect();
    let partitions = here.iter().map(|index| FetchPartition {
        partition: *index,
        partition_max_bytes: 1 << 10,
        ..FetchPartition::default()
    });
    let topic =
        FetchTopic { topic: TOPIC.into(), partitions: partitions.collect(), ..Default::default() };
    let node = &cluster.nodes[0];
    // The start of the node ends all sessions twice, at times of its own.
    for _ in 0..3 {
        let topics = vec![topic.clone()];
        let opening = FetchRequest { session_epoch: 0, topics, ..FetchRequest::default() };
        let session_id = ask(node, 12, opening).await.session_id;
        let next = FetchRequest { session_id, session_epoch: 1, ..FetchRequest::default() };
        let request = FetchRequest { max_wait_ms: 300_000, min_bytes: 1, ..next.clone() };
        let asked = node.clone();
        let waiting = tokio::spawn(async move { ask(&asked, 12, request).await });
        let deadline = Deadline::new("the fetch waits");
        while node.cluster.moved.listener_count() == 0 && !waiting.is_finished() {
            tokio::time::sleep(deadline.pause()).await;
        }
        cluster.move_over(TOPIC, (0..4).find(|index| !here.contains(index)).unwrap());
        cluster.move_over(TOPIC, here[0]);
        let response = waiting.await.unwrap();
        let next = ask(node, 12, FetchRequest { session_epoch: 2, ..next }).await;
        if next.error_code == ErrorCode::None {
            let [moved] = &response.responses[0].partitions[..] else { panic!("{response:?}") };
            assert_eq!(moved.partition_index, here[0]);
            assert_eq!(moved.error_code, ErrorCode::NotLeaderOrFollower);
            return;
        }
        cluster.move_over(TOPIC, here[0]);
    }
    panic!("a move ends the session");
}

/// Incident: a Java consumer fetched thousands of times a second, and each time the node logged an error.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_does_not_spin_while_the_old_records_are_away() {
    let mut cluster = Cluster::new();
    let partition = cluster.partition_in(0).await;
    cluster.produce(0, partition, 0).await.unwrap();
    let node = cluster.move_over(TOPIC, partition);
    cluster.shards.leave(0);
    let asked = FetchPartition { partition, partition_max_bytes: 1 << 10, ..Default::default() };
    let topic = FetchTopic { topic: TOPIC.into(), partitions: vec![asked], ..Default::default() };
    let request = FetchRequest {
        topics: vec![topic],
        min_bytes: 1,
        max_wait_ms: 60_000,
        ..Default::default()
    };
    let began = tokio::time::Instant::now();
    let response = ask(&node, 12, request).await;
    assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::KafkaStorageError);
    assert!(began.elapsed() >= crate::fetch::OBSTACLE_PAUSE);
}
