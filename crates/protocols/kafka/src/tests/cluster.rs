//! Two nodes over one metadata store, each with a shard: what clients are told about partitions and groups of the
//! other node, and what becomes of them when a shard moves.

use std::net::TcpListener;
use std::sync::Arc;

use thetis_catalog::{Catalog, Defaults, Environment, Node as Peer};
use thetis_meta::faults::{FaultRates, FaultyStore};
use thetis_net::peer::{Directory, Endpoint, Peers, Port, Service};
use thetis_types::ShardId;
use thetis_types::testing::Deadline;
use tokio::sync::watch;

use crate::api;
use crate::api::Client;
use crate::group::OFFSETS_TOPIC;
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::{
    CreatableTopic, CreateTopicsRequest, DeleteTopicsRequest, DescribeConfigsRequest,
    DescribeConfigsResource, ErrorCode, FetchPartition, FetchRequest, FetchTopic,
    FindCoordinatorRequest, HeartbeatRequest, JoinGroupProtocol, JoinGroupRequest,
    LeaderIdAndEpoch, ListGroupsRequest, MetadataPartition, MetadataRequest, MetadataRequestTopic,
    MetadataResponse, OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic,
    OffsetFetchRequest, OffsetFetchTopic, ProducePartition, ProduceRequest, ProduceResponse,
    ProduceTopic, Request, Response, SyncGroupAssignment, SyncGroupRequest,
};
use crate::{Broker, Settings, serve_nodes};

mod all_topics;
mod assignments;
mod configs;
mod deletion;
mod deposed;
mod epochs;
mod markers;
mod moves;
#[path = "../../../../core/catalog/tests/house/nodes.rs"]
mod nodes;
mod producers;
mod reassignments;
mod shares;
use nodes::{Nodes, environment};

const GROUP: &str = "billing";
const TOPIC: &str = "orders";

struct Cluster {
    /// Node 0 and node 1.
    nodes: [Arc<Broker>; 2],
    shards: Nodes,
    /// Ends their listeners for each other.
    _stop: watch::Sender<bool>,
}

/// Finds the other node in a node's view. No greeting is sent, so a test can put a plain socket in its place.
struct AsViewed(Arc<Catalog>);

impl Directory for AsViewed {
    fn endpoint(&self, node: u32, _: Service) -> Option<Endpoint> {
        let (host, port) = self.0.view().nodes.get(&node)?.kafka_nodes.clone()?;
        Some(Endpoint::Released(format!("{host}:{port}")))
    }

    fn admits_released(&self) -> bool {
        true
    }
}

impl Cluster {
    /// Node 0 serves shard 0, and node 1 serves shard 1.
    fn new() -> Cluster {
        Cluster::over(environment())
    }

