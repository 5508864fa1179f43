//! What commands say, as protobuf messages. What this server does not use is left out: unknown fields are passed over.

use bytes::Bytes;
use thetis_records::pulsar::KeyValue;

use super::{AccessMode, ServerError, SubscriptionType};

/// Declares protobuf messages, whose fields are all public.
macro_rules! messages {
    ($($(#[doc = $doc:literal])+ $name:ident { $($(#[$meta:meta])* $field:ident: $type:ty,)* })+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Clone, PartialEq, prost::Message)]
            #[expect(missing_docs, reason = "names of the protocol")]
            pub struct $name {
                $($(#[$meta])* pub $field: $type,)*
            }
        )+
    };
}

/// The same for messages without text, bytes or lists.
macro_rules! small_messages {
    ($($(#[doc = $doc:literal])+ $name:ident { $($(#[$meta:meta])* $field:ident: $type:ty,)* })+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Clone, Copy, PartialEq, prost::Message)]
            #[allow(missing_docs, reason = "names of the protocol; one has none")]
            pub struct $name {
                $($(#[$meta])* pub $field: $type,)*
            }
        )+
    };
}

messages! {
    /// What the values of a topic look like.
    Schema {
        #[prost(string, required, tag = "1")]
        name: String,
        #[prost(bytes = "bytes", required, tag = "3")]
        schema_data: Bytes,
        #[prost(int32, required, tag = "4")]
        r#type: i32,
        #[prost(message, repeated, tag = "5")]
        properties: Vec<KeyValue>,
    }

    /// A message, or a place between messages.
    MessageId {
        #[prost(uint64, required, tag = "1")]
        ledger: u64,
        #[prost(uint64, required, tag = "2")]
        entry: u64,
        #[prost(int32, optional, tag = "3")]
        partition: Option<i32>,
        #[prost(int32, optional, tag = "4")]
        batch_index: Option<i32>,
        #[prost(int64, repeated, packed = "false", tag = "5")]
        ack_set: Vec<i64>,
        #[prost(int32, optional, tag = "6")]
        batch_size: Option<i32>,
        #[prost(message, optional, boxed, tag = "7")]
        first_chunk: Option<Box<MessageId>>,
    }

    /// A client introduces itself.
    Connect {
        #[prost(string, required, tag = "1")]
        client_version: String,
        #[prost(bytes = "bytes", optional, tag = "3")]
        auth_data: Option<Bytes>,
        #[prost(int32, optional, tag = "4")]
        protocol_version: Option<i32>,
        #[prost(string, optional, tag = "5")]
        auth_method_name: Option<String>,
        #[prost(string, optional, tag = "7")]
        original_principal: Option<String>,
        #[prost(message, optional, tag = "10")]
        feature_flags: Option<FeatureFlags>,
    }

    /// The answer to it.
    Connected {
        #[prost(string, required, tag = "1")]
        server_version: String,
        #[prost(int32, optional, tag = "2")]
        protocol_version: Option<i32>,
        #[prost(int32, optional, tag = "3")]
        max_message_size: Option<i32>,
        #[prost(message, optional, tag = "4")]
        feature_flags: Option<FeatureFlags>,
    }

    /// By what somebody proves who they are.
    AuthData {
        #[prost(string, optional, tag = "1")]
        auth_method_name: Option<String>,
        #[prost(bytes = "bytes", optional, tag = "2")]
        auth_data: Option<Bytes>,
    }

    /// A client proves once more who it is.
    AuthResponse {
        #[prost(string, optional, tag = "1")]
        client_version: Option<String>,
        #[prost(message, optional, tag = "2")]
        response: Option<AuthData>,
    }

    /// Which keys a consumer wants.
    KeySharedMeta {
        #[prost(int32, required, tag = "1")]
        mode: i32,
        #[prost(message, repeated, tag = "3")]
        hash_ranges: Vec<IntRange>,
    }

    /// A new consumer.
    Subscribe {
        #[prost(string, required, tag = "1")]
        topic: String,
        #[prost(string, required, tag = "2")]
        subscription: String,
        #[prost(enumeration = "SubscriptionType", required, tag = "3")]
        sub_type: i32,
        #[prost(uint64, required, tag = "4")]
        consumer_id: u64,
        #[prost(uint64, required, tag = "5")]
        request_id: u64,
        #[prost(string, optional, tag = "6")]
        consumer_name: Option<String>,
        #[prost(int32, optional, tag = "7")]
        priority_level: Option<i32>,
        #[prost(bool, optional, tag = "8", default = "true")]
        durable: Option<bool>,
        #[prost(message, optional, tag = "9")]
        start_message_id: Option<MessageId>,
        #[prost(message, repeated, tag = "10")]
        metadata: Vec<KeyValue>,
        #[prost(bool, optional, tag = "11")]
        read_compacted: Option<bool>,
        #[prost(message, optional, tag = "12")]
        schema: Option<Schema>,
        #[prost(int32, optional, tag = "13")]
        initial_position: Option<i32>,
        #[prost(bool, optional, tag = "15", default = "true")]
        force_topic_creation: Option<bool>,
        #[prost(uint64, optional, tag = "16")]
        start_message_rollback_duration_sec: Option<u64>,
        #[prost(message, optional, tag = "17")]
        key_shared_meta: Option<KeySharedMeta>,
        #[prost(message, repeated, tag = "18")]
        subscription_properties: Vec<KeyValue>,
        #[prost(uint64, optional, tag = "19")]
        consumer_epoch: Option<u64>,
    }

    /// A question about partitions.
    PartitionMetadata {
        #[prost(string, required, tag = "1")]
        topic: String,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(bool, optional, tag = "6")]
        may_create: Option<bool>,
    }

    /// The answer to it.
    PartitionMetadataResponse {
        #[prost(uint32, optional, tag = "1")]
        partitions: Option<u32>,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(int32, optional, tag = "3")]
        response: Option<i32>,
        #[prost(enumeration = "ServerError", optional, tag = "4")]
        error: Option<i32>,
        #[prost(string, optional, tag = "5")]
        message: Option<String>,
    }

    /// Who serves a topic?
    LookupTopic {
        #[prost(string, required, tag = "1")]
        topic: String,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(string, optional, tag = "7")]
        advertised_listener_name: Option<String>,
    }

    /// The answer to it.
    LookupTopicResponse {
        #[prost(string, optional, tag = "1")]
        broker_service_url: Option<String>,
        #[prost(string, optional, tag = "2")]
        broker_service_url_tls: Option<String>,
        #[prost(int32, optional, tag = "3")]
        response: Option<i32>,
        #[prost(uint64, required, tag = "4")]
        request_id: u64,
        #[prost(bool, optional, tag = "5")]
        authoritative: Option<bool>,
        #[prost(enumeration = "ServerError", optional, tag = "6")]
        error: Option<i32>,
        #[prost(string, optional, tag = "7")]
        message: Option<String>,
        #[prost(bool, optional, tag = "8")]
        proxy_through_service_url: Option<bool>,
    }

    /// A new producer.
    Producer {
        #[prost(string, required, tag = "1")]
        topic: String,
        #[prost(uint64, required, tag = "2")]
        producer_id: u64,
        #[prost(uint64, required, tag = "3")]
        request_id: u64,
        #[prost(string, optional, tag = "4")]
        producer_name: Option<String>,
        #[prost(bool, optional, tag = "5")]
        encrypted: Option<bool>,
        #[prost(message, repeated, tag = "6")]
        metadata: Vec<KeyValue>,
        #[prost(message, optional, tag = "7")]
        schema: Option<Schema>,
        #[prost(uint64, optional, tag = "8")]
        epoch: Option<u64>,
        #[prost(bool, optional, tag = "9", default = "true")]
        user_provided_producer_name: Option<bool>,
        #[prost(enumeration = "AccessMode", optional, tag = "10")]
        producer_access_mode: Option<i32>,
        #[prost(uint64, optional, tag = "11")]
        topic_epoch: Option<u64>,
        #[prost(string, optional, tag = "13")]
        initial_subscription_name: Option<String>,
    }

    /// Where a message is.
    SendReceipt {
        #[prost(uint64, required, tag = "1")]
        producer_id: u64,
        #[prost(uint64, required, tag = "2")]
        sequence_id: u64,
        #[prost(message, optional, tag = "3")]
        message_id: Option<MessageId>,
        #[prost(uint64, optional, tag = "4")]
        highest_sequence_id: Option<u64>,
    }

    /// Why a message was not taken.
    SendError {
        #[prost(uint64, required, tag = "1")]
        producer_id: u64,
        #[prost(uint64, required, tag = "2")]
        sequence_id: u64,
        #[prost(enumeration = "ServerError", required, tag = "3")]
        error: i32,
        #[prost(string, required, tag = "4")]
        message: String,
    }

    /// A message for a consumer; it follows.
    Message {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(message, required, tag = "2")]
        message_id: MessageId,
        #[prost(uint32, optional, tag = "3")]
        redelivery_count: Option<u32>,
        #[prost(int64, repeated, packed = "false", tag = "4")]
        ack_set: Vec<i64>,
        #[prost(uint64, optional, tag = "5")]
        consumer_epoch: Option<u64>,
    }

    /// Messages are finished.
    Ack {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(int32, required, tag = "2")]
        ack_type: i32,
        #[prost(message, repeated, tag = "3")]
        message_id: Vec<MessageId>,
        #[prost(uint64, optional, tag = "6")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "7")]
        txnid_most_bits: Option<u64>,
        #[prost(uint64, optional, tag = "8")]
        request_id: Option<u64>,
    }

    /// That is durable.
    AckResponse {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(uint64, optional, tag = "2")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "3")]
        txnid_most_bits: Option<u64>,
        #[prost(enumeration = "ServerError", optional, tag = "4")]
        error: Option<i32>,
        #[prost(string, optional, tag = "5")]
        message: Option<String>,
        #[prost(uint64, optional, tag = "6")]
        request_id: Option<u64>,
    }

    /// Sets a subscription to another place.
    Seek {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(message, optional, tag = "3")]
        message_id: Option<MessageId>,
        #[prost(uint64, optional, tag = "4")]
        message_publish_time: Option<u64>,
    }

    /// Messages are to come again.
    Redeliver {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(message, repeated, tag = "2")]
        message_ids: Vec<MessageId>,
        #[prost(uint64, optional, tag = "3")]
        consumer_epoch: Option<u64>,
    }

    /// A request was done.
    Success {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(message, optional, tag = "2")]
        schema: Option<Schema>,
    }

    /// A producer may write.
    ProducerSuccess {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(string, required, tag = "2")]
        producer_name: String,
        #[prost(int64, optional, tag = "3")]
        last_sequence_id: Option<i64>,
        #[prost(bytes = "bytes", optional, tag = "4")]
        schema_version: Option<Bytes>,
        #[prost(uint64, optional, tag = "5")]
        topic_epoch: Option<u64>,
        #[prost(bool, optional, tag = "6")]
        producer_ready: Option<bool>,
    }

    /// A request was refused.
    Error {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(enumeration = "ServerError", required, tag = "2")]
        error: i32,
        #[prost(string, required, tag = "3")]
        message: String,
    }

    /// What the server knows of a consumer.
    ConsumerStatsResponse {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(enumeration = "ServerError", optional, tag = "2")]
        error_code: Option<i32>,
        #[prost(string, optional, tag = "3")]
        error_message: Option<String>,
        #[prost(double, optional, tag = "4")]
        rate_out: Option<f64>,
        #[prost(double, optional, tag = "5")]
        throughput_out: Option<f64>,
        #[prost(double, optional, tag = "6")]
        rate_redeliver: Option<f64>,
        #[prost(string, optional, tag = "7")]
        consumer_name: Option<String>,
        #[prost(uint64, optional, tag = "8")]
        available_permits: Option<u64>,
        #[prost(uint64, optional, tag = "9")]
        unacked_messages: Option<u64>,
        #[prost(bool, optional, tag = "10")]
        is_blocked: Option<bool>,
        #[prost(string, optional, tag = "11")]
        address: Option<String>,
        #[prost(string, optional, tag = "12")]
        connected_since: Option<String>,
        #[prost(string, optional, tag = "13")]
        r#type: Option<String>,
        #[prost(double, optional, tag = "14")]
        rate_expired: Option<f64>,
        #[prost(uint64, optional, tag = "15")]
        backlog: Option<u64>,
    }

    /// The last message of a topic, and how far the subscription is.
    LastMessageIdResponse {
        #[prost(message, required, tag = "1")]
        last_message_id: MessageId,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(message, optional, tag = "3")]
        consumer_mark_delete_position: Option<MessageId>,
    }

    /// Which topics has a namespace?
    GetTopics {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(string, required, tag = "2")]
        namespace: String,
        #[prost(int32, optional, tag = "3")]
        mode: Option<i32>,
    }

    /// The answer to it.
    GetTopicsResponse {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(string, repeated, tag = "2")]
        topics: Vec<String>,
        #[prost(bool, optional, tag = "3")]
        filtered: Option<bool>,
        #[prost(string, optional, tag = "4")]
        topics_hash: Option<String>,
        #[prost(bool, optional, tag = "5")]
        changed: Option<bool>,
    }

    /// What do the values of a topic look like?
    GetSchema {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(string, required, tag = "2")]
        topic: String,
        #[prost(bytes = "bytes", optional, tag = "3")]
        schema_version: Option<Bytes>,
    }

    /// The answer to it.
    GetSchemaResponse {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(enumeration = "ServerError", optional, tag = "2")]
        error_code: Option<i32>,
        #[prost(string, optional, tag = "3")]
        error_message: Option<String>,
        #[prost(message, optional, tag = "4")]
        schema: Option<Schema>,
        #[prost(bytes = "bytes", optional, tag = "5")]
        schema_version: Option<Bytes>,
    }

    /// A producer writes values of a form that may be new.
    GetOrCreateSchema {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(string, required, tag = "2")]
        topic: String,
        #[prost(message, required, tag = "3")]
        schema: Schema,
    }

    /// The answer to it.
    GetOrCreateSchemaResponse {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(enumeration = "ServerError", optional, tag = "2")]
        error_code: Option<i32>,
        #[prost(string, optional, tag = "3")]
        error_message: Option<String>,
        #[prost(bytes = "bytes", optional, tag = "4")]
        schema_version: Option<Bytes>,
    }

    /// A producer or a consumer ends; from the server, it has to connect again.
    Close {
        #[prost(uint64, required, tag = "1")]
        id: u64,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(string, optional, tag = "3")]
        assigned_url: Option<String>,
        #[prost(string, optional, tag = "4")]
        assigned_url_tls: Option<String>,
    }

    /// Asks a client to prove once more who it is.
    AuthChallenge {
        #[prost(message, optional, tag = "2")]
        challenge: Option<AuthData>,
    }
}

