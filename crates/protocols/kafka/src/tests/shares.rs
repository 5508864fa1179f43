//! Share groups through all of the broker, on a store in memory.

use std::sync::Arc;
use std::time::Duration;

use thetis_access::{Access, Caller, Settings};
use thetis_stream::Append;
use thetis_types::{Entry, EntryFormat, Offset, Profile};

use crate::api::Client;
use crate::api::authorize::{Gate, Verdict};
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::tests::storage::{Node, client};
use crate::tests::transactions::{add, ask, begin, end, produce};
use crate::wire::*;
use crate::{Broker, api};

pub(crate) const GROUP: &str = "workers";
const TOPIC: &str = "orders";
pub(crate) const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// A member's connection, with its session on one partition.
pub(crate) struct Worker {
    broker: Arc<Broker>,
    client: Client,
    name: &'static str,
    partition: i32,
    epoch: i32,
    max_bytes: i32,
}

impl Worker {
    pub(crate) fn new(broker: &Arc<Broker>, name: &'static str, partition: i32) -> Worker {
        Worker {
            broker: broker.clone(),
            client: client(),
            name,
            partition,
            epoch: 0,
            max_bytes: i32::MAX,
        }
    }

    pub(crate) async fn send(
        &mut self,
        max_records: i32,
        max_wait_ms: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    ) -> Result<ShareFetchedPartition, ErrorCode> {
        let topic_id = Uuid(*self.broker.cluster.topic(TOPIC).unwrap().id.0.as_bytes());
        let partitions =
            vec![SharePartition { partition_index: self.partition, acknowledgement_batches }];
        let request = ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.name.into()),
            share_session_epoch: self.epoch,
            max_records,
            max_wait_ms,
            max_bytes: self.max_bytes,
            share_acquire_mode: 1,
            topics: vec![ShareTopic { topic_id, partitions }],
            ..Default::default()
        };
        self.epoch += 1;
        let reply = api::respond(self.broker.clone(), request.into(), 2, self.client.clone()).await;
        let frame = sample::unframed(reply.unwrap().unwrap().response.encode(2, 1).unwrap());
        let (_, mut response) = decode_response::<ShareFetchRequest>(2, frame).unwrap();
        Ok(response.responses.pop().ok_or(response.error_code)?.partitions.remove(0))
    }

    /// First offset, last offset and delivery count of each run.
    pub(crate) async fn fetch(&mut self, max_records: i32) -> Vec<(i64, i64, i16)> {
        let response = self.send(max_records, 0, Vec::new()).await.unwrap();
        assert_eq!(response.error_code, ErrorCode::None);
        response
            .acquired_records
            .iter()
            .map(|it| (it.first_offset, it.last_offset, it.delivery_count))
            .collect()
    }

    pub(crate) async fn acknowledge(&mut self, first_offset: i64, types: &[i8]) -> ErrorCode {
        let last_offset = first_offset + i64::try_from(types.len()).unwrap() - 1;
        let batch =
            AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types.to_vec() };
        self.send(0, 0, vec![batch]).await.map_or_else(|code| code, |it| it.acknowledge_error_code)
    }
}

pub(crate) fn append(broker: &Broker, partition: i32, record_count: u32) {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    (0..record_count).for_each(|_| batch.push(0, None, Some(b"job"), &[]).unwrap());
    let entry = Entry {
        record_count,
        max_timestamp: 0,
        format: EntryFormat::KafkaBatch,
        payload: batch.build().unwrap(),
    };
    let topic = broker.cluster.topic(TOPIC).unwrap();
    topic.partition(partition).unwrap().append(&Append::of(entry)).unwrap().wait().unwrap();
}

pub(crate) async fn beat(
    broker: &Arc<Broker>,
    member: &str,
    member_epoch: i32,
) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch,
        rack_id: None,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
    };
    ask(broker, 1, request).await
}

/// Start offset and lag of each partition.
pub(crate) async fn progress(broker: &Arc<Broker>) -> Vec<(i64, i64)> {
    let groups = vec![ShareOffsetsGroup { group_id: GROUP.into(), topics: None }];
    let response = ask(broker, 1, DescribeShareGroupOffsetsRequest { groups }).await;
    response.groups[0]
        .topics
        .iter()
        .flat_map(|it| &it.partitions)
        .map(|it| (it.start_offset, it.lag))
        .collect()
}

async fn reset(broker: &Arc<Broker>, start_offset: i64) -> ErrorCode {
    let topics = vec![ShareStartTopic {
        topic_name: TOPIC.into(),
        partitions: vec![ShareStart { partition_index: 0, start_offset }],
    }];
    ask(broker, 0, AlterShareGroupOffsetsRequest { group_id: GROUP.into(), topics })
        .await
        .error_code
}

