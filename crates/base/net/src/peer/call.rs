//! A request to another node and its response: how both are delimited on a connection, and what a failure says about the
//! request. Knows no message. Each service decides how long it waits, and whether it sends a request again.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::Connection;

const LENGTH_BYTES: usize = 4;

/// Most messages arrive with one read of this size.
const FIRST_READ_BYTES: usize = 4 << 10;

/// Why a call to the leader of a stream has no response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// It has certainly not got the request.
    #[error("the leader cannot be reached: {0}")]
    NotSent(io::Error),
    /// The request may have been carried out, or may be later.
    #[error("the leader has not responded: {0}")]
    NoResponse(io::Error),
}

/// How a service delimits its messages. It is on the wire, so a service keeps its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Framing {
    /// A length of 4 bytes before each, little-endian.
    LittleEndian,
    /// The same, big-endian.
    BigEndian,
    /// A line feed behind each.
    Line,
}

impl Framing {
    /// Sends a message.
    ///
    /// # Errors
    /// It has not left as a whole, so the other node does not act on it.
    pub async fn send(self, connection: &mut Connection, message: &[u8]) -> io::Result<()> {
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        let (before, behind): (&[u8], &[u8]) = match self {
            Framing::LittleEndian => (&length.to_le_bytes(), b""),
            Framing::BigEndian => (&length.to_be_bytes(), b""),
            Framing::Line => (b"", b"\n"),
        };
        let mut framed = Buf::chain(before, message).chain(behind);
        connection.write_all_buf(&mut framed).await?;
        connection.flush().await
    }

    /// Receives a message. The other node must send no second one before it has a response.
    ///
    /// # Errors
    /// `UnexpectedEof` if the connection ends first; also if the message has more than `bytes_max`.
    pub async fn receive(self, connection: &mut Connection, bytes_max: usize) -> io::Result<Bytes> {
        // It grows with what arrives, not with what the length claims.
        let mut buffer = BytesMut::with_capacity(FIRST_READ_BYTES);
        loop {
            if connection.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let length = buffer.first_chunk::<LENGTH_BYTES>().copied();
            let (start, bytes) = match (self, length) {
                (Framing::Line, _) => (0, buffer.len() - 1),
                (_, None) => continue,
                (Framing::LittleEndian, Some(it)) => {
                    (LENGTH_BYTES, u32::from_le_bytes(it) as usize)
                }
                (Framing::BigEndian, Some(it)) => (LENGTH_BYTES, u32::from_be_bytes(it) as usize),
            };
            if bytes > bytes_max {
                return Err(io::Error::other(format!("a message has more than {bytes_max} bytes")));
            }
            let is_whole = match self {
                Framing::Line => buffer.ends_with(b"\n"),
                _ => buffer.len() >= start + bytes,
            };
            if is_whole {
                return Ok(buffer.freeze().slice(start..start + bytes));
            }
        }
    }
}
