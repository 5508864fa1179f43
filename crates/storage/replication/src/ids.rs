//! The identity of a replica, how far its journal goes, how it was used, and the sizes of quorums.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The id of one directory that holds, or will hold, a shard's files. The id is random, so a directory that was emptied
/// becomes a different replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

/// How far a replica's journal goes. A replica with a larger reach has all the acknowledged data of a replica with a
/// smaller reach.
///
/// The epoch is compared first: a partitioned leader may have written further than its successor, but those writes were
/// never acknowledged.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Reach {
    /// The last epoch in which the replica's contents were a prefix of the leader's. Zero if they never were.
    pub epoch: u64,
    /// The journal position after its last complete frame. `None` if the replica may have lost the end of its journal:
    /// that loses every comparison within an epoch, and reaches no [`Floor`](crate::Floor).
    #[serde(with = "position_on_wire")]
    pub position: Option<u64>,
    /// Whether its newest files are undamaged, and no check has found damage in older ones. This breaks ties between
    /// replicas that go equally far.
    pub sound: bool,
}

/// On the wire, the largest number stands for an unknown position.
mod position_on_wire {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        position: &Option<u64>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_u64(position.unwrap_or(u64::MAX))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Option<u64>, D::Error> {
        Ok(Some(u64::deserialize(from)?).filter(|position| *position != u64::MAX))
    }
}

/// One of the replicas that metadata names for a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The node that holds the replica.
    pub node: u64,
    /// The replica's id. If the node now has a replica with another id, that replica does not count.
    pub id: ReplicaId,
    /// Where the node's [`ReplicaService`](crate::ReplicaService) listens, as `host:port`.
    pub address: String,
}

/// How many of `replicas` must have a change before it is committed.
#[must_use]
pub const fn quorum(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// How many of `replicas` must be fenced so that every quorum includes a fenced one.
#[must_use]
pub const fn fences_needed(replicas: usize) -> usize {
    replicas - quorum(replicas) + 1
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {:016x}", self.0)
    }
}

/// A value that changes whenever a leader or a takeover contacts a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// The epoch at which the replica is fenced.
    pub epoch: u64,
    pub(crate) connections: u64,
}
