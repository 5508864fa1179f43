//! What commands about transactions say.

use super::ServerError;

messages! {
    /// Begins a transaction. The protocol calls the time-out seconds, but clients and brokers mean milliseconds.
    NewTransaction {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, optional, tag = "2")]
        timeout_ms: Option<u64>,
    }

    /// A transaction is going to write to these partitions.
    AddPartitions {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, optional, tag = "2")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "3")]
        txnid_most_bits: Option<u64>,
        #[prost(string, repeated, tag = "4")]
        partitions: Vec<String>,
    }

    /// A subscription of a partition.
    SubscriptionName {
        #[prost(string, required, tag = "1")]
        topic: String,
        #[prost(string, required, tag = "2")]
        subscription: String,
    }

    /// A transaction is going to acknowledge messages of these subscriptions.
    AddSubscriptions {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, optional, tag = "2")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "3")]
        txnid_most_bits: Option<u64>,
        #[prost(message, repeated, tag = "4")]
        subscriptions: Vec<SubscriptionName>,
    }

    /// Commits or aborts a transaction.
    EndTransaction {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, optional, tag = "2")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "3")]
        txnid_most_bits: Option<u64>,
        #[prost(bool, optional, tag = "4")]
        aborts: Option<bool>,
    }

    /// The answer to each of these requests.
    TransactionResponse {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, optional, tag = "2")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "3")]
        txnid_most_bits: Option<u64>,
        #[prost(enumeration = "ServerError", optional, tag = "4")]
        error: Option<i32>,
        #[prost(string, optional, tag = "5")]
        message: Option<String>,
    }
}
