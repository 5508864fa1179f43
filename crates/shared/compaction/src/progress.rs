//! How far a stream is compacted, and what makes its next round due. What is saved of it (docs/formats/compaction.md) only
//! says when a round runs, never which records go: the first round of a process looks at all keys.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use thetis_catalog::shard_key;
use thetis_meta::{
    BinaryRecord, Key, MetaError, MetaStore, ScopedStore, Table, Write, keys_under, keyspace,
};
use thetis_stream::{Earlier, Stream};
use thetis_types::{Offset, StreamId};

const PROGRESS: Table<Progress> = Table::binary(&keyspace::COMPACTION_PROGRESS);

/// The time of something that is never due.
const NEVER_MS: i64 = i64::MAX;

/// What the last round of a stream has found. The default is that of a stream that was never compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Where the round ended.
    pub(crate) until: Offset,
    /// When the first tombstone or marker below that goes, in milliseconds since 1970.
    pub(crate) due_ms: i64,
    /// The same for those that can go only in a round that ends later.
    pub(crate) later_due_ms: i64,
    /// Of a view, the offset behind its last record without a key; 0 if it has none.
    pub(crate) keyless_until: Offset,
    /// No key occurs twice below this offset. Not saved.
    pub(crate) unique_until: Offset,
    /// The offset behind the last tombstone that has stayed only for a table. Not saved.
    pub(crate) held_until: Offset,
    /// The offset behind the last tombstone that this process has dropped. Not saved.
    pub(crate) dropped_until: Offset,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress {
            until: Offset(0),
            due_ms: NEVER_MS,
            later_due_ms: NEVER_MS,
            keyless_until: Offset(0),
            unique_until: Offset(0),
            held_until: Offset(0),
            dropped_until: Offset(0),
        }
    }
}

fn key(stream: StreamId) -> Key {
    PROGRESS.key().number(stream.0)
}

impl Progress {
    /// Whether a round that ends at `until` would remove a tombstone or a marker.
    pub(crate) fn has_due(&self, until: Offset, now_ms: i64) -> bool {
        (self.due_ms <= now_ms && until >= self.until)
            || (self.later_due_ms <= now_ms && until > self.until)
    }

    /// What was saved. A record that is damaged, or speaks of offsets that were never rewritten, costs a round.
    ///
    /// A stream that has moved takes over the record of its latest earlier part that has one. `meta` is that of its shard, and
    /// `cluster` that of all.
    pub(crate) fn load(
        meta: &dyn MetaStore,
        cluster: &Arc<dyn MetaStore>,
        stream: &Stream,
    ) -> Result<Progress, MetaError> {
        let read = |meta: &dyn MetaStore, part| -> Result<Option<Progress>, MetaError> {
            let saved = PROGRESS.get_if_readable(meta, &key(part))?;
            Ok(saved.filter(|it| it.until <= stream.segments().open_from()))
        };
        if let Some(own) = read(meta, stream.part())? {
            return Ok(own);
        }
        for Earlier { part, .. } in stream.draining().earlier().into_iter().rev() {
            let shard = ScopedStore::new(cluster.clone(), shard_key(part.shard()), None);
            if let Some(found) = read(&shard, part)? {
                // That record goes with its part.
                found.save(meta, stream)?;
                return Ok(found);
            }
        }
        Ok(Progress::default())
    }

    pub(crate) fn save(&self, meta: &dyn MetaStore, stream: &Stream) -> Result<(), MetaError> {
        PROGRESS.store(meta, key(stream.part()), self)
    }

    /// The parts that have a record, also deleted ones.
    pub(crate) fn streams(meta: &dyn MetaStore) -> Result<Vec<StreamId>, MetaError> {
        let keys = keys_under(meta, PROGRESS.key())?;
        Ok(keys.iter().filter_map(|it| it.number_under(&PROGRESS.key())).map(StreamId).collect())
    }

    /// What removes the record of a stream.
    pub(crate) fn removal(stream: StreamId) -> Write {
        Write::delete(key(stream))
    }
}

impl BinaryRecord for Progress {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u64_le(self.until.0);
        bytes.put_i64_le(self.due_ms);
        bytes.put_i64_le(self.later_due_ms);
        bytes.put_u64_le(self.keyless_until.0);
        bytes
    }

    fn decode(mut bytes: Bytes) -> Option<Progress> {
        Some(Progress {
            until: Offset(bytes.try_get_u64_le().ok()?),
            due_ms: bytes.try_get_i64_le().ok()?,
            later_due_ms: bytes.try_get_i64_le().ok()?,
            keyless_until: Offset(bytes.try_get_u64_le().ok()?),
            ..Progress::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_that_of_the_example() {
        let progress = Progress { until: Offset(7), due_ms: 1_000, ..Progress::default() };
        let example: [&[u8]; 5] = [
            &[0x05, 0x02, 0x01, 0x00],
            &[0x07, 0, 0, 0, 0, 0, 0, 0],
            &[0xe8, 0x03, 0, 0, 0, 0, 0, 0],
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f],
            &[0; 8],
        ];
        let example = Bytes::from(example.concat());
        assert_eq!(PROGRESS.encode(&progress), example);
        assert_eq!(PROGRESS.decode(&example).ok(), Some(progress));
        assert_eq!(PROGRESS.decode(&example.slice(..30)).ok(), None);
    }
}
