//! The messages of Oxia's client API, with only the fields that are used. What Oxia calls a version is a *stamp* here.

use bytes::Bytes;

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
/// How a watch is refused in a namespace without notifications.
pub(crate) const NO_NOTIFICATIONS: &str = "notifications not enabled";

thetis_types::protobuf_messages! {
    AssignmentsRequest {
        implicit string namespace = 1;
    }

    Assignments {
        repeated message Namespace namespaces = 1;
    }

    Namespace {
        implicit string name = 1;
        optional message Shards shards = 2;
    }

    Shards {
        repeated message Shard shards = 1;
    }

    Shard {
        implicit int64 shard = 1;
        implicit string leader = 2;
        optional message Hashes hashes = 3;
    }

    Hashes {
        implicit fixed32 min = 1;
        implicit fixed32 max = 2;
    }

    /// Applied in one step, the puts first. Each part has its own outcome.
    WriteRequest {
        optional int64 shard = 1;
        repeated message Put puts = 2;
        repeated message Delete deletes = 3;
    }

    Put {
        implicit string key = 1;
        implicit bytes value = 2;
        optional int64 expected = 3;
        optional int64 session = 4;
        implicit string partition = 6;
    }

    Delete {
        implicit string key = 1;
        optional int64 expected = 2;
        implicit string partition = 3;
    }

    WriteResponse {
        repeated message Record puts = 1;
        repeated message Record deletes = 2;
    }

    /// Answers a get. The answers to a put and a delete have its first fields.
    Record {
        implicit int32 status = 1;
        optional message Stamp stamp = 2;
        implicit bytes value = 3;
        implicit string key = 4;
    }

    Stamp {
        implicit int64 id = 1;
        implicit int64 changes = 2;
        optional int64 session = 5;
    }

    ReadRequest {
        optional int64 shard = 1;
        repeated message Get gets = 2;
    }

    Get {
        implicit string key = 1;
        implicit bool with_value = 2;
    }

    ScanRequest {
        optional int64 shard = 1;
        implicit string start = 2;
        implicit string end = 3;
    }

    Records {
        repeated message Record records = 1;
    }

    Follow {
        implicit int64 shard = 1;
    }

    Notifications {
        repeated message Entry entries = 4;
    }

    Entry {
        implicit string key = 1;
        optional message Changed change = 2;
    }

    /// A delete has no stamp.
    Changed {
        optional int64 stamp = 2;
    }

    CreateSession {
        implicit int64 shard = 1;
        implicit uint32 timeout_ms = 2;
    }

    Created {
        implicit int64 id = 1;
    }

    Session {
        implicit int64 shard = 1;
        implicit int64 id = 2;
    }
}

/// Of the messages whose first field is their only list.
static LIST: Shape = Shape(&[(1, &FLAT)]);
static NAMESPACE: Shape = Shape(&[(2, &LIST)]);

impl ResponseMessage for Assignments {
    const SHAPE: &'static Shape = &Shape(&[(1, &NAMESPACE)]);
}

impl ResponseMessage for WriteResponse {
    const SHAPE: &'static Shape = &Shape(&[(1, &FLAT), (2, &FLAT)]);
}

impl ResponseMessage for Records {
    const SHAPE: &'static Shape = &LIST;
}

impl ResponseMessage for Notifications {
    const SHAPE: &'static Shape = &Shape(&[(4, &FLAT)]);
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
