//! Checks that a replica has this cluster's journal, before its node leads and so replaces the other replicas (invariant
//! OWN-PARTS). A replica of a clone of the cluster has the same mark and the same id, and may win a takeover.

use std::sync::Arc;

use thetis_journal::Disk;
use thetis_meta::Guard;
use thetis_replication::{Refusal, fences_needed};
use thetis_types::ShardId;
use thetis_wal::ownership::{OPENINGS_MAX, OwnershipError, check_journal};

use crate::identity::fence_node;
use crate::local::LocalNode;
use crate::records::{ReplicaRecord, State};
use crate::storage::{ShardStorage, may_be_older};

/// A replica that is this many epochs after the last report is far ahead of the metadata. A sound one may be a few epochs
/// after it, because leaders can fail before they report. Each opening that a journal remembers has had its own epoch.
const FAR_AHEAD_EPOCHS: u64 = OPENINGS_MAX as u64 / 2;

/// A term that metadata has given to this node.
pub(super) struct Candidacy<'a> {
    pub(super) storage: &'a ShardStorage,
    pub(super) shard: ShardId,
    pub(super) epoch: u64,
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
            Ok(true) => Ok(()),
            Ok(false) => self.check_far_ahead(),
            Err(OwnershipError::Mismatch(why)) => Err(self.stop(&format!(
                "if its directory is from a clone of the cluster, move it away and restart the node. Otherwise {why}"
            ))),
            Err(error) => Err(Refusal::failed(error)),
        }
    }

    /// After a restore of the metadata, a quorum of the replicas is ahead of it. A clone's replica is ahead by itself.
    fn check_far_ahead(&self) -> Result<(), Refusal> {
        let Candidacy { shard, epoch, replicas, state, .. } = *self;
        let far_ahead = state.floors(shard).quorum.epoch + FAR_AHEAD_EPOCHS;
        let (mut not_ahead, mut silent) = (0, 0);
        for named in replicas.iter().filter(|it| it.node != self.local().me) {
            let ask = || fence_node(self.local(), named.node, replicas, shard, epoch, state).ok();
            match state.alive.contains(&named.node).then(ask).flatten() {
                Some((found, reach)) if found == *named && reach.epoch < far_ahead => {
                    not_ahead += 1
                }
                Some(_) => {}
                None => silent += 1,
            }
        }
        let enough = fences_needed(replicas.len());
        if not_ahead >= enough {
            Err(self.stop(
                "its journal is far newer than the metadata and the other replicas, which go on without it. It is from a clone of \
                 the cluster, or they are from backups. Move its directory away before you restart the node",
            ))
        } else if not_ahead + silent >= enough {
            Err(Refusal::failed(
                "the journal is far newer than the metadata, and too few other replicas respond to compare it; start their nodes",
            ))
        } else {
            Ok(())
        }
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
