//! Finds the streams of a store that no topic has, when the store begins to be served.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use thetis_stream::Store;
use thetis_types::StreamId;

use crate::shards::Shards;
use crate::{CatalogError, Partition, Topic, TopicId, invariants};

/// Abandons streams whose label names a topic that does not have them: what a crash left between
/// creating streams and binding a name, or between freeing a name and deleting streams.
pub(crate) fn abandon_unbound(
    shards: &Shards,
    store: &Store,
    topics: &[Arc<Topic>],
    kept: Vec<StreamId>,
) -> Result<(), CatalogError> {
    // The first opening after the confirmation does it.
    if store.restore_hold().is_active() {
        return Ok(());
    }
    // No stream is two topics'.
    let shard = store.limits().shard;
    let its = |topic: &&Arc<Topic>| topic.here().filter(|it| it.part().shard() == shard).count();
    if topics.iter().map(|topic| its(&topic)).sum::<usize>() + store.own_count()? == store.len() {
        return Ok(());
    }
    let streams = topics.iter().flat_map(|topic| &topic.partitions);
    let bound: HashSet<StreamId> = streams.map(Partition::id).chain(kept).collect();
    let is_unbound = |(part, label): &(StreamId, String)| {
        store.get(*part).is_some_and(|stream| !bound.contains(&stream.id()))
            && TopicId::of_label(label).is_some()
    };
    let unbound = Vec::from_iter(store.labels()?.into_iter().filter(is_unbound));
    // An earlier part of a dropped segment may still have its trimmed records.
    let unsegmented = topics.iter().filter(|it| it.segments().is_none());
    let living = HashMap::<TopicId, _>::from_iter(unsegmented.map(|it| (it.id, it)));
    for (part, label) in &unbound {
        let topic = TopicId::of_label(label).and_then(|it| living.get(&it));
        if let Some((topic, stream)) = topic.zip(store.get(*part))
            && invariants::check_dropped(shards, topic, &stream).is_err()
        {
            // The store has stopped, and says why.
            return Ok(());
        }
    }
    let unbound: Vec<StreamId> = unbound.into_iter().map(|(id, _)| id).collect();
    if !unbound.is_empty() {
        tracing::info!(streams = unbound.len(), "deleting streams of topics that are gone");
        store.abandon(&unbound);
    }
    Ok(())
}
