//! Partitions that had moved when their cluster was lost. A place says which part was the current one, and which earlier
//! ones it began with; objects say what is left of each. Owns putting these together again.

use std::collections::BTreeMap;

use thetis_catalog::bucket::kept::Records;
use thetis_catalog::{CatalogError, StoredPlace, places_key, shard_key};
use thetis_meta::{Component, keyspace};
use thetis_stream::rebuild::{LostStream, own_stream, view_record};
use thetis_stream::{NextPart, StreamSpec};
use thetis_types::{ShardId, StreamId};

use super::plan::Shard;

/// The places of the partitions that had moved, by stream.
pub(super) fn places(records: &Records) -> Result<BTreeMap<StreamId, StoredPlace>, CatalogError> {
    let prefix = places_key();
    let mut places = BTreeMap::new();
    for (key, value) in records.range(&prefix..).take_while(|(key, _)| key.is_under(&prefix)) {
        let place = StoredPlace::decode(key, value)?;
        places.extend((!place.next.is_empty()).then_some((place.stream, place)));
    }
    Ok(places)
}

/// The shards of a recovery, while moved partitions take their logs.
pub(super) struct Parts<'a> {
    pub(super) shards: &'a mut BTreeMap<ShardId, Shard>,
    pub(super) records: &'a mut Records,
}

impl Parts<'_> {
    /// The current part of a partition. Its earlier parts, and those of its compacted view, go to their shards.
    pub(super) fn claim(&mut self, place: &StoredPlace, spec: &StreamSpec) -> LostStream {
        let (current, mut earlier) = self.claim_all(&place.next[0], spec);
        if let Some(next) = place.next.get(1) {
            let view_spec = StreamSpec { label: next.record.label.clone(), ..spec.clone() };
            let (view, earlier_views) = self.claim_all(next, &view_spec);
            let (key, name) = view_record(shard_key(view.id.shard()), current.id, view.id);
            self.records.insert(key, name);
            // A view is kept for as long as the part that it belongs to.
            for part in earlier_views.iter().filter_map(|view| self.part_with(view.id, spec)) {
                if earlier.iter().all(|it| it.id != part) {
                    earlier.push(
                        LostStream::new(part, spec.clone(), Vec::new()).part_of(place.stream),
                    );
                }
            }
            earlier.extend(earlier_views);
            earlier.push(view);
        }
        for stream in earlier {
            self.shards.get_mut(&stream.id.shard()).expect("it was surveyed").streams.push(stream);
        }
        current
    }

    /// The part that began as `next`, and those of its earlier parts that it still needs.
    fn claim_all(&mut self, next: &NextPart, spec: &StreamSpec) -> (LostStream, Vec<LostStream>) {
        let mut lost = |part: StreamId| match self.shards.get_mut(&part.shard()) {
            Some(shard) => shard.claim(part, spec.clone()),
            None => LostStream::new(part, spec.clone(), Vec::new()),
        };
        let earlier = next.record.earlier().map(|it| lost(it.part)).collect();
        lost(next.part).continuing(&next.record, earlier)
    }

    /// The part of a partition that had this view.
    fn part_with(&self, view: StreamId, spec: &StreamSpec) -> Option<StreamId> {
        let prefix = shard_key(view.shard()).join(&keyspace::OWN_STREAMS.key());
        let mut own = self.records.range(&prefix..).take_while(|(key, _)| key.is_under(&prefix));
        let (key, _) = own.find(|(key, value)| {
            own_stream(key, value, spec.profile).is_some_and(|it| it.0 == view)
        })?;
        match key.components()[..] {
            [.., Component::Number(part), _] => Some(StreamId(part)),
            _ => None,
        }
    }
}
