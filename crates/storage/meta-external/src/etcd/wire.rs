//! The messages of etcd's API v3, with only the fields that are used. Our keys are text, and a `oneof` is written as
//! optional fields: on the wire both are the same.

use bytes::Bytes;

use crate::error::code;
use crate::shape::{FLAT, ResponseMessage, Shape};

pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub(crate) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// How versions of etcd refuse a token from before a change of users. They have no status code for it.
pub(crate) const STALE_TOKEN: [&str; 2] =
    ["revision of auth store is old", "revision in header is old"];

/// How etcd refuses a login while its authentication is off, and a request without a token while it is on.
pub(crate) const AUTHENTICATION_OFF: &str = "authentication is not enabled";
/// In the refusal of a login.
pub(super) const WRONG_PASSWORD: &str = "authentication failed";
pub(crate) const NO_TOKEN: &str = "user name is empty";

/// The status codes that etcd gives with these messages. Its proxy passes on only the message.
pub(crate) const CODES: [(&str, u32); 7] = [
    ("requested lease not found", code::NOT_FOUND),
    ("invalid auth token", code::UNAUTHENTICATED),
    ("permission denied", code::PERMISSION_DENIED),
    ("database space exceeded", code::RESOURCE_EXHAUSTED),
    ("authentication failed", code::INVALID_ARGUMENT),
    ("request is too large", code::INVALID_ARGUMENT),
    (NO_TOKEN, code::INVALID_ARGUMENT),
];

// What a comparison looks at.
const TARGET_REVISION: i32 = 2;
const TARGET_VALUE: i32 = 3;

thetis_types::protobuf_messages! {
    Header {
        implicit int64 revision = 3;
    }

    KeyValue {
        implicit string key = 1;
        implicit int64 revision = 3;
        implicit int64 writes = 4;
        implicit bytes value = 5;
        implicit int64 lease = 6;
    }

    Range {
        implicit string key = 1;
        implicit string end = 2;
        implicit int64 limit = 3;
    }

    RangeResponse {
        repeated message KeyValue rows = 2;
        implicit bool more = 3;
    }

    Put {
        implicit string key = 1;
        implicit bytes value = 2;
        implicit int64 lease = 3;
    }

    Delete {
        implicit string key = 1;
    }

    /// A test for equality.
    Compare {
        implicit int32 target = 2;
        implicit string key = 3;
        optional int64 revision = 6;
        optional bytes value = 7;
    }

    Op {
        optional message Range range = 1;
        optional message Put put = 2;
        optional message Delete delete = 3;
        optional message Txn txn = 4;
    }

    OpResponse {
        optional message RangeResponse range = 1;
        optional message TxnResponse txn = 4;
    }

    Txn {
        repeated message Compare compare = 1;
        repeated message Op success = 2;
        repeated message Op failure = 3;
    }

    TxnResponse {
        optional message Header header = 1;
        implicit bool succeeded = 2;
        repeated message OpResponse responses = 3;
    }

    WatchRequest {
        optional message WatchCreate create = 1;
    }

    WatchCreate {
        implicit string key = 1;
        implicit string end = 2;
    }

    WatchResponse {
        implicit bool canceled = 4;
        repeated message Event events = 11;
    }

    Event {
        optional message KeyValue row = 2;
    }

    Grant {
        implicit int64 seconds = 1;
    }

    Lease {
        implicit int64 id = 1;
    }

    /// Answers a grant and a renewal.
    LeaseResponse {
        implicit int64 id = 2;
        implicit int64 seconds = 3;
    }

    Login {
        implicit string name = 1;
        implicit string password = 2;
    }

    Token {
        implicit string token = 2;
    }
}

static RANGE_RESPONSE: Shape = Shape(&[(2, &FLAT)]);
static OP_RESPONSE: Shape = Shape(&[(1, &RANGE_RESPONSE), (4, &TXN_RESPONSE)]);
static TXN_RESPONSE: Shape = Shape(&[(3, &OP_RESPONSE)]);

impl ResponseMessage for TxnResponse {
    const SHAPE: &'static Shape = &TXN_RESPONSE;
}

impl ResponseMessage for WatchResponse {
    const SHAPE: &'static Shape = &Shape(&[(11, &FLAT)]);
}

impl ResponseMessage for LeaseResponse {}
impl ResponseMessage for Token {}

impl Compare {
    /// The key was last changed at `revision`; zero if it is absent.
    pub(crate) fn changed_at(key: String, revision: i64) -> Compare {
        Compare { target: TARGET_REVISION, key, revision: Some(revision), value: None }
    }

    pub(crate) fn holds(key: String, value: Bytes) -> Compare {
        Compare { target: TARGET_VALUE, key, revision: None, value: Some(value) }
    }
}

impl Op {
    pub(crate) fn get(key: String) -> Op {
        Op { range: Some(Range { key, ..Range::default() }), ..Op::default() }
    }

    pub(crate) fn scan(span: std::ops::Range<String>, limit: usize) -> Op {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        Op { range: Some(Range { key: span.start, end: span.end, limit }), ..Op::default() }
    }

    pub(crate) fn put(key: String, value: Bytes, lease: i64) -> Op {
        Op { put: Some(Put { key, value, lease }), ..Op::default() }
    }
}
