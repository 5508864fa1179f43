//! Where partitions are, as this node has last heard. A partition that never moved has no entry, and costs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thetis_meta::{Key, Version};
use thetis_types::sync::quiet::{Mutex, RwLock};
use thetis_types::{Offset, ShardId, StreamId, planted, set_of};

use super::record::{StoredPlace, place_key};
use crate::TopicId;

/// Where a partition is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    /// The part that takes its appends.
    pub part: StreamId,
    /// How often it has moved.
    pub moves: u32,
    /// What is added to the epoch of its shard to get its leader epoch.
    pub epoch_offset: i64,
    /// Leader epochs below this are those of earlier parts.
    pub first_epoch: u32,
    /// Where the part began.
    pub first_offset: Offset,
    /// The nodes that a reassignment has asked for, in its order. A partition that has some is not balanced.
    pub replicas: Vec<u32>,
    /// Whether its earlier parts are to be copied to this one.
    pub drains: bool,
}

impl Place {
    /// That of a partition that has never moved.
    #[must_use]
    pub fn first(stream: StreamId) -> Place {
        Place {
            part: stream,
            moves: 0,
            epoch_offset: 0,
            first_epoch: 0,
            first_offset: Offset(0),
            replicas: Vec::new(),
            drains: false,
        }
    }

    /// Its shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.part.shard()
    }

    /// The partition's leader epoch while its shard has `shard_epoch`.
    #[must_use]
    pub fn leader_epoch(&self, shard_epoch: u32) -> u32 {
        let epoch = i64::from(shard_epoch).saturating_add(self.epoch_offset);
        u32::try_from(epoch.max(self.first_epoch.into())).unwrap_or(u32::MAX)
    }
}

/// A place with what else its record says.
#[derive(Clone)]
pub(crate) struct Known {
    pub(crate) place: Place,
    pub(crate) topic: TopicId,
    pub(crate) name: String,
    pub(crate) version: Version,
    pub(crate) has_handover: bool,
    /// The part of the compacted view, if the partition has brought one along.
    pub(crate) view: Option<StreamId>,
}

/// The places of all partitions. Clones are the same, and go on changing: they are no part of a view's equality.
#[derive(Clone, Default)]
pub struct Places(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Until there is one, requests take no lock for them.
    has_any: AtomicBool,
    all: RwLock<BTreeMap<StreamId, Known>>,
    /// Those that topics and stores do not follow yet.
    due: Mutex<BTreeSet<StreamId>>,
}

impl Places {
    fn with<T>(&self, stream: StreamId, look: impl FnOnce(&Known) -> T) -> Option<T> {
        if !self.0.has_any.load(Ordering::Acquire) {
            return None;
        }
        self.0.all.read().get(&stream).map(look)
    }

    pub(crate) fn get(&self, stream: StreamId) -> Place {
        self.with(stream, |it| it.place.clone()).unwrap_or_else(|| Place::first(stream))
    }

    /// `None` if metadata has no place for the stream.
    pub(crate) fn known(&self, stream: StreamId) -> Option<Known> {
        self.with(stream, Known::clone)
    }

    pub(crate) fn part_of(&self, stream: StreamId) -> StreamId {
        self.with(stream, |it| it.place.part).unwrap_or(stream)
    }

    pub(crate) fn shard_of(&self, stream: StreamId) -> ShardId {
        self.part_of(stream).shard()
    }

    /// The key of a stream's place and its version, if it has one.
    pub(crate) fn key_of(&self, stream: StreamId) -> Option<(Key, Version)> {
        self.with(stream, |it| (place_key(it.topic, stream), it.version))
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        self.0.all.read().iter().map(|(stream, it)| place_key(it.topic, *stream)).collect()
    }

    /// The topic of each stream that has a place.
    pub(super) fn topics(&self) -> Vec<(StreamId, TopicId)> {
        self.0.all.read().iter().map(|(stream, it)| (*stream, it.topic)).collect()
    }

    /// The shards that places name.
    pub(crate) fn shards(&self) -> BTreeSet<ShardId> {
        set_of(self.0.all.read().values().map(|it| it.place.shard()))
    }

    /// The streams whose place is in `shard`.
    pub(super) fn streams_in(&self, shard: ShardId) -> Vec<StreamId> {
        let all = self.0.all.read();
        all.iter().filter(|(_, it)| it.place.shard() == shard).map(|(stream, _)| *stream).collect()
    }

    /// Takes a record over unless a later one is known. Returns the part that the stream had before, if it did.
    pub(super) fn set(&self, stored: &StoredPlace, version: Version) -> Option<StreamId> {
        let mut all = self.0.all.write();
        let before = all.get(&stored.stream);
        let is_older = |it: &Known| (it.place.moves, it.version) >= (stored.place.moves, version);
        if before.is_some_and(is_older) && !planted("move: an older place is followed") {
            return None;
        }
        let before = before.map_or(stored.stream, |it| it.place.part);
        let known = Known {
            place: stored.place.clone(),
            topic: stored.topic,
            name: stored.name.clone(),
            version,
            has_handover: stored.has_handover,
            view: stored.next.get(1).map(|view| view.part),
        };
        all.insert(stored.stream, known);
        self.0.has_any.store(true, Ordering::Release);
        Some(before)
    }

    pub(super) fn remove(&self, stream: StreamId) {
        self.0.all.write().remove(&stream);
    }

    /// Has the places of these streams looked at again.
    pub(crate) fn make_due(&self, streams: impl IntoIterator<Item = StreamId>) {
        let placed: Vec<_> =
            streams.into_iter().filter(|it| self.with(*it, |_| ()).is_some()).collect();
        self.0.due.lock().extend(placed);
    }

    pub(super) fn has_due(&self) -> bool {
        !self.0.due.lock().is_empty()
    }

    pub(super) fn take_due(&self) -> BTreeSet<StreamId> {
        std::mem::take(&mut self.0.due.lock())
    }
}

impl PartialEq for Places {
    fn eq(&self, _: &Places) -> bool {
        true
    }
}

impl Eq for Places {}

impl fmt::Debug for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} places", self.0.all.read().len())
    }
}
