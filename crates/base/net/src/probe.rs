//! How a node asks who listens at an address for clients (docs/design/peer-port.md#probes). The question comes before TLS and
//! any login, so the response says only whether the caller has named the right node.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::FIRST_BYTES;

/// The first bytes of a probe. In each protocol they would announce a frame that is too large.
pub(crate) const START: [u8; FIRST_BYTES] = *b"THPRB";
const YES: u8 = b'Y';
const NO: u8 = b'N';

/// Whether the node with this `name` listens at `address`; `None` if something else does, or closes the connection. Blocks
/// for up to twice `timeout`, and while the host is looked up.
///
/// # Errors
/// Nothing accepts the connection, or responds in time.
pub fn probe(address: (&str, u16), name: u64, timeout: Duration) -> io::Result<Option<bool>> {
    let mut connected = Err(io::Error::other("the host has no address"));
    for address in address.to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }
    let mut socket = connected?;
    socket.set_read_timeout(Some(timeout))?;
    let mut response = [0];
    let question = [&START[..], &name.to_be_bytes()].concat();
    match socket.write_all(&question).and_then(|()| socket.read_exact(&mut response)) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::ErrorKind::TimedOut.into())
        }
        Ok(()) if [YES, NO].contains(&response[0]) => Ok(Some(response[0] == YES)),
        _ => Ok(None),
    }
}

/// Responds to a connection that begins with [`START`]. `name` is this node's, if it is in a cluster.
pub(crate) async fn respond(
    mut socket: tokio::net::TcpStream,
    name: Option<u64>,
) -> io::Result<()> {
    socket.read_exact(&mut [0; FIRST_BYTES]).await?;
    let is_meant = Some(socket.read_u64().await?) == name;
    socket.write_u8(if is_meant { YES } else { NO }).await
}
