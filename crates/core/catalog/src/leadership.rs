//! What protocols may ask about the replicas of a stream that this node serves: whether the node still leads, and whether
//! enough replicas keep up. The cluster answers, through [`ShardReplicas`].

use std::sync::Arc;

use thetis_meta::{Guard, Key, MetaError, MetaStore, ScopedStore};
use thetis_stream::Stream;
use thetis_types::{Epoch, ErrorKind, Home, ShardId, StreamId, planted};

use crate::held::HeldMeta;
use crate::{Registry, ShardReplicas};

/// Replicas of each shard, where there are so many nodes.
pub const REPLICAS_MAX: usize = 3;

/// Why this node cannot stand for a stream's replicas at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaError {
    /// Another node leads, or may.
    #[error("this node cannot confirm that it still leads {shard}; look the leader up again")]
    NotLeader {
        /// The stream's shard.
        shard: ShardId,
    },
    /// Fewer than `min.insync.replicas`.
    #[error(
        "min.insync.replicas asks for {wanted} replicas, and only {in_sync} of {shard} are in sync; bring the missing nodes \
         back (`thetis cluster status`), or lower the setting"
    )]
    TooFew {
        /// The stream's shard.
        shard: ShardId,
        /// Those that keep up.
        in_sync: usize,
        /// Those that are asked for.
        wanted: usize,
    },
}

impl ReplicaError {
    /// What the caller should do: try again.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::Unavailable
    }
}

component! {
    /// Whether this node still leads a partition, and how many replicas are in sync.
    pub struct Leadership {
        pub(crate) registry: Arc<Registry>,
    }
}

impl Leadership {
    /// Whether a producer may have sent earlier batches to another leader, which Kafka's sequence numbers must allow for.
    #[must_use]
    #[inline]
    pub fn may_have_other_leaders(&self) -> bool {
        self.registry.is_clustered()
    }

    /// The leader epoch of a partition whose leader is not elected: that of its stream. The [`crate::View`] has all others.
    #[must_use]
    #[inline]
    pub fn unelected_epoch(&self, stream: &Stream) -> Option<Epoch> {
        (!self.registry.is_clustered()).then(|| stream.epoch())
    }

    /// The highest replication factor that a partition can get.
    #[must_use]
    pub fn replicas_max(&self) -> usize {
        if self.registry.is_clustered() { REPLICAS_MAX } else { 1 }
    }

    /// These are the replicas of a shard from before it is served until it has left.
    pub fn set_replicas(&self, shard: ShardId, replicas: Option<Arc<dyn ShardReplicas>>) {
        let mut all = self.registry.shards.replicas.write();
        match replicas {
            Some(replicas) => all.insert(shard, replicas),
            None => all.remove(&shard),
        };
    }

