//! The first request of a connection to another node's replica: agreeing on a version, and fencing.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::{ShardId, planted};

use crate::ids::{Reach, ReplicaId};
use crate::network::{Network, SILENCE_MAX, Socket};
use crate::peer::Peer;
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
/// `elsewhere` are the replicas that other nodes are known to have. A node before 0.5.0 does not say which node it is, so
/// if it has one of these, it is taken for the wrong node.
///
/// # Errors
/// [`FenceError`]. Fencing again does no harm.
pub fn fence(
    peer: &Peer,
    elsewhere: &[ReplicaId],
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<(ReplicaId, Reach), FenceError> {
    let first = |version| Request::Fence { version, shard: shard.0, epoch };
    ask_reach(peer, |replica| elsewhere.contains(&replica), network, first)
}

/// Like `fence`, for a `replica` that has reported no position. Returns the position of its last frame.
pub(crate) fn survey(
    peer: &Peer,
    replica: ReplicaId,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<Reach, FenceError> {
    let first = |_| Request::Survey { shard: shard.0, epoch };
    Ok(ask_reach(peer, |found| found != replica, network, first)?.1)
}

/// Gives a new id to the `replica` of `peer`, whose directory is a copy of another node's. Its files stay. Returns that id.
///
/// # Errors
/// [`FenceError`]. Asking again does no harm.
pub fn renew(
    peer: &Peer,
    replica: ReplicaId,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<ReplicaId, FenceError> {
    let first = |_| Request::Renew { shard: shard.0, epoch, replica };
    Ok(ask_reach(peer, |_| true, network, first)?.0)
}

/// `needs_proof` tells the replicas that are accepted only from a node that has given its number.
fn ask_reach(
    peer: &Peer,
    needs_proof: impl Fn(ReplicaId) -> bool,
    network: &dyn Network,
    first: impl Fn(u16) -> Request,
) -> Result<(ReplicaId, Reach), FenceError> {
    // Allow extra time: the replica may have to read its newest files first.
    let begun = begin(peer, network, wire::VERSIONS, 2 * SILENCE_MAX, first);
    let (socket, response) = begun.map_err(FenceError::Unreached)?;
    let is_proven = socket.node().is_some() || planted("peer: an older node is believed");
    match response {
        Response::Fenced { replica, .. } if !is_proven && needs_proof(replica) => {
            Err(FenceError::Unreached(io::Error::other(format!(
                "the node at {} has {replica}, which is another node's; if this lasts, check DNS and cluster.advertised",
                peer.address
            ))))
        }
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
    peer: &Peer,
    network: &dyn Network,
    versions: RangeInclusive<u16>,
    timeout: Duration,
    first: impl Fn(u16) -> Request,
) -> io::Result<(Arc<dyn Socket>, Response)> {
    let mut version = *versions.end();
    loop {
        let stream = peer.connect(network)?;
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
