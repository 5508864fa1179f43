//! The committed offsets of one group.
//!
//! Owns the table and its count. Only what is durable is ever readable; what is under way is
//! counted, so that tombstones reach it too and expiry keeps away from it.

use std::collections::{BTreeMap, BTreeSet};

use super::consumers::BucketWrite;
use super::record::OffsetValue;
use crate::wire::{
    ErrorCode, OffsetFetchPartitionResponse, OffsetFetchTopic, OffsetFetchTopicResponse,
};

/// Estimated memory of a topic in a group's offsets, and of one offset.
pub(super) const TOPIC_BYTES: usize = 1_024;

pub(super) const OFFSET_BYTES: usize = 128;

/// One partition's place in the table. Kept while it has an offset or a record under way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Slot {
    /// The offset, durable.
    pub(super) committed: Option<OffsetValue>,
    /// Records about it (commits, tombstones) that are not settled.
    pub(super) in_flight: u32,
    /// When a commit last changed the offset. Clients also commit the same one again.
    pub(super) moved_ms: i64,
    /// The time in its last record. A repeated commit may leave a later one in `committed`.
    written_ms: i64,
    /// What its last record is known to have promised. The profiles may have been other ones then.
    bucket_write: BucketWrite,
}

/// Offsets by topic and partition. No inner map is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OffsetTable {
    topics: BTreeMap<String, BTreeMap<i32, Slot>>,
    count: usize,
    /// Of all that is committed.
    metadata_bytes: usize,
    /// Topics that have entered or left since they were last taken.
    changed_topics: BTreeSet<String>,
}

/// Offsets by topic and partition.
pub(super) type PendingOffsets = BTreeMap<(String, i32), PendingOffset>;

/// An offset in an open transaction.
#[derive(Debug)]
pub(super) struct PendingOffset {
    pub(super) value: OffsetValue,
    /// Rises in the order of the log, which compaction keeps.
    pub(super) position: u64,
}

