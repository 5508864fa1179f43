//! Deletes a replica that no shard needs. The caller makes that decision; this module checks that no leader has
//! contacted the replica since.

use std::io;

use thetis_types::{ColdSort, ShardId};

use crate::ids::Usage;
use crate::mark;
use crate::service::ReplicaService;
use crate::state_file::found;
use crate::wire::Refusal;

impl ReplicaService {
    /// The shards whose replicas were used since the node started, and not erased.
    #[must_use]
    pub fn used_shards(&self) -> Vec<ShardId> {
        self.replicas().into_keys().collect()
    }

    /// How this node's replica of a shard has been used so far.
    ///
    /// # Errors
    /// Its directory cannot be opened.
    pub fn usage(&self, shard: ShardId) -> Result<Usage, Refusal> {
        Ok(self.replica(shard)?.usage())
    }

    /// Deletes the files of a replica and then calls `remove_directory`. Does nothing if the replica's `Usage` has
    /// changed or this node leads the shard. Returns whether it deleted the replica. A later request for the shard
    /// finds a new, empty replica.
    ///
    /// # Errors
    /// The disk failed. The remaining files also count as a new replica, and another call erases them.
    pub fn erase(
        &self,
        shard: ShardId,
        usage: Usage,
        remove_directory: impl FnOnce() -> io::Result<()>,
    ) -> Result<bool, Refusal> {
        let replica = self.replica(shard)?;
        if !replica.close_if(usage) {
            return Ok(false);
        }
        replica.inventory().close();
        let disk = replica.disk();
        let erased = disk.list().and_then(|mut names| {
            // CRASH: remove the identity files first. A directory that has lost files must not count as the same replica.
            // The mark goes last, or the files that are left would look like those of another store.
            names.cold_sort_by_key(|it| {
                (it == mark::FILE.name, !it.starts_with(crate::identity::NAME))
            });
            for name in &names {
                if name == mark::FILE.name {
                    disk.sync_dir()?;
                }
                found(disk.remove(name))?;
                if name.starts_with(crate::identity::NAME) {
                    disk.sync_dir()?;
                }
            }
            remove_directory()
        });
        self.forget(shard);
        Ok(erased.map(|()| true)?)
    }
}
