//! Sync, heartbeat, leave, and the timers of members.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thetis_types::map_of;

use super::message::{ReplyTo, Response, State};
use super::outbox::Pending;
use super::settings::GROUP_RECORD_BYTES_MAX;
use super::state::{Group, Turn};
use crate::wire::{
    ErrorCode, HeartbeatRequest, LeaveGroupRequest, LeaveGroupResponse, SyncGroupAssignment,
    SyncGroupRequest, SyncGroupResponse,
};

impl Group {
    pub(super) fn sync(&mut self, turn: &mut Turn<'_>, to: ReplyTo, sync: SyncGroupRequest) {
        if self.has_consumers() {
            return self.sync_consumers(turn, to, &sync);
        }
        let in_time = match self.state {
            State::Empty | State::Dead => Err(ErrorCode::UnknownMemberId),
            State::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            State::CompletingRebalance | State::Stable => Ok(()),
        };
        let checked = self.check_sync(&sync).and(in_time);
        if let Err(code) = checked {
            turn.outbox.reply(to, Response::Sync(code.into()));
            return;
        }
        self.roster.pending_sync.remove(&sync.member_id);
        let stable = self.state == State::Stable;
        let Some(member) = self.roster.members.get_mut(&sync.member_id) else { return };
        if stable {
            member.touch(turn.now.monotonic);
            let assignment = member.assignment.clone();
            turn.outbox.reply(to, self.synced(assignment));
            return;
        }
        if let Some(superseded) = member.awaiting_sync.replace(to) {
            turn.outbox.reply(superseded, Response::Sync(ErrorCode::RebalanceInProgress.into()));
        }
        if self.roster.is_leader(&sync.member_id) {
            self.assign(turn, sync.assignments);
        }
    }

