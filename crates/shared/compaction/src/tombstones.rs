//! What compaction does for the table of a topic, which needs each tombstone but no replaced record. Tombstones wait for the
//! table, up to a limit. A record in metadata tells the table if one has gone that it has not read (docs/formats/compaction.md).

use bytes::Buf as _;
use thetis_catalog::{Catalog, Topic};
use thetis_meta::{Condition, Key, MetaStore, Table, delete_under, keyspace, write_all};
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::error::CompactionError;

/// Bytes after the offset are ignored.
const DROPPED: Table<Offset> = Table::new(
    &keyspace::DROPPED_TOMBSTONES,
    |until| until.0.to_le_bytes().into(),
    |mut payload| payload.try_get_u64_le().map(Offset).map_err(|error| error.to_string()),
);

/// Bytes that a tombstone counts besides its key: about those of a batch that has nothing else.
const TOMBSTONE_BYTES: u64 = 64;

/// The tombstones that stay for a table after their time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    /// The first offset that the table lacks.
    pub(crate) from: Offset,
    bytes_left: u64,
}

impl Hold {
    /// None without a table. A table that is behind `dropped_until` begins again, and then needs no tombstone before that.
    pub(crate) fn of(
        catalog: &Catalog,
        topic: &Topic,
        stream: &Stream,
        dropped_until: Offset,
    ) -> Option<Hold> {
        let from = catalog.tables.offset(topic, stream)?.max(dropped_until);
        let bytes_left = u64::try_from(topic.config().table_hold_bytes).unwrap_or(u64::MAX);
        Some(Hold { from, bytes_left })
    }

    /// Whether this tombstone stays. If so, it is counted.
    pub(crate) fn takes(&mut self, offset: Offset, key: &[u8]) -> bool {
        let bytes = TOMBSTONE_BYTES + key.len() as u64;
        let stays = offset >= self.from && bytes <= self.bytes_left;
        if stays {
            self.bytes_left -= bytes;
        }
        stays
    }
}

fn topic_key(name: &str) -> Key {
    DROPPED.key().text(name)
}

fn key(topic: &Topic, stream: &Stream) -> Key {
    topic_key(&topic.name).number(stream.id().0)
}

/// Notes that tombstones before `until` are about to go, if a table has ever asked. False if another write came first.
pub(crate) fn announce(
    meta: &dyn MetaStore,
    topic: &Topic,
    stream: &Stream,
    until: Offset,
) -> Result<bool, CompactionError> {
    let key = key(topic, stream);
    let Some(stored) = meta.get(&key)?.filter(|it| DROPPED.decode(&it.value).ok() < Some(until))
    else {
        return Ok(true);
    };
    let write = DROPPED.put(key, &until).only_if(Condition::Version(stored.version));
    Ok(meta.write(write)?.done().is_some())
}

/// What was announced for a partition. Creates the record if need be.
pub(crate) fn dropped_until(
    meta: &dyn MetaStore,
    topic: &Topic,
    partition: &Stream,
) -> Result<Offset, CompactionError> {
    let key = key(topic, partition);
    if let Some(stored) = meta.get(&key)? {
        // If it is damaged, any sealed tombstone may be gone.
        return Ok(DROPPED
            .decode(&stored.value)
            .unwrap_or_else(|_| partition.segments().open_from()));
    }
    // A round that misses this drops only tombstones whose values an earlier round has removed.
    write_all(meta, vec![DROPPED.put(key, &Offset(0)).only_if(Condition::Absent)])?;
    Ok(Offset(0))
}

/// Removes the records of the topics of this name.
pub(crate) fn forget(meta: &dyn MetaStore, topic: &str) -> Result<(), CompactionError> {
    Ok(delete_under(meta, topic_key(topic), |_| true)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_that_of_the_example() {
        let example =
            bytes::Bytes::from_static(&[0x10, 0x0e, 0x01, 0x00, 0x07, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(
            (DROPPED.decode(&example).ok(), DROPPED.encode(&Offset(7))),
            (Some(Offset(7)), example)
        );
    }
}
