//! Transactions: what a transactional producer asks of its coordinator, what coordinators tell partitions, and what
//! operators ask about both.

use super::table::messages;
use super::{ErrorCode, PartitionOutcome, Uuid};

messages! {
    /// Adds partitions to the transaction of a producer; from version 4 on, of several, which only brokers send.
    pub struct AddPartitionsToTxnRequest {
        transactions: Vec<AddPartitionsToTxnTransaction> [4..],
        v3_and_below_transactional_id: String [0..=3],
        v3_and_below_producer_id: i64 [0..=3],
        v3_and_below_producer_epoch: i16 [0..=3],
        v3_and_below_topics: Vec<TxnTopic> [0..=3],
    }
    /// One transaction.
    pub struct AddPartitionsToTxnTransaction {
        transactional_id: String [4..],
        producer_id: i64 [4..],
        producer_epoch: i16 [4..],
        /// Ask only whether the partitions are in it.
        verify_only: bool [4..],
        topics: Vec<TxnTopic> [4..],
    }
    /// Partitions of one topic.
    pub struct TxnTopic {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }
    /// Which are in the transaction now.
    pub struct AddPartitionsToTxnResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [4..],
        results_by_transaction: Vec<AddPartitionsToTxnResult> [4..],
        results_by_topic_v3_and_below: Vec<TxnTopicResult> [0..=3],
    }
    /// Results of one transaction.
    pub struct AddPartitionsToTxnResult {
        transactional_id: String [4..],
        topic_results: Vec<TxnTopicResult> [4..],
    }
    /// Results in one topic.
    pub struct TxnTopicResult {
        name: String [0..],
        results_by_partition: Vec<TxnPartitionResult> [0..],
    }
    /// Result of one partition.
    pub struct TxnPartitionResult {
        partition_index: i32 [0..],
        partition_error_code: ErrorCode [0..],
    }

    /// Adds the offsets of a group to the transaction of a producer.
    pub struct AddOffsetsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        group_id: String [0..],
    }
    /// Whether they are in it.
    pub struct AddOffsetsToTxnResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
    }

    /// Ends the transaction of a producer.
    pub struct EndTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        /// True to commit, false to abort.
        committed: bool [0..],
    }
    /// Whether its end is decided.
    pub struct EndTxnResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        /// Who the producer is in its next transaction.
        producer_id: i64 [5..] = -1,
        producer_epoch: i16 [5..] = -1,
    }

    /// Writes into partitions that transactions have ended. From coordinators, and from operators for transactions that hang.
    pub struct WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker> [0..],
    }
    /// The end of one transaction.
    pub struct WritableTxnMarker {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        /// True when it was committed.
        transaction_result: bool [0..],
        topics: Vec<WritableTxnMarkerTopic> [0..],
        coordinator_epoch: i32 [0..],
        transaction_version: i8 [2..],
    }
    /// Partitions of one topic.
    pub struct WritableTxnMarkerTopic {
        name: String [0..],
        partition_indexes: Vec<i32> [0..],
    }
    /// Where it was written.
    pub struct WriteTxnMarkersResponse {
        markers: Vec<WrittenTxnMarker> [0..],
    }
    /// The end of one transaction.
    pub struct WrittenTxnMarker {
        producer_id: i64 [0..],
        topics: Vec<WrittenTxnMarkerTopic> [0..],
    }
    /// Results in one topic.
    pub struct WrittenTxnMarkerTopic {
        name: String [0..],
        partitions: Vec<PartitionOutcome> [0..],
    }

    /// Stores how far a group has read, if the transaction commits.
    pub struct TxnOffsetCommitRequest {
        transactional_id: String [0..],
        group_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        generation_id: i32 [3..] = -1,
        member_id: String [3..],
        group_instance_id: Option<String> [3.., nullable 3],
        topics: Vec<TxnOffsetCommitTopic> [0..],
    }
    /// Offsets in one topic.
    pub struct TxnOffsetCommitTopic {
        name: String [0..=5],
        topic_id: Uuid [6..],
        partitions: Vec<TxnOffsetCommitPartition> [0..],
    }
    /// Offset in one partition.
    pub struct TxnOffsetCommitPartition {
        partition_index: i32 [0..],
        committed_offset: i64 [0..],
        committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<String> [0.., nullable 0],
    }
    /// Which were stored.
    pub struct TxnOffsetCommitResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<TxnOffsetCommitTopicResponse> [0..],
    }
    /// Results in one topic.
    pub struct TxnOffsetCommitTopicResponse {
        name: String [0..=5],
        topic_id: Uuid [6..],
        partitions: Vec<PartitionOutcome> [0..],
    }

    /// Asks which producers write to partitions.
    pub struct DescribeProducersRequest {
        topics: Vec<DescribeProducersTopic> [0..],
    }
    /// Partitions of one topic.
    pub struct DescribeProducersTopic {
        name: String [0..],
        partition_indexes: Vec<i32> [0..],
    }
    /// Who writes.
    pub struct DescribeProducersResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<DescribeProducersTopicResponse> [0..],
    }
    /// Partitions of one topic.
    pub struct DescribeProducersTopicResponse {
        name: String [0..],
        partitions: Vec<DescribeProducersPartition> [0..],
    }
    /// Producers of one partition.
    pub struct DescribeProducersPartition {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        active_producers: Vec<ActiveProducer> [0..],
    }
    /// One producer.
    pub struct ActiveProducer {
        producer_id: i64 [0..],
        producer_epoch: i32 [0..],
        last_sequence: i32 [0..] = -1,
        last_timestamp: i64 [0..] = -1,
        coordinator_epoch: i32 [0..],
        /// First offset of its transaction; -1 outside of one.
        current_txn_start_offset: i64 [0..] = -1,
    }

    /// Asks for transactions in detail.
    pub struct DescribeTransactionsRequest {
        transactional_ids: Vec<String> [0..],
    }
    /// Transactions in detail.
    pub struct DescribeTransactionsResponse {
        throttle_time_ms: i32 [0..],
        transaction_states: Vec<DescribedTransaction> [0..],
    }
    /// One transactional id.
    pub struct DescribedTransaction {
        error_code: ErrorCode [0..],
        transactional_id: String [0..],
        transaction_state: String [0..],
        transaction_timeout_ms: i32 [0..],
        transaction_start_time_ms: i64 [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<DescribedTransactionTopic> [0..],
    }
    /// Partitions of one topic.
    pub struct DescribedTransactionTopic {
        topic: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// Asks for the transactional ids there are.
    pub struct ListTransactionsRequest {
        /// Empty for all.
        state_filters: Vec<String> [0..],
        /// Empty for all.
        producer_id_filters: Vec<i64> [0..],
        /// Only transactions that run longer, in milliseconds; -1 for all.
        duration_filter: i64 [1..] = -1,
        /// A regular expression; null or empty for all.
        transactional_id_pattern: Option<String> [2.., nullable 2],
    }
    /// The transactional ids there are.
    pub struct ListTransactionsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        /// Those of the filter that are no states.
        unknown_state_filters: Vec<String> [0..],
        transaction_states: Vec<ListedTransaction> [0..],
    }
    /// One transactional id.
    pub struct ListedTransaction {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        transaction_state: String [0..],
    }
}
