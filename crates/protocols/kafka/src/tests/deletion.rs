//! What is left of a topic that the catalog deletes, as it does for every protocol: nothing.

use std::sync::Arc;

use thetis_meta::{KeyRange, MetaStore};
use thetis_types::Profile;
use tokio::task::block_in_place;

use super::storage::Node;
use super::transactions::{ID, add, ask, begin, end, produce};
use crate::Broker;
use crate::partition::{Producer, saved_prefixes};
use crate::wire::*;

const TOPIC: &str = "orders";

/// Commits offset 5 of a group in the producer's open transaction.
async fn commit_in_transaction(broker: &Arc<Broker>, producer: Producer, group: &str) {
    let partition = TxnOffsetCommitPartition { committed_offset: 5, ..Default::default() };
    let topic = TxnOffsetCommitTopic {
        name: TOPIC.into(),
        partitions: vec![partition],
        ..Default::default()
    };
    let request = TxnOffsetCommitRequest {
        transactional_id: ID.into(),
        group_id: group.into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        topics: vec![topic],
        ..Default::default()
    };
    assert_eq!(ask(broker, 5, request).await.topics[0].partitions[0].error_code, ErrorCode::None);
}

fn offset_count(broker: &Broker) -> usize {
    let mut count = 0;
    broker.groups.each_committed(|_, _, _, _, _| count += 1);
    count
}

/// Only Kafka's own DeleteTopics removed offsets, and none removed those in open transactions. A group then skipped the
/// first records of the next topic of that name.
#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_snapshots_go_with_their_topic() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    add(broker, producer, vec![0]).await;
    produce(broker, producer, 0, 0).await;
    commit_in_transaction(broker, producer, "committed").await;
    end(broker, producer, true).await;
    commit_in_transaction(broker, producer, "pending").await;
    let saved = || {
        saved_prefixes()
            .map(|prefix| node.meta.range(&KeyRange::under(prefix), 10).unwrap().items.len())
    };
    add(broker, producer, vec![0]).await;
    produce(broker, producer, 0, 1).await;
    broker.close();
    assert_eq!((saved(), offset_count(broker)), ([1; 3], 1));

    block_in_place(|| broker.catalog.delete(TOPIC)).unwrap();
    end(broker, producer, true).await;
    broker.close();
    assert_eq!((saved(), offset_count(broker)), ([0; 3], 0));
    let meta = node.meta.clone();
    assert_eq!(offset_count(&node.reopen(meta).broker), 0);
}
