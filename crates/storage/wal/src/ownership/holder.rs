//! Which directory and process a claim belongs to. That tells a store that restarts after a crash from a copy whose
//! original still runs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use thetis_meta::MetaStore;
use thetis_os::{PerProcess, system};
use thetis_types::sync::StaticMutex;

use super::claim::ClaimRecord;
use super::{Claim, OwnershipError, hash};

/// The openings that exist in this process.
static OPEN: PerProcess<StaticMutex<Vec<u64>>> = PerProcess::new(StaticMutex::default);

pub(super) fn note_open(opening: u64) {
    OPEN.get().lock().push(opening);
}

pub(super) fn note_closed(opening: u64) {
    OPEN.get().lock().retain(|it| *it != opening);
}

/// The process that uses a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) node: u32,
    pub(super) directory: u64,
    pub(super) machine: u64,
    pub(super) process: u32,
    pub(super) path: u32,
}

/// What a process knows about itself when it claims the parts of a store. The default has no directory.
#[derive(Clone, Default)]
pub struct Claimant {
    pub(super) holder: Holder,
    /// The hash of `data.restored`; 0 without one.
    pub(super) restored: u64,
    /// See [`Claimant::of_command`].
    pub(super) is_command: bool,
    cluster: Option<Arc<dyn ClusterClaims>>,
}

/// What a shard asks of its node, because the answer depends on all shards.
pub trait ClusterClaims: Send + Sync {
    /// Whether [`Claimant::is_copy_in`] holds for any shard, or may.
    fn may_be_copy(&self) -> bool;

    /// Brings the metadata that the shards share up to date. No shard with restored metadata takes a part before that.
    ///
    /// # Errors
    /// The bucket or the metadata did not respond.
    fn catch_up(&self) -> Result<(), OwnershipError>;
}

impl Claimant {
    /// This process, in the data directory `dir`. `restored` is the setting `data.restored`, or empty.
    #[must_use]
    pub fn at(dir: &Path, restored: &str) -> Claimant {
        let holder = Holder {
            node: 0,
            directory: dir.metadata().map_or(0, |it| file_identity(&it)),
            machine: system::process_namespace().map_or(0, |it| hash(it.as_bytes())),
            process: std::process::id(),
            path: dir
                .canonicalize()
                .map_or(0, |it| crc32c::crc32c(it.as_os_str().as_encoded_bytes())),
        };
        let restored = if restored.is_empty() { 0 } else { hash(restored.as_bytes()) };
        Claimant { holder, restored, is_command: false, cluster: None }
    }

    /// A command that opens the directory of a stopped node. It never makes a copy the owner of a part.
    #[must_use]
    pub fn of_command(dir: &Path) -> Claimant {
        Claimant { is_command: true, ..Claimant::at(dir, "") }
    }

    /// The same as a node of a cluster. Nodes take claims from each other, so another node's directory proves nothing.
    #[must_use]
    pub fn of_node(&self, node: u32, cluster: Arc<dyn ClusterClaims>) -> Self {
        let holder = Holder { node, ..self.holder };
        Claimant { holder, cluster: Some(cluster), ..*self }
    }

    /// A number for its directory that survives a rename, but not a copy.
    #[must_use]
    pub fn directory(&self) -> Option<u64> {
        Some(self.holder.directory).filter(|it| *it != 0)
    }

    /// See [`ClusterClaims::catch_up`].
    pub(super) fn catch_up_cluster(&self) -> Result<(), OwnershipError> {
        self.cluster.as_ref().map_or(Ok(()), |it| it.catch_up())
    }

    /// Whether the shard with this metadata was last led by one of these nodes from another directory than it has now, in a
    /// process that may still run. In a sound cluster the next leader's claim ends that.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn is_copy_in(
        &self,
        directories: &BTreeMap<u32, u64>,
        meta: &dyn MetaStore,
    ) -> Result<bool, OwnershipError> {
        let has_left = |holder: Holder| {
            directories.get(&holder.node).is_some_and(|it| *it != holder.directory)
        };
        let claims = ClaimRecord::all_confirmed(meta)?;
        Ok(claims.iter().any(|claim| has_left(claim.holder) && self.may_run_elsewhere(claim)))
    }

    /// Whether the operator has declared a restore that the store with this metadata has not had.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn is_new_restore_of(&self, meta: &dyn MetaStore) -> Result<bool, OwnershipError> {
        let claims = ClaimRecord::all_confirmed(meta)?;
        Ok(self.is_restore(0) && claims.iter().all(|it| self.is_restore(it.restored)))
    }

    /// Whether the operator has declared a restore that differs from the last one, `used`.
    pub(super) fn is_restore(&self, used: u64) -> bool {
        self.restored != 0 && self.restored != used
    }

    /// The restore to record after `used`.
    pub(super) fn last_restore(&self, used: u64) -> u64 {
        if self.restored == 0 { used } else { self.restored }
    }

    /// Whether this process may belong to a copy of the store that holds `claim`.
    pub(super) fn may_be_twin(&self, claim: &Claim) -> bool {
        let holder = claim.holder;
        if !claim.is_held && !self.is_command {
            return false;
        }
        // Even a crashed original may have records that only its journal has. In a cluster, the replicas settle that.
        let Some(cluster) = &self.cluster else { return holder.directory != self.holder.directory };
        let is_other_node = holder.node != 0 && holder.node != self.holder.node;
        self.may_run_elsewhere(claim) && (!is_other_node || cluster.may_be_copy())
    }

    /// Whether this directory has the path of the holder's, on the same machine, and the holder has ended.
    pub(super) fn has_replaced(&self, claim: &Claim) -> bool {
        let place = |it: &Holder| (it.machine, it.path);
        place(&claim.holder) == place(&self.holder) && !self.may_run_elsewhere(claim)
    }

    /// In the same directory, the lock proves that the holder has ended. On the same machine, its process id does.
    pub(super) fn may_run_elsewhere(&self, claim: &Claim) -> bool {
        let holder = claim.holder;
        let is_visible = holder.machine != 0 && holder.machine == self.holder.machine;
        let runs = || match holder.process == self.holder.process {
            true => OPEN.get().lock().contains(&claim.stamp.opening),
            false => system::may_run(holder.process),
        };
        claim.is_held && holder.directory != self.holder.directory && (!is_visible || runs())
    }
}

/// A number for a file or directory that survives a rename and a new mount, but not a copy.
#[must_use]
pub fn file_identity(found: &std::fs::Metadata) -> u64 {
    let born = found.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    hash(format!("{} {}", found.ino(), born.unwrap_or_default().as_nanos()).as_bytes())
}
