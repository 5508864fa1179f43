//! ConsumerGroupHeartbeat and ConsumerGroupDescribe: groups of the consumer protocol (KIP-848).

use super::table::messages;
use super::{AUTHORIZED_OPERATIONS_UNKNOWN, ErrorCode, Uuid};

messages! {
    /// Joins a group, stays in it or leaves it. What is null is as the member said before.
    pub struct ConsumerGroupHeartbeatRequest {
        group_id: String [0..],
        member_id: String [0..],
        /// 0 to join, -1 to leave, -2 to leave and come back.
        member_epoch: i32 [0..],
        instance_id: Option<String> [0.., nullable 0],
        rack_id: Option<String> [0.., nullable 0],
        /// -1 if it did not change.
        rebalance_timeout_ms: i32 [0..] = -1,
        subscribed_topic_names: Option<Vec<String>> [0.., nullable 0],
        subscribed_topic_regex: Option<String> [1.., nullable 1],
        server_assignor: Option<String> [0.., nullable 0],
        topic_partitions: Option<Vec<ConsumerPartitions>> [0.., nullable 0],
    }
    /// Partitions of one topic.
    pub struct ConsumerPartitions {
        topic_id: Uuid [0..],
        partitions: Vec<i32> [0..],
    }
    /// Where the member is, and what it is to read.
    pub struct ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        member_id: Option<String> [0.., nullable 0],
        member_epoch: i32 [0..],
        heartbeat_interval_ms: i32 [0..],
        /// Null if it did not change.
        assignment: Option<ConsumerAssignment> [0.., nullable 0],
    }
    /// What a member is to read.
    pub struct ConsumerAssignment {
        topic_partitions: Vec<ConsumerPartitions> [0..],
    }

    /// Asks for groups in detail.
    pub struct ConsumerGroupDescribeRequest {
        group_ids: Vec<String> [0..],
        include_authorized_operations: bool [0..],
    }
    /// Groups in detail.
    pub struct ConsumerGroupDescribeResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<DescribedConsumerGroup> [0..],
    }
    /// One group in detail.
    pub struct DescribedConsumerGroup {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        group_id: String [0..],
        group_state: String [0..],
        group_epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor_name: String [0..],
        members: Vec<DescribedConsumer> [0..],
        authorized_operations: i32 [0..] = AUTHORIZED_OPERATIONS_UNKNOWN,
    }
    /// One member in detail.
    pub struct DescribedConsumer {
        member_id: String [0..],
        instance_id: Option<String> [0.., nullable 0],
        rack_id: Option<String> [0.., nullable 0],
        member_epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        subscribed_topic_names: Vec<String> [0..],
        subscribed_topic_regex: Option<String> [0.., nullable 0],
        assignment: DescribedAssignment [0..],
        target_assignment: DescribedAssignment [0..],
        /// 0 for the classic protocol, 1 for the consumer protocol, -1 unknown.
        member_type: i8 [1..] = -1,
    }
    /// What a member reads, or is to read.
    pub struct DescribedAssignment {
        topic_partitions: Vec<DescribedPartitions> [0..],
    }
    /// Partitions of one topic.
    pub struct DescribedPartitions {
        topic_id: Uuid [0..],
        topic_name: String [0..],
        partitions: Vec<i32> [0..],
    }
}
