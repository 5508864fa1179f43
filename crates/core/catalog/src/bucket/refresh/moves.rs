//! The partitions that have moved since restored metadata was copied. Their parts get the records with which they began,
//! and then catch up with their logs like any stream.

use std::collections::BTreeSet;

use thetis_meta::{Condition, MetaError, MetaStore, Write, keyspace, read_under};
use thetis_stream::rebuild::view_record;
use thetis_types::{ShardId, set_of};

use super::{RefreshError, in_shard_of};
use crate::bucket::kept::{self, Records};
use crate::record::TOPICS;
use crate::{StoredPlace, TopicRecord, places_key, shard_key};

/// The places in `saved` that are some moves ahead of those in `meta`.
pub(super) fn later_places(
    saved: &Records,
    meta: &dyn MetaStore,
) -> Result<Vec<StoredPlace>, RefreshError> {
    let known = super::read(meta, places_key())?;
    let mut later = Vec::new();
    for (key, value) in kept::under(saved, &places_key()) {
        let new = StoredPlace::decode(key, value)?;
        let old = known.get(key).map(|it| StoredPlace::decode(key, it)).transpose()?;
        later.extend((new.place.moves > old.map_or(0, |it| it.place.moves)).then_some(new));
    }
    Ok(later)
}

/// Refuses partitions in a shard that `meta` lacks. The bucket does not know its replicas, so it would be founded empty.
pub(super) fn check_shards(
    topics: &[TopicRecord],
    places: &[StoredPlace],
    meta: &dyn MetaStore,
) -> Result<(), RefreshError> {
    for shard in shards_of(topics, places) {
        if meta.get_all(&kept::term_keys(shard))?.iter().all(Option::is_none) {
            return Err(format!(
                "the metadata is from a backup that lacks {shard}, which has partitions. Restore a newer backup, or restore \
                 the cluster from its bucket. To give up the records of that shard, set data.restored to a new name"
            )
            .into());
        }
    }
    Ok(())
}

fn shards_of(topics: &[TopicRecord], places: &[StoredPlace]) -> BTreeSet<ShardId> {
    let first_parts = topics.iter().flat_map(TopicRecord::stream_ids);
    let later_parts = places
        .iter()
        .flat_map(|it| &it.next)
        .flat_map(|next| next.record.earlier().map(|it| it.part).chain([next.part]));
    set_of(first_parts.chain(later_parts).map(|it| it.shard()))
}

/// The shards that the topics in `meta` name, also those that a restore has given up. A new shard with such a number would
/// serve their partitions empty, and use their offsets again. Reads all topics, since a joining node has no catalog yet.
///
/// # Errors
/// Metadata failed.
pub fn shards_of_stored_topics(meta: &dyn MetaStore) -> Result<BTreeSet<ShardId>, MetaError> {
    let topics = read_under(meta, TOPICS.key())?.into_iter();
    let topics = topics.filter_map(|it| TOPICS.decode(&it.stored.value).ok());
    let places = read_under(meta, places_key())?.into_iter();
    let places = places.filter_map(|it| StoredPlace::decode(&it.key, &it.stored.value).ok());
    Ok(shards_of(&Vec::from_iter(topics), &Vec::from_iter(places)))
}

/// The writes that repeat the moves. Each place is last, so a crash repeats what belongs to it.
pub(super) fn writes(places: &[StoredPlace], saved: &Records) -> Vec<Write> {
    let mut writes = Vec::new();
    for stored in places {
        let records = stored.next.iter().flat_map(|it| it.missed_records());
        writes.extend(records.map(|(part, write)| in_shard_of(part, write)));
        if let [own, view] = &stored.next[..] {
            let (key, name) = view_record(shard_key(own.part.shard()), own.part, view.part);
            writes.push(Write::put(key, name).only_if(Condition::Absent));
        }
        let handovers = keyspace::HANDOVERS.key().number(stored.stream.0);
        writes.extend(
            kept::under(saved, &handovers).map(|(key, it)| Write::put(key.clone(), it.clone())),
        );
        writes.push(Write::put(stored.key(), stored.encode()));
    }
    writes
}
