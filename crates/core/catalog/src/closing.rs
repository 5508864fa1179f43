//! How a cluster makes sure that a deleted topic takes no more records (docs/formats/topics.md). Otherwise:
//!
//! 1. A client deletes a topic through node A, and creates it again at once.
//! 2. It sends a record to node B, which has not heard of that, and so appends it to the old topic.
//! 3. B hears of it and deletes the old topic, with a record that was acknowledged.
//!
//! So a deletion leaves a request for each shard of the topic. The shard's leader closes the topic's streams, and removes
//! the request under the guard of its term. That speaks for all leaders of the shard: earlier ones were fenced before this
//! one served, and later ones read the topics before they serve.
//!
//! A partition that has a place needs no request. Its place goes wherever it moves, and is removed in the same way.
//! A topic that can be restored keeps its places, so it leaves a request for each shard to which a partition may be moving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Component, Key, Write, keys_under, keyspace, write_all};
use thetis_types::retry::DoublingBackoff;
use thetis_types::{ShardId, StreamId, map_of, planted, set_of, thread};

use crate::moves::Arrivals;
use crate::{CatalogError, Leadership, Registry, Topic, TopicId};

/// How long a caller waits for confirmations. Several times what the takeover of a shard needs.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(20);

/// The pauses between looks at the requests.
const LOOK_BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(5, 200);

/// For each topic, a shard whose leader has yet to confirm.
pub(crate) type Unconfirmed = BTreeMap<TopicId, ShardId>;

/// Asks the leader of a shard to close the streams of a topic, once that is deleted.
struct Request {
    name: String,
    topic: TopicId,
    /// The topic's first stream that was created in the shard, and has not moved.
    stream: StreamId,
}

impl Request {
    fn key(&self) -> Key {
        let by_name = keyspace::CLOSING_TOPICS.key().text(&self.name);
        by_name.bytes(self.topic.0.as_bytes()).number(self.stream.0)
    }

    fn at(key: &Key) -> Result<Request, CatalogError> {
        if let [_, Component::Text(name), Component::Bytes(id), Component::Number(stream)] =
            &key.components()[..]
            && let Ok(id) = id[..].try_into()
        {
            let topic = TopicId::from_bytes(id);
            return Ok(Request { name: name.clone(), topic, stream: StreamId(*stream) });
        }
        Err(CatalogError::Record { detail: format!("{key} is no request to close a topic") })
    }
}

component! {
    /// Has the leaders of a deleted topic confirm that it takes no more records.
    pub struct Closings {
        registry: Arc<Registry>,
        leadership: Arc<Leadership>,
        arrivals: Arc<Arrivals>,
    }
}

impl Closings {
    /// The requests for `topic`. They are written before it is deleted, so a deleted topic without any is closed.
    pub(crate) fn request_writes(&self, topic: &Topic, is_kept: bool) -> Vec<Write> {
        let mut shards = BTreeSet::new();
        let streams = topic.partitions.iter().map(crate::Partition::id);
        let put = |stream| {
            let request = Request { name: topic.name.clone(), topic: topic.id, stream };
            Write::put(request.key(), keyspace::CLOSING_TOPICS.envelope.seal(&[]))
                .with_token(self.registry.environment().token())
        };
        if is_kept {
            let view = self.registry.view();
            shards.extend(streams.map(|it| self.registry.shards.places.shard_of(it)));
            shards.extend(
                view.shards.iter().filter(|(_, it)| !it.is_closed).map(|(shard, _)| *shard),
            );
            return shards.into_iter().map(|it| put(it.first_stream())).collect();
        }
        let unmoved =
            streams.filter(|stream| self.registry.shards.places.key_of(*stream).is_none());
        unmoved.filter(|stream| shards.insert(stream.shard())).map(put).collect()
    }

    fn requests(&self) -> Result<Vec<Request>, CatalogError> {
        if !self.registry.is_clustered() {
            return Ok(Vec::new());
        }
        let keys = keys_under(&*self.registry.environment().meta, keyspace::CLOSING_TOPICS.key())?;
        keys.iter().map(Request::at).collect()
    }

    /// Closes the deleted topics in the shards that this node serves, and confirms that. Blocks. A node of a cluster calls
    /// it after each change of topics, and at intervals.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn confirm(&self) -> Result<(), CatalogError> {
        let guarded = |request: Request| {
            Some((self.leadership.shard_guard(request.stream.shard()).ok()?, request))
        };
        let ours: Vec<_> = self.requests()?.into_iter().filter_map(guarded).collect();
        self.registry
            .refresh_topics(&ours.iter().map(|(_, it)| it.name.as_str()).collect::<Vec<_>>())?;
        let mut confirmations = Vec::new();
        for (guard, request) in ours {
            // The deletion may be under way, or have failed. The request stays for the one that succeeds.
            if self.registry.get(&request.name).is_none_or(|now| now.id != request.topic) {
                confirmations.push(Write { guard, ..Write::delete(request.key()) });
            }
        }
        write_all(&*self.registry.environment().meta, confirmations)?;
        self.arrivals.apply_due_places()
    }

    /// The shards that have yet to confirm the deletion of a topic.
    pub(crate) fn shards(&self) -> Result<BTreeSet<ShardId>, CatalogError> {
        let deleted =
            self.requests()?.into_iter().filter(|it| self.registry.get_by_id(it.topic).is_none());
        Ok(set_of(deleted.map(|request| request.stream.shard())))
    }

    /// Which of these deleted topics may still take records.
    pub(crate) fn unconfirmed(
        &self,
        topics: &BTreeSet<TopicId>,
    ) -> Result<Unconfirmed, CatalogError> {
        if topics.is_empty() || !self.registry.is_clustered() {
            return Ok(Unconfirmed::new());
        }
        let theirs = self.requests()?.into_iter().filter(|it| topics.contains(&it.topic));
        let mut unconfirmed: Unconfirmed = map_of(theirs.map(|it| (it.topic, it.stream.shard())));
        if !planted("move: a deletion does not wait for places") {
            unconfirmed.extend(self.arrivals.placed(topics)?);
        }
        Ok(unconfirmed)
    }

    /// Waits for the confirmations of `left`, a limited time. Returns those that are still missing.
    pub(crate) fn await_confirmations(&self, mut left: Unconfirmed) -> Unconfirmed {
        let clock = &self.registry.environment().clock;
        let deadline = clock.monotonic().saturating_add(CONFIRMATION_WAIT_MAX);
        let mut backoff = LOOK_BACKOFF;
        while !left.is_empty() && clock.monotonic() < deadline {
            thread::sleep(backoff.next_pause());
            match self.unconfirmed(&set_of(left.keys().copied())) {
                Ok(now) => left = now,
                Err(error) => {
                    tracing::debug!(%error, "could not read the confirmations of a deletion")
                }
            }
        }
        left
    }
}

/// How long a deletion waits for the other nodes to hear of it at level 0, where nodes of 0.2.0 may lead. Those
/// confirm nothing. From [`Level::ONE_PORT`](crate::Level::ONE_PORT) on it waits for confirmations instead.
pub const FOLLOWED_WITHIN: Duration = Duration::from_secs(1);
