//! The steps by which a leader brings its shard's replicas to those that are planned.

use std::time::Duration;

use thetis_meta::{Condition, MetaStore, Version, Write, WriteOutcome};
use thetis_replication::{FollowerState, ReplicaId, quorum, renew};
use thetis_types::{jobs, planted, thread};

use super::Plan;
use crate::Error;
use crate::identity::fence_node;
use crate::local::LocalNode;
use crate::records::{REPLICAS, ReplicaRecord, State, replicas_key};
use crate::replaced::AbsenceTracker;
use crate::served::{Served, members};

/// How long a replica on a live node may be unreachable before the leader checks whether its disk was replaced.
const ASKED_AFTER: Duration = Duration::from_secs(3);

/// Pause between two steps towards the replicas that a shard should have.
const STEP_EVERY: Duration = Duration::from_millis(250);
/// A step that fails or hangs for less than this is not reported.
const STEP_TIME_MAX: Duration = Duration::from_secs(5);

impl Served {
    /// Follows nodes that were started again and listen elsewhere.
    pub(crate) fn readdress(&self, state: &State) {
        for (node, record) in &state.nodes {
            self.disk.readdress((*node).into(), &record.copies);
        }
    }

    /// Maintains the replicas for as long as the shard is served. Runs in its own thread, because a step may wait long
    /// for a node that hangs.
    pub(crate) fn keep_replicas(
        &self,
        local: &LocalNode,
        absences: &AbsenceTracker,
        mut plan: Plan,
    ) {
        loop {
            thread::sleep(STEP_EVERY);
            if self.disk.is_stopped() || local.is_over() {
                return;
            }
            let state = local.state();
            let now = local.now();
            let since = self
                .placing
                .lock()
                .get_or_insert_with(|| (now, "a node does not respond".into()))
                .0;
            let failure = self.next_step(local, absences, &state, &mut plan).err();
            *self.placing.lock() = failure.map(|error| (since, error.to_string()));
        }
    }

    /// Tells the calling job if [`Served::keep_replicas`] makes no progress.
    pub(crate) fn check_placing(&self, now: Duration) {
        if let Some((_, why)) =
            self.placing.lock().as_ref().filter(|it| now >= it.0 + STEP_TIME_MAX)
        {
            jobs::failed(format_args!("changing the replicas of {}", self.shard), why);
        }
    }

    fn next_step(
        &self,
        local: &LocalNode,
        absences: &AbsenceTracker,
        state: &State,
        plan: &mut Plan,
    ) -> Result<(), Error> {
        let Some(next) = plan.next.clone() else {
            let wanted = plan.nodes(self.shard, local, absences, state);
            let (wanted, outcome) = self.named(local, &wanted, plan, state);
            let is_known = |it: &ReplicaRecord| *it != ReplicaRecord::unknown(it.node);
            if wanted != plan.settled || (plan.is_misnamed && wanted.iter().all(is_known)) {
                tracing::info!(shard = %self.shard, nodes = ?wanted.iter().map(|it| it.node).collect::<Vec<_>>(), "a shard gets other replicas");
                self.disk.replace(&members(&wanted, state))?;
                plan.next = Some(wanted);
            }
            return outcome;
        };
        let is_lost = |replica: &ReplicaRecord| {
            !state.alive.contains(&replica.node) || self.is_long_away(replica)
        };
        // Otherwise the shard would have one replica fewer for as long as the new one takes to copy.
        let in_sync = self.in_sync();
        // By its id: the node may also have an entry for a replica that it does not have, which is never in sync.
        let follows = |replica: &ReplicaRecord| {
            self.state_of(replica) == Some(FollowerState::Follows)
                && !self.disk.silent().contains(&replica.node.into())
        };
        let is_early =
            plan.settled.iter().any(|it| !next.contains(it) && in_sync.contains(&it.node))
                && next.iter().any(|it| !plan.settled.contains(it) && !follows(it) && !is_lost(it));
        if (!is_early && self.disk.may_settle()) || planted("cluster: new copies are named at once")
        {
            if let Some(version) = self.name_replicas(local.meta(), &next, plan)? {
                self.disk.settle();
                (plan.settled, plan.version, plan.next) = (next, version, None);
                plan.is_misnamed = false;
            }
        } else if next.iter().filter(|it| !is_lost(it)).count() < quorum(next.len()) {
            if self.disk.is_joining() {
                // The new replicas are in no quorum yet, so the change can be abandoned.
                self.disk.replace(&members(&plan.settled, state))?;
                self.disk.settle();
                plan.next = None;
            } else {
                // Appends wait for them, and a write that names them may be under way. The end of the term settles that.
                self.disk.stop();
            }
        }
        Ok(())
    }

