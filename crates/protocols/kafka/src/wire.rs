//! The Kafka wire codec: bytes to messages and back, for brokers and for clients. Pure: no I/O, no
//! async, no knowledge of storage. Who answers what is the session's business.
//!
//! ```text
//! frame     length (i32) | header | body
//! request   api key, version, correlation id, client id | tags when flexible | body
//! response  correlation id | tags when flexible, but never for ApiVersions | body
//! ```
//!
//! - this file: frames and headers;
//! - `apis`: [`ApiKey`], the one table of what is served;
//! - `reader`, `writer`: bytes of one frame, and every bound on what it may cost;
//! - `primitives`: integers, strings, payloads, arrays; `array`: an array that is partly encoded already;
//! - `table`: the macro in which messages are written down;
//! - `produce`, `fetch`, `cluster`, `group`, `consumers`, `offsets`, `topics`, `transactions`, `access`, `placement`, `quorum`,
//!   `shares`, `refused`: the messages, by family;
//! - `errors`: the error codes.

mod access;
mod apis;
mod array;
mod cluster;
mod consumers;
mod errors;
mod fetch;
mod frame;
mod group;
mod offsets;
mod outgoing;
mod placement;
mod primitives;
mod produce;
mod quorum;
mod reader;
mod refused;
mod shares;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;
mod writer;

#[cfg(test)]
pub(crate) use tests::sample;

use std::fmt;

use bytes::Bytes;

pub use access::*;
pub use apis::{ApiKey, Request, Response};
pub use array::Array;
pub use cluster::*;
pub use consumers::*;
pub use errors::ErrorCode;
pub use fetch::*;
pub use frame::{FrameError, missing, split_frame};
pub use group::*;
pub use offsets::*;
pub(crate) use outgoing::Outgoing;
pub use placement::*;
pub use primitives::{Double, Records, STRING_BYTES_MAX, Structure, Uuid, Wire};
pub use produce::*;
pub use quorum::*;
pub(crate) use reader::Size;
pub use reader::{DecodeError, DecodeFault, FRAME_ALLOC_BYTES_MAX, Reader};
pub use refused::*;
pub use shares::*;
pub use topics::*;
pub use transactions::*;
pub use writer::{EncodeError, PAYLOAD_COPY_BYTES_MAX, Writer};
pub(crate) use writer::{Outcome, wire_epoch};

/// Bytes of one frame after its length, unless the listener sets less.
pub const FRAME_BYTES_MAX: usize = 100 << 20;

/// Fewest bytes of a request: key, version and correlation id.
const REQUEST_BYTES_MIN: usize = 8;

table::messages! {
    /// A leader and its term; -1 and -1 when not said.
    pub struct LeaderIdAndEpoch {
        leader_id: i32 [0..] = -1,
        leader_epoch: i32 [0..] = -1,
    }
    /// The result of one partition, in responses that have only a code for it.
    pub struct PartitionOutcome {
        partition_index: i32 [0..],
        error_code: ErrorCode [0..],
    }
    /// Where a broker listens.
    pub struct NodeEndpoint {
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [0.., nullable 0],
    }
}

/// A request of a client, with its response: what [`encode_request`] and [`decode_response`] go by.
pub trait Call: Wire + Into<Request> {
    /// The API it belongs to.
    const API: ApiKey;
    /// What answers it.
    type Response: Wire + Default + Into<Response> + 'static;

    /// The body of a response to it.
    fn answer_in(response: &mut Response) -> Option<&mut Self::Response>;
}

impl ApiKey {
    /// Whether this version is served.
    #[must_use]
    pub const fn serves(self, version: i16) -> bool {
        self.version_min() <= version && version <= self.version_max()
    }

    /// What an ApiVersions response lists.
    #[must_use]
    pub fn advertised() -> Vec<ApiVersion> {
        let advertise = |api: &ApiKey| ApiVersion {
            api_key: api.key(),
            min_version: api.version_advertised_min(),
            max_version: api.version_max(),
        };
        ApiKey::ALL.iter().map(advertise).collect()
    }

    /// SUBTLE: a client that asks for versions does not know yet whether the broker understands
    /// flexible headers, so the header of that response never is.
    fn response_header_flexible(self, version: i16) -> bool {
        self != ApiKey::ApiVersions && self.flexible(version)
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// What stands in front of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestHeader {
    /// Number of the API; see [`ApiKey::from_key`]. It may be one we do not know.
    pub api_key: i16,
    /// Version of the API; it may be one we do not serve.
    pub api_version: i16,
    /// Comes back in the response.
    pub correlation_id: i32,
    /// What the client calls itself.
    pub client_id: Option<String>,
}

impl RequestHeader {
    /// The API, if it is one of ours.
    #[must_use]
    pub fn api(&self) -> Option<ApiKey> {
        ApiKey::from_key(self.api_key)
    }

