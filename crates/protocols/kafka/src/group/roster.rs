//! The members of a group of the classic protocol, and their leader. The group decides when it rebalances.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use thetis_types::set_of;

use super::member::{Member, timeout};
use super::message::{Join, ReplyTo, Response};
use super::state::Turn;
use crate::wire::{ErrorCode, JoinGroupProtocol, LeavingMember};

/// Who belongs to a group, or is about to.
#[derive(Debug, Default)]
pub(super) struct Roster {
    pub(super) leader: Option<String>,
    pub(super) members: BTreeMap<String, Member>,
    /// Instance id to member id; exactly the members that have one.
    pub(super) static_members: BTreeMap<String, String>,
    /// Ids given out but not yet joined with, and when they lapse.
    pub(super) pending_members: BTreeMap<String, Duration>,
    /// Members that have joined the generation but not yet synced.
    pub(super) pending_sync: BTreeSet<String>,
}

impl Roster {
    pub(super) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    /// Whether `member_id` is a member and, if it names an instance, the one that holds it.
    pub(super) fn check_member(
        &self,
        member_id: &str,
        group_instance_id: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance) = group_instance_id {
            match self.static_members.get(instance) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(holder) if holder != member_id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    pub(super) fn awaiting_join_count(&self) -> usize {
        self.members.values().filter(|m| m.awaiting_join.is_some()).count()
    }

    /// Longest rebalance timeout of its members.
    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|m| m.rebalance_timeout).max().unwrap_or_default()
    }

    /// The protocol with the most votes among those all members support; of equals, the one the
    /// leader wants most. `None` without members.
    pub(super) fn select_protocol(&self) -> Option<String> {
        let leader = self.members.get(self.leader.as_deref()?)?;
        let candidates: BTreeSet<&str> = set_of(
            leader
                .protocols
                .iter()
                .map(|p| p.name.as_str())
                .filter(|name| self.members.values().all(|m| m.supports(name))),
        );
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for vote in self.members.values().filter_map(|m| m.vote(&candidates)) {
            *votes.entry(vote).or_default() += 1;
        }
        let most = votes.values().max()?;
        let wanted = leader.protocols.iter().find(|p| votes.get(p.name.as_str()) == Some(most))?;
        Some(wanted.name.clone())
    }

    /// Takes a member out; another leads if it was the leader. The caller answers what it awaited.
    pub(super) fn take_member(&mut self, member_id: &str) -> Option<Member> {
        let member = self.members.remove(member_id)?;
        if let Some(instance) = &member.group_instance_id {
            self.static_members.remove(instance);
        }
        self.pending_sync.remove(member_id);
        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }
        Some(member)
    }

    /// Gives a static member a new id, and with it the leadership if it had that.
    pub(super) fn rename_member(&mut self, from: &str, to: &str) {
        let was_leader = self.is_leader(from);
        let was_pending_sync = self.pending_sync.contains(from);
        let Some(mut member) = self.take_member(from) else { return };
        to.clone_into(&mut member.id);
        if let Some(instance) = &member.group_instance_id {
            self.static_members.insert(instance.clone(), to.to_owned());
        }
        self.members.insert(to.to_owned(), member);
        if was_leader {
            self.leader = Some(to.to_owned());
        }
        if was_pending_sync {
            self.pending_sync.insert(to.to_owned());
        }
    }

    /// Takes over what a member says of itself in a join, and whom to answer. An earlier join of
    /// the same member that still waits is answered: its sender has given it up.
    pub(super) fn update_member(
        &mut self,
        turn: &mut Turn<'_>,
        member_id: &str,
        join: &Join,
        awaiting_join: Option<ReplyTo>,
    ) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        member.protocols = detached(&join.protocols);
        member.session_timeout = timeout(join.session_timeout_ms);
        member.rebalance_timeout = rebalance_timeout(join);
        if let Some(superseded) = std::mem::replace(&mut member.awaiting_join, awaiting_join) {
            let response = Response::refused_join(ErrorCode::RebalanceInProgress, member_id);
            turn.outbox.reply(superseded, response);
        }
    }

    /// Puts a static member back as it was before its return, which the log did not take.
    pub(super) fn undo_static_rejoin(
        &mut self,
        member_id: &str,
        before: Member,
        leader_before: Option<String>,
    ) {
        let holder = before.id.clone();
        self.rename_member(member_id, &holder);
        self.members.insert(holder, before);
        self.leader = leader_before;
    }

    /// Answers whatever a member waits for with an error.
    pub(super) fn answer_waiting(&mut self, turn: &mut Turn<'_>, member_id: &str, code: ErrorCode) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        if let Some(to) = member.awaiting_join.take() {
            turn.outbox.reply(to, Response::refused_join(code, member_id));
        }
        if let Some(to) = member.awaiting_sync.take() {
            turn.outbox.reply(to, Response::Sync(code.into()));
        }
    }

    pub(super) fn fail_waiting_syncs(&mut self, turn: &mut Turn<'_>, code: ErrorCode) {
        for member in self.members.values_mut() {
            if let Some(to) = member.awaiting_sync.take() {
                turn.outbox.reply(to, Response::Sync(code.into()));
                member.touch(turn.now.monotonic);
            }
        }
    }

    /// Makes sure that the leader is one of those who have joined; false when nobody has.
    pub(super) fn elect_joined_leader(&mut self) -> bool {
        let joined = |m: &&Member| m.awaiting_join.is_some();
        let leader = self.leader.as_ref().and_then(|id| self.members.get(id)).filter(joined);
        let leader = leader.or_else(|| self.members.values().find(joined)).map(|m| m.id.clone());
        let elected = leader.is_some();
        if elected {
            self.leader = leader;
        }
        elected
    }

    /// Starts a member's session anew.
    pub(super) fn touch(&mut self, turn: &Turn<'_>, member_id: &str) {
        if let Some(member) = self.members.get_mut(member_id) {
            member.touch(turn.now.monotonic);
        }
    }

    /// The id of a member that leaves. An operator names a static member by instance id alone.
    pub(super) fn find_leaving(&self, identity: &LeavingMember) -> Result<String, ErrorCode> {
        let instance = identity.group_instance_id.as_deref();
        if identity.member_id.is_empty() {
            let holder = instance.and_then(|i| self.static_members.get(i));
            return holder.cloned().ok_or(ErrorCode::UnknownMemberId);
        }
        if !self.pending_members.contains_key(&identity.member_id) {
            self.check_member(&identity.member_id, instance)?;
        }
        Ok(identity.member_id.clone())
    }
}

/// SUBTLE: the bytes of a request are slices of its frame; kept as they are, a member would hold
/// the whole frame in memory.
pub(super) fn detached(protocols: &[JoinGroupProtocol]) -> Vec<JoinGroupProtocol> {
    let detach = |p: &JoinGroupProtocol| JoinGroupProtocol {
        name: p.name.clone(),
        metadata: Bytes::copy_from_slice(&p.metadata),
    };
    protocols.iter().map(detach).collect()
}

pub(super) fn rebalance_timeout(join: &Join) -> Duration {
    let given = join.rebalance_timeout_ms;
    timeout(if given < 0 { join.session_timeout_ms } else { given })
}
