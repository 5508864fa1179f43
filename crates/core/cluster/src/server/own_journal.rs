//! Checks that a replica has this cluster's journal, before its node leads and so replaces the other replicas (invariant
//! OWN-PARTS). A replica of a clone of the cluster has the same mark and the same id, and may win a takeover.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_journal::Disk;
use thetis_meta::Guard;
use thetis_replication::{Refusal, fences_needed};
use thetis_types::ShardId;
use thetis_wal::ownership::{OwnershipError, StampHistory, accepts_journal_loss, check_journal};

use crate::calls::{ReplicaStamps, STAMPS, StampsRequest};
use crate::local::LocalNode;
use crate::records::{ReplicaRecord, State};
use crate::storage::{ShardStorage, may_be_older};

/// How long a node waits for all replicas, before a quorum may confirm its journal. Nodes do not start at the same moment.
const SILENCE_WAIT: Duration = Duration::from_secs(15);

/// The check for a term that metadata has given to this node.
pub(super) struct OwnJournalCheck<'a> {
    pub(super) storage: &'a ShardStorage,
    pub(super) shard: ShardId,
    pub(super) term: &'a Guard,
    pub(super) replicas: &'a [ReplicaRecord],
    pub(super) state: &'a State,
    /// When this node first missed the stamps of another, by the monotonic clock.
    pub(super) first_silence: &'a OnceLock<Duration>,
}

impl OwnJournalCheck<'_> {
    fn local(&self) -> &LocalNode {
        &self.storage.local
    }

    /// Fails unless the node may lead with the journal on `disk`.
    pub(super) fn run(&self, disk: &Arc<dyn Disk>) -> Result<(), Refusal> {
        let meta = self.local().shard_meta(self.shard, None);
        // The operator has chosen this replica, and abandoned the others.
        if may_be_older(&*meta).map_err(Refusal::failed)? {
            return Ok(());
        }
        let claimant = self.storage.copies.claimant();
        match check_journal(disk, claimant, &*meta) {
            Ok(None) => Ok(()),
            Ok(Some(unconfirmed)) => {
                let is_declared = accepts_journal_loss(claimant, &*meta).map_err(Refusal::failed)?;
                self.compare_with_others(&unconfirmed, is_declared)
            }
            Err(OwnershipError::Mismatch(why)) => Err(self.stop(&format!(
                "if its directory is from a clone of the cluster, move it away and restart the node. Otherwise {why}"
            ))),
            Err(error) => Err(Refusal::failed(error)),
        }
    }

    /// For a journal that the metadata does not confirm. No majority decides which of two pasts is the cluster's: a replica that
    /// has lagged since the cloning agrees with both, and several directories may be the clone's.
    fn compare_with_others(&self, own: &StampHistory, is_declared: bool) -> Result<(), Refusal> {
        let (mut differing, mut silent) = (Vec::new(), 0);
        for named in self.replicas.iter().filter(|it| it.node != self.local().me) {
            match self.ask(named.node) {
                Some(found) if found.replica != named.copy => {}
                Some(found) if own.agrees_with(&StampHistory::from_pairs(&found.stamps)) => {}
                Some(_) => differing.push(named.node),
                None => silent += 1,
            }
        }
        if !differing.is_empty() {
            return Err(Refusal::failed(format!(
                "the metadata does not confirm the journal of node {}, which has another past than those of the nodes {differing:?}. \
                 Nothing was changed. Stop each node whose directory of this shard is from a clone of the cluster or out of date, move \
                 that directory away, and start it. If too few replicas remain, run `thetis cluster elect --force`",
                self.local().me,
            )));
        }
        let are_too_few = silent >= fences_needed(self.replicas.len()) && !is_declared;
        if are_too_few || silent > 0 && !self.has_waited() {
            return Err(Refusal::failed(
                "the metadata does not confirm the journal, and too few other replicas do. Start their nodes. If that does \
                 not help, and no directory is from a clone of the cluster, set data.restored to a new name",
            ));
        }
        Ok(())
    }

    fn has_waited(&self) -> bool {
        let now = self.local().now();
        now >= *self.first_silence.get_or_init(|| now) + SILENCE_WAIT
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
