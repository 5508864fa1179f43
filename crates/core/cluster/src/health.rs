//! What is wrong with the cluster as one node sees it, for operators. Uses only cached state, so it works while
//! metadata is unreachable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::REPLICAS_MAX;
use thetis_catalog::bucket::fence::FENCED;
use thetis_replication::quorum;
use thetis_types::measure::Samples;
use thetis_types::sync::quiet::Mutex;
use thetis_types::{Fault, FaultCode, ShardId, planted};

use crate::caught_up::{lagging_replica, missing_replica};
use crate::damage::ReplicaScrubber;
use crate::local::LocalNode;
use crate::overview::ClusterOverview;
use crate::records::{Follower, State, Status};
use crate::relocate::MovePlanner;
use crate::server::ShardServer;
use crate::slow_disk::DiskWatch;
use crate::time::TimeKeeper;

/// How long metadata may give no response before that is a fault: longer than an election.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// How long a leader may take to open its shard before that is a fault.
const OPENING_MAX: Duration = Duration::from_secs(10);

/// The shards that this node leads but does not serve, or has led and nobody serves. Other nodes cannot know of these.
#[derive(Default)]
pub(crate) struct ShardOpenings {
    /// By the monotonic clock.
    unopened_since: Mutex<BTreeMap<ShardId, Duration>>,
    /// Why this node has last failed to open each shard, until it opens that shard.
    failures: Mutex<BTreeMap<ShardId, String>>,
}

impl ShardOpenings {
    /// Each failed opening ends a term, so the time goes on until some node has opened the shard.
    pub(crate) fn follow(&self, shards: &[ShardId], me: u32, state: &State, now: Duration) {
        let is_open_nowhere = |shard: &ShardId| {
            let is_of_others = state.terms.get(shard).is_some_and(|it| it.0.owner != Some(me));
            is_of_others && state.status(*shard).is_none() && !state.has_silent_leader(*shard)
        };
        let mut since = self.unopened_since.lock();
        since.retain(|shard, _| shards.contains(shard) || is_open_nowhere(shard));
        for shard in shards {
            since.entry(*shard).or_insert(now);
        }
    }

    pub(crate) fn note(&self, shard: ShardId, outcome: &Result<(), crate::Error>) {
        let mut last = self.failures.lock();
        match outcome {
            Ok(()) => drop(last.remove(&shard)),
            Err(error) => drop(last.insert(shard, error.to_string())),
        }
    }

    /// Adds the error to a fault of that shard, or of the node `me`. It may name a part that is not the store's own.
    fn explain(&self, mut fault: Fault, me: u32) -> Fault {
        let is_subject =
            |shard: &ShardId| [shard.to_string(), format!("node {me}")].contains(&fault.subject);
        if let Some((shard, why)) = self.failures.lock().iter().find(|(shard, _)| is_subject(shard))
            && matches!(fault.code, FaultCode::ShardUnserved | FaultCode::NodeUnfit)
        {
            fault.what += &format!(". This node's last attempt to open {shard} failed: {why}");
        }
        fault
    }
}

/// What is wrong, by kind.
#[derive(Default)]
struct Health {
    nodes_away: Vec<Fault>,
    unserved: Vec<Fault>,
    without_quorum: Vec<Fault>,
    /// Shards with fewer replicas in sync than they should have.
    underreplicated: Vec<Fault>,
    unfit: Vec<Fault>,
    /// Shards of this node in `without_quorum`.
    own_without_quorum: usize,
}

