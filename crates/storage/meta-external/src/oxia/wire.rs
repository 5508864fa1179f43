//! The messages of Oxia's client API, with only the fields that are used. What Oxia calls a version is a *stamp* here.

use bytes::Bytes;
use prost::Message;

use crate::shape::{FLAT, ResponseMessage, Shape};

pub(crate) const ASSIGNMENTS: &str = "/io.oxia.proto.v1.OxiaClient/GetShardAssignments";
pub(crate) const WRITE: &str = "/io.oxia.proto.v1.OxiaClient/Write";
pub(crate) const READ: &str = "/io.oxia.proto.v1.OxiaClient/Read";
pub(crate) const SCAN: &str = "/io.oxia.proto.v1.OxiaClient/RangeScan";
pub(crate) const NOTIFICATIONS: &str = "/io.oxia.proto.v1.OxiaClient/GetNotifications";
pub(crate) const CREATE_SESSION: &str = "/io.oxia.proto.v1.OxiaClient/CreateSession";
pub(crate) const KEEP_ALIVE: &str = "/io.oxia.proto.v1.OxiaClient/KeepAlive";
pub(crate) const CLOSE_SESSION: &str = "/io.oxia.proto.v1.OxiaClient/CloseSession";

/// The partition key of all our keys. It keeps them together when a shard is split.
pub(crate) const PARTITION: &str = "thetis";
/// The low 32 bits of its XXH3-64, which choose the shard.
pub(crate) const PARTITION_HASH: u32 = 0x8f1c_8ac8;

/// The stamp of a key that does not exist.
pub(crate) const ABSENT: i64 = -1;

// The status of a record.
pub(crate) const OK: i32 = 0;
pub(crate) const NO_KEY: i32 = 1;
pub(crate) const OTHER_STAMP: i32 = 2;
pub(crate) const SESSION_ENDED: i32 = 3;

/// How a call about a session that has ended is refused.
pub(crate) const NO_SESSION: &str = "session not found";

#[derive(Clone, Message)]
pub(crate) struct AssignmentsRequest {
    #[prost(string, tag = "1")]
    pub(crate) namespace: String,
}

#[derive(Clone, Message)]
pub(crate) struct Assignments {
    #[prost(message, repeated, tag = "1")]
    pub(crate) namespaces: Vec<Namespace>,
}

#[derive(Clone, Message)]
pub(crate) struct Namespace {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) shards: Option<Shards>,
}

#[derive(Clone, Message)]
pub(crate) struct Shards {
    #[prost(message, repeated, tag = "1")]
    pub(crate) shards: Vec<Shard>,
}

#[derive(Clone, Message)]
pub(crate) struct Shard {
    #[prost(int64, tag = "1")]
    pub(crate) shard: i64,
    #[prost(string, tag = "2")]
    pub(crate) leader: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) hashes: Option<Hashes>,
}

#[derive(Clone, Message)]
pub(crate) struct Hashes {
    #[prost(fixed32, tag = "1")]
    pub(crate) min: u32,
    #[prost(fixed32, tag = "2")]
    pub(crate) max: u32,
}

/// Applied in one step, the puts first. Each part has its own outcome.
#[derive(Clone, Message)]
pub(crate) struct WriteRequest {
    #[prost(int64, optional, tag = "1")]
    pub(crate) shard: Option<i64>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) puts: Vec<Put>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) deletes: Vec<Delete>,
}

#[derive(Clone, Message)]
pub(crate) struct Put {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
    #[prost(int64, optional, tag = "3")]
    pub(crate) expected: Option<i64>,
    #[prost(int64, optional, tag = "4")]
    pub(crate) session: Option<i64>,
    #[prost(string, tag = "6")]
    pub(crate) partition: String,
}

#[derive(Clone, Message)]
pub(crate) struct Delete {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(int64, optional, tag = "2")]
    pub(crate) expected: Option<i64>,
    #[prost(string, tag = "3")]
    pub(crate) partition: String,
}

