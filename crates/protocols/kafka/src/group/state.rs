//! One group: members, generation, and the rules that hold for them whatever the request.
//!
//! Owns membership. What requests do with it is in `join.rs`, `sync.rs` and `commit.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use thetis_types::clock::Entropy;
use thetis_types::{map_of, set_of};

use super::consumers::{Consumers, Topics};
use super::member::Member;
use super::message::{Now, ReplyTo, Request, State};
use super::offsets::{OffsetTable, PendingOffsets};
use super::outbox::Outbox;
use super::presence::Presence;
use super::record::{self, GroupValue};
use super::roster::Roster;
use super::settings::Settings;
use crate::wire::{
    DescribedGroup, DescribedGroupMember, JoinGroupMember, JoinGroupProtocol, ListedGroup,
};

/// Type of the protocols of ordinary consumers; the only one whose metadata is understood here.
pub(super) const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// What a handler works with besides the group.
pub(super) struct Turn<'a> {
    pub(super) now: Now,
    pub(super) settings: &'a Settings,
    pub(super) entropy: &'a dyn Entropy,
    pub(super) topics: &'a dyn Topics,
    pub(super) outbox: &'a mut Outbox,
}

/// A rebalance that waits for members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rebalance {
    /// When this wait began.
    pub(super) since: Duration,
    /// When those who have not joined are left behind.
    pub(super) deadline: Duration,
    /// The group was empty: wait for the deadline even when all have joined, and put it off by
    /// at most this much more while members keep arriving.
    pub(super) extendable_by: Option<Duration>,
}

/// A group that exists; [`State::Dead`] is the state of those that do not.
///
/// ```text
///          join                 all joined, or timeout            assignment durable
///  Empty ------> Preparing ------------------------> Completing ------------------> Stable
///    ^           |   ^  ^                                 |                           |
///    +-----------+   |  +---------------------------------+                           |
///     nobody joined  +----------------------------------------------------------------+
///                       a member joins anew, leaves, falls silent, or does not sync
/// ```
///
/// INVARIANT: without members the group is `Empty` or `PreparingRebalance`; with members it is not
/// `Empty`, has a leader, and the leader is one of them. See [`Group::validate`].
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) id: String,
    pub(super) state: State,
    pub(super) generation: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol: Option<String>,
    /// Start of the present generation, by the wall clock; as recorded.
    pub(super) state_since_ms: Option<i64>,
    pub(super) roster: Roster,
    /// Present exactly in `PreparingRebalance`.
    pub(super) rebalance: Option<Rebalance>,
    /// A member came since the initial delay was last put off.
    pub(super) member_added: bool,
    /// When the members that have not synced are thrown out.
    pub(super) sync_deadline: Option<Duration>,
    /// The members of a group of the consumer protocol. While the classic protocol takes over, they are only what the log
    /// says; its first record ends this.
    pub(super) consumers: Option<Consumers>,
    /// Exactly for those members, unless the classic protocol takes over.
    pub(super) presences: BTreeMap<String, Presence>,
    pub(super) offsets: OffsetTable,
    /// Offsets that count when the transaction of a producer commits.
    pub(super) in_transactions: BTreeMap<i64, PendingOffsets>,
    /// About the memory of those.
    pub(super) pending_bytes: usize,
    /// The group's value in the log, as far as it is known to be durable.
    pub(super) durable: Option<Bytes>,
    /// When to hand over again the record of a generation without members, which the log refused.
    /// Nobody was answered on its strength, so nothing else waits for it.
    pub(super) record_due: Option<Duration>,
    /// A record of the group is on its way: requests wait in `deferred`, timers stand still.
    ///
    /// That no request meets a group between two durable states is what makes its refusals
    /// durable (invariant REFUSE-DURABLE), and lets every settlement find the group as it left it.
    pub(super) is_settling: bool,
    pub(super) deferred: VecDeque<(ReplyTo, Request)>,
    /// When the coordinator will look at the timers; never later than the earliest of them.
    pub(super) wake: Option<Duration>,
    /// What the coordinator has counted of its memory.
    pub(super) counted_bytes: usize,
    pub(super) restarts: super::restarts::Restarts,
}

impl Group {
    pub(super) fn new(id: &str) -> Group {
        Group { id: id.to_owned(), ..Group::default() }
    }

