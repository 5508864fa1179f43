//! What commands say that watch the topics of a namespace.

thetis_types::protobuf_messages! {
    /// Asks for the topics that match a pattern, now and whenever they change.
    WatchTopics {
        required uint64 request_id = 1;
        required uint64 watcher_id = 2;
        required string namespace = 3;
        required string pattern = 4;
    }

    /// The answer to it.
    WatchTopicsSuccess {
        required uint64 request_id = 1;
        required uint64 watcher_id = 2;
        repeated string topics = 3;
        required string topics_hash = 4;
    }

    /// Topics were created or deleted.
    WatchTopicsUpdate {
        required uint64 watcher_id = 1;
        repeated string new_topics = 2;
        repeated string deleted_topics = 3;
        required string topics_hash = 4;
    }

    /// Ends a watcher.
    WatchTopicsClose {
        required uint64 request_id = 1;
        required uint64 watcher_id = 2;
    }
}
