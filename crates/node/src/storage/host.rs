//! What the balancing of a cluster gets from its node: the settings, the data directory, BookKeeper and the votes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thetis_cluster::{BalancerHost, BalancerSettings, DiskUse};
use thetis_meta::{MetaError, MetaStore};
use thetis_types::ShardId;
use thetis_wal::ownership::Identity;

use super::bookies::Bookies;
use super::metadata::Metadata;
use super::{cache, journal_of, journals_in};
use crate::config::settings::Settings;

pub(super) fn balancing(settings: &Settings) -> BalancerSettings {
    BalancerSettings {
        is_automatic: settings.cluster_balance,
        interval: settings.cluster_balance_interval,
        load_min: settings.cluster_balance_above.0,
        shard_bytes_max: settings.cluster_shard_bytes.0,
        drain_bytes_per_second: settings.cluster_drain_rate.0,
    }
}

pub(super) struct NodeHost {
    pub(super) data: PathBuf,
    pub(super) metadata: Arc<Metadata>,
    pub(super) bookies: Option<Arc<Bookies>>,
}

impl BalancerHost for NodeHost {
    /// As `df` counts: blocks that only root may use are left out.
    fn disk_use(&self) -> Option<DiskUse> {
        let stat = rustix::fs::statvfs(&self.data).ok()?;
        let used_bytes = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize);
        let total_bytes = used_bytes.saturating_add(stat.f_bavail.saturating_mul(stat.f_frsize));
        Some(DiskUse { used_bytes, total_bytes })
    }

    fn directories(&self) -> Vec<ShardId> {
        journals_in(&self.data).unwrap_or_default()
    }

    fn remove_directory(&self, shard: ShardId) -> io::Result<()> {
        cache::remove(&self.data, shard);
        std::fs::remove_dir(self.data.join(journal_of(shard)))
    }

    fn empty_caches(&self, served: &[ShardId]) -> io::Result<()> {
        cache::empty_others(&self.data, served)
    }

    fn erase_ledgers(&self, meta: &Arc<dyn MetaStore>, identity: &Arc<Identity>) -> io::Result<()> {
        self.bookies
            .as_ref()
            .map_or(Ok(()), |it| thetis_bookkeeper::erase(it.client()?, meta, identity))
    }

    fn voters(&self) -> Vec<u64> {
        self.metadata.voters()
    }

    fn set_vote(&self, name: u64, votes: bool) -> Result<(), MetaError> {
        self.metadata.set_vote(name, votes)
    }

    fn remove_member(&self, name: u64) -> Result<(), MetaError> {
        self.metadata.remove(name)
    }
}
