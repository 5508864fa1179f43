//! Takes one replica out of use until the node restarts, or all replicas for a while. A replica that is out of use takes
//! no changes, counts for no quorum, and is neither repaired nor deleted.

use std::fmt::Display;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use thetis_types::{BrokenInvariant, ShardId};

use crate::service::ReplicaService;
use crate::wire::Refusal;

/// Why a replica has stopped, once it has.
pub(crate) struct Stop {
    shard: ShardId,
    why: OnceLock<String>,
}

impl Stop {
    pub(crate) fn new(shard: ShardId) -> Stop {
        Stop { shard, why: OnceLock::new() }
    }

    pub(crate) fn why(&self) -> Option<&str> {
        self.why.get().map(String::as_str)
    }

    /// Stops the replica. The first reason is kept.
    #[cold]
    pub(crate) fn set(&self, why: &dyn Display) {
        if self.why.set(why.to_string()).is_ok() {
            tracing::error!(shard = %self.shard, %why, "this node stops using its replica");
        }
    }

    /// Takes the result of [`invariant!`](thetis_types::invariant!), and stops the replica if the invariant is broken.
    pub(crate) fn check(&self, holds: Result<(), BrokenInvariant>) -> Result<(), Refusal> {
        holds.inspect_err(|broken| self.set(broken)).map_err(Refusal::failed)
    }
}

impl ReplicaService {
    /// Stops this node's replica of `shard` until the node restarts. If the node leads the shard, its disk
    /// [counts as stopped](crate::ReplicatedDisk::is_stopped).
    pub fn stop(&self, shard: ShardId, why: &dyn Display) {
        match self.replica(shard) {
            Ok(replica) => replica.stop().set(why),
            Err(error) => tracing::error!(%shard, %why, %error, "there is no replica to stop"),
        }
    }

    /// The replicas that have stopped, each with the reason.
    #[must_use]
    pub fn stopped(&self) -> Vec<(ShardId, String)> {
        let replicas = self.replicas().into_iter();
        replicas.filter_map(|(shard, it)| Some((shard, it.stop().why()?.to_owned()))).collect()
    }

    /// Makes all replicas refuse other nodes, or ends that.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Ordering::Release);
    }

    pub(crate) fn check_not_suspended(&self) -> io::Result<()> {
        if self.is_suspended.load(Ordering::Acquire) {
            return Err(io::Error::other("the replicas of this node are suspended"));
        }
        Ok(())
    }
}