    /// Takes the state that a record of the log describes. A group has the protocol of its last record.
    pub(super) fn restore(&mut self, value: GroupValue) {
        self.consumers = None;
        let protocol = value.protocol.clone().unwrap_or_default();
        self.state = if value.members.is_empty() { State::Empty } else { State::Stable };
        self.generation = value.generation;
        self.protocol_type = (!value.protocol_type.is_empty()).then_some(value.protocol_type);
        self.protocol = value.protocol;
        self.state_since_ms = value.state_since_ms;
        self.roster.members = map_of(
            value
                .members
                .into_iter()
                .map(|m| (m.member_id.clone(), Member::from_record(m, &protocol))),
        );
        self.roster.static_members = map_of(
            self.roster
                .members
                .values()
                .filter_map(|m| Some((m.group_instance_id.clone()?, m.id.clone()))),
        );
        self.roster.leader = value
            .leader
            .filter(|id| self.roster.members.contains_key(id))
            .or_else(|| self.roster.members.keys().next().cloned());
        // In the present version, whatever version was read.
        self.durable = Some(self.to_record(|m| m.assignment.clone()));
    }

    /// As [`Group::restore`] for a tombstone: members and generation are gone, offsets are not.
    pub(super) fn forget_members(&mut self) {
        let offsets = std::mem::take(&mut self.offsets);
        let in_transactions = std::mem::take(&mut self.in_transactions);
        *self = Group {
            offsets,
            in_transactions,
            pending_bytes: self.pending_bytes,
            ..Group::new(&self.id)
        };
    }

    /// A record of the classic protocol is durable.
    pub(super) fn recorded(&mut self, value: Bytes) {
        self.durable = Some(value);
        self.consumers = None;
    }

    /// The group goes on with the consumer protocol.
    pub(super) fn forget_classic(&mut self) {
        self.state = State::Empty;
        self.roster = Roster::default();
        self.rebalance = None;
        self.member_added = false;
        self.sync_deadline = None;
        self.record_due = None;
        self.generation = 0;
        self.protocol_type = None;
        self.protocol = None;
        self.state_since_ms = None;
        self.durable = None;
    }

    /// Whether it has no members.
    pub(super) fn is_empty(&self) -> bool {
        self.state == State::Empty
            && self.consumers.as_ref().is_none_or(|consumers| consumers.members.is_empty())
    }

    /// The group is deleted. Records about it that are under way keep their places, and requests
    /// that waited go on to find the group gone.
    pub(super) fn forget(&mut self) {
        let deferred = std::mem::take(&mut self.deferred);
        let wake = self.wake;
        self.forget_members();
        self.offsets.clear();
        self.deferred = deferred;
        self.wake = wake;
    }

    /// Nothing of it is in the log, on its way there, or in use.
    pub(super) fn is_vacant(&self) -> bool {
        self.state == State::Empty
            && self.roster.members.is_empty()
            && self.roster.pending_members.is_empty()
            && self.offsets.is_empty()
            && self.in_transactions.is_empty()
            && self.durable.is_none()
            && self.consumers.is_none()
            && self.record_due.is_none()
            && !self.is_settling
            && self.deferred.is_empty()
    }

