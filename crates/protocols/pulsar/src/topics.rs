//! The catalog's topics by Pulsar's names: which of them clients see, and where their partitions are. Keeps no state.

use std::sync::Arc;

use thetis_access::rights::Row;
use thetis_access::{Caller, Resource};
use thetis_catalog::{Catalog, Level, Named, Partitions, Topic};
use thetis_stream::{Store, Stream};
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::names::TopicName;
use crate::settings::{Urls, urls_of};

/// Whether clients of this protocol see a topic.
pub(crate) fn is_visible(topic: &Topic) -> bool {
    !topic.is_internal() && !matches!(topic.partitions, Partitions::Segments(_))
}

/// How many partitions clients see; 0 of a topic that is one.
pub(crate) fn partition_count(topic: &Topic) -> u32 {
    match topic.partition_count() {
        1 if !topic.config().is_partitioned => 0,
        count => count,
    }
}

/// The catalog as this protocol sees it.
#[derive(Clone)]
pub(crate) struct Topics {
    pub(crate) catalog: Arc<Catalog>,
}

impl Topics {
    /// The topic of this name, also if it is not known here yet.
    pub(crate) fn get(&self, name: &TopicName) -> Result<Option<Arc<Topic>>, Refused> {
        let stored = name.stored();
        let known = self.catalog.get(&stored);
        let found = match known {
            None => tokio::task::block_in_place(|| self.catalog.find(&stored))?,
            known => known,
        };
        Ok(found.filter(|topic| is_visible(topic)))
    }

    /// The topic or partition of this name.
    pub(crate) fn resolve(&self, name: &TopicName) -> Result<Option<Named>, Refused> {
        let stored = name.stored();
        let found = match self.catalog.get(&stored) {
            Some(topic) => Some(Named { topic, partition: None }),
            None => tokio::task::block_in_place(|| self.catalog.resolve(&stored))?,
        };
        Ok(found.filter(|named| is_visible(&named.topic)))
    }

    /// The name of the topic that `name` is a partition of; `name` itself if it is none.
    pub(crate) fn topic_of(&self, name: &TopicName) -> Result<TopicName, Refused> {
        let Some((topic, _)) = name.partition() else { return Ok(name.clone()) };
        let is_partition = self.resolve(name)?.is_some_and(|named| named.partition.is_some());
        Ok(if is_partition { topic } else { name.clone() })
    }

    /// Refuses a topic that hides a partition: clients of the partitioned topic would write to it without knowing.
    pub(crate) fn check_hides_nothing(&self, topic: &str) -> Result<(), Refused> {
        let hidden = tokio::task::block_in_place(|| self.catalog.find_partition(topic))?;
        let Some(hidden) = hidden.filter(|it| partition_count(&it.topic) > 0) else {
            return Ok(());
        };
        let message = format!(
            "{topic} is both a topic and a partition of {}; read what you need from the former, then delete it",
            hidden.topic.name
        );
        Err(Refused::not_allowed(message))
    }

    /// Takes over what other nodes have just done to a topic.
    pub(crate) fn refresh(&self, name: &TopicName) -> Result<(), Refused> {
        let look =
            |name: &TopicName| tokio::task::block_in_place(|| self.catalog.look(&name.stored()));
        if look(name)?.is_none()
            && let Some((topic, _)) = name.partition()
        {
            look(&topic)?;
        }
        Ok(())
    }

    /// The same for all topics.
    pub(crate) fn refresh_all(&self) -> Result<(), Refused> {
        Ok(block_in_place(|| self.catalog.refresh_all())?)
    }

    /// The topics that `is_wanted`, and how many partitions each has for clients.
    pub(crate) fn counts(&self, is_wanted: impl Fn(&TopicName) -> bool) -> Vec<(TopicName, u32)> {
        let topics = self.catalog.list();
        let served = topics.iter().filter(|it| is_visible(it));
        let named =
            served.filter_map(|it| Some((TopicName::of_stored(&it.name)?, partition_count(it))));
        named.filter(|(name, _)| is_wanted(name)).collect()
    }

