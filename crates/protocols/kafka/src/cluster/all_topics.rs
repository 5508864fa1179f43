//! All topics as Metadata describes them, kept in their encoded form. Responses share these bytes, and a change of one topic
//! encodes only that topic again. Owns when the bytes are out of date; what they say, and who may see them, is the handler's.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_catalog::{Catalog, Change, Topic, View};

use crate::wire::{ApiKey, Array, MetadataTopic, Wire as _, Writer};

/// Partitions from which on it is worth keeping the bytes.
pub(crate) const KEPT_FROM_PARTITIONS: usize = 1_000;

/// Versions of Metadata whose bytes are kept; the one that was used longest ago goes first.
const VERSIONS_MAX: usize = 3;

/// How long a node that runs alone uses the bytes. There, a leader epoch rises when a session takes a stream over, and the
/// catalog does not hear of that.
const ALONE_AGE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct AllTopics {
    catalog: Arc<Catalog>,
    /// Rises when partitions have other leaders or replicas.
    moves: Arc<AtomicU64>,
    /// Held while topics are encoded, so that many clients which ask at once cost that once.
    kept: Mutex<VecDeque<Encoded>>,
}

/// The topics in one version.
struct Encoded {
    version: i16,
    moves: u64,
    view: Arc<View>,
    /// When the oldest of the bytes were made, by the monotonic clock.
    since: Duration,
    /// By name, each with the place of its bytes. A topic is replaced when it changes; `Weak`, since it holds its streams.
    topics: Vec<(Weak<Topic>, Range<usize>)>,
    bytes: Bytes,
}

impl AllTopics {
    pub(crate) fn new(catalog: Arc<Catalog>) -> AllTopics {
        let moves = Arc::new(AtomicU64::new(0));
        let told = moves.clone();
        catalog.listen(move |change| {
            if !matches!(change, Change::Deleted(_)) {
                told.fetch_add(1, Ordering::SeqCst);
            }
        });
        AllTopics { catalog, moves, kept: Mutex::default() }
    }

    /// The topics for which `is_shown` holds. `describer` gives the function that describes a topic, in the same way for
    /// all clients; it is called after the wait for others, so that its view is current. Blocks.
    pub(crate) fn list<D: Fn(&Arc<Topic>) -> MetadataTopic>(
        &self,
        version: i16,
        describer: impl FnOnce() -> D,
        is_shown: impl Fn(&Topic) -> bool,
    ) -> Array<MetadataTopic> {
        let mut kept = self.kept.lock();
        let mut encoded = self.take_current(&mut kept, version);
        let topics = self.catalog.list();
        encoded.update(&topics, describer());
        let bytes = encoded.bytes.clone();
        let places: Vec<Range<usize>> = encoded.topics.iter().map(|it| it.1.clone()).collect();
        kept.truncate(VERSIONS_MAX - 1);
        kept.push_front(encoded);
        drop(kept);

        let mut runs: Vec<Range<usize>> = Vec::new();
        let mut count = 0;
        for (_, place) in topics.iter().zip(places).filter(|(topic, _)| is_shown(topic)) {
            count += 1;
            match runs.last_mut() {
                Some(run) if run.end == place.start => run.end = place.end,
                _ => runs.push(place),
            }
        }
        Array::encoded(runs.into_iter().map(|run| bytes.slice(run)).collect(), count)
    }

    /// What is kept for `version`; nothing if leaders or nodes have changed since.
    fn take_current(&self, kept: &mut VecDeque<Encoded>, version: i16) -> Encoded {
        let moves = self.moves.load(Ordering::SeqCst);
        let view = self.catalog.view();
        let now = self.catalog.environment().clock.monotonic();
        let is_current = |it: &Encoded| {
            let is_young = now.saturating_sub(it.since) < ALONE_AGE_MAX;
            it.moves == moves && it.view == view && (is_young || !view.shards.is_empty())
        };
        kept.retain(is_current);
        let found = kept.iter().position(|it| it.version == version).and_then(|at| kept.remove(at));
        let (topics, bytes) = Default::default();
        found.unwrap_or(Encoded { version, moves, view, since: now, topics, bytes })
    }
}

impl Encoded {
    /// Encodes those of `topics` that are new, and drops what is not among them.
    fn update(&mut self, topics: &[Arc<Topic>], describe: impl Fn(&Arc<Topic>) -> MetadataTopic) {
        let is_same = |old: &Weak<Topic>, topic: &Arc<Topic>| old.as_ptr() == Arc::as_ptr(topic);
        if self.topics.len() == topics.len()
            && self.topics.iter().zip(topics).all(|((old, _), topic)| is_same(old, topic))
        {
            return;
        }
        let mut before = std::mem::take(&mut self.topics).into_iter().peekable();
        let mut bytes = Vec::with_capacity(self.bytes.len());
        for topic in topics {
            let is_passed = |old: &Weak<Topic>| old.upgrade().is_none_or(|it| it.name < topic.name);
            while before.next_if(|(old, _)| !is_same(old, topic) && is_passed(old)).is_some() {}
            let start = bytes.len();
            match before.next_if(|(old, _)| is_same(old, topic)) {
                Some((_, place)) => bytes.extend_from_slice(&self.bytes[place]),
                None => {
                    let mut writer =
                        Writer::new(self.version, ApiKey::Metadata.flexible(self.version));
                    describe(topic).encode(&mut writer, false);
                    let parts = writer.segments().expect("names and partitions have lower limits");
                    parts.iter().for_each(|part| bytes.extend_from_slice(part));
                }
            }
            self.topics.push((Arc::downgrade(topic), start..bytes.len()));
        }
        bytes.shrink_to_fit();
        self.bytes = bytes.into();
    }
}
