//! What the cluster tells the catalog about the replicas of a shard that this node leads.

use thetis_meta::Guard;

/// The replicas of one shard, as its leader sees them. Every count includes the leader's.
pub trait ShardReplicas: Send + Sync {
    /// How many get each record at once. Does not block.
    fn in_sync(&self) -> usize;

    /// Waits for some seconds at most until `wanted` have all that is acknowledged now; returns how many do.
    fn wait_for(&self, wanted: usize) -> usize;

    /// Whether it is certain that no later leader had served the shard when the call began. Blocks for a round trip, or
    /// for some seconds.
    fn confirm(&self) -> bool;

    /// Whether the replicas or the metadata have been silent for some seconds. Does not block.
    fn may_be_cut_off(&self) -> bool {
        false
    }

    /// Whether too few replicas have responded for some seconds, or the shard uses none. Does not block.
    fn lacks_quorum(&self) -> bool {
        false
    }

    /// What holds in metadata for as long as the leader's term does.
    fn guard(&self) -> Option<Guard> {
        None
    }
}
