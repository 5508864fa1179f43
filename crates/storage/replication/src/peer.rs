//! Another node as the target of a call, and the set of a shard's replicas. Owns the two checks that keep one disk from
//! counting as two: a connection reaches the node that it means, and a set has no node or replica twice.

use std::io;
use std::sync::Arc;

use thetis_types::planted;

use crate::change_order::Link;
use crate::ids::Member;
use crate::network::{Network, Socket};

/// A node, and where it should be.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Peer {
    /// `None` only for the source of a fetch that a leader before 0.5.0 has named.
    pub(crate) node: Option<u64>,
    pub(crate) address: String,
}

impl Peer {
    /// The node with this number, which listens at `address`, `host:port`.
    #[must_use]
    pub fn new(node: u64, address: &str) -> Peer {
        Peer { node: Some(node), address: address.to_owned() }
    }

    /// Where it should be. Another node may be there.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Connects, unless another node responds.
    pub(crate) fn connect(&self, network: &dyn Network) -> io::Result<Arc<dyn Socket>> {
        let socket = network.connect(self)?;
        match socket.node().zip(self.node) {
            Some((found, meant)) if found != meant && !planted("peer: any node is accepted") => {
                let address = &self.address;
                Err(io::Error::other(format!("node {found} is at {address}, not node {meant}")))
            }
            _ => Ok(socket),
        }
    }
}

impl Member {
    /// The node that holds the replica.
    #[must_use]
    pub fn peer(&self) -> Peer {
        Peer::new(self.node, &self.address)
    }
}

impl Link {
    pub(crate) fn peer(&self) -> Peer {
        Peer::new(self.node, &self.address)
    }
}

/// Replicas among which a quorum is counted. They have different ids, and are on different nodes.
pub(crate) struct ReplicaSet(Vec<Member>);

impl ReplicaSet {
    pub(crate) fn new(members: &[Member]) -> io::Result<ReplicaSet> {
        for (index, Member { node, id, .. }) in members.iter().enumerate() {
            if members[..index].iter().any(|it| it.node == *node || it.id == *id)
                && !planted("peer: a replica counts twice")
            {
                let why =
                    format!("the set of replicas is refused: it has node {node} or {id} twice");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
            }
        }
        Ok(ReplicaSet(members.to_vec()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.0.iter()
    }
}
