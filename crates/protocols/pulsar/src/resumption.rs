//! Where a subscription that is not durable goes on at its next leader (docs/formats/pulsar.md). Its client comes back with the
//! last message that it got. Without one it asks for "the end" again, which has moved meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use thetis_meta::{
    Component, Condition, Key, MetaError, MetaStore, Refusal, Table, TableRow, Version, Write,
    keyspace, write_all,
};
use thetis_types::{Offset, StreamId};
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::runtime;

const READERS: Table<Record, Refused> = Table::json(&keyspace::PULSAR_READERS);

/// How long a position waits for its client. Clients pause for up to a minute between two tries.
const KEPT_MS: u64 = 300_000;

/// How long consumers wait for the write before they are sent away all the same.
const SAVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Positions that may wait for their clients, before a lost connection ends one.
const WAITING_MAX: usize = 10_000;

/// In `left_ms`: the position was saved when its client subscribed, and no leader has missed that client yet.
const NOT_LEFT: i64 = 0;

#[derive(Serialize, Deserialize)]
struct Record {
    offset: u64,
    left_ms: i64,
    /// Only in a start: the name of the consumer that it is for. Empty if it is for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    start_of: Option<String>,
    /// Only in a start: how many earlier connections may have been sent the message there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    repeats: Option<u32>,
}

impl Record {
    fn is_valid(&self, now_ms: i64) -> bool {
        self.left_ms == NOT_LEFT || now_ms.abs_diff(self.left_ms) < KEPT_MS
    }
}

/// A position that waits for its client.
pub(crate) struct Resumption {
    /// The first offset that the subscription had not finished.
    pub(crate) offset: Offset,
    /// How many earlier connections may have been sent the message there.
    pub(crate) repeats: u32,
    start_of: Option<String>,
    key: Key,
    version: Version,
}

impl Resumption {
    /// Whether it says where a consumer goes on. Another program may use the name of a subscription whose start is saved.
    pub(crate) fn is_for(&self, consumer: &str, is_start_relative: bool) -> bool {
        let is_named = |name: &String| name.is_empty() || name == consumer;
        self.start_of.as_ref().is_none_or(|name| is_start_relative && is_named(name))
    }
}

/// What a node knows of the client whose start is saved.
pub(crate) enum Reader {
    /// It would not know where to go on, or another node leads its partition.
    MayNeedStart,
    /// Each of its consumers has received a message, which it can name.
    HasBegun,
    Missing,
}

fn key(stream: StreamId, subscription: &str) -> Key {
    READERS.key().number(stream.0).text(subscription)
}

/// The write that keeps the position of consumers that are sent away.
pub(crate) fn put(stream: StreamId, subscription: &str, offset: Offset, now_ms: i64) -> Write {
    let record = Record { offset: offset.0, left_ms: now_ms, start_of: None, repeats: None };
    READERS.put(key(stream, subscription), &record)
}

/// The saved positions, as one node reads and writes them.
pub(crate) struct Resumptions {
    meta: Arc<dyn MetaStore>,
    /// Those that count no more, until they are deleted.
    ended: Mutex<BTreeMap<Key, Version>>,
    /// Those that waited for their clients at the last sweep, and that this node has added since.
    waiting_count: AtomicUsize,
}

impl Resumptions {
    pub(crate) fn new(meta: Arc<dyn MetaStore>) -> Resumptions {
        Resumptions { meta, ended: Mutex::default(), waiting_count: AtomicUsize::new(0) }
    }

    /// Blocks.
    pub(crate) fn find(
        &self,
        stream: StreamId,
        subscription: &str,
        now_ms: i64,
    ) -> Result<Option<Resumption>, Refused> {
        let key = key(stream, subscription);
        // Before the read, because the deletion may end during it.
        let ended = self.ended.lock().get(&key).copied();
        let found = block_in_place(|| READERS.get_versioned(&*self.meta, &key))?;
        let found = found.filter(|(it, version)| it.is_valid(now_ms) && Some(*version) != ended);
        Ok(found.map(|(Record { offset, start_of, repeats, .. }, version)| Resumption {
            offset: Offset(offset),
            repeats: repeats.unwrap_or(0),
            start_of,
            key,
            version,
        }))
    }

