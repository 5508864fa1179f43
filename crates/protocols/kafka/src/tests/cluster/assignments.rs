//! Topics whose creators choose the brokers.

use super::{Cluster, TOPIC};
use crate::tests::transactions::ask;
use crate::wire::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_assignment_that_cannot_be_followed_gives_the_numbers_of_partitions_and_replicas() {
    let cluster = Cluster::new();
    let create = async |brokers: [&[i32]; 2]| {
        let assignments = (0..).zip(brokers).map(|(partition_index, ids)| {
            CreatableReplicaAssignment { partition_index, broker_ids: ids.to_vec() }
        });
        let topic = CreatableTopic {
            name: TOPIC.into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: assignments.collect(),
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        ask(&cluster.nodes[0], 7, request).await.topics[0].error_code
    };
    for wrong in [&[0, 0][..], &[0, 9], &[0], &[]] {
        assert_eq!(create([&[0, 1], wrong]).await, ErrorCode::InvalidReplicaAssignment);
    }
    assert_eq!(create([&[0, 1], &[1, 2]]).await, ErrorCode::None);
    let assignments = Some(vec![CreatePartitionsAssignment { broker_ids: vec![1, 0] }]);
    let topics = vec![CreatePartitionsTopic { name: TOPIC.into(), count: 3, assignments }];
    let grown =
        ask(&cluster.nodes[0], 3, CreatePartitionsRequest { topics, ..Default::default() }).await;
    assert_eq!(grown.results[0].error_code, ErrorCode::None);
    let partitions = cluster.metadata(0).await.topics.remove(0).partitions;
    assert_eq!(partitions.iter().map(|it| it.replica_nodes.len()).collect::<Vec<_>>(), [2; 3]);
}
