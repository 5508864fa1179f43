//! The settings of topics and consumer groups.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Where the bytes of a topic live and when its records are acknowledged, when the topic's own
        /// configuration (thetis.profile) does not say.
        topic_profile: Profile { key: "topic.profile", flag: "topic-profile", default: "WAL_ONLY" }

        /// Partitions of a topic created without a number (`num.partitions`). Apache Kafka's own default is 1; the
        /// suites of its clients expect 4, which also lets four consumers share a topic.
        topic_partitions: u32 {
            key: "topic.partitions", flag: "topic-partitions", default: "4", within: (1, 10_000),
        }

        /// Partitions of all topics together, beyond which no more are created. Each takes 2 to 4 KiB of memory.
        topic_partitions_total_max: u32 {
            key: "topic.partitions_total_max", flag: "topic-partitions-total-max", default: "200000",
            within: (1, 100_000_000),
        }

        /// Whether producing to or asking for an unknown topic creates it (`auto.create.topics.enable`).
        topic_auto_create: bool { key: "topic.auto_create", flag: "topic-auto-create", default: "true" }

        /// Largest record batch a topic takes unless its own configuration says otherwise (`message.max.bytes`).
        topic_message_bytes_max: ByteSize {
            key: "topic.message_bytes_max", flag: "topic-message-bytes-max", default: "1048588B",
            within: (ByteSize(1024), ByteSize::mib(1024)),
        }

        /// How long records are kept unless the topic's own configuration says otherwise (`log.retention.ms`,
        /// `log.retention.hours`).
        topic_retention: Retention {
            key: "topic.retention", flag: "topic-retention", default: "7d",
            within: (Retention::For(Duration::from_secs(1)), Retention::Forever),
        }

        /// Bytes that each partition keeps unless the topic's own configuration says otherwise (`log.retention.bytes`); 0 for no
        /// limit.
        topic_retention_bytes: ByteSize {
            key: "topic.retention_bytes", flag: "topic-retention-bytes", default: "0B",
            within: (ByteSize(0), ByteSize::mib(1 << 30)),
        }

        /// How long a deleted topic and deleted records can be restored, unless the topic's own configuration says otherwise
        /// (`thetis.undo.ms`). They keep their space meanwhile, unless a disk is short of it.
        topic_undo: Duration {
            key: "topic.undo", flag: "topic-undo", default: "0ms",
            within: (Duration::ZERO, Duration::from_secs(365 * 86_400)),
        }

        /// Replicas that must have a record before it is acknowledged, unless the topic's own configuration says otherwise
        /// (`min.insync.replicas`).
        topic_min_insync_replicas: u32 {
            key: "topic.min_insync_replicas", flag: "topic-min-insync-replicas", default: "1", within: (1, 3),
        }

        /// How long a new consumer group waits for more members before its first assignment
        /// (`group.initial.rebalance.delay.ms`). Longer avoids a rebalance for each member of a large group, shorter starts a small one sooner.
        group_rebalance_delay: Duration {
            key: "group.rebalance_delay", flag: "group-rebalance-delay", default: "3s",
            within: (Duration::ZERO, Duration::from_secs(300)),
        }

        /// Shortest session timeout that a member of a consumer group may ask for (`group.min.session.timeout.ms`). A
        /// shorter timeout detects dead members sooner, but also removes members that only paused.
        group_session_timeout_min: Duration {
            key: "group.session_timeout_min", flag: "group-session-timeout-min", default: "6s",
            within: (Duration::from_millis(1), Duration::from_secs(1_800)),
        }

        /// Longest session timeout that a member of a consumer group may ask for (`group.max.session.timeout.ms`). A
        /// longer timeout lets static members be absent longer without a rebalance.
        group_session_timeout_max: Duration {
            key: "group.session_timeout_max", flag: "group-session-timeout-max", default: "30m",
            within: (Duration::from_millis(1), KAFKA_TIME_MAX),
        }

        /// Time between heartbeats in groups with `group.protocol=consumer` that set none
        /// (`group.consumer.heartbeat.interval.ms`). Shorter moves partitions sooner.
        group_consumer_heartbeat_interval: Duration {
            key: "group.consumer_heartbeat_interval", flag: "group-consumer-heartbeat-interval", default: "5s",
            within: (Duration::from_millis(10), Duration::from_secs(30)),
        }

        /// Session timeout of such groups that set none (`group.consumer.session.timeout.ms`).
        group_consumer_session_timeout: Duration {
            key: "group.consumer_session_timeout", flag: "group-consumer-session-timeout", default: "45s",
            within: (Duration::from_millis(100), KAFKA_TIME_MAX),
        }

        /// Shortest session timeout that can be set for such a group (`group.consumer.min.session.timeout.ms`).
        group_consumer_session_timeout_min: Duration {
            key: "group.consumer_session_timeout_min", flag: "group-consumer-session-timeout-min", default: "45s",
            within: (Duration::from_millis(100), KAFKA_TIME_MAX),
        }

        /// Longest session timeout that can be set for such a group (`group.consumer.max.session.timeout.ms`).
        group_consumer_session_timeout_max: Duration {
            key: "group.consumer_session_timeout_max", flag: "group-consumer-session-timeout-max", default: "1m",
            within: (Duration::from_millis(100), KAFKA_TIME_MAX),
        }

        /// Members of one group (`group.max.size`, `group.consumer.max.size`).
        group_size_max: u32 {
            key: "group.size_max", flag: "group-size-max", default: "10000", within: (1, 1_000_000),
        }

        /// How long a group keeps its committed offsets once it has no members (`offsets.retention.minutes`).
        group_offsets_retention: Duration {
            key: "group.offsets_retention", flag: "group-offsets-retention", default: "7d",
            within: (Duration::from_secs(1), Duration::from_secs(36_500 * 86_400)),
        }

        /// Whether consumers without a committed offset may start although damage may have destroyed that offset. Otherwise they wait.
        group_skip_lost_offsets: bool {
            key: "group.skip_lost_offsets", flag: "group-skip-lost-offsets", default: "false",
        }

        /// Largest text that can be committed with an offset (`offset.metadata.max.bytes`).
        group_offset_metadata_bytes_max: ByteSize {
            key: "group.offset_metadata_bytes_max", flag: "group-offset-metadata-bytes-max", default: "4KiB",
            within: (ByteSize(0), ByteSize(32_767)),
        }
    } };
}

pub(super) use rows;
