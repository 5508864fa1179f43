//! Checks that a replica has this cluster's journal, before its node leads and so replaces the other replicas (invariant
//! OWN-PARTS). A replica of a clone of the cluster has the same mark and the same id, and may win a takeover.

use std::sync::Arc;

use thetis_journal::Disk;
use thetis_meta::Guard;
use thetis_replication::{Refusal, fences_needed};
use thetis_types::ShardId;
use thetis_wal::ownership::{OwnershipError, StampHistory, check_journal};

use crate::calls::{ReplicaStamps, STAMPS, StampsRequest};
use crate::local::LocalNode;
use crate::records::{ReplicaRecord, State};
use crate::storage::{ShardStorage, may_be_older};

/// A term that metadata has given to this node.
pub(super) struct Candidacy<'a> {
    pub(super) storage: &'a ShardStorage,
    pub(super) shard: ShardId,
    pub(super) term: &'a Guard,
    pub(super) replicas: &'a [ReplicaRecord],
    pub(super) state: &'a State,
}

impl Candidacy<'_> {
    fn local(&self) -> &LocalNode {
        &self.storage.local
    }

    /// Fails unless the node may lead with the journal on `disk`.
    pub(super) fn check(&self, disk: &Arc<dyn Disk>) -> Result<(), Refusal> {
        let meta = self.local().shard_meta(self.shard, None);
        if may_be_older(&*meta).map_err(Refusal::failed)? {
            return Ok(());
        }
        match check_journal(disk, self.storage.copies.claimant(), &*meta) {
            Ok(None) => Ok(()),
            Ok(Some(newer)) => self.compare_with_others(&newer),
            Err(OwnershipError::Mismatch(why)) => Err(self.stop(&format!(
                "if its directory is from a clone of the cluster, move it away and restart the node. Otherwise {why}"
            ))),
            Err(error) => Err(Refusal::failed(error)),
        }
    }

    /// For a journal that is newer than the metadata. It leads unless the replicas that differ from it may be enough for a
    /// takeover. Those have all that was acknowledged, so it is safe to leave the shard to them.
    fn compare_with_others(&self, own: &StampHistory) -> Result<(), Refusal> {
        let (mut differing, mut silent) = (0, 0);
        for named in self.replicas.iter().filter(|it| it.node != self.local().me) {
            match self.ask(named.node) {
                Some(found) if found.replica != named.copy => {}
                Some(found) if own.agrees_with(&StampHistory::from_pairs(&found.stamps)) => {}
                Some(_) => differing += 1,
                None => silent += 1,
            }
        }
        let enough = fences_needed(self.replicas.len());
        if differing >= enough {
            Err(self.stop(
                "its journal is newer than the metadata, and differs from the other replicas, which go on without it. It is from a \
                 clone of the cluster, or they are from old backups. Move its directory away before you restart the node",
            ))
        } else if differing + silent >= enough {
            Err(Refusal::failed(
                "the journal is newer than the metadata, and too few other replicas confirm it. Start their nodes. If that does \
                 not help, and no directory is from a clone of the cluster, set data.restored to a new name",
            ))
        } else {
            Ok(())
        }
    }

    fn ask(&self, node: u32) -> Option<ReplicaStamps> {
        let peer = self.state.nodes.get(&node).filter(|_| self.state.alive.contains(&node))?.peer();
        let request = StampsRequest { shard: self.shard.0 };
        STAMPS.send(&self.local().replica_service, &peer, request).ok()
    }

    /// Stops the replica, which would otherwise win the next takeover too.
    fn stop(&self, why: &str) -> Refusal {
        // SUBTLE: a sound replica lacks the stamps of a later leader.
        let term = self.local().meta().get(&self.term.key);
        if term.is_ok_and(|it| it.is_some_and(|it| it.version == self.term.version)) {
            self.local().replica_service.stop(self.shard, &why);
        }
        Refusal::failed(why)
    }
}

/// From now on other nodes can ask for the stamps of this node's replicas.
pub(crate) fn share_stamps(local: &LocalNode) {
    let service = Arc::downgrade(&local.replica_service);
    STAMPS.serve(&local.replica_service, move |request| {
        let (service, shard) = (service.upgrade()?, ShardId(request.shard));
        let (history, _) = StampHistory::read(&service.disk_of(shard)?).ok()?;
        Some(ReplicaStamps { replica: service.id(shard).ok()?.0, stamps: history.to_pairs() })
    });
}
