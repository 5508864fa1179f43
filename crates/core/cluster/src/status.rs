//! What the leader of a shard tells all nodes through metadata: the state of each follower, and how far a quorum has
//! the journal. So every node shows the same replicas, and a takeover notices replicas that went back in time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::Level;
use thetis_journal::Journal;
use thetis_replication::{Floors, FollowerState};
use thetis_types::{ShardId, map_of, planted, set_of, thread};

use crate::Error;
use crate::local::LocalNode;
use crate::records::{Floor, Follower, STATUSES, State, Status, status_key};
use crate::served::Served;

/// How often a leader looks for a change.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The shortest time between two reports in which the same followers are in sync. Every node reads each report.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// How long a new leader may take to reach a follower before that is a fault.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

impl State {
    /// How far the replicas of the shard went, as last reported.
    pub(crate) fn floors(&self, shard: ShardId) -> Floors {
        // The floors would catch these faults too, unless the records are newer than the last report.
        if planted("copy: an emptied disk counts as the old one")
            || planted("cluster: new copies are named at once")
        {
            return Floors::default();
        }
        let status = self.statuses.get(&shard);
        let named = self.replicas.get(&shard).into_iter().flatten();
        Floors {
            quorum: status.map(|it| it.floor).unwrap_or_default(),
            replicas: status.map(|it| it.reached.clone()).unwrap_or_default(),
            rebooted: set_of(named.filter(|it| self.has_rebooted(it.node)).map(|it| it.copy)),
        }
    }

    /// The report of the shard's present leader, if that is there and has made one.
    pub(crate) fn status(&self, shard: ShardId) -> Option<&Status> {
        let (term, _) = self.terms.get(&shard)?;
        let is_led = self.leader(shard).is_some();
        self.statuses.get(&shard).filter(|status| is_led && status.epoch == term.epoch)
    }

    /// Whether the shard's leader is of 0.2.0, and so reports nothing.
    pub(crate) fn has_silent_leader(&self, shard: ShardId) -> bool {
        let record = self.leader(shard).and_then(|leader| self.nodes.get(&leader));
        record.is_some_and(|record| record.level < Level::ONE_PORT)
    }

    /// The nodes whose replicas get each record at once, the leader among them. Until a new leader reports, its
    /// followers are those of the last one. If it never will, all count that are there.
    pub(crate) fn in_sync(&self, shard: ShardId) -> Vec<u32> {
        let leader = self.terms.get(&shard).and_then(|(term, _)| term.owner);
        let is_silent = self.has_silent_leader(shard);
        let followers = self.statuses.get(&shard).map(|status| &status.followers);
        let is_in_sync = |node: &u32| {
            let state = followers.and_then(|followers| followers.get(node));
            is_silent || leader == Some(*node) || state == Some(&Follower::Follows)
        };
        let replicas = self.replica_nodes(shard).into_iter();
        replicas.filter(|node| self.alive.contains(node)).filter(is_in_sync).collect()
    }
}

impl Served {
    /// The report of this moment.
    pub(crate) fn status(&self) -> Status {
        // An open journal has waited for a quorum, so that has the epoch of this term.
        let flushed = self.journal.lock().as_ref().map(Journal::flushed);
        let mut floor = self.floor.lock();
        let mut reached = self.reached.lock();
        if let Some(flushed) = flushed {
            *floor = Floor { epoch: self.epoch, position: flushed.0 };
            // After the floor, so that they include the changes that made it durable.
            let (last, applied) = self.disk.applied_changes();
            reached.advance(*floor, last, &applied);
        }
        let silent = self.disk.silent();
        let followers = self.disk.status().into_iter().filter_map(|replica| {
            let state = match replica.state {
                FollowerState::Follows if silent.contains(&replica.node) => {
                    Follower::Away { why: "it has stopped responding".to_owned() }
                }
                FollowerState::Follows => Follower::Follows,
                FollowerState::CatchesUp { bytes_left } => Follower::CatchesUp { bytes_left },
                FollowerState::Away { why, .. } => Follower::Away { why },
            };
            Some((u32::try_from(replica.node).ok()?, state))
        });
        Status {
            epoch: self.epoch,
            followers: map_of(followers),
            underreplicated_files: self.disk.underreplicated_files(),
            floor: *floor,
            reached: reached.known.clone(),
            draining: self.draining.load(Ordering::Relaxed),
        }
    }

    /// Whether the term has only just begun, and a follower is not reached yet.
    pub(crate) fn is_connecting(&self) -> bool {
        let is_new =
            |state| matches!(state, FollowerState::Away { since, .. } if since < CONNECT_TIME_MAX);
        !self.is_open() && self.disk.status().into_iter().any(|it| is_new(it.state))
    }

    /// Reports changes for as long as the shard is served. An idle shard writes nothing.
    pub(crate) fn keep_reporting(&self, local: &LocalNode, has_external_metadata: bool) {
        let mut last: Option<(Status, Duration)> = None;
        let mut node_versions = Vec::new();
        while !self.disk.is_stopped() && !local.is_over() {
            if has_external_metadata {
                let now = local.seen.lock().0.node_versions.clone();
                if now != node_versions {
                    // A node may have started, and waits for a report that cannot be from a backup.
                    (node_versions, last) = (now, None);
                }
            }
            // Not before: followers are away until they are reached, and clients wait for the shard anyway.
            if self.is_open()
                && let Err(error) = self.report(local, &mut last)
            {
                tracing::debug!(shard = %self.shard, %error, "other nodes see an older state of the replicas");
            }
            if let Some(store) =
                self.store().filter(|_| !planted("time: the first time is not saved"))
            {
                store.timekeeper().save_first();
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Writes the report, unless `last`, which was written at that time, is still good enough.
    pub(crate) fn report(
        &self,
        local: &LocalNode,
        last: &mut Option<(Status, Duration)>,
    ) -> Result<(), Error> {
        let status = self.status();
        let now = local.now();
        if let Some((known, at)) = last {
            let is_early = now.saturating_sub(*at) < PROGRESS_EVERY;
            if *known == status || (is_early && known.in_sync().eq(status.in_sync())) {
                return Ok(());
            }
        }
        // Whether it was written may stay unknown; then the next look writes again.
        *last = None;
        let write = STATUSES.put(status_key(self.shard), &status);
        let _ = local.meta().write(write.guarded_by(self.guard.clone()))?;
        *last = Some((status, now));
        Ok(())
    }
}
