//! Resets the positions of the library's readers and of text cursors that lie past the end of their stream (row @C of
//! docs/formats/positions.md). Such a stream has lost its last records, and new ones will get their offsets.
//!
//! This runs when a store opens, before any append, and whether or not the process has such readers.

use std::collections::BTreeMap;

use thetis_meta::{Component, Item, Table, keyspace, write_all};
use thetis_stream::{Lifecycle, Stream};
use thetis_types::{Offset, ShardId, StreamId, map_of};

use crate::record::TOPICS;
use crate::{Catalog, CatalogError, Partition, TopicRecord};

/// Their keys end with the stream's number and the reader's name.
const POSITIONS: [&Table<Offset>; 2] =
    [&Table::binary(&keyspace::TEXT_CURSORS), &Table::binary(&keyspace::READER_POSITIONS)];

impl Catalog {
    /// Resets the stored positions that lie past the end of a stream of `shard`. Call it before the streams take appends.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn reset_lost_positions(&self, shard: ShardId) -> Result<(), CatalogError> {
        let (mut writes, mut open_segments) = (Vec::new(), None);
        let prefixes = [keyspace::TEXT_CURSORS.key(), keyspace::READER_POLICIES.key()];
        for (table, prefix) in POSITIONS.into_iter().zip(prefixes) {
            for item in self.environment().read_under(prefix)? {
                let Some((id, position)) = position_in(table, &item) else { continue };
                let mut stream = self.stream_in(shard, id);
                // The positions of a topic with segments are kept with the first one.
                if stream.as_ref().is_none_or(|it| it.lifecycle() == Lifecycle::Sealed) {
                    let open = match &open_segments {
                        Some(known) => known,
                        None => open_segments.insert(self.open_segments()?),
                    };
                    stream = open.get(&id).and_then(|it| self.stream_in(shard, *it));
                }
                let is_final =
                    |it: &Stream| it.is_end_known() && it.lifecycle() == Lifecycle::Active;
                let end = stream.filter(is_final).map(|it| it.committed_end());
                if let Some(end) = end.filter(|it| *it < position) {
                    tracing::warn!(key = %item.key, %position, %end, "a reader goes back to the end of its stream");
                    writes.push(table.put(item.key, &end).if_unchanged(Some(item.stored.version)));
                }
            }
        }
        Ok(write_all(&*self.environment().meta, writes)?)
    }

    /// None also if it cannot be loaded: it then takes no appends.
    fn stream_in(&self, shard: ShardId, id: StreamId) -> Option<Stream> {
        if self.shards.places.shard_of(id) != shard {
            return None;
        }
        self.shards.find(id).ok()?.as_ref().and_then(Partition::here).cloned()
    }

    /// The open segment of each topic with segments, by its first one.
    fn open_segments(&self) -> Result<BTreeMap<StreamId, StreamId>, CatalogError> {
        let records: Vec<TopicRecord> = match self.registry.is_clustered() {
            true => self
                .list()
                .iter()
                .filter(|it| it.segments().is_some())
                .map(|it| it.record())
                .collect(),
            // They are not loaded yet.
            false => (self.environment().read_under(TOPICS.key())?.iter())
                .filter_map(|it| TOPICS.open(&it.stored.value).ok())
                .filter(|it| !it.segments.is_empty())
                .collect(),
        };
        let ends = |it: &TopicRecord| {
            Some((StreamId(*it.partitions.first()?), StreamId(*it.partitions.last()?)))
        };
        Ok(map_of(records.iter().filter_map(ends)))
    }
}

/// None for the other records of readers, and for a damaged one, which its owner reports.
fn position_in(table: &Table<Offset>, item: &Item) -> Option<(StreamId, Offset)> {
    let [.., Component::Number(stream), Component::Text(_)] = item.key.components()[..] else {
        return None;
    };
    Some((StreamId(stream), table.open(&item.stored.value).ok()?))
}