impl Health {
    fn look_at_nodes(&mut self, state: &State, hung: &[u32], has_metadata: bool) {
        for node in state.nodes.keys() {
            let fault = |code, what| Fault::new(code, format_args!("node {node}"), what);
            if state.alive.contains(node) {
                let unfit =
                    |why| format!("node {node} leads no shard that another node can: {why}");
                self.unfit.extend(
                    state.hindrance(*node).map(|why| fault(FaultCode::NodeUnfit, unfit(why))),
                );
                continue;
            }
            if hung.contains(node) {
                let what = format!("node {node} is unavailable: its disk hangs; check the device");
                self.nodes_away.push(fault(FaultCode::NodeUnavailable, what));
                continue;
            }
            let remedy = match state.shards_that_need(*node).is_empty() {
                // A removal needs the metadata.
                true if !has_metadata => String::new(),
                true => {
                    format!(", or run `thetis cluster remove {node}` if it is permanently lost")
                }
                false => ": it has replicas that are needed".to_owned(),
            };
            let what = format!("node {node} is unavailable; start it{remedy}");
            self.nodes_away.push(fault(FaultCode::NodeUnavailable, what));
        }
    }

    /// Returns whether the shard lacks a quorum that it needs.
    fn look_at_replicas(
        &mut self,
        shard: ShardId,
        status: Option<&Status>,
        state: &State,
        needs_quorum: impl Fn() -> bool,
    ) -> bool {
        let named = state.replica_nodes(shard);
        let mut away = Vec::new();
        let mut lacks = Vec::new();
        for node in &named {
            match status.and_then(|status| status.followers.get(node)) {
                Some(Follower::Away { why }) => {
                    lacks.push(format!(
                        "the replica of {shard} on node {node} is unavailable: {why}"
                    ));
                    away.push(node.to_string());
                }
                Some(follower @ Follower::CatchesUp { .. }) => {
                    lacks.push(format!("the replica of {shard} on node {node} {follower}"));
                }
                Some(Follower::Follows) | None => {}
            }
        }
        let wanted = state.nodes.len().min(REPLICAS_MAX);
        let count = named.iter().filter(|node| state.nodes.contains_key(node)).count();
        if count < wanted {
            lacks.push(format!("{shard} has {count} of {wanted} replicas; its leader creates more on the nodes that it can reach"));
        }
        if status.is_none() && state.leader(shard).is_some() && !state.has_silent_leader(shard) {
            lacks.push(format!("the new leader of {shard} has not opened it yet"));
        }
        if !lacks.is_empty() {
            self.underreplicated.push(Fault::new(
                FaultCode::ShardUnderreplicated,
                shard,
                lacks.join("; "),
            ));
        }
        let needed = quorum(named.len());
        let lacks_quorum = status.is_some() && named.len() < needed + away.len() && needs_quorum();
        if lacks_quorum {
            let remedy = match state.leader(shard).filter(|it| state.hindrance(*it).is_some()) {
                Some(leader) => format!("its leader, node {leader}, is unfit"),
                None => format!("bring back node {}", away.join(" or ")),
            };
            let what = format!(
                "{shard} acknowledges nothing (ACK-DURABLE): a record must be on {needed} of its {} replicas; {remedy}",
                named.len(),
            );
            self.without_quorum.push(Fault::new(FaultCode::ShardWithoutQuorum, shard, what));
        }
        lacks_quorum
    }
}

/// Collects the faults and metrics of the other components.
pub struct ClusterHealth {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) server: Arc<ShardServer>,
    pub(crate) overview: Arc<ClusterOverview>,
    pub(crate) openings: Arc<ShardOpenings>,
    pub(crate) time_keeper: Arc<TimeKeeper>,
    pub(crate) disk_watch: Arc<DiskWatch>,
    pub(crate) scrubber: Arc<ReplicaScrubber>,
    pub(crate) moves: Arc<MovePlanner>,
}

impl ClusterHealth {
    /// What this node waits for until all replicas that it should have are in sync; `None` if they are. Nodes that are
    /// away do not count, unless a shard of this node has no leader without them.
    #[must_use]
    pub fn catch_up_waits_for(&self) -> Option<String> {
        if self.metadata_silence().is_some() {
            return Some("a quorum of the cluster's metadata".to_owned());
        }
        let state = self.local.state();
        // Those may wait for an operator, and clients must reach the other topics meanwhile.
        state.terms.keys().filter(|it| !state.is_without_journal(**it)).find_map(|&shard| {
            missing_replica(shard, self.local.me, &state)
                .or_else(|| lagging_replica(&self.server, shard, &state))
        })
    }

