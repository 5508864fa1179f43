//! What commands about transactions say.

use super::ServerError;

thetis_types::protobuf_messages! {
    /// Begins a transaction. The protocol calls the time-out seconds, but clients and brokers mean milliseconds.
    NewTransaction {
        required uint64 request_id = 1;
        optional uint64 timeout_ms = 2;
    }

    /// A transaction is going to write to these partitions.
    AddPartitions {
        required uint64 request_id = 1;
        optional uint64 txnid_least_bits = 2;
        optional uint64 txnid_most_bits = 3;
        repeated string partitions = 4;
    }

    /// A subscription of a partition.
    SubscriptionName {
        required string topic = 1;
        required string subscription = 2;
    }

    /// A transaction is going to acknowledge messages of these subscriptions.
    AddSubscriptions {
        required uint64 request_id = 1;
        optional uint64 txnid_least_bits = 2;
        optional uint64 txnid_most_bits = 3;
        repeated message SubscriptionName subscriptions = 4;
    }

    /// Commits or aborts a transaction.
    EndTransaction {
        required uint64 request_id = 1;
        optional uint64 txnid_least_bits = 2;
        optional uint64 txnid_most_bits = 3;
        optional bool aborts = 4;
    }

    /// The answer to each of these requests.
    TransactionResponse {
        required uint64 request_id = 1;
        optional uint64 txnid_least_bits = 2;
        optional uint64 txnid_most_bits = 3;
        optional enum ServerError error = 4;
        optional string message = 5;
    }
}