#[derive(Clone, Message)]
pub(crate) struct WriteResponse {
    #[prost(message, repeated, tag = "1")]
    pub(crate) puts: Vec<Record>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) deletes: Vec<Record>,
}

/// Answers a get. The answers to a put and a delete have its first fields.
#[derive(Clone, Message)]
pub(crate) struct Record {
    #[prost(int32, tag = "1")]
    pub(crate) status: i32,
    #[prost(message, optional, tag = "2")]
    pub(crate) stamp: Option<Stamp>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) value: Bytes,
    #[prost(string, tag = "4")]
    pub(crate) key: String,
}

#[derive(Clone, Message)]
pub(crate) struct Stamp {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) changes: i64,
    #[prost(int64, optional, tag = "5")]
    pub(crate) session: Option<i64>,
}

#[derive(Clone, Message)]
pub(crate) struct ReadRequest {
    #[prost(int64, optional, tag = "1")]
    pub(crate) shard: Option<i64>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) gets: Vec<Get>,
}

#[derive(Clone, Message)]
pub(crate) struct Get {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(bool, tag = "2")]
    pub(crate) with_value: bool,
}

#[derive(Clone, Message)]
pub(crate) struct ScanRequest {
    #[prost(int64, optional, tag = "1")]
    pub(crate) shard: Option<i64>,
    #[prost(string, tag = "2")]
    pub(crate) start: String,
    #[prost(string, tag = "3")]
    pub(crate) end: String,
}

#[derive(Clone, Message)]
pub(crate) struct Records {
    #[prost(message, repeated, tag = "1")]
    pub(crate) records: Vec<Record>,
}

#[derive(Clone, Message)]
pub(crate) struct Follow {
    #[prost(int64, tag = "1")]
    pub(crate) shard: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Notifications {
    #[prost(message, repeated, tag = "4")]
    pub(crate) entries: Vec<Entry>,
}

#[derive(Clone, Message)]
pub(crate) struct Entry {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) change: Option<Changed>,
}

/// A delete has no stamp.
#[derive(Clone, Message)]
pub(crate) struct Changed {
    #[prost(int64, optional, tag = "2")]
    pub(crate) stamp: Option<i64>,
}

#[derive(Clone, Message)]
pub(crate) struct CreateSession {
    #[prost(int64, tag = "1")]
    pub(crate) shard: i64,
    #[prost(uint32, tag = "2")]
    pub(crate) timeout_ms: u32,
}

#[derive(Clone, Message)]
pub(crate) struct Created {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Session {
    #[prost(int64, tag = "1")]
    pub(crate) shard: i64,
    #[prost(int64, tag = "2")]
    pub(crate) id: i64,
}

/// Of the messages whose first field is their only list.
static LIST: Shape = Shape(&[(1, &FLAT)]);
static NAMESPACE: Shape = Shape(&[(2, &LIST)]);
static NAMESPACES: Shape = Shape(&[(1, &NAMESPACE)]);
static WRITE_RESPONSE: Shape = Shape(&[(1, &FLAT), (2, &FLAT)]);
static ENTRIES: Shape = Shape(&[(4, &FLAT)]);

impl ResponseMessage for Assignments {
    fn shape() -> &'static Shape {
        &NAMESPACES
    }
}

impl ResponseMessage for WriteResponse {
    fn shape() -> &'static Shape {
        &WRITE_RESPONSE
    }
}

impl ResponseMessage for Records {
    fn shape() -> &'static Shape {
        &LIST
    }
}

impl ResponseMessage for Notifications {
    fn shape() -> &'static Shape {
        &ENTRIES
    }
}

impl ResponseMessage for Created {}

impl Put {
    pub(crate) fn new(key: String, value: Bytes, expected: Option<i64>) -> Put {
        Put { key, value, expected, session: None, partition: PARTITION.to_owned() }
    }
}

impl Record {
    /// The stamp that a put got, if it happened.
    pub(crate) fn done(&self) -> Option<i64> {
        self.stamp.as_ref().filter(|_| self.status == OK).map(|stamp| stamp.id)
    }
}
