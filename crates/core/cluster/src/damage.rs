//! Keeps the scrubbing of this node's replicas going, and reports their damage to operators. Finding and repairing it is
//! left to `thetis_replication`.

use std::sync::Arc;
use std::time::Duration;

use thetis_replication::{DamageReport, DamagedFile, SCRUB_STEP, Scrubbed, Shards, WHOLE_REPLICA};
use thetis_types::jobs::{Job, Jobs};
use thetis_types::measure::Samples;
use thetis_types::retry::poll_until;
use thetis_types::{ColdSort, Fault, FaultCode, map_of};

use crate::Error;
use crate::local::LocalNode;
use crate::records::ReplicaRecord;
use crate::served::members;

/// Damaged files that get a fault of their own.
const FAULTS_MAX: usize = 8;
/// How long [`ReplicaScrubber::scrub`] waits for the repairs that are still going on.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(15);
const REPAIR_LOOK_EVERY: Duration = Duration::from_millis(100);

/// Finds and reports damage in the replicas on this node.
pub struct ReplicaScrubber {
    local: Arc<LocalNode>,
}

impl ReplicaScrubber {
    pub(crate) fn new(local: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local: local.clone() })
    }

    /// The shards of which this node has a replica.
    fn replicated_shards(&self) -> Shards {
        let state = self.local.state();
        let own =
            state.replicas.iter().filter(|(_, all)| all.iter().any(|it| it.node == self.local.me));
        let live_first = |replicas: &[ReplicaRecord]| {
            let mut replicas = replicas.to_vec();
            replicas.cold_sort_by_key(|replica| !state.alive.contains(&replica.node));
            members(&replicas, &state)
        };
        map_of(own.map(|(shard, replicas)| (*shard, live_first(replicas))))
    }

    /// A repair may wait for other nodes, so a step neither delays a stop nor keeps the node alive.
    pub(crate) fn start(self: &Arc<Self>, jobs: &Jobs) -> std::io::Result<()> {
        let node = Arc::downgrade(self);
        let step = move || {
            let found =
                node.upgrade().map(|it| (it.local.replica_service.clone(), it.replicated_shards()));
            if let Some((replica_service, shards)) = found {
                replica_service.scrub_step(&shards);
            }
        };
        jobs.start(Job::every("scrubbing", SCRUB_STEP).unawaited(), step).map(drop)
    }

    /// What this node knows of damage in its replicas.
    #[must_use]
    pub fn damage(&self) -> DamageReport {
        self.local.replica_service.damage(&self.replicated_shards())
    }

    /// Reads all replicas on this node now, and repairs them. [`ReplicaScrubber::damage`] says what is left.
    ///
    /// # Errors
    /// A file could not be checked.
    pub fn scrub(&self) -> Result<Scrubbed, Error> {
        let scrubbed = self.local.replica_service.scrub_now(&self.replicated_shards())?;
        let is_done = || self.damage().damaged.is_empty() || self.local.is_over();
        poll_until(&*self.local.environment.clock, REPAIR_WAIT_MAX, REPAIR_LOOK_EVERY, &is_done);
        Ok(scrubbed)
    }

    /// A fault for each damaged file.
    pub(crate) fn damage_faults(&self) -> Vec<Fault> {
        let damaged = self.damage().damaged;
        let describe = |DamagedFile { shard, file, why }: &DamagedFile| {
            if file == WHOLE_REPLICA {
                return format!(
                    "the replica of {shard} on this node has lost data ({why}); it is repaired as soon as the shard's \
                     leader reaches this node"
                );
            }
            format!(
                "the file {file} of {shard} is damaged on this node ({why}); it is repaired as soon as the other \
                 replicas can supply what it lacks"
            )
        };
        let more = damaged.len().saturating_sub(FAULTS_MAX);
        let more = (more > 0).then(|| format!("{more} more files are damaged on this node"));
        let more = more.map(|what| Fault::new(FaultCode::ReplicaDamaged, "disk", what));
        let fault =
            |it: &DamagedFile| Fault::new(FaultCode::ReplicaDamaged, it.shard, describe(it));
        damaged.iter().take(FAULTS_MAX).map(fault).chain(more).collect()
    }

    pub(crate) fn measure_damage(&self, into: &mut Samples) {
        let DamageReport { damaged, found, repaired, scrubbed_bytes } = self.damage();
        let help = "Files of this node's replicas that are damaged and not repaired yet";
        into.gauge("replica_damaged_files", help, damaged.len() as u64);
        into.counter("replica_damage_found", "Files of replicas found damaged or missing", found);
        into.counter("replica_repairs", "Files of replicas that were repaired", repaired);
        into.counter("replica_scrubbed_bytes", "Bytes read to find damage", scrubbed_bytes);
    }
}
