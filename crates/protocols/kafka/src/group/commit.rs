//! Committing, deleting and expiring offsets.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use thetis_types::set_of;

use super::consumers::{self, BucketWrite, Topics};
use super::message::{Codes, Commit, InTransaction, Now, Record, ReplyTo, Response, State};
use super::outbox::{OffsetName, Pending};
use super::record::{self, OffsetValue};
use super::settings::Settings;
use super::share_groups::{SHARE_LEADER, SHARE_TOOL};
use super::state::{Group, Turn};
use crate::wire::{ErrorCode, OffsetCommitTopic};

/// How long repeated commits go without a record, at most and as a part of the offsets' retention. After a change of the
/// coordinator, an offset may expire that much sooner.
const REPEATED_FOR_MAX: Duration = Duration::from_secs(3_600);
const REPEATED_FOR_PARTS: u32 = 64;

impl Group {
    pub(super) fn commit(&mut self, turn: &mut Turn<'_>, to: ReplyTo, commit: &Commit) {
        let overloaded = turn.outbox.in_flight_count() >= turn.settings.commits_in_flight_max;
        let checked = match self.check_commit(commit, turn.topics) {
            Ok(()) if overloaded => Err(ErrorCode::CoordinatorLoadInProgress),
            checked => checked,
        };
        if let Err(code) = checked {
            turn.outbox.reply(to, Response::Commit(refuse_commit(commit, code)));
            return;
        }
        if self.roster.members.contains_key(&commit.member_id) {
            self.roster.touch(turn, &commit.member_id);
        }
        let (mut records, mut offsets, mut codes) = (Vec::new(), Vec::new(), Vec::new());
        for OffsetCommitTopic { name: topic, partitions, .. } in &commit.topics {
            let mut of_topic = Vec::with_capacity(partitions.len());
            let write = match commit.transaction {
                None => turn.topics.bucket_write(topic),
                Some(_) => BucketWrite::Never,
            };
            for asked in partitions {
                let partition = asked.partition_index;
                let metadata = asked.committed_metadata.as_deref().unwrap_or_default();
                let code = self.check_offset(turn.settings, topic, partition, metadata);
                of_topic.push((partition, code));
                if code != ErrorCode::None {
                    continue;
                }
                let expires = |kept: i64| turn.now.wall_ms.saturating_add(kept);
                let expire_timestamp_ms = commit.retention_ms.filter(|ms| *ms >= 0).map(expires);
                let value = OffsetValue {
                    offset: asked.committed_offset,
                    // The record of an offset with an expiry has no room for the epoch; clients
                    // that send the one do not know the other.
                    leader_epoch: expire_timestamp_ms.map_or(asked.committed_leader_epoch, |_| -1),
                    metadata: metadata.to_owned(),
                    commit_timestamp_ms: turn.now.wall_ms,
                    expire_timestamp_ms,
                };
                if repeat(self, turn, (topic, partition), &value, write) {
                    continue;
                }
                let key = match commit.transaction {
                    None => record::offset_key(&self.id, topic, partition),
                    Some(InTransaction { producer_id, .. }) => {
                        record::pending_key(producer_id, &self.id, topic, partition)
                    }
                };
                records.push(Record { key, value: Some(record::offset_value(&value)) });
                self.offsets.begin(topic, partition);
                self.offsets.note_bucket_write(topic, partition, write);
                offsets.push((self.offset_name(topic, partition), value));
            }
            codes.push((topic.clone(), of_topic));
        }
        if records.is_empty() {
            turn.outbox.reply(to, Response::Commit(codes));
        } else {
            let group_id = self.id.clone();
            let transaction = commit.transaction;
            let in_effect = offsets.iter().filter(|_| transaction.is_none());
            let superseded = in_effect
                .flat_map(|(name, _)| self.pending_before(&name.topic, name.partition, u64::MAX))
                .collect();
            let pending = Pending::Commit { group_id, reply_to: to, offsets, transaction, codes };
            turn.outbox.persist_superseding(records, pending, superseded);
        }
    }

