//! The bodies of requests and responses about readers and transactions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_report::{Reader, ReaderKind, ReaderMember, StuckReason, Transaction};

/// What identifies a reader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ReaderName {
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: ReaderKind,
    /// The topic that it belongs to. Null for Kafka's groups, which may read several.
    pub topic: Option<String>,
}

impl ReaderName {
    pub(super) fn of(reader: &Reader) -> ReaderName {
        let first = reader.positions.first().filter(|_| !reader.kind.is_group());
        let topic = first.map(|it| it.topic.clone());
        ReaderName { name: reader.name.clone(), kind: reader.kind, topic }
    }
}

impl std::fmt::Display for ReaderName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind.name().replace('_', " "), self.name)?;
        self.topic.iter().try_for_each(|topic| write!(f, " of {topic}"))
    }
}

/// A reader in a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReaderSummary {
    /// What identifies it.
    #[serde(flatten)]
    pub id: ReaderName,
    /// The topics that it reads.
    pub topics: Vec<String>,
    /// Kafka's state of a group; `Active` or `Empty` for a subscription; `Stored` for a cursor or queue.
    pub state: String,
    /// `classic` or `consumer` for a consumer group that has had members; the type of a subscription that has consumers.
    pub mode: Option<String>,
    /// How many members or consumers it has.
    pub members: usize,
    /// Offsets that it has not finished, in the partitions where that is known.
    pub lag: u64,
    /// Why it makes no progress; null if it does, or has nothing to read.
    pub stuck: Option<Stuck>,
    /// The records that it has lost or is about to lose; null if there are none.
    #[serde(default)]
    pub losing: Option<Losing>,
}

/// Records that are deleted before a reader has read them.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Losing {
    /// Offsets that retention, a TTL or a quota has deleted. They count until a week after the last loss.
    pub lost: u64,
    /// Unread offsets in the last quarter of such an age or size.
    pub threatened: u64,
    /// What has happened, and what to do.
    pub message: String,
}

/// Why a reader makes no progress.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Stuck {
    /// The kind of cause.
    pub reason: StuckReason,
    /// Who or what causes it, and what to do.
    pub message: String,
}

/// A reader with its members and positions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReaderDetail {
    /// What a list shows of it.
    #[serde(flatten)]
    pub summary: ReaderSummary,
    /// Its members or consumers.
    pub consumers: Vec<ReaderMember>,
    /// Its positions.
    pub partitions: Vec<ReaderPartition>,
}

/// Where a reader is in one partition.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReaderPartition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The first offset that it has not finished; null before its first commit.
    pub offset: Option<u64>,
    /// The first offset that is still stored; null without a leader.
    pub start: Option<u64>,
    /// The offset of the next record; null without a leader.
    pub end: Option<u64>,
    /// Stored offsets that it has not finished; all of them if it has never committed. Null if that is not known.
    pub lag: Option<u64>,
    /// The id of the member that is to finish `offset`.
    pub member: Option<String>,
}

/// Where a reader is to go on. A place outside a partition means its nearer end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ResetTarget {
    /// At the first stored record.
    Earliest,
    /// At the end.
    Latest,
    /// At this offset.
    Offset(u64),
    /// At the first record of this time or later, in milliseconds since 1970.
    TimeMs(u64),
    /// This many records before the end.
    BeforeEnd(u64),
    /// This many records later than now, or earlier if it is negative.
    Shift(i64),
}

/// A request to move a reader.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetReader {
    /// Its new position.
    pub to: ResetTarget,
    /// Only in the partition of this index.
    pub partition: Option<u32>,
}

/// A reader that was moved or deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReaderChanged {
    /// What identifies it.
    #[serde(flatten)]
    pub id: ReaderName,
    /// The positions that were changed.
    pub partitions: Vec<PositionChanged>,
    /// Whether this is only what would be changed.
    pub dry_run: bool,
}

/// A position that was moved or deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PositionChanged {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset before; null if there was none.
    pub from: Option<u64>,
    /// The offset now; null if it was deleted.
    pub to: Option<u64>,
}

/// A transaction that has not ended, and what waits for it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransactionSummary {
    /// The transaction.
    #[serde(flatten)]
    pub transaction: Transaction,
    /// The time since `started_ms`.
    pub age_ms: u64,
    /// Whether it is older than `stuck_after_ms`.
    pub hanging: bool,
    /// Offsets from its first record to the end, in all its partitions. Readers of committed records get none of them.
    pub held_records: u64,
    /// The 100 readers with the largest lag that wait for it.
    pub held_readers: Vec<ReaderName>,
    /// How many more wait for it.
    #[serde(default)]
    pub held_readers_omitted: usize,
}

/// A transaction that was aborted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransactionAborted {
    /// The transaction, as it was before.
    #[serde(flatten)]
    pub transaction: Transaction,
    /// Whether this is only what would be aborted.
    pub dry_run: bool,
}
