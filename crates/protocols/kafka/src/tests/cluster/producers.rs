//! What producers are promised in a cluster: the order of their first batches, and `min.insync.replicas`.

use std::sync::atomic::Ordering;

use thetis_catalog::View;
use thetis_types::{Profile, ShardId};

use super::deposed::Followers;
use super::epochs::latest;
use super::{Cluster, TOPIC};
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::tests::storage::Node;
use crate::tests::transactions::{add, ask, begin, produce_as};
use crate::wire::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_second_batch_is_not_stored_while_the_first_is_with_a_lost_leader() {
    let mut cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    cluster.shards.serve(0, 1);
    assert_eq!(cluster.produce(1, index, 1).await, Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(cluster.produce(1, index, 2).await, Err(ErrorCode::OutOfOrderSequenceNumber));
    for sequence in 0..3 {
        assert_eq!(cluster.produce(1, index, sequence).await, Ok(sequence.into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_that_was_forgotten_goes_on_with_its_retry() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    assert_eq!(cluster.produce(0, index, 40).await, Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(cluster.produce(0, index, 40).await, Ok(0));
    assert_eq!(cluster.produce(0, index, 41).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_batch_of_a_transaction_waits_for_the_first() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let out_of_order = ErrorCode::OutOfOrderSequenceNumber;
    let producer = begin(broker).await;
    let send = async |version, at| produce_as(broker, version, producer, 0, at).await.error_code;
    assert_eq!(send(9, 0).await, ErrorCode::InvalidTxnState);
    add(broker, producer, vec![0]).await;
    assert_eq!(send(9, 1).await, out_of_order);
    assert_eq!([send(9, 0).await, send(9, 1).await], [ErrorCode::None; 2]);

    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    let send = async |at| produce_as(broker, 12, producer, 0, at).await.error_code;
    assert_eq!([send(1).await, send(1).await], [out_of_order; 2], "with KIP-890 the first is 0");
    assert_eq!([send(0).await, send(1).await], [ErrorCode::None; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn acks_all_needs_the_replicas_that_the_topic_asks_for() {
    let cluster = Cluster::new();
    let index = cluster.partition_in(0).await;
    let node = &cluster.nodes[0];
    let config = AlterableConfig {
        name: "min.insync.replicas".into(),
        config_operation: 0,
        value: Some("3".into()),
    };
    let resource = AlterConfigsResource {
        resource_type: 2,
        resource_name: TOPIC.into(),
        configs: vec![config],
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    assert_eq!(ask(node, 1, request).await.responses[0].error_code, ErrorCode::None);
    let followers = Followers::of(node, 0);

    followers.in_sync.store(2, Ordering::SeqCst);
    assert_eq!(cluster.produce(0, index, 0).await, Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(latest(node, index, -1).await, Ok(0), "nothing is stored");

    followers.in_sync.store(3, Ordering::SeqCst);
    followers.acknowledging.store(2, Ordering::SeqCst);
    for _retry in 0..2 {
        let refused = cluster.produce(0, index, 0).await;
        assert_eq!(refused, Err(ErrorCode::NotEnoughReplicasAfterAppend));
    }
    followers.acknowledging.store(3, Ordering::SeqCst);
    assert_eq!(cluster.produce(0, index, 0).await, Ok(0));

    followers.in_sync.store(2, Ordering::SeqCst);
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    batch.push(0, None, Some(b"value"), &[]).unwrap();
    let partition_data = vec![ProducePartition { index, records: Some(batch.build().unwrap()) }];
    let topic_data =
        vec![ProduceTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
    let response = ask(node, 9, ProduceRequest { acks: 1, topic_data, ..Default::default() }).await;
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_behind_is_neither_in_sync_nor_offline() {
    let cluster = Cluster::new();
    let index = usize::try_from(cluster.partition_in(0).await).unwrap();
    let mut view = View::clone(&cluster.nodes[1].catalog.view());
    view.shards.get_mut(&ShardId(0)).unwrap().in_sync = vec![0];
    cluster.nodes[1].catalog.set_view(view);
    let told = cluster.metadata(1).await.topics.remove(0).partitions.remove(index);
    assert_eq!(told.replica_nodes, [0, 1, 2]);
    assert_eq!((told.isr_nodes, told.offline_replicas), (vec![0], vec![2]));
}
