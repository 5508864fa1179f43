//! Which partitions this node still leads. Owns sending their clients on when it does not, or cannot tell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::Change;
use thetis_stream::Stream;
use thetis_types::{ShardId, StreamId};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::runtime::{sleep, spawn, spawn_blocking};

/// The pause between two confirmations of the shards that have clients.
const CONFIRM_EVERY: Duration = Duration::from_secs(2);

/// Confirmations that fail in a row before clients are sent on. A producer that is sent on may repeat messages.
const FAILURES_MAX: usize = 2;

impl Front {
    /// Refuses a request unless this node still leads `stream`, so that a response from memory is not stale. Takes a round
    /// trip in a cluster.
    pub(crate) fn confirm(&self, stream: &Stream) -> Result<(), Refused> {
        if self.catalog.is_clustered() {
            block_in_place(|| self.catalog.confirm_served(stream))?;
        }
        Ok(())
    }

    /// The partition of this name, if it exists and this node still leads it.
    pub(crate) fn confirmed_partition(
        self: &Arc<Self>,
        name: &TopicName,
    ) -> Result<Arc<Partition>, Refused> {
        let partition = self.partition(name, false)?;
        self.confirm(&partition.stream)?;
        Ok(partition)
    }

    /// Has clients look again for partitions that other nodes serve from now on.
    pub(crate) fn follow_catalog(self: &Arc<Self>) {
        let (tell, mut changes) = unbounded_channel();
        self.catalog.listen(move |change| {
            // Nobody is left to be told when the node stops.
            let _ = tell.send(change.clone());
        });
        let front = Arc::downgrade(self);
        spawn(async move {
            while let Some(change) = changes.recv().await {
                let Some(front) = front.upgrade() else { return };
                front.let_go();
                match change {
                    Change::Deleted(topic) => {
                        let streams = topic.partitions.iter().map(thetis_catalog::Partition::id);
                        block_in_place(|| streams.for_each(|it| front.forget_cursors(it)));
                    }
                    // The clients of the next partition that leaves do not wait for this.
                    Change::PartitionsMoved(streams) => {
                        spawn_blocking(move || front.receive(&streams));
                    }
                    Change::Moved | Change::Planned => {}
                }
            }
        });
    }

    /// Forgets partitions that this node does not serve any more.
    pub(crate) fn let_go(&self) {
        let has_left = |_: &StreamId, it: &mut Arc<Partition>| !self.catalog.serves(&it.stream);
        let left: Vec<_> = self.partitions.lock().extract_if(.., has_left).collect();
        left.iter().for_each(|(_, partition)| partition.dismiss());
        let moved = left.iter().map(|(_, it)| &it.stream).filter(|it| it.has_left());
        // The lock of the cursors is held while a log is loaded.
        moved.for_each(|stream| block_in_place(|| self.forget_cursors(stream.part())));
    }

    /// A node that is cut off never hears that it was replaced, and its consumers would wait there for ever.
    pub(crate) fn confirm_at_intervals(self: &Arc<Self>) {
        let front = Arc::downgrade(self);
        spawn(async move {
            loop {
                sleep(CONFIRM_EVERY).await;
                let Some(front) = front.upgrade() else { return };
                // It fails only when the runtime ends.
                let _ = spawn_blocking(move || front.dismiss_unconfirmed()).join().await;
            }
        });
    }

    /// Sends on the clients of each shard that this node cannot confirm. Blocks.
    fn dismiss_unconfirmed(&self) {
        let all: Vec<Arc<Partition>> = self.partitions.lock().values().cloned().collect();
        let mut confirmed: BTreeMap<ShardId, bool> = BTreeMap::new();
        for partition in all.iter().filter(|it| it.is_used()) {
            let shard = partition.stream.part().shard();
            let confirm = || (0..FAILURES_MAX).any(|_| self.catalog.confirm_shard(shard).is_ok());
            if !*confirmed.entry(shard).or_insert_with(confirm) {
                partition.dismiss();
            }
        }
    }
}