    /// Proves that no later leader had served the stream when the call began, so that a response from memory is not
    /// stale (invariant CONFIRM). Blocks for a round trip; free on a node that runs alone.
    ///
    /// It speaks of the term in which this node serves the shard now. A caller with state from an earlier term has had a
    /// [`Change::Moved`](crate::Change::Moved) by the time this returns.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn confirm(&self, stream: StreamId) -> Result<(), ReplicaError> {
        let part = self.registry.shards.places.part_of(stream);
        self.confirm_shard(part.shard())?;
        // Second: its next part may take appends before this node knows that the move is committed.
        let handle = self.registry.shards.store(part.shard()).and_then(|store| store.get(part));
        let is_here = match handle.filter(|_| self.registry.is_clustered()) {
            Some(handle) => {
                handle.hold().is_ok() || planted("move: a closed partition is confirmed")
            }
            None => self.registry.shards.places.part_of(stream) == part,
        };
        if is_here { Ok(()) } else { Err(ReplicaError::NotLeader { shard: part.shard() }) }
    }

    /// The round trip of [`Leadership::confirm`], for all streams of a shard. The caller then checks with
    /// [`Stream::try_hold`](thetis_stream::Stream::try_hold) that its stream has not moved.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn confirm_shard(&self, shard: ShardId) -> Result<(), ReplicaError> {
        match self.replicas_of(shard)? {
            Some(_) if planted("catalog: leadership is not confirmed") => Ok(()),
            Some(replicas) if !replicas.confirm() => Err(ReplicaError::NotLeader { shard }),
            _ => Ok(()),
        }
    }

    /// The shards that another node may have taken over unnoticed, because this one hears nothing of the others. Does not block.
    #[must_use]
    pub fn doubtful_shards(&self) -> Vec<ShardId> {
        let replicas = self.registry.shards.replicas.read();
        replicas.iter().filter(|(_, it)| it.may_be_cut_off()).map(|(shard, _)| *shard).collect()
    }

    /// Has `is_silent` answer [`Leadership::lacks_metadata`]. It must not block.
    pub fn watch_metadata(&self, is_silent: Box<dyn Fn() -> bool + Send + Sync>) {
        self.registry.shards.is_metadata_silent.get_or_init(|| is_silent);
    }

    /// Whether the cluster's metadata has not responded for some seconds, so that this node may name outdated leaders.
    #[must_use]
    pub fn lacks_metadata(&self) -> bool {
        self.registry.shards.lacks_metadata()
    }

    /// Whether, besides, no shard that this node leads has a quorum. It is of no use to any client then. Does not block.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.registry.shards.is_cut_off()
    }

    /// Spares a client the wait for metadata on a node that is cut off. Blocks briefly there.
    ///
    /// # Errors
    /// This node is cut off.
    pub fn check_in_touch(&self) -> Result<(), MetaError> {
        self.registry.shards.check_in_touch()
    }

    /// The guard for a write about the stream outside its shard's part of metadata: it holds until the term ends in which
    /// this node serves the shard now. `None` on a node that runs alone. Does not block.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn guard(&self, stream: StreamId) -> Result<Option<Guard>, ReplicaError> {
        self.shard_guard(self.registry.shards.places.shard_of(stream))
    }

    pub(crate) fn shard_guard(&self, shard: ShardId) -> Result<Option<Guard>, ReplicaError> {
        Ok(self.replicas_of(shard)?.and_then(|replicas| replicas.guard()))
    }

    /// Checks before an append that `min` replicas are in sync. Does not block.
    ///
    /// As in Apache Kafka, `min` counts only up to the replication factor: [`REPLICAS_MAX`] in a cluster, 1 on a node that
    /// runs alone. Records that go to BookKeeper or straight to objects are kept by those, and always pass.
    ///
    /// # Errors
    /// [`ReplicaError`].
    pub fn check_replicas(&self, stream: StreamId, min: usize) -> Result<(), ReplicaError> {
        self.check_replicas_of(self.registry.shards.places.part_of(stream), min)
    }

    pub(crate) fn check_replicas_of(&self, part: StreamId, min: usize) -> Result<(), ReplicaError> {
        self.count_replicas(part, min, |replicas, _| replicas.in_sync())
    }

    /// Waits after an append is acknowledged until `min` replicas have it. Blocks only if that is more than a quorum.
    ///
    /// # Errors
    /// [`ReplicaError`]. The append stays committed.
    pub fn wait_for_replicas(&self, stream: StreamId, min: usize) -> Result<(), ReplicaError> {
        self.wait_for_replicas_of(self.registry.shards.places.part_of(stream), min)
    }

    /// [`Leadership::wait_for_replicas`] for an append to this part of a stream, which may have moved on since.
    ///
    /// # Errors
    /// [`ReplicaError`]. The append stays committed.
    pub fn wait_for_replicas_of(&self, part: StreamId, min: usize) -> Result<(), ReplicaError> {
        let min = if planted("catalog: only a quorum is awaited") { 1 } else { min };
        self.count_replicas(part, min, |replicas, wanted| replicas.wait_for(wanted))
    }

    fn count_replicas(
        &self,
        part: StreamId,
        min: usize,
        count: impl FnOnce(&dyn ShardReplicas, usize) -> usize,
    ) -> Result<(), ReplicaError> {
        if min <= 1 || planted("catalog: min.insync.replicas is ignored") {
            return Ok(());
        }
        let shard = part.shard();
        let Some(replicas) = self.replicas_of(shard)? else { return Ok(()) };
        let served = self.registry.shards.store(shard).and_then(|store| store.get(part));
        if served.is_some_and(|stream| stream.profile().home() != Home::Journal) {
            return Ok(());
        }
        let wanted = min.min(REPLICAS_MAX);
        match count(&*replicas, wanted) {
            in_sync if in_sync < wanted => Err(ReplicaError::TooFew { shard, in_sync, wanted }),
            _ => Ok(()),
        }
    }

    /// `None` for a shard that is served here and has no replicas elsewhere.
    fn replicas_of(&self, shard: ShardId) -> Result<Option<Arc<dyn ShardReplicas>>, ReplicaError> {
        // In this order: the replicas are taken away only after the store.
        let replicas = self.registry.shards.replicas.read().get(&shard).cloned();
        match self.registry.shards.store(shard) {
            Some(_) => Ok(replicas),
            None => Err(ReplicaError::NotLeader { shard }),
        }
    }

    /// [`Leadership::confirm`], and that the shard has not been away since `stream` was given out.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn confirm_served(&self, stream: &Stream) -> Result<(), ReplicaError> {
        self.confirm(stream.id())?;
        self.check_served(stream)
    }

    /// All metadata, for the leader of `stream`: writes are refused with `Refusal::Fenced` once its term has ended, or it
    /// has moved.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn fenced_meta(&self, stream: &Stream) -> Result<Arc<dyn MetaStore>, ReplicaError> {
        let guard = self.term_guard(stream)?;
        let meta = self.registry.environment().meta.clone();
        if !self.registry.is_clustered() {
            return Ok(meta);
        }
        let meta = Arc::new(ScopedStore::new(meta, Key::root(), guard));
        Ok(Arc::new(HeldMeta { meta, stream: stream.clone() }))
    }

    /// [`Leadership::guard`] for the term in which `stream` was given out.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn term_guard(&self, stream: &Stream) -> Result<Option<Guard>, ReplicaError> {
        let guard = self.shard_guard(stream.part().shard())?;
        // Second, or the guard could be that of a later term.
        self.check_served(stream)?;
        Ok(guard)
    }

    fn check_served(&self, stream: &Stream) -> Result<(), ReplicaError> {
        match !self.registry.is_clustered() || self.registry.serves(stream) {
            true => Ok(()),
            false => Err(ReplicaError::NotLeader { shard: stream.part().shard() }),
        }
    }
}
