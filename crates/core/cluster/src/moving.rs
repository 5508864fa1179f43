//! The threads that have the catalog move partitions (docs/design/moves.md), and its way to the leaders of other shards.
//! Owns when it does each thing; what is to move is decided elsewhere.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::{Drains, move_requests_key};
use thetis_replication::CallKind;
use thetis_stream::ShardCalls;
use thetis_types::{ShardId, thread};

use crate::{LOOK_EVERY, Running};

/// Time between two rounds in which parts that were left are trimmed and deleted.
const COLLECT_EVERY: Duration = Duration::from_secs(2);

/// A search that finds nothing to drain is followed by a pause of so many times what it took, up to the limit: there may be
/// very many partitions that have moved.
const DRAIN_PAUSE_SHARE: u32 = 50;
const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Weak, because the node has the catalog that has this.
struct Leaders(Weak<Running>);

impl ShardCalls for Leaders {
    fn call(&self, shard: ShardId, request: &[u8]) -> io::Result<Vec<u8>> {
        let node = self.0.upgrade().ok_or_else(|| io::Error::other("this node stops"))?;
        let leader = node.catalog.view().owner(shard).map(|leader| leader.id);
        if leader == Some(node.me) {
            return Ok(node.catalog.answer_part(request));
        }
        let state = Arc::clone(&node.seen.lock().0);
        let leader = leader.and_then(|leader| state.nodes.get(&leader));
        let leader = leader.ok_or_else(|| io::Error::other("it has no leader at the moment"))?;
        node.replica_service.call(&leader.peer(), CallKind::EarlierPart, request)
    }
}

impl Running {
    /// From now on this node reads earlier parts on other nodes, and they read those here.
    pub(crate) fn share_parts(self: &Arc<Running>) {
        self.catalog.set_calls(Arc::new(Leaders(Arc::downgrade(self))));
        let catalog = Arc::downgrade(&self.catalog);
        self.replica_service.answer_calls(CallKind::EarlierPart, move |request| {
            catalog.upgrade().map(|catalog| catalog.answer_part(request)).unwrap_or_default()
        });
    }

    pub(crate) fn follow_places(self: &Arc<Running>) {
        while !self.is_over() {
            if let Err(error) = self.catalog.follow_places() {
                tracing::warn!(%error, "the new locations of moved partitions are not loaded yet");
            }
            self.catalog.wait_for_places(LOOK_EVERY);
        }
    }

    /// Carries out requests, and collects what moves have left.
    pub(crate) fn run_moves(self: &Arc<Running>) {
        let clock = &self.environment.clock;
        let (mut watch, mut has_none, mut collected_at) = (None, false, clock.monotonic());
        while !self.is_over() {
            if watch.is_none() {
                watch = self.environment.meta.watch(&move_requests_key()).ok();
                has_none = false;
            }
            // While there are any: this node may get their shard, or what they wait for may come.
            if !has_none {
                has_none = self.catalog.run_moves(&|| !self.is_over()).unwrap_or_else(|error| {
                    tracing::debug!(%error, "requests to move are not carried out yet");
                    false
                });
            }
            if clock.monotonic().saturating_sub(collected_at) >= COLLECT_EVERY {
                self.catalog.collect_parts();
                collected_at = clock.monotonic();
            }
            match &watch {
                Some(watch) => has_none &= watch.wait(LOOK_EVERY).is_none(),
                None => thread::sleep(LOOK_EVERY),
            }
        }
    }

    pub(crate) fn drain(self: &Arc<Running>, queue: Drains) {
        let clock = &self.environment.clock;
        while !self.is_over() {
            let begun = clock.monotonic();
            if self.catalog.drain_some(queue, &|| !self.is_over()) {
                continue;
            }
            let took = clock.monotonic().saturating_sub(begun);
            let looks = (took * DRAIN_PAUSE_SHARE).min(DRAIN_PAUSE_MAX).as_millis()
                / LOOK_EVERY.as_millis();
            (0..=looks).take_while(|_| !self.is_over()).for_each(|_| thread::sleep(LOOK_EVERY));
        }
    }
}
