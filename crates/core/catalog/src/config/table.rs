//! All settings of a topic. A setting with a row here is checked, stored and described, and if the row names a field,
//! [`TopicConfig`] has it. A new one also needs its cluster level in `support.rs`. Names, types and defaults are Apache Kafka's
//! (2.0 to 4.4), because tools read, change and write back all of them; ours begin with `thetis.`.

use thetis_types::{Durability, Profile};

use super::Allowed::{self, APlaceholder, AProfile, Any, AtLeast, Fraction, OneOf, SomeOf};
use super::ConfigKey;
use super::ConfigType::{Boolean, Double, Int, List, Long, String as Text};
use super::values::{Cleanup, Compression, Setting, TableMode, TimestampType, Validation};

/// The key of what retention does with old records.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The key of what an acknowledged record survives.
pub const DURABILITY: &str = "thetis.durability";
/// The key of the link that copies a topic, and of the topic that it copies.
pub const LINK: &str = "thetis.link";
/// The key of how much a partition keeps for the link of another site.
pub const LINK_HOLD_BYTES: &str = "thetis.link.hold.bytes";
/// The key of whether a topic of one partition has partitions for Pulsar clients.
pub const PARTITIONED: &str = "thetis.partitioned";
/// The key of where bytes live and when producers are acknowledged.
pub const PROFILE: &str = "thetis.profile";
/// The key of whether a topic is protected against deletion and truncation.
pub const PROTECTED: &str = "thetis.protected";
/// The key of how long a deleted topic and deleted records can be restored.
pub const UNDO_MS: &str = "thetis.undo.ms";
/// The key of the replicas of each partition that clients are told of.
pub const REPLICAS: &str = "thetis.replicas";
/// The key of whether Kafka's and Pulsar's clients have the same schemas.
pub const SCHEMA_SHARED: &str = "thetis.schema.shared";
/// The key of what of a new record must fit a schema.
pub const SCHEMA_VALIDATION: &str = "thetis.schema.validation";
/// The key of the records after which a topic of the text protocol begins another segment.
pub const SEGMENT_RECORDS: &str = "thetis.segment.records";
/// The key of whether a topic has a table, and the prefix of that table's other settings.
pub const TABLE: &str = "thetis.table";
/// The key of whether a table decodes the values that name no schema.
pub const ASSUME_LATEST: &str = "thetis.table.assume.latest";
/// The key of the Protobuf message of such values.
pub const ASSUME_MESSAGE: &str = "thetis.table.assume.message";
/// The key of what a connector sends for a value that it omits.
pub const PLACEHOLDER: &str = "thetis.table.placeholder";
/// The key of the age at which records go; -1 keeps them.
pub const RETENTION_MS: &str = "retention.ms";
/// The key of the bytes a partition keeps; -1 keeps all.
pub const RETENTION_BYTES: &str = "retention.bytes";

const MAX: &str = "9223372036854775807";
const BOOL: Allowed = OneOf(&["true", "false"]);

