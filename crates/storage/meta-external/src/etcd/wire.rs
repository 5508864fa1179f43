//! The messages of etcd's API v3, with only the fields that are used. Our keys are text, and a `oneof` is written as
//! optional fields: on the wire both are the same.

use bytes::Bytes;
use prost::Message;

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

#[derive(Clone, Message)]
pub(crate) struct Header {
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

#[derive(Clone, Message)]
pub(crate) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
    #[prost(int64, tag = "4")]
    pub(crate) writes: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
    #[prost(int64, tag = "6")]
    pub(crate) lease: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Range {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) end: String,
    #[prost(int64, tag = "3")]
    pub(crate) limit: i64,
}

#[derive(Clone, Message)]
pub(crate) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(crate) rows: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    pub(crate) more: bool,
}

#[derive(Clone, Message)]
pub(crate) struct Put {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
    #[prost(int64, tag = "3")]
    pub(crate) lease: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Delete {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
}

/// A test for equality.
#[derive(Clone, Message)]
pub(crate) struct Compare {
    #[prost(int32, tag = "2")]
    pub(crate) target: i32,
    #[prost(string, tag = "3")]
    pub(crate) key: String,
    #[prost(int64, optional, tag = "6")]
    pub(crate) revision: Option<i64>,
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub(crate) value: Option<Bytes>,
}

#[derive(Clone, Message)]
pub(crate) struct Op {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<Range>,
    #[prost(message, optional, tag = "2")]
    pub(crate) put: Option<Put>,
    #[prost(message, optional, tag = "3")]
    pub(crate) delete: Option<Delete>,
    #[prost(message, optional, tag = "4")]
    pub(crate) txn: Option<Txn>,
}

#[derive(Clone, Message)]
pub(crate) struct OpResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<RangeResponse>,
    #[prost(message, optional, tag = "4")]
    pub(crate) txn: Option<TxnResponse>,
}

#[derive(Clone, Message)]
pub(crate) struct Txn {
    #[prost(message, repeated, tag = "1")]
    pub(crate) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) success: Vec<Op>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) failure: Vec<Op>,
}

#[derive(Clone, Message)]
pub(crate) struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
    #[prost(bool, tag = "2")]
    pub(crate) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(crate) responses: Vec<OpResponse>,
}

#[derive(Clone, Message)]
pub(crate) struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) create: Option<WatchCreate>,
}

#[derive(Clone, Message)]
pub(crate) struct WatchCreate {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) end: String,
}

#[derive(Clone, Message)]
pub(crate) struct WatchResponse {
    #[prost(bool, tag = "4")]
    pub(crate) canceled: bool,
    #[prost(message, repeated, tag = "11")]
    pub(crate) events: Vec<Event>,
}

#[derive(Clone, Message)]
pub(crate) struct Event {
    #[prost(message, optional, tag = "2")]
    pub(crate) row: Option<KeyValue>,
}

#[derive(Clone, Message)]
pub(crate) struct Grant {
    #[prost(int64, tag = "1")]
    pub(crate) seconds: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
}

/// Answers a grant and a renewal.
#[derive(Clone, Message)]
pub(crate) struct LeaseResponse {
    #[prost(int64, tag = "2")]
    pub(crate) id: i64,
    #[prost(int64, tag = "3")]
    pub(crate) seconds: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Login {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) password: String,
}

#[derive(Clone, Message)]
pub(crate) struct Token {
    #[prost(string, tag = "2")]
    pub(crate) token: String,
}

static RANGE_RESPONSE: Shape = Shape(&[(2, &FLAT)]);
static OP_RESPONSE: Shape = Shape(&[(1, &RANGE_RESPONSE), (4, &TXN_RESPONSE)]);
static TXN_RESPONSE: Shape = Shape(&[(3, &OP_RESPONSE)]);
static WATCH_RESPONSE: Shape = Shape(&[(11, &FLAT)]);

impl ResponseMessage for TxnResponse {
    fn shape() -> &'static Shape {
        &TXN_RESPONSE
    }
}

impl ResponseMessage for WatchResponse {
    fn shape() -> &'static Shape {
        &WATCH_RESPONSE
    }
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
