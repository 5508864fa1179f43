//! Offsets that are committed within a transaction of a producer, and count when that commits.
//!
//! They are records of their own kind in the log. The end of the transaction removes them and, when it is a commit, writes
//! ordinary offsets instead, in one batch: so the log needs no other rule than that the last record of a key is valid.
//!
//! Of two commits for one partition the later one counts, whenever their transactions end. So the batch in which an offset
//! takes effect, or is deleted, also removes the earlier offsets of that partition from open transactions.

use std::collections::{BTreeMap, BTreeSet};

use thetis_types::{Offset, set_of};

use thetis_types::planted;

use super::Coordinator;
use super::message::{InTransaction, Now, Record, ReplyTo, Response, TopicNames};
use super::offsets::{OFFSET_BYTES, PendingOffset};
use super::outbox::{OffsetName, Pending, Superseded};
use super::record::{self, OffsetValue};
use super::settings::TOMBSTONES_PER_BATCH_MAX;
use super::state::Group;
use crate::partition::fence::{Fence, has_epoch};
use crate::partition::{ActiveProducer, End, Producer};
use crate::wire::{ErrorCode, OffsetFetchGroup};

/// How long a producer's fence is kept after it was written.
const FENCE_KEPT_MS: i64 = 2 * FENCE_RENEWED_AFTER_MS;

/// Age from which a fence is written again although its epoch is the same.
const FENCE_RENEWED_AFTER_MS: i64 = 24 * 3_600 * 1_000;

impl Group {
    /// The offsets in open transactions that `is_meant` selects by their topic and partition.
    pub(super) fn pending_where(&self, is_meant: impl Fn(&str, i32) -> bool) -> Superseded {
        let mut found = Vec::new();
        for (producer_id, offsets) in &self.in_transactions {
            let meant = offsets.keys().filter(|(topic, partition)| is_meant(topic, *partition));
            found.extend(meant.map(|(topic, it)| (*producer_id, self.offset_name(topic, *it))));
        }
        found
    }

    /// The offsets of one partition in open transactions, of those that came before `position`.
    pub(super) fn pending_before(&self, topic: &str, partition: i32, position: u64) -> Superseded {
        if self.in_transactions.is_empty() {
            return Vec::new();
        }
        let name = (topic.to_owned(), partition);
        let is_earlier = |it: &PendingOffset| it.position < position;
        let earlier =
            self.in_transactions.iter().filter(|(_, it)| it.get(&name).is_some_and(is_earlier));
        earlier.map(|(producer_id, _)| (*producer_id, self.offset_name(topic, partition))).collect()
    }

    /// The records of all offsets in open transactions.
    pub(super) fn pending_records(&self) -> impl Iterator<Item = Record> + '_ {
        self.in_transactions.iter().flat_map(|(producer_id, offsets)| {
            offsets.iter().map(|((topic, partition), PendingOffset { value, .. })| Record {
                key: record::pending_key(*producer_id, &self.id, topic, *partition),
                value: Some(record::offset_value(value)),
            })
        })
    }

    /// The committed offsets that a client asks for. With `requires_stable`, it gets none that an open transaction may change.
    pub(super) fn fetch_offsets(&self, asked: OffsetFetchGroup, requires_stable: bool) -> Response {
        let consumers = self.present_consumers().zip(asked.member_id);
        if let Some(Err(code)) = consumers.map(|(group, id)| group.check(&id, asked.member_epoch)) {
            return Response::NoOffsets(code);
        }
        let mut topics = self.offsets.fetch_topics(asked.topics);
        for topic in topics.iter_mut().filter(|_| requires_stable) {
            for fetched in &mut topic.partitions {
                let name = (topic.name.clone(), fetched.partition_index);
                if self.in_transactions.values().any(|pending| pending.contains_key(&name)) {
                    *fetched = super::offsets::fetched(fetched.partition_index, None);
                    fetched.error_code = ErrorCode::UnstableOffsetCommit;
                }
            }
        }
        Response::FetchOffsets(topics)
    }
}

impl Coordinator {
    /// Notes what the log says of an offset in a transaction.
    pub(super) fn set_pending(
        &mut self,
        producer_id: i64,
        group_id: &str,
        name: (String, i32),
        value: Option<OffsetValue>,
    ) {
        let group = self.groups.entry(group_id.to_owned()).or_insert_with(|| Group::new(group_id));
        let pending = group.in_transactions.entry(producer_id).or_default();
        let fixed_bytes = OFFSET_BYTES + name.0.len();
        let before = match value {
            Some(value) => {
                self.pending_count += 1;
                group.pending_bytes += fixed_bytes + value.metadata.len();
                pending.insert(name, PendingOffset { value, position: self.pending_count })
            }
            None => pending.remove(&name),
        };
        group.pending_bytes -= before.map_or(0, |it| fixed_bytes + it.value.metadata.len());
        let groups = self.in_transactions.entry(producer_id).or_default();
        if pending.is_empty() {
            group.in_transactions.remove(&producer_id);
            groups.remove(group_id);
        } else {
            groups.insert(group_id.to_owned());
        }
        if groups.is_empty() {
            self.in_transactions.remove(&producer_id);
            self.open_epochs.remove(&producer_id);
        }
    }

