//! How far each replica of a shard is known to have got on its disk. The leader reports it, so that a node that starts can
//! tell a replica that went back in time from one that only lags.

use std::collections::BTreeMap;

use thetis_replication::ReplicaId;

use crate::records::Floor;

/// What a leader knows, by the ids of the replicas.
#[derive(Default)]
pub(crate) struct Reached {
    pub(crate) known: BTreeMap<u64, Floor>,
    /// A replica has reached this floor once it has applied the change of this number. Under load it hardly ever has the
    /// last one.
    awaited: BTreeMap<u64, (Floor, u64)>,
}

impl Reached {
    /// Goes on from the report of an earlier leader.
    pub(crate) fn new(known: BTreeMap<u64, Floor>) -> Reached {
        Reached { known, ..Reached::default() }
    }

    /// The changes up to `last` make `floor` durable, and each replica has `applied` those up to its number.
    pub(crate) fn advance(&mut self, floor: Floor, last: u64, applied: &[(ReplicaId, u64)]) {
        for &(ReplicaId(replica), applied) in applied {
            let awaited = self.awaited.entry(replica).or_insert((floor, last));
            if applied >= awaited.1 {
                self.known.insert(replica, if applied >= last { floor } else { awaited.0 });
                *awaited = (floor, last);
            }
        }
        let is_replica = |id: &u64| applied.iter().any(|(replica, _)| replica.0 == *id);
        self.known.retain(|id, _| is_replica(id));
        self.awaited.retain(|id, _| is_replica(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_credited_only_with_what_it_has_applied() {
        let floor = |position| Floor { epoch: 2, position };
        let mut reached = Reached::default();
        let mut advance = |position, last, applied| {
            reached.advance(floor(position), last, &[(ReplicaId(7), applied)]);
            reached.known.get(&7).copied()
        };
        assert_eq!(advance(100, 10, 0), None);
        assert_eq!(advance(200, 20, 9), None);
        assert_eq!(advance(300, 30, 25), Some(floor(100)));
        assert_eq!(advance(400, 40, 29), Some(floor(100)));
        assert_eq!(advance(500, 50, 50), Some(floor(500)));
        reached.advance(floor(600), 60, &[]);
        assert!(reached.known.is_empty());
    }
}
