//! Where a record lives, as `/explain` answers and its clients read. Plain values with the names they
//! have on the wire; fields are only added. Finds nothing out.

use serde::{Deserialize, Serialize};

/// Which record is asked about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordName {
    /// Its topic.
    pub topic: String,
    /// Its partition; needed where the topic has several.
    pub partition: Option<u32>,
    /// Its offset.
    pub offset: u64,
}

/// Where a record lives at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Whereabouts {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub offset: u64,
    /// The number of the partition's stream.
    pub stream: u64,
    /// Where the stream's bytes are to live.
    pub profile: String,
    /// What an acknowledged record survives.
    pub durability: String,
    /// The segment that has the record.
    pub segment: Segment,
    /// The entry that has it; none where it cannot be read.
    pub entry: Option<Entry>,
    /// Why the entry cannot be read.
    pub flaw: Option<String>,
    /// Its physical forms, the one that is read first in front.
    pub forms: Vec<Form>,
}

/// A part of a stream with a log of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// The number of its log.
    pub log: u64,
    /// The engine that its appends go to, or went.
    pub home: String,
    /// Its first offset.
    pub start: u64,
    /// The offset after its last; none while it is open.
    pub end: Option<u64>,
}

/// What was committed as one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its first offset.
    pub start: u64,
    /// The offset after its last.
    pub end: u64,
    /// The epoch it was committed under.
    pub epoch: u32,
    /// The version of the stream's head that it made.
    pub version: u64,
    /// Bytes of its payload.
    pub bytes: u32,
    /// Its largest timestamp, milliseconds since 1970; negative for none.
    pub max_timestamp: i64,
}

/// What one engine has of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Form {
    /// The engine.
    pub engine: String,
    /// `waiting` to be durable, `read`, `spare`, or `quarantined`.
    pub state: String,
    /// How often it was written anew from earlier forms.
    pub generation: u32,
    /// The file or object; empty in memory.
    pub place: String,
    /// First byte there.
    pub at: u64,
    /// Bytes there.
    pub bytes: u64,
    /// First offset that it covers.
    pub start: u64,
    /// The offset after the last.
    pub end: u64,
    /// CRC-32C that its bytes are checked by, where one number is kept.
    pub checksum: Option<u32>,
    /// Readers that hold it, about.
    pub readers: usize,
}

/// Why nothing is told. The sentence names the value, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unexplained {
    /// There is no such record.
    Unknown(String),
    /// What would tell cannot be read.
    Failed(String),
    /// Another node knows: its admin address.
    Elsewhere(String),
}
