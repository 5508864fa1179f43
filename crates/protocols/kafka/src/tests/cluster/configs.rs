//! The settings of a topic, changed through several nodes.

use super::{Cluster, TOPIC};
use crate::tests::transactions::ask;
use crate::wire::*;

#[tokio::test(flavor = "multi_thread")]
async fn changes_through_nodes_that_have_not_heard_of_each_other_all_stay() {
    let cluster = Cluster::new();
    assert_eq!(cluster.create(0, -1).await, ErrorCode::None);
    let changes = [(1, "retention.ms"), (0, "retention.bytes"), (1, "delete.retention.ms")];
    for (node, name) in changes {
        let config =
            AlterableConfig { name: name.into(), config_operation: 0, value: Some("7".into()) };
        let resource = AlterConfigsResource {
            resource_type: 2,
            resource_name: TOPIC.into(),
            configs: vec![config],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = ask(&cluster.nodes[node], 1, request).await;
        assert_eq!(response.responses[0].error_code, ErrorCode::None, "{name}");
    }
    let topic = cluster.nodes[1].catalog.get(TOPIC).unwrap();
    assert_eq!(changes.map(|(_, name)| topic.configs().get(name)), ["7"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_deleted_by_the_cleanup_policy_that_another_node_has_just_set() {
    let cluster = Cluster::new();
    let partition_index = cluster.partition_in(1).await;
    for (policy, expected) in [("compact", ErrorCode::PolicyViolation), ("delete", ErrorCode::None)]
    {
        let configs = [("cleanup.policy".to_owned(), policy.to_owned())];
        cluster.nodes[0].catalog.set_configs(TOPIC, configs.into()).unwrap();
        let partitions = vec![DeleteRecordsPartition { partition_index, offset: 0 }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
        let request = DeleteRecordsRequest { topics, ..Default::default() };
        let deleted = ask(&cluster.nodes[1], 2, request).await;
        assert_eq!(deleted.topics[0].partitions[0].error_code, expected, "{policy}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_missed_a_change_describes_it() {
    let cluster = Cluster::new();
    cluster.partition_in(1).await;
    let configs = [("retention.ms".to_owned(), "7".to_owned())];
    cluster.nodes[0].catalog.set_configs(TOPIC, configs.into()).unwrap();
    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: TOPIC.into(),
        configuration_keys: Some(vec!["retention.ms".into()]),
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let described = ask(&cluster.nodes[1], 4, request).await;
    assert_eq!(described.results[0].configs[0].value.as_deref(), Some("7"));
}