    fn over(environment: Environment) -> Cluster {
        let nodes = [0, 1].map(|node_id| {
            let catalog = Catalog::open_clustered(environment.clone(), Defaults::default());
            let mut settings = Settings { node_id, offsets_partitions: 4, ..Settings::default() };
            settings.groups.initial_rebalance_delay = std::time::Duration::ZERO;
            let catalog = Arc::new(catalog.unwrap());
            settings.peers.set_directory(AsViewed(catalog.clone()));
            Broker::open(catalog, settings).unwrap()
        });
        let (stop, stopped) = watch::channel(false);
        let addresses = nodes.each_ref().map(|node| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let port = Port::open(listener, &Peers::default()).unwrap();
            tokio::spawn(serve_nodes(node.clone(), port.incoming(Service::Kafka), stopped.clone()));
            ("127.0.0.1".to_owned(), port.address().port())
        });
        let peers = [0, 1].map(|id| Peer {
            id,
            kafka: (format!("node-{id}"), 9092),
            kafka_nodes: Some(addresses[id as usize].clone()),
            text: None,
            rack: Some(format!("rack-{id}")),
            listeners: Default::default(),
            is_draining: false,
        });
        let catalogs = nodes.each_ref().map(|node| node.catalog.clone());
        let shards = Nodes::new(environment, catalogs, peers, vec![0, 1, 2]);
        Cluster { nodes, shards, _stop: stop }
    }

    async fn ask(&self, node: usize, request: impl Into<Request>, version: i16) -> Response {
        ask(&self.nodes[node], request, version).await
    }

    async fn create(&self, node: usize, replication_factor: i16) -> ErrorCode {
        let topic = CreatableTopic {
            name: TOPIC.into(),
            num_partitions: 4,
            replication_factor,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        match self.ask(node, Request::CreateTopics(request), 7).await {
            Response::CreateTopics(response) => response.topics[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    /// Creates the topic; the index of a partition in `shard`.
    async fn partition_in(&self, shard: usize) -> i32 {
        self.create(0, -1).await;
        let topic = self.nodes[1].cluster.topic(TOPIC).unwrap();
        let index = topic.partitions.iter().position(|it| it.id().shard().0 as usize == shard);
        i32::try_from(index.unwrap()).unwrap()
    }

    async fn metadata(&self, node: usize) -> MetadataResponse {
        let topic = MetadataRequestTopic { name: Some(TOPIC.into()), ..Default::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
        match self.ask(node, Request::Metadata(request), 12).await {
            Response::Metadata(response) => response,
            other => panic!("{other:?}"),
        }
    }

    /// The leader of each partition, as `node` tells it.
    async fn leaders(&self, node: usize) -> Vec<i32> {
        let topic = self.metadata(node).await.topics.remove(0);
        topic.partitions.iter().map(|partition| partition.leader_id).collect()
    }

    /// The leader of a partition and its epoch, which all nodes tell alike.
    async fn leader(&self, partition: i32) -> LeaderIdAndEpoch {
        let mut told = Vec::new();
        for node in [0, 1] {
            let topic = self.metadata(node).await.topics.remove(0);
            let MetadataPartition { leader_id, leader_epoch, .. } =
                topic.partitions[usize::try_from(partition).unwrap()];
            told.push(LeaderIdAndEpoch { leader_id, leader_epoch });
        }
        assert_eq!(told[0], told[1]);
        told.remove(0)
    }

    /// Sends a record of an idempotent producer; its offset, or why it was refused.
    async fn produce(&self, node: usize, index: i32, sequence: i32) -> Result<i64, ErrorCode> {
        let mut response = self.send(node, index, sequence).await;
        let answer = response.responses.remove(0).partition_responses.remove(0);
        match answer.error_code {
            ErrorCode::None => Ok(answer.base_offset),
            code => Err(code),
        }
    }

    async fn send(&self, node: usize, index: i32, sequence: i32) -> ProduceResponse {
        produce(&self.nodes[node], index, sequence).await
    }

    /// The end of a partition as a client reads it that says it knows the epoch of its last record.
    async fn fetch(
        &self,
        node: usize,
        partition: i32,
        offset: i64,
        epoch: i32,
    ) -> Result<i64, ErrorCode> {
        let asked = FetchPartition {
            partition,
            fetch_offset: offset,
            current_leader_epoch: epoch,
            partition_max_bytes: 1 << 10,
            ..FetchPartition::default()
        };
        let topic =
            FetchTopic { topic: TOPIC.into(), partitions: vec![asked], ..FetchTopic::default() };
        let request = FetchRequest { topics: vec![topic], ..FetchRequest::default() };
        match self.ask(node, Request::Fetch(request), 12).await {
            Response::Fetch(mut response) => {
                let answer = response.responses.remove(0).partitions.remove(0);
                match answer.error_code {
                    ErrorCode::None => Ok(answer.high_watermark),
                    code => {
                        let leader = self.leader(partition).await;
                        assert_eq!(answer.current_leader, leader);
                        assert_eq!(response.node_endpoints[0].node_id, leader.leader_id);
                        Err(code)
                    }
                }
            }
            other => panic!("{other:?}"),
        }
    }

    /// The coordinator of the group, as `node` tells it.
    async fn coordinator(&self, node: usize) -> Result<usize, ErrorCode> {
        let request = FindCoordinatorRequest {
            coordinator_keys: vec![GROUP.into()],
            ..FindCoordinatorRequest::default()
        };
        match self.ask(node, Request::FindCoordinator(request), 4).await {
            Response::FindCoordinator(mut response) => {
                let found = response.coordinators.remove(0);
                match found.error_code {
                    ErrorCode::None => {
                        assert_eq!(found.host, format!("node-{}", found.node_id));
                        Ok(usize::try_from(found.node_id).unwrap())
                    }
                    code => Err(code),
                }
            }
            other => panic!("{other:?}"),
        }
    }

    /// The shard of the group's partition.
    fn shard_of_group(&self) -> usize {
        let topic = self.nodes[0].catalog.find(OFFSETS_TOPIC).unwrap().unwrap();
        let index = crate::coordinator::partition_of(GROUP, topic.partitions.len());
        topic.partitions[index].id().shard().0 as usize
    }

    async fn heartbeat(&self, node: usize, member: &Member) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            generation_id: member.generation,
            member_id: member.id.clone(),
            ..HeartbeatRequest::default()
        };
        match self.ask(node, Request::Heartbeat(request), 4).await {
            Response::Heartbeat(response) => response.error_code,
            other => panic!("{other:?}"),
        }
    }

    async fn commit(&self, node: usize, member: &Member, offset: i64) -> ErrorCode {
        let partition = OffsetCommitPartition {
            partition_index: 0,
            committed_offset: offset,
            ..OffsetCommitPartition::default()
        };
        let topic = OffsetCommitTopic {
            name: TOPIC.into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: member.generation,
            member_id: member.id.clone(),
            topics: vec![topic],
            ..OffsetCommitRequest::default()
        };
        match self.ask(node, Request::OffsetCommit(request), 8).await {
            Response::OffsetCommit(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    async fn committed(&self, node: usize) -> Result<i64, ErrorCode> {
        let topic = OffsetFetchTopic {
            name: TOPIC.into(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: GROUP.into(),
            topics: Some(vec![topic]),
            ..OffsetFetchRequest::default()
        };
        match self.ask(node, Request::OffsetFetch(request), 7).await {
            Response::OffsetFetch(response) => match response.error_code {
                ErrorCode::None => Ok(response.topics[0].partitions[0].committed_offset),
                code => Err(code),
            },
            other => panic!("{other:?}"),
        }
    }
}

struct Member {
    id: String,
    generation: i32,
}

async fn ask(broker: &Arc<Broker>, request: impl Into<Request>, version: i16) -> Response {
    let client = Client {
        id: "test".into(),
        host: String::new(),
        is_node: false,
        consumer: Default::default(),
        caller: None,
    };
    let response = api::respond(broker.clone(), request.into(), version, client).await;
    response.unwrap().expect("it is answered").response
}

/// Sends a record of an idempotent producer.
fn produce_request(index: i32, sequence: i32) -> ProduceRequest {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None)).producer(7, 0, sequence);
    batch.push(0, None, Some(b"value"), &[]).unwrap();
    let partition = ProducePartition { index, records: Some(batch.build().unwrap()) };
    let topic = ProduceTopic {
        name: TOPIC.into(),
        partition_data: vec![partition],
        ..ProduceTopic::default()
    };
    ProduceRequest { acks: -1, topic_data: vec![topic], ..ProduceRequest::default() }
}

async fn produce(broker: &Arc<Broker>, index: i32, sequence: i32) -> ProduceResponse {
    match ask(broker, Request::Produce(produce_request(index, sequence)), 10).await {
        Response::Produce(response) => response,
        other => panic!("{other:?}"),
    }
}

fn join_request(member_id: &str) -> Request {
    let protocol = JoinGroupProtocol { name: "range".into(), ..JoinGroupProtocol::default() };
    Request::JoinGroup(JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        member_id: member_id.into(),
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
        ..JoinGroupRequest::default()
    })
}

/// The group has one member, which has its assignment.
async fn join(broker: &Arc<Broker>) -> Member {
    let Response::JoinGroup(joined) = ask(broker, join_request(""), 3).await else { panic!() };
    assert_eq!(joined.error_code, ErrorCode::None);
    let member = Member { id: joined.member_id, generation: joined.generation_id };
    let assignment =
        SyncGroupAssignment { member_id: member.id.clone(), ..SyncGroupAssignment::default() };
    let request = SyncGroupRequest {
        group_id: GROUP.into(),
        generation_id: member.generation,
        member_id: member.id.clone(),
        assignments: vec![assignment],
        ..SyncGroupRequest::default()
    };
    let Response::SyncGroup(synced) = ask(broker, Request::SyncGroup(request), 3).await else {
        panic!()
    };
    assert_eq!(synced.error_code, ErrorCode::None);
    member
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_tell_the_same_about_partitions() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.create(0, 4).await, ErrorCode::InvalidReplicationFactor);
    assert_eq!(cluster.create(0, 3).await, ErrorCode::None);
    // Node 1 has not heard of the topic and finds it.
    for node in [1, 0] {
        let told = cluster.metadata(node).await;
        let brokers: Vec<_> =
            told.brokers.iter().map(|it| (it.node_id, it.host.as_str())).collect();
        assert_eq!(brokers, [(0, "node-0"), (1, "node-1")]);
        assert_eq!(told.controller_id.try_into(), Ok(node));
        assert_eq!(told.brokers[1].rack.as_deref(), Some("rack-1"));
        let MetadataPartition { replica_nodes, isr_nodes, offline_replicas, .. } =
            &told.topics[0].partitions[1];
        assert_eq!((&replica_nodes[..], &isr_nodes[..]), (&[1, 0, 2][..], &[1, 0][..]));
        assert_eq!(offline_replicas, &[2]);
    }
    let resource = DescribeConfigsResource {
        resource_type: 4,
        resource_name: "1".into(),
        configuration_keys: Some(vec!["default.replication.factor".into()]),
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let described = cluster.ask(1, Request::DescribeConfigs(request), 4).await;
    let Response::DescribeConfigs(described) = described else { panic!() };
    assert_eq!(described.results[0].configs[0].value.as_deref(), Some("3"));
    let leaders = cluster.leaders(0).await;
    assert_eq!(leaders, cluster.leaders(1).await);
    assert!(leaders.contains(&0) && leaders.contains(&1), "{leaders:?}");

    let index = leaders.iter().position(|leader| *leader == 1).unwrap();
    let index = i32::try_from(index).unwrap();
    assert_eq!(cluster.produce(0, index, 0).await, Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(cluster.produce(1, index, 0).await, Ok(0));
    cluster.shards.leave(1);
    for node in [0, 1] {
        let partition = &cluster.metadata(node).await.topics[0].partitions[index as usize];
        assert_eq!(
            (partition.error_code, partition.leader_id),
            (ErrorCode::LeaderNotAvailable, -1)
        );
        assert_eq!(cluster.produce(node, index, 1).await, Err(ErrorCode::NotLeaderOrFollower));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_counts_for_the_replication_factor_before_it_has_its_replicas() {
    let mut cluster = Cluster::new();
    cluster.shards.replicas = vec![0];
    cluster.shards.serve(0, 0);
    assert_eq!(cluster.create(0, 3).await, ErrorCode::InvalidReplicationFactor);
    assert_eq!(cluster.create(0, 2).await, ErrorCode::None);
}

/// Tools compare what they read with what they asked for.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_has_the_replication_factor_that_it_was_created_with() {
    for (asked, told) in [(-1, 3), (1, 1), (2, 2), (3, 3)] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.create(0, asked).await, ErrorCode::None);
        cluster.shards.serve(0, 1);
        for partition in &cluster.metadata(1).await.topics[0].partitions {
            assert_eq!(partition.replica_nodes.len(), told, "asked for {asked}");
            assert_eq!(partition.replica_nodes[0], partition.leader_id);
            assert!(partition.isr_nodes.contains(&partition.leader_id));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_goes_on_where_its_partition_is() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let topic = cluster.nodes[0].catalog.get(TOPIC).unwrap();
    let index = topic.partitions.iter().position(|it| it.id().shard() == ShardId(0)).unwrap();
    let index = i32::try_from(index).unwrap();
    assert_eq!(cluster.produce(0, index, 0).await, Ok(0));
    cluster.shards.serve(0, 1);
    assert_eq!(cluster.produce(1, index, 0).await, Ok(0), "a repeat is not stored again");
    assert_eq!(cluster.produce(1, index, 1).await, Ok(1));
    // Node 0 must not go by what it knew when it served the partition before.
    cluster.shards.serve(0, 0);
    assert_eq!(cluster.produce(0, index, 1).await, Ok(1), "a repeat is not stored again");
    assert_eq!(cluster.produce(0, index, 2).await, Ok(2));
}

/// A transaction over partitions of both nodes, whose coordinator is on one of them. It ends where its partitions are, also
/// after they have moved.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_has_partitions_of_several_nodes() {
    use super::transactions::{ID, add, begin, end, produce, seen};
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let topic = tokio::task::block_in_place(|| cluster.nodes[0].transactions.coordinators.topic());
    let partitions = topic.unwrap().partitions.clone();
    let place = crate::coordinator::partition_of(ID, partitions.len());
    let coordinator = cluster.nodes[partitions[place].id().shard().0 as usize].clone();
    let producer = begin(&coordinator).await;
    let leaders = cluster.leaders(0).await;
    assert!(leaders.contains(&0) && leaders.contains(&1), "{leaders:?}");
    for (round, commits) in (0..).zip([false, true]) {
        assert_eq!(add(&coordinator, producer, vec![0, 1, 2, 3]).await, ErrorCode::None);
        for (partition, leader) in (0..).zip(&leaders) {
            let leader = &cluster.nodes[usize::try_from(*leader).unwrap()];
            let response = produce(leader, producer, partition, round).await;
            assert_eq!(
                (response.error_code, response.base_offset),
                (ErrorCode::None, 2 * i64::from(round))
            );
        }
        end(&coordinator, producer, commits).await;
    }
    cluster.shards.serve(0, 1);
    for partition in 0..4 {
        assert_eq!(seen(&cluster.nodes[1], partition).await, (vec![0, 1, 2, 3], vec![0], 4));
    }
}

/// Of very many partitions that move at once, each would have to wait for a response of other nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_short_partition_is_written_without_a_look_into_metadata() {
    let environment = environment();
    let Environment { meta, entropy, .. } = environment.clone();
    let meta = Arc::new(FaultyStore::new(meta, entropy, FaultRates::default()));
    let mut cluster = Cluster::over(Environment { meta: meta.clone(), ..environment });
    cluster.create(0, -1).await;
    let topic = cluster.nodes[0].catalog.get(TOPIC).unwrap();
    let index = topic.partitions.iter().position(|it| it.id().shard() == ShardId(0)).unwrap();
    let index = i32::try_from(index).unwrap();
    assert_eq!(cluster.produce(0, index, 0).await, Ok(0));
    cluster.shards.serve(0, 1);
    meta.set_rates(FaultRates { refuse: 1000, ..FaultRates::default() });
    assert_eq!(cluster.produce(1, index, 0).await, Ok(0), "a repeat is not stored again");
    assert_eq!(cluster.produce(1, index, 1).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_with_its_partition() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let first = cluster.coordinator(0).await.unwrap();
    assert_eq!(cluster.coordinator(1).await, Ok(first));
    let (second, shard) = (1 - first, cluster.shard_of_group());
    let member = join(&cluster.nodes[first]).await;
    assert_eq!(cluster.commit(first, &member, 17).await, ErrorCode::None);
    assert_eq!(cluster.commit(second, &member, 18).await, ErrorCode::NotCoordinator);
    assert_eq!(cluster.heartbeat(second, &member).await, ErrorCode::NotCoordinator);
    // A second member, whose join waits for the first.
    let waiting = tokio::spawn({
        let node = cluster.nodes[first].clone();
        async move { ask(&node, join_request(""), 3).await }
    });
    let deadline = Deadline::new("the second member joins");
    while cluster.heartbeat(first, &member).await != ErrorCode::RebalanceInProgress {
        tokio::time::sleep(deadline.pause()).await;
    }

    cluster.shards.leave(shard);
    assert_eq!(cluster.coordinator(first).await, Err(ErrorCode::CoordinatorNotAvailable));
    let Response::JoinGroup(released) = waiting.await.unwrap() else { panic!() };
    assert_eq!(released.error_code, ErrorCode::CoordinatorNotAvailable);

    cluster.shards.serve(shard, u32::try_from(second).unwrap());
    for node in [first, second] {
        assert_eq!(cluster.coordinator(node).await, Ok(second));
    }
    assert_eq!(cluster.heartbeat(first, &member).await, ErrorCode::NotCoordinator);
    assert_eq!(cluster.committed(first).await, Err(ErrorCode::NotCoordinator));
    assert_eq!(cluster.heartbeat(second, &member).await, ErrorCode::None);
    assert_eq!(cluster.committed(second).await, Ok(17));
    assert_eq!(cluster.commit(second, &member, 20).await, ErrorCode::None);

    // Back: the first node must not answer from what it knew.
    cluster.shards.serve(shard, u32::try_from(first).unwrap());
    assert_eq!(cluster.committed(first).await, Ok(20));
    for (node, groups) in [(first, 1), (second, 0)] {
        let request = Request::ListGroups(ListGroupsRequest::default());
        let Response::ListGroups(listed) = cluster.ask(node, request, 4).await else { panic!() };
        assert_eq!((listed.error_code, listed.groups.len()), (ErrorCode::None, groups));
    }
}

/// A group would skip the first records of a topic that is created again under the same name.
#[tokio::test(flavor = "multi_thread")]
async fn offsets_of_a_topic_go_when_another_node_deletes_it() {
    let cluster = Cluster::new();
    cluster.create(0, -1).await;
    let coordinator = cluster.coordinator(0).await.unwrap();
    let nobody = Member { id: String::new(), generation: -1 };
    assert_eq!(cluster.commit(coordinator, &nobody, 17).await, ErrorCode::None);
    let other = 1 - coordinator;
    assert!(cluster.nodes[other].catalog.find(TOPIC).unwrap().is_some());
    let request = DeleteTopicsRequest { topic_names: vec![TOPIC.into()], ..Default::default() };
    cluster.ask(other, Request::DeleteTopics(request), 5).await;
    assert_eq!(
        cluster.committed(coordinator).await,
        Ok(-1),
        "before its node learns of the deletion"
    );
}
