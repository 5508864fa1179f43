//! Counts and logs the damage that is found and repaired in one replica.

use std::sync::atomic::{AtomicU64, Ordering};

use thetis_types::ShardId;

pub(crate) struct Tally {
    shard: ShardId,
    found: AtomicU64,
    repaired: AtomicU64,
}

impl Tally {
    pub(crate) fn new(shard: ShardId) -> Tally {
        Tally { shard, found: AtomicU64::new(0), repaired: AtomicU64::new(0) }
    }

    pub(crate) fn found(&self, file: &str, why: &str) {
        self.found.fetch_add(1, Ordering::Relaxed);
        tracing::error!(shard = %self.shard, file, why, "a file of a replica is damaged or missing");
    }

    pub(crate) fn repaired(&self, file: &str) {
        self.repaired.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(shard = %self.shard, file, "repaired a file of a replica");
    }

    pub(crate) fn outdated(&self, why: &str) {
        self.found.fetch_add(1, Ordering::Relaxed);
        tracing::error!(shard = %self.shard, why, "a replica has lost data that it once had");
    }

    /// The leader lacks committed bytes of `file`, which was copied to `kept`.
    pub(crate) fn cut(&self, file: &str, kept: &str) {
        self.found.fetch_add(1, Ordering::Relaxed);
        tracing::error!(
            shard = %self.shard, file, kept,
            "records may be lost: the leader lacks committed bytes of this replica's file; the file was copied aside"
        );
    }

    pub(crate) fn renewed(&self) {
        self.repaired.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(shard = %self.shard, "repaired a replica that had lost data");
    }

    /// A small file was damaged, and was written again from what this node knows.
    pub(crate) fn rewritten(&self, file: &str) {
        self.found(file, "it does not have what was written");
        self.repaired(file);
    }

    /// Files found damaged, and files repaired.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.found.load(Ordering::Relaxed), self.repaired.load(Ordering::Relaxed))
    }
}
