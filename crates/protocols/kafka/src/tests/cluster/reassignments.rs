//! Tools that choose replicas and leaders. Shard 0 is on nodes 0 and 1, shard 1 on nodes 1 and 2, unless a test says otherwise.

use std::sync::Arc;

use parking_lot::Mutex;
use thetis_catalog::{AssignError, Assigner, Drains, View};
use thetis_types::ShardId;
use tokio::task::block_in_place;

use super::{Cluster, TOPIC};
use crate::configs::BROKER;
use crate::reassignment::throttle::rate_max;
use crate::tests::shares::append;
use crate::tests::transactions::ask;
use crate::wire::*;

/// Has the shard of each of the two nodes, and can found none.
#[derive(Default)]
struct TwoShards {
    elected: Mutex<Vec<ShardId>>,
}

impl Assigner for TwoShards {
    fn check(&self, replicas: &[u32]) -> Result<(), AssignError> {
        self.shard_with(replicas).map(drop)
    }

    fn shard_with(&self, replicas: &[u32]) -> Result<ShardId, AssignError> {
        match replicas[0] {
            leader @ (0 | 1) => Ok(ShardId(leader)),
            leader => Err(AssignError::NotAvailable(format!("node {leader} is away"))),
        }
    }

    fn elect_preferred(&self, shard: ShardId) -> Result<bool, AssignError> {
        self.elected.lock().push(shard);
        Ok(true)
    }
}

impl Cluster {
    fn with_replicas(&self, replicas: [&[u32]; 2]) -> Arc<TwoShards> {
        let assigner = Arc::new(TwoShards::default());
        for node in &self.nodes {
            let mut view = View::clone(&node.catalog.view());
            for ((id, shard), replicas) in view.shards.iter_mut().zip(replicas) {
                shard.home = Some(id.0);
                shard.replicas = replicas.to_vec();
                shard.in_sync = replicas.to_vec();
            }
            node.catalog.set_view(view);
            node.catalog.assignments.set_assigner(assigner.clone());
        }
        assigner
    }

    /// A partition of shard 0 that has records.
    async fn to_reassign() -> (Cluster, i32) {
        let cluster = Cluster::new();
        cluster.with_replicas([&[0, 1], &[1, 2]]);
        let index = cluster.partition_in(0).await;
        append(&cluster.nodes[0], index, 3);
        (cluster, index)
    }

    fn run_moves(&self) {
        for node in &self.nodes {
            block_in_place(|| node.catalog.moves.run(&|| true)).unwrap();
        }
        self.shards.follow();
    }

    fn drain(&self) {
        for node in &self.nodes {
            while block_in_place(|| {
                node.catalog.earlier_parts.drain_some(Drains::Unthrottled, &|| true)
            }) {}
        }
    }