small_messages! {
    /// Numbers, both ends included.
    IntRange {
        #[prost(int32, required, tag = "1")]
        start: i32,
        #[prost(int32, required, tag = "2")]
        end: i32,
    }

    /// What a side can do.
    FeatureFlags {
        #[prost(bool, optional, tag = "1")]
        supports_auth_refresh: Option<bool>,
        #[prost(bool, optional, tag = "2")]
        supports_broker_entry_metadata: Option<bool>,
        #[prost(bool, optional, tag = "3")]
        supports_partial_producer: Option<bool>,
        #[prost(bool, optional, tag = "4")]
        supports_topic_watchers: Option<bool>,
        #[prost(bool, optional, tag = "5")]
        supports_metadata_without_creation: Option<bool>,
    }

    /// A message, which follows.
    Send {
        #[prost(uint64, required, tag = "1")]
        producer_id: u64,
        #[prost(uint64, required, tag = "2")]
        sequence_id: u64,
        #[prost(int32, optional, tag = "3")]
        num_messages: Option<i32>,
        #[prost(uint64, optional, tag = "4")]
        txnid_least_bits: Option<u64>,
        #[prost(uint64, optional, tag = "5")]
        txnid_most_bits: Option<u64>,
        #[prost(uint64, optional, tag = "6")]
        highest_sequence_id: Option<u64>,
    }

    /// A consumer has room for more messages.
    Flow {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(uint32, required, tag = "2")]
        permits: u32,
    }

    /// A request about a consumer.
    OfConsumer {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(uint64, required, tag = "2")]
        request_id: u64,
        #[prost(bool, optional, tag = "3")]
        force: Option<bool>,
    }

    /// A question for figures about a consumer.
    ConsumerStats {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, required, tag = "4")]
        consumer_id: u64,
    }

    /// A topic was terminated, and the consumer has everything.
    ReachedEnd {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
    }

    /// Whether a consumer gets messages now.
    ActiveConsumerChange {
        #[prost(uint64, required, tag = "1")]
        consumer_id: u64,
        #[prost(bool, optional, tag = "2")]
        is_active: Option<bool>,
    }

    /// Nothing to say.
    Nothing {}

    /// Any request of which only the number matters.
    Numbered {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
    }
}
