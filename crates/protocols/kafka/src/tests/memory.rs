//! A broker whose node has no room for more: it refuses what is new, and serves what it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::CatalogError;
use thetis_types::Profile;
use thetis_types::account::{Charge, Purpose};

use super::limits::commit;
use super::shares::{ACCEPT, Worker, group};
use super::storage::Node;
use super::transactions::ask;
use crate::Broker;
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::*;

const TOPIC: &str = "orders";

/// Takes all that is left for a purpose, until the result is dropped.
fn fill(broker: &Broker, purpose: Purpose) -> Charge {
    let account = &broker.settings.clients.account;
    account.count(purpose, account.free_bytes(purpose))
}

async fn produce(broker: &Arc<Broker>, producer: i64, sequence: i32) -> ProducePartitionResponse {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None)).producer(producer, 0, sequence);
    batch.push(0, None, Some(b"value"), &[]).unwrap();
    let partition_data = vec![ProducePartition { index: 0, records: Some(batch.build().unwrap()) }];
    let topic_data =
        vec![ProduceTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
    let request = ProduceRequest { acks: -1, topic_data, ..Default::default() };
    ask(broker, 9, request).await.responses.remove(0).partition_responses.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_and_long_settings_need_room_and_deleting_makes_some() {
    let node = Node::new(Profile::WalOnly);
    let Broker { catalog, settings, .. } = &*node.broker;
    node.create(TOPIC, &[]);
    catalog.charge_to(&settings.clients.account);
    let _rest = fill(&node.broker, Purpose::Topics);
    let create = async || {
        let topic = CreatableTopic {
            name: "more".into(),
            num_partitions: 1,
            replication_factor: -1,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        ask(&node.broker, 7, request).await.topics.remove(0)
    };
    let refused = create().await;
    assert_eq!(refused.error_code, ErrorCode::PolicyViolation);
    assert!(refused.error_message.unwrap().contains("node.memory"));
    assert!(matches!(catalog.add_partitions(TOPIC, 2), Err(CatalogError::Memory(_))));
    let set = |value| catalog.set_configs(TOPIC, BTreeMap::from([("retention.ms".into(), value)]));
    assert!(matches!(set("0".repeat(1_000) + "86400000"), Err(CatalogError::Memory(_))));
    set("86400000".into()).unwrap();
    catalog.delete(TOPIC).unwrap();
    assert_eq!(create().await.error_code, ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_producer_needs_room_and_idle_ones_make_some() {
    let node = Node::new(Profile::WalOnly);
    let broker = &node.broker;
    node.create(TOPIC, &[]);
    assert_eq!(produce(broker, 1, 0).await.error_code, ErrorCode::None);
    let _rest = fill(broker, Purpose::Producers);
    broker.expire_producers();
    let refused = produce(broker, 2, 0).await;
    assert_eq!(refused.error_code, ErrorCode::PolicyViolation);
    assert!(refused.error_message.unwrap().contains("node.memory"));
    assert_eq!(produce(broker, 1, 1).await.base_offset, 1);
    assert_eq!(produce(broker, 1, 0).await.base_offset, 0, "a repeat is recognised");
    node.clock.advance(Duration::from_secs(15 * 60));
    broker.expire_producers();
    assert_eq!(produce(broker, 2, 0).await.base_offset, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_of_producers_pushes_out_none_that_may_still_retry() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    for producer in 0..4_100 {
        assert_eq!(produce(&node.broker, producer, 0).await.base_offset, producer);
    }
    assert_eq!(produce(&node.broker, 0, 0).await.base_offset, 0);
    node.broker.partitions.save().unwrap();
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    let broker = &node.broker;
    assert_eq!(produce(broker, 0, 0).await.base_offset, 0, "the snapshot has all");
    let rest = fill(broker, Purpose::Producers);
    assert_eq!(produce(broker, 5_000, 0).await.error_code, ErrorCode::NotEnoughReplicas);
    assert_eq!(produce(broker, 0, 1).await.base_offset, 4_100);
    node.clock.advance(Duration::from_secs(5 * 60));
    assert_eq!(produce(broker, 5_000, 1).await.error_code, ErrorCode::OutOfOrderSequenceNumber);
    drop(rest);
    assert_eq!(produce(broker, 5_000, 0).await.base_offset, 4_101);
    assert_eq!(produce(broker, 0, 1).await.base_offset, 4_100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_needs_room() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    assert_eq!(commit(&node.broker, 0).await, ErrorCode::None);
    assert!(node.broker.settings.clients.account.used_bytes(Purpose::Groups) > 0);
    let rest = fill(&node.broker, Purpose::Groups);
    assert_eq!(commit(&node.broker, 1).await, ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(commit(&node.broker, 0).await, ErrorCode::None);
    drop(rest);
    assert_eq!(commit(&node.broker, 1).await, ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_goes_on_with_few_records_at_a_time() {
    let (node, mut worker, _) = group(200).await;
    let rest = fill(&node.broker, Purpose::Subscriptions);
    let refused = Worker::new(&node.broker, "early", 0).send(200, 0, Vec::new()).await.unwrap();
    assert_eq!(refused.error_code, ErrorCode::NotLeaderOrFollower);
    drop(rest);
    let account = &node.broker.settings.clients.account;
    let rest = account.count(Purpose::Deliveries, account.bytes_max());
    assert_eq!(worker.fetch(200).await, [(0, 63, 1)]);
    assert_eq!(worker.fetch(200).await, []);
    assert_eq!(worker.acknowledge(0, &[ACCEPT; 10]).await, ErrorCode::None);
    assert_eq!(worker.fetch(200).await, [(64, 73, 1)]);
    drop(rest);
    assert_eq!(worker.fetch(200).await, [(74, 199, 1)]);
    assert!(account.used_bytes(Purpose::Deliveries) > 0);
}
