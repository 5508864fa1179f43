//! What Kafka clients see while leaders and coordinators change.

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    CreateTopicsRequest, MetadataRequest, OffsetForLeaderEpochRequest, TopicName,
};
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

use crate::cluster::three;

const TOPIC: &str = "orders";
const ACKS_ALL: i16 = -1;
const NOT_ENOUGH_REPLICAS: i16 = 19;
const FENCED_LEADER_EPOCH: i16 = 74;

fn topic() -> TopicName {
    TopicName(TOPIC.into())
}

fn connect(address: &str) -> Connection {
    Connection::open(address).expect("the node accepts")
}

/// Creates the topic with one partition, which needs all three replicas.
fn create(node: &Server) {
    let config = CreatableTopicConfig::default()
        .with_name("min.insync.replicas".into())
        .with_value(Some("3".into()));
    let wanted = CreatableTopic::default()
        .with_name(topic())
        .with_num_partitions(1)
        .with_replication_factor(3)
        .with_configs(vec![config]);
    let request = CreateTopicsRequest::default().with_topics(vec![wanted]);
    let response = node.connect().request(4, &request).expect("there is a response");
    assert_eq!(response.topics[0].error_code, code::NONE);
}

/// The partition and the address of its leader, once it has one and so many replicas are in sync.
fn await_in_sync(node: &Server, count: usize) -> (MetadataResponsePartition, String) {
    let wanted = MetadataRequestTopic::default().with_name(Some(topic()));
    let request = MetadataRequest::default().with_topics(Some(vec![wanted]));
    eventually("the replicas are in sync", || {
        let mut response = node.connect().request(12, &request).ok()?;
        let partition = response.topics.pop()?.partitions.pop()?;
        let leader = response.brokers.iter().find(|it| it.node_id == partition.leader_id)?;
        let address = format!("{}:{}", leader.host.as_str(), leader.port);
        (partition.isr_nodes.len() == count).then_some((partition, address))
    })
}

/// Sends the record with this sequence number; the error code.
fn produce(leader: &str, acks: i16, sequence: i32) -> i16 {
    let records = [Record::new(batch::now_ms(), b"value")];
    let batch = batch::encode(&records, Codec::None, Producer { id: 7, epoch: 0, sequence });
    let response = connect(leader).call(api::PRODUCE, 7, &produce_body(TOPIC, 0, acks, &batch));
    read_produced(response.expect("there is a response")).code
}

/// The error code and the end of `epoch`.
fn end_of(leader: &str, current_epoch: i32, epoch: i32) -> (i16, i64) {
    let partition = OffsetForLeaderPartition::default()
        .with_current_leader_epoch(current_epoch)
        .with_leader_epoch(epoch);
    let asked =
        OffsetForLeaderTopic::default().with_topic(topic()).with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![asked]);
    let response = connect(leader).request(3, &request).expect("there is a response");
    let found = &response.topics[0].partitions[0];
    (found.error_code, found.end_offset)
}

#[test]
fn epochs_and_in_sync_replicas_are_true_after_a_failover() {
    let mut nodes = three();
    create(&nodes[0]);
    let (before, leader) = eventually("all replicas have the first record", || {
        let (partition, leader) = await_in_sync(&nodes[0], 3);
        (produce(&leader, ACKS_ALL, 0) == code::NONE).then_some((partition, leader))
    });
    let lost = nodes.iter().position(|it| it.bootstrap() == leader).expect("it is one of them");
    nodes[lost].stop(Stop::Kill);

    let (after, leader) = eventually("the next leader has the second record", || {
        let (partition, leader) = await_in_sync(&nodes[(lost + 1) % 3], 2);
        let is_new = partition.leader_id != before.leader_id;
        (is_new && produce(&leader, 1, 1) == code::NONE).then_some((partition, leader))
    });
    assert_eq!(after.offline_replicas, [before.leader_id]);
    assert_eq!(produce(&leader, ACKS_ALL, 2), NOT_ENOUGH_REPLICAS);
    let (first, current) = (before.leader_epoch, after.leader_epoch);
    assert_eq!(end_of(&leader, first, first).0, FENCED_LEADER_EPOCH);
    for (epoch, end) in [(first, 1), (current, 2)] {
        let found = eventually("the leader responds", || {
            let (code, found) = end_of(&leader, -1, epoch);
            (code == code::NONE).then_some(found)
        });
        assert_eq!(found, end);
    }
}
