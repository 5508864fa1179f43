//! Where partitions lie and who leads them: log directories, elections, reassignments.

use super::table::messages;
use super::{ErrorCode, PartitionOutcome};

messages! {
    /// Asks for the directories of a broker and what lies in them.
    pub struct DescribeLogDirsRequest {
        /// Null for all topics.
        topics: Option<Vec<DescribableLogDirTopic>> [0.., nullable 0],
    }
    /// Partitions of one topic.
    pub struct DescribableLogDirTopic {
        topic: String [0..],
        partitions: Vec<i32> [0..],
    }
    /// The directories.
    pub struct DescribeLogDirsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [3..],
        results: Vec<DescribeLogDirsResult> [0..],
    }
    /// One directory.
    pub struct DescribeLogDirsResult {
        error_code: ErrorCode [0..],
        log_dir: String [0..],
        topics: Vec<DescribeLogDirsTopic> [0..],
        /// Of the volume; -1 when unknown.
        total_bytes: i64 [4..] = -1,
        usable_bytes: i64 [4..] = -1,
        /// Whether it gets no new partitions.
        is_cordoned: bool [5..],
    }
    /// Partitions of one topic.
    pub struct DescribeLogDirsTopic {
        name: String [0..],
        partitions: Vec<DescribeLogDirsPartition> [0..],
    }
    /// One partition.
    pub struct DescribeLogDirsPartition {
        partition_index: i32 [0..],
        partition_size: i64 [0..],
        /// How far the copy is behind.
        offset_lag: i64 [0..],
        /// Whether it is to replace the copy in another directory.
        is_future_key: bool [0..],
    }

    /// Moves partitions between the directories of a broker.
    pub struct AlterReplicaLogDirsRequest {
        dirs: Vec<AlterReplicaLogDir> [0..],
    }
    /// A directory and what is to lie in it.
    pub struct AlterReplicaLogDir {
        path: String [0..],
        topics: Vec<AlterReplicaLogDirTopic> [0..],
    }
    /// Partitions of one topic.
    pub struct AlterReplicaLogDirTopic {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }
    /// Which are being moved.
    pub struct AlterReplicaLogDirsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<AlterReplicaLogDirTopicResult> [0..],
    }
    /// Results in one topic.
    pub struct AlterReplicaLogDirTopicResult {
        topic_name: String [0..],
        partitions: Vec<PartitionOutcome> [0..],
    }

    /// Has partitions led by their first replica again.
    pub struct ElectLeadersRequest {
        /// 0 elects the preferred replica, 1 any that is there if none is in sync.
        election_type: i8 [1..],
        /// Null for all partitions.
        topic_partitions: Option<Vec<ElectLeadersTopic>> [0.., nullable 0],
        timeout_ms: i32 [0..] = 60_000,
    }
    /// Partitions of one topic.
    pub struct ElectLeadersTopic {
        topic: String [0..],
        partitions: Vec<i32> [0..],
    }
    /// Which have another leader now.
    pub struct ElectLeadersResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [1..],
        replica_election_results: Vec<ReplicaElectionResult> [0..],
    }
    /// Results in one topic.
    pub struct ReplicaElectionResult {
        topic: String [0..],
        partition_result: Vec<ElectedPartition> [0..],
    }
    /// Result of one partition.
    pub struct ElectedPartition {
        partition_id: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }

    /// Chooses the replicas of partitions.
    pub struct AlterPartitionReassignmentsRequest {
        timeout_ms: i32 [0..] = 60_000,
        allow_replication_factor_change: bool [1..] = true,
        topics: Vec<ReassignableTopic> [0..],
    }
    /// Partitions of one topic.
    pub struct ReassignableTopic {
        name: String [0..],
        partitions: Vec<ReassignablePartition> [0..],
    }
    /// One partition.
    pub struct ReassignablePartition {
        partition_index: i32 [0..],
        /// Null to cancel what is under way.
        replicas: Option<Vec<i32>> [0.., nullable 0],
    }
    /// Which reassignments have begun.
    pub struct AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32 [0..],
        allow_replication_factor_change: bool [1..] = true,
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        responses: Vec<ReassignableTopicResponse> [0..],
    }
    /// Results in one topic.
    pub struct ReassignableTopicResponse {
        name: String [0..],
        partitions: Vec<ReassignablePartitionResponse> [0..],
    }
    /// Result of one partition.
    pub struct ReassignablePartitionResponse {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }

    /// Asks which reassignments are under way.
    pub struct ListPartitionReassignmentsRequest {
        timeout_ms: i32 [0..] = 60_000,
        /// Null for all.
        topics: Option<Vec<ListPartitionReassignmentsTopic>> [0.., nullable 0],
    }
    /// Partitions of one topic.
    pub struct ListPartitionReassignmentsTopic {
        name: String [0..],
        partition_indexes: Vec<i32> [0..],
    }
    /// Those under way.
    pub struct ListPartitionReassignmentsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        topics: Vec<OngoingTopicReassignment> [0..],
    }
    /// Partitions of one topic.
    pub struct OngoingTopicReassignment {
        name: String [0..],
        partitions: Vec<OngoingPartitionReassignment> [0..],
    }
    /// One partition.
    pub struct OngoingPartitionReassignment {
        partition_index: i32 [0..],
        replicas: Vec<i32> [0..],
        adding_replicas: Vec<i32> [0..],
        removing_replicas: Vec<i32> [0..],
    }
}
