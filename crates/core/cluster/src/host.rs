//! What the node around the cluster supplies for balancing: its settings, its directories and its votes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::DRAIN_BYTES_PER_SECOND;
use thetis_meta::{MetaError, MetaStore};
use thetis_types::ShardId;
use thetis_wal::ownership::Identity;

use crate::planner::DiskUse;

/// How a cluster is balanced. It should be the same on all nodes.
#[derive(Clone, Copy, Debug)]
pub struct BalancerSettings {
    /// Whether load and full disks move partitions and replicas without an operator.
    pub is_automatic: bool,
    /// The time between two measurements.
    pub interval: Duration,
    /// Bytes in a second below which a node is not relieved.
    pub load_min: u64,
    /// Live bytes in its journal at which a shard is full.
    pub shard_bytes_max: u64,
    /// What one node copies from earlier parts.
    pub drain_bytes_per_second: u64,
}

impl Default for BalancerSettings {
    fn default() -> BalancerSettings {
        BalancerSettings {
            is_automatic: true,
            interval: Duration::from_secs(10),
            load_min: 1 << 20,
            shard_bytes_max: 1 << 40,
            drain_bytes_per_second: DRAIN_BYTES_PER_SECOND,
        }
    }
}

/// What balancing needs of the node around the cluster. The defaults suit one without real disks, BookKeeper or votes.
pub trait BalancerHost: Send + Sync {
    /// How full the data directory's file system is.
    fn disk_use(&self) -> Option<DiskUse> {
        None
    }

    /// The shards that have a directory here.
    fn directories(&self) -> Vec<ShardId> {
        Vec::new()
    }

    /// Removes the directory of a shard.
    ///
    /// # Errors
    /// Of the disk.
    fn remove_directory(&self, _shard: ShardId) -> io::Result<()> {
        Ok(())
    }

    /// Empties the disk caches of all shards but those that are `served`.
    ///
    /// # Errors
    /// Of the disk.
    fn empty_caches(&self, _served: &[ShardId]) -> io::Result<()> {
        Ok(())
    }

    /// Deletes the ledgers of the shard with this metadata.
    ///
    /// # Errors
    /// BookKeeper or the metadata is away, or the cluster is a copy.
    fn erase_ledgers(&self, _meta: &Arc<dyn MetaStore>, _: &Arc<Identity>) -> io::Result<()> {
        Ok(())
    }

    /// The names of the nodes that vote on metadata.
    fn voters(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Gives the node of this name a vote, or takes it.
    ///
    /// # Errors
    /// The voters did not agree.
    fn set_vote(&self, _name: u64, _votes: bool) -> Result<(), MetaError> {
        Ok(())
    }

    /// Ends the membership of the node of this name in the metadata.
    ///
    /// # Errors
    /// The voters did not agree.
    fn remove_member(&self, _name: u64) -> Result<(), MetaError> {
        Ok(())
    }
}

impl BalancerHost for () {}
