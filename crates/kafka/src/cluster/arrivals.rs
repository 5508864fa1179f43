//! Partitions that are on their way to this node. Clients are told of a partition's next node a moment before it serves, so
//! that they are there when it does: their requests wait for that.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Partition, Topic};

use super::Cluster;

/// How long a request waits at most. Those behind it on the same connection wait, too.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Waits while one of the partitions that a request is for has not arrived. `asked` gives its topics, as far as they are
/// known, and the indexes of their partitions.
pub(crate) async fn wait<Topics, Indexes>(cluster: &Cluster, asked: impl Fn() -> Topics)
where
    Topics: Iterator<Item = (Option<Arc<Topic>>, Indexes)>,
    Indexes: Iterator<Item = i32>,
{
    let is_early = || {
        asked()
            .any(|(topic, mut indexes)| indexes.any(|index| comes(cluster, topic.as_ref(), index)))
    };
    if !cluster.catalog.is_clustered() || !is_early() {
        return;
    }
    let arrival = async {
        loop {
            let moved = cluster.moved.listen();
            if !is_early() {
                return;
            }
            moved.await;
        }
    };
    // A request that has waited in vain is refused by what it meets.
    let _ = tokio::time::timeout(WAIT_MAX, arrival).await;
}

/// Whether this node is to serve a partition and does not yet.
fn comes(cluster: &Cluster, topic: Option<&Arc<Topic>>, index: i32) -> bool {
    let Some(Partition::Elsewhere(id)) = topic.and_then(|topic| topic.place(index)) else {
        return false;
    };
    let view = cluster.catalog.view();
    let next_leader = view.placement(*id).and_then(|shard| shard.heir);
    next_leader.is_some_and(|next_leader| i32::try_from(next_leader) == Ok(cluster.node_id))
}