    /// Saves where a client begins, in case this node cannot say so later. None if the metadata takes no writes until an
    /// operator helps, since reading must go on then. Blocks.
    pub(crate) fn save_start(
        &self,
        stream: StreamId,
        subscription: &str,
        consumer: &str,
        offset: Offset,
        repeats: u32,
    ) -> Result<Option<Resumption>, Refused> {
        let (key, start_of) = (key(stream, subscription), Some(consumer.to_owned()));
        let record = Record {
            offset: offset.0,
            left_ms: NOT_LEFT,
            start_of: start_of.clone(),
            repeats: (repeats > 0).then_some(repeats),
        };
        match block_in_place(|| self.meta.write(READERS.put(key.clone(), &record))) {
            Ok(written) => Ok(written.done().map(|version| Resumption {
                offset,
                repeats,
                start_of,
                key,
                version,
            })),
            Err(MetaError::Refused(
                Refusal::Full { .. } | Refusal::Denied { .. } | Refusal::FlushFailed,
            )) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Makes the writes of [`put`], and waits for them for a moment.
    pub(crate) async fn save(&self, writes: Vec<Write>) {
        if writes.is_empty() {
            return;
        }
        let meta = self.meta.clone();
        let saving = runtime::spawn_blocking(move || {
            if let Err(error) = write_all(&*meta, writes) {
                tracing::warn!(%error, "the positions of readers were not saved");
            }
        });
        let _ = runtime::timeout(SAVE_WAIT_MAX, saving.join()).await;
    }

    /// Counts another position that is to wait for its client. False if too many do.
    pub(crate) fn count_waiting(&self) -> bool {
        self.waiting_count.fetch_add(1, Ordering::Relaxed) < WAITING_MAX
    }

    /// Its client is back or has closed it, so a later subscription of this name is a new one.
    pub(crate) fn end(self: &Arc<Self>, Resumption { key, version, .. }: Resumption) {
        let mut ended = self.ended.lock();
        let is_deleting = !ended.is_empty();
        ended.insert(key, version);
        if !is_deleting {
            let this = self.clone();
            runtime::spawn_blocking(move || this.delete_ended());
        }
    }

    fn delete_ended(&self) {
        let mut due = self.ended.lock().clone();
        while !due.is_empty() {
            // The partition may have left, and saved a newer one.
            let delete = |(key, version): (&Key, &Version)| {
                Write::delete(key.clone()).only_if(Condition::Version(*version))
            };
            if let Err(error) = write_all(&*self.meta, due.iter().map(delete).collect()) {
                tracing::debug!(%error, "the positions of readers stay until they expire");
            }
            let mut ended = self.ended.lock();
            ended.retain(|key, version| due.get(key) != Some(version));
            due.clone_from(&ended);
        }
    }

    /// Forgets the positions that no client needs, and starts the time of those whose clients are missing. Blocks.
    pub(crate) fn sweep(
        &self,
        now_ms: i64,
        reader: impl Fn(StreamId, &str, Offset) -> Reader,
    ) -> Result<(), Refused> {
        let (mut writes, mut waiting_count) = (Vec::new(), 0);
        for row in READERS.scan(&*self.meta, READERS.key()) {
            let TableRow { key, record, version, .. } = row?;
            let offset = Offset(record.offset);
            let write = match &key.components()[..] {
                _ if !record.is_valid(now_ms) => Write::delete(key),
                [.., Component::Number(stream), Component::Text(name)]
                    if record.left_ms == NOT_LEFT =>
                {
                    match reader(StreamId(*stream), name, offset) {
                        Reader::MayNeedStart => continue,
                        Reader::HasBegun => Write::delete(key),
                        Reader::Missing => {
                            waiting_count += 1;
                            READERS.put(key, &Record { left_ms: now_ms, ..record })
                        }
                    }
                }
                _ => {
                    waiting_count += 1;
                    continue;
                }
            };
            writes.push(write.only_if(Condition::Version(version)));
        }
        self.waiting_count.store(waiting_count, Ordering::Relaxed);
        Ok(write_all(&*self.meta, writes)?)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_record_is_the_golden_one() {
        let record = super::Record { offset: 40, left_ms: 1_000, start_of: None, repeats: None };
        assert_eq!(super::READERS.encode(&record), &include_bytes!("../golden/reader-v1.bin")[..]);
    }
}
