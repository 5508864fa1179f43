//! What commands say that watch the topics of a namespace.

messages! {
    /// Asks for the topics that match a pattern, now and whenever they change.
    WatchTopics {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, required, tag = "2")]
        watcher_id: u64,
        #[prost(string, required, tag = "3")]
        namespace: String,
        #[prost(string, required, tag = "4")]
        pattern: String,
    }

    /// The answer to it.
    WatchTopicsSuccess {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, required, tag = "2")]
        watcher_id: u64,
        #[prost(string, repeated, tag = "3")]
        topics: Vec<String>,
        #[prost(string, required, tag = "4")]
        topics_hash: String,
    }

    /// Topics were created or deleted.
    WatchTopicsUpdate {
        #[prost(uint64, required, tag = "1")]
        watcher_id: u64,
        #[prost(string, repeated, tag = "2")]
        new_topics: Vec<String>,
        #[prost(string, repeated, tag = "3")]
        deleted_topics: Vec<String>,
        #[prost(string, required, tag = "4")]
        topics_hash: String,
    }

    /// Ends a watcher.
    WatchTopicsClose {
        #[prost(uint64, required, tag = "1")]
        request_id: u64,
        #[prost(uint64, required, tag = "2")]
        watcher_id: u64,
    }
}
