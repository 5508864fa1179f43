//! Heartbeats of the consumer protocol, and the timers of its members. What they change is in [`super::consumers`].
//!
//! A change is made on a copy, which takes the place of the members when its records are durable. Heartbeats that arrive
//! meanwhile are handled together, and share the next batch.

use std::time::Duration;

use super::Coordinator;
use super::consumers::{Consumers, record};
use super::join::{MIN_REBALANCE_WAIT, new_member_id};
use super::member::timeout;
use super::message::{
    ConsumerHeartbeat, ConsumersDescription, Matches, Now, ReplyTo, Request, Response, State,
};
use super::outbox::Pending;
use super::presence::{Heard, Presence, Rebalancing, Seen};
use super::settings::RECORD_RETRY_DELAY;
use super::state::{Group, Turn};
use crate::wire::ErrorCode;

impl Coordinator {
    /// Handles heartbeats of one group.
    pub(super) fn consume(
        &mut self,
        now: Now,
        group_id: &str,
        beats: Vec<(ReplyTo, ConsumerHeartbeat)>,
    ) {
        if !self.groups.contains_key(group_id) {
            let joins = beats.iter().any(|(_, beat)| beat.epoch == 0);
            let made = if joins { self.create(group_id) } else { Err(ErrorCode::GroupIdNotFound) };
            if let Err(code) = made {
                let refuse = |(to, _)| self.outbox.reply(to, Response::Consume(Err(code)));
                return beats.into_iter().for_each(refuse);
            }
        }
        self.with_group(now, group_id, |group, turn| group.consume(turn, beats));
    }
}

impl Group {
    fn consume(&mut self, turn: &mut Turn<'_>, beats: Vec<(ReplyTo, ConsumerHeartbeat)>) {
        // Another request that waited with them has begun a change.
        if self.is_settling {
            return self
                .deferred
                .extend(beats.into_iter().map(|(to, beat)| (to, Request::Consume(beat))));
        }
        let beats = self.of_its_kind(turn, beats);
        let upgrades = self.has_classic_members();
        let next = match upgrades {
            true => self.upgraded(turn.topics),
            false => Some(self.consumers.clone().unwrap_or_default()),
        };
        let Some(mut next) = next else {
            let refuse =
                |(to, _)| turn.outbox.reply(to, Response::Consume(Err(ErrorCode::GroupIdNotFound)));
            return beats.into_iter().for_each(refuse);
        };
        let mut heard = Vec::new();
        for (reply_to, mut beat) in beats {
            if beat.member_id.is_empty() {
                beat.member_id = new_member_id(&beat.client_id, turn.entropy);
            }
            if let Some((pattern, before)) = self.unmatched(&beat, turn.topics.changes()) {
                turn.outbox.reply(reply_to, Response::Match(pattern, before));
            } else {
                let is_missing = next == Consumers::default() && beat.epoch != 0;
                let refused = match is_missing {
                    true => Some(ErrorCode::GroupIdNotFound),
                    false => next.hear(&beat, turn.settings.group_size_max).err(),
                };
                next.is_share |= beat.is_share && refused.is_none();
                heard.push((reply_to, beat, refused));
            }
        }
        next.retarget(turn.topics);
        let hear = |(reply_to, beat, refused): (ReplyTo, ConsumerHeartbeat, Option<ErrorCode>)| {
            let response = refused.map_or_else(|| Ok(next.response(&beat)), Err);
            Heard {
                reply_to,
                seen: response.is_ok().then(|| Seen::of(&beat)),
                response: Response::Consume(response),
                unwritten: Response::Consume(Err(ErrorCode::CoordinatorNotAvailable)),
            }
        };
        let heard: Vec<Heard> = heard.into_iter().map(hear).collect();
        if upgrades && heard.iter().all(|heard| heard.seen.is_none()) {
            return self.consumers_replaced(turn, None, heard);
        }
        self.replace_consumers(turn, next, heard);
    }

    /// The regular expression of a member if its topics have to be looked for, and those that were found under the same
    /// rights.
    fn unmatched(
        &self,
        beat: &ConsumerHeartbeat,
        changes: u64,
    ) -> Option<(String, Option<Matches>)> {
        if beat.matches.is_some() || beat.epoch < 0 {
            return None;
        }
        let known = self.consumers.as_ref().and_then(|it| it.members.get(&beat.member_id));
        let pattern = match &beat.pattern {
            Some(pattern) => pattern,
            None => known?.pattern.as_ref()?,
        };
        let is_known = known.is_some_and(|member| member.pattern.as_ref() == Some(pattern));
        let presence = self.presences.get(&beat.member_id);
        let matched_at = presence.and_then(|presence| presence.matched_at);
        let is_matched = is_known && matched_at == Some((changes, beat.acl_generation));
        let before = || {
            let (seen, _) = matched_at.filter(|it| is_known && it.1 == beat.acl_generation)?;
            Some(Matches { seen, topics: known?.matched.clone() })
        };
        (!pattern.is_empty() && !is_matched).then(|| (pattern.clone(), before()))
    }

    /// Lets `next` take the place of the members, at once or when the log has it.
    pub(super) fn replace_consumers(
        &mut self,
        turn: &mut Turn<'_>,
        next: Consumers,
        heard: Vec<Heard>,
    ) {
        let before = self.consumers.as_ref();
        let is_new = before.is_none() && next.members.is_empty();
        let mut records =
            if is_new { Vec::new() } else { record::changes(&self.id, before, &next) };
        if records.is_empty() {
            let next = (!is_new).then_some(next);
            self.consumers_replaced(turn, next, heard);
            return;
        }
        if self.durable.is_some() {
            records.insert(0, super::record::tombstone(super::record::group_key(&self.id)));
        }
        self.is_settling = true;
        let group_id = self.id.clone();
        turn.outbox.persist(records, Pending::Consumers { group_id, next: Box::new(next), heard });
    }

