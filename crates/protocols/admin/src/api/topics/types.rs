//! The responses about topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::Unanswered;

/// A topic in a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicSummary {
    /// Its name.
    pub name: String,
    /// Whether the server keeps its own state in it.
    pub is_internal: bool,
    /// Where its records are stored, such as `WAL_ONLY`.
    pub profile: String,
    /// How many partitions it has.
    pub partitions: u32,
    /// Partitions that no node has reported. The sizes and rates lack them.
    pub unavailable_partitions: u32,
    /// What it stores.
    pub size: StoredSize,
    /// Its traffic in the last 10 seconds.
    pub rates: RecordRates,
}

/// What one replica stores. For a whole topic, bytes that are not on a leader's disk are estimated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredSize {
    /// Offsets from the start to the end, including transaction markers and records that compaction has removed.
    pub records: u64,
    /// Bytes of the stored batches. A batch that is both on disk and in an object counts once.
    pub bytes: u64,
    /// Bytes on the disks of nodes. Each replica takes this much.
    pub disk_bytes: u64,
    /// Bytes in the object store.
    pub object_bytes: u64,
    /// Bytes in BookKeeper.
    pub bookkeeper_bytes: u64,
}

/// Traffic per second, through all protocols. Reads count whole stored batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordRates {
    /// Records appended.
    pub records_in: f64,
    /// Bytes appended.
    pub bytes_in: f64,
    /// Records read.
    pub records_out: f64,
    /// Bytes read.
    pub bytes_out: f64,
}

/// A topic with its settings.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicDetail {
    /// What the list of topics shows.
    #[serde(flatten)]
    pub summary: TopicSummary,
    /// A UUID. A topic that is created again gets a new one.
    pub id: String,
    /// All settings; null for a user without the right DescribeConfigs.
    pub settings: Option<Vec<TopicSetting>>,
    /// The nodes that could not be asked.
    pub unanswered: Vec<Unanswered>,
}

/// One setting of a topic.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicSetting {
    /// Its name, such as `retention.ms`.
    pub key: String,
    /// Its value.
    pub value: String,
    /// Where the value comes from.
    pub origin: TopicSettingOrigin,
    /// The value of a topic that does not set it.
    pub default: String,
    /// What it means.
    pub description: String,
    /// What applies instead and why, if the value is overridden or has no effect.
    pub note: Option<String>,
}

/// Where the value of a topic's setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopicSettingOrigin {
    /// The topic sets it.
    Topic,
    /// A Pulsar policy of the topic or of its namespace.
    Policy,
    /// A default of the cluster, set with `kafka-configs --entity-default`.
    Cluster,
    /// The settings of the node.
    Node,
    /// The built-in default.
    Default,
}

/// A topic that was created or changed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicChanged {
    /// Its name.
    pub name: String,
    /// How many partitions it has now.
    pub partitions: u32,
    /// Whether the request was only checked.
    pub dry_run: bool,
}

/// A topic that was deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicDeleted {
    /// How it was.
    #[serde(flatten)]
    pub summary: TopicSummary,
    /// Whether the request was only checked.
    pub dry_run: bool,
    /// How many records its table lacks, if it could not take them all first.
    pub warning: Option<String>,
    /// Until when it can be restored; null if it cannot.
    pub restorable_until_ms: Option<i64>,
}

/// One partition of a topic.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartitionDetail {
    /// Its index.
    pub partition: u32,
    /// The node that leads it; null while there is none.
    pub leader: Option<u32>,
    /// The nodes that have a replica.
    pub replicas: Vec<u32>,
    /// The replicas that are in sync.
    pub in_sync: Vec<u32>,
    /// What it stores; null if no leader has responded.
    pub log: Option<PartitionLog>,
}

/// The records of a partition.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartitionLog {
    /// The first offset that can be read.
    pub start: u64,
    /// The offset that the next record gets.
    pub end: u64,
    /// Their size.
    pub size: StoredSize,
    /// Which offsets are stored where, by first offset. Ranges overlap where records are stored twice.
    pub ranges: Vec<StoredRange>,
    /// Why it accepts no records; null if it does.
    pub closed: Option<String>,
}

/// Offsets that are stored in one place.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoredRange {
    /// The first of them.
    pub start: u64,
    /// The offset after the last.
    pub end: u64,
    /// Where they are.
    pub place: StoragePlace,
    /// Their bytes.
    pub bytes: u64,
}

/// Where records are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StoragePlace {
    /// In the journal, on the disks of the replicas.
    Disk,
    /// In the object store.
    Objects,
    /// In ledgers of BookKeeper.
    Bookkeeper,
    /// In the shard that had the partition before it moved.
    EarlierShard,
}

/// What a trim has deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicTrimmed {
    /// The partitions, by index.
    pub partitions: Vec<PartitionTrimmed>,
    /// Whether the request was only checked.
    pub dry_run: bool,
}

/// What a trim has deleted in one partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartitionTrimmed {
    /// Its index.
    pub partition: u32,
    /// Its first offset after the trim.
    pub start: u64,
    /// How many offsets are deleted.
    pub records: u64,
}

/// The traffic of up to 15 minutes. A node keeps its part in memory, so a restart loses it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RateHistory {
    /// The time between two points.
    pub interval_ms: u32,
    /// The oldest first.
    pub points: Vec<RatePoint>,
    /// The nodes whose traffic is missing.
    pub unanswered: Vec<Unanswered>,
}

/// The traffic of one interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RatePoint {
    /// The end of the interval.
    pub time_ms: i64,
    /// Per second.
    #[serde(flatten)]
    pub rates: RecordRates,
}
