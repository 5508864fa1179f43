//! Tells this node's own loss of the bucket, as by wrong credentials or a firewall, from an outage of the bucket. Every node
//! uses the bucket at least every 8 s for the backup of the metadata. One whose backup fails asks whether those of others go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::bucket::backup::Backup;

use crate::calls::{self, BackupRounds};
use crate::local::LocalNode;
use crate::records::State;

/// One slow request is no reason to hand shards over.
const FAILURE_MIN: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_secs(2);
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(1);
const ASKED_NODES_MAX: usize = 8;
/// The first of them may have begun before the bucket failed for all.
const ROUNDS_MIN: u64 = 2;
/// Longer than an idle node needs for so many rounds.
const PROOF_HOLDS_FOR: Duration = Duration::from_secs(30);

pub(crate) struct BucketReach {
    local: Arc<LocalNode>,
    backup: Arc<Backup>,
    next_ask: Duration,
    progress: Progress,
}

/// What the backups of other nodes have done since this one's began to fail.
#[derive(Default)]
struct Progress {
    failing_since: Option<Duration>,
    /// By node, its count at the first response or at its last proof.
    rounds: BTreeMap<u32, u64>,
    proven_until: Duration,
}

impl Progress {
    fn note(&mut self, node: u32, rounds: u64, now: Duration) {
        let known = self.rounds.entry(node).or_insert(rounds);
        // The count begins again after a restart.
        *known = rounds.min(*known);
        if rounds - *known >= ROUNDS_MIN {
            (*known, self.proven_until) = (rounds, now + PROOF_HOLDS_FOR);
        }
    }
}

impl BucketReach {
    /// From now on the node responds to the others.
    pub(crate) fn new(local: &Arc<LocalNode>, backup: &Arc<Backup>) -> BucketReach {
        let own = Arc::downgrade(backup);
        calls::BACKUP_ROUNDS.serve(&local.replica_service, move |()| {
            Some(BackupRounds { rounds: own.upgrade()?.rounds() })
        });
        let (next_ask, progress) = Default::default();
        BucketReach { local: local.clone(), backup: backup.clone(), next_ask, progress }
    }

    /// Whether the bucket fails for this node, and works for another. May block for a moment.
    pub(crate) fn is_shut_out(&mut self, state: &State) -> bool {
        if !self.backup.is_shut_out() {
            self.progress = Progress::default();
            return false;
        }
        if self.local.now() >= self.next_ask {
            self.ask(state);
            self.next_ask = self.local.now() + ASK_EVERY;
        }
        let now = self.local.now();
        let since = *self.progress.failing_since.get_or_insert(now);
        (since + FAILURE_MIN..self.progress.proven_until).contains(&now)
    }

    fn ask(&mut self, state: &State) {
        let others = Vec::from_iter(state.live_others(self.local.me));
        let step = others.len().div_ceil(ASKED_NODES_MAX).max(1);
        let asked = others.into_iter().step_by(step);
        let responses = self.local.ask_each("cluster-bucket", asked, |service, peer| {
            calls::BACKUP_ROUNDS.send(service, peer, ())
        });
        let until = self.local.now() + RESPONSE_WAIT_MAX;
        while let Some(left) = until.checked_sub(self.local.now())
            && let Ok((node, BackupRounds { rounds })) = responses.recv_timeout(left)
        {
            self.progress.note(node, rounds, self.local.now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_round_that_began_after_the_failure_is_a_proof() {
        let (mut progress, now) = (Progress::default(), Duration::from_secs(100));
        for (node, rounds) in [(2, 50), (3, 70), (2, 51), (3, 71), (3, 0), (3, 1)] {
            progress.note(node, rounds, now);
            assert!(progress.proven_until < now, "node {node} at {rounds}");
        }
        progress.note(3, 2, now);
        progress.note(3, 3, 2 * now);
        assert_eq!(progress.proven_until, now + PROOF_HOLDS_FOR);
    }
}
