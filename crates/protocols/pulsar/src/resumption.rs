//! Where a subscription that is not durable goes on after this node has sent its consumers away (docs/formats/pulsar.md).
//! Its client comes back with the last message that it got. Without one it asks for "the end" again, which has moved meanwhile.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thetis_meta::{Condition, Key, MetaStore, Table, Version, Write, keyspace, write_all};
use thetis_types::{Offset, StreamId};
use tokio::task::block_in_place;

use crate::blocking_table::BlockingTable;
use crate::error::Refused;
use crate::runtime;

const READERS: Table<Record, Refused> = Table::json(&keyspace::PULSAR_READERS);

/// How long a position waits for its client. Clients pause for up to a minute between two tries.
const KEPT_MS: u64 = 300_000;

/// How long consumers wait for the write before they are sent away all the same.
const SAVE_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Record {
    offset: u64,
    left_ms: i64,
}

impl Record {
    fn is_recent(&self, now_ms: i64) -> bool {
        now_ms.abs_diff(self.left_ms) < KEPT_MS
    }
}

/// A position that waits for its client.
pub(crate) struct Resumption {
    /// The first offset that the subscription had not finished.
    pub(crate) offset: Offset,
    key: Key,
    version: Version,
}

fn key(stream: StreamId, subscription: &str) -> Key {
    READERS.key().number(stream.0).text(subscription)
}

/// The write that keeps a position.
pub(crate) fn put(stream: StreamId, subscription: &str, offset: Offset, now_ms: i64) -> Write {
    READERS.put(key(stream, subscription), &Record { offset: offset.0, left_ms: now_ms })
}

/// Makes the writes of [`put`], and waits for them for a moment. Returns whether they are done.
pub(crate) async fn save(meta: Arc<dyn MetaStore>, writes: Vec<Write>) -> bool {
    if writes.is_empty() {
        return true;
    }
    let saving = runtime::spawn_blocking(move || {
        let written = write_all(&*meta, writes);
        if let Err(error) = &written {
            tracing::warn!(%error, "readers that have got no message yet may miss the next ones");
        }
        written.is_ok()
    });
    matches!(runtime::timeout(SAVE_WAIT_MAX, saving.join()).await, Ok(Some(true)))
}

/// Forgets the positions whose clients have not come back. Blocks.
pub(crate) fn sweep(meta: &dyn MetaStore, now_ms: i64) -> Result<(), Refused> {
    let records = BlockingTable(meta, READERS);
    records.each(READERS.key(), |key, seen: Record| match seen.is_recent(now_ms) {
        true => Ok(()),
        false => records.change(key, |record: &mut Option<Record>| {
            record.take_if(|it| !it.is_recent(now_ms));
            Ok(())
        }),
    })
}

impl Resumption {
    /// Blocks.
    pub(crate) fn find(
        meta: &dyn MetaStore,
        stream: StreamId,
        subscription: &str,
        now_ms: i64,
    ) -> Result<Option<Resumption>, Refused> {
        let key = key(stream, subscription);
        let found = block_in_place(|| READERS.get_versioned(meta, &key))?;
        let Some((record, version)) = found else { return Ok(None) };
        let offset = Offset(record.offset);
        Ok(record.is_recent(now_ms).then_some(Resumption { offset, key, version }))
    }

    /// Its client is back, so a later subscription of this name is a new one. Blocks.
    pub(crate) fn end(self, meta: &dyn MetaStore) {
        // The partition may have left again, and saved a newer one.
        let delete = Write::delete(self.key).only_if(Condition::Version(self.version));
        if let Err(error) = block_in_place(|| meta.write(delete)) {
            tracing::debug!(%error, "the position of a reader stays until it expires");
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_record_is_the_golden_one() {
        let record = super::Record { offset: 40, left_ms: 1_000 };
        assert_eq!(super::READERS.encode(&record), &include_bytes!("../golden/reader-v1.bin")[..]);
    }
}
