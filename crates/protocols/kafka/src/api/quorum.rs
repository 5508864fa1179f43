//! The controllers and the features of the cluster, as tools for Apache Kafka see them: DescribeQuorum, UpdateFeatures,
//! UnregisterBroker.

use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::wire::{
    DescribeQuorumRequest, DescribeQuorumResponse, ErrorCode, FinalizedFeature, QuorumListener,
    QuorumNode, QuorumPartition, QuorumTopic, ReplicaOfQuorum, SupportedFeature,
    UnregisterBrokerRequest, UnregisterBrokerResponse, UpdateFeaturesRequest,
    UpdateFeaturesResponse, UpdatedFeature,
};

/// The topic in which Apache Kafka's controllers keep metadata.
const METADATA_TOPIC: &str = "__cluster_metadata";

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
    let results = request.feature_updates.iter().filter(|_| fault.is_none());
    UpdateFeaturesResponse {
        results: results
            .map(|it| UpdatedFeature { feature: it.feature.clone(), ..Default::default() })
            .collect(),
        error_code: match fault {
            None => ErrorCode::None,
            Some(_) => ErrorCode::InvalidUpdateVersion,
        },
        error_message: fault,
        ..UpdateFeaturesResponse::default()
    }
}

/// All nodes vote, and the controller leads. Thetis keeps metadata in no Kafka log, so offsets in it are unknown.
pub(super) fn describe_quorum(
    broker: &Broker,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let nodes = Nodes::of(&broker.cluster);
    let voter = |replica_id| ReplicaOfQuorum { replica_id, ..ReplicaOfQuorum::default() };
    let partition = |topic: &str, partition_index| match (topic, partition_index) {
        (METADATA_TOPIC, 0) => QuorumPartition {
            leader_id: nodes.controller(),
            current_voters: nodes.all().iter().map(|node| voter(node.id)).collect(),
            ..QuorumPartition::default()
        },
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
        QuorumNode { node_id: node.id, listeners: vec![listener] }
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
    let (error_code, why) = match Nodes::of(&broker.cluster).all().iter().any(|node| node.id == id)
    {
        true => {
            let why = format!("node {id} is running; `thetis cluster drain {id}` empties it first");
            (ErrorCode::InvalidRequest, why)
        }
        false => (ErrorCode::BrokerIdNotRegistered, format!("there is no node {id}")),
    };
    UnregisterBrokerResponse { error_code, error_message: Some(why), ..Default::default() }
}
