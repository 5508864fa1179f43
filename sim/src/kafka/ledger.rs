//! What producers committed and what consumers of committed records read. The two are compared at the end, when the fate of
//! every transaction is known. Its locks are not the simulation's: nobody else runs while one is held.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use thetis_kafka::isolation::Aborted;
use thetis_kafka::partition::Partition;
use thetis_stream::Read;
use thetis_types::{Offset, StoredEntry};

use super::COMPACTED;
use super::front::{batch_of, records_of};
use super::offsets::Offsets;
use crate::chance::one_of;
use crate::disk::Line;

/// A record; without a value it is a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) key: u64,
    pub(crate) value: Option<u64>,
}

type Updates = BTreeMap<Offset, Update>;

/// What a consumer found between the start of a partition and its last stable offset.
struct Pass {
    index: usize,
    end: Offset,
    found: Updates,
    /// No tombstone can have gone while it read.
    sees_deletions: bool,
}

/// By default no partition is compacted.
#[derive(Default)]
pub(crate) struct Ledger {
    compacted: Option<usize>,
    keeps_tombstones: bool,
    pub(crate) offsets: Offsets,
    committed: Mutex<[Updates; 2]>,
    passes: Mutex<Vec<Pass>>,
}

impl Ledger {
    pub(crate) fn with_compaction(keeps_tombstones: bool) -> Ledger {
        Ledger { compacted: Some(COMPACTED), keeps_tombstones, ..Ledger::default() }
    }

    /// A producer was told that these records are committed.
    pub(super) fn commit(&self, records: impl Iterator<Item = (usize, Offset, Update)>) {
        for (index, offset, update) in records {
            let before = self.committed.lock()[index].insert(offset, update);
            assert_eq!(before, None, "two records have offset {offset} of partition {index}");
        }
    }

    /// Reads a partition with the calls of Fetch; `None` if one fails.
    pub(crate) fn read(
        &self,
        partition: &Partition,
        line: &Line,
        index: usize,
        is_alone: bool,
    ) -> Option<()> {
        let sees_deletions = is_alone || self.keeps_tombstones;
        let mut pass = Pass { index, end: Offset(0), found: Updates::new(), sees_deletions };
        while let stable = partition.stable_end().ok()?.min(partition.stream().visible_end())
            && pass.end < stable
        {
            let read = partition.stream().read(pass.end, one_of(&[1, 500, 10_000])).ok()?;
            let Read::Entries(mut entries) = read else {
                panic!("nothing is at {}, below {stable}", pass.end)
            };
            entries.retain(|entry| entry.base_offset < stable);
            let end = entries.last().expect("the first one holds the offset").range().end;
            let aborted = partition.aborted_for(pass.end, &entries).ok()?;
            pass.take(entries, aborted);
            pass.end = end;
        }
        (!line.is_cut()).then(|| self.passes.lock().push(pass))
    }

    /// Judges all passes. If the last one followed a round of compaction, it must have found no key twice.
    pub(crate) fn judge(&self, is_compacted: bool) {
        let (committed, passes) = (self.committed.lock(), self.passes.lock());
        for pass in passes.iter() {
            pass.judge(&committed[pass.index], self.compacted == Some(pass.index));
        }
        self.offsets.judge();
        for (index, committed) in committed.iter().enumerate() {
            let last = passes.iter().rfind(|pass| pass.index == index).expect("both were read");
            assert_eq!(committed.range(last.end..).next(), None, "partition {index} lost its end");
            let keys: BTreeSet<u64> = last.found.values().map(|update| update.key).collect();
            if is_compacted && self.compacted == Some(index) {
                assert_eq!(keys.len(), last.found.len(), "compaction left older records");
            }
        }
    }
}

impl Pass {
    /// Takes an answer as clients do: they know where an aborted transaction begins, and end it at its marker.
    fn take(&mut self, entries: Vec<StoredEntry>, mut aborted: Vec<Aborted>) {
        let mut dropped = BTreeSet::new();
        for entry in entries {
            let begun = aborted.extract_if(.., |it| it.first < entry.range().end);
            dropped.extend(begun.map(|it| it.producer_id));
            let batch = batch_of(entry.payload);
            let (producer_id, attributes) = (batch.header.producer_id, batch.header.attributes);
            if batch.ends_transaction() == Some(false) {
                dropped.remove(&producer_id);
            }
            if attributes.is_control()
                || (attributes.is_transactional() && dropped.contains(&producer_id))
            {
                continue;
            }
            for record in records_of(&batch) {
                let number = |mut bytes: Bytes| bytes.get_u64();
                let key = record.key.map(number).expect("all have keys");
                let offset = entry.base_offset.plus(record.offset.unsigned_abs());
                self.found.insert(offset, Update { key, value: record.value.map(number) });
            }
        }
    }

    fn judge(&self, committed: &Updates, is_compacted: bool) {
        let Pass { index, end, found, sees_deletions } = self;
        for (offset, update) in found {
            let is_committed = committed.get(offset) == Some(update);
            assert!(is_committed, "{offset} of partition {index} was read and never committed");
        }
        if !is_compacted {
            let missed = committed.range(..*end).find(|(offset, _)| !found.contains_key(offset));
            return assert_eq!(missed, None, "a reader up to {end} missed a committed record");
        }
        let last_values = |updates: &Updates| -> BTreeMap<u64, Option<u64>> {
            updates.range(..*end).map(|(_, it)| (it.key, it.value)).collect()
        };
        let read = last_values(found);
        for (key, value) in last_values(committed) {
            if value.is_some() || *sees_deletions {
                let read = read.get(&key).copied().flatten();
                assert_eq!(read, value, "a reader up to {end} has a wrong value of key {key}");
            }
        }
    }
}
