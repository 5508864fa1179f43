//! The controllers and the features of the cluster, as tools for Apache Kafka see them: DescribeQuorum, UpdateFeatures,
//! UnregisterBroker.

use super::Client;
use crate::broker::Broker;
use crate::cluster::nodes::{NOBODY, Nodes};
use crate::error_codes::invalid_request;
use crate::wire::{
    DescribeQuorumPartition, DescribeQuorumRequest, DescribeQuorumResponse, DescribeQuorumTopic,
    ErrorCode, FinalizedFeature, QuorumListener, QuorumNode, QuorumPartition, QuorumTopic,
    ReplicaOfQuorum, SupportedFeature, UnregisterBrokerRequest, UnregisterBrokerResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse, UpdatedFeature,
};

/// The topic in which Apache Kafka's controllers keep metadata.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The version of DescribeQuorum between nodes.
const QUORUM_VERSION: i16 = 2;

/// A feature of Apache Kafka whose level tells clients and tools what a cluster can do. Levels are fixed: they say what
/// this release does.
struct Feature {
    name: &'static str,
    min: i16,
    level: i16,
}

/// First version of ApiVersions that knows level 0.
const OFF_VERSION_MIN: i16 = 4;

const FEATURES: [Feature; 4] = [
    // The consumer protocol.
    Feature { name: "group.version", min: 0, level: 1 },
    // Of Apache Kafka 4.4, whose requests are served.
    Feature { name: "metadata.version", min: 7, level: 33 },
    Feature { name: "share.version", min: 0, level: 1 },
    // Each transaction has an epoch of its own, and takes in the partitions that its producer writes to (KIP-890).
    Feature { name: "transaction.version", min: 0, level: 2 },
];

/// The levels that this release can run, for clients of this version of ApiVersions: older ones do not take a feature that
/// can be off.
pub(super) fn supported_features(version: i16) -> Vec<SupportedFeature> {
    let supported = |feature: &Feature| SupportedFeature {
        name: feature.name.to_owned(),
        min_version: feature.min,
        max_version: feature.level,
    };
    let known = FEATURES.iter().filter(|feature| version >= OFF_VERSION_MIN || feature.min > 0);
    known.map(supported).collect()
}

/// The levels that it runs.
pub(super) fn finalized_features() -> Vec<FinalizedFeature> {
    let finalized = |feature: &Feature| FinalizedFeature {
        name: feature.name.to_owned(),
        max_version_level: feature.level,
        min_version_level: feature.level,
    };
    FEATURES.iter().map(finalized).collect()
}

/// Changes all features or none. A level that a feature has anyway is no change.
pub(super) fn update_features(request: &UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let fault = request.feature_updates.iter().find_map(|update| {
        let (name, wanted) = (&update.feature, update.max_version_level);
        match FEATURES.iter().find(|feature| feature.name == name) {
            Some(feature) if feature.level == wanted => None,
            Some(Feature { level, .. }) => Some(format!(
                "{name} is {level} in this release of Thetis and cannot become {wanted}"
            )),
            None => Some(format!("Thetis has no feature {name:?}")),
        }
    });
    if let Some(why) = fault {
        return (ErrorCode::InvalidUpdateVersion, why).into();
    }
    let features = request.feature_updates.iter().map(|it| it.feature.clone());
    let results = features.map(|feature| UpdatedFeature { feature, ..Default::default() });
    UpdateFeaturesResponse { results: results.collect(), ..Default::default() }
}

/// The state of the quorum, from its leader. `None` while no leader responds.
async fn state(broker: &Broker, client: &Client) -> Option<QuorumPartition> {
    let Some(quorum) = &broker.settings.quorum else { return Some(without_log(broker)) };
    let leader = match quorum.describe() {
        Ok(state) => return Some(state),
        // Two nodes that take each other for the leader must not ask in a circle.
        Err(leader) => leader.filter(|_| !client.is_node)?,
    };
    let topic = DescribeQuorumTopic {
        topic_name: METADATA_TOPIC.to_owned(),
        partitions: vec![DescribeQuorumPartition::default()],
    };
    let request = DescribeQuorumRequest { topics: vec![topic] };
    broker.peers.ask_briefly(leader, QUORUM_VERSION, &request).await?.topics.pop()?.partitions.pop()
}

/// Nodes that keep no metadata log are all shown as voters, so that a script which checks their lag notices one that is down.
fn without_log(broker: &Broker) -> QuorumPartition {
    let nodes = Nodes::of(&broker.cluster);
    let (running, now_ms) = (nodes.all(), broker.catalog.environment().clock.wall_ms());
    let voter = |replica_id| {
        let runs = running.iter().any(|it| it.node_id == replica_id);
        let (log_end_offset, time_ms) = if runs { (0, now_ms) } else { (-1, -1) };
        ReplicaOfQuorum {
            replica_id,
            log_end_offset,
            last_fetch_timestamp: time_ms,
            last_caught_up_timestamp: time_ms,
            ..ReplicaOfQuorum::default()
        }
    };
    QuorumPartition {
        leader_id: nodes.first(),
        current_voters: nodes.known().into_iter().map(voter).collect(),
        ..QuorumPartition::default()
    }
}

pub(super) async fn describe(
    broker: &Broker,
    request: DescribeQuorumRequest,
    client: &Client,
) -> DescribeQuorumResponse {
    let state = state(broker, client).await.unwrap_or_else(|| QuorumPartition {
        error_code: ErrorCode::NotLeaderOrFollower,
        error_message: Some(
            "no leader of the metadata responds; retry, and check that most voters run".to_owned(),
        ),
        leader_id: NOBODY,
        ..QuorumPartition::default()
    });
    let nodes = Nodes::of(&broker.cluster);
    let partition = |topic: &str, partition_index| match (topic, partition_index) {
        (METADATA_TOPIC, 0) => state.clone(),
        _ => QuorumPartition {
            partition_index,
            error_code: ErrorCode::UnknownTopicOrPartition,
            error_message: Some(format!("only {METADATA_TOPIC}-0 has a quorum")),
            ..QuorumPartition::default()
        },
    };
    let topics = request.topics.into_iter().map(|topic| {
        let asked = topic.partitions.iter();
        let partitions = asked.map(|it| partition(&topic.topic_name, it.partition_index)).collect();
        QuorumTopic { partitions, topic_name: topic.topic_name }
    });
    let listeners = nodes.all().into_iter().map(|node| {
        let port = u16::try_from(node.port).unwrap_or(0);
        let listener = QuorumListener { name: "CONTROLLER".to_owned(), host: node.host, port };
        QuorumNode { node_id: node.node_id, listeners: vec![listener] }
    });
    DescribeQuorumResponse {
        topics: topics.collect(),
        nodes: listeners.collect(),
        ..DescribeQuorumResponse::default()
    }
}

pub(super) fn unregister(
    broker: &Broker,
    request: &UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let id = request.broker_id;
    let nodes = Nodes::of(&broker.cluster);
    let why = if nodes.all().iter().any(|node| node.node_id == id) {
        format!("node {id} is running; `thetis cluster drain {id}` empties it first")
    } else if nodes.known().contains(&id) {
        format!("node {id} was not removed; use `thetis cluster remove {id}`")
    } else {
        return (ErrorCode::BrokerIdNotRegistered, format!("there is no node {id}")).into();
    };
    invalid_request(why).into()
}
