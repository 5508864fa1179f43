//! Requests to move partitions (docs/formats/topics.md). Any node writes one, and the partition's leader carries it out. A
//! request has no authority: losing or repeating one harms no record.

use serde::{Deserialize, Serialize};
use thetis_meta::{Component, Condition, Item, Key, KeyRange, Table, Write, keyspace, write_all};
use thetis_types::{ColdSort, ErrorKind, ShardId, StreamId, jobs, map_of, planted, set_of, thread};

use crate::{CatalogError, Moves, TopicId};

const REQUESTS: Table<Stored, CatalogError> = Table::json(&keyspace::MOVE_REQUESTS);

/// Partitions of one shard that move at the same time. They share flushes and writes of metadata.
const MOVES_AT_ONCE: usize = 16;

/// How long a request is kept whose target this node does not know: it may be new, or retired.
const UNKNOWN_TARGET_MS: u64 = 60_000;

/// Where a partition is to go.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MoveRequest {
    /// The shard.
    pub to: ShardId,
    /// Whether its old records are to follow.
    pub drains: bool,
    /// See [`Place::replicas`](crate::Place::replicas).
    pub replicas: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    to: u32,
    drains: bool,
    replicas: Vec<u32>,
    requested_ms: i64,
}

/// A request that was read.
struct Found {
    item: Item,
    stream: StreamId,
    request: MoveRequest,
    requested_ms: i64,
}

/// Under which all requests are.
#[must_use]
pub fn move_requests_key() -> Key {
    REQUESTS.key()
}

fn shard_key(shard: ShardId) -> Key {
    move_requests_key().number(shard.0.into())
}

impl Found {
    fn of(item: Item) -> Result<Found, CatalogError> {
        let Some(Component::Number(stream)) = item.key.components().pop() else {
            return Err(CatalogError::Record {
                detail: format!("{} is no request to move", item.key),
            });
        };
        let Stored { to, drains, replicas, requested_ms } =
            REQUESTS.decode_at(&item.key, &item.stored.value)?;
        let request = MoveRequest { to: ShardId(to), drains, replicas };
        Ok(Found { item, stream: StreamId(stream), request, requested_ms })
    }
}

impl Moves {
    /// Asks the leaders of these partitions to move them, in place of earlier requests. Blocks, but not until they have moved.
    ///
    /// # Errors
    /// A target is refused, and nothing was requested; or metadata failed.
    pub fn request(&self, moves: &[(StreamId, MoveRequest)]) -> Result<(), CatalogError> {
        let requested_ms = self.registry.environment().clock.wall_ms();
        let mut writes = Vec::with_capacity(moves.len());
        for (stream, MoveRequest { to, drains, replicas }) in moves {
            let shard = self.registry.shards.places.shard_of(*stream);
            // The request waits for a shard that has no leader yet, such as one that was just founded.
            let is_open = self.registry.view().shards.get(to).is_some_and(|it| !it.is_closed);
            self.check_target(*to, *to == shard || is_open)?;
            let stored =
                Stored { to: to.0, drains: *drains, replicas: replicas.clone(), requested_ms };
            writes.push(REQUESTS.put(shard_key(shard).number(stream.0), &stored));
        }
        Ok(write_all(&*self.registry.environment().meta, writes)?)
    }

