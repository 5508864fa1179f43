//! Following the places of partitions. Owns what a changed place means to this node: a part to leave or to begin, a topic to
//! look at anew, or the place of a deleted topic to remove.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_meta::{Condition, Feed, Key, KeyRange, Version, Versioned, Write};
use thetis_stream::{Store, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, StreamId, planted, set_of};

use super::places::Known;
use super::record::{self, StoredPlace, place_key, places_key};
use crate::closing::Unconfirmed;
use crate::{CatalogError, Change, Handovers, Leadership, Registry, TopicId};

/// Topics whose places are looked for one by one; for more, all places are read.
const FEW_TOPICS: usize = 32;

/// Places of deleted topics that one round reads again.
const ORPHANS_MAX: usize = 64;

component! {
    /// Opens and closes parts on this node as the places of partitions change.
    pub(crate) struct Arrivals {
        registry: Arc<Registry>,
        leadership: Arc<Leadership>,
        handovers: Arc<Handovers>,
    } state {
        /// What other nodes change about places.
        pub(super) feed: Feed = Feed::new(registry.environment().meta.clone(), places_key()),
        /// Held while a place is taken over in memory.
        learning: Mutex<()>,
        /// The parts in this node's shards that their stream has left, by number.
        pub(super) left: Mutex<BTreeMap<StreamId, Stream>>,
    }
}

impl Arrivals {
    /// Reads all places that have changed. The caller holds the lock of acts.
    pub(crate) fn read_places(&self) -> Result<(), CatalogError> {
        let learn = |key: &Key, stored| self.learn_key(key, stored);
        self.feed.catch_up(|| self.registry.shards.places.keys(), learn)
    }

    pub(super) fn learn_key(
        &self,
        key: &Key,
        stored: Option<Versioned>,
    ) -> Result<(), CatalogError> {
        if let Some(stored) = stored {
            self.learn(&StoredPlace::decode(key, &stored.value)?, stored.version);
            return Ok(());
        }
        let Some((_, stream)) = record::owner_of(key) else { return Ok(()) };
        let Some(known) = self.registry.shards.places.known(stream) else { return Ok(()) };
        // SUBTLE: the topic goes first. Otherwise the stream's first part would count as its current one again.
        if !self.streams_now(&known)?.contains(&stream.0) {
            self.registry.shards.places.remove(stream);
        }
        Ok(())
    }

    /// Reads the places of deleted topics again, so that none stays for ever. Following changes does not suffice:
    ///
    /// 1. A partition moves twice, and its topic is deleted. Its place is removed.
    /// 2. A late copy of the first commit creates the place again.
    /// 3. Its shard's leader has missed the removal, and ignores that place as older than the one it knows.
    pub(super) fn reread_orphaned_places(&self) -> Result<(), CatalogError> {
        let places = &self.registry.shards.places;
        let kept = set_of(self.registry.kept_streams());
        let orphans = places.topics().into_iter().filter(|(stream, it)| {
            self.registry.get_by_id(*it).is_none() && !kept.contains(stream)
        });
        for (stream, topic) in orphans.take(ORPHANS_MAX) {
            let _act = self.registry.acts.lock();
            let Some(known) = places.known(stream) else { continue };
            if self.streams_now(&known)?.contains(&stream.0) {
                continue;
            }
            let key = place_key(topic, stream);
            let stored = self.registry.environment().meta.get(&key)?;
            places.remove(stream);
            self.learn_key(&key, stored)?;
            // Its part may have been opened although this node never took the topic over.
            self.registry.shards.abandon(&[stream]);
        }
        Ok(())
    }

    /// Takes over a record of metadata, unless a later one is known. Does not block.
    pub(super) fn learn(&self, stored: &StoredPlace, version: Version) {
        // A thread that finds the place known must also find it due, or it would go on with a topic that does not follow it.
        let _learning = self.learning.lock();
        let Some(before) = self.registry.shards.places.set(stored, version) else { return };
        let store =
            self.registry.shards.store(before.shard()).filter(|_| before != stored.place.part);
        if let Some(part) = store.and_then(|store| store.get(before)) {
            self.note_left(part);
        }
        self.registry.shards.places.make_due([stored.stream]);
    }

    fn note_left(&self, part: Stream) {
        if !planted("move: the first part is served") {
            part.leave();
        }
        self.left.lock().insert(part.part(), part);
    }

    /// The streams of a place's topic as metadata has them now; none if it is deleted for good. The caller holds the lock of acts.
    fn streams_now(&self, known: &Known) -> Result<Vec<u64>, CatalogError> {
        let stored =
            self.registry.environment().meta.get(&crate::record::topic_key(&known.name))?;
        self.registry.follow_topic(&known.name, stored)?;
        if let Some(topic) = self.registry.get(&known.name).filter(|topic| topic.id == known.topic)
        {
            return Ok(topic.record().partitions);
        }
        self.registry.read_kept_of(&[(&known.name, known.topic)])?;
        let kept = self.registry.kept_topic(&known.name, known.topic);
        Ok(kept.map(|it| it.topic.partitions.clone()).unwrap_or_default())
    }

    /// [`Arrivals::apply_places`], if there is anything to do.
    pub(crate) fn apply_due_places(&self) -> Result<(), CatalogError> {
        if !self.registry.shards.places.has_due() {
            return Ok(());
        }
        let _act = self.registry.acts.lock();
        self.apply_places()
    }

