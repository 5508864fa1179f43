//! Loads partitions in the background, before their requests are taken.
//!
//! A connection's requests run in order, and after a failover each would wait for a load of its own. So the first request that
//! needs a load has the other partitions of its topic loaded in parallel. A request never waits for this queue: it loads its
//! partition itself, unless that is under way.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use thetis_catalog::{Format, Topic};
use thetis_stream::Stream;

use super::{Partition, Registry};

/// Loads at once.
const THREADS_MAX: usize = 32;

/// Partitions that wait for a load. Further ones are left to their requests.
const QUEUED_MAX: usize = 20_000;

/// When so many topics have needed a load since shards last came, the other topics are loaded too.
const TOPICS_BEFORE_ALL: usize = 8;

/// The queue of one node.
#[derive(Default)]
pub(super) struct Loader {
    queued: VecDeque<Weak<Partition>>,
    threads: usize,
    topics: usize,
}

impl Loader {
    /// Other shards are served than before.
    pub(super) fn follow_shards(&mut self) {
        self.topics = 0;
    }

    /// Starts none of the queued loads.
    pub(super) fn clear(&mut self) {
        self.queued.clear();
    }
}

impl Partition {
    /// True once, if it has a slow load before it.
    fn take_for_queue(&self) -> bool {
        !self.is_loaded() && !self.is_short() && !self.is_queued.swap(true, Ordering::Relaxed)
    }
}

impl Registry {
    /// [`Registry::of`] for a request that is about to use the state. If that needs a load, so will the next requests.
    pub(crate) fn load_ahead(&self, topic: &Topic, stream: &Stream) -> Arc<Partition> {
        let partition = self.of(stream);
        if partition.take_for_queue() {
            tokio::task::block_in_place(|| self.enqueue_after(topic));
        }
        partition
    }

    fn enqueue_after(&self, topic: &Topic) {
        let mut loader = self.loader.lock();
        loader.topics += 1;
        let all = if loader.topics == TOPICS_BEFORE_ALL { self.catalog.list() } else { Vec::new() };
        // The state of another protocol's topic may take reading all of it.
        let others = all.iter().filter(|it| it.format == Format::Kafka && !it.is_internal());
        let streams = topic.here().chain(others.flat_map(|it| it.here()).take(QUEUED_MAX));
        let wanted = streams.map(|stream| self.of(stream)).filter(|it| it.take_for_queue());
        let room = QUEUED_MAX - loader.queued.len();
        loader.queued.extend(wanted.take(room).map(|it| Arc::downgrade(&it)));
        while loader.threads < THREADS_MAX.min(loader.queued.len()) {
            loader.threads += 1;
            let shared = Arc::clone(&self.loader);
            tokio::task::spawn_blocking(move || work(&shared));
        }
    }
}

fn work(loader: &Mutex<Loader>) {
    loop {
        let mut loader = loader.lock();
        let Some(next) = loader.queued.pop_front() else {
            loader.threads -= 1;
            return;
        };
        drop(loader);
        // A failure is left to the first request.
        let _ = next.upgrade().map(|partition| partition.stable_end());
    }
}
