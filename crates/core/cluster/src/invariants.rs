//! What must hold before a term changes or a shard ends. A broken invariant stops this node's replica of the shard until
//! the node restarts, and the caller leaves the act undone. The shard's other replicas go on.

use thetis_meta::Version;
use thetis_replication::fences_needed;
use thetis_stream::{Lifecycle, Stream};
use thetis_types::{BrokenInvariant, Fault, FaultCode, ShardId, invariant};

use crate::Error;
use crate::local::LocalNode;
use crate::records::Term;
use crate::served::Served;

/// An epoch has one leader, and a retired shard returns only in a later epoch.
fn check_successor(old: &Term, new: &Term) -> Result<(), BrokenInvariant> {
    let is_open = old.owner.is_none() && old.retired.is_some() == new.retired.is_some();
    invariant!(
        "ONE-AUTHORITY",
        old.epoch < new.epoch || (old.epoch == new.epoch && is_open),
        "{new:?} would follow {old:?}"
    )
}

impl LocalNode {
    fn check(&self, shard: ShardId, holds: Result<(), BrokenInvariant>) -> Result<(), Error> {
        Ok(holds.inspect_err(|broken| self.replica_service.stop(shard, broken))?)
    }

    /// Checks that `new` may replace the term of this `version`, if that is the last one that this node has seen.
    pub(crate) fn check_term(
        &self,
        shard: ShardId,
        new: &Term,
        version: Version,
    ) -> Result<(), Error> {
        let seen = self.seen.lock();
        let old = seen.0.terms.get(&shard).or(seen.0.retired.get(&shard));
        let holds = old.filter(|it| it.1 == version).map(|(old, _)| check_successor(old, new));
        drop(seen);
        self.check(shard, holds.unwrap_or(Ok(())))
    }

    /// A takeover names a leader only when the old one can reach no quorum any more.
    pub(crate) fn check_fenced(
        &self,
        shard: ShardId,
        fenced: usize,
        named: usize,
    ) -> Result<(), Error> {
        let holds = invariant!(
            "FENCE",
            fenced >= fences_needed(named),
            "{shard} would get a new leader while only {fenced} of its {named} replicas are fenced"
        );
        self.check(shard, holds)
    }

    /// Metadata has said that the shard is empty. Its `partitions` in memory must agree before it is retired.
    pub(crate) fn check_empty(&self, shard: ShardId, partitions: &[Stream]) -> Result<(), Error> {
        let has_records = |it: &&Stream| {
            it.lifecycle() != Lifecycle::Deleting && it.kept_from() < it.committed_end()
        };
        let kept = partitions.iter().find(has_records).map(Stream::part);
        let holds = invariant!(
            "COLLECT-SAFE",
            kept.is_none(),
            "{shard} would be erased with the records of {kept:?}"
        );
        self.check(shard, holds)
    }

    /// Keeps this node from opening a shard again whose store has stopped because of an invariant.
    pub(crate) fn stop_replica_if_broken(&self, served: &Served) {
        if let Some(broken) = served.store().as_ref().and_then(|store| store.broken()) {
            self.replica_service.stop(served.shard, broken);
        }
    }

    pub(crate) fn stopped_faults(&self) -> impl Iterator<Item = Fault> {
        self.replica_service.stopped().into_iter().map(|(shard, why)| {
            let what = format!("this node has stopped its replica of {shard}: {why}");
            Fault::new(FaultCode::ReplicaStopped, shard, what)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Retirement;

    #[test]
    fn an_epoch_gets_one_leader_and_never_returns() {
        let retired = |how| Term { retired: Some(how), ..Term::new(3, None) };
        let follows = |old, new| check_successor(&old, &new).is_ok();
        assert!(follows(Term::new(3, None), Term::new(3, Some(1))));
        assert!(follows(retired(Retirement::Erasing), retired(Retirement::Erased)));
        assert!(!follows(Term::new(3, Some(1)), Term::new(3, Some(2))));
        assert!(!follows(Term::new(3, None), Term::new(2, None)));
        assert!(!follows(retired(Retirement::Erased), Term::new(3, Some(1))));
    }
}
