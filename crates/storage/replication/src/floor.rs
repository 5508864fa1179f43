//! How far the replicas of a shard are known to have gone, and whether some of them prove that nothing acknowledged is
//! missing. Pure. A takeover and a node that is about to lead both decide by this rule.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thetis_types::planted;

use crate::ids::{Reach, ReplicaId, fences_needed};

/// A point that a journal is known to have reached on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Floor {
    /// The epoch of the leader that reported it.
    pub epoch: u64,
    /// The journal position.
    pub position: u64,
}

/// The floors that a shard's leader has last reported.
#[derive(Clone, Debug, Default)]
pub struct Floors {
    /// How far a quorum went.
    pub quorum: Floor,
    /// How far each replica went, by the number of its [`ReplicaId`].
    pub replicas: BTreeMap<u64, Floor>,
    /// The replicas whose machines have just rebooted. Their disks may have dropped writes that no floor covers yet.
    pub rebooted: BTreeSet<u64>,
}

impl Floor {
    /// Whether a replica goes at least this far. An unknown position reaches no floor.
    #[must_use]
    pub fn is_reached_by(self, reach: Reach) -> bool {
        reach.position.is_some_and(|position| {
            Floor { epoch: reach.epoch, position } >= self
                || planted("copy: the position alone decides")
                || planted("cluster: the floor is ignored")
        })
    }
}

impl Floors {
    /// Whether the farthest known position among `fenced` includes every acknowledged record of a shard with `named`
    /// replicas (invariant KNOWN-END).
    ///
    /// Every quorum must include a replica that cannot have acknowledged more. A replica that may have lost its end, or
    /// is behind its own floor, does not count: what it acknowledged is unknown.
    #[must_use]
    pub fn are_met_by(&self, fenced: &[(ReplicaId, Reach)], named: usize) -> bool {
        let reaches = fenced.iter().map(|(_, reach)| *reach);
        let Some(best) = reaches.filter(|it| self.quorum.is_reached_by(*it)).max() else {
            return false;
        };
        let counts = |(id, reach): &&(ReplicaId, Reach)| {
            let floor = self.replicas.get(&id.0).copied().unwrap_or_default();
            // A later leader began with all that was acknowledged in earlier epochs.
            let is_superseded =
                reach.position.is_none() && reach.epoch.max(floor.epoch) < best.epoch;
            ((floor.is_reached_by(*reach) || is_superseded) && !self.rebooted.contains(&id.0))
                || planted("cluster: a replica that went back still counts")
        };
        fenced.iter().filter(counts).count() >= fences_needed(named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of three replicas, the first two went to 60 in epoch 2, and the third to 40 in epoch 1.
    fn are_met_by(fenced: &[(u64, u64, Option<u64>)]) -> bool {
        let quorum = Floor { epoch: 2, position: 60 };
        let replicas = [(1, quorum), (2, quorum), (3, Floor { epoch: 1, position: 40 })].into();
        let reach =
            |&(id, epoch, position)| (ReplicaId(id), Reach { epoch, position, sound: true });
        Floors { quorum, replicas, ..Floors::default() }
            .are_met_by(&Vec::from_iter(fenced.iter().map(reach)), 3)
    }

    #[test]
    fn a_replica_that_lags_counts() {
        assert!(are_met_by(&[(1, 2, Some(60)), (3, 1, Some(40))]));
        assert!(are_met_by(&[(1, 2, Some(60)), (3, 1, None)]));
        assert!(!are_met_by(&[(1, 2, Some(60))]));
    }

    #[test]
    fn an_unknown_position_neither_reaches_the_floor_nor_counts() {
        assert!(!are_met_by(&[(1, 2, None), (3, 2, Some(52))]));
        assert!(!are_met_by(&[(1, 2, None), (2, 2, Some(60))]));
        assert!(are_met_by(&[(1, 2, None), (2, 2, Some(60)), (3, 2, Some(52))]));
    }

    #[test]
    fn a_rebooted_replica_does_not_count_whatever_it_reports() {
        let reach = |epoch, position| Reach { epoch, position, sound: true };
        for rebooted in [reach(2, Some(60)), reach(1, None)] {
            let fenced = [(ReplicaId(1), reach(2, Some(60))), (ReplicaId(2), rebooted)];
            assert!(Floors::default().are_met_by(&fenced, 3));
            assert!(!Floors { rebooted: [2].into(), ..Floors::default() }.are_met_by(&fenced, 3));
        }
    }

    #[test]
    fn a_replica_that_went_back_does_not_count() {
        assert!(!are_met_by(&[(1, 2, Some(52)), (2, 2, Some(60))]));
        assert!(!are_met_by(&[(1, 1, None), (2, 2, Some(60))]));
    }
}
