//! The messages with which a node asks a leader on behalf of a client in its own rack (docs/design/relay.md). They are
//! Kafka's Fetch and Produce with references in place of records. Owns the frames; `fetch` and `api::zones` use them.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::wire::table::messages;
use crate::wire::{FRAME_BYTES_MAX, ProduceRequest, Reader, Wire, Writer, split_frame};

/// The version of Fetch between nodes: the first that names topics by their ids.
pub(crate) const FETCH_VERSION: i16 = 13;

/// Room made for arriving bytes at a time.
const READ_BYTES: usize = 4 << 10;

/// What a frame is. The numbers are on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// A `FetchRequest`, or its response with a [`Referred`] as the records of each partition.
    Fetch = 1,
    /// Ends the wait of the Fetch before it, if that is not answered yet. Has no response.
    Wake = 2,
    /// A [`StagedProduce`], or its `ProduceResponse`.
    Produce = 3,
}

messages! {
    /// The entries that a consumer may read from its offset on. Without spans, the leader has to be asked for the records.
    pub struct Referred {
        /// The shard whose journal or objects have them.
        shard: i32 [0..],
        /// Where they lie.
        reference: Bytes [0..],
        /// The entries in groups, so that a node that is short of memory can read and check only the first ones.
        spans: Vec<Span> [0..],
        /// Base offsets of those that belong to an aborted transaction of Pulsar.
        aborted: Vec<i64> [0..],
    }
    /// Consecutive entries.
    pub struct Span {
        entries: i32 [0..],
        /// Of their payloads.
        bytes: i32 [0..],
        /// Of their headers.
        digest: i32 [0..],
    }

    /// A Produce request whose batches are in a temporary object.
    pub struct StagedProduce {
        /// With null for all records.
        request: ProduceRequest [0..],
        /// Bytes of each partition's records, in the order of the request. They follow one another in the object.
        lengths: Vec<i32> [0..],
        place: StagedPlace [0..],
    }
    /// Where the batches of one request are.
    pub struct StagedPlace {
        object: String [0..],
        /// The section of the object with all batches for one leader: its first byte, and its bytes.
        section_at: i64 [0..],
        section_bytes: i32 [0..],
        /// The request's batches within the section, and their CRC-32C.
        at: i32 [0..],
        bytes: i32 [0..],
        checksum: i32 [0..],
    }
}

/// A message that has arrived.
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    /// Of the Kafka request in it.
    pub(crate) version: i16,
    body: Bytes,
}

impl Frame {
    /// The message, which must be of this kind.
    pub(crate) fn decode<M: Wire>(self, kind: Kind) -> io::Result<M> {
        if self.kind != kind {
            return Err(io::Error::other(format!("expected {kind:?}, got {:?}", self.kind)));
        }
        decode(self.body, self.version)
    }
}

/// The frames that arrive on a connection.
#[derive(Debug)]
pub(crate) struct Frames<R> {
    pub(crate) connection: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(crate) fn new(connection: R) -> Frames<R> {
        Frames { connection, buffer: BytesMut::new() }
    }

    /// The next one; `UnexpectedEof` once the other node has closed the connection. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Frame> {
        let mut body = loop {
            let frame = split_frame(&mut self.buffer, FRAME_BYTES_MAX).map_err(io::Error::other)?;
            if let Some(frame) = frame {
                break frame;
            }
            self.buffer.reserve(READ_BYTES);
            if self.connection.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        let number = body.try_get_i8()?;
        let kind =
            [Kind::Fetch, Kind::Wake, Kind::Produce].into_iter().find(|it| *it as i8 == number);
        let kind = kind.ok_or_else(|| io::Error::other(format!("unknown message {number}")))?;
        Ok(Frame { kind, version: body.try_get_i16()?, body })
    }
}

/// Sends one message.
pub(crate) async fn send(
    connection: &mut (impl AsyncWrite + Unpin),
    kind: Kind,
    version: i16,
    message: &impl Wire,
) -> io::Result<()> {
    let mut writer = Writer::framed(version, true);
    (kind as i8).encode(&mut writer, false);
    version.encode(&mut writer, false);
    message.encode(&mut writer, false);
    let frame = writer.frame().map_err(io::Error::other)?.concat();
    connection.write_all(&frame).await?;
    connection.flush().await
}

impl Referred {
    /// What stands in place of records.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut writer = Writer::new(0, true);
        self.encode(&mut writer, false);
        writer.segments().expect("it is far below 2 GiB").concat().into()
    }

    pub(crate) fn from_bytes(bytes: Bytes) -> io::Result<Referred> {
        decode(bytes, 0)
    }
}

fn decode<M: Wire>(bytes: Bytes, version: i16) -> io::Result<M> {
    M::decode(&mut Reader::new(bytes, version, true), false).map_err(io::Error::other)
}

/// A count as messages have it. Requests and responses are below 2 GiB.
pub(crate) fn to_wire(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// A count from a message; 0 for a negative one.
pub(crate) fn from_wire(count: i32) -> usize {
    usize::try_from(count).unwrap_or(0)
}