impl OffsetTable {
    /// Whether a record about this offset is on its way to the log.
    pub(super) fn is_changing(&self, topic: &str, partition: i32) -> bool {
        self.topics
            .get(topic)
            .and_then(|slots| slots.get(&partition))
            .is_some_and(|slot| slot.in_flight > 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Partitions with an offset or a record under way.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// About its memory. The id of its group is kept for each topic.
    pub(super) fn bytes(&self, group_id: &str) -> usize {
        (TOPIC_BYTES + group_id.len()) * self.topics.len()
            + OFFSET_BYTES * self.count
            + self.metadata_bytes
    }

    /// Bytes of the metadata of a partition that is in the table.
    pub(super) fn metadata_bytes(&self, topic: &str, partition: i32) -> Option<usize> {
        let slot = self.topics.get(topic)?.get(&partition)?;
        Some(slot.committed.as_ref().map_or(0, |it| it.metadata.len()))
    }

    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    pub(super) fn take_changed_topics(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed_topics)
    }

    pub(super) fn contains(&self, topic: &str, partition: i32) -> bool {
        self.topics.get(topic).is_some_and(|p| p.contains_key(&partition))
    }

    /// Notes that a record about a partition is under way.
    pub(super) fn begin(&mut self, topic: &str, partition: i32) {
        let slot = self.slot(topic, partition);
        slot.in_flight += 1;
        slot.bucket_write = BucketWrite::Never;
    }

    /// Notes how the record which was just begun gets into the bucket.
    pub(super) fn note_bucket_write(&mut self, topic: &str, partition: i32, write: BucketWrite) {
        self.slot(topic, partition).bucket_write = write;
    }

    /// A record begun before has settled. If it `takes_effect`, `value` is the partition's offset, or it has none.
    pub(super) fn settle(
        &mut self,
        topic: &str,
        partition: i32,
        value: Option<OffsetValue>,
        takes_effect: bool,
    ) {
        let slot = self.slot(topic, partition);
        slot.in_flight = slot.in_flight.checked_sub(1).expect("each record settles once");
        if !takes_effect {
            slot.bucket_write = BucketWrite::Never;
        }
        match takes_effect {
            true => self.set(topic, partition, value),
            false => self.prune(topic, partition),
        }
    }

    /// Takes the time of `value` without a record, if nothing else in it is new, and the last record has promised at least `write`
    /// and is younger than `age_ms_max`.
    pub(super) fn repeat(
        &mut self,
        (topic, partition): (&str, i32),
        value: &OffsetValue,
        write: BucketWrite,
        age_ms_max: u64,
    ) -> bool {
        let slot = self.topics.get_mut(topic).and_then(|it| it.get_mut(&partition));
        let Some(Slot { committed: Some(known), in_flight: 0, written_ms, bucket_write, .. }) =
            slot
        else {
            return false;
        };
        let is_repeat = (known.offset, known.leader_epoch, &known.metadata)
            == (value.offset, value.leader_epoch, &value.metadata)
            && *bucket_write >= write
            && known.expire_timestamp_ms.or(value.expire_timestamp_ms).is_none()
            && value.commit_timestamp_ms.abs_diff(*written_ms) < age_ms_max;
        if is_repeat {
            known.commit_timestamp_ms = value.commit_timestamp_ms;
        }
        is_repeat
    }

    /// Sets what the log says.
    pub(super) fn set(&mut self, topic: &str, partition: i32, value: Option<OffsetValue>) {
        if value.is_some() || self.contains(topic, partition) {
            self.metadata_bytes += value.as_ref().map_or(0, |it| it.metadata.len());
            let slot = self.slot(topic, partition);
            let offset = slot.committed.as_ref().map(|it| it.offset);
            if let Some(moved) = value.as_ref().filter(|it| Some(it.offset) != offset) {
                slot.moved_ms = moved.commit_timestamp_ms;
            }
            slot.written_ms = value.as_ref().map_or(0, |it| it.commit_timestamp_ms);
            let before = std::mem::replace(&mut slot.committed, value);
            self.metadata_bytes -= before.map_or(0, |it| it.metadata.len());
            self.prune(topic, partition);
        }
    }

    /// Nothing is committed any more; what is under way stays.
    pub(super) fn clear(&mut self) {
        for partitions in self.topics.values_mut() {
            partitions.values_mut().for_each(|slot| slot.committed = None);
            partitions.retain(|_, slot| slot.in_flight > 0);
        }
        self.changed_topics.extend(self.topics.keys().cloned());
        self.topics.retain(|_, partitions| !partitions.is_empty());
        self.count = self.topics.values().map(BTreeMap::len).sum();
        self.metadata_bytes = 0;
    }

    fn slot(&mut self, topic: &str, partition: i32) -> &mut Slot {
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.to_owned(), BTreeMap::new());
            self.changed_topics.insert(topic.to_owned());
        }
        let partitions = self.topics.get_mut(topic).expect("inserted above");
        partitions.entry(partition).or_insert_with(|| {
            self.count += 1;
            Slot::default()
        })
    }

    fn prune(&mut self, topic: &str, partition: i32) {
        let Some(partitions) = self.topics.get_mut(topic) else { return };
        if partitions.get(&partition).is_some_and(|it| it.committed.is_none() && it.in_flight == 0)
        {
            partitions.remove(&partition);
            self.count -= 1;
            if partitions.is_empty() {
                self.topics.remove(topic);
                self.changed_topics.insert(topic.to_owned());
            }
        }
    }

    /// Partitions of these topics that are in the table, in order, from behind `after` on.
    pub(super) fn partitions_of<'a>(
        &'a self,
        topics: &'a BTreeSet<String>,
        after: Option<(&'a str, i32)>,
    ) -> impl Iterator<Item = (&'a str, i32)> {
        let theirs = self.topics.iter().filter(|(topic, _)| topics.contains(*topic));
        let all = theirs.flat_map(|(topic, slots)| slots.keys().map(move |p| (topic.as_str(), *p)));
        all.skip_while(move |it| Some(*it) <= after)
    }

    /// All places, by topic and partition.
    pub(super) fn slots(&self) -> impl Iterator<Item = (&str, i32, &Slot)> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(partition, slot)| (topic.as_str(), *partition, slot))
        })
    }

    /// What is committed for one partition.
    pub(super) fn fetch(&self, topic: &str, partition: i32) -> OffsetFetchPartitionResponse {
        let slot = self.topics.get(topic).and_then(|p| p.get(&partition));
        fetched(partition, slot.and_then(|s| s.committed.as_ref()))
    }

    /// What is committed for the partitions of `asked`. With `None`, all that is committed.
    pub(super) fn fetch_topics(
        &self,
        asked: Option<Vec<OffsetFetchTopic>>,
    ) -> Vec<OffsetFetchTopicResponse> {
        let topics = asked.unwrap_or_else(|| self.committed_partitions()).into_iter();
        Vec::from_iter(topics.map(|OffsetFetchTopic { name, partition_indexes, .. }| {
            let partitions = partition_indexes.iter().map(|it| self.fetch(&name, *it)).collect();
            OffsetFetchTopicResponse { name, partitions, ..Default::default() }
        }))
    }

    fn committed_partitions(&self) -> Vec<OffsetFetchTopic> {
        let topics = self.topics.iter().map(|(name, slots)| {
            let committed = slots.iter().filter(|(_, slot)| slot.committed.is_some());
            let partition_indexes = committed.map(|(partition, _)| *partition).collect();
            OffsetFetchTopic { name: name.clone(), partition_indexes, ..Default::default() }
        });
        topics.filter(|it| !it.partition_indexes.is_empty()).collect()
    }
}

/// An offset as read; the response for a partition that has none.
pub(super) fn fetched(partition: i32, value: Option<&OffsetValue>) -> OffsetFetchPartitionResponse {
    OffsetFetchPartitionResponse {
        partition_index: partition,
        committed_offset: value.map_or(-1, |v| v.offset),
        committed_leader_epoch: value.map_or(-1, |v| v.leader_epoch),
        metadata: Some(value.map_or_else(String::new, |v| v.metadata.clone())),
        error_code: ErrorCode::None,
    }
}

/// Makes consumers ask again for the partitions without an offset, instead of choosing a position themselves.
pub(super) fn with_absent_as_unstable(
    mut topics: Vec<OffsetFetchTopicResponse>,
) -> Vec<OffsetFetchTopicResponse> {
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for absent in partitions.filter(|it| it.committed_offset == -1) {
        absent.error_code = ErrorCode::UnstableOffsetCommit;
    }
    topics
}
