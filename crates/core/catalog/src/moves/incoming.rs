//! Partitions that are on their way to this node. Clients may hear of a partition's next leader before that node serves it,
//! or even knows of it: their requests wait for that, so that a move costs them no second try.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::StreamId;
use thetis_types::sync::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use crate::{Moves, Partition, Registry, Topic};

/// How long a request waits at most. Those behind it on the same connection wait, too.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a request waits for a lookup, and the time between two lookups of one partition.
const LOOKUP_WAIT_MAX: Duration = Duration::from_millis(100);

/// Lookups that are under way or recent. Clients that ask the wrong node cost metadata no more than this.
const LOOKUPS_MAX: usize = 32;

component! {
    /// Lets requests wait for partitions that are about to be served here.
    pub struct IncomingPartitions {
        registry: Arc<Registry>,
        moves: Arc<Moves>,
    } state {
        /// Recent reads of the places of partitions that clients expect here: when each began, or `None` while it is under way.
        lookups: Arc<Mutex<HashMap<StreamId, Option<Instant>>>>,
    }
}

impl IncomingPartitions {
    /// Waits while one of the partitions that a request is for has not arrived at this node, `me`. `asked` gives its topics,
    /// as far as they are known, and the indexes of their partitions.
    pub async fn wait<Topics, Indexes>(&self, me: u32, asked: impl Fn() -> Topics)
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
        if !self.registry.is_clustered() || elsewhere().next().is_none() {
            return;
        }
        let lookups = self.look_up(elsewhere().filter(|it| !self.moves.is_arriving(it.1, me)));
        let looked_up = async {
            for lookup in lookups {
                let _ = lookup.await;
            }
        };
        // Metadata may be away. A lookup goes on without its request.
        let _ = timeout(LOOKUP_WAIT_MAX, looked_up).await;
        self.wait_while(|| elsewhere().any(|(_, id)| self.moves.is_arriving(id, me))).await;
    }

    pub(crate) async fn wait_while(&self, is_early: impl Fn() -> bool) {
        let arrival = async {
            loop {
                let changed = self.registry.changed.listen();
                if !is_early() {
                    return;
                }
                changed.await;
            }
        };
        // A request that has waited in vain is refused by what it meets.
        let _ = timeout(WAIT_MAX, arrival).await;
    }

    /// Reads where partitions are, except those that were looked up a moment ago. One may just have moved here.
    fn look_up(
        &self,
        partitions: impl Iterator<Item = (Arc<Topic>, StreamId)>,
    ) -> Vec<JoinHandle<()>> {
        let mut begun = Vec::new();
        if !self.moves.are_possible() {
            return begun;
        }
        let now = Instant::now();
        let mut recent = self.lookups.lock();
        recent.retain(|_, began| began.is_none_or(|began| now < began + LOOKUP_WAIT_MAX));
        for (topic, id) in partitions.take(LOOKUPS_MAX.saturating_sub(recent.len())) {
            if recent.contains_key(&id) {
                continue;
            }
            recent.insert(id, None);
            let (moves, recent) = (self.moves.clone(), self.lookups.clone());
            begun.push(spawn_blocking(move || {
                if let Err(error) = moves.refresh_place(&topic, id) {
                    tracing::debug!(topic = topic.name, %error, "a partition was not looked up");
                }
                recent.lock().insert(id, Some(now));
            }));
        }
        begun
    }
}
