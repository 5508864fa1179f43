//! Which node has which replica (docs/design/peer-port.md#identity). Owns how nodes are asked for their replicas, and what
//! a record means that names a replica twice or for the wrong node. Releases before 0.5.0 wrote such records when an
//! address led to another node.

use std::time::Duration;

use thetis_meta::MetaStore;
use thetis_replication::{FenceError, Peer, Reach, ReplicaId, ReplicaService, fence};
use thetis_types::{ShardId, planted};

use crate::Error;
use crate::local::LocalNode;
use crate::records::{NodeRecord, ReplicaRecord, State};

/// How long a node waits for a response from another process with its identity.
pub(crate) const CLONE_WAIT_MAX: Duration = Duration::from_secs(2);

impl NodeRecord {
    pub(crate) fn peer(&self) -> Peer {
        Peer::new(self.node.id.into(), &self.copies)
    }
}

impl ReplicaRecord {
    /// Stands for the unknown replica of `node`. Like that of an emptied disk, it raises the quorum and never acknowledges.
    pub(crate) fn unknown(node: u32) -> ReplicaRecord {
        ReplicaRecord { node, copy: u64::MAX - u64::from(node) }
    }
}

/// Fences the replica that `node` has, whichever that is. `known` are the replicas of the shard that are known so far.
pub(crate) fn fence_node(
    local: &LocalNode,
    node: u32,
    known: &[ReplicaRecord],
    shard: ShardId,
    epoch: u64,
    state: &State,
) -> Result<(ReplicaRecord, Reach), FenceError> {
    let service = &local.replica_service;
    let (ReplicaId(copy), reach) = match state.nodes.get(&node) {
        _ if node == local.me => service.fence(shard, epoch).map_err(FenceError::Refused)?,
        Some(it) => fence(&it.peer(), &elsewhere(node, known), service.network(), shard, epoch)?,
        None => return Err(FenceError::Unreached(std::io::Error::other("it was removed"))),
    };
    Ok((ReplicaRecord { node, copy }, reach))
}

/// The ids that `replicas` has only for other nodes than `node`.
pub(crate) fn elsewhere(node: u32, replicas: &[ReplicaRecord]) -> Vec<ReplicaId> {
    let ids = replicas.iter().map(|it| it.copy);
    ids.filter(|&copy| !replicas.contains(&ReplicaRecord { node, copy })).map(ReplicaId).collect()
}

/// The set with which a leader that has the replica `own` begins its term, if metadata names `stored`.
///
/// SUBTLE: a quorum of the result is also a quorum of `stored`, which is what a takeover asks until it is replaced.
pub(crate) fn distinct(stored: &[ReplicaRecord], own: ReplicaRecord) -> Vec<ReplicaRecord> {
    let mut replicas = stored.to_vec();
    if !stored.contains(&own)
        && let Some(here) = stored.iter().position(|it| it.node == own.node)
        && let Some(there) = stored.iter().position(|it| it.copy == own.copy)
    {
        replicas[there].copy = stored[here].copy;
        replicas[here] = own;
    }
    for replica in replicas.iter_mut().filter(|it| **it != own) {
        let is_doubled = stored.iter().filter(|it| it.copy == replica.copy).count() > 1;
        if is_doubled && !planted("peer: a replica counts twice") {
            *replica = ReplicaRecord::unknown(replica.node);
        }
    }
    replicas
}

/// The entries of a record whose nodes have responded to a takeover.
#[derive(Default)]
pub(crate) struct Responses(Vec<(ReplicaRecord, ReplicaId, Reach)>);

impl Responses {
    /// The node of the entry `named` has the replica `found`.
    pub(crate) fn add(&mut self, named: ReplicaRecord, found: ReplicaId, reach: Reach) {
        let is_believed = planted("copy: an emptied disk counts as the old one");
        self.0.push((named, if is_believed { ReplicaId(named.copy) } else { found }, reach));
    }

    pub(crate) fn has(&self, node: u32) -> bool {
        self.0.iter().any(|(named, ..)| named.node == node)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// For each entry whose replica is fenced: that replica, with the node that really has it. A replica on another node
    /// counts only once the named node has denied having it, because it could be an outdated copy of that node's directory.
    ///
    /// SUBTLE: a replica that is named twice settles both entries. Every quorum of such a record includes that replica, and
    /// an older leader may have acknowledged with it alone. So it suffices for a takeover, and the third replica does not.
    pub(crate) fn fenced(&self) -> Vec<(ReplicaRecord, Reach)> {
        let locate = |response: &(ReplicaRecord, ReplicaId, Reach)| {
            let copy = response.0.copy;
            let others = self.0.iter().filter(|_| !planted("peer: a misplaced replica is lost"));
            let mut own_first = std::iter::once(response).chain(others);
            let (holder, _, reach) = own_first.find(|(_, found, _)| found.0 == copy)?;
            Some((ReplicaRecord { node: holder.node, copy }, *reach))
        };
        self.0.iter().filter_map(locate).collect()
    }
}

/// Refuses to start on a copy of the directory of a node that is running: two processes could lead in the same term.
/// This process gives no number to callers yet, so it cannot find itself.
pub(crate) fn refuse_clone(
    meta: &dyn MetaStore,
    name: u64,
    service: &ReplicaService,
) -> Result<(), Error> {
    let state = State::read(meta)?;
    match state.nodes.iter().find(|(node, it)| it.name == name && state.alive.contains(node)) {
        Some((&node, record)) if service.is_running(&record.peer(), CLONE_WAIT_MAX) => {
            Err(Error::Cloned { node, address: record.copies.clone() })
        }
        _ => Ok(()),
    }
}