    /// Has stores and topics follow the places in memory. What fails stays due. The caller holds the lock of acts.
    pub(crate) fn apply_places(&self) -> Result<(), CatalogError> {
        let places = &self.registry.shards.places;
        let mut by_topic: BTreeMap<TopicId, Vec<(StreamId, Known)>> = BTreeMap::new();
        for (stream, known) in
            places.take_due().into_iter().filter_map(|it| Some((it, places.known(it)?)))
        {
            by_topic.entry(known.topic).or_default().push((stream, known));
        }
        let (mut moved, mut outcome) = (Vec::new(), Ok(()));
        for (topic, streams) in by_topic {
            let ids = streams.iter().map(|(stream, _)| *stream);
            // Also after a failure: other partitions of the topic may have left.
            let opened = self.open_arrivals(&streams);
            if let Err(error) = self.place_topic_anew(topic).and(opened) {
                places.make_due(ids.clone());
                outcome = Err(error);
            }
            moved.extend(ids);
        }
        if !moved.is_empty() {
            self.registry.notify(&Change::PartitionsMoved(moved));
        }
        outcome
    }

    fn place_topic_anew(&self, topic: TopicId) -> Result<(), CatalogError> {
        let Some(topic) = self.registry.get_by_id(topic) else { return Ok(()) };
        let topic = self.registry.install(topic.record(), topic.version)?;
        // Its settings may have changed while a partition was on its way.
        self.registry.replaced(&topic)
    }

    /// Of the places of one topic, those that name a part in a shard here which is not served: begins the part, or removes
    /// the place if the topic does not have the stream any more.
    fn open_arrivals(&self, streams: &[(StreamId, Known)]) -> Result<(), CatalogError> {
        let mut arrivals = Vec::new();
        for (stream, known) in streams {
            let store = self.registry.shards.store(known.place.shard());
            if planted("move: any node removes a place")
                && self.registry.get_by_id(known.topic).is_none()
            {
                let removal = Write::delete(place_key(known.topic, *stream));
                let _ = self.registry.environment().meta.write(removal);
            }
            let part = known.place.part;
            let store = store.filter(|store| store.get(part).is_none() && !store.is_withheld(part));
            arrivals.extend(store.map(|store| (*stream, known, store)));
        }
        let Some((_, first, _)) = arrivals.first() else { return Ok(()) };
        // SUBTLE: read after the places. A deletion that this misses finds them, and waits for this shard.
        let bound = match planted("move: the target does not reread the topic") {
            true => {
                let known = self.registry.get_by_id(first.topic);
                known.map(|it| it.record().partitions).unwrap_or_default()
            }
            false => self.streams_now(first)?,
        };
        let mut outcome = Ok(());
        for (stream, known, store) in arrivals {
            let done = match bound.contains(&stream.0) {
                true => self.begin_part(stream, known, &store),
                false => self.remove_place(stream, known),
            };
            outcome = outcome.and(done);
        }
        outcome
    }

    fn begin_part(
        &self,
        stream: StreamId,
        known: &Known,
        store: &Store,
    ) -> Result<(), CatalogError> {
        let key = place_key(known.topic, stream);
        let Some(stored) = self.registry.environment().meta.get(&key)? else { return Ok(()) };
        let stored = StoredPlace::decode(&key, &stored.value)?;
        match stored.next.split_first() {
            Some((next, view)) if next.part == known.place.part => {
                store.arrive(next, view.first())?;
            }
            // The place has changed, so the shard has another leader.
            Some(_) => {}
            None => drop(store.find(stream)?),
        }
        Ok(())
    }

    /// Confirms for this shard that the stream takes no more records.
    fn remove_place(&self, stream: StreamId, known: &Known) -> Result<(), CatalogError> {
        let Ok(guard) = self.leadership.shard_guard(known.place.shard()) else { return Ok(()) };
        self.handovers.remove(stream, |_, _| false)?;
        let write = Write::delete(place_key(known.topic, stream));
        let condition = match planted("move: any place is removed") {
            true => Condition::Any,
            false => Condition::Version(known.version),
        };
        let write = Write { guard, ..write.only_if(condition) };
        Ok(self.registry.environment().meta.write(write).map(drop)?)
    }

    /// A store is served from now on: finds the parts that their streams have left, and the places that it has yet to follow.
    pub(crate) fn find_parts(&self, store: &Store) {
        let places = &self.registry.shards.places;
        for part in store.parts() {
            // A later part without a place is that of a view, or of a deleted topic.
            if places.key_of(part.id()).is_some() && places.part_of(part.id()) != part.part() {
                self.note_left(part);
            }
        }
        let streams = places.streams_in(store.limits().shard).into_iter();
        if !planted("move: a new leader does not open what has moved to its shard") {
            places.make_due(streams.filter(|stream| store.get(places.part_of(*stream)).is_none()));
        }
    }

    /// Those of the deleted `topics` that still have a place, each with a shard that has yet to remove one.
    pub(crate) fn placed(&self, topics: &BTreeSet<TopicId>) -> Result<Unconfirmed, CatalogError> {
        let mut items = Vec::new();
        if topics.len() > FEW_TOPICS {
            items = self.registry.environment().read_under(places_key())?;
        } else {
            for topic in topics {
                let its = KeyRange::under(record::topic_key(*topic));
                items.extend(self.registry.environment().meta.range(&its, 1)?.items);
            }
        }
        let mut placed = BTreeMap::<TopicId, ShardId>::new();
        for item in items {
            let stored = StoredPlace::decode(&item.key, &item.stored.value)?;
            if self.registry.kept_topic(&stored.name, stored.topic).is_none() {
                placed.extend(topics.get(&stored.topic).map(|it| (*it, stored.place.shard())));
            }
        }
        Ok(placed)
    }

    /// The shard is not served here any more.
    pub(crate) fn forget_parts(&self, shard: ShardId) {
        self.left.lock().retain(|part, _| part.shard() != shard);
    }
}
