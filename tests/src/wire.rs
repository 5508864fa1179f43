//! A small Kafka client, for bytes that no ordinary client would send and responses that
//! ordinary clients hide: the requests the tests need, each in one fixed version.
//!
//! Its codec is the crate `kafka-protocol`, so it shares no mistakes with the product's.
//! Not for speed: one request at a time, unless a test pipelines by itself.

pub mod batch;
pub mod codec;
pub mod requests;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::Request;

use codec::{Reader, Writer};

/// How long an answer may take. Long polls of the tests ask for more than this, so that only a
/// wake-up can answer them in time. The first answer after a recovery from objects waits until a whole partition was
/// read: half a minute on a busy machine.
pub const ANSWER_WAIT: Duration = Duration::from_secs(90);
/// Bytes of one answer at most.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// The APIs that the tests speak.
pub mod api {
    #![expect(missing_docs, reason = "the names are the protocol's")]
    pub const PRODUCE: i16 = 0;
    pub const FETCH: i16 = 1;
    pub const METADATA: i16 = 3;
    pub const JOIN_GROUP: i16 = 11;
    pub const SYNC_GROUP: i16 = 14;
    pub const API_VERSIONS: i16 = 18;
}

/// The error codes that the tests expect.
pub mod code {
    #![expect(missing_docs, reason = "the names are the protocol's")]
    pub const NONE: i16 = 0;
    pub const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub const CORRUPT_MESSAGE: i16 = 2;
    pub const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    pub const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    pub const MESSAGE_TOO_LARGE: i16 = 10;
    pub const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
    pub const COORDINATOR_NOT_AVAILABLE: i16 = 15;
    pub const NOT_COORDINATOR: i16 = 16;
    pub const INVALID_TOPIC_EXCEPTION: i16 = 17;
    pub const REBALANCE_IN_PROGRESS: i16 = 27;
    pub const UNSUPPORTED_VERSION: i16 = 35;
    pub const POLICY_VIOLATION: i16 = 44;
    pub const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
    pub const DUPLICATE_SEQUENCE_NUMBER: i16 = 46;
    pub const KAFKA_STORAGE_ERROR: i16 = 56;
    pub const UNKNOWN_TOPIC_ID: i16 = 100;
    pub const INCONSISTENT_TOPIC_ID: i16 = 103;
}

/// One connection. Every failure to speak is an `io::Error`; tests that expect none unwrap it.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    correlation: i32,
}

impl Connection {
    /// Connects, with `ANSWER_WAIT` as the limit of every read.
    ///
    /// # Errors
    /// When nobody listens.
    pub fn open(address: &str) -> std::io::Result<Connection> {
        Connection::over(TcpStream::connect(address)?, ANSWER_WAIT)
    }

    /// The same for a node that may never respond: `limit` holds for connecting, and for every read and write.
    ///
    /// # Errors
    /// When no server accepts in time, or the address is not numeric.
    pub fn open_within(address: &str, limit: Duration) -> std::io::Result<Connection> {
        let address = address.parse().map_err(std::io::Error::other)?;
        let stream = TcpStream::connect_timeout(&address, limit)?;
        stream.set_write_timeout(Some(limit))?;
        Connection::over(stream, limit)
    }

    fn over(stream: TcpStream, read_limit: Duration) -> std::io::Result<Connection> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(read_limit))?;
        Ok(Connection { stream, correlation: 0 })
    }

    /// The bare socket, for bytes that are no request.
    pub fn socket(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Sends a request and gives its correlation id.
    ///
    /// # Errors
    /// When the peer has closed.
    pub fn send(&mut self, key: i16, version: i16, body: &Writer) -> std::io::Result<i32> {
        self.correlation += 1;
        self.stream.write_all(&frame(key, version, self.correlation, body))?;
        Ok(self.correlation)
    }

    /// Waits until an answer has begun to arrive, and leaves it there.
    ///
    /// # Errors
    /// As [`Connection::receive`].
    pub fn await_answer(&self) -> std::io::Result<()> {
        self.stream.peek(&mut [0]).map(drop)
    }

    /// Receives one answer: its correlation id and all that follows it.
    ///
    /// # Errors
    /// When the peer closes, or stays silent for `ANSWER_WAIT`.
    pub fn receive(&mut self) -> std::io::Result<(i32, Reader)> {
        let mut reader = self.receive_frame()?;
        Ok((reader.i32(), reader))
    }

    fn receive_frame(&mut self) -> std::io::Result<Reader> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let length = usize::try_from(i32::from_be_bytes(length)).expect("a length is positive");
        assert!(length <= ANSWER_BYTES_MAX, "an answer of {length} bytes is absurd");
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        Ok(Reader::new(bytes))
    }

    /// Sends a request and receives its answer, without the correlation id and, where the version is
    /// flexible, without the header's tags.
    ///
    /// # Errors
    /// As `send` and `receive`.
    ///
    /// # Panics
    /// When the answer is not the one to this request.
    pub fn call(&mut self, key: i16, version: i16, body: &Writer) -> std::io::Result<Reader> {
        let sent = self.send(key, version, body)?;
        let mut reader = self.receive_frame()?;
        let api = ApiKey::try_from(key).expect("only a known API is answered");
        let header: ResponseHeader = reader.message(api.response_header_version(version));
        assert_eq!(header.correlation_id, sent, "responses must come in the order of the requests");
        Ok(reader)
    }

    /// Sends a request and decodes its response.
    ///
    /// # Errors
    /// As `call`.
    ///
    /// # Panics
    /// When the response is malformed, or bytes follow it.
    pub fn request<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> std::io::Result<R::Response> {
        let mut reader = self.call(R::KEY, version, &Writer::of(request, version))?;
        let response = reader.message(version);
        assert!(reader.is_empty(), "bytes follow the response of API {} v{version}", R::KEY);
        Ok(response)
    }
}

/// A whole request as bytes, length first. The API and the version need not exist.
#[must_use]
pub fn frame(key: i16, version: i16, correlation: i32, body: &Writer) -> Vec<u8> {
    let header = RequestHeader::default()
        .with_request_api_key(key)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some("thetis-e2e".into()));
    let header_version = ApiKey::try_from(key).map_or(1, |api| api.request_header_version(version));
    let header = Writer::of(&header, header_version);
    let mut framed = Writer::new();
    framed.count(header.bytes.len() + body.bytes.len());
    [&framed.bytes[..], &header.bytes, &body.bytes].concat()
}