/// A group that begins at offset 0, and two connections.
pub(super) async fn group(records: u32) -> (Node, Worker, Worker) {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    append(&node.broker, 0, records);
    assert_eq!(reset(&node.broker, 0).await, ErrorCode::None);
    let [a, b] = ["a", "b"].map(|name| Worker::new(&node.broker, name, 0));
    (node, a, b)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_records_and_acknowledgements_survive_a_crash() {
    let (node, mut a, mut b) = group(6).await;
    for name in ["a", "b"] {
        assert_eq!(
            beat(&node.broker, name, 0).await.assignment.unwrap().topic_partitions[0].partitions,
            [0]
        );
    }
    assert_eq!(a.fetch(4).await, [(0, 3, 1)]);
    assert_eq!(b.fetch(4).await, [(4, 5, 1)]);
    assert_eq!(a.acknowledge(3, &[ACCEPT, ACCEPT]).await, ErrorCode::InvalidRecordState);
    assert_eq!(a.acknowledge(0, &[9]).await, ErrorCode::InvalidRequest);
    assert_eq!(a.acknowledge(0, &[ACCEPT, RELEASE, REJECT, ACCEPT]).await, ErrorCode::None);
    assert_eq!(b.acknowledge(4, &[ACCEPT, RELEASE]).await, ErrorCode::None);
    assert_eq!(progress(&node.broker).await, [(1, 2)]);
    let stored = ask(
        &node.broker,
        7,
        OffsetFetchRequest { group_id: GROUP.into(), topics: None, ..Default::default() },
    )
    .await;
    // The example of docs/formats/consumer-offsets.md.
    assert_eq!(stored.topics[0].partitions[0].metadata.as_deref(), Some("1:3:0 0:1:1 4:1:1"));
    a.epoch += 1;
    assert_eq!(a.acknowledge(1, &[ACCEPT]).await, ErrorCode::InvalidShareSessionEpoch);
    drop((a, b));
    let meta = node.meta.clone();
    let broker = &node.reopen(meta).broker;
    assert_eq!(Worker::new(broker, "a", 0).fetch(9).await, [(1, 1, 2), (5, 5, 2)]);
    let listed = ask(broker, 5, ListGroupsRequest::default()).await.groups.remove(0);
    assert_eq!([listed.group_type, listed.group_state], ["share", "Stable"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_come_again_when_locks_or_connections_end_but_not_for_ever() {
    let (node, mut a, mut b) = group(2).await;
    a.fetch(2).await;
    node.clock.advance(Duration::from_secs(20));
    assert_eq!(a.acknowledge(1, &[RENEW]).await, ErrorCode::None);
    node.clock.advance(Duration::from_secs(20));
    assert_eq!(a.acknowledge(0, &[ACCEPT]).await, ErrorCode::InvalidRecordState);
    for delivery in 2..=5 {
        assert_eq!(b.fetch(2).await, [(0, 0, delivery)]);
        b.acknowledge(0, &[RELEASE]).await;
    }
    assert_eq!(b.fetch(2).await, []);
    drop(a);
    let again = b.send(2, 30_000, Vec::new()).await.unwrap().acquired_records;
    assert_eq!(again, [AcquiredRecords { first_offset: 1, last_offset: 1, delivery_count: 2 }]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_does_not_run_away_from_an_unfinished_record() {
    let (node, mut a, _) = group(2_000).await;
    append(&node.broker, 0, 1);
    a.fetch(9_000).await;
    a.acknowledge(1, &[ACCEPT; 1_999]).await;
    assert_eq!(a.fetch(1).await, []);
    node.broker
        .cluster
        .topic(TOPIC)
        .unwrap()
        .partition(0)
        .unwrap()
        .trim(thetis_types::Offset(1))
        .unwrap();
    assert_eq!(a.fetch(1).await, [(2_000, 2_000, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_acknowledgement_does_not_undo_a_reset() {
    let (node, mut a, mut b) = group(4).await;
    beat(&node.broker, "a", 0).await;
    a.fetch(4).await;
    assert_eq!(reset(&node.broker, 1).await, ErrorCode::NonEmptyGroup);
    beat(&node.broker, "a", -1).await;
    assert_eq!(reset(&node.broker, 1).await, ErrorCode::None);
    assert_ne!(a.acknowledge(0, &[ACCEPT; 4]).await, ErrorCode::None);
    assert_eq!(b.fetch(4).await, [(1, 3, 1)]);
    let other = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "c".into(),
        member_epoch: 1,
        ..Default::default()
    };
    assert_eq!(ask(&node.broker, 1, other).await.error_code, ErrorCode::GroupIdNotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_may_read_only_committed_records() {
    let (node, mut a, _) = group(1).await;
    let broker = &node.broker;
    let mut request = IncrementalAlterConfigsRequest {
        resources: vec![Default::default()],
        validate_only: false,
    };
    let resource = &mut request.resources[0];
    (resource.resource_type, resource.resource_name) = (32, GROUP.into());
    resource.configs = vec![AlterableConfig {
        name: "share.isolation.level".into(),
        config_operation: 0,
        value: Some("read_committed".into()),
    }];
    assert_eq!(ask(broker, 1, request).await.responses[0].error_code, ErrorCode::None);
    let producer = begin(broker).await;
    for (sequence, commits) in (0..).zip([Some(false), Some(true), None]) {
        add(broker, producer, vec![0]).await;
        produce(broker, producer, 0, sequence).await;
        if let Some(commits) = commits {
            end(broker, producer, commits).await;
        }
    }
    assert_eq!(a.fetch(9).await, [(0, 0, 1), (3, 3, 1)]);
    // Nor what follows the open transaction, if the group's next record is behind its first.
    append(broker, 0, 1);
    broker.cluster.topic(TOPIC).unwrap().partition(0).unwrap().trim(Offset(6)).unwrap();
    assert_eq!(a.fetch(9).await, []);
    end(broker, producer, true).await;
    assert_eq!(a.fetch(9).await, [(6, 6, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolation_level_that_another_node_sets_holds_for_the_next_transaction() {
    let (node, mut a, _) = group(1).await;
    let broker = &node.broker;
    assert_eq!(a.fetch(9).await, [(0, 0, 1)]);
    let producer = begin(broker).await;
    add(broker, producer, vec![0]).await;
    let levels = [("read_committed", vec![]), ("read_uncommitted", vec![(3, 3, 1)])];
    for (sequence, (level, delivered)) in (0..).zip(levels) {
        let set = |_| Ok([("share.isolation.level".to_owned(), level.to_owned())].into());
        let meta = &*broker.catalog.environment().meta;
        crate::configs::GROUP.change(meta, GROUP, false, set).unwrap();
        produce(broker, producer, 0, sequence).await;
        end(broker, producer, false).await;
        // The next transaction begins when the marker is written.
        while add(broker, producer, vec![0]).await != ErrorCode::None {}
        assert_eq!(a.fetch(9).await, delivered, "{level}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_rights_gets_nothing() {
    let (node, mut a, _) = group(2).await;
    let entropy = node.broker.catalog.environment().entropy.clone();
    let settings =
        Settings { obeys_rules: true, allows_without_rules: false, ..Settings::default() };
    let access = Access::open(node.meta.clone(), entropy, settings).unwrap();
    let caller = Arc::new(Caller::new(&access, "alice", "127.0.0.1".into()));
    let requests: [Request; 5] = [
        ShareGroupHeartbeatRequest::default().into(),
        ShareFetchRequest::default().into(),
        ShareAcknowledgeRequest::default().into(),
        AlterShareGroupOffsetsRequest::default().into(),
        DeleteShareGroupOffsetsRequest::default().into(),
    ];
    for request in requests {
        assert!(matches!(
            Gate::default().admit(&node.broker, &caller, request, 1),
            Verdict::Denied(_)
        ));
    }
    // It loses the topic while its session is open.
    a.fetch(1).await;
    a.client.caller = Some(caller);
    assert_eq!(a.acknowledge(0, &[ACCEPT]).await, ErrorCode::TopicAuthorizationFailed);
    assert_eq!(
        a.send(1, 0, Vec::new()).await.unwrap().error_code,
        ErrorCode::TopicAuthorizationFailed
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_batch_may_exceed_the_bytes_asked_for() {
    let (node, mut a, _) = group(1).await;
    append(&node.broker, 0, 1);
    a.max_bytes = 0;
    assert_eq!(a.fetch(9).await, []);
    a.max_bytes = 1;
    assert_eq!(a.fetch(9).await, [(0, 0, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fetch_of_a_former_connection_takes_no_records() {
    let (node, mut former, _) = group(1).await;
    former.fetch(1).await;
    let mut waiting = Box::pin(former.send(1, 30_000, Vec::new()));
    assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
    let mut reconnected = Worker::new(&node.broker, "a", 0);
    assert_eq!(reconnected.fetch(1).await, []);
    append(&node.broker, 0, 1);
    assert_eq!(waiting.await.map(|it| it.acquired_records).unwrap_or_default(), []);
    assert_eq!(reconnected.fetch(1).await, [(1, 1, 1)]);
}
