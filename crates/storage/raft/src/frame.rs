//! Bytes between nodes: the greeting and the frames of `docs/design/peer-port.md`. Owns their limits and checksums;
//! does not know what a message says.

pub(crate) mod inquiry;

use std::io;

use thetis_net::tls::NodeFault;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::types::{ClusterId, MemberId};

/// Bytes of a message. The longest request has a batch of 8 MiB; an answer may hold what many writes were lost to.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Versions of the protocol that this release speaks.
const VERSION_MIN: u16 = 1;
const VERSION_MAX: u16 = 1;

const MAGIC: [u8; 4] = *b"THMD";
const HELLO_BYTES: usize = 40;
const WELCOME_BYTES: usize = 32;
const HEADER_BYTES: usize = 8;

/// What a node that connects says first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hello {
    /// The cluster it belongs to; `None` for one that is about to join.
    pub(crate) cluster: Option<ClusterId>,
    /// The member it wants to talk to; `None` for any.
    pub(crate) to: Option<MemberId>,
}

/// What it is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Welcome {
    pub(crate) verdict: Verdict,
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
}

/// Whether they will talk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Verdict {
    #[error("they talk")]
    Agreed = 0,
    #[error(
        "it speaks no version of the protocol that this node speaks; upgrade the older of the two"
    )]
    Version = 1,
    #[error("it belongs to another cluster; check the address")]
    OtherCluster = 2,
    #[error("another member is at this address; the previous one is gone, or has moved")]
    OtherMember = 3,
    #[error("{}", NodeFault::Encrypted)]
    Encrypted = 4,
}

impl Hello {
    /// What a member says to this.
    pub(crate) fn judge(self, cluster: ClusterId, member: MemberId) -> Verdict {
        if self.cluster.is_some_and(|wanted| wanted != cluster) {
            return Verdict::OtherCluster;
        }
        if self.to.is_some_and(|wanted| wanted != member) {
            return Verdict::OtherMember;
        }
        Verdict::Agreed
    }

    pub(crate) async fn write(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut bytes = greeting::<HELLO_BYTES>(VERSION_MIN, VERSION_MAX);
        bytes[8..24].copy_from_slice(&self.cluster.map_or(0, |cluster| cluster.0).to_le_bytes());
        bytes[24..32].copy_from_slice(&self.to.map_or(0, |to| to.0).to_le_bytes());
        write_greeting(stream, &bytes).await
    }

    /// `None` for a node of an unknown version.
    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Hello>> {
        let bytes: [u8; HELLO_BYTES] = read_greeting(stream).await?;
        let [min, max] = [number(&bytes, 4, 2), number(&bytes, 6, 2)];
        if min > u128::from(VERSION_MAX) || max < u128::from(VERSION_MIN) {
            return Ok(None);
        }
        let cluster = number(&bytes, 8, 16);
        let to = u64::try_from(number(&bytes, 24, 8)).expect("eight bytes");
        Ok(Some(Hello {
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            to: (to != 0).then_some(MemberId(to)),
        }))
    }
}

impl Welcome {
    pub(crate) async fn write(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut bytes = greeting::<WELCOME_BYTES>(VERSION_MAX, self.verdict as u16);
        bytes[8..24].copy_from_slice(&self.cluster.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.member.0.to_le_bytes());
        write_greeting(stream, &bytes).await
    }

    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Welcome> {
        let bytes: [u8; WELCOME_BYTES] = read_greeting(stream).await?;
        let verdict = match number(&bytes, 6, 2) {
            0 => Verdict::Agreed,
            2 => Verdict::OtherCluster,
            3 => Verdict::OtherMember,
            4 => Verdict::Encrypted,
            _ => Verdict::Version,
        };
        let member = u64::try_from(number(&bytes, 24, 8)).expect("eight bytes");
        Ok(Welcome { verdict, cluster: ClusterId(number(&bytes, 8, 16)), member: MemberId(member) })
    }
}

/// How every greeting begins: the magic, then a version, then another version or a verdict.
fn greeting<const BYTES: usize>(first: u16, second: u16) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&first.to_le_bytes());
    bytes[6..8].copy_from_slice(&second.to_le_bytes());
    bytes
}

async fn write_greeting(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn read_greeting<const BYTES: usize>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    stream.read_exact(&mut bytes).await?;
    if bytes.starts_with(&MAGIC) {
        return Ok(bytes);
    }
    let what = "no node of a cluster is there: it does not speak the protocol between nodes";
    Err(io::Error::new(io::ErrorKind::InvalidData, what))
}

/// A little-endian number of up to 16 bytes.
fn number(bytes: &[u8], at: usize, len: usize) -> u128 {
    let mut wide = [0; 16];
    wide[..len].copy_from_slice(&bytes[at..at + len]);
    u128::from_le_bytes(wide)
}

/// Sends a message of at most [`MESSAGE_BYTES_MAX`].
pub(crate) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    if message.len() > MESSAGE_BYTES_MAX {
        let what = format!("a message of {} bytes is over the limit", message.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
    }
    thetis_net::peer::count_message();
    let len = u32::try_from(message.len()).expect("the limit is below");
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&len.to_le_bytes());
    header[4..].copy_from_slice(&crc32c::crc32c(message).to_le_bytes());
    stream.write_all(&header).await?;
    stream.write_all(message).await?;
    stream.flush().await
}

/// Receives a message; `None` when the other side has ended the connection between two.
///
/// *Cancel safety*: none. The connection is of no use after a read that was given up.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0; HEADER_BYTES];
    match stream.read(&mut header[..1]).await {
        Ok(0) => return Ok(None),
        // Under TLS, without a word of farewell.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => drop(read?),
    }
    stream.read_exact(&mut header[1..]).await?;
    let len = usize::try_from(number(&header, 0, 4)).expect("four bytes");
    if len > MESSAGE_BYTES_MAX {
        let what = format!("a message of {len} bytes is announced, which is over the limit");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    // Grows with what arrives: a length alone takes no memory.
    let mut message = Vec::new();
    (&mut *stream).take(len as u64).read_to_end(&mut message).await?;
    if message.len() < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if u128::from(crc32c::crc32c(&message)) != number(&header, 4, 4) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a message has a wrong checksum"));
    }
    Ok(Some(message))
}

#[cfg(test)]
mod tests;
