//! Compaction: of each key of a topic with `cleanup.policy=compact`, only the last record stays. Decides which records stay,
//! and how those that go are stood for.
//!
//! Offsets never change. A batch keeps its place with the records that are left, and a run of batches of which nothing is
//! left becomes one empty batch that stands for all their offsets. So a consumer can go on from any offset.
//!
//! | record | stays |
//! |---|---|
//! | the last one of its key | yes; without a value, for `delete.retention.ms` after the first compaction that met it |
//! | an earlier one | no |
//! | of an aborted transaction | no |
//! | the marker of an aborted transaction | yes: readers are told of the transaction, and end it there |
//! | the marker of a committed one | no: its records are as others from then on |

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use thetis_types::{Offset, planted};

use crate::isolation::Aborted;
use crate::records::{Batch, BatchBuilder, BatchError, Record};

/// Keys, at about 50 bytes each, at which a round ends. The next one goes on from there.
pub(crate) const KEYS_MAX: usize = if cfg!(test) { 100 } else { 4_000_000 };

/// Bytes the records of one batch may expand to.
const EXPANDED_BYTES_MAX: usize = 256 << 20;

/// Where the last record of each key is.
#[derive(Debug, Default)]
pub struct Latest {
    /// By two hashes of the key, which together are never those of another one.
    offsets: HashMap<(u64, u64), u64>,
    aborted: HashMap<i64, Vec<Aborted>>,
}

impl Latest {
    /// Knows no key yet, and these transactions, in the order of their markers.
    #[must_use]
    pub fn new(aborted: Vec<Aborted>) -> Latest {
        let mut latest = Latest::default();
        for one in aborted {
            latest.aborted.entry(one.producer_id).or_default().push(one);
        }
        latest
    }

    /// Whether it knows as many keys as one round may.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.offsets.len() >= KEYS_MAX
    }

    /// Takes note of a batch that begins at `base`, in the order of the offsets.
    ///
    /// # Errors
    /// Its records cannot be read.
    pub fn see(&mut self, batch: &Batch, base: Offset) -> Result<(), BatchError> {
        let is_aborted =
            self.is_aborted(batch, base) && !planted("compaction: aborted records replace others");
        if batch.header.attributes.is_control() || is_aborted {
            return Ok(());
        }
        for record in batch.records(EXPANDED_BYTES_MAX)? {
            let record = record?;
            let Some(key) = &record.key else { continue };
            self.offsets.insert(hash(key), offset_of(&record, batch, base));
        }
        Ok(())
    }

    fn is_aborted(&self, batch: &Batch, base: Offset) -> bool {
        let is_in = |all: &Vec<Aborted>| {
            all.get(all.partition_point(|it| it.marker <= base)).is_some_and(|it| it.first <= base)
        };
        batch.header.attributes.is_transactional()
            && self.aborted.get(&batch.header.producer_id).is_some_and(is_in)
    }

    /// What is left of a batch that begins at `base`; `None` when nothing is. Tombstones that are met first go after
    /// `tombstones_kept_ms`.
    ///
    /// # Errors
    /// Its records cannot be read, or not be written again.
    pub fn clean(
        &self,
        batch: &Batch,
        base: Offset,
        now_ms: i64,
        tombstones_kept_ms: i64,
    ) -> Result<Option<Bytes>, BatchError> {
        let header = &batch.header;
        if header.attributes.is_control() {
            let stays = batch.ends_transaction() == Some(false)
                && !planted("compaction: the markers of aborts go");
            return Ok(stays.then(|| batch.bytes.clone()));
        }
        if self.is_aborted(batch, base) {
            return Ok(None);
        }
        let horizon = header.attributes.has_horizon().then_some(header.base_timestamp);
        let mut left = Vec::new();
        for record in batch.records(EXPANDED_BYTES_MAX)? {
            let record = record?;
            let offset = offset_of(&record, batch, base);
            let is_last = record.key.as_ref().is_none_or(|key| {
                self.offsets.get(&hash(key)).is_none_or(|latest| *latest <= offset)
            });
            let is_over = record.value.is_none() && horizon.is_some_and(|at| at <= now_ms);
            if is_last && !is_over {
                left.push(record);
            }
        }
        let has_tombstones = left.iter().any(|record| record.value.is_none());
        let begins_to_wait = has_tombstones && horizon.is_none();
        let is_whole = usize::try_from(header.record_count) == Ok(left.len());
        if left.is_empty() {
            return Ok(None);
        }
        if is_whole && !begins_to_wait && !header.attributes.is_transactional() {
            return Ok(Some(batch.bytes.clone()));
        }
        let horizon = match begins_to_wait {
            true => Some(now_ms.saturating_add(tombstones_kept_ms)),
            false => horizon,
        };
        write(batch, &left, horizon).map(Some)
    }
}

