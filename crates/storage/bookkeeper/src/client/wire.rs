//! The messages of version 3 of the bookies' protocol that this client uses. A frame is a length of four bytes and one
//! message.

use bytes::Bytes;
use prost::Message as _;
use thetis_types::protobuf_messages;

use super::Ledger;

/// The largest frame that bookies take by default, and a little for its envelope.
pub(super) const FRAME_BYTES_MAX: u32 = 6 << 20;

pub(super) const OK: i32 = 0;
pub(super) const NO_LEDGER: i32 = 402;
pub(super) const NO_ENTRY: i32 = 403;
pub(super) const FENCED: i32 = 504;

/// In place of an entry's id: the last one that a bookie has.
pub(super) const LAST_ENTRY: i64 = -1;

/// What a status says of the bookie, unless it only says something of a ledger.
pub(super) fn complaint(status: i32) -> Option<String> {
    Some(match status {
        OK | NO_LEDGER | NO_ENTRY | FENCED => return None,
        501 => "its disk failed".into(),
        502 => "it does not accept this client; check login_file and certificate".into(),
        505 => "it is read-only; is its disk full?".into(),
        506 => "it has too many requests".into(),
        status => format!("it responds with status {status}"),
    })
}

protobuf_messages! {
    Header {
        required int32 version = 1;
        required int32 operation = 2;
        required uint64 number = 3;
        /// Above zero, a read-only bookie takes the request for as long as it has its reserve of space.
        optional uint32 priority = 4;
    }

    /// Both what is read and what is added.
    Entry {
        required int64 ledger = 1;
        required int64 entry = 2;
        optional bytes key = 3;
        optional bytes body = 4;
        /// 1 during a recovery: a read fences, and an add passes the fence.
        optional int32 flag = 100;
    }

    Token {
        required string plugin = 1;
        required bytes bytes = 2;
    }

    Empty {}

    Request {
        required message Header header = 1;
        optional message Entry read = 100;
        optional message Entry add = 101;
        optional message Token token = 102;
        optional message Empty info = 105;
        optional message Empty start_tls = 106;
    }

    Found {
        implicit bytes body = 4;
    }

    Response {
        required message Header header = 1;
        required int32 status = 2;
        required message Found found = 100;
        required message Token token = 102;
    }
}

impl Request {
    fn of(operation: i32) -> Request {
        Request {
            header: Header { version: 3, operation, number: 0, priority: None },
            ..Request::default()
        }
    }

    pub(super) fn read(ledger: &Ledger, entry: i64) -> Request {
        Request { read: Some(Entry::of(ledger, entry, None)), ..Request::of(1) }
    }

    /// Reads the last entry that a bookie has under an id, of whichever ledger.
    pub(super) fn read_last(ledger: i64) -> Request {
        let entry = Entry { ledger, entry: LAST_ENTRY, ..Entry::default() };
        Request { read: Some(entry), ..Request::of(1) }
    }

    pub(super) fn add(ledger: &Ledger, entry: i64, body: Bytes) -> Request {
        Request { add: Some(Entry::of(ledger, entry, Some(body))), ..Request::of(2) }
    }

    /// Adds an acknowledged entry to a bookie that lacks it. It passes a fence, and sets none.
    pub(super) fn add_again(ledger: &Ledger, entry: i64, body: Bytes) -> Request {
        let entry = Entry { flag: Some(1), ..Entry::of(ledger, entry, Some(body)) };
        Request { add: Some(entry), ..Request::of(2) }
    }

    pub(super) fn sasl(bytes: Vec<u8>) -> Request {
        Request {
            token: Some(Token { plugin: "sasl".into(), bytes: bytes.into() }),
            ..Request::of(5)
        }
    }

    pub(super) fn info() -> Request {
        Request { info: Some(Empty {}), ..Request::of(8) }
    }

    pub(super) fn start_tls() -> Request {
        Request { start_tls: Some(Empty {}), ..Request::of(9) }
    }

    /// The same, with high priority if `is_urgent`.
    pub(super) fn urgent_if(mut self, is_urgent: bool) -> Request {
        self.header.priority = is_urgent.then_some(1);
        self
    }

    /// Its frame. The response will have the same `number`.
    pub(super) fn frame(mut self, number: u64) -> Vec<u8> {
        self.header.number = number;
        let mut frame = Vec::with_capacity(4 + self.encoded_len());
        frame.extend(u32::try_from(self.encoded_len()).unwrap_or(u32::MAX).to_be_bytes());
        self.encode(&mut frame).expect("a vector grows");
        frame
    }
}

impl Entry {
    fn of(ledger: &Ledger, entry: i64, body: Option<Bytes>) -> Entry {
        let flag = ledger.is_in_recovery().then_some(1);
        Entry { ledger: ledger.id, entry, key: Some(ledger.key.clone()), body, flag }
    }
}