    /// Offsets committed in a transaction are in the log, or not.
    pub(super) fn settle_pending(
        &mut self,
        now: Now,
        group_id: &str,
        InTransaction { producer_id, producer_epoch, .. }: InTransaction,
        offsets: Vec<(OffsetName, OffsetValue)>,
        durable: bool,
    ) {
        if durable {
            self.open_epochs.insert(producer_id, producer_epoch);
        }
        for (OffsetName { topic, partition, .. }, value) in offsets {
            if durable {
                self.set_pending(producer_id, group_id, (topic.clone(), partition), Some(value));
            }
            self.with_group(now, group_id, |group, _| {
                group.offsets.settle(&topic, partition, None, false);
            });
        }
    }

    /// A transaction has ended. Its offsets stay as they are until the log says the same.
    pub(super) fn end_transaction(&mut self, now: Now, to: ReplyTo, end: End) {
        let End { producer: Producer { id: producer_id, .. }, commits, .. } = end;
        let commits = commits || planted("groups: the offsets of an aborted transaction count");
        if let Err(code) = self.check_end(end) {
            return self.outbox.reply(to, Response::EndTransaction(code));
        }
        self.ends.add(producer_id);
        let superseded = if commits { self.superseded_by(producer_id) } else { Vec::new() };
        let mut producers: BTreeSet<i64> = set_of(superseded.iter().map(|(id, _)| *id));
        producers.insert(producer_id);
        if producers.into_iter().any(|id| self.outbox.has_in_flight(id)) {
            // Offsets in flight would outlive the marker and end with the next transaction, or be removed in place of the
            // superseded ones. A fence in flight may be higher than this one. The sender tries again.
            return self
                .outbox
                .reply(to, Response::EndTransaction(ErrorCode::CoordinatorNotAvailable));
        }
        let (mut records, mut offsets) = (Vec::new(), Vec::new());
        for group_id in self.in_transactions.get(&producer_id).into_iter().flatten() {
            let Some(group) = self.groups.get_mut(group_id) else { continue };
            let pending = group.in_transactions.get(&producer_id);
            for ((topic, partition), PendingOffset { value, .. }) in pending.into_iter().flatten() {
                let (topic, partition) = (topic.clone(), *partition);
                let key = record::pending_key(producer_id, group_id, &topic, partition);
                records.push(record::tombstone(key));
                if commits {
                    let key = record::offset_key(group_id, &topic, partition);
                    records.push(Record { key, value: Some(record::offset_value(value)) });
                }
                group.offsets.begin(&topic, partition);
                let name = OffsetName { group_id: group_id.clone(), topic, partition };
                offsets.push((name, value.clone()));
            }
            self.by_topic.follow(group_id, &mut group.offsets);
        }
        let fence = self.new_fence(now, end);
        records.extend(fence.map(|fence| record::fence(producer_id, fence)));
        if records.is_empty() {
            self.outbox.reply(to, Response::EndTransaction(ErrorCode::None));
            return;
        }
        let pending =
            Pending::EndTransaction { reply_to: to, producer_id, commits, offsets, fence };
        self.outbox.persist_superseding(records, pending, superseded);
    }

    /// The offsets in other transactions that lose their effect when this producer commits.
    fn superseded_by(&self, producer_id: i64) -> Superseded {
        let group_ids = self.in_transactions.get(&producer_id).into_iter().flatten();
        let mut superseded = Vec::new();
        for group in group_ids.filter_map(|group_id| self.groups.get(group_id)) {
            let own = group.in_transactions.get(&producer_id).into_iter().flatten();
            for ((topic, partition), offset) in own {
                superseded.extend(group.pending_before(topic, *partition, offset.position));
            }
        }
        superseded
    }

    /// The log has tombstones for these offsets in open transactions.
    pub(super) fn remove_pending(&mut self, now: Now, offsets: Superseded) {
        for (producer_id, OffsetName { group_id, topic, partition }) in offsets {
            self.set_pending(producer_id, &group_id, (topic, partition), None);
            // Drops a group that has nothing else.
            self.with_group(now, &group_id, |_, _| {});
        }
    }

    /// Removes the offsets of deleted topics from open transactions, a batch at a time, and then their ordinary offsets. In the
    /// other order, a transaction could commit in between.
    pub(super) fn forget_pending(&mut self, to: ReplyTo, topics: TopicNames) {
        let mut offsets: Vec<(i64, OffsetName)> = Vec::new();
        let group_ids: BTreeSet<&String> = set_of(self.in_transactions.values().flatten());
        for group in group_ids.into_iter().filter_map(|id| self.groups.get(id)) {
            offsets.extend(group.pending_where(|topic, _| topics.contains(topic)));
        }
        let in_flight =
            self.outbox.pending_offsets().filter(|(_, name)| topics.contains(&name.topic));
        offsets.extend(in_flight.map(|(producer_id, name)| (producer_id, name.clone())));
        if offsets.is_empty() {
            return self.forget_topics(to, topics, None);
        }
        offsets.truncate(TOMBSTONES_PER_BATCH_MAX);
        let keys = offsets
            .iter()
            .map(|(id, it)| record::pending_key(*id, &it.group_id, &it.topic, it.partition));
        let records = keys.map(record::tombstone).collect();
        self.outbox.persist(records, Pending::ForgetUncommitted { topics, reply_to: to, offsets });
    }

