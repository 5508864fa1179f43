//! What a protocol uses to act for a stream that this node serves, so that it does no harm once another node has taken
//! over. Each function speaks of the term in which the handle of the stream was given out.

use std::sync::Arc;

use thetis_meta::{Key, MetaStore, ScopedStore};
use thetis_stream::Stream;
use thetis_types::StreamId;

use crate::held::HeldMeta;
use crate::{Catalog, REPLICAS_MAX, ReplicaError, Topic};

impl Catalog {
    /// Whether `stream` is the handle by which this node serves it now, as far as it knows. Does not block.
    #[must_use]
    pub fn serves(&self, stream: &Stream) -> bool {
        self.stream(stream.id()).is_some_and(|served| served.is_same(stream))
    }

    /// [`Catalog::confirm`], and that the shard has not been away since `stream` was given out.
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
        let guard = self.shard_guard(stream.part().shard())?;
        // Second, or the guard could be that of a later term.
        self.check_served(stream)?;
        let meta = self.environment().meta.clone();
        if !self.is_clustered() {
            return Ok(meta);
        }
        let meta = Arc::new(ScopedStore::new(meta, Key::root(), guard));
        Ok(Arc::new(HeldMeta { meta, stream: stream.clone() }))
    }

    fn check_served(&self, stream: &Stream) -> Result<(), ReplicaError> {
        match !self.is_clustered() || self.serves(stream) {
            true => Ok(()),
            false => Err(ReplicaError::NotLeader { shard: stream.part().shard() }),
        }
    }
}

/// What `min.insync.replicas` still asks of one append.
#[must_use]
pub struct MinInSync {
    catalog: Arc<Catalog>,
    /// The append is in this part, also if the stream moves afterwards.
    part: StreamId,
    min: usize,
}

impl MinInSync {
    /// Checks the replicas before an append to a stream of `topic`. Returns what to wait for afterwards, if anything. Does
    /// not block.
    ///
    /// # Errors
    /// [`ReplicaError`]: do not append.
    pub fn check(
        catalog: &Arc<Catalog>,
        topic: &Topic,
        stream: StreamId,
    ) -> Result<Option<MinInSync>, ReplicaError> {
        let min = topic.config().min_insync_replicas;
        if min <= 1 || !catalog.is_clustered() {
            return Ok(None);
        }
        let part = catalog.shards.places.part_of(stream);
        catalog.check_replicas_of(part, min)?;
        Ok(Some(MinInSync { catalog: catalog.clone(), part, min }))
    }

    /// Whether [`MinInSync::wait`] may block. It does not if the quorum that commits the append is enough.
    #[must_use]
    pub fn may_block(&self) -> bool {
        self.min >= REPLICAS_MAX
    }

    /// Waits until enough replicas have the append, which is committed. May block for some seconds.
    ///
    /// # Errors
    /// [`ReplicaError`]: do not acknowledge it, although it stays.
    pub fn wait(self) -> Result<(), ReplicaError> {
        let MinInSync { catalog, part, min } = self;
        // The check comes first, so that the appends behind one that has waited in vain do not each wait as long.
        let waited = catalog
            .check_replicas_of(part, min)
            .and_then(|()| catalog.wait_for_replicas_of(part, min));
        let is_replicated =
            || catalog.view().shards.get(&part.shard()).is_some_and(|it| it.replicas.len() > 1);
        match waited {
            // The shard was handed over since the commit, which took a quorum of two.
            Err(ReplicaError::NotLeader { .. }) if min == 2 && is_replicated() => Ok(()),
            waited => waited,
        }
    }
}
