//! Joining, and the rebalance from its beginning to the next generation.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use thetis_types::clock::Entropy;
use thetis_types::set_of;

use super::member::{Member, clipped, timeout};
use super::message::{Join, Record, ReplyTo, Response, State};
use super::outbox::{Pending, StaticRejoin};
use super::record;
use super::roster::{detached, rebalance_timeout};
use super::settings::{
    GROUP_ID_BYTES_MAX, GROUP_RECORD_BYTES_MAX, INSTANCE_ID_BYTES_MAX, NEW_MEMBER_JOIN_TIMEOUT,
    PROTOCOLS_PER_MEMBER_MAX, Settings,
};
use super::state::{Group, Rebalance, Turn};
use crate::wire::{ErrorCode, JoinGroupResponse};

/// Checks what can be said of a join without its group.
pub(super) fn check(join: &Join, settings: &Settings) -> Result<(), ErrorCode> {
    if join.group_id.is_empty() || join.group_id.len() > GROUP_ID_BYTES_MAX {
        return Err(ErrorCode::InvalidGroupId);
    }
    let bounds = settings.session_timeout_ms_min..=settings.session_timeout_ms_max;
    if !bounds.contains(&join.session_timeout_ms) {
        return Err(ErrorCode::InvalidSessionTimeout);
    }
    let mut names = BTreeSet::new();
    let text_max = i16::MAX as usize;
    let fits = join.protocol_type.len() <= text_max
        && join.protocols.len() <= PROTOCOLS_PER_MEMBER_MAX
        && join.protocols.iter().all(|p| p.name.len() <= text_max && names.insert(&p.name));
    if !fits {
        return Err(ErrorCode::InconsistentGroupProtocol);
    }
    let bytes: usize = join.protocols.iter().map(|p| p.metadata.len()).sum();
    if bytes > GROUP_RECORD_BYTES_MAX {
        return Err(ErrorCode::UnknownServerError);
    }
    let instance_bytes = join.group_instance_id.as_ref().map_or(1, String::len);
    if instance_bytes == 0 || instance_bytes > INSTANCE_ID_BYTES_MAX {
        return Err(ErrorCode::UnknownMemberId);
    }
    Ok(())
}

impl Group {
    /// Handles a join that passed [`check`].
    pub(super) fn join(&mut self, turn: &mut Turn<'_>, to: ReplyTo, join: Join) {
        if self.is_share() {
            let response =
                Response::refused_join(ErrorCode::InconsistentGroupProtocol, &join.member_id);
            return turn.outbox.reply(to, response);
        }
        if self.has_consumers() {
            return self.join_consumers(turn, to, join);
        }
        let refused = if !self.has_room_for(&join.member_id, turn.settings) {
            let held = self.roster.members.contains_key(&join.member_id);
            if held {
                self.expel(turn, &join.member_id, ErrorCode::GroupMaxSizeReached);
            }
            Some((ErrorCode::GroupMaxSizeReached, ""))
        } else if !self.admits(&join.protocol_type, &join.protocols) {
            Some((ErrorCode::InconsistentGroupProtocol, join.member_id.as_str()))
        } else {
            None
        };
        if let Some((code, member_id)) = refused {
            turn.outbox.reply(to, Response::refused_join(code, member_id));
        } else if join.member_id.is_empty() {
            self.join_unknown(turn, to, join);
        } else {
            self.join_known(turn, to, join);
        }
        self.complete_join_if_all_joined(turn);
    }

    /// Whether the size limit admits this join. While members rejoin, those who wait count, so
    /// that a limit that was lowered throws out those who come last.
    fn has_room_for(&self, member_id: &str, settings: &Settings) -> bool {
        let member = self.roster.members.get(member_id);
        match self.state {
            State::Empty | State::Dead => true,
            State::PreparingRebalance => {
                member.is_some_and(|m| m.awaiting_join.is_some())
                    || self.roster.awaiting_join_count() < settings.group_size_max
            }
            State::CompletingRebalance | State::Stable => {
                member.is_some() || self.roster.members.len() < settings.group_size_max
            }
        }
    }

