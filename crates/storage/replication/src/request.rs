//! The first request of a connection to another node's replica: agreeing on a version, and fencing.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::ShardId;

use crate::ids::{Reach, ReplicaId};
use crate::network::{Network, SILENCE_MAX, Socket};
use crate::wire::{self, Data, Receiver, Refusal, Request, Response};

/// Why fencing a node's replica failed, or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    /// The replica refused the fence.
    #[error(transparent)]
    Refused(Refusal),
    /// The node was not reached, or its response was lost. The replica may have been fenced.
    #[error("could not reach the node: {0}")]
    Unreached(#[source] io::Error),
}

/// Makes the replica on another node refuse every epoch before `epoch` from now on. Returns the replica's id and how
/// far it goes. A node without the shard creates an empty replica and fences that.
///
/// # Errors
/// [`FenceError`]. Fencing again does no harm.
pub fn fence(
    address: &str,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<(ReplicaId, Reach), FenceError> {
    ask_reach(address, network, |version| Request::Fence { version, shard: shard.0, epoch })
}

/// Like `fence`, for a replica that has reported no position. Returns the position of its last frame.
pub(crate) fn survey(
    address: &str,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<Reach, FenceError> {
    Ok(ask_reach(address, network, |_| Request::Survey { shard: shard.0, epoch })?.1)
}

fn ask_reach(
    address: &str,
    network: &dyn Network,
    first: impl Fn(u16) -> Request,
) -> Result<(ReplicaId, Reach), FenceError> {
    // Allow extra time: the replica may have to read its newest files first.
    let response = begin(address, network, wire::VERSIONS, 2 * SILENCE_MAX, first);
    match response.map_err(FenceError::Unreached)?.1 {
        Response::Fenced { replica, reach } => Ok((replica, reach)),
        Response::Refused(refusal) => Err(FenceError::Refused(refusal)),
        response => Err(FenceError::Unreached(unexpected(&response))),
    }
}

pub(crate) fn unexpected(response: &Response) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("a response to another request: {response:?}"),
    )
}

/// Connects to a node and sends the first request, in the highest of `versions` that the node speaks too. Returns the
/// response; nothing more arrives until the next request.
pub(crate) fn begin(
    address: &str,
    network: &dyn Network,
    versions: RangeInclusive<u16>,
    timeout: Duration,
    first: impl Fn(u16) -> Request,
) -> io::Result<(Arc<dyn Socket>, Response)> {
    let mut version = *versions.end();
    loop {
        let stream = network.connect(address)?;
        stream.set_timeout(timeout)?;
        wire::send(&mut &*stream, &first(version), &Data::default())?;
        match Receiver::new(&*stream).receive()?.0 {
            Response::Refused(Refusal::Version { version: theirs })
                if theirs < version && versions.contains(&theirs) =>
            {
                version = theirs;
            }
            response => {
                stream.set_timeout(SILENCE_MAX)?;
                return Ok((stream, response));
            }
        }
    }
}
