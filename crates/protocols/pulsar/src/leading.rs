//! The tasks that notice when this node no longer leads a partition, or cannot tell, and have its clients sent on.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::Change;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::block_in_place;

use crate::front::Front;
use crate::runtime::{sleep, spawn, spawn_blocking};

/// The pause between two confirmations of the shards that have clients.
const CONFIRM_EVERY: Duration = Duration::from_secs(2);

/// Has clients look again for partitions that other nodes serve from now on.
pub(crate) fn follow_catalog(front: &Arc<Front>, mut changes: UnboundedReceiver<Change>) {
    let front = Arc::downgrade(front);
    spawn(async move {
        while let Some(change) = changes.recv().await {
            let Some(front) = front.upgrade() else { return };
            front.partitions.let_go();
            match change {
                Change::Deleted(topic) => {
                    let streams = topic.partitions.iter().map(thetis_catalog::Partition::id);
                    block_in_place(|| streams.for_each(|it| front.cursors.forget(it)));
                }
                // The clients of the next partition that leaves do not wait for this.
                Change::PartitionsMoved(streams) => {
                    spawn_blocking(move || front.cursors.receive(&streams));
                }
                Change::Moved | Change::Planned => {}
            }
        }
    });
}

/// A node that is cut off never hears that it was replaced, and its consumers would wait there for ever.
pub(crate) fn confirm_at_intervals(front: &Arc<Front>) {
    let front = Arc::downgrade(front);
    spawn(async move {
        loop {
            sleep(CONFIRM_EVERY).await;
            let Some(front) = front.upgrade() else { return };
            // It fails only when the runtime ends.
            let _ = spawn_blocking(move || front.partitions.dismiss_unconfirmed()).join().await;
        }
    });
}
