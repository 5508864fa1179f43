//! Tells this node's own loss of the bucket, as by wrong credentials or a firewall, from an outage of the bucket. Every node
//! uses the bucket at least every 8 s for the backup of the metadata. One whose backup fails asks whether those of others go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::bucket::backup::Backup;

use crate::calls::{self, BackupRounds};
use crate::local::{LocalNode, sample};
use crate::records::State;

/// One slow request is no reason to hand shards over.
const FAILURE_MIN: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_secs(2);
/// The first of them may have begun before the bucket failed for all.
const ROUNDS_MIN: u64 = 2;
/// Longer than an idle node needs for so many rounds.
const PROOF_HOLDS_FOR: Duration = Duration::from_secs(30);

pub(crate) struct BucketReach {
    local: Arc<LocalNode>,
    backup: Arc<Backup>,
    next_ask: Duration,
    peers: PeerBackups,
}

/// What the backups of other nodes have done since this one's began to fail.
#[derive(Default)]
struct PeerBackups {
    failing_since: Option<Duration>,
    /// By node, its count at the first response or at its last proof.
    rounds: BTreeMap<u32, u64>,
    proven_until: Duration,
}

impl PeerBackups {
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
        let (next_ask, peers) = Default::default();
        BucketReach { local: local.clone(), backup: backup.clone(), next_ask, peers }
    }

    /// Whether the bucket fails for this node, and works for another. May block for a moment.
    pub(crate) fn is_shut_out(&mut self, state: &State) -> bool {
        if !self.backup.is_shut_out() {
            self.peers = PeerBackups::default();
            return false;
        }
        if self.local.now() >= self.next_ask {
            self.ask(state);
            self.next_ask = self.local.now() + ASK_EVERY;
        }
        let now = self.local.now();
        let since = *self.peers.failing_since.get_or_insert(now);
        (since + FAILURE_MIN..self.peers.proven_until).contains(&now)
    }

    fn ask(&mut self, state: &State) {
        let asked = sample(state.live_others(self.local.me));
        let responses = self.local.ask_each("cluster-bucket", asked, |service, peer| {
            calls::BACKUP_ROUNDS.send(service, peer, ())
        });
        for (node, BackupRounds { rounds }) in self.local.timely(responses) {
            self.peers.note(node, rounds, self.local.now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_round_that_began_after_the_failure_is_a_proof() {
        let (mut peers, now) = (PeerBackups::default(), Duration::from_secs(100));
        for (node, rounds) in [(2, 50), (3, 70), (2, 51), (3, 71), (3, 0), (3, 1)] {
            peers.note(node, rounds, now);
            assert!(peers.proven_until < now, "node {node} at {rounds}");
        }
        peers.note(3, 2, now);
        peers.note(3, 3, 2 * now);
        assert_eq!(peers.proven_until, now + PROOF_HOLDS_FOR);
    }
}
