//! The partitions that this node has opened for clients: opens one at its first use, and lets go of it when it is served
//! elsewhere.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_access::{Attempt, Resource};
use thetis_catalog::Named;
use thetis_catalog::producers::Checkpoints;
use thetis_stream::Stream;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, StreamId};
use tokio::task::block_in_place;

use crate::creation::{Creator, create_for};
use crate::error::Refused;
use crate::ledgers::Numbering;
use crate::names::TopicName;
use crate::partition::{Partition, PartitionContext};
use crate::topics::partition_count;

/// Confirmations that fail in a row before clients are sent on. A producer that is sent on may repeat messages.
const FAILURES_MAX: usize = 2;

/// The open partitions of this node.
pub(crate) struct Partitions {
    creator: Creator,
    pub(crate) context: Arc<PartitionContext>,
    by_stream: Mutex<BTreeMap<StreamId, Arc<Partition>>>,
    /// When their sequence numbers are saved.
    pub(crate) checkpoints: parking_lot::Mutex<Checkpoints>,
    /// Held while the sequence numbers of a topic are loaded in the background.
    pub(crate) loading: Arc<tokio::sync::Mutex<()>>,
}

impl Partitions {
    pub(crate) fn new(context: PartitionContext, creator: Creator) -> Partitions {
        Partitions {
            creator,
            context: Arc::new(context),
            by_stream: Mutex::default(),
            checkpoints: parking_lot::Mutex::default(),
            loading: Arc::default(),
        }
    }

    /// All that are open.
    pub(crate) fn all(&self) -> Vec<Arc<Partition>> {
        self.by_stream.lock().values().cloned().collect()
    }

    /// The partition of a stream, if it is open.
    pub(crate) fn get(&self, stream: StreamId) -> Option<Arc<Partition>> {
        self.by_stream.lock().get(&stream).cloned()
    }

    /// The same, unless it was opened before the stream left this node and came back.
    pub(crate) fn of(&self, stream: &Stream) -> Option<Arc<Partition>> {
        self.by_stream.lock().get(&stream.id()).filter(|it| it.stream.is_same(stream)).cloned()
    }

    /// The topic or partition of this name; made if need be and allowed.
    pub(crate) fn open(&self, name: &TopicName, creates: bool) -> Result<Arc<Partition>, Refused> {
        // A client of a deleted topic reconnects to its partitions. Topics of those names would keep it from being created again.
        let creates = creates && name.partition().is_none();
        let PartitionContext { topics, cursors, policies, .. } = &*self.context;
        let Named { topic, partition: index } = match topics.resolve(name)? {
            Some(named) => named,
            None => Named { topic: self.creator.make(name, creates, None)?, partition: None },
        };
        if index.is_none() && partition_count(&topic) > 0 {
            return Err(Refused::not_allowed(format!("{name} has partitions: name one of them")));
        }
        let (topic, stream) = topics.stream_here(name, topic, index.unwrap_or(0).cast_signed())?;
        let stream = &stream;
        if let Some(known) = self.of(stream) {
            return Ok(known);
        }
        let cursors = name.is_persistent.then(|| cursors.of(stream)).transpose()?;
        let numbering = Numbering::of(policies, &topic)?;
        let ledgers = numbering.of_partition(index.unwrap_or(0));
        let mut partitions = self.by_stream.lock();
        // Fails if the shard has left. Under the lock, so that `let_go` sees the partition if it leaves later.
        let made = Partition::new(
            stream.clone(),
            &topic,
            name.clone(),
            index,
            ledgers,
            cursors,
            &self.context,
        )?;
        let partition = partitions.entry(stream.id()).or_insert_with(|| made.clone());
        // The stream was away, and others have written to it.
        if !partition.stream.is_same(stream) {
            std::mem::replace(partition, made).dismiss();
        }
        Ok(partition.clone())
    }

    /// The partition of this name, if it exists and this node still leads it.
    pub(crate) fn confirmed(&self, name: &TopicName) -> Result<Arc<Partition>, Refused> {
        let partition = self.open(name, false)?;
        self.context.topics.confirm(&partition.stream)?;
        Ok(partition)
    }

    /// The partition that a producer or consumer names, if it has the right to it; made if need be and allowed.
    pub(crate) fn open_for(
        &self,
        attempt: Attempt<'_>,
        name: &TopicName,
        creates: bool,
    ) -> Result<Arc<Partition>, Refused> {
        let is_new =
            creates && name.partition().is_none() && self.context.topics.get(name)?.is_none();
        let partition = match is_new {
            true => create_for(attempt, name, || self.open(name, true))?,
            false => self.open(name, false)?,
        };
        // The name may have got its meaning since the first check.
        attempt.check(Resource::Topic, &partition.topic)?;
        Ok(partition)
    }

    /// Forgets partitions that this node does not serve any more.
    pub(crate) fn let_go(&self) {
        let PartitionContext { topics, cursors, .. } = &*self.context;
        let has_left = |_: &StreamId, it: &mut Arc<Partition>| !topics.catalog.serves(&it.stream);
        let left: Vec<_> = self.by_stream.lock().extract_if(.., has_left).collect();
        left.iter().for_each(|(_, partition)| partition.dismiss());
        let moved = left.iter().map(|(_, it)| &it.stream).filter(|it| it.has_left());
        // The lock of the cursors is held while a log is loaded.
        moved.for_each(|stream| block_in_place(|| cursors.forget(stream.part())));
    }

    /// Sends on the clients of each shard that this node cannot confirm. Blocks.
    pub(crate) fn dismiss_unconfirmed(&self) {
        let leadership = &self.context.topics.catalog.leadership;
        let all = self.all();
        let mut confirmed: BTreeMap<ShardId, bool> = BTreeMap::new();
        for partition in all.iter().filter(|it| it.is_used()) {
            let shard = partition.stream.part().shard();
            let confirm = || (0..FAILURES_MAX).any(|_| leadership.confirm_shard(shard).is_ok());
            if !*confirmed.entry(shard).or_insert_with(confirm) {
                partition.dismiss();
            }
        }
    }
}
