//! What commands say, as protobuf messages. What this server does not use is left out: unknown fields are passed over.

use thetis_records::pulsar::KeyValue;

use super::{AccessMode, ServerError, SubscriptionType};

thetis_types::protobuf_messages! {
    /// What the values of a topic look like.
    Schema {
        required string name = 1;
        required bytes schema_data = 3;
        required int32 r#type = 4;
        repeated message KeyValue properties = 5;
    }

    /// A message, or a place between messages.
    MessageId {
        required uint64 ledger = 1;
        required uint64 entry = 2;
        optional int32 partition = 3;
        optional int32 batch_index = 4;
        repeated int64 ack_set = 5 [packed = "false"];
        optional int32 batch_size = 6;
        optional message Box<MessageId> first_chunk = 7;
    }

    /// A client introduces itself.
    Connect {
        required string client_version = 1;
        optional bytes auth_data = 3;
        optional int32 protocol_version = 4;
        optional string auth_method_name = 5;
        optional string original_principal = 7;
        optional message FeatureFlags feature_flags = 10;
    }

    /// The answer to it.
    Connected {
        required string server_version = 1;
        optional int32 protocol_version = 2;
        optional int32 max_message_size = 3;
        optional message FeatureFlags feature_flags = 4;
    }

    /// By what somebody proves who they are.
    AuthData {
        optional string auth_method_name = 1;
        optional bytes auth_data = 2;
    }

    /// A client proves once more who it is.
    AuthResponse {
        optional string client_version = 1;
        optional message AuthData response = 2;
    }

    /// Which keys a consumer wants.
    KeySharedMeta {
        required int32 mode = 1;
        repeated message IntRange hash_ranges = 3;
    }

    /// A new consumer.
    Subscribe {
        required string topic = 1;
        required string subscription = 2;
        required enum SubscriptionType sub_type = 3;
        required uint64 consumer_id = 4;
        required uint64 request_id = 5;
        optional string consumer_name = 6;
        optional int32 priority_level = 7;
        optional bool durable = 8 [default = "true"];
        optional message MessageId start_message_id = 9;
        repeated message KeyValue metadata = 10;
        optional bool read_compacted = 11;
        optional message Schema schema = 12;
        optional int32 initial_position = 13;
        optional bool force_topic_creation = 15 [default = "true"];
        optional uint64 start_message_rollback_duration_sec = 16;
        optional message KeySharedMeta key_shared_meta = 17;
        repeated message KeyValue subscription_properties = 18;
        optional uint64 consumer_epoch = 19;
    }

    /// A question about partitions.
    PartitionMetadata {
        required string topic = 1;
        required uint64 request_id = 2;
        optional bool may_create = 6;
    }

    /// The answer to it.
    PartitionMetadataResponse {
        optional uint32 partitions = 1;
        required uint64 request_id = 2;
        optional int32 response = 3;
        optional enum ServerError error = 4;
        optional string message = 5;
    }

    /// Who serves a topic?
    LookupTopic {
        required string topic = 1;
        required uint64 request_id = 2;
        optional bool authoritative = 3;
        optional string advertised_listener_name = 7;
    }

    /// The answer to it.
    LookupTopicResponse {
        optional string broker_service_url = 1;
        optional string broker_service_url_tls = 2;
        optional int32 response = 3;
        required uint64 request_id = 4;
        optional bool authoritative = 5;
        optional enum ServerError error = 6;
        optional string message = 7;
        optional bool proxy_through_service_url = 8;
    }

    /// A new producer.
    Producer {
        required string topic = 1;
        required uint64 producer_id = 2;
        required uint64 request_id = 3;
        optional string producer_name = 4;
        optional bool encrypted = 5;
        repeated message KeyValue metadata = 6;
        optional message Schema schema = 7;
        optional uint64 epoch = 8;
        optional bool user_provided_producer_name = 9 [default = "true"];
        optional enum AccessMode producer_access_mode = 10;
        optional uint64 topic_epoch = 11;
        optional string initial_subscription_name = 13;
    }

    /// Where a message is.
    SendReceipt {
        required uint64 producer_id = 1;
        required uint64 sequence_id = 2;
        optional message MessageId message_id = 3;
        optional uint64 highest_sequence_id = 4;
    }

    /// Why a message was not taken.
    SendError {
        required uint64 producer_id = 1;
        required uint64 sequence_id = 2;
        required enum ServerError error = 3;
        required string message = 4;
    }

    /// A message for a consumer; it follows.
    Message {
        required uint64 consumer_id = 1;
        required message MessageId message_id = 2;
        optional uint32 redelivery_count = 3;
        repeated int64 ack_set = 4 [packed = "false"];
        optional uint64 consumer_epoch = 5;
    }

    /// Messages are finished.
    Ack {
        required uint64 consumer_id = 1;
        required int32 ack_type = 2;
        repeated message MessageId message_id = 3;
        optional uint64 txnid_least_bits = 6;
        optional uint64 txnid_most_bits = 7;
        optional uint64 request_id = 8;
    }

    /// That is durable.
    AckResponse {
        required uint64 consumer_id = 1;
        optional uint64 txnid_least_bits = 2;
        optional uint64 txnid_most_bits = 3;
        optional enum ServerError error = 4;
        optional string message = 5;
        optional uint64 request_id = 6;
    }

    /// Sets a subscription to another place.
    Seek {
        required uint64 consumer_id = 1;
        required uint64 request_id = 2;
        optional message MessageId message_id = 3;
        optional uint64 message_publish_time = 4;
    }

    /// Messages are to come again.
    Redeliver {
        required uint64 consumer_id = 1;
        repeated message MessageId message_ids = 2;
        optional uint64 consumer_epoch = 3;
    }

    /// A request was done.
    Success {
        required uint64 request_id = 1;
        optional message Schema schema = 2;
    }

    /// A producer may write.
    ProducerSuccess {
        required uint64 request_id = 1;
        required string producer_name = 2;
        optional int64 last_sequence_id = 3;
        optional bytes schema_version = 4;
        optional uint64 topic_epoch = 5;
        optional bool producer_ready = 6;
    }

    /// A request was refused.
    Error {
        required uint64 request_id = 1;
        required enum ServerError error = 2;
        required string message = 3;
    }

    /// What the server knows of a consumer.
    ConsumerStatsResponse {
        required uint64 request_id = 1;
        optional enum ServerError error_code = 2;
        optional string error_message = 3;
        optional double rate_out = 4;
        optional double throughput_out = 5;
        optional double rate_redeliver = 6;
        optional string consumer_name = 7;
        optional uint64 available_permits = 8;
        optional uint64 unacked_messages = 9;
        optional bool is_blocked = 10;
        optional string address = 11;
        optional string connected_since = 12;
        optional string r#type = 13;
        optional double rate_expired = 14;
        optional uint64 backlog = 15;
    }

    /// The last message of a topic, and how far the subscription is.
    LastMessageIdResponse {
        required message MessageId last_message_id = 1;
        required uint64 request_id = 2;
        optional message MessageId consumer_mark_delete_position = 3;
    }

    /// Which topics has a namespace?
    GetTopics {
        required uint64 request_id = 1;
        required string namespace = 2;
        optional int32 mode = 3;
    }

    /// The answer to it.
    GetTopicsResponse {
        required uint64 request_id = 1;
        repeated string topics = 2;
        optional bool filtered = 3;
        optional string topics_hash = 4;
        optional bool changed = 5;
    }

    /// What do the values of a topic look like?
    GetSchema {
        required uint64 request_id = 1;
        required string topic = 2;
        optional bytes schema_version = 3;
    }

    /// The answer to it.
    GetSchemaResponse {
        required uint64 request_id = 1;
        optional enum ServerError error_code = 2;
        optional string error_message = 3;
        optional message Schema schema = 4;
        optional bytes schema_version = 5;
    }

    /// A producer writes values of a form that may be new.
    GetOrCreateSchema {
        required uint64 request_id = 1;
        required string topic = 2;
        required message Schema schema = 3;
    }

    /// The answer to it.
    GetOrCreateSchemaResponse {
        required uint64 request_id = 1;
        optional enum ServerError error_code = 2;
        optional string error_message = 3;
        optional bytes schema_version = 4;
    }

    /// A producer or a consumer ends; from the server, it has to connect again.
    Close {
        required uint64 id = 1;
        required uint64 request_id = 2;
        optional string assigned_url = 3;
        optional string assigned_url_tls = 4;
    }

    /// Asks a client to prove once more who it is.
    AuthChallenge {
        optional message AuthData challenge = 2;
    }
    /// Numbers, both ends included.
    #[derive(Copy)]
    IntRange {
        required int32 start = 1;
        required int32 end = 2;
    }

    /// What a side can do.
    #[derive(Copy)]
    FeatureFlags {
        optional bool supports_auth_refresh = 1;
        optional bool supports_broker_entry_metadata = 2;
        optional bool supports_partial_producer = 3;
        optional bool supports_topic_watchers = 4;
        optional bool supports_metadata_without_creation = 5;
    }

    /// A message, which follows.
    #[derive(Copy)]
    Send {
        required uint64 producer_id = 1;
        required uint64 sequence_id = 2;
        optional int32 num_messages = 3;
        optional uint64 txnid_least_bits = 4;
        optional uint64 txnid_most_bits = 5;
        optional uint64 highest_sequence_id = 6;
    }

    /// A consumer has room for more messages.
    #[derive(Copy)]
    Flow {
        required uint64 consumer_id = 1;
        required uint32 permits = 2;
    }

    /// A request about a consumer.
    #[derive(Copy)]
    OfConsumer {
        required uint64 consumer_id = 1;
        required uint64 request_id = 2;
        optional bool force = 3;
    }

    /// A question for figures about a consumer.
    #[derive(Copy)]
    ConsumerStats {
        required uint64 request_id = 1;
        required uint64 consumer_id = 4;
    }

    /// A topic was terminated, and the consumer has everything.
    #[derive(Copy)]
    ReachedEnd {
        required uint64 consumer_id = 1;
    }

    /// Whether a consumer gets messages now.
    #[derive(Copy)]
    ActiveConsumerChange {
        required uint64 consumer_id = 1;
        optional bool is_active = 2;
    }

    /// Nothing to say.
    #[derive(Copy)]
    Nothing {}

    /// Any request of which only the number matters.
    #[derive(Copy)]
    Numbered {
        required uint64 request_id = 1;
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use crate::wire::{MessageId, Subscribe};

    #[test]
    fn labels_tags_and_options_reach_the_encoding() {
        let id = MessageId { entry: 7, ack_set: vec![1, 2], ..MessageId::default() };
        assert_eq!(id.encode_to_vec(), [1 << 3, 0, 2 << 3, 7, 5 << 3, 1, 5 << 3, 2]);
        assert!(Subscribe::default().durable());
    }
}