/// Makes [`KEYS`] and [`TopicConfig`] from rows of `name: type = default, allowed values, meaning => field`.
macro_rules! settings {
    ($($name:tt: $kind:ident = $default:expr, $allowed:expr, $doc:literal $(=> $field:ident: $type:ty)?;)+) => {
        /// All keys, by name.
        pub const KEYS: &[ConfigKey] = &[
            $(ConfigKey { name: $name, kind: $kind, default: $default, doc: $doc, allowed: $allowed }),+
        ];

        /// The keys that have a field of [`TopicConfig`].
        #[cfg(test)]
        pub(super) static WITH_FIELD: std::sync::LazyLock<Vec<&str>> = std::sync::LazyLock::new(|| {
            let rows = [$(($name, stringify!($($field)?))),+];
            rows.into_iter().filter(|(_, field)| !field.is_empty()).map(|(name, _)| name).collect()
        });

        /// The settings of a topic that have an effect, with defaults filled in. Parsed once for each change.
        #[derive(Clone, PartialEq, Debug)]
        #[non_exhaustive]
        pub struct TopicConfig {
            $($(#[doc = $doc] pub $field: $type,)?)+
        }

        impl TopicConfig {
            /// `set` gives the checked value of a key, if it has another than the table's default.
            pub(super) fn parse<'a>(set: impl Fn(&str) -> Option<&'a str>) -> TopicConfig {
                TopicConfig {
                    $($($field: Setting::of(set($name).unwrap_or($default)),)?)+
                }
            }
        }
    };
}

settings! {
    CLEANUP_POLICY: List = "delete", SomeOf(&["compact", "delete"]),
        "what retention does with old records"
        => cleanup: Cleanup;
    "compression.gzip.level": Int = "-1", AtLeast(-1),
        "level of gzip where the server compresses"
        => gzip_level: i64;
    "compression.lz4.level": Int = "9", AtLeast(1),
        "level of lz4 where the server compresses";
    "compression.type": Text = "producer", OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "codec of stored batches; `producer` stores them as they come"
        => compression: Compression;
    "compression.zstd.level": Int = "3", Any,
        "level of zstd where the server compresses"
        => zstd_level: i64;
    "delete.retention.ms": Long = "86400000", AtLeast(0),
        "how long tombstones of a compacted topic stay"
        => delete_retention_ms: i64;
    "errors.deadletterqueue.group.enable": Boolean = "false", BOOL,
        "whether share groups may put records here that they could not process";
    "file.delete.delay.ms": Long = "60000", AtLeast(0),
        "delay before a file is deleted";
    "flush.messages": Long = MAX, AtLeast(1),
        "records between flushes; see thetis.durability";
    "flush.ms": Long = MAX, AtLeast(0),
        "time between flushes; see thetis.durability";
    "follower.replication.throttled.replicas": List = "", Any,
        "partitions whose drain is throttled, as partition:broker, or *";
    "index.interval.bytes": Int = "4096", AtLeast(0),
        "bytes between index entries";
    "leader.replication.throttled.replicas": List = "", Any,
        "partitions whose drain is throttled, as partition:broker, or *";
    "local.retention.bytes": Long = "-2", AtLeast(-2),
        "bytes kept on local disks of a tiered topic";
    "local.retention.ms": Long = "-2", AtLeast(-2),
        "time kept on local disks of a tiered topic";
    "max.compaction.lag.ms": Long = MAX, AtLeast(1),
        "longest time before a record is compacted"
        => max_compaction_lag_ms: i64;
    "max.decompressed.message.bytes": Int = "2147483639", AtLeast(0),
        "largest record batch once it is expanded, in bytes"
        => max_decompressed_bytes: i64;
    "max.message.bytes": Int = "1048588", AtLeast(0),
        "largest record batch, in bytes"
        => max_message_bytes: i64;
    "message.downconversion.enable": Boolean = "true", BOOL,
        "whether consumers before Kafka 0.11 get records in their old format; they are not served";
    "message.format.version": Text = "3.0-IV1", Any,
        "format of records before Kafka 4.0; it is always the current one";
    "message.timestamp.after.max.ms": Long = "3600000", AtLeast(0),
        "how far a record's timestamp may be ahead of the server's clock"
        => timestamp_after_max_ms: i64;
    "message.timestamp.before.max.ms": Long = MAX, AtLeast(0),
        "how far a record's timestamp may be behind the server's clock"
        => timestamp_before_max_ms: i64;
    "message.timestamp.difference.max.ms": Long = MAX, AtLeast(0),
        "how far a record's timestamp may be from the server's clock; before Kafka 3.6 the only such setting"
        => timestamp_difference_max_ms: i64;
    "message.timestamp.type": Text = "CreateTime", OneOf(&["CreateTime", "LogAppendTime"]),
        "whose clock stamps records"
        => timestamp_type: TimestampType;
    "min.cleanable.dirty.ratio": Double = "0.5", Fraction,
        "share of uncompacted bytes that starts compaction"
        => min_cleanable_dirty_ratio: f64;
    "min.compaction.lag.ms": Long = "0", AtLeast(0),
        "shortest time before a record is compacted"
        => min_compaction_lag_ms: i64;
    "min.insync.replicas": Int = "1", AtLeast(1),
        "replicas that must have a record before it is acknowledged; in Kafka, with acks=all"
        => min_insync_replicas: usize;
    "preallocate": Boolean = "false", BOOL,
        "whether files are preallocated; the journal always does";
    "remote.copy.lag.bytes": Long = "-1", AtLeast(-2),
        "bytes that a tiered topic keeps on disk alone";
    "remote.copy.lag.ms": Long = "0", AtLeast(-2),
        "time that a tiered topic keeps records on disk alone";
    "remote.log.copy.disable": Boolean = "false", BOOL,
        "stops tiering of a tiered topic";
    "remote.log.delete.on.disable": Boolean = "false", BOOL,
        "whether ending tiering deletes tiered data";
    "remote.storage.enable": Boolean = "false", BOOL,
        "whether the topic is tiered; see thetis.profile";
    "retention.bytes": Long = "-1", AtLeast(-1),
        "bytes kept of each partition; -1 for no limit"
        => retention_bytes: i64;
    "retention.ms": Long = "604800000", AtLeast(-1),
        "time records are kept; -1 for ever"
        => retention_ms: i64;
    "segment.bytes": Int = "1073741824", AtLeast(14),
        "bytes of each partition that retention and compaction may leave for their next step" => segment_bytes: i64;
    "segment.index.bytes": Int = "10485760", AtLeast(4),
        "size of a Kafka index";
    "segment.jitter.ms": Long = "0", AtLeast(0),
        "random spread of segment.ms";
    "segment.ms": Long = "604800000", AtLeast(1),
        "longest time between two steps of retention or compaction" => segment_ms: i64;
    DURABILITY: Text = "", OneOf(&["", "disk", "os", "memory"]),
        "what an acknowledged record survives: disk (loss of power), os (end of the process), memory (nothing); empty takes the server's default"
        => durability: Option<Durability>;
    LINK: Text = "", Any,
        "of a read-only copy, its link and the id of the topic at the source, as LINK/ID; only `thetis link` sets it"
        => link: String;
    LINK_HOLD_BYTES: Long = "1073741824", AtLeast(-1),
        "bytes of each partition that retention and compaction leave while another site's link lacks them; -1 for no limit"
        => link_hold_bytes: i64;
    PARTITIONED: Boolean = "false", BOOL,
        "whether a topic of one partition has partitions for Pulsar clients; chosen at its creation"
        => is_partitioned: bool;
    PROFILE: Text = "WAL_ONLY", AProfile,
        "where bytes live and when producers are acknowledged: WAL_ONLY, WAL_ASYNC_OBJECT, WAL_SYNC_OBJECT, the same three after BOOKKEEPER_, OBJECT_WAL_SYNC_OBJECT or OBJECT_WAL_ASYNC_OBJECT"
        => profile: Profile;
    PROTECTED: Boolean = "false", BOOL,
        "whether requests to delete or truncate the topic, or to shorten its retention, are refused" => is_protected: bool;
    REPLICAS: Int = "0", AtLeast(0),
        "the replication factor that clients have asked for, if that is less than the replicas which the cluster keeps of every partition; 0 for all of them"
        => replicas: i64;
    SCHEMA_SHARED: Boolean = "false", BOOL,
        "whether Kafka and Pulsar clients share the topic's schemas, so that each decodes what the other wrote"
        => shares_schemas: bool;
    SCHEMA_VALIDATION: Text = "off", OneOf(&["off", "value", "key-and-value"]),
        "which parts of a new record must match a schema of the topic: off, value or key-and-value"
        => schema_validation: Validation;
    SEGMENT_RECORDS: Long = "0", AtLeast(0),
        "records after which a topic of the text protocol continues in a new segment, on the next node; chosen at its creation, 0 for never"
        => segment_records: i64;
    TABLE: Text = "off", OneOf(&["off", "schema", "raw", "cdc"]),
        "keeps an Iceberg table of the topic: `schema` with columns from the records' schemas, `raw` with their bytes, `cdc` as a copy of the database table whose changes they are"
        => table: TableMode;
    ASSUME_LATEST: Boolean = "false", BOOL,
        "whether a table with columns decodes the values that name no schema with the latest one of the subject TOPIC-value"
        => table_assumes_latest: bool;
    ASSUME_MESSAGE: Text = "", Any,
        "with thetis.table.assume.latest, the full name of the values' Protobuf message; needed unless the file's first message contains all others"
        => table_assumed_message: String;
    "thetis.table.hold.bytes": Long = "1073741824", AtLeast(-1),
        "bytes of each partition that stay beyond its retention while the table lacks them; -1 for no limit"
        => table_hold_bytes: i64;
    "thetis.table.interval.ms": Long = "60000", AtLeast(100),
        "how long a record waits for its commit to the table"
        => table_interval_ms: i64;
    PLACEHOLDER: Text = "", APlaceholder,
        "with thetis.table=cdc, the connector's unavailable.value.placeholder, unless that is the default"
        => table_placeholder: Option<Vec<u8>>;
    "thetis.table.upkeep": Boolean = "true", BOOL,
        "whether the server merges the table's files, expires its snapshots and deletes its orphan files"
        => table_upkeep: bool;
    UNDO_MS: Long = "0", AtLeast(0),
        "how long the topic after its deletion, and its deleted records, can be restored" => undo_ms: i64;
    "unclean.leader.election.enable": Boolean = "false", BOOL,
        "whether a replica that lags may lead";
}