    /// Whether a member that offers `protocols` could take part.
    pub(super) fn admits(&self, protocol_type: &str, protocols: &[JoinGroupProtocol]) -> bool {
        if self.roster.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|p| self.roster.members.values().all(|m| m.supports(&p.name)))
    }

    pub(super) fn add_member(&mut self, member: Member, protocol_type: &str) {
        if self.roster.members.is_empty() {
            self.protocol_type = Some(protocol_type.to_owned());
        }
        self.roster.leader.get_or_insert_with(|| member.id.clone());
        self.roster.pending_members.remove(&member.id);
        if let Some(instance) = &member.group_instance_id {
            self.roster.static_members.insert(instance.clone(), member.id.clone());
        }
        self.roster.members.insert(member.id.clone(), member);
    }

    /// The members as the leader is told of them.
    pub(super) fn joined_members(&self) -> Vec<JoinGroupMember> {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        self.roster.members.values().map(|m| m.as_joined(protocol)).collect()
    }

    /// The group as it would be recorded with these assignments.
    pub(super) fn to_record(&self, assignment: impl Fn(&Member) -> Bytes) -> Bytes {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        record::group_value(&GroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.roster.leader.clone(),
            state_since_ms: self.state_since_ms,
            members: self
                .roster
                .members
                .values()
                .map(|m| m.to_record(protocol, assignment(m)))
                .collect(),
        })
    }

    /// Topics its members read; `None` when that cannot be known.
    pub(super) fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if let Some(consumers) = self.present_consumers() {
            return Some(set_of(consumers.subscribed().into_iter().map(str::to_owned)));
        }
        if self.protocol_type.as_deref() != Some(CONSUMER_PROTOCOL_TYPE)
            || self.roster.members.is_empty()
        {
            return None;
        }
        let protocol = self.protocol.as_deref()?;
        let mut topics = BTreeSet::new();
        for member in self.roster.members.values() {
            topics.extend(record::subscribed_topics(member.metadata(protocol)?)?);
        }
        Some(topics)
    }

    /// The earliest of its timers.
    pub(super) fn earliest_timer(&self) -> Option<Duration> {
        let sessions = self.roster.members.values().filter_map(|m| m.session_deadline).min();
        let pending = self.roster.pending_members.values().copied().min();
        let rebalance = self.rebalance.map(|r| r.deadline);
        [sessions, pending, rebalance, self.sync_deadline, self.record_due, self.next_absence()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn listing(&self) -> ListedGroup {
        let consumers = self.present_consumers();
        let kind = consumers.map(|it| if it.is_share { "share" } else { CONSUMER_PROTOCOL_TYPE });
        ListedGroup {
            group_id: self.id.clone(),
            protocol_type: kind.or(self.protocol_type.as_deref()).unwrap_or_default().to_owned(),
            group_state: consumers.map_or(self.state.name(), Consumers::state).to_owned(),
            group_type: kind.unwrap_or("classic").to_owned(),
        }
    }

    pub(super) fn description(&self) -> DescribedGroup {
        let stable = self.state == State::Stable;
        let protocol = self.protocol.as_deref().filter(|_| stable).unwrap_or_default();
        let members = self.roster.members.values().map(|m| DescribedGroupMember {
            member_id: m.id.clone(),
            group_instance_id: m.group_instance_id.clone(),
            client_id: m.client_id.clone(),
            client_host: m.client_host.clone(),
            member_metadata: m.metadata(protocol).cloned().unwrap_or_default(),
            member_assignment: if stable { m.assignment.clone() } else { Bytes::new() },
        });
        DescribedGroup {
            group_id: self.id.clone(),
            group_state: self.state.name().to_owned(),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_data: protocol.to_owned(),
            members: members.collect(),
            ..Default::default()
        }
    }

    /// Checks what must hold between events.
    ///
    /// # Panics
    /// When it does not: a fault in this module.
    pub(super) fn validate(&self) {
        match self.state {
            State::Empty => {
                assert!(self.roster.members.is_empty(), "{}: empty with members", self.id)
            }
            State::PreparingRebalance => {}
            State::CompletingRebalance | State::Stable => {
                assert!(
                    !self.roster.members.is_empty(),
                    "{}: {:?} without members",
                    self.id,
                    self.state
                );
                assert!(self.protocol.is_some(), "{}: {:?} without protocol", self.id, self.state);
            }
            State::Dead => panic!("{}: a dead group is kept", self.id),
        }
        assert_eq!(
            self.rebalance.is_some(),
            self.state == State::PreparingRebalance,
            "{}: {:?} and its timer",
            self.id,
            self.state
        );
        let leads = self.roster.leader.as_ref().map(|id| self.roster.members.contains_key(id));
        assert_eq!(leads, (!self.roster.members.is_empty()).then_some(true), "{}: leader", self.id);
        for (instance, id) in &self.roster.static_members {
            let holder = self.roster.members.get(id).and_then(|m| m.group_instance_id.as_ref());
            assert_eq!(holder, Some(instance), "{}: instance {instance}", self.id);
        }
        for (id, member) in &self.roster.members {
            assert_eq!(id, &member.id);
            let may_wait_join = self.state == State::PreparingRebalance;
            let may_wait_sync = self.state == State::CompletingRebalance;
            assert!(may_wait_join || member.awaiting_join.is_none() || self.is_settling);
            assert!(may_wait_sync || member.awaiting_sync.is_none());
        }
        assert!(self.is_settling || self.deferred.is_empty(), "{}: forgotten requests", self.id);
        if let Some(consumers) = &self.consumers {
            assert!(self.durable.is_none(), "{}: two protocols", self.id);
            let present = self.present_consumers().into_iter().flat_map(|it| it.members.keys());
            assert!(present.eq(self.presences.keys()), "{}: presences", self.id);
            consumers.validate();
        }
        if !self.is_settling
            && self.record_due.is_none()
            && matches!(self.state, State::Stable | State::Empty)
            && let Some(durable) = &self.durable
        {
            let present = self.to_record(|m| m.assignment.clone());
            assert!(present == durable, "{}: state is not what the log says", self.id);
        }
    }
}