    pub(super) fn consumers_replaced(
        &mut self,
        turn: &mut Turn<'_>,
        next: Option<Consumers>,
        heard: Vec<Heard>,
    ) {
        let now = turn.now.monotonic;
        if let Some(next) = next {
            for id in self.roster.members.keys().cloned().collect::<Vec<_>>() {
                self.roster.answer_waiting(turn, &id, ErrorCode::RebalanceInProgress);
            }
            self.forget_classic();
            self.presences.retain(|id, _| next.members.contains_key(id));
            for (id, member) in &next.members {
                let before = self.consumers.as_ref().and_then(|before| before.members.get(id));
                let fresh = Presence::of(member, now);
                match self.presences.get_mut(id) {
                    None => drop(self.presences.insert(id.clone(), fresh)),
                    Some(_) if before.is_some_and(|before| before.revoking == member.revoking) => {}
                    Some(presence) => presence.revocation_deadline = fresh.revocation_deadline,
                }
            }
            self.consumers = Some(next);
        }
        for Heard { reply_to, response, seen, .. } in heard {
            if let Some(seen) = seen {
                self.see(turn, &seen);
            }
            turn.outbox.reply(reply_to, response);
        }
    }

    pub(super) fn see(&mut self, turn: &Turn<'_>, seen: &Seen) {
        let member = self.consumers.as_ref().and_then(|it| it.members.get(&seen.member_id));
        let Some((member, presence)) = member.zip(self.presences.get_mut(&seen.member_id)) else {
            return;
        };
        presence.session_deadline = turn.now.monotonic + seen.session_timeout;
        presence.matched_at = seen.matched_at.or(presence.matched_at);
        let until =
            turn.now.monotonic + timeout(member.rebalance_timeout_ms).max(MIN_REBALANCE_WAIT);
        presence.rebalance_deadline = match seen.rebalancing {
            Rebalancing::AsBefore => presence.rebalance_deadline,
            Rebalancing::Told => presence.rebalance_deadline.or(Some(until)),
            Rebalancing::Joined => Some(until),
            Rebalancing::Synced => None,
        };
    }

    /// The log did not take the members' records: all is as it was.
    pub(super) fn consumers_kept(&mut self, turn: &mut Turn<'_>, heard: Vec<Heard>) {
        let retry = turn.now.monotonic + RECORD_RETRY_DELAY;
        for presence in self.presences.values_mut() {
            presence.session_deadline = presence.session_deadline.max(retry);
            presence.revocation_deadline = presence.revocation_deadline.map(|at| at.max(retry));
            presence.rebalance_deadline = presence.rebalance_deadline.map(|at| at.max(retry));
        }
        for Heard { reply_to, unwritten, .. } in heard {
            turn.outbox.reply(reply_to, unwritten);
        }
    }

    /// Starts the sessions of members that the log knows.
    pub(super) fn await_consumers(
        &mut self,
        now: Duration,
        timeout_of: impl Fn(&str, bool) -> Duration,
    ) {
        let Some(consumers) = self.consumers.as_ref().filter(|it| !it.members.is_empty()) else {
            return;
        };
        let session_timeout = timeout_of(&self.id, consumers.is_share);
        for (id, member) in &consumers.members {
            let mut presence = Presence::of(member, now);
            if member.classic.is_none() {
                presence.session_deadline = now + session_timeout;
            }
            self.presences.insert(id.clone(), presence);
        }
    }

    pub(super) fn next_absence(&self) -> Option<Duration> {
        self.presences.values().map(Presence::deadline).min()
    }

    /// Removes members that are silent or keep what they have to give up.
    pub(super) fn remove_absent(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let Some(mut next) = self.consumers.clone() else { return };
        let absent = self.presences.iter().filter(|(_, presence)| presence.deadline() <= now);
        let absent: Vec<&String> = absent.map(|(id, _)| id).collect();
        if !absent.is_empty() {
            absent.into_iter().for_each(|id| next.remove(id));
            next.retarget(turn.topics);
            self.replace_consumers(turn, next, Vec::new());
        }
    }

    /// Its members of the consumer protocol, unless the classic one is taking over.
    pub(super) fn present_consumers(&self) -> Option<&Consumers> {
        self.consumers.as_ref().filter(|_| !self.has_classic_members() && self.generation == 0)
    }

    /// Whether it has members of the classic protocol, or is about to.
    fn has_classic_members(&self) -> bool {
        self.state != State::Empty
            || !self.roster.pending_members.is_empty()
            || self.record_due.is_some()
    }

    pub(super) fn consumers_description(&self) -> Option<ConsumersDescription> {
        let consumers = self.present_consumers()?;
        let members = consumers.members.iter().map(|(id, member)| {
            let share = consumers.target.shares.get(id).unwrap_or(&member.assigned);
            (id.clone(), member.clone(), share.clone())
        });
        Some(ConsumersDescription {
            is_share: consumers.is_share,
            state: consumers.state(),
            epoch: consumers.epoch,
            target_epoch: consumers.target.epoch,
            assignor: consumers.assignor(),
            members: members.collect(),
        })
    }
}
