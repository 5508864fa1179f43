//! Groups with members of both protocols, as during a rolling upgrade or downgrade of their consumers.
//!
//! ```text
//!                  a member of the consumer protocol joins
//!  classic group ------------------------------------------> group of the consumer protocol
//!                <------------------------------------------
//!                  only classic members are left, in one epoch
//! ```
//!
//! In a group of the consumer protocol the server assigns for classic members, too. Their generation is their epoch. A
//! heartbeat tells a member to join again, the join takes it one step towards the target, and the sync fetches the result.

use std::sync::Arc;

use bytes::Bytes;
use thetis_types::set_of;

use super::consumers::{Classic, Consumer, Consumers, Share, Topics};
use super::embedded::{Assignment, Named, Subscription};
use super::join::new_member_id;
use super::member::{Member, milliseconds, timeout};
use super::message::{ConsumerHeartbeat, Join, ReplyTo, Response, State};
use super::presence::{Heard, Rebalancing, Seen};
use super::roster::{detached, rebalance_timeout};
use super::state::{CONSUMER_PROTOCOL_TYPE, Group, Turn};
use crate::wire::{
    ErrorCode, HeartbeatRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    SyncGroupRequest, SyncGroupResponse,
};

/// Assignors whose members can do without the user data of an assignment, which the server does not make.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl Group {
    /// Whether classic requests are answered by this module.
    pub(super) fn has_consumers(&self) -> bool {
        self.present_consumers().is_some_and(|consumers| !consumers.members.is_empty())
    }

    /// The classic members with their partitions, as a group of the consumer protocol; `None` if the server cannot assign for
    /// them.
    pub(super) fn upgraded(&self, topics: &dyn Topics) -> Option<Consumers> {
        if !self.roster.members.is_empty()
            && self.protocol_type.as_deref() != Some(CONSUMER_PROTOCOL_TYPE)
        {
            return None;
        }
        let is_standard =
            self.protocol.as_deref().is_some_and(|it| STANDARD_ASSIGNORS.contains(&it));
        let mut members = Vec::new();
        // A new member has no partitions and may not know its id. It joins again.
        for member in self.roster.members.values().filter(|member| !member.is_new) {
            let subscription = Subscription::read(&member.protocols.first()?.metadata)?;
            let assignment = Assignment::read(&member.assignment)
                .filter(|it| is_standard || !it.has_user_data)?;
            let consumer = Consumer {
                epoch: self.generation,
                previous_epoch: self.generation,
                group_instance_id: member.group_instance_id.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                rebalance_timeout_ms: milliseconds(member.rebalance_timeout),
                topics: set_of(subscription.topics),
                assigned: by_id(assignment.partitions, topics),
                // A cooperative member may still read what it had before this assignment.
                revoking: by_id(subscription.owned, topics),
                classic: Some(Classic {
                    session_timeout_ms: milliseconds(member.session_timeout),
                    protocols: member.protocols.clone(),
                }),
                ..Consumer::default()
            };
            members.push((member.id.clone(), consumer));
        }
        Some(Consumers::of(self.generation, members))
    }

    /// Goes back to the classic protocol if only its members are left and they agree on a generation. They rebalance, to have
    /// a leader and their own assignor again.
    ///
    /// CRASH(@H): nothing is written before that rebalance ends.
    pub(super) fn downgrade(&mut self, turn: &mut Turn<'_>) {
        let Some(consumers) = self.present_consumers() else { return };
        let Some(generation) = consumers.members.values().next().map(|it| it.epoch) else { return };
        if !consumers.members.values().all(|it| it.classic.is_some() && it.epoch == generation) {
            return;
        }
        let members = consumers.members.iter().filter_map(|(id, member)| {
            let classic = member.classic.as_ref()?;
            Some(Member {
                id: id.clone(),
                group_instance_id: member.group_instance_id.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                session_timeout: member.session_timeout(),
                rebalance_timeout: timeout(member.rebalance_timeout_ms),
                protocols: classic.protocols.clone(),
                assignment: assignment_of(member, turn.topics),
                session_deadline: Some(turn.now.monotonic + member.session_timeout()),
                ..Member::default()
            })
        });
        for member in members.collect::<Vec<_>>() {
            self.add_member(member, CONSUMER_PROTOCOL_TYPE);
        }
        self.presences.clear();
        self.generation = generation;
        self.protocol = self.roster.select_protocol();
        self.state = State::Stable;
        self.prepare_rebalance(turn);
    }

    pub(super) fn join_consumers(&mut self, turn: &mut Turn<'_>, to: ReplyTo, mut join: Join) {
        let is_first = join.member_id.is_empty();
        let mut next = self.consumers.clone().unwrap_or_default();
        let known_as = join.member_id.clone();
        let refusal = |code| Response::refused_join(code, &known_as);
        if is_first {
            let named = join.group_instance_id.as_deref().unwrap_or(&join.client_id);
            join.member_id = new_member_id(named, turn.entropy);
        }
        let Some(beat) = as_heartbeat(&join, turn.topics) else {
            return turn.outbox.reply(to, refusal(ErrorCode::InconsistentGroupProtocol));
        };
        if is_first && join.requires_known_member_id && join.group_instance_id.is_none() {
            let response = Response::refused_join(ErrorCode::MemberIdRequired, &join.member_id);
            return turn.outbox.reply(to, response);
        }
        let classic = Classic {
            session_timeout_ms: join.session_timeout_ms,
            protocols: detached(&join.protocols),
        };
        let protocol = classic.protocol();
        if let Err(code) = next.hear_classic(&beat, classic, is_first, turn.settings.group_size_max)
        {
            return turn.outbox.reply(to, refusal(code));
        }
        next.retarget(turn.topics);
        // Without a leader, no member assigns.
        let response = Response::Join(JoinGroupResponse {
            generation_id: next.response(&beat).epoch,
            protocol_type: Some(join.protocol_type),
            protocol_name: protocol,
            member_id: join.member_id,
            ..Default::default()
        });
        let seen = Some(Seen { rebalancing: Rebalancing::Joined, ..Seen::of(&beat) });
        let unwritten = refusal(ErrorCode::CoordinatorNotAvailable);
        self.replace_consumers(turn, next, vec![Heard { reply_to: to, response, unwritten, seen }]);
    }

    pub(super) fn sync_consumers(
        &mut self,
        turn: &mut Turn<'_>,
        to: ReplyTo,
        sync: &SyncGroupRequest,
    ) {
        let found = self.classic_member(
            &sync.member_id,
            sync.group_instance_id.as_deref(),
            sync.generation_id,
        );
        let synced = found.and_then(|member| {
            let protocols = member.classic.iter().flat_map(|classic| &classic.protocols);
            // A member that joined before the upgrade names what the group had chosen.
            let mut names = protocols.map(|protocol| &protocol.name);
            let protocol =
                names.find(|name| sync.protocol_name.as_ref().is_none_or(|it| it == *name));
            if protocol.is_none()
                || sync.protocol_type.as_ref().is_some_and(|it| it != CONSUMER_PROTOCOL_TYPE)
            {
                return Err(ErrorCode::InconsistentGroupProtocol);
            }
            self.see(turn, &Seen::of_classic(&sync.member_id, &member, Rebalancing::Synced));
            Ok(SyncGroupResponse {
                protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
                protocol_name: protocol.cloned(),
                assignment: assignment_of(&member, turn.topics),
                ..Default::default()
            })
        });
        turn.outbox.reply(to, Response::Sync(synced.unwrap_or_else(Into::into)));
    }

    pub(super) fn heartbeat_consumers(
        &mut self,
        turn: &mut Turn<'_>,
        to: ReplyTo,
        beat: &HeartbeatRequest,
    ) {
        let member = match self.classic_member(
            &beat.member_id,
            beat.group_instance_id.as_deref(),
            beat.generation_id,
        ) {
            Ok(member) => member,
            Err(code) => return turn.outbox.reply(to, Response::Heartbeat(code)),
        };
        let mut next = self.consumers.clone().unwrap_or_default();
        next.retarget(turn.topics);
        let (code, rebalancing) = match next.has_step(&beat.member_id) {
            true => (ErrorCode::RebalanceInProgress, Rebalancing::Told),
            false => (ErrorCode::None, Rebalancing::AsBefore),
        };
        let heard = Heard {
            reply_to: to,
            response: Response::Heartbeat(code),
            unwritten: Response::Heartbeat(ErrorCode::CoordinatorNotAvailable),
            seen: Some(Seen::of_classic(&beat.member_id, &member, rebalancing)),
        };
        self.replace_consumers(turn, next, vec![heard]);
    }

    /// Tools remove members of either protocol this way.
    pub(super) fn leave_consumers(
        &mut self,
        turn: &mut Turn<'_>,
        to: ReplyTo,
        leave: LeaveGroupRequest,
    ) {
        let mut next = self.consumers.clone().unwrap_or_default();
        let members = leave.members.into_iter().map(|named| {
            let instance = named.group_instance_id.as_deref();
            let holder =
                instance.and_then(|it| next.holder_of(it)).filter(|_| named.member_id.is_empty());
            let id = holder.unwrap_or(&named.member_id).clone();
            let code = next.member(&id, instance).err().unwrap_or(ErrorCode::None);
            if code == ErrorCode::None {
                next.remove(&id);
            }
            named.left(code)
        });
        let left = LeaveGroupResponse { members: members.collect(), ..Default::default() };
        let response = Response::Leave(left);
        let unwritten = Response::Leave(ErrorCode::CoordinatorNotAvailable.into());
        next.retarget(turn.topics);
        self.replace_consumers(
            turn,
            next,
            vec![Heard { reply_to: to, response, unwritten, seen: None }],
        );
    }

    fn classic_member(
        &self,
        id: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<Arc<Consumer>, ErrorCode> {
        let member =
            self.consumers.as_ref().ok_or(ErrorCode::UnknownMemberId)?.member(id, instance)?;
        match member.classic {
            None => Err(ErrorCode::UnknownMemberId),
            Some(_) if member.epoch != generation => Err(ErrorCode::IllegalGeneration),
            Some(_) => Ok(member.clone()),
        }
    }
}

