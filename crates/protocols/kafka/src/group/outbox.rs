//! Batches on their way to the log, and the effects of the event being handled.
//!
//! Owns tokens and what waits for them. What happens when a batch settles is in `settle.rs`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::consumers::Consumers;
use super::member::Member;
use super::message::{
    Codes, Effect, InTransaction, Record, ReplyTo, Response, Token, TopicNames, Written,
};
use super::presence::Heard;
use super::record::{OffsetValue, pending_key, tombstone};
use crate::partition::fence::Fence;

/// One partition of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OffsetName {
    pub(super) group_id: String,
    pub(super) topic: String,
    pub(super) partition: i32,
}

/// What is to happen when a batch has settled.
#[derive(Debug)]
pub(super) enum Pending {
    /// The leader's assignment: the group becomes stable and its members are answered.
    Assignment { group_id: String, value: Bytes, assignments: BTreeMap<String, Bytes> },
    /// A generation without members.
    Emptied { group_id: String, value: Bytes },
    /// A static member came back to a stable group under a new id.
    StaticRejoin(Box<StaticRejoin>),
    /// The members of a group of the consumer protocol as they are to be.
    Consumers { group_id: String, next: Box<Consumers>, heard: Vec<Heard> },
    /// Offsets committed.
    Commit {
        group_id: String,
        reply_to: ReplyTo,
        offsets: Vec<(OffsetName, OffsetValue)>,
        transaction: Option<InTransaction>,
        /// The response when the batch is durable.
        codes: Codes,
    },
    /// The end of a transaction in which these offsets were committed.
    EndTransaction {
        reply_to: ReplyTo,
        producer_id: i64,
        commits: bool,
        offsets: Vec<(OffsetName, OffsetValue)>,
        /// The producer's new fence, if the batch has one.
        fence: Option<Fence>,
    },
    /// The fences of these producers have expired.
    FencesExpired { producer_ids: Vec<i64> },
    /// A group with all its offsets.
    DeleteGroup { group_id: String, reply_to: Option<ReplyTo> },
    /// Offsets that expired.
    Expired { offsets: Vec<OffsetName> },
    /// Offsets that a client deleted.
    DeleteOffsets { reply_to: ReplyTo, offsets: Vec<OffsetName>, topics: Codes },
    /// Some offsets of deleted topics in open transactions, with their producers; the rest follows.
    ForgetUncommitted { topics: TopicNames, reply_to: ReplyTo, offsets: Vec<(i64, OffsetName)> },
    /// Some offsets of deleted topics; the rest follows.
    ForgetTopic { topics: TopicNames, reply_to: ReplyTo, offsets: Vec<OffsetName> },
}

/// A static member's return, kept until it is durable so that it can be undone.
#[derive(Debug)]
pub(super) struct StaticRejoin {
    pub(super) group_id: String,
    pub(super) value: Bytes,
    pub(super) reply_to: ReplyTo,
    /// The member as it was, under its old id.
    pub(super) before: Member,
    pub(super) member_id: String,
    /// The leader as it was.
    pub(super) leader_before: Option<String>,
    pub(super) can_skip_assignment: bool,
}

/// Offsets in open transactions that can never take effect, with their producers.
pub(super) type Superseded = Vec<(i64, OffsetName)>;

/// Batches not yet settled, by token, and the effects gathered so far.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    next_token: u64,
    in_flight: BTreeMap<Token, (Pending, Option<Written>)>,
    /// What those batches take out of open transactions, if anything.
    superseded: BTreeMap<Token, Superseded>,
    effects: Vec<Effect>,
}

impl Outbox {
    pub(super) fn reply(&mut self, to: ReplyTo, response: Response) {
        self.effects.push(Effect::Reply { to, response });
    }

    pub(super) fn persist(&mut self, records: Vec<Record>, pending: Pending) {
        assert!(!records.is_empty(), "an empty batch would wait for nothing");
        let token = Token(self.next_token);
        self.next_token += 1;
        self.in_flight.insert(token, (pending, None));
        self.effects.push(Effect::Persist { token, records });
    }

    /// As [`Outbox::persist`], with tombstones for `superseded` in the same batch.
    pub(super) fn persist_superseding(
        &mut self,
        mut records: Vec<Record>,
        pending: Pending,
        superseded: Superseded,
    ) {
        for (producer_id, OffsetName { group_id, topic, partition }) in &superseded {
            records.push(tombstone(pending_key(*producer_id, group_id, topic, *partition)));
        }
        if !superseded.is_empty() {
            self.superseded.insert(Token(self.next_token), superseded);
        }
        self.persist(records, pending);
    }

    /// Notes the fate of a batch; a token that is not in flight is not known and changes nothing.
    pub(super) fn settle(&mut self, token: Token, written: Written) {
        if let Some((_, fate)) = self.in_flight.get_mut(&token) {
            fate.get_or_insert(written);
        }
    }

    /// The oldest batch, if its fate is known.
    ///
    /// SUBTLE: acting on reports as they arrive looks right, but the log's order is the order of
    /// tokens. If a tombstone were acted on before a commit that stands before it in the log, the
    /// offset would live here and be gone after a restart.
    pub(super) fn next_settled(&mut self) -> Option<(Pending, Superseded, Written)> {
        let oldest = self.in_flight.first_entry()?;
        let written = oldest.get().1?;
        let superseded = self.superseded.remove(oldest.key()).unwrap_or_default();
        Some((oldest.remove().0, superseded, written))
    }

    /// Whether offsets of this producer's transaction, their removal or its end are on their way to the log.
    pub(super) fn has_in_flight(&self, producer_id: i64) -> bool {
        if self.superseded.values().flatten().any(|(id, _)| *id == producer_id) {
            return true;
        }
        self.in_flight.values().any(|(pending, _)| match pending {
            Pending::Commit { transaction: Some(it), .. } => it.producer_id == producer_id,
            Pending::EndTransaction { producer_id: id, .. } => *id == producer_id,
            Pending::ForgetUncommitted { offsets, .. } => {
                offsets.iter().any(|it| it.0 == producer_id)
            }
            _ => false,
        })
    }

    /// Offsets of open transactions that are on their way to the log, with their producers.
    pub(super) fn pending_offsets(&self) -> impl Iterator<Item = (i64, &OffsetName)> {
        let commits = self.in_flight.values().filter_map(|(pending, _)| match pending {
            Pending::Commit { transaction: Some(it), offsets, .. } => {
                Some((it.producer_id, offsets))
            }
            _ => None,
        });
        commits.flat_map(|(id, offsets)| offsets.iter().map(move |(name, _)| (id, name)))
    }

    /// Producers whose fence is on its way to the log.
    pub(super) fn producers_with_new_fences(&self) -> Vec<i64> {
        let producers = self.in_flight.values().filter_map(|(pending, _)| match pending {
            Pending::EndTransaction { producer_id, fence: Some(_), .. } => Some(*producer_id),
            _ => None,
        });
        producers.collect()
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }
}