    fn check_sync(&self, sync: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.roster.check_member(&sync.member_id, sync.group_instance_id.as_deref())?;
        if sync.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        let differs = |said: &Option<String>, is: &Option<String>| said.is_some() && said != is;
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol_name, &self.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Records the leader's assignment. Members it left out get an empty one; ids it made up are
    /// dropped.
    fn assign(&mut self, turn: &mut Turn<'_>, assignments: Vec<SyncGroupAssignment>) {
        let assignments: BTreeMap<String, Bytes> = map_of(
            assignments
                .into_iter()
                .filter(|it| self.roster.members.contains_key(&it.member_id))
                .map(|it| (it.member_id, Bytes::copy_from_slice(&it.assignment))),
        );
        let bytes: usize = assignments.values().map(Bytes::len).sum();
        let value = (bytes <= GROUP_RECORD_BYTES_MAX)
            .then(|| self.to_record(|m| assignments.get(&m.id).cloned().unwrap_or_default()))
            .filter(|value| value.len() <= GROUP_RECORD_BYTES_MAX);
        let Some(value) = value else {
            self.assignment_failed(turn, ErrorCode::UnknownServerError);
            return;
        };
        let group_id = self.id.clone();
        let pending = Pending::Assignment { group_id, value: value.clone(), assignments };
        self.persist_group(turn, value, pending);
    }

    /// The assignment is durable: the group is stable, and those who wait get their part.
    pub(super) fn assigned(
        &mut self,
        turn: &mut Turn<'_>,
        mut assignments: BTreeMap<String, Bytes>,
    ) {
        self.state = State::Stable;
        let mut responses = Vec::new();
        for member in self.roster.members.values_mut() {
            member.assignment = assignments.remove(&member.id).unwrap_or_default();
            if let Some(to) = member.awaiting_sync.take() {
                member.touch(turn.now.monotonic);
                responses.push((to, member.assignment.clone()));
            }
        }
        for (to, assignment) in responses {
            turn.outbox.reply(to, self.synced(assignment));
        }
    }

    /// The assignment could not be recorded: everybody joins anew.
    pub(super) fn assignment_failed(&mut self, turn: &mut Turn<'_>, code: ErrorCode) {
        self.roster.fail_waiting_syncs(turn, code);
        self.prepare_rebalance(turn);
    }

    fn synced(&self, assignment: Bytes) -> Response {
        Response::Sync(SyncGroupResponse {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            assignment,
            ..Default::default()
        })
    }

    pub(super) fn heartbeat(&mut self, turn: &mut Turn<'_>, to: ReplyTo, beat: &HeartbeatRequest) {
        self.downgrade(turn);
        if self.has_consumers() {
            return self.heartbeat_consumers(turn, to, beat);
        }
        let checked = self.roster.check_member(&beat.member_id, beat.group_instance_id.as_deref());
        let code = match checked {
            Err(code) => code,
            Ok(()) if beat.generation_id != self.generation => ErrorCode::IllegalGeneration,
            Ok(()) => {
                self.roster.touch(turn, &beat.member_id);
                match self.state {
                    State::PreparingRebalance => ErrorCode::RebalanceInProgress,
                    State::CompletingRebalance | State::Stable => ErrorCode::None,
                    State::Empty | State::Dead => ErrorCode::UnknownMemberId,
                }
            }
        };
        turn.outbox.reply(to, Response::Heartbeat(code));
    }

    pub(super) fn leave(&mut self, turn: &mut Turn<'_>, to: ReplyTo, leave: LeaveGroupRequest) {
        if self.has_consumers() {
            return self.leave_consumers(turn, to, leave);
        }
        let mut members = Vec::with_capacity(leave.members.len());
        for identity in leave.members {
            let code = match self.roster.find_leaving(&identity) {
                Ok(member_id) => {
                    self.take_leaving(turn, &member_id);
                    ErrorCode::None
                }
                Err(code) => code,
            };
            members.push(identity.left(code));
        }
        // Drawn once for the whole batch: with a member's leaving taken by itself, the last but
        // one could end a rebalance that the last is about to disturb.
        self.complete_join_if_all_joined(turn);
        turn.outbox
            .reply(to, Response::Leave(LeaveGroupResponse { members, ..Default::default() }));
    }

    fn take_leaving(&mut self, turn: &mut Turn<'_>, member_id: &str) {
        if self.roster.pending_members.remove(member_id).is_some() {
            return;
        }
        self.roster.answer_waiting(turn, member_id, ErrorCode::UnknownMemberId);
        self.roster.take_member(member_id);
        if matches!(self.state, State::Stable | State::CompletingRebalance) {
            self.prepare_rebalance(turn);
        }
    }

    /// Fires the timers that are due, until a record of the group is under way.
    pub(super) fn fire_timers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let due = |deadline: Option<Duration>| deadline.is_some_and(|at| at <= now);
        self.roster.pending_members.retain(|_, lapses| *lapses > now);
        self.complete_join_if_all_joined(turn);
        self.remove_absent(turn);

        let silent: Vec<String> = self
            .roster
            .members
            .values()
            .filter(|m| due(m.session_deadline))
            .map(|m| m.id.clone())
            .collect();
        for member_id in silent {
            if self.is_settling {
                return;
            }
            let Some(member) = self.roster.members.get_mut(&member_id) else { continue };
            let waits_for_us = member.awaiting_join.is_some() || member.awaiting_sync.is_some();
            if !due(member.session_deadline) {
                // An earlier one's end completed the rebalance, which started this one's session.
            } else if waits_for_us && !member.is_new {
                // It cannot speak before we do; its session starts anew with our response.
                member.session_deadline = None;
            } else {
                self.expel(turn, &member_id, ErrorCode::UnknownMemberId);
            }
        }
        if !self.is_settling && due(self.rebalance.map(|r| r.deadline)) {
            self.rebalance_due(turn);
        }
        if !self.is_settling && due(self.record_due) {
            self.record_due = None;
            self.record_emptied(turn);
        }
        if !self.is_settling && due(self.sync_deadline) {
            self.sync_deadline = None;
            let late: Vec<String> = self.roster.pending_sync.iter().cloned().collect();
            for member_id in &late {
                self.roster.answer_waiting(turn, member_id, ErrorCode::UnknownMemberId);
                self.roster.take_member(member_id);
            }
            if !late.is_empty() {
                self.prepare_rebalance(turn);
                self.complete_join_if_all_joined(turn);
            }
        }
    }
}