    /// The names of topics and partitions that `is_wanted`, as clients write them.
    pub(crate) fn names(&self, is_wanted: impl Fn(&TopicName) -> bool) -> Vec<TopicName> {
        let parts = self.counts(is_wanted).into_iter().flat_map(|(name, count)| match count {
            0 => vec![name],
            count => (0..count).map(|index| name.with_partition(index)).collect(),
        });
        parts.collect()
    }

    /// The names of topics with partitions that `is_wanted`.
    pub(crate) fn partitioned_names(
        &self,
        is_wanted: impl Fn(&TopicName) -> bool,
    ) -> Vec<TopicName> {
        let all = self.counts(is_wanted).into_iter();
        all.filter(|(_, count)| *count > 0).map(|(name, _)| name).collect()
    }

    /// The stream of a topic or partition, on whichever node it is.
    pub(crate) fn place_of(
        &self,
        name: &TopicName,
    ) -> Result<Option<thetis_catalog::Partition>, Refused> {
        let Some(Named { topic, partition }) = self.resolve(name)? else { return Ok(None) };
        Ok(topic.place(partition.unwrap_or(0).cast_signed()).cloned())
    }

    /// Whether `caller` has the right of `row` to the topic that `name` resolves to, or else to a new one of this name.
    /// Records a denial.
    pub(crate) fn allow(
        &self,
        caller: &Caller,
        row: &'static Row,
        name: &TopicName,
    ) -> Result<(), Refused> {
        if caller.is_free() {
            return Ok(());
        }
        Ok(caller.attempt(row).check(Resource::Topic, &self.topic_of(name)?.stored())?)
    }

    /// The store that has `stream`, unless that has moved on.
    pub(crate) fn store_of(&self, stream: &Stream) -> Result<Arc<Store>, Refused> {
        let store = self.catalog.store_of(stream.id());
        store.filter(|it| it.limits().shard == stream.part().shard()).ok_or_else(Refused::elsewhere)
    }

    /// The topic of `name` and the stream of its partition, if this node serves that. A client may hear of a move before this
    /// node does.
    pub(crate) fn stream_here(
        &self,
        name: &TopicName,
        topic: Arc<Topic>,
        index: i32,
    ) -> Result<(Arc<Topic>, Stream), Refused> {
        let here = |topic: Arc<Topic>| {
            let stream = self.catalog.partition(topic.partition(index)?).readable()?.clone();
            Some((topic, stream))
        };
        if let Some(found) = here(topic.clone()) {
            return Ok(found);
        }
        let id = topic.place(index).ok_or_else(Refused::elsewhere)?.id();
        block_in_place(|| self.catalog.moves.refresh_place(&topic, id))?;
        let now = self.resolve(name)?.map(|Named { topic, .. }| topic);
        now.filter(|now| now.id == topic.id).and_then(here).ok_or_else(Refused::elsewhere)
    }

    /// Where the clients of `stream` go on; none unless this node knows that it has moved.
    pub(crate) fn next_urls(&self, stream: &Stream) -> Option<Urls> {
        Some(self.catalog.partition(stream).moved_to()?.as_ref().map(urls_of).unwrap_or_default())
    }

    /// Refuses a request unless this node still leads `stream`, so that a response from memory is not stale. Takes a round
    /// trip in a cluster.
    pub(crate) fn confirm(&self, stream: &Stream) -> Result<(), Refused> {
        Ok(self.catalog.partition(stream).confirm()?)
    }

    /// Whether a node of 0.2.0 may lead a partition. Such a node trims by the topic's settings without regard to
    /// subscriptions, so no limit may be put there.
    pub(crate) fn may_have_released_leaders(&self) -> bool {
        self.catalog.view().level < Level::ONE_PORT
    }
}