    /// Reads the header of a request; the rest is the body, a slice of the frame.
    ///
    /// For an API or version that is not served the body's start is unknown: what comes after the
    /// correlation id is then left in it, and `client_id` is `None`. That is enough to answer with
    /// UNSUPPORTED_VERSION.
    ///
    /// # Errors
    /// [`DecodeError`] when the frame is no request.
    pub fn decode(frame: Bytes) -> Result<(RequestHeader, Bytes), DecodeError> {
        let in_header = |error: DecodeError| error.in_field("request header");
        let mut reader = Reader::new(frame, 0, false);
        if reader.remaining() < REQUEST_BYTES_MIN {
            let have = reader.remaining();
            let fault = DecodeFault::Truncated { need: REQUEST_BYTES_MIN, have };
            return Err(DecodeError { at: 0, what: "request header", fault });
        }
        let mut header = RequestHeader {
            api_key: i16::decode(&mut reader, false).map_err(in_header)?,
            api_version: i16::decode(&mut reader, false).map_err(in_header)?,
            correlation_id: i32::decode(&mut reader, false).map_err(in_header)?,
            client_id: None,
        };
        let version = header.api_version;
        if let Some(api) = header.api().filter(|api| api.serves(version)) {
            // The client id keeps the older encoding in flexible headers too.
            header.client_id = Wire::decode(&mut reader, true).map_err(in_header)?;
            if api.flexible(version) {
                reader.set_flexible(true);
                reader.tagged_fields(&mut |_tag, _reader| Ok(false)).map_err(in_header)?;
            }
        }
        Ok((header, reader.rest()))
    }
}

fn body_reader(api: ApiKey, version: i16, body: Bytes) -> Result<Reader, DecodeError> {
    if api.serves(version) {
        return Ok(Reader::new(body, version, api.flexible(version)));
    }
    let (min, max) = (api.version_min(), api.version_max());
    let fault = DecodeFault::Version { found: version, min, max };
    Err(DecodeError { at: 0, what: api.name(), fault })
}

fn body_writer(api: ApiKey, version: i16) -> Result<Writer, EncodeError> {
    if api.serves(version) {
        return Ok(Writer::framed(version, false));
    }
    let (min, max) = (api.version_min(), api.version_max());
    Err(EncodeError::Version { found: version, min, max })
}

/// The frame of a request, as segments to be sent in order.
///
/// # Errors
/// [`EncodeError`], also for a version this codec has no table for.
pub fn encode_request<R: Call>(
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    body: &R,
) -> Result<Vec<Bytes>, EncodeError> {
    let mut writer = body_writer(R::API, version)?;
    R::API.key().encode(&mut writer, false);
    version.encode(&mut writer, false);
    correlation_id.encode(&mut writer, false);
    client_id.map(str::to_owned).encode(&mut writer, true);
    if R::API.flexible(version) {
        writer.set_flexible(true);
        writer.tagged_fields(Vec::new());
    }
    body.encode(&mut writer, false);
    writer.frame()
}

/// A writer that has the header of a response.
fn response_writer(api: ApiKey, version: i16, correlation_id: i32) -> Result<Writer, EncodeError> {
    let mut writer = body_writer(api, version)?;
    correlation_id.encode(&mut writer, false);
    writer.set_flexible(api.flexible(version));
    if api.response_header_flexible(version) {
        writer.tagged_fields(Vec::new());
    }
    Ok(writer)
}

/// Reads the response to a request of type `R`: correlation id and body.
///
/// An ApiVersions response may come in version 0 although a later one was asked for: a broker that
/// does not serve the version asked for says so in version 0, with UNSUPPORTED_VERSION. It is read
/// as such.
///
/// # Errors
/// [`DecodeError`] when the frame is no such response. `at` counts from the start of `frame`.
pub fn decode_response<R: Call>(
    version: i16,
    frame: Bytes,
) -> Result<(i32, R::Response), DecodeError> {
    let in_header = |error: DecodeError| error.in_field("response header");
    let refused = R::API == ApiKey::ApiVersions
        && frame.get(4..6) == Some(&ErrorCode::UnsupportedVersion.code().to_be_bytes());
    let version = if refused { 0 } else { version };
    let mut reader = body_reader(R::API, version, frame)?;
    let flexible = reader.flexible();
    reader.set_flexible(R::API.response_header_flexible(version));
    let correlation_id = i32::decode(&mut reader, false).map_err(in_header)?;
    reader.tagged_fields(&mut |_tag, _reader| Ok(false)).map_err(in_header)?;
    reader.set_flexible(flexible);
    Ok((correlation_id, R::Response::decode(&mut reader, false)?))
}