    async fn alter(&self, index: i32, replicas: Option<&[i32]>, may_change: bool) -> ErrorCode {
        let replicas = replicas.map(<[i32]>::to_vec);
        let partitions = vec![ReassignablePartition { partition_index: index, replicas }];
        let request = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change: may_change,
            topics: vec![ReassignableTopic { name: TOPIC.into(), partitions }],
            ..Default::default()
        };
        ask(&self.nodes[0], 1, request).await.responses[0].partitions[0].error_code
    }

    /// Replicas, those that are added and those that are removed.
    async fn listed(&self) -> Vec<[Vec<i32>; 3]> {
        let request = ListPartitionReassignmentsRequest { topics: None, ..Default::default() };
        let response = ask(&self.nodes[1], 0, request).await;
        assert_eq!(response.error_code, ErrorCode::None);
        let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
        partitions.map(|it| [it.replicas, it.adding_replicas, it.removing_replicas]).collect()
    }

    async fn replicas(&self, index: i32) -> (i32, Vec<i32>) {
        let mut topic = self.metadata(0).await.topics.remove(0);
        let partition = topic.partitions.remove(usize::try_from(index).unwrap());
        (partition.leader_id, partition.replica_nodes)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_is_in_progress_until_the_partition_is_drained() {
    let (cluster, index) = Cluster::to_reassign().await;
    assert_eq!(cluster.alter(index, Some(&[1, 2]), false).await, ErrorCode::None);
    let in_progress = [[vec![1, 2, 0], vec![2], vec![0]]];
    assert_eq!(cluster.listed().await, in_progress);
    cluster.run_moves();
    assert_eq!(cluster.replicas(index).await, (1, vec![1, 2]));
    assert_eq!(cluster.listed().await, in_progress);
    cluster.drain();
    assert!(cluster.listed().await.is_empty());
    assert_eq!(cluster.alter(index, None, true).await, ErrorCode::NoReassignmentInProgress);
}

/// Incident: a finished reassignment was in progress again, for ever, once one of its followers was decommissioned.
#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_waits_only_for_replicas_that_are_to_come() {
    let (cluster, index) = Cluster::to_reassign().await;
    assert_eq!(cluster.alter(index, Some(&[1, 2]), false).await, ErrorCode::None);
    cluster.run_moves();
    cluster.drain();
    cluster.with_replicas([&[0, 1], &[1, 0]]);
    assert!(cluster.listed().await.is_empty());
    let catalog = &cluster.nodes[1].catalog;
    let mut view = View::clone(&catalog.view());
    view.shards.get_mut(&ShardId(1)).unwrap().awaited = vec![2];
    catalog.set_view(view);
    assert_eq!(cluster.listed().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_restores_what_was_before_the_first_reassignment() {
    for has_moved in [false, true] {
        let (cluster, index) = Cluster::to_reassign().await;
        for replicas in [&[1, 2][..], &[1]] {
            assert_eq!(cluster.alter(index, Some(replicas), true).await, ErrorCode::None);
            if has_moved {
                cluster.run_moves();
                assert_eq!(cluster.replicas(index).await, (1, replicas.to_vec()));
            }
        }
        assert_eq!(cluster.alter(index, None, true).await, ErrorCode::None);
        assert!(cluster.listed().await.is_empty());
        cluster.run_moves();
        assert_eq!(cluster.replicas(index).await, (0, vec![0, 1]));
        let catalog = &cluster.nodes[0].catalog;
        let id = catalog.get(TOPIC).unwrap().place(index).unwrap().id();
        assert!(catalog.view().place(id).replicas.is_empty(), "the balancer may move it");
        assert_eq!(cluster.fetch(0, index, 0, -1).await, Ok(3));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_among_the_same_nodes_copies_nothing_and_keeps_its_order() {
    let (cluster, index) = Cluster::to_reassign().await;
    cluster.with_replicas([&[0, 1, 2]; 2]);
    for replicas in [&[0, 2, 1][..], &[1, 2], &[0], &[1, 2, 0]] {
        assert_eq!(cluster.alter(index, Some(replicas), true).await, ErrorCode::None);
        cluster.run_moves();
        assert!(cluster.listed().await.is_empty());
        assert_eq!(cluster.replicas(index).await, (replicas[0], replicas.to_vec()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_that_cannot_be_followed_is_refused() {
    let (cluster, index) = Cluster::to_reassign().await;
    for (replicas, code) in [
        (&[][..], ErrorCode::InvalidReplicaAssignment),
        (&[0, 0], ErrorCode::InvalidReplicaAssignment),
        (&[0, 9], ErrorCode::InvalidReplicaAssignment),
        (&[0, -1], ErrorCode::InvalidReplicaAssignment),
        (&[0], ErrorCode::InvalidReplicationFactor),
        (&[2, 0], ErrorCode::BrokerNotAvailable),
    ] {
        assert_eq!(cluster.alter(index, Some(replicas), false).await, code, "{replicas:?}");
    }
    assert_eq!(cluster.alter(9, Some(&[0]), true).await, ErrorCode::UnknownTopicOrPartition);
    assert!(cluster.nodes[0].catalog.moves.requested().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttle_holds_for_the_partitions_that_their_topic_names() {
    let (cluster, _) = Cluster::to_reassign().await;
    let catalog = &cluster.nodes[0].catalog;
    let rates = [
        ("leader.replication.throttled.rate", "700"),
        ("follower.replication.throttled.rate", "500"),
    ];
    let set = |_| Ok(rates.map(|(name, rate)| (name.to_owned(), rate.to_owned())).into());
    BROKER.change(&*catalog.environment().meta, "0", false, set).unwrap();
    for (named, expected) in
        [("", [None, None]), ("1:0, 1:2", [None, Some(500)]), ("*", [Some(500); 2])]
    {
        let changes = [("leader.replication.throttled.replicas", Some(named))];
        let topic = catalog.change_configs(catalog.get(TOPIC).unwrap().id, &changes).unwrap();
        let rate = |node, index: usize| {
            rate_max(catalog, node, &topic, topic.partitions[index].id()).unwrap()
        };
        assert_eq!([rate(0, 0), rate(0, 1)], expected, "{named}");
        assert_eq!(rate(1, 1), None, "that node has no rate");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preferred_election_sends_a_shard_home_once() {
    let mut cluster = Cluster::new();
    let (away, at_home) = (cluster.partition_in(0).await, cluster.partition_in(1).await);
    cluster.shards.serve(0, 1);
    let assigner = cluster.with_replicas([&[0, 1], &[1, 2]]);
    assert_eq!(cluster.replicas(away).await, (1, vec![0, 1]));
    let elect = async |election_type, partitions: Option<Vec<i32>>| -> Vec<ErrorCode> {
        let topic = |partitions| vec![ElectLeadersTopic { topic: TOPIC.into(), partitions }];
        let topic_partitions = partitions.map(topic);
        let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: 1 };
        let response = ask(&cluster.nodes[1], 2, request).await;
        response.replica_election_results[0]
            .partition_result
            .iter()
            .map(|it| it.error_code)
            .collect()
    };
    assert_eq!(elect(1, Some(vec![away])).await, [ErrorCode::ElectionNotNeeded]);
    assert_eq!(elect(0, Some(vec![at_home])).await, [ErrorCode::ElectionNotNeeded]);
    assert_eq!(elect(0, None).await, [ErrorCode::None; 2]);
    assert_eq!(*assigner.elected.lock(), [ShardId(0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_partitions_go_to_the_brokers_that_are_assigned_to_them() {
    let cluster = Cluster::new();
    cluster.with_replicas([&[0, 1, 2]; 2]);
    let assigned = [vec![1, 2], vec![1, 0], vec![0, 2], vec![1, 0]];
    let assignments = (0..).zip(&assigned[..2]).map(|(partition_index, ids)| {
        CreatableReplicaAssignment { partition_index, broker_ids: ids.clone() }
    });
    let topic = CreatableTopic {
        name: TOPIC.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: assignments.collect(),
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 0, ..Default::default() };
    assert_eq!(ask(&cluster.nodes[0], 7, request).await.topics[0].error_code, ErrorCode::None);
    let added =
        assigned[2..].iter().map(|ids| CreatePartitionsAssignment { broker_ids: ids.clone() });
    let assignments = Some(added.collect());
    let topics = vec![CreatePartitionsTopic { name: TOPIC.into(), count: 4, assignments }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 0, ..Default::default() };
    assert_eq!(ask(&cluster.nodes[0], 3, request).await.results[0].error_code, ErrorCode::None);
    cluster.run_moves();
    for (index, replicas) in (0..).zip(assigned) {
        assert_eq!(cluster.replicas(index).await, (replicas[0], replicas));
    }
}
