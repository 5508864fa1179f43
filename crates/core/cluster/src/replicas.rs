//! What protocols may ask about the replicas of a shard that this node serves, and how long they wait for the response.

use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::ShardReplicas;
use thetis_meta::{Guard, MetaStore};
use thetis_replication::ReplicatedDisk;
use thetis_stream::Store;

use crate::local::LocalNode;
use crate::served::Served;
use crate::storage::ShardStorage;

/// How long a confirmation waits for followers. One that is silent for longer has lost its lease.
const CONFIRM_MAX: Duration = Duration::from_secs(3);

/// How long an acknowledgement waits for replicas beyond the quorum.
const REPLICAS_WAIT_MAX: Duration = Duration::from_secs(5);

struct OfShard {
    disk: Arc<ReplicatedDisk>,
    /// Whether the shard is also served without a quorum of its replicas, from shared storage.
    may_lack_quorum: bool,
    term: TermOnly,
    local: Arc<LocalNode>,
    /// Set if another node may take the shard over while its replicas are silent, and so not fenced.
    unfenced_takeover: Option<Weak<Store>>,
}

/// Stands for the replicas of a shard that uses none.
pub(crate) struct TermOnly {
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) term: Guard,
}

impl Served {
    pub(crate) fn replicas(
        &self,
        storage: &ShardStorage,
        store: &Arc<Store>,
    ) -> Arc<dyn ShardReplicas> {
        let ShardStorage { local, has_external_metadata, .. } = storage;
        let has_bookkeeper = storage.bookkeeper.is_some();
        Arc::new(OfShard {
            disk: Arc::clone(&self.disk),
            may_lack_quorum: has_bookkeeper
                || (*has_external_metadata && storage.objects.is_some()),
            term: TermOnly { meta: Arc::clone(&local.environment.meta), term: self.guard.clone() },
            local: Arc::clone(local),
            unfenced_takeover: (has_bookkeeper && *has_external_metadata)
                .then(|| Arc::downgrade(store)),
        })
    }
}

impl OfShard {
    /// Whether no node has taken the shard over without its replicas. Such a takeover ends the term, waits until no state
    /// from before that is trusted, and fences the ledgers. It leaves a shard with a local stream alone.
    fn rules_out_unfenced_takeover(&self) -> bool {
        let Some(store) = &self.unfenced_takeover else { return true };
        let Some(store) = store.upgrade() else { return false };
        let term =
            self.local.recent_state().and_then(|it| Some(it.terms.get(&store.limits().shard)?.1));
        term == Some(self.term.term.version)
            || store.has_local_stream()
            || store.engines().bookkeeper.as_ref().is_some_and(|it| it.confirm())
    }
}

impl ShardReplicas for OfShard {
    fn in_sync(&self) -> usize {
        self.disk.in_sync()
    }

    fn wait_for(&self, wanted: usize) -> usize {
        self.disk.wait_for_replicas(wanted, REPLICAS_WAIT_MAX)
    }

    /// A takeover ends the term in metadata and then fences a quorum, so either can confirm. The replicas come first: they
    /// do not wait for an election.
    fn confirm(&self) -> bool {
        if self.disk.reaches_quorum() || !self.may_lack_quorum {
            return self.disk.confirm(CONFIRM_MAX)
                && (self.rules_out_unfenced_takeover() || self.term.confirm());
        }
        self.term.confirm() && !self.disk.is_stopped()
    }

    fn may_be_cut_off(&self) -> bool {
        !self.disk.reaches_quorum() || self.local.recent_state().is_none()
    }

    fn lacks_quorum(&self) -> bool {
        !self.disk.reaches_quorum()
    }

    fn guard(&self) -> Option<Guard> {
        self.term.guard()
    }
}

impl ShardReplicas for TermOnly {
    fn in_sync(&self) -> usize {
        0
    }

    fn wait_for(&self, _: usize) -> usize {
        0
    }

    fn lacks_quorum(&self) -> bool {
        true
    }

    fn confirm(&self) -> bool {
        let term = self.meta.get(&self.term.key).ok().flatten();
        term.is_some_and(|term| term.version == self.term.version)
    }

    fn guard(&self) -> Option<Guard> {
        Some(self.term.clone())
    }
}