/// What a join says, in the words of the consumer protocol; `None` if it is not a consumer's.
fn as_heartbeat(join: &Join, topics: &dyn Topics) -> Option<ConsumerHeartbeat> {
    let protocol =
        join.protocols.first().filter(|_| join.protocol_type == CONSUMER_PROTOCOL_TYPE)?;
    let subscription = Subscription::read(&protocol.metadata)?;
    Some(ConsumerHeartbeat {
        group_id: join.group_id.clone(),
        member_id: join.member_id.clone(),
        group_instance_id: join.group_instance_id.clone(),
        client_id: join.client_id.clone(),
        client_host: join.client_host.clone(),
        rebalance_timeout_ms: Some(milliseconds(rebalance_timeout(join))),
        topics: Some(subscription.topics),
        pattern: Some(String::new()),
        owned: Some(by_id(subscription.owned, topics)),
        session_timeout: timeout(join.session_timeout_ms),
        ..ConsumerHeartbeat::default()
    })
}

fn by_id(named: Named, topics: &dyn Topics) -> Share {
    let known = named
        .into_iter()
        .filter_map(|(name, partitions)| Some((topics.find(&name)?.0, partitions)));
    known.flat_map(|(id, partitions)| partitions.into_iter().map(move |it| (id, it))).collect()
}

fn assignment_of(member: &Consumer, topics: &dyn Topics) -> Bytes {
    let named = member.topics.iter().filter_map(|name| {
        let (id, _) = topics.find(name)?;
        let partitions: Vec<i32> =
            member.assigned.range((id, 0)..=(id, i32::MAX)).map(|it| it.1).collect();
        (!partitions.is_empty()).then(|| (name.clone(), partitions))
    });
    Assignment::write(&Vec::from_iter(named))
}