    fn state_of(&self, replica: &ReplicaRecord) -> Option<FollowerState> {
        self.disk.status().into_iter().find(|it| it.id.0 == replica.copy).map(|it| it.state)
    }

    fn is_long_away(&self, replica: &ReplicaRecord) -> bool {
        matches!(self.state_of(replica), Some(FollowerState::Away { since, .. }) if since > ASKED_AFTER)
    }

    /// Has metadata name `next`, and returns the version of that record; `None` if the shard has another leader.
    ///
    /// SUBTLE: a write whose response was lost may still arrive after later ones. It must not replace what they wrote, so
    /// each replaces only the record that this leader knows.
    fn name_replicas(
        &self,
        meta: &dyn MetaStore,
        next: &[ReplicaRecord],
        plan: &Plan,
    ) -> Result<Option<Version>, Error> {
        let value = REPLICAS.encode(&next.to_vec());
        let mut write = Write::put(replicas_key(self.shard), value.clone());
        if !planted("cluster: any record of the copies is replaced") {
            write = write.only_if(Condition::Version(plan.version));
        }
        if !planted("cluster: a former owner names copies") {
            write = write.guarded_by(self.guard.clone());
        }
        Ok(match meta.write(write)? {
            WriteOutcome::Done { version } => Some(version),
            // An earlier try did it.
            WriteOutcome::Lost { current: Some(current) } if current.value == value => {
                Some(current.version)
            }
            _ => None,
        })
    }

    /// The replicas on `nodes`. Asks a node for the id of its replica if the node is new, or is alive while its replica
    /// is unreachable. Also returns why a live node that should get a replica has none.
    fn named(
        &self,
        local: &LocalNode,
        nodes: &[u32],
        plan: &Plan,
        state: &State,
    ) -> (Vec<ReplicaRecord>, Result<(), Error>) {
        let mut outcome = Ok(());
        let is_odd = |it: &ReplicaRecord| {
            state.alive.contains(&it.node)
                && (self.is_long_away(it) || *it == ReplicaRecord::unknown(it.node))
        };
        // All at once, because two of them may have each other's replica.
        let mut doubted = if plan.settled.iter().any(is_odd) { self.away() } else { Vec::new() };
        doubted.retain(|node| state.alive.contains(node));
        let settled = |node: u32| plan.settled.iter().find(|it| it.node == node).copied();
        let mut found = Vec::new();
        for &node in nodes.iter().filter(|it| settled(**it).is_none() || doubted.contains(it)) {
            let known = [&plan.settled[..], &found].concat();
            match fence_node(local, node, &known, self.shard, self.epoch, state) {
                Ok((replica, _)) => found.push(replica),
                Err(error) => {
                    tracing::debug!(shard = %self.shard, node, %error, "a replica cannot be created there yet");
                    if settled(node).is_none() && state.alive.contains(&node) {
                        outcome = Err(Error::NoReplica { node, why: error.to_string() });
                    }
                }
            }
        }
        found.retain(|it| !plan.settled.contains(it));
        let mut replicas = plan.settled.clone();
        replicas.retain(|old| found.iter().all(|new| new.node != old.node));
        for replica in found {
            let is_taken = replicas.iter().any(|it| it.copy == replica.copy);
            replicas.extend(if is_taken {
                self.renewed(local, replica, state)
            } else {
                Some(replica)
            });
        }
        let of = |node: u32| replicas.iter().find(|it| it.node == node).copied().or(settled(node));
        (nodes.iter().copied().filter_map(of).collect(), outcome)
    }

    /// Gives a new id to a replica that has the id of another node's.
    fn renewed(
        &self,
        local: &LocalNode,
        replica: ReplicaRecord,
        state: &State,
    ) -> Option<ReplicaRecord> {
        let ReplicaRecord { node, copy } = replica;
        let peer = state.nodes.get(&node).filter(|_| !planted("peer: a copy keeps its id"))?.peer();
        match renew(&peer, ReplicaId(copy), local.replica_service.network(), self.shard, self.epoch)
        {
            Ok(ReplicaId(copy)) => {
                tracing::warn!(shard = %self.shard, node, "a replica had the id of another node's, and has a new one");
                Some(ReplicaRecord { node, copy })
            }
            Err(error) => {
                tracing::debug!(shard = %self.shard, node, %error, "a copied replica has no id of its own yet");
                None
            }
        }
    }
}
