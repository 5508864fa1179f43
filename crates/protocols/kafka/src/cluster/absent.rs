//! The nodes that have gone a moment ago, for librdkafka. It drops a broker that Metadata leaves out, and a transactional producer
//! that has cached it as a group's coordinator then waits without end. While the broker is listed, the producer fails to connect,
//! and asks for the new coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, Node, View};

/// librdkafka caches a coordinator for 15 s.
const LISTED_FOR: Duration = Duration::from_secs(20);

/// The nodes that were there once, each with the time when it was first missed.
#[derive(Default)]
pub(crate) struct Absent(Mutex<BTreeMap<u32, (Node, Option<Duration>)>>);

impl Absent {
    /// Follows the nodes of `catalog`.
    pub(crate) fn of(catalog: &Arc<Catalog>) -> Arc<Absent> {
        let absent = Arc::new(Absent::default());
        let (known, watched) = (Arc::clone(&absent), Arc::downgrade(catalog));
        let look = move || watched.upgrade().map(|it| known.recent(&it));
        look();
        catalog.listen(move |_| drop(look()));
        absent
    }

    /// Those that have gone within [`LISTED_FOR`].
    pub(crate) fn recent(&self, catalog: &Catalog) -> Vec<Node> {
        self.at(&catalog.view(), catalog.environment().clock.monotonic())
    }

    fn at(&self, view: &View, now: Duration) -> Vec<Node> {
        let mut known = self.0.lock();
        for (id, node) in &view.nodes {
            if known.get(id).is_none_or(|(before, missed)| before != node || missed.is_some()) {
                known.insert(*id, (node.clone(), None));
            }
        }
        known.retain(|id, (_, missed)| {
            view.nodes.contains_key(id) || now < *missed.get_or_insert(now) + LISTED_FOR
        });
        let gone = known.values().filter(|(_, missed)| missed.is_some() && !view.is_abandoned);
        gone.map(|(node, _)| node.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_for_a_while_after_each_time_that_it_goes() {
        let absent = Absent::default();
        let at = |seconds, ids: &[u32]| {
            let nodes = ids.iter().map(|id| (*id, Node { id: *id, ..Node::default() })).collect();
            let gone = absent.at(&View { nodes, ..View::default() }, Duration::from_secs(seconds));
            Vec::from_iter(gone.iter().map(|node| node.id))
        };
        assert!(at(0, &[1, 2, 3]).is_empty());
        assert_eq!(at(100, &[1]), [2, 3]);
        assert_eq!(at(110, &[1, 2]), [3]);
        assert_eq!(at(120, &[1]), [2]);
        assert!(at(140, &[1]).is_empty());
    }
}