    fn check_commit(&self, commit: &Commit, topics: &dyn Topics) -> Result<(), ErrorCode> {
        if commit.member_id == super::RESTORER {
            return self.check_restore(commit, topics);
        }
        if self.is_share() || [SHARE_LEADER, SHARE_TOOL].contains(&commit.member_id.as_str()) {
            return self.check_progress(commit);
        }
        if self.is_empty() && commit.generation < 0 {
            return Ok(());
        }
        let by_itself = commit.generation < 0
            && commit.member_id.is_empty()
            && commit.group_instance_id.is_none();
        if by_itself && commit.transaction.is_some() {
            // Older producers do not say for which member they commit.
            return Ok(());
        }
        if by_itself {
            // While the group has members, only they commit.
            return Err(ErrorCode::UnknownMemberId);
        }
        if let Some(consumers) = self.present_consumers() {
            return consumers.check_commit(commit, topics);
        }
        self.roster.check_member(&commit.member_id, commit.group_instance_id.as_deref())?;
        if commit.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        match self.state {
            // A member that has not rejoined still holds its partitions and says how far it came.
            State::Stable | State::PreparingRebalance | State::Empty => Ok(()),
            // A refusal would abort the transaction of a member that keeps its partitions.
            State::CompletingRebalance if commit.transaction.is_some() => Ok(()),
            State::CompletingRebalance => Err(ErrorCode::RebalanceInProgress),
            State::Dead => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    fn check_offset(
        &self,
        settings: &Settings,
        topic: &str,
        partition: i32,
        metadata: &str,
    ) -> ErrorCode {
        let metadata_bytes_max =
            if self.is_share() { usize::MAX } else { settings.offset_metadata_bytes_max }
                .min(i16::MAX as usize);
        if topic.len() > TOPIC_NAME_BYTES_MAX {
            ErrorCode::UnknownTopicOrPartition
        } else if metadata.len() > metadata_bytes_max {
            ErrorCode::OffsetMetadataTooLarge
        } else if self.offsets.count() >= settings.offsets_per_group_max
            && !self.offsets.contains(topic, partition)
        {
            ErrorCode::CoordinatorLoadInProgress
        } else {
            ErrorCode::None
        }
    }

    pub(super) fn offset_name(&self, topic: &str, partition: i32) -> OffsetName {
        OffsetName { group_id: self.id.clone(), topic: topic.to_owned(), partition }
    }

    /// Deletes offsets on request: of an empty group any, of a group of consumers those of topics
    /// that nobody in it reads.
    pub(super) fn delete_offsets(
        &mut self,
        turn: &mut Turn<'_>,
        to: ReplyTo,
        asked: Vec<(String, Vec<i32>)>,
    ) {
        let has_members = !self.is_empty();
        let read = self.subscribed_topics();
        if has_members && read.is_none() {
            return turn.outbox.reply(to, Response::DeleteOffsets(Err(ErrorCode::NonEmptyGroup)));
        }
        let (mut topics, mut offsets) = (Codes::new(), Vec::new());
        let mut superseded = Vec::new();
        for (topic, partitions) in asked {
            let is_read = has_members && read.as_ref().is_some_and(|r| r.contains(&topic));
            let code = if is_read { ErrorCode::GroupSubscribedToTopic } else { ErrorCode::None };
            if !is_read {
                let known: BTreeSet<i32> = set_of(partitions.iter().copied());
                superseded.extend(self.pending_where(|of, p| of == topic && known.contains(&p)));
                let known = known.into_iter().filter(|p| self.offsets.contains(&topic, *p));
                offsets.extend(known.map(|p| self.offset_name(&topic, p)));
            }
            topics.push((topic, partitions.into_iter().map(|p| (p, code)).collect()));
        }
        if offsets.is_empty() && superseded.is_empty() {
            turn.outbox.reply(to, Response::DeleteOffsets(Ok(topics)));
            return;
        }
        let records = self.bury(&offsets);
        let pending = Pending::DeleteOffsets { reply_to: to, offsets, topics };
        turn.outbox.persist_superseding(records, pending, superseded);
    }

    /// Tombstones for these offsets of this group, which are noted as under way.
    pub(super) fn bury(&mut self, offsets: &[OffsetName]) -> Vec<Record> {
        offsets
            .iter()
            .map(|name| {
                self.offsets.begin(&name.topic, name.partition);
                record::tombstone(record::offset_key(&self.id, &name.topic, name.partition))
            })
            .collect()
    }

    /// Deletes the group with all its offsets. The group must be settled and empty. A group that
    /// has nothing in the log has nothing to wait for; then the result is false.
    pub(super) fn delete(&mut self, turn: &mut Turn<'_>, reply_to: Option<ReplyTo>) -> bool {
        assert!(self.is_empty() && !self.is_settling, "{}: {:?}", self.id, self.state);
        let keys = self.offsets.slots().map(|(t, p, _)| record::offset_key(&self.id, t, p));
        let mut records: Vec<Record> = keys.map(record::tombstone).collect();
        if self.durable.is_some() {
            records.push(record::tombstone(record::group_key(&self.id)));
        }
        if let Some(consumers) = &self.consumers {
            records.extend(consumers::record::removal(&self.id, consumers));
        }
        let superseded = self.pending_where(|_, _| true);
        if records.is_empty() && superseded.is_empty() {
            return false;
        }
        self.is_settling = true;
        let group_id = self.id.clone();
        let pending = Pending::DeleteGroup { group_id, reply_to };
        turn.outbox.persist_superseding(records, pending, superseded);
        true
    }

    /// Up to `count_max` offsets that have outlived their retention.
    ///
    /// Without members an offset lives as long after the later of its commit and the group's
    /// becoming empty; with members of type `consumer`, it must also be of a topic nobody reads.
    pub(super) fn expired(
        &self,
        now: Now,
        settings: &Settings,
        count_max: usize,
    ) -> Vec<OffsetName> {
        let read = match (self.state, &self.protocol_type) {
            _ if self.is_share() => return Vec::new(),
            (State::Empty, _) => self.subscribed_topics().unwrap_or_default(),
            (State::Stable, Some(_)) => match self.subscribed_topics() {
                Some(topics) => topics,
                None => return Vec::new(),
            },
            _ => return Vec::new(),
        };
        let since = match (self.state, &self.protocol_type) {
            (State::Empty, Some(_)) => self.state_since_ms.unwrap_or(i64::MIN),
            _ => i64::MIN,
        };
        let kept = i64::try_from(settings.offsets_retention.as_millis()).unwrap_or(i64::MAX);
        let is_over = |value: &OffsetValue| {
            let expires = value
                .expire_timestamp_ms
                .unwrap_or_else(|| value.commit_timestamp_ms.max(since).saturating_add(kept));
            expires <= now.believed_ms
        };
        self.offsets
            .slots()
            .filter(|(topic, _, slot)| slot.in_flight == 0 && !read.contains(*topic))
            .filter(|(_, _, slot)| slot.committed.as_ref().is_some_and(is_over))
            .map(|(topic, partition, _)| self.offset_name(topic, partition))
            .take(count_max)
            .collect()
    }
}

/// Takes a commit that changes nothing without a record, where that would cost a request. Elsewhere it is written, because
/// monitors of the offsets topic take silence for a stopped consumer.
fn repeat(
    group: &mut Group,
    turn: &Turn<'_>,
    name: (&str, i32),
    value: &OffsetValue,
    write: BucketWrite,
) -> bool {
    if write == BucketWrite::Never {
        return false;
    }
    let age_max = REPEATED_FOR_MAX.min(turn.settings.offsets_retention / REPEATED_FOR_PARTS);
    let age_ms_max = u64::try_from(age_max.as_millis()).unwrap_or(0);
    // It would have to supersede the offset of an open transaction.
    group.in_transactions.is_empty()
        && !group.is_settling
        && group.offsets.repeat(name, value, write, age_ms_max)
}

/// The same code for every partition of a commit.
pub(super) fn refuse_commit(commit: &Commit, code: ErrorCode) -> Codes {
    let of = |topic: &OffsetCommitTopic| {
        (topic.name.clone(), topic.partitions.iter().map(|p| (p.partition_index, code)).collect())
    };
    commit.topics.iter().map(of).collect()
}