    /// The requests that are not carried out yet, by stream. Blocks.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn requested(&self) -> Result<Vec<(StreamId, MoveRequest)>, CatalogError> {
        let mut found = self.requests_under(move_requests_key())?;
        found.cold_sort_by_key(|it| it.requested_ms);
        let latest = map_of(found.into_iter().map(|it| (it.stream, it.request)));
        Ok(latest.into_iter().collect())
    }

    /// Takes a request back; returns whether there was one. The partition may move all the same if it has begun to.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn cancel(&self, stream: StreamId) -> Result<bool, CatalogError> {
        let key = shard_key(self.registry.shards.places.shard_of(stream)).number(stream.0);
        let meta = &self.registry.environment().meta;
        let is_there = meta.get(&key)?.is_some();
        write_all(&**meta, is_there.then(|| Write::delete(key)).into_iter().collect())?;
        Ok(is_there)
    }

    fn requests_under(&self, key: Key) -> Result<Vec<Found>, CatalogError> {
        self.registry.environment().read_under(key)?.into_iter().map(Found::of).collect()
    }

    /// Carries out the requests for the shards that this node serves, while `goes_on`. Those that fail for a while stay.
    /// Returns true if the whole cluster had none. Blocks.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn run(&self, goes_on: &dyn Fn() -> bool) -> Result<bool, CatalogError> {
        let all = KeyRange::under(move_requests_key());
        if self.registry.environment().meta.range(&all, 1)?.items.is_empty() {
            return Ok(true);
        }
        for shard in self.registry.stores().iter().map(|store| store.limits().shard) {
            let found = self.requests_under(shard_key(shard))?;
            // The requesting node may know before this one that a partition has come here.
            if found.iter().any(|it| self.registry.shards.places.shard_of(it.stream) != shard) {
                self.refresh_places()?;
            }
            for some in found.chunks(MOVES_AT_ONCE).take_while(|_| goes_on()) {
                let outcomes: Vec<_> = thread::scope(|scope| {
                    let run = |it| scope.spawn(move || self.run_move(shard, it));
                    let running: Vec<_> = some.iter().map(run).collect();
                    running.into_iter().map(|it| it.join().unwrap_or(Ok(Vec::new()))).collect()
                });
                let mut writes = Vec::new();
                for (found, outcome) in some.iter().zip(outcomes) {
                    match outcome {
                        Ok(due) => writes.extend(due),
                        Err(error) => jobs::delayed(found.stream, error),
                    }
                }
                write_all(&*self.registry.environment().meta, writes)?;
            }
        }
        if !planted("move: a request stays with a retired shard") {
            self.forward_stranded()?;
        }
        Ok(false)
    }

    /// Forwards the requests that were addressed to a shard that has retired, and so has no leader to read them. The leader
    /// of the first shard does this.
    fn forward_stranded(&self) -> Result<(), CatalogError> {
        let view = self.registry.view();
        let first = view.shards.keys().next();
        if first.is_none_or(|first| self.registry.shards.store(*first).is_none()) {
            return Ok(());
        }
        let mut from = ShardId(0);
        while let Some(shard) = self.next_shard_with_requests(from)? {
            from = ShardId(shard.0 + 1);
            if view.shards.contains_key(&shard) {
                continue;
            }
            let found = self.requests_under(shard_key(shard))?;
            self.registry.refresh()?;
            self.refresh_places()?;
            let topics = self.registry.list();
            let streams = set_of(topics.iter().flat_map(|it| &it.partitions).map(|it| it.id()));
            let writes = found.iter().flat_map(|it| match streams.contains(&it.stream) {
                true => self
                    .run_move(shard, it)
                    .inspect_err(|error| jobs::delayed(it.stream, error))
                    .unwrap_or_default(),
                false => vec![it.item.removal()],
            });
            write_all(&*self.registry.environment().meta, writes.collect())?;
        }
        Ok(())
    }

    fn next_shard_with_requests(&self, from: ShardId) -> Result<Option<ShardId>, CatalogError> {
        let rest = KeyRange::under(move_requests_key()).starting_at(shard_key(from));
        let first = self.registry.environment().meta.range(&rest, 1)?.items.pop();
        Ok(first.and_then(|item| match item.key.components().get(1)? {
            Component::Number(shard) => u32::try_from(*shard).ok().map(ShardId),
            _ => None,
        }))
    }

    /// Returns the writes that are due to the request, or why the partition has not moved yet.
    fn run_move(&self, shard: ShardId, found: &Found) -> Result<Vec<Write>, CatalogError> {
        let Found { stream, request, .. } = found;
        let place = self.registry.shards.places.get(*stream);
        if place.shard() != shard {
            let key = shard_key(place.shard()).number(stream.0);
            let put = Write::put(key, found.item.stored.value.clone()).only_if(Condition::Absent);
            let is_done = (place.shard(), &place.replicas) == (request.to, &request.replicas)
                && (place.drains || !request.drains);
            let put = (!is_done).then_some(put);
            return Ok(put.into_iter().chain([found.item.removal()]).collect());
        }
        let Err(error) = self.move_requested(*stream, request) else {
            return Ok(vec![found.item.removal()]);
        };
        let age_ms = self.registry.environment().clock.wall_ms().abs_diff(found.requested_ms);
        let is_unknown =
            !self.registry.view().shards.contains_key(&request.to) && age_ms > UNKNOWN_TARGET_MS;
        if is_unknown || matches!(error.kind(), ErrorKind::Invalid | ErrorKind::NotFound) {
            tracing::warn!(%stream, to = %request.to, %error, "a request to move is dropped");
            return Ok(vec![found.item.removal()]);
        }
        Err(error)
    }

    fn move_requested(&self, id: StreamId, request: &MoveRequest) -> Result<(), CatalogError> {
        let not_yet = || CatalogError::not_moved(true, "this node does not lead it yet");
        let store = self.registry.store_of(id).ok_or_else(not_yet)?;
        let part = self.registry.shards.places.part_of(id);
        let label = match store.label(part) {
            Err(_) if part != id => return Err(not_yet()),
            label => label?,
        };
        let gone = || CatalogError::NotFound { name: label.clone() };
        let topic = TopicId::of_label(&label).ok_or_else(gone)?;
        // It may have been created a moment ago.
        if self.registry.get_by_id(topic).is_none() {
            self.registry.refresh()?;
        }
        let topic = self.registry.get_by_id(topic).ok_or_else(gone)?;
        let partition = topic.partitions.iter().find(|it| it.id() == id).ok_or_else(gone)?;
        self.move_now(&topic, partition.here().ok_or_else(not_yet)?, request)
    }
}