    /// How long metadata has not responded, if that is a fault. What this node knows of the others is that old.
    #[must_use]
    pub fn metadata_silence(&self) -> Option<Duration> {
        Some(self.since_metadata()).filter(|silence| *silence > SILENCE_MAX)
    }

    fn since_metadata(&self) -> Duration {
        let seen_at = self.local.seen.lock().1;
        self.local.now().saturating_sub(seen_at)
    }

    /// What keeps the cluster from its work, the worst first. Only a stopped replica needs a restart of this node.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let Health { nodes_away, unserved, without_quorum, underreplicated, unfit, .. } =
            self.health();
        let silent = self.metadata_silence().map(|silence| {
            let what = format!(
                "the cluster's metadata has not responded for {} s, so no topic and no leader can change (ONE-AUTHORITY); this node \
                 must reach more than half of the nodes that vote, or the store of metadata.url if that is set. Start the nodes \
                 that are down, and check the network, DNS and the certificates",
                silence.as_secs()
            );
            Fault::new(FaultCode::MetadataUnavailable, "metadata", what).aged(silence)
        });
        let clock =
            |(node, what)| Fault::new(FaultCode::ClockWrong, format_args!("node {node}"), what);
        silent
            .into_iter()
            .chain(self.local.stopped_faults())
            .chain([without_quorum, unserved, nodes_away, unfit, underreplicated].concat())
            .chain(self.time_keeper.clock_faults().into_iter().map(clock))
            .chain(self.scrubber.damage_faults())
            .map(|fault| self.openings.explain(fault, self.local.me))
            .collect()
    }

    /// The settings in which nodes differ.
    #[must_use]
    pub fn warnings(&self) -> Vec<Fault> {
        crate::drift::warnings(&self.local.state())
    }

    /// Adds the same as metrics.
    pub fn measure(&self, into: &mut Samples) {
        let health = self.health();
        let help = "Time since the cluster's metadata last responded to this node";
        into.gauge("cluster_metadata_silence_seconds", help, self.since_metadata().as_secs());
        into.gauge(
            "cluster_nodes_away",
            "Nodes that are unavailable",
            health.nodes_away.len() as u64,
        );
        into.gauge(
            "cluster_shards_unserved",
            "Shards that no node serves",
            health.unserved.len() as u64,
        );
        let help = "Shards of this node that reach too few replicas to acknowledge a record";
        into.gauge("cluster_shards_without_quorum", help, health.own_without_quorum as u64);
        let help = "Shards with fewer replicas in sync than they should have";
        into.gauge("cluster_shards_underreplicated", help, health.underreplicated.len() as u64);
        let files: usize =
            self.server.all_served().iter().map(|it| it.disk.underreplicated_files()).sum();
        let help = "Journal files that not all of their replicas have, of the shards that this node serves";
        into.gauge("cluster_underreplicated_files", help, files as u64);
        self.time_keeper.measure_time(into);
        self.scrubber.measure_damage(into);
        self.moves.measure(&self.overview.shards(), into);
    }

    /// Adds a lag for the shards that no node measures, as during a handover: a sum of 0 must mean that the bucket has all
    /// records. `measured` are the shards that this node has just measured.
    pub fn measure_unknown_lag(&self, measured: &[ShardId], into: &mut Samples) {
        if self.server.storage.objects.is_none() {
            return;
        }
        let state = self.local.state();
        // A leader reports a status only after it has opened its shard.
        let is_open_elsewhere =
            |shard| state.leader(shard) != Some(self.local.me) && state.status(shard).is_some();
        let unknown =
            state.terms.keys().filter(|it| !measured.contains(it) && !is_open_elsewhere(**it));
        thetis_stream::measure_lag_records(unknown.count() as u64, into);
    }

    fn opening_fault(&self, shard: ShardId) -> Option<Fault> {
        let since = *self.openings.unopened_since.lock().get(&shard)?;
        let age = self.local.now().saturating_sub(since);
        // The list is only renewed while metadata responds.
        if age <= OPENING_MAX
            || self.metadata_silence().is_some()
            || planted("health: a shard with a leader counts as served")
        {
            return None;
        }
        let what = format!(
            "{shard} is not open: node {} first tried to open it {} s ago; check that node's log, its disk \
             and its connection to the metadata",
            self.local.me,
            age.as_secs()
        );
        Some(Fault::new(FaultCode::ShardUnserved, shard, what).aged(age))
    }

    fn health(&self) -> Health {
        let state = self.local.state();
        let mut health = Health::default();
        let has_metadata = self.metadata_silence().is_none();
        health.look_at_nodes(&state, &self.disk_watch.hung_nodes(), has_metadata);
        for &shard in state.terms.keys() {
            if self.server.storage.is_fenced() {
                health.unserved.push(Fault::new(
                    FaultCode::ShardUnserved,
                    shard,
                    FENCED.to_owned(),
                ));
                continue;
            }
            let leader = state.leader(shard);
            if leader.is_some() && state.has_unused_journal(shard) {
                health.unserved.extend(self.server.unused_journal_fault(shard, &state));
                continue;
            }
            if let Some(leader) = leader.filter(|_| state.is_without_journal(shard)) {
                health.unserved.push(self.server.journal_fault(shard, leader, &state));
                continue;
            }
            let rebooted = state
                .replica_nodes(shard)
                .into_iter()
                .find(|it| state.has_rebooted(*it) && state.alive.contains(it));
            let mut unserved =
                |what| health.unserved.push(Fault::new(FaultCode::ShardUnserved, shard, what));
            if let (None, Some(node)) = (leader, rebooted) {
                unserved(format!(
                    "no node serves {shard} (KNOWN-END): the machine of node {node} has rebooted, so the shard waits for all of the \
                     nodes {:?}, for up to cluster.reboot_wait; start them",
                    state.replica_nodes(shard)
                ));
            } else if leader.is_none() {
                unserved(format!(
                    "no node serves {shard} (FENCE): enough of its replicas on the nodes {:?} must respond first; if they are \
                     permanently lost, `thetis cluster elect` shows what would be lost without them",
                    state.replica_nodes(shard)
                ));
            } else {
                health.unserved.extend(self.opening_fault(shard));
            }
            // Its followers count as unavailable until it has reached them.
            let served = self.server.served(shard);
            let is_new = served.is_some_and(|it| it.is_connecting());
            let status = self.overview.newest_status(shard, &state).filter(|_| !is_new);
            let needs_quorum = || {
                !self.server.storage.keeps_records_elsewhere()
                    || self.server.has_local_stream(shard) != Some(false)
            };
            if health.look_at_replicas(shard, status.as_ref(), &state, needs_quorum)
                && leader == Some(self.local.me)
            {
                health.own_without_quorum += 1;
            }
        }
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Purpose;
    use crate::tests::states::{add_shard, with_nodes};

    #[test]
    fn failed_openings_add_up_until_the_shard_is_open() {
        let (unopened, shard, at) = (ShardOpenings::default(), ShardId(1), Duration::from_secs);
        let led_by = |node| {
            let mut state = with_nodes(2);
            add_shard(&mut state, 1, Purpose::Open, &[node]);
            state
        };
        unopened.follow(&[], 1, &led_by(2), at(1));
        unopened.follow(&[shard], 1, &led_by(1), at(2));
        unopened.follow(&[], 1, &led_by(2), at(3));
        unopened.follow(&[shard], 1, &led_by(1), at(4));
        assert_eq!(unopened.unopened_since.lock().get(&shard), Some(&at(2)));
        unopened.follow(&[], 1, &led_by(1), at(5));
        assert!(unopened.unopened_since.lock().is_empty());
    }

    #[test]
    fn a_removal_is_advised_only_if_it_can_work() {
        let mut state = with_nodes(2);
        state.alive.remove(&2);
        for has_metadata in [false, true] {
            let mut health = Health::default();
            health.look_at_nodes(&state, &[], has_metadata);
            assert_eq!(health.nodes_away[0].what.contains("cluster remove 2"), has_metadata);
        }
    }
}