    fn join_unknown(&mut self, turn: &mut Turn<'_>, to: ReplyTo, join: Join) {
        let named = join.group_instance_id.as_deref().unwrap_or(&join.client_id);
        let member_id = new_member_id(named, turn.entropy);
        let holder =
            join.group_instance_id.as_ref().and_then(|i| self.roster.static_members.get(i));
        if let Some(holder) = holder.cloned() {
            self.replace_static_member(turn, to, join, holder, member_id);
        } else if join.requires_known_member_id && join.group_instance_id.is_none() {
            let refused = if self.roster.pending_members.len() < turn.settings.group_size_max {
                let lapses = turn.now.monotonic + timeout(join.session_timeout_ms);
                self.roster.pending_members.insert(member_id.clone(), lapses);
                Response::refused_join(ErrorCode::MemberIdRequired, &member_id)
            } else {
                Response::refused_join(ErrorCode::CoordinatorLoadInProgress, "")
            };
            turn.outbox.reply(to, refused);
        } else {
            self.add_and_rebalance(turn, to, join, member_id);
        }
    }

    fn join_known(&mut self, turn: &mut Turn<'_>, to: ReplyTo, join: Join) {
        let member_id = join.member_id.clone();
        if self.roster.pending_members.contains_key(&member_id) && join.group_instance_id.is_none()
        {
            self.add_and_rebalance(turn, to, join, member_id);
            return;
        }
        if let Err(code) = self.roster.check_member(&member_id, join.group_instance_id.as_deref()) {
            turn.outbox.reply(to, Response::refused_join(code, &member_id));
            return;
        }
        let unchanged =
            self.roster.members.get(&member_id).is_some_and(|m| m.protocols == join.protocols);
        let answered_from_present = match self.state {
            State::CompletingRebalance => unchanged,
            // The leader joins anew to have partitions assigned again, for a reason of its own.
            State::Stable => unchanged && !self.roster.is_leader(&member_id),
            State::PreparingRebalance | State::Empty | State::Dead => false,
        };
        if answered_from_present {
            let response = Response::Join(self.joined(&member_id));
            turn.outbox.reply(to, response);
        } else {
            self.roster.update_member(turn, &member_id, &join, Some(to));
            self.prepare_rebalance(turn);
        }
    }

