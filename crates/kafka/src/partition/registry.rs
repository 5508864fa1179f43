//! The [`Partition`] of each stream that this node serves, made on first use. Also the source from which the filter of
//! transactions (`thetis_committed`) learns how Kafka's transactions stand.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, Topic};
use thetis_committed::CommittedError;
use thetis_committed::kafka::Transactions;
use thetis_meta::{MetaError, MetaStore, write_all};
use thetis_stream::Stream;
use thetis_types::{Offset, OffsetRange, StreamId};

use super::{Partition, Refused};
use crate::isolation::{Aborted, Saved};

/// All partitions of this node.
pub(crate) struct Registry {
    meta: Arc<dyn MetaStore>,
    /// How long an idle producer is remembered.
    producer_expiration: Duration,
    partitions: Mutex<HashMap<StreamId, Arc<Partition>>>,
}

impl Registry {
    pub(crate) fn new(meta: Arc<dyn MetaStore>, producer_expiration: Duration) -> Registry {
        Registry { meta, producer_expiration, partitions: Mutex::default() }
    }

    /// The partition of a stream.
    pub(crate) fn of(&self, stream: &Stream) -> Arc<Partition> {
        let mut partitions = self.partitions.lock();
        let made = || {
            Arc::new(Partition::new(stream.clone(), self.meta.clone(), self.producer_expiration))
        };
        let partition = partitions.entry(stream.id()).or_insert_with(made);
        // The stream was away, and another leader has written to it.
        if !partition.is_of(stream) {
            *partition = made();
        }
        partition.clone()
    }

    /// Drops the partitions that this node no longer serves.
    pub(crate) fn retain_served(&self, catalog: &Catalog) {
        self.partitions.lock().retain(|id, partition| {
            catalog.stream(*id).is_some_and(|stream| partition.is_of(&stream))
        });
    }

    /// Removes what is kept for the partitions of a deleted topic, in memory and in metadata. Blocks.
    pub(crate) fn remove(&self, topic: &Topic) -> Result<(), MetaError> {
        let ids: HashSet<StreamId> =
            topic.partitions.iter().map(thetis_catalog::Partition::id).collect();
        self.partitions.lock().retain(|id, _| !ids.contains(id));
        let mut removals = Saved::removals(&*self.meta, &ids)?;
        removals.extend(ids.into_iter().flat_map(Partition::removal));
        write_all(&*self.meta, removals)
    }

    /// Saves what the next start would otherwise have to replay. Blocks.
    pub(crate) fn save(&self) -> Result<(), MetaError> {
        let partitions: Vec<_> = self.partitions.lock().values().cloned().collect();
        write_all(&*self.meta, partitions.iter().flat_map(|it| it.snapshot()).collect())
    }
}

impl Transactions for Registry {
    fn stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError> {
        self.of(stream).stable_end().map_err(|error| unknown(&error))
    }

    fn aborted_in(
        &self,
        stream: &Stream,
        range: OffsetRange,
    ) -> Result<Vec<Aborted>, CommittedError> {
        self.of(stream).aborted_in(range.start, range.end).map_err(|error| unknown(&error))
    }
}

fn unknown(error: &Refused) -> CommittedError {
    CommittedError::Unknown(error.to_string())
}
