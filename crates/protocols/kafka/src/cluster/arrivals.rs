//! Partitions that are on their way to this node. Clients may hear of a partition's next leader before that node serves it,
//! or even knows of it: their requests wait for that, so that a move costs them no second try.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use thetis_catalog::{Partition, Topic};
use thetis_stream::Stream;
use thetis_types::StreamId;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use super::Cluster;

/// How long a request waits at most. Those behind it on the same connection wait, too.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a request waits for a lookup, and the time between two lookups of one partition.
const LOOKUP_WAIT_MAX: Duration = Duration::from_millis(100);

/// Lookups that are under way or recent. Clients that ask the wrong node cost metadata no more than this.
const LOOKUPS_MAX: usize = 32;

/// Recent reads of the places of partitions that clients expect here: when each began, or `None` while it is under way.
#[derive(Default)]
pub(crate) struct Lookups(Arc<Mutex<HashMap<StreamId, Option<Instant>>>>);

/// Waits while one of the partitions that a request is for has not arrived. `asked` gives its topics, as far as they are
/// known, and the indexes of their partitions.
pub(crate) async fn wait<Topics, Indexes>(cluster: &Cluster, asked: impl Fn() -> Topics)
where
    Topics: Iterator<Item = (Option<Arc<Topic>>, Indexes)>,
    Indexes: Iterator<Item = i32>,
{
    let elsewhere = || {
        let known = asked().filter_map(|(topic, indexes)| Some((topic?, indexes)));
        known.flat_map(|(topic, indexes)| {
            indexes.filter_map(move |index| match topic.place(index)? {
                Partition::Here(_) => None,
                Partition::Elsewhere(id) => Some((topic.clone(), *id)),
            })
        })
    };
    if !cluster.catalog.leadership.can_change() || elsewhere().next().is_none() {
        return;
    }
    let lookups = cluster.lookups.begin(cluster, elsewhere().filter(|it| !comes(cluster, it.1)));
    // Metadata may be away. A lookup goes on without its request.
    let _ = timeout(LOOKUP_WAIT_MAX, join_all(lookups)).await;
    wait_while(cluster, || elsewhere().any(|(_, id)| comes(cluster, id))).await;
}

/// The stream that continues one that has left, if it has moved to another shard of this node.
pub(crate) async fn successor(cluster: &Cluster, left: &Stream) -> Option<Stream> {
    let served = || cluster.catalog.partition(left).current_stream();
    wait_while(cluster, || served().is_none() && comes(cluster, left.id())).await;
    served()
}

async fn wait_while(cluster: &Cluster, is_early: impl Fn() -> bool) {
    let arrival = async {
        loop {
            let routed = cluster.routed.listen();
            if !is_early() {
                return;
            }
            routed.await;
        }
    };
    // A request that has waited in vain is refused by what it meets.
    let _ = timeout(WAIT_MAX, arrival).await;
}

fn comes(cluster: &Cluster, id: StreamId) -> bool {
    cluster.catalog.moves.is_arriving(id, cluster.node_id.cast_unsigned())
}

impl Lookups {
    /// Reads where partitions are, except those that were looked up a moment ago. One may just have moved here.
    fn begin(
        &self,
        cluster: &Cluster,
        partitions: impl Iterator<Item = (Arc<Topic>, StreamId)>,
    ) -> Vec<JoinHandle<()>> {
        let mut begun = Vec::new();
        if !cluster.catalog.moves.are_possible() {
            return begun;
        }
        let now = Instant::now();
        let mut recent = self.0.lock();
        recent.retain(|_, began| began.is_none_or(|began| now < began + LOOKUP_WAIT_MAX));
        for (topic, id) in partitions.take(LOOKUPS_MAX.saturating_sub(recent.len())) {
            if recent.contains_key(&id) {
                continue;
            }
            recent.insert(id, None);
            let (catalog, recent) = (cluster.catalog.clone(), self.0.clone());
            begun.push(spawn_blocking(move || {
                if let Err(error) = catalog.moves.refresh_place(&topic, id) {
                    tracing::debug!(topic = topic.name, %error, "a partition was not looked up");
                }
                recent.lock().insert(id, Some(now));
            }));
        }
        begun
    }
}
