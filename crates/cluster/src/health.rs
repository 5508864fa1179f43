//! What is wrong with the cluster as one node sees it, for operators. Uses only cached state, so it works while
//! metadata is unreachable.

use std::time::Duration;

use thetis_replication::{CopyState, quorum};
use thetis_types::Fault;
use thetis_types::measure::Samples;

use crate::Cluster;
use crate::served::Served;

/// How long metadata may give no response before that is a fault: longer than an election.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// A sentence for each thing that is wrong, by kind.
#[derive(Default)]
struct Health {
    silence: Duration,
    nodes_away: Vec<String>,
    unserved: Vec<String>,
    without_quorum: Vec<String>,
    replicas_away: Vec<String>,
}

impl Health {
    fn look_at_replicas(&mut self, served: &Served, named: &[u32]) {
        let (shard, mut lacking) = (served.shard, Vec::new());
        for replica in served.disk.status() {
            let node = replica.node;
            if let CopyState::Away { why, .. } = &replica.state {
                self.replicas_away
                    .push(format!("the replica of {shard} on node {node} is away: {why}"));
                lacking
                    .extend(named.iter().filter(|it| u64::from(**it) == node).map(u32::to_string));
            }
        }
        let needed = quorum(named.len());
        if named.len() < needed + lacking.len() {
            self.without_quorum.push(format!(
                "{shard} acknowledges nothing (ACK-DURABLE): a record must be on {needed} of its {} replicas; bring back node {}",
                named.len(),
                lacking.join(" or "),
            ));
        }
    }
}

impl Cluster {
    /// What keeps the cluster from its work, the worst first. None of it is mended by restarting this node.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let Health { silence, nodes_away, unserved, without_quorum, replicas_away } = self.health();
        let silent = (silence > SILENCE_MAX).then(|| {
            format!(
                "the cluster's metadata has not answered for {} s, so no topic and no leader can change (ONE-AUTHORITY); this node \
                 must reach more than half of the nodes that vote, or the store of metadata.url if that is set",
                silence.as_secs()
            )
        });
        let all = silent
            .into_iter()
            .chain([without_quorum, unserved, nodes_away, replicas_away].concat());
        all.map(|what| Fault { what, passes: true }).collect()
    }

    /// Adds the same as metrics.
    pub fn measure(&self, into: &mut Samples) {
        let health = self.health();
        let help = "Time since the cluster's metadata last responded to this node";
        into.gauge("cluster_metadata_silence_seconds", help, health.silence.as_secs());
        into.gauge("cluster_nodes_away", "Nodes that are missed", health.nodes_away.len() as u64);
        into.gauge(
            "cluster_shards_unserved",
            "Shards that no node serves",
            health.unserved.len() as u64,
        );
        let help = "Shards of this node that reach too few replicas to acknowledge a record";
        into.gauge("cluster_shards_without_quorum", help, health.without_quorum.len() as u64);
        let files: usize = self.underreplicated_files().into_values().sum();
        let help = "Journal files that not all of their replicas have, of the shards that this node serves";
        into.gauge("cluster_underreplicated_files", help, files as u64);
    }

    fn health(&self) -> Health {
        let (state, seen_at) = self.node.seen.lock().clone();
        let silence = self.node.environment.clock.monotonic().saturating_sub(seen_at);
        let mut health = Health { silence, ..Health::default() };
        for node in state.nodes.keys().filter(|node| !state.alive.contains(node)) {
            let remedy =
                format!("start it, or run `thetis cluster remove {node}` if it is gone for good");
            health.nodes_away.push(format!("node {node} is away; {remedy}"));
        }
        let view = state.view();
        for (id, shard) in &view.shards {
            if view.owner(*id).is_none() {
                let (needed, copies) =
                    (thetis_replication::fences_needed(shard.copies.len()), &shard.copies);
                health.unserved.push(format!(
                    "no node serves {id} (FENCE): {needed} of its replicas on the nodes {copies:?} must respond first"
                ));
            }
            let served = self.node.served.lock().get(id).cloned();
            served.inspect(|served| health.look_at_replicas(served, &shard.copies));
        }
        health
    }
}