    /// The response to a member of the present generation.
    pub(super) fn joined(&self, member_id: &str) -> JoinGroupResponse {
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.roster.leader.clone().unwrap_or_default(),
            member_id: member_id.to_owned(),
            members: if self.roster.is_leader(member_id) {
                self.joined_members()
            } else {
                Vec::new()
            },
            ..Default::default()
        }
    }

    fn add_and_rebalance(
        &mut self,
        turn: &mut Turn<'_>,
        to: ReplyTo,
        join: Join,
        member_id: String,
    ) {
        if self.state == State::PreparingRebalance && self.generation == 0 {
            self.member_added = true;
        }
        let member = Member {
            id: member_id,
            client_id: clipped(&join.client_id),
            client_host: clipped(&join.client_host),
            session_timeout: timeout(join.session_timeout_ms),
            rebalance_timeout: rebalance_timeout(&join),
            protocols: detached(&join.protocols),
            assignment: Bytes::new(),
            is_new: true,
            awaiting_join: Some(to),
            awaiting_sync: None,
            session_deadline: Some(turn.now.monotonic + NEW_MEMBER_JOIN_TIMEOUT),
            group_instance_id: join.group_instance_id,
        };
        // An empty group keeps the type of its past members; the delay for it is still the
        // initial one, so the state is looked at before the member is in.
        let was_empty = self.state == State::Empty;
        self.add_member(member, &join.protocol_type);
        if was_empty {
            self.begin_initial_rebalance(turn);
        } else {
            self.prepare_rebalance(turn);
        }
    }

    /// A static member without id comes back: it takes the place of the one that holds its
    /// instance id, which is fenced.
    fn replace_static_member(
        &mut self,
        turn: &mut Turn<'_>,
        to: ReplyTo,
        join: Join,
        holder: String,
        member_id: String,
    ) {
        let leader_before = self.roster.leader.clone();
        self.roster.answer_waiting(turn, &holder, ErrorCode::FencedInstanceId);
        let Some(before) = self.roster.members.get(&holder).cloned() else { return };
        self.roster.rename_member(&holder, &member_id);
        // In a stable group the response goes out when the new id is durable, not by a rebalance.
        self.roster.update_member(turn, &member_id, &join, None);
        if let Some(member) = self.roster.members.get_mut(&member_id) {
            member.client_id = clipped(&join.client_id);
            member.client_host = clipped(&join.client_host);
            member.touch(turn.now.monotonic);
        }
        if self.state == State::Stable && self.roster.select_protocol() == self.protocol {
            let value = self.to_record(|m| m.assignment.clone());
            if value.len() > GROUP_RECORD_BYTES_MAX {
                self.roster.undo_static_rejoin(&member_id, before, leader_before);
                let response = Response::refused_join(ErrorCode::UnknownServerError, "");
                turn.outbox.reply(to, response);
                return;
            }
            let rejoin = StaticRejoin {
                group_id: self.id.clone(),
                value: value.clone(),
                reply_to: to,
                before,
                member_id,
                leader_before,
                can_skip_assignment: join.can_skip_assignment,
            };
            self.persist_group(turn, value, Pending::StaticRejoin(Box::new(rejoin)));
            return;
        }
        if let Some(member) = self.roster.members.get_mut(&member_id) {
            member.awaiting_join = Some(to);
        }
        self.prepare_rebalance(turn);
    }

    /// Answers a static member whose return to a stable group is durable.
    pub(super) fn static_rejoined(&mut self, turn: &mut Turn<'_>, rejoin: StaticRejoin) {
        let mut response = self.joined(&rejoin.member_id);
        if rejoin.can_skip_assignment {
            response.skip_assignment = self.roster.is_leader(&rejoin.member_id);
        } else {
            // A client that does not know the field must not take itself for the leader: it would
            // assign, and a stable group would not hand that on. The old id is nobody's any more.
            response.leader = rejoin.leader_before.unwrap_or_default();
            response.members = Vec::new();
        }
        turn.outbox.reply(rejoin.reply_to, Response::Join(response));
    }

    /// Hands a value of the group to the log; until it settles the group stands still.
    pub(super) fn persist_group(&mut self, turn: &mut Turn<'_>, value: Bytes, pending: Pending) {
        assert!(!self.is_settling, "{}: two records of one group under way", self.id);
        self.is_settling = true;
        let removal = |consumers| super::consumers::record::removal(&self.id, consumers);
        let mut records: Vec<Record> = self.consumers.iter().flat_map(removal).collect();
        records.push(Record { key: record::group_key(&self.id), value: Some(value) });
        turn.outbox.persist(records, pending);
    }

    /// Removes a member, and draws the consequence: a rebalance, or the end of one.
    pub(super) fn expel(&mut self, turn: &mut Turn<'_>, member_id: &str, code: ErrorCode) {
        self.roster.answer_waiting(turn, member_id, code);
        if self.roster.take_member(member_id).is_none() {
            return;
        }
        match self.state {
            State::Stable | State::CompletingRebalance => self.prepare_rebalance(turn),
            State::PreparingRebalance => {}
            State::Empty | State::Dead => unreachable!("a member was in it"),
        }
        self.complete_join_if_all_joined(turn);
    }

    fn begin_initial_rebalance(&mut self, turn: &mut Turn<'_>) {
        // The record of the next generation takes its place.
        self.record_due = None;
        let delay = turn.settings.initial_rebalance_delay;
        self.rebalance = Some(Rebalance {
            since: turn.now.monotonic,
            deadline: turn.now.monotonic + delay,
            extendable_by: Some(self.roster.rebalance_timeout().saturating_sub(delay)),
        });
        self.state = State::PreparingRebalance;
    }

    /// Begins a rebalance unless one is under way.
    pub(super) fn prepare_rebalance(&mut self, turn: &mut Turn<'_>) {
        if self.state == State::PreparingRebalance {
            return;
        }
        self.roster.fail_waiting_syncs(turn, ErrorCode::RebalanceInProgress);
        self.roster.pending_sync.clear();
        self.sync_deadline = None;
        let deadline = turn.now.monotonic + self.roster.rebalance_timeout();
        self.rebalance =
            Some(Rebalance { since: turn.now.monotonic, deadline, extendable_by: None });
        self.state = State::PreparingRebalance;
    }

    /// Ends the rebalance when there is nobody left to wait for.
    pub(super) fn complete_join_if_all_joined(&mut self, turn: &mut Turn<'_>) {
        let waits_for_members = self.rebalance.is_some_and(|r| r.extendable_by.is_none());
        let all_joined = self.roster.awaiting_join_count() == self.roster.members.len();
        if waits_for_members && all_joined && self.roster.pending_members.is_empty() {
            self.complete_join(turn);
        }
    }

    /// The rebalance's timer is due.
    pub(super) fn rebalance_due(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        if let Some(Rebalance { extendable_by: Some(rest), .. }) = self.rebalance
            && self.member_added
            && !rest.is_zero()
        {
            self.member_added = false;
            let delay = turn.settings.initial_rebalance_delay.min(rest);
            self.rebalance = Some(Rebalance {
                since: turn.now.monotonic,
                deadline: now + delay,
                extendable_by: Some(rest.saturating_sub(delay)),
            });
            return;
        }
        self.complete_join(turn);
    }

    /// Leaves behind the dynamic members that have not joined, and begins the next generation.
    fn complete_join(&mut self, turn: &mut Turn<'_>) {
        let absent: Vec<String> = self
            .roster
            .members
            .values()
            .filter(|m| m.awaiting_join.is_none() && m.group_instance_id.is_none())
            .map(|m| m.id.clone())
            .collect();
        for member_id in absent {
            self.roster.take_member(&member_id);
        }
        if !self.roster.members.is_empty() && !self.roster.elect_joined_leader() {
            // Only static members, none of them back: wait on, until they come or their sessions end.
            let deadline =
                turn.now.monotonic + self.roster.rebalance_timeout().max(MIN_REBALANCE_WAIT);
            self.rebalance =
                Some(Rebalance { since: turn.now.monotonic, deadline, extendable_by: None });
            return;
        }
        self.rebalance = None;
        self.member_added = false;
        self.roster.pending_sync.clear();
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.state_since_ms = Some(turn.now.wall_ms);
        self.protocol = self.roster.select_protocol();
        if self.roster.members.is_empty() {
            self.state = State::Empty;
            self.record_emptied(turn);
            return;
        }
        self.state = State::CompletingRebalance;
        let wait = self.roster.rebalance_timeout().max(MIN_REBALANCE_WAIT);
        self.sync_deadline = Some(turn.now.monotonic + wait);
        self.roster.pending_sync = set_of(self.roster.members.keys().cloned());
        let responses: Vec<(ReplyTo, JoinGroupResponse)> = self
            .roster
            .members
            .values()
            .filter_map(|m| Some((m.awaiting_join?, self.joined(&m.id))))
            .collect();
        for member in self.roster.members.values_mut() {
            member.awaiting_join = None;
            member.is_new = false;
            member.touch(turn.now.monotonic);
        }
        for (to, response) in responses {
            turn.outbox.reply(to, Response::Join(response));
        }
    }

    /// Records a generation without members.
    pub(super) fn record_emptied(&mut self, turn: &mut Turn<'_>) {
        assert!(self.state == State::Empty, "{}: {:?}", self.id, self.state);
        let value = self.to_record(|_| Bytes::new());
        let pending = Pending::Emptied { group_id: self.id.clone(), value: value.clone() };
        self.persist_group(turn, value, pending);
    }
}

/// Shortest wait for static members that are all away, and for members that are to sync, which some clients give no time
/// at all. A timer would always be due.
pub(super) const MIN_REBALANCE_WAIT: Duration = Duration::from_secs(1);

/// The client's or the instance's name, for people, and 122 random bits in the shape of a UUID.
pub(super) fn new_member_id(named: &str, entropy: &dyn Entropy) -> String {
    let (high, low) = (entropy.next_u64(), entropy.next_u64());
    let random = (u128::from(high) << 64) | u128::from(low);
    let version = random & !(0xf << 76) & !(0x3 << 62) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{version:032x}");
    format!(
        "{}-{}-{}-{}-{}-{}",
        clipped(named),
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..]
    )
}
