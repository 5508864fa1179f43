//! What protocols may ask about the replicas of a shard that this node serves, and how long they wait for the response.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::ShardReplicas;
use thetis_meta::{Guard, MetaStore};
use thetis_replication::ReplicatedDisk;

use crate::served::Served;

/// How long a confirmation waits for followers. One that is silent for longer has lost its lease.
const CONFIRM_MAX: Duration = Duration::from_secs(3);

/// How long an acknowledgement waits for replicas beyond the quorum.
const REPLICAS_WAIT_MAX: Duration = Duration::from_secs(5);

struct OfShard {
    disk: Arc<ReplicatedDisk>,
    /// Whether the shard is also served without a quorum of its replicas, from BookKeeper.
    may_lack_quorum: bool,
    term: TermOnly,
}

/// Stands for the replicas of a shard that uses none.
pub(crate) struct TermOnly {
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) term: Guard,
}

impl Served {
    pub(crate) fn replicas(
        &self,
        meta: &Arc<dyn MetaStore>,
        has_bookkeeper: bool,
    ) -> Arc<dyn ShardReplicas> {
        Arc::new(OfShard {
            disk: Arc::clone(&self.disk),
            may_lack_quorum: has_bookkeeper,
            term: TermOnly { meta: Arc::clone(meta), term: self.guard.clone() },
        })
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
            return self.disk.confirm(CONFIRM_MAX);
        }
        self.term.confirm() && !self.disk.is_stopped()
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

    fn confirm(&self) -> bool {
        let term = self.meta.get(&self.term.key).ok().flatten();
        term.is_some_and(|term| term.version == self.term.version)
    }

    fn guard(&self) -> Option<Guard> {
        Some(self.term.clone())
    }
}
