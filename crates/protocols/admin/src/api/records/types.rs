//! The requests and responses of the routes for records.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How bytes are written in a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// As UTF-8.
    #[default]
    Text,
    /// In standard base64, with padding.
    Base64,
}

/// A key or a value, or the beginning of a long one. It is never parsed, so numbers in it are exact.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// The bytes that are shown.
    pub data: String,
    /// How `data` is written: as text if the bytes are UTF-8 without control characters other than white space.
    pub encoding: Encoding,
    /// The size of the whole key or value.
    pub bytes: usize,
    /// Whether `data` is only the beginning.
    pub is_cut: bool,
    /// What it means, if it has a schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decoded: Option<Decoded>,
    /// Why it is not decoded although it names a schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decode_error: Option<String>,
}

/// A key or a value, decoded with its schema.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Decoded {
    /// Which schema that is, for people.
    pub schema: String,
    /// The text of its JSON.
    pub json: String,
    /// Whether `json` is only the beginning.
    pub is_cut: bool,
}

/// A header of Kafka, or a property of Pulsar.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecordHeader {
    /// Its name. A very long one is cut, and ends with an ellipsis.
    pub name: String,
    /// Its value, if it has one.
    pub value: Option<Preview>,
}

/// A committed record.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// Its partition.
    pub partition: u32,
    /// Its offset.
    pub offset: u64,
    /// Its time in milliseconds since 1970; -1 if it has none.
    pub timestamp_ms: i64,
    /// Its key, if it has one.
    pub key: Option<Preview>,
    /// Its value; null in a tombstone.
    pub value: Option<Preview>,
    /// Its first headers.
    pub headers: Vec<RecordHeader>,
    /// How many further headers it has.
    pub headers_omitted: usize,
}

/// Offsets that could not be read.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SkippedOffsets {
    /// Their partition.
    pub partition: u32,
    /// The first of them.
    pub start: u64,
    /// The offset after the last.
    pub end: u64,
    /// The reason: they were trimmed, or their producer sent malformed records.
    pub why: String,
}

/// How far a read or a search has come since its first request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScanProgress {
    /// Offsets that were looked at.
    pub done: u64,
    /// Offsets to look at in all. Records that arrive after the first request are not among them.
    pub total: u64,
}

/// Some records. A page may be short or empty although more follow: only a null `next_cursor` marks the end.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecordPage {
    /// Oldest first; newest first with `from=latest`. Each partition keeps its order, and partitions are merged by time.
    pub items: Vec<Record>,
    /// What this request had to leave out.
    pub skipped: Vec<SkippedOffsets>,
    /// The progress of all requests so far.
    pub progress: ScanProgress,
    /// Stored bytes that this request has read.
    pub scanned_bytes: u64,
    /// The `cursor` of the next page; null after the last.
    pub next_cursor: Option<String>,
    /// The `cursor` with which `follow` sends the records that have arrived since. Only the first page has it.
    pub follow_cursor: Option<String>,
}

/// The data of the event `records`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FollowedRecords {
    /// New records, oldest first.
    pub items: Vec<Record>,
    /// What had to be left out.
    pub skipped: Vec<SkippedOffsets>,
    /// Why some partitions cannot be read at the moment. Their records follow later.
    pub waiting: Option<String>,
}

/// An end of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopicEnd {
    /// The oldest records.
    Earliest,
    /// The newest records.
    Latest,
}

/// Where a search looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SearchField {
    /// In the key, the value and the headers.
    #[default]
    All,
    /// In the key.
    Key,
    /// In the value.
    Value,
    /// In the names and values of the headers.
    Headers,
}

/// Records to append. Those of one partition are stored together or not at all.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecords {
    /// The records, in order.
    #[schemars(length(min = 1, max = 10_000))]
    pub records: Vec<NewRecord>,
    /// Take their values as JSON, and encode them with the topic's schema.
    pub encode: Option<Encode>,
}

/// How JSON is encoded. Values get the latest schema of the subject `TOPIC-value`, and its id as a prefix.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Encode {
    /// Encode keys too, with the subject `TOPIC-key`.
    #[serde(default)]
    pub key: bool,
    /// The full name of the Protobuf message of the values; by default, the first of the schema.
    pub message: Option<String>,
}

/// Keys and values to encode.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JsonRecords {
    /// The texts of their JSON.
    #[schemars(length(max = 10_000))]
    pub records: Vec<KeyAndValue>,
    /// How they are encoded.
    #[serde(default)]
    pub encode: Encode,
}

/// Encoded keys and values.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EncodedRecords {
    /// In base64, in the order of the request.
    pub records: Vec<KeyAndValue>,
}

/// The key and the value of a record.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyAndValue {
    /// Its key, if it has one.
    pub key: Option<String>,
    /// Its value, if it has one.
    pub value: Option<String>,
}

/// A record to append.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecord {
    /// Its key. A compacted topic needs one.
    pub key: Option<String>,
    /// Its value. Without one it is a tombstone.
    pub value: Option<String>,
    /// Its headers.
    #[serde(default)]
    pub headers: Vec<NewHeader>,
    /// How the key, the value and the values of the headers are written.
    #[serde(default)]
    pub encoding: Encoding,
    /// Its partition. By default the key decides, as in Kafka's Java client; the records without a key share a random one.
    pub partition: Option<u32>,
    /// Its time in milliseconds since 1970; by default, now.
    #[schemars(range(min = 0))]
    pub timestamp_ms: Option<i64>,
}

/// A header of a record to append.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewHeader {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: Option<String>,
}

/// All records are committed, and as durable as their topic asks for.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppendedRecords {
    /// Where each is, in the order of the request.
    pub records: Vec<AppendedRecord>,
}

/// Where a new record is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppendedRecord {
    /// Its partition.
    pub partition: u32,
    /// Its offset.
    pub offset: u64,
}