/// The batch with only these of its records.
fn write(batch: &Batch, left: &[Record], horizon: Option<i64>) -> Result<Bytes, BatchError> {
    let header = &batch.header;
    let mut attributes = header.attributes.committed();
    if horizon.is_some() {
        attributes = attributes.with_horizon();
    }
    let (id, epoch) = (header.producer_id, header.producer_epoch);
    let mut builder = BatchBuilder::new(attributes).producer(id, epoch, header.base_sequence);
    if let Some(horizon) = horizon {
        builder = builder.base_timestamp(horizon);
    }
    for record in left {
        let delta = i32::try_from(record.offset - header.base_offset).unwrap_or(i32::MAX);
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        builder.push_at(delta, record.timestamp, key, value, &record.headers)?;
    }
    builder.until(header.last_offset_delta).build()
}

/// The batch is stored as its producer sent it, counting from its own base offset.
fn offset_of(record: &Record, batch: &Batch, base: Offset) -> u64 {
    base.0 + (record.offset - batch.header.base_offset).unsigned_abs()
}

fn hash(key: &[u8]) -> (u64, u64) {
    let with = |salt: u8| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        key.hash(&mut hasher);
        hasher.finish()
    };
    (with(0), with(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{Attributes, BatchHeader, Codec, empty};

    const DAY_MS: i64 = 24 * 3_600 * 1_000;

    /// A batch of these keys and values, each at its timestamp.
    fn batch(attributes: Attributes, records: &[(&str, Option<&str>)]) -> Batch {
        let mut builder = BatchBuilder::new(attributes).producer(7, 0, 0);
        for (timestamp, (key, value)) in (100..).zip(records) {
            let value = value.map(str::as_bytes);
            builder.push(timestamp, Some(key.as_bytes()), value, &[]).unwrap();
        }
        read(builder.build().unwrap())
    }

    fn read(bytes: Bytes) -> Batch {
        Batch { header: BatchHeader::read(&bytes).unwrap(), bytes }
    }

    fn plain(records: &[(&str, Option<&str>)]) -> Batch {
        batch(Attributes::new(Codec::Lz4), records)
    }

    /// Place, key and timestamp of each record.
    fn shown(bytes: Option<Bytes>) -> Vec<(i64, String, i64)> {
        let Some(bytes) = bytes else { return Vec::new() };
        let batch = read(bytes);
        batch.verify().unwrap();
        let records = batch.records(1 << 20).unwrap().map(Result::unwrap);
        let key = |record: &Record| String::from_utf8(record.key.clone().unwrap().into()).unwrap();
        records.map(|record| (record.offset, key(&record), record.timestamp)).collect()
    }

    #[test]
    fn the_last_record_of_each_key_stays_in_its_place() {
        let first = plain(&[("a", Some("1")), ("b", Some("1")), ("a", Some("2"))]);
        let second = plain(&[("b", Some("2"))]);
        let mut latest = Latest::default();
        latest.see(&first, Offset(0)).unwrap();
        latest.see(&second, Offset(3)).unwrap();
        let clean = |batch, base| latest.clean(batch, Offset(base), 0, DAY_MS).unwrap();
        assert_eq!(shown(clean(&first, 0)), [(2, "a".to_owned(), 102)]);
        assert_eq!(read(clean(&first, 0).unwrap()).header.last_offset_delta, 2);
        assert_eq!(clean(&second, 3).unwrap(), second.bytes);
    }

    #[test]
    fn tombstones_go_a_while_after_they_were_met() {
        let gone = plain(&[("a", None)]);
        let mut latest = Latest::default();
        latest.see(&gone, Offset(5)).unwrap();
        let clean = |batch: &Batch, now| latest.clean(batch, Offset(5), now, DAY_MS).unwrap();
        let met = read(clean(&gone, 1_000).unwrap());
        assert_eq!(shown(Some(met.bytes.clone())), [(0, "a".to_owned(), 100)]);
        assert_eq!(clean(&met, DAY_MS).unwrap(), met.bytes);
        assert_eq!(clean(&met, DAY_MS + 1_000), None);
    }

    #[test]
    fn transactions_leave_what_they_committed() {
        let attributes = Attributes::new(Codec::None).transactional();
        let (kept, dropped) =
            (batch(attributes, &[("a", Some("1"))]), batch(attributes, &[("a", Some("2"))]));
        let (first, marker, later_from) = (Offset(2), Offset(3), Offset(3));
        let mut latest = Latest::new(vec![Aborted { producer_id: 7, first, marker, later_from }]);
        latest.see(&kept, Offset(0)).unwrap();
        latest.see(&dropped, Offset(2)).unwrap();
        let clean = |batch: &Batch, at| latest.clean(batch, Offset(at), 0, DAY_MS).unwrap();
        let left = read(clean(&kept, 0).unwrap());
        assert!(!left.header.attributes.is_transactional());
        assert_eq!(clean(&dropped, 2), None);
        let end = |commits| read(crate::records::end_marker((7, 0), 0, commits, 0).unwrap());
        assert_eq!(clean(&end(true), 1), None);
        assert!(clean(&end(false), 3).is_some());
    }

    #[test]
    fn an_empty_batch_stands_for_offsets() {
        let batch = read(empty(1_000).unwrap());
        batch.verify().unwrap();
        assert_eq!((batch.header.record_count, batch.header.last_offset_delta), (0, 999));
        assert_eq!(batch.records(1).unwrap().count(), 0);
    }
}
