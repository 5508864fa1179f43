//! The controllers of a cluster: their quorum, the features that they have switched on, and brokers that left for ever.

use super::table::messages;
use super::{ErrorCode, Uuid};

messages! {
    /// Asks for the state of the controllers' log.
    pub struct DescribeQuorumRequest {
        topics: Vec<DescribeQuorumTopic> [0..],
    }
    /// The controllers' log.
    pub struct DescribeQuorumTopic {
        topic_name: String [0..],
        partitions: Vec<DescribeQuorumPartition> [0..],
    }
    /// Its only partition.
    pub struct DescribeQuorumPartition {
        partition_index: i32 [0..],
    }
    /// The state of the quorum.
    pub struct DescribeQuorumResponse {
        error_code: ErrorCode [0..],
        error_message: Option<String> [2.., nullable 2],
        topics: Vec<QuorumTopic> [0..],
        nodes: Vec<QuorumNode> [2..],
    }
    /// The controllers' log.
    pub struct QuorumTopic {
        topic_name: String [0..],
        partitions: Vec<QuorumPartition> [0..],
    }
    /// Its only partition.
    pub struct QuorumPartition {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [2.., nullable 2],
        /// -1 when unknown.
        leader_id: i32 [0..],
        leader_epoch: i32 [0..],
        high_watermark: i64 [0..],
        current_voters: Vec<ReplicaOfQuorum> [0..],
        observers: Vec<ReplicaOfQuorum> [0..],
    }
    /// How far one node is.
    pub struct ReplicaOfQuorum {
        replica_id: i32 [0..],
        replica_directory_id: Uuid [2..],
        log_end_offset: i64 [0..],
        /// In milliseconds since 1970, -1 when unknown.
        last_fetch_timestamp: i64 [1..] = -1,
        last_caught_up_timestamp: i64 [1..] = -1,
    }
    /// Where one controller listens.
    pub struct QuorumNode {
        node_id: i32 [2..],
        listeners: Vec<QuorumListener> [2..],
    }
    /// One listener.
    pub struct QuorumListener {
        name: String [0..],
        host: String [0..],
        port: u16 [0..],
    }

    /// Changes the levels of features.
    pub struct UpdateFeaturesRequest {
        timeout_ms: i32 [0..] = 60_000,
        feature_updates: Vec<FeatureUpdate> [0..],
        /// Check only, change nothing.
        validate_only: bool [1..],
    }
    /// One feature and its level.
    pub struct FeatureUpdate {
        feature: String [0..],
        /// 0 switches it off.
        max_version_level: i16 [0..],
        allow_downgrade: bool [0..=0],
        /// 1 upgrade only, 2 a downgrade that loses nothing, 3 any downgrade.
        upgrade_type: i8 [1..] = 1,
    }
    /// Which were changed: from version 2 on all or none.
    pub struct UpdateFeaturesResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        results: Vec<UpdatedFeature> [0..=1],
    }
    /// Whether one was changed.
    pub struct UpdatedFeature {
        feature: String [0..=1],
        error_code: ErrorCode [0..=1],
        error_message: Option<String> [0..=1, nullable 0],
    }

    /// Forgets a broker that does not come back.
    pub struct UnregisterBrokerRequest {
        broker_id: i32 [0..],
    }
    /// Whether it was forgotten.
    pub struct UnregisterBrokerResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }
}
