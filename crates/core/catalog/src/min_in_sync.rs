//! What `min.insync.replicas` asks of one append, before and after its commit.

use std::sync::Arc;

use thetis_types::StreamId;

use crate::{Components, Leadership, REPLICAS_MAX, ReplicaError, Topic};

/// What `min.insync.replicas` still asks of one append.
#[must_use]
pub struct MinInSync {
    leadership: Arc<Leadership>,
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
    #[inline]
    pub fn check(
        catalog: &Components,
        topic: &Topic,
        stream: StreamId,
    ) -> Result<Option<MinInSync>, ReplicaError> {
        let min = topic.config().min_insync_replicas;
        if min <= 1 || !catalog.is_clustered() {
            return Ok(None);
        }
        let part = catalog.shards.places.part_of(stream);
        catalog.leadership.check_replicas_of(part, min)?;
        Ok(Some(MinInSync { leadership: catalog.leadership.clone(), part, min }))
    }

    /// How many replicas must have the append.
    #[must_use]
    pub fn count(&self) -> usize {
        self.min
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
        let MinInSync { leadership, part, min } = self;
        // The check comes first, so that the appends behind one that has waited in vain do not each wait as long.
        let waited = leadership
            .check_replicas_of(part, min)
            .and_then(|()| leadership.wait_for_replicas_of(part, min));
        let is_replicated = || {
            leadership
                .registry
                .view()
                .shards
                .get(&part.shard())
                .is_some_and(|it| it.replicas.len() > 1)
        };
        match waited {
            // The shard was handed over since the commit, which took a quorum of two.
            Err(ReplicaError::NotLeader { .. }) if min == 2 && is_replicated() => Ok(()),
            waited => waited,
        }
    }
}
