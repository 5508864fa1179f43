//! The facts about the tables of topics. Each node tells of the partitions that it leads.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::ColdSort;

use crate::Failure;

/// The table of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableStatus {
    /// The topic.
    pub topic: String,
    /// The table's namespace and name in the Iceberg catalog.
    pub table: String,
    /// `schema`, `raw` or `cdc`.
    pub mode: String,
    /// Whether it has only the latest row of each key.
    pub is_keyed: bool,
    /// What it contains; none until it has been read.
    pub contents: Option<TableContents>,
    /// Its progress in each partition. The segments of a text topic count as partitions here.
    pub partitions: Vec<TablePartition>,
    /// What stops its commits or its upkeep now.
    pub faults: Vec<TableFault>,
}

/// A table as it was last read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableContents {
    /// The URL of its directory.
    pub location: String,
    /// The URL of its current metadata file.
    pub metadata_location: String,
    /// When it last changed, in milliseconds since 1970.
    pub updated_ms: i64,
    /// Its rows, without deleted ones.
    pub rows: u64,
    /// Its data files.
    pub data_files: u64,
    /// Its files of position deletes.
    pub delete_files: u64,
    /// The bytes of both.
    pub bytes: u64,
    /// Its snapshots.
    pub snapshots: u64,
    /// How a `cdc` table may differ from its source, where only the database can tell.
    #[serde(default)]
    pub doubts: Vec<String>,
}

/// How far a table has come in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TablePartition {
    /// Its index.
    pub partition: u32,
    /// The first offset that is not in the table.
    pub next_offset: u64,
    /// The offsets from there to the partition's end.
    pub lag_records: u64,
    /// How long the oldest of them has waited on this node, in milliseconds.
    pub lag_ms: u64,
    /// Records that are not in their columns, or only in part. Their rows have the reason.
    pub bad_records: u64,
    /// Offsets that were deleted from the topic before the table had them.
    pub lost_records: u64,
    /// Offsets that the topic lost after the table had them. Their rows stay, so these offsets can occur twice.
    pub rewound_records: u64,
}

/// Something that stops a table. The node keeps trying.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableFault {
    /// The node that has it.
    pub node: u32,
    /// Since when, in milliseconds since 1970.
    pub since_ms: i64,
    /// What is wrong.
    pub message: String,
}

impl TableStatus {
    /// Adds what another node tells of the same table.
    pub fn merge(&mut self, other: TableStatus) {
        let both = self.contents.take().into_iter().chain(other.contents);
        self.contents = both.max_by_key(|it| it.updated_ms);
        self.faults.extend(other.faults);
        self.partitions.extend(other.partitions);
        // Two nodes may tell of a partition that is moving.
        self.partitions.cold_sort_by_key(|it| (it.partition, std::cmp::Reverse(it.next_offset)));
        self.partitions.dedup_by_key(|it| it.partition);
    }
}

/// The table service of a node, as operators see it.
pub trait Tables: Send + Sync {
    /// The tables of all topics, or of one, with the partitions that this node leads. Does no I/O.
    fn status(&self, topic: Option<&str>) -> Vec<TableStatus>;

    /// Each lasting fault and each recent loss of records on this node. Does no I/O.
    fn warnings(&self) -> Vec<thetis_types::Fault>;

    /// Has the tables of these topics commit now, and waits for that a limited time. Returns how many offsets each of them
    /// lacks then, in the partitions that this node leads.
    fn flush(&self, topics: &[String]) -> Vec<u64>;

    /// Removes the table of the topic of this name, which may be deleted, from the Iceberg catalog. If the topic still asks
    /// for a table, a new one begins at the earliest offset. Blocks.
    ///
    /// # Errors
    /// There is no such table, or the catalog or the storage failed.
    fn drop_table(&self, name: &str, how: Dropping) -> Result<Dropped, Failure>;
}

/// How a table is dropped.
#[derive(Clone, Copy, Debug)]
pub struct Dropping {
    /// It is only looked up.
    pub is_dry_run: bool,
    /// Its files are deleted, and those of the topic's tables that were dropped before.
    pub purges: bool,
}

/// What dropping a table has done.
#[derive(Clone, Debug, Default)]
pub struct Dropped {
    /// The URL of its directory, if that is known.
    pub location: Option<String>,
    /// The files that were deleted, or would be.
    pub purged_files: u64,
}
