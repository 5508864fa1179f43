//! Share groups (KIP-932): their members, the records that these acquire and acknowledge, and what tools ask.

use super::table::messages;
use super::{
    AUTHORIZED_OPERATIONS_UNKNOWN, ConsumerAssignment, ConsumerPartitions, DescribedAssignment,
    ErrorCode, LeaderIdAndEpoch, NodeEndpoint, Records, Uuid,
};

messages! {
    /// Joins a group, stays in it or leaves it. What is null is as the member said before.
    pub struct ShareGroupHeartbeatRequest {
        group_id: String [0..],
        member_id: String [0..],
        member_epoch: i32 [0..],
        rack_id: Option<String> [0.., nullable 0],
        subscribed_topic_names: Option<Vec<String>> [0.., nullable 0],
    }
    /// What the member is to read.
    pub struct ShareGroupHeartbeatResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        member_id: Option<String> [0.., nullable 0],
        member_epoch: i32 [0..],
        heartbeat_interval_ms: i32 [0..],
        assignment: Option<ConsumerAssignment> [0.., nullable 0],
    }

    /// Asks for groups in detail.
    pub struct ShareGroupDescribeRequest {
        group_ids: Vec<String> [0..],
        include_authorized_operations: bool [0..],
    }
    /// Groups in detail.
    pub struct ShareGroupDescribeResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<DescribedShareGroup> [0..],
    }
    /// One group.
    pub struct DescribedShareGroup {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        group_id: String [0..],
        group_state: String [0..],
        group_epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor_name: String [0..],
        members: Vec<DescribedShareMember> [0..],
        authorized_operations: i32 [0..] = AUTHORIZED_OPERATIONS_UNKNOWN,
    }
    /// One member.
    pub struct DescribedShareMember {
        member_id: String [0..],
        rack_id: Option<String> [0.., nullable 0],
        member_epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        subscribed_topic_names: Vec<String> [0..],
        assignment: DescribedAssignment [0..],
    }

    /// Acknowledges records and acquires more. Session epoch 0 opens a session, -1 closes it.
    pub struct ShareFetchRequest {
        group_id: Option<String> [0.., nullable 0],
        member_id: Option<String> [0.., nullable 0],
        share_session_epoch: i32 [0..],
        max_wait_ms: i32 [0..],
        min_bytes: i32 [0..],
        max_bytes: i32 [0..] = i32::MAX,
        max_records: i32 [0..],
        batch_size: i32 [0..],
        share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic> [0..],
        forgotten_topics_data: Vec<ConsumerPartitions> [0..],
    }
    /// Partitions of one topic.
    pub struct ShareTopic {
        topic_id: Uuid [0..],
        partitions: Vec<SharePartition> [0..],
    }
    /// One partition.
    pub struct SharePartition {
        partition_index: i32 [0..],
        acknowledgement_batches: Vec<AcknowledgementBatch> [0..],
    }
    /// What became of records: one type for all, or one for each.
    pub struct AcknowledgementBatch {
        first_offset: i64 [0..],
        last_offset: i64 [0..],
        acknowledge_types: Vec<i8> [0..],
    }
    /// The records that were acquired.
    pub struct ShareFetchResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        acquisition_lock_timeout_ms: i32 [0..],
        responses: Vec<ShareFetchedTopic> [0..],
        node_endpoints: Vec<NodeEndpoint> [0..],
    }
    /// Partitions of one topic.
    pub struct ShareFetchedTopic {
        topic_id: Uuid [0..],
        partitions: Vec<ShareFetchedPartition> [0..],
    }
    /// Whole batches, and which of their records the member has.
    pub struct ShareFetchedPartition {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        acknowledge_error_code: ErrorCode [0..],
        acknowledge_error_message: Option<String> [0.., nullable 0],
        current_leader: LeaderIdAndEpoch [0..],
        records: Records [0..],
        acquired_records: Vec<AcquiredRecords> [0..],
    }
    /// Records that were delivered equally often.
    pub struct AcquiredRecords {
        first_offset: i64 [0..],
        last_offset: i64 [0..],
        delivery_count: i16 [0..],
    }

    /// Acknowledges records.
    pub struct ShareAcknowledgeRequest {
        group_id: Option<String> [0.., nullable 0],
        member_id: Option<String> [0.., nullable 0],
        share_session_epoch: i32 [0..],
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic> [0..],
    }
    /// Which acknowledgements count.
    pub struct ShareAcknowledgeResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<AcknowledgedTopic> [0..],
        node_endpoints: Vec<NodeEndpoint> [0..],
    }
    /// Partitions of one topic.
    pub struct AcknowledgedTopic {
        topic_id: Uuid [0..],
        partitions: Vec<AcknowledgedPartition> [0..],
    }
    /// One partition.
    pub struct AcknowledgedPartition {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        current_leader: LeaderIdAndEpoch [0..],
    }

    /// Asks how far groups have come.
    pub struct DescribeShareGroupOffsetsRequest {
        groups: Vec<ShareOffsetsGroup> [0..],
    }
    /// One group; null for all its topics.
    pub struct ShareOffsetsGroup {
        group_id: String [0..],
        topics: Option<Vec<ShareOffsetsTopic>> [0.., nullable 0],
    }
    /// Partitions of one topic.
    pub struct ShareOffsetsTopic {
        topic_name: String [0..],
        partitions: Vec<i32> [0..],
    }
    /// How far they have come.
    pub struct DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<GroupProgress> [0..],
    }
    /// One group.
    pub struct GroupProgress {
        group_id: String [0..],
        topics: Vec<TopicProgress> [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }
    /// Partitions of one topic.
    pub struct TopicProgress {
        topic_name: String [0..],
        topic_id: Uuid [0..],
        partitions: Vec<PartitionProgress> [0..],
    }
    /// One partition.
    pub struct PartitionProgress {
        partition_index: i32 [0..],
        start_offset: i64 [0..],
        leader_epoch: i32 [0..],
        lag: i64 [1..] = -1,
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }

    /// Sets where a group without members goes on.
    pub struct AlterShareGroupOffsetsRequest {
        group_id: String [0..],
        topics: Vec<ShareStartTopic> [0..],
    }
    /// Partitions of one topic.
    pub struct ShareStartTopic {
        topic_name: String [0..],
        partitions: Vec<ShareStart> [0..],
    }
    /// One partition.
    pub struct ShareStart {
        partition_index: i32 [0..],
        start_offset: i64 [0..],
    }
    /// What was set.
    pub struct AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        responses: Vec<AlteredShareTopic> [0..],
    }
    /// Partitions of one topic.
    pub struct AlteredShareTopic {
        topic_name: String [0..],
        topic_id: Uuid [0..],
        partitions: Vec<AlteredShareStart> [0..],
    }
    /// One partition.
    pub struct AlteredShareStart {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }

    /// Lets a group without members forget topics.
    pub struct DeleteShareGroupOffsetsRequest {
        group_id: String [0..],
        topics: Vec<ShareTopicName> [0..],
    }
    /// One topic.
    pub struct ShareTopicName {
        topic_name: String [0..],
    }
    /// What was forgotten.
    pub struct DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        responses: Vec<DeletedShareTopic> [0..],
    }
    /// One topic.
    pub struct DeletedShareTopic {
        topic_name: String [0..],
        topic_id: Uuid [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }
}
