//! The [`Partition`] of each stream that this node serves, made on first use. Also the source from which the filter of
//! transactions (`thetis_isolation`) learns how Kafka's transactions stand.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::Catalog;
use thetis_isolation::CommittedError;
use thetis_isolation::kafka::Transactions;
use thetis_meta::{MetaError, MetaStore, write_all};
use thetis_stream::{Lifecycle, Stream};
use thetis_types::{Offset, OffsetRange, StreamId};

use super::{Partition, Refused};
use crate::isolation::Aborted;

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
        // One of the same id may be of a stream that was away since, and to which another leader has written.
        if let Some(known) = partitions.get(&stream.id()).filter(|known| known.is_of(stream)) {
            return known.clone();
        }
        let made =
            Arc::new(Partition::new(stream.clone(), self.meta.clone(), self.producer_expiration));
        // A request that the deletion has overtaken must leave nothing behind.
        if stream.lifecycle() != Lifecycle::Deleting {
            partitions.insert(stream.id(), made.clone());
        }
        made
    }

    /// Drops the partitions that this node no longer serves.
    pub(crate) fn retain_served(&self, catalog: &Catalog) {
        self.partitions.lock().retain(|id, partition| {
            catalog.stream(*id).is_some_and(|stream| partition.is_of(&stream))
        });
    }

    /// Drops the partitions of deleted streams.
    pub(crate) fn remove(&self, streams: impl Iterator<Item = StreamId>) {
        let mut partitions = self.partitions.lock();
        streams.for_each(|id| drop(partitions.remove(&id)));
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