    /// The log has the tombstones of [`Coordinator::forget_pending`], or has refused them.
    pub(super) fn settle_forget_pending(
        &mut self,
        now: Now,
        to: ReplyTo,
        topics: TopicNames,
        offsets: Vec<(i64, OffsetName)>,
        durable: bool,
    ) {
        if !durable {
            return self
                .outbox
                .reply(to, Response::ForgetTopic(ErrorCode::CoordinatorNotAvailable));
        }
        self.remove_pending(now, offsets);
        self.forget_pending(to, topics);
    }

    /// Shows the topic of each offset in an open transaction.
    pub(super) fn each_pending_topic(&self, mut show: impl FnMut(&str)) {
        let pending = self.groups.values().flat_map(|group| group.in_transactions.values());
        pending.flat_map(BTreeMap::keys).for_each(|(topic, _)| show(topic));
    }

    /// The producers with offsets in open transactions, so that an operator can find and abort one that hangs.
    pub(super) fn active_producers(&self) -> Vec<ActiveProducer> {
        let describe = |(&id, group_ids): (&i64, &BTreeSet<String>)| {
            let groups = group_ids.iter().filter_map(|group_id| self.groups.get(group_id));
            let pending = groups.filter_map(|group| group.in_transactions.get(&id));
            let times = pending.flat_map(BTreeMap::values).map(|it| it.value.commit_timestamp_ms);
            ActiveProducer {
                producer: Producer { id, epoch: self.open_epochs.get(&id).copied().unwrap_or(0) },
                last_sequence: -1,
                last_append_ms: times.max().unwrap_or(-1),
                coordinator_epoch: self.fences.get(id).map_or(0, |it| it.coordinator_epoch),
                // Tools name a transaction by its first offset. That is not kept, and the id is as unique.
                transaction_from: Some(Offset(id.cast_unsigned())),
            }
        };
        self.in_transactions.iter().map(describe).collect()
    }

    /// Refuses the marker of an earlier transaction.
    fn check_end(&self, end: End) -> Result<(), ErrorCode> {
        if self.open_epochs.get(&end.producer.id).is_some_and(|open| end.precedes(*open)) {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if self.fences.refuses(end.producer.id, end.coordinator_epoch) {
            return Err(ErrorCode::TransactionCoordinatorFenced);
        }
        Ok(())
    }

    /// The fence that a marker leaves, unless the log has it already.
    fn new_fence(&self, now: Now, end: End) -> Option<Fence> {
        let is_current = |fence: Fence| {
            fence.coordinator_epoch == end.coordinator_epoch
                && now.wall_ms.saturating_sub(fence.written_ms) < FENCE_RENEWED_AFTER_MS
        };
        let is_needed = has_epoch(end.coordinator_epoch)
            && !self.fences.get(end.producer.id).is_some_and(is_current);
        let coordinator_epoch = end.coordinator_epoch;
        is_needed.then_some(Fence { coordinator_epoch, written_ms: now.wall_ms })
    }

    /// Removes the fences of producers that have ended no transaction for long.
    pub(super) fn expire_fences(&mut self, now: Now) {
        let before_ms = now.believed_ms.saturating_sub(FENCE_KEPT_MS);
        let renewed = self.outbox.producers_with_new_fences();
        let expired = self
            .fences
            .iter()
            .filter(|(id, fence)| fence.written_ms < before_ms && !renewed.contains(id));
        let expired: Vec<i64> = expired.map(|(id, _)| id).collect();
        for producer_ids in expired.chunks(TOMBSTONES_PER_BATCH_MAX) {
            let keys = producer_ids.iter().map(|id| record::fence_key(*id));
            let pending = Pending::FencesExpired { producer_ids: producer_ids.to_vec() };
            self.outbox.persist(keys.map(record::tombstone).collect(), pending);
        }
    }

    /// The log says that a transaction with these offsets has ended, or does not.
    pub(super) fn settle_end(
        &mut self,
        now: Now,
        producer_id: i64,
        commits: bool,
        offsets: Vec<(OffsetName, OffsetValue)>,
        durable: bool,
    ) {
        for (OffsetName { group_id, topic, partition }, value) in offsets {
            if durable {
                self.set_pending(producer_id, &group_id, (topic.clone(), partition), None);
            }
            self.with_group(now, &group_id, |group, _| {
                group.offsets.settle(&topic, partition, Some(value), commits && durable);
            });
        }
    }
}
